//! Cuts the power of real nodes at each call to a simulated disk. Unlike a kill, that also loses what was not flushed, so
//! it finds a missing or late flush.
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bramble_core::disk::Disk;
use bramble_core::disk::sim::SimDisk;
use bramble_core::engine::mem::Mem;
use bramble_core::log::LogOptions;
use bramble_core::types::{KeyRange, RangeRequest};
use bramble_server::{Builder, Caller, Consistency, Node, StartError};
use bramble_tests::process::free_port;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use crate::oracle::{
    Access, Answer, Data, Expected, Findings, KEY, Ledger, Outcome, Store, WRITTEN_KEY, store,
};

const DIR: &str = "/data";
const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(5);
/// A first start makes more calls than this.
const CUTS_MIN: usize = 10;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Procedure {
    Standalone,
    OneOfThreeFounders,
    Join,
    ForceNewCluster,
}

impl Procedure {
    fn expected(self) -> Expected {
        let serves = |data, members| Outcome::Serves(store(data, members, Access::Open));
        match self {
            Procedure::Standalone => Expected { after: serves(Data::Empty, 1), unfinished: &[] },
            Procedure::OneOfThreeFounders => Expected { after: serves(Data::Empty, 3), unfinished: &[] },
            Procedure::Join => Expected { after: serves(Data::Saved, 2), unfinished: &[Outcome::Waits] },
            Procedure::ForceNewCluster => Expected { after: serves(Data::Saved, 1), unfinished: &[] },
        }
    }
}

/// What a machine keeps between its starts.
struct Machine {
    name: String,
    peer_url: String,
    disk: SimDisk,
    engine: Mem,
}

impl Machine {
    fn new(name: String) -> Machine {
        let peer_url = format!("http://127.0.0.1:{}", free_port());
        Machine { name, peer_url, disk: SimDisk::new(0), engine: Mem::new() }
    }

    /// Copies the disk. The log has all entries, so a node rebuilds the engine. The seed decides what a cut of a blank disk
    /// keeps.
    fn copy(&self, seed: u64) -> Machine {
        let disk = if self.disk.calls() == 0 { SimDisk::new(seed) } else { self.disk.survivor() };
        Machine { name: self.name.clone(), peer_url: self.peer_url.clone(), disk, engine: Mem::new() }
    }

    fn alone(&self) -> Builder {
        // Few calls create a small log.
        let log = LogOptions {
            segment_bytes: 64 << 10,
            ring_segments: 4,
            spare_segments: 4,
            ..LogOptions::default()
        };
        let builder = Node::builder().data_dir(DIR).name(&self.name).log(log);
        builder.storage(Arc::new(self.disk.clone()), self.engine.clone())
    }

    fn listening(&self) -> Builder {
        self.alone()
            .flag("listen-peer-urls", &self.peer_url)
            .flag("initial-advertise-peer-urls", &self.peer_url)
    }

    fn founder(&self, founders: &[Machine]) -> Builder {
        let entries: Vec<_> = founders.iter().map(|one| format!("{}={}", one.name, one.peer_url)).collect();
        self.listening().flag("initial-cluster", entries.join(","))
    }

    async fn until_cut(&self) {
        while self.disk.powered() {
            sleep(PAUSE).await;
        }
    }

    /// Loses what was not flushed.
    async fn reboot(&self) {
        self.disk.cut_at_call(None);
        if self.disk.powered() {
            self.disk.cut();
        } else {
            self.disk.power_on();
        }
        self.engine.crash();
        self.until_port_is_closed().await;
    }

    /// The tasks of a node that has not started close it in the background.
    async fn until_port_is_closed(&self) {
        while TcpListener::bind(self.peer_url.trim_start_matches("http://")).is_err() {
            sleep(PAUSE).await;
        }
    }
}

async fn ready(builder: Builder) -> Node {
    let node = builder.build().await.expect("a node on a working disk starts");
    node.ready(PATIENCE).await.expect("it finds its quorum");
    node
}

/// Reads without waiting for a quorum first, as the earliest client does.
async fn read(node: &Node, consistency: Consistency) -> Option<Answer> {
    let client = node.client();
    let caller = Caller::default();
    let get = async |key: &str| {
        let found =
            client.range(&caller, RangeRequest::new(KeyRange::of_key(key)), consistency).await.ok()?;
        Some(found.body.kvs.first().map(|record| record.value.clone()))
    };

    let data = Data::of(get(KEY).await?.as_deref());
    let has_write = get(WRITTEN_KEY).await?.is_some();
    let members = client.members(&caller, consistency).await.ok()?.body.len();
    let is_current = consistency == Consistency::Linearizable;
    Some(Answer { store: Store { data, members, access: Access::Open }, is_current, has_write })
}

/// Returns when the node has acknowledged a write, or has served a wrong store.
async fn use_store(node: &Node, machine: &Machine, expected: Expected, ledger: &mut Ledger) {
    loop {
        for consistency in [Consistency::Serializable, Consistency::Linearizable] {
            let Some(answer) = read(node, consistency).await else { break };
            if !ledger.check(answer, expected, &machine.disk.survivor(), Path::new(DIR)) {
                return;
            }
            if answer.is_current && node.handle().put(WRITTEN_KEY, "").await.is_ok() {
                ledger.has_acknowledged = true;
                return;
            }
        }
        sleep(PAUSE).await;
    }
}

/// Runs a node until its store has been used, or the power fails.
async fn run(
    builder: Builder,
    machine: &Machine,
    expected: Expected,
    ledger: &mut Ledger,
) -> Result<(), StartError> {
    let node = builder.start_timeout(PATIENCE).build().await?;
    tokio::select! {
        used = timeout(PATIENCE, use_store(&node, machine, expected, ledger)) => if used.is_err() {
            ledger.fault(format!("it does not serve: {}", node.waits_for()));
        },
        () = machine.until_cut() => {}
    }
    node.shutdown().await;
    Ok(())
}

/// Cuts the procedure at this call, and starts the node again. Returns whether the procedure has come that far.
async fn cut_at(call: u64, procedure: Procedure, prepared: &[Machine], ledger: &mut Ledger) -> bool {
    let machines: Vec<_> = prepared.iter().map(|machine| machine.copy(call)).collect();
    join_all(machines.iter().map(Machine::until_port_is_closed)).await;
    let own = &machines[0];
    let expected = procedure.expected();

    // Start the other nodes.
    let mut cofounders = Vec::new();
    let mut inviter = None;
    match procedure {
        Procedure::Standalone | Procedure::ForceNewCluster => {}
        Procedure::OneOfThreeFounders => {
            cofounders
                .extend(machines[1..].iter().map(|other| tokio::spawn(other.founder(&machines).build())));
        }
        Procedure::Join => {
            let node = inviter.insert(ready(machines[1].listening()).await);
            node.handle().put(KEY, "saved").await.expect("written");
        }
    }

    let command = async || match (procedure, &inviter) {
        (Procedure::OneOfThreeFounders, _) => own.founder(&machines),
        (Procedure::ForceNewCluster, _) => own.founder(&machines).flag("force-new-cluster", true),
        (_, Some(inviter)) => own.listening().join(inviter.handle().invite().await.expect("an invitation")),
        (_, None) => own.alone(),
    };

    own.disk.cut_at_call(Some(own.disk.calls() + call));
    let started = run(command().await, own, expected.finished(), ledger).await;
    let is_cut = !own.disk.powered();
    assert!(started.is_ok() || is_cut, "call {call}: {started:?}");
    own.reboot().await;
    ledger.check_incarnation(&own.disk, Path::new(DIR));

    // A program may start without its invitation. If no write has lasted, that is the same as never having had one.
    let has_written =
        own.disk.list(Path::new(DIR)).is_ok_and(|names| names.iter().any(|name| name != "LOCK"));
    let service = if procedure == Procedure::Join && has_written { own.listening() } else { command().await };
    let mut started = run(service, own, expected, ledger).await;
    if matches!(started, Err(StartError::Excluded(_)))
        && expected.allows(Outcome::Waits)
        && !ledger.has_answered
    {
        own.reboot().await;
        started = run(command().await, own, expected.finished(), ledger).await;
    }
    if let Err(error) = started {
        ledger.fault(format!("it does not start: {error}"));
    }

    for cofounder in cofounders {
        cofounder.abort();
        if let Ok(Ok(node)) = cofounder.await {
            node.shutdown().await;
        }
    }
    join_all(inviter.map(Node::shutdown)).await;
    is_cut
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn cut_everywhere(procedure: Procedure) {
    let machines: Vec<_> = (0..3).map(|at| Machine::new(format!("n{at}"))).collect();
    if procedure == Procedure::ForceNewCluster {
        let nodes = join_all(machines.iter().map(|machine| ready(machine.founder(&machines)))).await;
        nodes[0].handle().put(KEY, "saved").await.expect("written");
        join_all(nodes.into_iter().map(Node::shutdown)).await;
    }

    let mut findings = Findings::default();
    for call in 1.. {
        let mut ledger = Ledger::default();
        let is_cut = cut_at(call, procedure, &machines, &mut ledger).await;
        println!("call {call}: {:?}", ledger.faults);
        findings.add(&format!("call {call}"), ledger);
        if !is_cut {
            break;
        }
    }
    findings.assert_none(CUTS_MIN);
}

#[test]
fn a_standalone_start() {
    cut_everywhere(Procedure::Standalone);
}

#[test]
fn one_of_three_founders() {
    cut_everywhere(Procedure::OneOfThreeFounders);
}

#[test]
fn a_join_by_invitation() {
    cut_everywhere(Procedure::Join);
}

#[test]
fn force_new_cluster() {
    cut_everywhere(Procedure::ForceNewCluster);
}
