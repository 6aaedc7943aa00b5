//! What the generator knows about the two servers. It uses this to choose interesting requests, never to
//! predict answers.
use std::collections::{BTreeMap, BTreeSet};

use bramble_proto::etcdserverpb as pb;
use bramble_proto::etcdserverpb::response_op::Response;
use bramble_tests::rng::Rng;
use bytes::Bytes;

use crate::rpc::{Reply, Request};
use crate::world_auth::AuthWorld;

/// The subject of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Keys, leases and watches. The stored bytes are equal, so hashes are compared.
    Plain,
    /// The same, with leases whose ids the server chooses.
    Picked,
    /// Users, roles and permissions in addition.
    Auth,
    /// Alarms in addition.
    Alarms,
}

/// The sessions of a round.
pub const KINDS: [Kind; 6] = [Kind::Plain, Kind::Auth, Kind::Picked, Kind::Auth, Kind::Alarms, Kind::Auth];

/// See the module.
#[derive(Debug)]
pub struct World {
    pub kind: Kind,
    /// The newest revision.
    pub revision: i64,
    /// The compacted revision; -1 before the first compaction.
    pub floor: i64,
    /// The revisions of all compactions.
    pub compactions: Vec<i64>,
    /// The revisions that put a key after they had deleted one.
    pub remade: BTreeSet<i64>,
    /// The existing leases, by etcd's ids.
    pub leases: Vec<i64>,
    /// The active alarms, by kind and member.
    pub alarms: BTreeSet<(i32, u64)>,
    /// The keys that won an election, with the revisions of their creation.
    pub held: BTreeMap<Bytes, i64>,
    pub auth: AuthWorld,
}

/// Few keys, so that requests concern the same ones. Some are unusual.
const KEYS: &[&[u8]] = &[
    b"a",
    b"ab",
    b"abc",
    b"a\0",
    b"a\xff",
    b"b",
    b"ba",
    b"bb",
    b"c",
    b"d",
    b"e",
    b"f",
    b"k/1",
    b"k/2",
    b"k/3",
    b"k/4",
    b"k/5",
    b"k/6",
    b"l",
    b"z",
    b"\0",
    b"\0\0",
    b"\x01",
    b"\xff",
    b"\xff\xff",
    b"\xff\xff\xff",
];
const VALUES: &[&[u8]] = &[b"", b"x", b"y", b"z", b"xx", b"\0", b"\xff", b"a longer value, to have one"];

impl World {
    /// Creates the state of a new server.
    pub fn new(kind: Kind) -> Self {
        World {
            kind,
            revision: 1,
            floor: -1,
            compactions: Vec::new(),
            remade: BTreeSet::new(),
            leases: Vec::new(),
            alarms: BTreeSet::new(),
            held: BTreeMap::new(),
            auth: AuthWorld::default(),
        }
    }

    /// Whether keys may have lease ids that the server chose. Then stored bytes differ between the servers,
    /// so neither hashes nor the order of such ids are compared.
    pub fn picked_leases(&self) -> bool {
        self.kind == Kind::Picked
    }

    /// Records the effect of a request. The session itself records new leases.
    pub fn learn(&mut self, request: &Request, reply: &Reply) {
        match (request, reply) {
            (Request::Compact(asked), _) => {
                self.floor = asked.revision;
                self.compactions.push(asked.revision);
            }
            (Request::LeaseRevoke(asked), _) => self.leases.retain(|id| *id != asked.id),
            (_, Reply::Txn(answer)) if puts_after_deletes(answer, &mut false) => {
                self.remade.extend(answer.header.as_ref().map(|header| header.revision));
            }
            (_, Reply::Campaign(won)) => {
                self.held.extend(won.leader.iter().map(|leader| (leader.key.clone(), leader.rev)));
            }
            (Request::Alarm(asked), Reply::Alarm(answer)) => {
                for alarm in answer.alarms.iter().map(|alarm| (alarm.alarm, alarm.member_id)) {
                    match asked.action {
                        1 => drop(self.alarms.insert(alarm)),
                        2 => drop(self.alarms.remove(&alarm)),
                        _ => {}
                    }
                }
            }
            _ => self.auth.learn(request),
        }
    }

    /// Returns a key, sometimes an empty one.
    pub fn key(&self, rng: &mut Rng, wild: u32) -> Bytes {
        if rng.percent(wild / 2) {
            return Bytes::new();
        }
        if rng.percent(1) {
            return Bytes::from(vec![b'm'; 300]);
        }
        Bytes::from_static(rng.pick::<&[u8]>(KEYS))
    }

    /// Returns a range: a key and a range_end, in all their meanings.
    pub fn range(&self, rng: &mut Rng, wild: u32) -> (Bytes, Bytes) {
        let key = self.key(rng, wild);
        let end = match rng.below(100) {
            0..=34 => Bytes::new(),
            35..=54 => prefix_end(&key),
            55..=69 => Bytes::from_static(b"\0"),
            70..=74 => return (Bytes::from_static(b"\0"), Bytes::from_static(b"\0")),
            75..=79 => key.clone(),
            _ => Bytes::from_static(rng.pick::<&[u8]>(KEYS)),
        };
        (key, end)
    }

    /// Returns one of a few values, so that some keys have equal ones.
    pub fn value(&self, rng: &mut Rng) -> Bytes {
        Bytes::from_static(rng.pick::<&[u8]>(VALUES))
    }

    /// Returns a revision to read at.
    pub fn read_revision(&self, rng: &mut Rng, wild: u32) -> i64 {
        if rng.percent(wild) {
            return match rng.below(6) {
                0 => -1,
                1 => -5,
                2 => i64::MIN,
                3 => i64::MAX,
                4 => self.revision + 1,
                _ => self.floor - 1,
            };
        }

        match rng.below(10) {
            0..=5 => 0,
            6 => self.revision,
            7 => self.floor.max(1),
            _ => rng.between(self.floor.max(1), self.revision),
        }
    }

    /// Returns a revision near those of the history, for filters and compares.
    pub fn some_revision(&self, rng: &mut Rng) -> i64 {
        match rng.below(10) {
            0 => 0,
            1 => -1,
            2 => i64::MAX,
            3 => self.revision,
            _ => rng.between((self.revision - 30).max(1), self.revision + 1),
        }
    }

    /// Returns a lease for a put, mostly none.
    pub fn lease(&self, rng: &mut Rng, wild: u32) -> i64 {
        match rng.below(100) {
            0..=69 => 0,
            roll if roll < 70 + wild as usize / 2 => *rng.pick(&[987_654, -3, i64::MIN]),
            _ => self.some_lease(rng),
        }
    }

    /// Returns an existing lease, or 0.
    pub fn some_lease(&self, rng: &mut Rng) -> i64 {
        if self.leases.is_empty() { 0 } else { *rng.pick(&self.leases) }
    }
}

/// Whether the transaction put a key after it had deleted one. `deleted` also counts earlier operations.
fn puts_after_deletes(answer: &pb::TxnResponse, deleted: &mut bool) -> bool {
    answer.responses.iter().any(|op| match &op.response {
        Some(Response::ResponseDeleteRange(answer)) => {
            *deleted |= answer.deleted > 0;
            false
        }
        Some(Response::ResponsePut(_)) => *deleted,
        Some(Response::ResponseTxn(answer)) => puts_after_deletes(answer, deleted),
        _ => false,
    })
}

/// Returns the range end for all keys that begin with `prefix`.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let kept = prefix.iter().rposition(|byte| *byte != 0xff);
    let Some(last) = kept else { return Bytes::from_static(b"\0") };
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    end.into()
}
