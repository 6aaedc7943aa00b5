//! Several nodes in this process, connected over loopback.
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use bramble_core::disk::sim::SimDisk;
use bramble_core::engine::mem::Mem;
use bramble_core::log::LogOptions;
use bramble_core::types::LeaseId;
use bramble_server::config::{ClusterSettings, Config, InitialMember, ListenUrl, Media};
use bramble_server::{Consistency, Update};

use super::pausable_thread::PausableThread;
use super::*;
use crate::common::rng::Rng;

const SECOND: Duration = Duration::from_secs(1);

/// One of three nodes, with what it keeps between its runs.
pub(super) struct Machine {
    disk: SimDisk,
    engine: Mem,
    pub(super) config: Config,
}

/// Returns three nodes with ports that were free a moment ago. They have a loopback address of their own,
/// from which no connection starts: otherwise, an outgoing connection or another test could take the port of
/// a stopped node.
pub(super) fn machines() -> Vec<Machine> {
    static TESTS: AtomicU8 = AtomicU8::new(2);
    let host = Ipv4Addr::new(127, 0, 0, TESTS.fetch_add(1, Ordering::Relaxed));
    let held: Vec<_> = (0..3).map(|_| TcpListener::bind((host, 0)).expect("a free port")).collect();
    let addrs: Vec<SocketAddr> = held.iter().map(|one| one.local_addr().expect("an address")).collect();
    let member = |(at, addr): (usize, &SocketAddr)| InitialMember {
        name: format!("n{at}"),
        peer_urls: vec![format!("http://{addr}")],
    };

    let initial: Vec<_> = addrs.iter().enumerate().map(member).collect();
    let machine = |(at, addr): (usize, &SocketAddr)| {
        let mut config = Config { name: format!("n{at}"), quota_bytes: -1, ..Config::default() };
        config.listen_client.clear();
        config.advertise_client = vec![format!("http://n{at}:2379")];
        config.advertise_peer = initial[at].peer_urls.clone();
        config.cluster = ClusterSettings {
            listen: vec![ListenUrl::tcp(*addr)],
            initial: initial.clone(),
            ..config.cluster
        };
        Machine { disk: SimDisk::new(at as u64 + 1), engine: Mem::new(), config }
    };
    addrs.iter().enumerate().map(machine).collect()
}

impl Machine {
    /// Starts the node with a small log, which wraps around soon and keeps some space for members that lag.
    pub(super) async fn start(&self) -> Node {
        self.builder().build().await.expect("the node starts")
    }

    pub(super) fn peer_urls(&self) -> Vec<String> {
        self.config.advertise_peer.clone()
    }

    pub(super) fn builder(&self) -> Builder {
        let segments = LogOptions { ring_segments: 4, spare_segments: 28, ..LogOptions::default() };
        let log = LogOptions { segment_bytes: 64 << 10, ..segments };
        let builder = Node::builder().config(self.config.clone()).data_dir("/data").log(log);
        builder.storage(Arc::new(self.disk.clone()), self.engine.clone())
    }
}

/// Starts the three machines, and waits until all are ready.
async fn start_cluster(machines: &[Machine]) -> [Node; 3] {
    let (first, second, third) = tokio::join!(machines[0].start(), machines[1].start(), machines[2].start());
    for node in [&first, &second, &third] {
        node.ready(PATIENCE).await.expect("a leader is found");
    }
    [first, second, third]
}

async fn hash_of(node: &Node) -> Option<(u32, i64)> {
    let hash = node.client().hash_kv(&anyone(), 0).await.ok()?.body;
    Some((hash.hash, hash.hash_revision))
}

async fn alike(one: &Node, other: &Node) {
    let both = async {
        while hash_of(one).await != hash_of(other).await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    within("the same history on both", both).await;
}

/// Writes values of 16 KiB that do not compress, under seven keys.
async fn write(node: &Node, numbers: Range<u64>) {
    for number in numbers {
        let key = format!("k{}", number % 7);
        let begun = std::time::Instant::now();
        while node.client().put(&anyone(), put(&key, &noise(number))).await.is_err() {
            assert!(begun.elapsed() < PATIENCE, "put {number} is refused for ever");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

pub(super) fn noise(seed: u64) -> String {
    let mut rng = Rng::from_seed(seed);
    (0..1024).map(|_| format!("{:016x}", rng.next_u64())).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cache_learns_that_it_is_current_and_that_its_member_is_cut_off() {
    let machines = machines();
    let [first, second, third] = start_cluster(&machines).await;
    let listed = third.handle().list("k/", 0).await.expect("listed").revision;
    let updates = third.handle().watch_with_progress("k/", listed + 1, SECOND / 20).await;
    let mut updates = updates.expect("a watch");
    let mut next = async || within("an update", updates.next()).await.expect("no end");
    assert!(matches!(next().await, Ok(Update::Progress(revision)) if revision == listed));

    let watched = first.handle().put("k/1", "v").await.expect("written");
    let other = first.handle().put("other", "v").await.expect("written");
    assert!(matches!(next().await, Ok(Update::Changed(changed)) if changed.revision == watched));
    assert!(matches!(next().await, Ok(Update::Progress(revision)) if revision == other));

    tokio::join!(first.shutdown(), second.shutdown());
    let cut_off = next().await.expect_err("no quorum confirms anything");
    assert!(cut_off.is_retryable(), "{cut_off}");
    assert!(updates.next().await.is_none());
    third.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_too_far_behind_gets_the_whole_state() {
    let machines = machines();
    let [first, second, third] = start_cluster(&machines).await;

    put_at(&third.client(), "before", "1").await;
    third.shutdown().await;

    // This is more than the log holds, so the entries that the third node needs are gone.
    write(&first, 0..160).await;
    let third = machines[2].start().await;
    let mut watch = third.client().watch(&anyone()).await.expect("a stream");
    watch.create(WatchCreate { start_revision: 2, ..WatchCreate::new(everything()) }).await.expect("asked");
    alike(&first, &third).await;
    assert_eq!(value_of(&third.client(), "before").await.as_deref(), Some("1"));

    put_at(&third.client(), "after", "2").await;
    alike(&second, &third).await;

    // Its watcher has missed no event, though the node got a snapshot instead of the entries.
    let mut seen = 0;
    while seen < 162 {
        seen += next(&mut watch).await.events.len();
    }

    third.shutdown().await;
    let third = machines[2].start().await;
    alike(&first, &third).await;
    for node in [first, second, third] {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ready_waits_for_its_own_timeout_and_not_for_that_of_a_request() {
    let machines = machines();
    let [first, second, third] = start_cluster(&machines).await;
    second.shutdown().await;
    third.shutdown().await;
    let error = within("a short timeout", first.ready(SECOND / 10)).await.expect_err("there is no quorum");
    assert!(!error.waits_for.is_empty() && error.to_string().contains(&error.waits_for), "{error}");

    let returns_late = async {
        first.handle().get("k").await.expect_err("the read times out");
        machines[1].start().await
    };
    let (ready, second) = tokio::join!(biased; first.ready(PATIENCE), returns_late);
    ready.expect("the quorum is back");

    for node in [first, second] {
        node.shutdown().await;
    }
}

/// A snapshot takes a second or two here. Meanwhile the small log wraps around often, but must keep the
/// entries after the snapshot; otherwise the node would need another snapshot, and so on.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_image_is_enough_while_clients_write() {
    let mut machines = machines();
    for machine in &mut machines {
        machine.config.media = Some(Media::SdBasic);
        machine.config.heartbeat = Some(Duration::from_millis(100));
        machine.config.election = Some(SECOND);
    }

    let [first, second, third] = start_cluster(&machines).await;

    third.shutdown().await;
    write(&first, 0..400).await;
    let third = machines[2].start().await;
    let goes_on = async {
        for number in 400..1_000_000 {
            write(&first, number..number + 1).await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };

    // A node that cannot follow the log would need another snapshot for each of these.
    let follows = async {
        for _ in 0..10 {
            write(&first, 0..1).await;
            while third.handle().get("k0").await.is_err() {
                tokio::time::sleep(SECOND / 10).await;
            }
        }

        let metrics = third.metrics_text();
        let received =
            metrics.lines().filter(|line| line.starts_with("etcd_network_snapshot_receive_success"));
        let snapshots: u32 = received.filter_map(|line| line.rsplit(' ').next()?.parse::<u32>().ok()).sum();
        // A new leader may send a second one.
        assert!((1..=2).contains(&snapshots), "{snapshots} snapshots");
    };

    tokio::select! {
        () = goes_on => {}
        () = within("the third one follows", follows) => {}
    }
    for node in [first, second, third] {
        node.shutdown().await;
    }
}

/// A member that forwards a grant may apply it before the leader does, and answer the client.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_knows_a_lease_that_it_has_not_applied() {
    let machines = machines();
    let held = [0; 3].map(|_| PausableThread::named("apply"));
    let start = |at: usize| machines[at].builder().threads(Arc::new(held[at].clone())).build();
    let (first, second, third) = tokio::join!(start(0), start(1), start(2));
    let nodes = [first, second, third].map(|node| node.expect("the node starts"));
    for node in &nodes {
        node.ready(PATIENCE).await.expect("a leader is found");
    }
    let caller = anyone();
    let leader = nodes[0].client().status(&caller).await.expect("answered").body.leader;
    let at = nodes.iter().position(|node| node.ids().member == leader).expect("one of them leads");
    let leader = nodes[at].client();
    let other = nodes[(at + 1) % 3].client();
    // The new leader has taken over the leases.
    within("it keeps them", leader.lease_grant(&caller, LeaseId(1), 60)).await.expect("granted");
    assert!(leader.lease_time_to_live(&caller, LeaseId(1), false).await.expect("answered").body.ttl_s > 0);

    held[at].pause();
    within("the others apply", other.lease_grant(&caller, LeaseId(2), 60)).await.expect("granted");
    let asked = leader.lease_time_to_live(&caller, LeaseId(2), false);
    let goes_on = async {
        tokio::time::sleep(SECOND / 10).await;
        held[at].resume();
    };
    let (left, ()) = tokio::join!(asked, goes_on);
    assert!(left.expect("answered").body.ttl_s > 0, "the leader does not know a lease that was granted");
    for node in nodes {
        node.shutdown().await;
    }
}

/// A member without a vote forwards writes too, and may apply them before the leader does. So a leader that is the only
/// voter must not take its own state for the newest.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_a_learner_reads_what_the_learner_acknowledged() {
    let mut machines = machines();
    let apply = PausableThread::named("apply");
    let caller = anyone();
    let founder = machines[0].config.cluster.initial[0].clone();
    let joins = machines[1].config.cluster.initial[1].clone();
    machines[0].config.cluster.initial = vec![founder.clone()];
    let leader =
        machines[0].builder().threads(Arc::new(apply.clone())).build().await.expect("the node starts");
    leader.ready(PATIENCE).await.expect("it leads");
    put_at(&leader.client(), "k", "1").await;
    assert_eq!(value_of(&leader.client(), "k").await.as_deref(), Some("1"));
    leader.client().add_member(&caller, joins.peer_urls.clone(), true).await.expect("a learner is added");
    machines[1].config.cluster.initial = vec![founder, joins];
    machines[1].config.cluster.joining = true;
    let learner = machines[1].start().await;
    put_at(&learner.client(), "k", "2").await;

    apply.pause();
    put_at(&learner.client(), "k", "3").await;
    let goes_on = async {
        tokio::time::sleep(SECOND / 10).await;
        apply.resume();
    };
    let client = leader.client();
    let (value, ()) = tokio::join!(value_of(&client, "k"), goes_on);
    assert_eq!(value.as_deref(), Some("3"), "the learner's client knew of a newer value");
    learner.shutdown().await;
    leader.shutdown().await;
}

/// A new member finds the others at the URLs in the membership.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_member_records_its_new_peer_url_before_it_adds_another() {
    let mut machines = machines();
    let added_urls = machines[1].config.advertise_peer.clone();
    let founder = &mut machines[0];
    founder.config.cluster.initial.truncate(1);
    let with_listener = founder.config.clone();

    founder.config.cluster = Config::default().cluster;
    founder.config.advertise_peer = Config::default().advertise_peer;
    let alone = founder.start().await;
    put_at(&alone.client(), "k", "1").await;
    alone.shutdown().await;

    founder.config = with_listener;
    let restarted = founder.start().await;
    let client = restarted.client();
    client.add_member(&anyone(), added_urls, true).await.expect("a learner is added");

    let members = client.members(&anyone(), Consistency::Linearizable).await.expect("listed").body;
    let own = members.iter().find(|member| !member.learner).expect("the founder");
    assert_eq!(own.peer_urls, founder.config.advertise_peer);
    restarted.shutdown().await;
}
