//! Clients that write until the server is gone, and one that compacts and defragments.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bramble_proto::etcdserverpb as pb;
use bramble_proto::etcdserverpb::request_op::Request as Op;
use bramble_tests::rng::Rng;
use bramble_tests::wire::Wire;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::task::JoinHandle;

use crate::ledger::{Effects, Findings, Ledger, key};
use crate::read_back;

const WRITERS: usize = 6;
/// The number of each writer's keys.
const NAMES: usize = 40;
/// A time to live so long that no lease expires during a test.
const LEASE_TTL: i64 = 1_000_000;
/// How long a busy machine may take to acknowledge some writes.
const ACKNOWLEDGED_WITHIN: Duration = Duration::from_secs(60);

/// The leases that the clients know.
#[derive(Clone, Debug, Default)]
pub struct Leases {
    granted: BTreeSet<i64>,
    revoked: BTreeSet<i64>,
    /// The leases with an unanswered grant or revocation.
    open: BTreeSet<i64>,
}

impl Leases {
    /// Compares them with the server's leases, which count from then on.
    fn check(&mut self, there: &BTreeSet<i64>) -> Vec<String> {
        let lost = self.granted.difference(there).map(|id| format!("lease {id} was granted and is gone"));
        let back = self.revoked.intersection(there).map(|id| format!("lease {id} was revoked and is back"));
        let known = |id: &&i64| [&self.granted, &self.revoked, &self.open].iter().any(|ids| ids.contains(id));
        let strange = there.iter().filter(|id| !known(id)).map(|id| format!("no request granted lease {id}"));
        let wrong = lost.chain(back).chain(strange).collect();
        for id in std::mem::take(&mut self.open) {
            if there.contains(&id) { &mut self.granted } else { &mut self.revoked }.insert(id);
        }
        wrong
    }
}

/// Everything that is recorded outside of the card.
#[derive(Clone, Debug)]
struct Promises {
    ledger: Ledger,
    leases: Leases,
    /// The newest compacted revision in any answer.
    compacted: i64,
    /// The last number used for a lease or a value.
    number: i64,
}

type Shared = Arc<Mutex<Promises>>;

fn lock(promises: &Shared) -> MutexGuard<'_, Promises> {
    promises.lock()
}

/// The clients and their record.
pub struct Load {
    promises: Shared,
    rng: Rng,
    /// The percentage of values with hundreds of sectors.
    large_percent: u32,
}

impl Load {
    /// Creates the load for a server with an empty data directory.
    pub fn new(seed: u64) -> Load {
        let ledger = Ledger::new(WRITERS);
        let leases = Leases::default();
        let promises = Promises { ledger, leases, compacted: 0, number: 0 };
        let mut rng = Rng::from_seed(seed);
        // Many large values make the log's ring wrap around during the life of a card.
        let large_percent = if rng.percent(30) { 30 } else { 2 };
        Load { promises: Arc::new(Mutex::new(promises)), rng, large_percent }
    }

    /// Returns the same record, for another copy of the same card.
    pub fn copy(&self) -> Load {
        let promises = lock(&self.promises).clone();
        Load { promises: Arc::new(Mutex::new(promises)), rng: self.rng.clone(), ..*self }
    }

    /// Starts all clients.
    pub async fn begin(&mut self, url: &str) -> Vec<JoinHandle<()>> {
        let wire = Wire::connect(url).await;
        let writers = (0..WRITERS).map(|number| self.writer(number, &wire));
        let mut tasks: Vec<_> = writers.map(|writer| tokio::spawn(writer.work())).collect();
        let house = keep_house(self.promises.clone(), wire, Rng::from_seed(self.rng.next_u64()));
        tasks.push(tokio::spawn(house));
        tasks
    }

    fn writer(&mut self, number: usize, wire: &Wire) -> Writer {
        let keys = lock(&self.promises).ledger.keys_of(number);
        let rng = Rng::from_seed(self.rng.next_u64());
        let promises = self.promises.clone();
        let wire = wire.clone();
        Writer { number, promises, wire, rng, keys, large_percent: self.large_percent }
    }

    /// Waits until so many writes were acknowledged since the last check.
    pub async fn await_acknowledged(&self, writes: u64) {
        let deadline = Instant::now() + ACKNOWLEDGED_WITHIN;
        let acknowledged = || lock(&self.promises).ledger.acknowledged();
        while acknowledged() < writes {
            assert!(Instant::now() < deadline, "{} of {writes} writes were acknowledged", acknowledged());
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Waits until all clients have noticed that the server is gone. Returns the number of acknowledged
    /// writes.
    pub async fn end(&self, tasks: Vec<JoinHandle<()>>) -> u64 {
        for task in tasks {
            task.await.expect("no thread panics");
        }
        lock(&self.promises).ledger.acknowledged()
    }

    /// Makes a single write.
    ///
    /// # Errors
    /// The server's error, or the server has ended.
    pub async fn write_once(&mut self, url: &str) -> Result<(), tonic::Status> {
        let wire = Wire::connect_later(url);
        // The keys of the last check may be gone by now. A writer that knows of none only puts.
        let mut writer = self.writer(0, &wire);
        writer.keys.clear();
        writer.write().await
    }

    /// Reads all data of the server and compares them with what was acknowledged.
    ///
    /// # Errors
    /// The server cannot be read.
    pub async fn check(&self, url: &str) -> Result<Findings, String> {
        let wire = Wire::connect(url).await;
        let (since, compacted) = {
            let promises = lock(&self.promises);
            (promises.ledger.checked(), promises.compacted)
        };
        let there = read_back::read(&wire, since).await?;
        let leases = read_back::leases(&wire).await?;
        let erased = read_back::erased(&wire, compacted).await?;
        let mut promises = lock(&self.promises);
        let mut findings = promises.ledger.check(&there);
        findings.wrong.extend(promises.leases.check(&leases));
        if !erased {
            findings.wrong.push(format!("what was compacted at revision {compacted} is back"));
        }
        Ok(findings)
    }
}

/// Compacts history that was already checked, and defragments, which makes the engine rewrite all its files.
async fn keep_house(promises: Shared, wire: Wire, mut rng: Rng) {
    loop {
        tokio::time::sleep(Duration::from_millis(rng.between(5, 150) as u64)).await;
        let done = match rng.below(3) {
            0 => wire.maintenance().defragment(pb::DefragmentRequest {}).await.map(drop),
            _ => compact(&promises, &wire, &mut rng).await,
        };
        if done.is_err() {
            return;
        }
    }
}

async fn compact(promises: &Shared, wire: &Wire, rng: &mut Rng) -> Result<(), tonic::Status> {
    let (from, to) = {
        let promises = lock(promises);
        (promises.compacted + 1, promises.ledger.checked())
    };
    if from > to {
        return Ok(());
    }

    let revision = rng.between(from, to);
    wire.kv().compact(pb::CompactionRequest { revision, physical: rng.percent(50) }).await?;
    lock(promises).compacted = revision;
    Ok(())
}

/// A request of a writer.
enum Ask {
    Put(pb::PutRequest),
    Delete(pb::DeleteRangeRequest),
    Txn(pb::TxnRequest),
    Revoke(i64),
}

struct Writer {
    number: usize,
    promises: Shared,
    wire: Wire,
    rng: Rng,
    /// Its keys with their leases.
    keys: BTreeMap<String, i64>,
    large_percent: u32,
}

impl Writer {
    /// Writes until the server is gone.
    async fn work(mut self) {
        while self.write().await.is_ok() {}
    }

    /// Sends a request and records the answer.
    async fn write(&mut self) -> Result<(), tonic::Status> {
        let (ask, effects) = self.choose().await?;
        lock(&self.promises).ledger.ask(self.number, effects.clone());
        if let Ask::Revoke(id) = ask {
            self.note_open(id);
        }

        let revision = self.send(&ask).await?;
        let mut promises = lock(&self.promises);
        promises.ledger.acknowledge(self.number, revision);
        if let Ask::Revoke(id) = ask {
            promises.leases.open.remove(&id);
            promises.leases.revoked.insert(id);
        }

        for (key, effect) in effects {
            match effect {
                Some((_, lease)) => self.keys.insert(key, lease),
                None => self.keys.remove(&key),
            };
        }
        Ok(())
    }

    fn note_open(&self, id: i64) {
        let leases = &mut lock(&self.promises).leases;
        leases.granted.remove(&id);
        leases.open.insert(id);
    }

    async fn choose(&mut self) -> Result<(Ask, Effects), tonic::Status> {
        Ok(match self.rng.below(20) {
            0..9 => self.put(0),
            9 => {
                let lease = self.grant().await?;
                self.put(lease)
            }
            10..12 => self.delete(),
            12 => self.delete_all(),
            13..15 => self.revoke(),
            _ => self.txn(),
        })
    }

    async fn send(&self, ask: &Ask) -> Result<i64, tonic::Status> {
        let header = match ask {
            Ask::Put(put) => self.wire.kv().put(put.clone()).await?.into_inner().header,
            Ask::Delete(delete) => self.wire.kv().delete_range(delete.clone()).await?.into_inner().header,
            Ask::Txn(txn) => self.wire.kv().txn(txn.clone()).await?.into_inner().header,
            Ask::Revoke(id) => {
                let revoke = pb::LeaseRevokeRequest { id: *id };
                self.wire.lease().lease_revoke(revoke).await?.into_inner().header
            }
        };
        Ok(header.expect("an answer has a header").revision)
    }

    fn name(&mut self) -> String {
        key(self.number, &format!("{:02}", self.rng.below(NAMES)))
    }

    /// Returns a value that nobody wrote before, sometimes with hundreds of sectors.
    fn value(&mut self) -> Bytes {
        let number = {
            let mut promises = lock(&self.promises);
            promises.number += 1;
            promises.number
        };
        let len = if self.rng.percent(self.large_percent) {
            self.rng.between(50_000, 300_000)
        } else {
            self.rng.between(0, 3_000)
        };

        let mut value = format!("{number} ").into_bytes();
        value.extend(bramble_bench::value(number as u64, len as usize));
        value.into()
    }

    fn put(&mut self, lease: i64) -> (Ask, Effects) {
        let (put, effect) = self.one_put(lease);
        (Ask::Put(put), Effects::from([effect]))
    }

    fn one_put(&mut self, lease: i64) -> (pb::PutRequest, (String, Option<(Bytes, i64)>)) {
        let name = self.name();
        let value = self.value();
        let put =
            pb::PutRequest { key: name.clone().into(), value: value.clone(), lease, ..Default::default() };
        (put, (name, Some((value, lease))))
    }

    /// Deletes one of its keys, or puts one if it has none.
    fn delete(&mut self) -> (Ask, Effects) {
        let keys: Vec<&String> = self.keys.keys().collect();
        if keys.is_empty() {
            return self.put(0);
        }
        let name = (*self.rng.pick(&keys)).clone();
        let delete = pb::DeleteRangeRequest { key: name.clone().into(), ..Default::default() };
        (Ask::Delete(delete), Effects::from([(name, None)]))
    }

    /// Deletes the second half of its keys.
    fn delete_all(&mut self) -> (Ask, Effects) {
        let from = key(self.number, "20");
        let to = key(self.number, "99");
        let effects: Effects =
            self.keys.range(from.clone()..to.clone()).map(|(name, _)| (name.clone(), None)).collect();
        if effects.is_empty() {
            return self.put(0);
        }
        let delete = pb::DeleteRangeRequest { key: from.into(), range_end: to.into(), ..Default::default() };
        (Ask::Delete(delete), effects)
    }

    /// Revokes a lease together with its keys, or puts a key if there is no lease.
    fn revoke(&mut self) -> (Ask, Effects) {
        let Some(lease) = self.keys.values().copied().find(|lease| *lease != 0) else { return self.put(0) };
        let with = self.keys.iter().filter(|(_, of)| **of == lease);
        let effects = with.map(|(name, _)| (name.clone(), None)).collect();
        (Ask::Revoke(lease), effects)
    }

    /// Returns a transaction of several puts and a delete.
    fn txn(&mut self) -> (Ask, Effects) {
        let op = |request| pb::RequestOp { request: Some(request) };
        let mut ops = Vec::new();
        let mut effects = Effects::new();
        for _ in 0..self.rng.between(1, 6) {
            let (put, (name, effect)) = self.one_put(0);
            // A transaction must not put a key twice.
            if effects.insert(name, effect).is_none() {
                ops.push(op(Op::RequestPut(put)));
            } else {
                return self.put(0);
            }
        }

        let gone = self.keys.keys().find(|name| !effects.contains_key(*name)).cloned();
        if let Some(name) = gone.filter(|_| self.rng.percent(50)) {
            let delete = pb::DeleteRangeRequest { key: name.clone().into(), ..Default::default() };
            ops.push(op(Op::RequestDeleteRange(delete)));
            effects.insert(name, None);
        }
        (Ask::Txn(pb::TxnRequest { success: ops, ..Default::default() }), effects)
    }

    /// Grants a lease with an id of its own choice, so that the id is known even without an answer.
    async fn grant(&mut self) -> Result<i64, tonic::Status> {
        let id = {
            let mut promises = lock(&self.promises);
            promises.number += 1;
            let id = promises.number;
            promises.leases.open.insert(id);
            id
        };

        self.wire.lease().lease_grant(pb::LeaseGrantRequest { ttl: LEASE_TTL, id }).await?;
        let leases = &mut lock(&self.promises).leases;
        leases.open.remove(&id);
        leases.granted.insert(id);
        Ok(id)
    }
}
