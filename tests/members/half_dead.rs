//! One half-dead board costs the clients of the others no more than a stopped one, and the status names it. The simulation
//! has the whole table of faults; these are those whose effect depends on real TCP and a real scheduler.
use std::time::Duration;

use bramble_proto::etcdserverpb as pb;
use bramble_tests::cluster::Cluster;
use bramble_tests::networks::Networks;
use bramble_tests::process::Setup;
use bramble_tests::rng::Rng;
use bramble_tests::tools;
use bramble_tests::wire::Wire;
use bramble_tests::witness::{Witness, bramblectl, until_status_says};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::mixed::move_leader;
use super::{put, status};

/// The time that the cluster gets to adapt to a fault, and how long writes are measured after that.
const ADAPTS: Duration = Duration::from_secs(30);
const MEASURED: Duration = Duration::from_secs(10);
const PATIENCE: Duration = Duration::from_secs(5);
/// What the clients of each member write in a second: two leases and an object.
const WRITES_BYTES: [usize; 3] = [400, 400, 6000];
/// The member with the fault, and the one whose clients are measured.
const SICK: usize = 0;
const HEALTHY: usize = 1;

#[derive(Clone, Copy, Debug)]
enum Trouble {
    Loss {
        percent: u32,
    },
    Narrow {
        kib_per_s: u32,
    },
    /// It is frozen for 1.2 s of every 1.4 s.
    Swapping,
}

const TROUBLES: [Trouble; 4] = [
    Trouble::Loss { percent: 15 },
    Trouble::Loss { percent: 30 },
    Trouble::Narrow { kib_per_s: 12 },
    Trouble::Swapping,
];

impl Trouble {
    /// Never returns.
    async fn sustain(self, cluster: &mut Cluster) {
        match self {
            Trouble::Loss { percent } => cluster.networks().lose_packets(SICK, percent),
            Trouble::Narrow { kib_per_s } => cluster.networks().narrow(SICK, kib_per_s),
            Trouble::Swapping => loop {
                cluster.server(SICK).pause();
                sleep(Duration::from_millis(1200)).await;
                cluster.server(SICK).resume();
                sleep(Duration::from_millis(200)).await;
            },
        }
        std::future::pending().await
    }

    fn finding(self) -> &'static str {
        match self {
            Trouble::Loss { .. } | Trouble::Narrow { .. } => "n1 has a slow link",
            Trouble::Swapping => "n1 did not run for a while",
        }
    }
}

/// The median latency of some writes, and the number that failed.
#[derive(Debug)]
struct Writes {
    median: Duration,
    failed: usize,
}

/// Begins writes at fixed times. The client runs on its member's machine, whose link it therefore does not use.
async fn write(wire: &Wire, time: Duration) -> Writes {
    let per_s = WRITES_BYTES.len();
    let writes = (0..time.as_secs() as usize * per_s).map(async |number| {
        sleep(Duration::from_secs(number as u64) / per_s as u32).await;
        let mut rng = Rng::from_seed(number as u64);
        let value =
            (0..WRITES_BYTES[number % per_s] / 8).flat_map(|_| rng.next_u64().to_le_bytes()).collect();

        let begun = Instant::now();
        let written = timeout(PATIENCE, wire.kv().put(pb::PutRequest { value, ..put("k", "") })).await;
        if matches!(written, Ok(Ok(_))) { begun.elapsed().min(PATIENCE) } else { PATIENCE }
    });

    let mut latencies = join_all(writes).await;
    latencies.sort_unstable();
    let failed = latencies.iter().filter(|latency| **latency == PATIENCE).count();
    Writes { median: latencies[latencies.len() / 2], failed }
}

/// Connects to a member from its own machine.
async fn local_client(cluster: &Cluster, at: usize) -> Wire {
    bramble_tests::networks::enter(&cluster.networks().file(at));
    let wire = Wire::connect(&cluster.all_endpoints()[at]).await;
    cluster.networks().enter();
    wire
}

fn timed(setup: Setup) -> Setup {
    setup.arg("--heartbeat-interval=250").arg("--election-timeout=2000").in_memory()
}

/// Returns the writes through the healthy member, and what `inspect` returns while the fault lasts.
async fn beside<T: Send + 'static>(
    trouble: Trouble,
    cluster: &mut Cluster,
    inspect: impl FnOnce(&str) -> T + Send + 'static,
) -> (Writes, T) {
    let healthy = local_client(cluster, HEALTHY).await;
    let sick = local_client(cluster, SICK).await;
    let url = cluster.all_endpoints().remove(HEALTHY);

    let measure = async {
        write(&healthy, ADAPTS).await;
        let writes = write(&healthy, MEASURED).await;

        // A new thread inherits this one's network namespace.
        let inspecting = std::thread::spawn(move || inspect(&url));
        while !inspecting.is_finished() {
            write(&healthy, Duration::from_secs(1)).await;
        }
        (writes, inspecting.join().expect("the inspection passes"))
    };
    let own_clients = async {
        loop {
            write(&sick, ADAPTS + MEASURED).await;
        }
    };
    tokio::select! {
        measured = measure => measured,
        _ = async { tokio::join!(trouble.sustain(cluster), own_clients) } => unreachable!("they never return"),
    }
}

async fn check(trouble: Trouble, leader: usize) {
    let mut cluster = Cluster::start_in_networks(&timed(Setup::bramble()), 3);
    let term = move_leader(&cluster, leader).await;
    let (writes, text) =
        beside(trouble, &mut cluster, move |url| until_status_says(url, trouble.finding())).await;
    let elections = status(&cluster.all_endpoints()[HEALTHY]).await.expect("it answers").raft_term - term;

    cluster.kill(SICK);
    let stopped = write(&local_client(&cluster, HEALTHY).await, MEASURED).await;
    let case =
        format!("{trouble:?}, n{} led: {writes:?} and {elections} terms; stopped: {stopped:?}", leader + 1);
    println!("{case}");

    assert!(writes.failed == 0 && writes.median <= stopped.median * 3 + Duration::from_millis(50), "{case}");
    assert!(
        !["n2 has", "n3 has", "connect to n2", "connect to n3"].iter().any(|blame| text.contains(blame)),
        "{text}"
    );
}

#[tokio::test]
async fn a_half_dead_leader_costs_the_others_no_more_than_a_stopped_one() {
    if !tools::require_namespaces() {
        return;
    }
    for trouble in TROUBLES {
        check(trouble, SICK).await;
    }
}

#[tokio::test]
async fn nor_does_a_half_dead_follower() {
    if !tools::require_namespaces() {
        return;
    }
    for trouble in TROUBLES {
        check(trouble, 2).await;
    }
}

/// Prints the figures to compare with, and shows that the faults are severe enough to matter.
#[tokio::test]
async fn the_same_faults_slow_a_cluster_of_etcd() {
    let Some(etcd) = Setup::plain_etcd().filter(|_| tools::require_namespaces()) else { return };
    let mut slowest = Duration::ZERO;
    for trouble in TROUBLES {
        let mut cluster = Cluster::start_in_networks(&timed(etcd.clone()), 3);
        move_leader(&cluster, SICK).await;
        let (writes, ()) = beside(trouble, &mut cluster, |_| ()).await;
        println!("{trouble:?}, etcd: {writes:?}");
        slowest = slowest.max(writes.median);
    }
    assert!(slowest > Duration::from_millis(100), "{slowest:?}");
}

#[tokio::test]
async fn in_a_pair_the_member_with_the_worse_link_gives_way() {
    if !tools::require_namespaces() {
        return;
    }
    let mut cluster = Cluster::start_in_first_networks(&timed(Setup::bramble()), 2, Networks::create(3));
    let witness = Witness::start_in(cluster.networks(), 2);
    witness.add_to(&cluster.all_endpoints()[SICK]);
    move_leader(&cluster, SICK).await;

    let inspect = |url: &str| bramblectl(url, "status").unwrap_or_else(|text| text);
    let (writes, text) = beside(Trouble::Narrow { kib_per_s: 8 }, &mut cluster, inspect).await;
    println!("{writes:?}");
    assert!(writes.failed == 0 && !text.contains("n1 continues without n2"), "{writes:?}\n{text}");

    let healthy = status(&cluster.all_endpoints()[HEALTHY]).await.expect("it answers");
    assert_eq!(Some(healthy.leader), healthy.header.map(|header| header.member_id));
}

#[tokio::test]
async fn the_leadership_is_moved_over_a_saturated_link() {
    if !tools::require_namespaces() {
        return;
    }
    // Two members without a witness are equally slow, so only the operator moves the leadership.
    let cluster = Cluster::start_in_networks(&timed(Setup::bramble()), 2);
    move_leader(&cluster, SICK).await;
    let target = status(&cluster.all_endpoints()[HEALTHY]).await.and_then(|status| status.header);
    let request = pb::MoveLeaderRequest { target_id: target.expect("it answers").member_id };
    let leader = local_client(&cluster, SICK).await;
    cluster.networks().narrow(SICK, 32);

    let load = join_all((0..8).map(|_| write(&leader, ADAPTS)));
    let moved = async {
        sleep(MEASURED).await;
        timeout(PATIENCE, leader.maintenance().move_leader(request)).await
    };
    tokio::select! {
        moved = moved => drop(moved.expect("etcdctl waits this long").expect("the leadership is moved")),
        _ = load => unreachable!("the load lasts longer"),
    }
}
