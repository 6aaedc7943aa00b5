//! After the faults: the member has to serve, notify its watchers, end its leases in time, report correct
//! figures and leave no task behind when it stops.
use std::time::Duration;

use bramble_core::types::{LeaseId, PutRequest, RangeRequest};
use bramble_server::testing::KINDS;
use bramble_server::{Error, Node, NotNow, Refusal};
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::clients::{ask, everything};
use crate::machine::Life;
use crate::record::{Op, Outcome, Reply};

use crate::world::{World, until};

/// The time after which a disk call that stalled when the faults ended has returned.
const CALM: Duration = Duration::from_secs(11);
/// The time within which a write is answered.
const SERVED: Duration = Duration::from_secs(5);
/// The time within which writes succeed again once there is space.
const BACK: Duration = Duration::from_secs(12);
/// The time within which every watcher has all events: one of them may sleep for 15 s.
const NOTIFIED: Duration = Duration::from_secs(30);
/// The latest that a lease may end after its time: half a second between two checks, and the revocation.
const LATE: Duration = Duration::from_secs(1);
/// The time within which an idle log is sealed.
const IDLE: Duration = Duration::from_secs(90);
/// How long the idle member is watched after that, and how often it is read from.
const LEFT_ALONE: Duration = Duration::from_secs(300);
const LOOKED_AT_EVERY: Duration = Duration::from_secs(20);
/// The client number of the requests in this file.
const HEALER: usize = 99;

/// Ends all faults and checks that the member works. All clients and watchers have stopped afterwards.
pub async fn heal(world: &mut World, life: Life, mut clients: JoinSet<()>, watchers: usize) -> Life {
    world.plan.end(&mut world.machines[0], &world.shared.invariants);
    world.shared.registry.end_faults();
    let life = world.run(life, CALM, true).await;
    serves(world, &life).await;
    watchers_know(world, &life, watchers).await;
    leases_end(world, &life).await;
    world.shared.registry.stop_clients();
    while let Some(ended) = clients.join_next().await {
        if let Err(panicked) = ended {
            world.shared.invariants.violated(format_args!("a client panicked: {panicked}"));
        }
    }

    counts_rightly(world, &life).await;
    seals(world, &life).await;
    life
}

/// Sends a request that has to be answered in time.
async fn answered(world: &World, life: &Life, op: Op) -> Reply {
    let begun = world.shared.invariants.now();
    loop {
        match ask(&world.shared, HEALER, &life.node.client(), op.clone(), SERVED).await {
            Outcome::Answered(reply, _) => return reply,
            // The log's ring is small, and soon flushed when it is full.
            Outcome::Refused(Error::NotNow(NotNow::TooManyRequests))
                if world.shared.invariants.now() < begun + SERVED =>
            {
                sleep(Duration::from_millis(100)).await;
            }
            // A member that has just started checks the free space after ten seconds.
            Outcome::Refused(Error::Refused(Refusal::NoSpace))
                if world.shared.invariants.now() < begun + BACK =>
            {
                sleep(Duration::from_millis(100)).await;
            }
            other => world
                .shared
                .invariants
                .violated(format_args!("after the last fault, {op:?} is answered {other:?}")),
        }
    }
}

fn put(key: String, lease: LeaseId) -> Op {
    Op::Put(PutRequest { key: key.into(), value: "healed".into(), lease, ..PutRequest::default() })
}

async fn serves(world: &World, life: &Life) {
    answered(world, life, put("healed".into(), LeaseId::NONE)).await;
    answered(world, life, Op::Range(RangeRequest::new(everything()), Default::default())).await;
}

/// Writes every key once more and checks that every watcher gets the events.
async fn watchers_know(world: &World, life: &Life, watchers: usize) {
    let before = world.shared.invariants.revision();
    for key in 0..12 {
        answered(world, life, put(format!("k{key:02}"), LeaseId::NONE)).await;
    }
    let notified = || {
        let history = world.shared.recorder.history();
        (0..watchers).all(|number| history.positions.get(&number).is_some_and(|next| *next > before))
    };
    until(&world.shared.invariants, "every watcher has all events", NOTIFIED, notified).await;
}

/// Checks that a lease ends in time, together with its key.
async fn leases_end(world: &World, life: &Life) {
    let invariants = &world.shared.invariants;
    let id = LeaseId(77);
    let ttl = Duration::from_secs(2);
    answered(world, life, Op::Grant { id, ttl_s: 2 }).await;
    answered(world, life, put("leased".into(), id)).await;

    let gone = || {
        invariants.with_truth(|truth| {
            let changes = truth.moments.values().rev().flat_map(|moment| &moment.changes);
            let last = changes.into_iter().find(|change| change.kv.key == "leased");
            last.is_some_and(|change| change.tombstone)
        })
    };
    // The member's clock may be 5 % slower.
    until(invariants, "the lease ends in time", ttl + ttl / 10 + LATE, gone).await;
}

/// Checks the figures once all clients have gone: nothing is counted for clients, and the gauges match the
/// state.
async fn counts_rightly(world: &World, life: &Life) {
    let invariants = &world.shared.invariants;
    let node = &life.node;
    let nothing = || KINDS.iter().all(|kind| node.usage(*kind).used == 0);
    until(invariants, "clients' memory is freed", Duration::from_secs(5), nothing).await;
    sleep(Duration::from_secs(10)).await;

    let Reply::Range(all) =
        answered(world, life, Op::Range(RangeRequest::new(everything()), Default::default())).await
    else {
        return;
    };
    let metrics = node.metrics_text();

    let right = [
        ("etcd_debugging_mvcc_keys_total", all.count),
        ("etcd_debugging_mvcc_current_revision", invariants.revision()),
        ("etcd_debugging_mvcc_watcher_total", 0),
        ("etcd_debugging_mvcc_watch_stream_total", 0),
        ("etcd_debugging_mvcc_pending_events_total", 0),
        ("etcd_server_proposals_pending", 0),
        ("bramble_proposals_in_flight_bytes", 0),
    ];

    for (name, value) in right {
        let gauge = gauge(&metrics, name);
        if gauge != Some(value) {
            invariants.violated(format_args!("{name} is {gauge:?}, and should be {value}"));
        }
    }

    if gauge(&metrics, "bramble_flushes_total{cause=\"engine\"}") > Some(0) {
        invariants.hit("engine flushed");
    }
    used(world, node);
}

/// Counts whether the log put several entries into one flush.
fn used(world: &World, node: &Node) {
    let used = node.log_use();
    if used.entries > used.flushes {
        world.shared.invariants.hit("several entries in one flush");
    }
}

/// Returns the value of a gauge in the text of `/metrics`.
pub fn gauge(metrics: &str, name: &str) -> Option<i64> {
    let line = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.and_then(|value| value.parse::<f64>().ok()).map(|value| value as i64)
}

/// Checks that an idle log is sealed once, and that nothing is written after that, however often the member
/// is read from and its metrics are fetched.
async fn seals(world: &World, life: &Life) {
    answered(world, life, put("last".into(), LeaseId::NONE)).await;
    sleep(Duration::from_secs(10)).await;
    let counts = || world.machines[0].disk.counts();
    let before = counts();
    sleep(IDLE).await;
    if counts().syncs == before.syncs {
        world.shared.invariants.violated(format_args!("an idle log is not sealed after {IDLE:?}"));
    }

    // In a small ring, the seal may be the write that makes a flush due. The record of that purge needs a seal too.
    if counts().syncs > before.syncs + 1 {
        sleep(IDLE).await;
    }

    world.shared.invariants.hit("log sealed when idle");
    let sealed = counts();
    for _ in 0..LEFT_ALONE.as_secs() / LOOKED_AT_EVERY.as_secs() {
        sleep(LOOKED_AT_EVERY).await;
        answered(world, life, Op::Range(RangeRequest::new(everything()), Default::default())).await;
        let _ = life.node.metrics_text();
    }

    if counts() != sealed {
        let now = counts();
        world.shared.invariants.violated(format_args!("an idle member writes: {sealed:?}, then {now:?}"));
    }
}

/// Checks that the stopped member has left no task behind.
pub async fn nothing_is_left(world: &World) {
    let tasks = || Handle::current().metrics().num_alive_tasks() == 0;
    until(&world.shared.invariants, "all tasks have ended", Duration::from_secs(30), tasks).await;
}
