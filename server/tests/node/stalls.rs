//! The probes fail on exactly those members whose writes are stalled.
use std::sync::Arc;

use super::cluster::{machines, noise};
use super::pausable_thread::{PausableThread, ResumeOnDrop};
use super::*;

/// Three members, the stalled one first.
pub(super) struct StalledCluster {
    /// Dropped before the nodes.
    pub(super) paused: ResumeOnDrop,
    pub(super) nodes: [Node; 3],
}

impl StalledCluster {
    /// Starts a cluster, and pauses this thread of its leader.
    async fn start(thread: &'static str) -> StalledCluster {
        StalledCluster::start_pausing(thread, |id, leader| u64::from(id == leader)).await
    }

    /// Pauses the thread of the member with the highest `rank`, which gets its id and the leader's.
    pub(super) async fn start_pausing(thread: &'static str, rank: fn(u64, u64) -> u64) -> StalledCluster {
        let machines = machines();
        let threads = [0; 3].map(|_| PausableThread::named(thread));
        // With this timeout, a busy machine causes no election.
        let start = |at: usize| {
            machines[at]
                .builder()
                .flag("election-timeout", "2500")
                .threads(Arc::new(threads[at].clone()))
                .build()
        };
        let (first, second, third) = tokio::join!(start(0), start(1), start(2));
        let mut nodes = [first, second, third].map(|node| node.expect("the node starts"));
        for node in &nodes {
            node.ready(PATIENCE).await.expect("a leader is found");
        }

        let leader = nodes[0].client().status(&anyone()).await.expect("answered").body.leader;
        let at = (0..3).max_by_key(|at| rank(nodes[*at].ids().member, leader)).expect("three members");
        nodes.swap(0, at);
        threads[at].pause();
        StalledCluster { paused: ResumeOnDrop(threads[at].clone()), nodes }
    }

    async fn assert_recovers_without_writes(&self) {
        self.paused.0.resume();
        for node in &self.nodes {
            until_probe_says(node, "/health", r#""health":"true""#).await;
            assert_eq!(probe(node, "/readyz").await, "200 ok\n");
            node.client().alarms(&anyone()).await.expect("`endpoint health` succeeds");
        }
    }
}

/// Returns the status code and the body.
async fn probe(node: &Node, path: &str) -> String {
    let request = http::Request::get(path).body(axum::body::Body::empty()).expect("a request");
    let routes = bramble_server::testing::http::routes(node.client());
    let response = tower::ServiceExt::oneshot(routes, request).await.expect("a response");
    let status = response.status().as_u16();
    let body = http_body_util::BodyExt::collect(response.into_body()).await.expect("a body").to_bytes();
    format!("{status} {}", String::from_utf8_lossy(&body))
}

async fn until_probe_says(node: &Node, path: &str, wanted: &str) {
    let says = async {
        while !probe(node, path).await.contains(wanted) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    within(wanted, says).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_log_of_the_leader_fails_the_probes_of_all_members() {
    let cluster = StalledCluster::start("background").await;
    let [leader, followers @ ..] = &cluster.nodes;
    let mut number = 0;
    while leader.client().put(&anyone(), put("k", &noise(number))).await.is_ok() {
        number += 1;
    }

    until_probe_says(leader, "/health", "this member cannot commit writes: its log is full").await;
    for follower in followers {
        until_probe_says(follower, "/health", "the leader cannot commit writes: its log is full").await;
    }
    let entries = leader.log_use().entries;
    for node in &cluster.nodes {
        let ready = probe(node, "/readyz").await;
        assert!(ready.starts_with("503") && ready.contains("[-]writes failed"), "{ready}");
        assert_eq!(probe(node, "/livez").await, "200 ok\n");
        assert!(probe(node, "/health?serializable=true").await.starts_with("200"));
        node.client().alarms(&anyone()).await.expect_err("`endpoint health` fails");
    }

    cluster.assert_recovers_without_writes().await;
    assert_eq!(leader.log_use().entries, entries, "probes write nothing");
    put_at(&leader.client(), "k", "v").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_store_stops_all_writes_resigns() {
    let cluster = StalledCluster::start("background").await;
    let [leader, follower, _] = &cluster.nodes;
    let mut number = 0;
    while leader.client().put(&anyone(), put("k", &noise(number))).await.is_ok() {
        number += 1;
    }

    // Each refusal takes a request timeout.
    let mut refusals = 0;
    while follower.client().put(&anyone(), put("k", "v")).await.is_err() {
        refusals += 1;
        assert!(refusals < 8, "the cluster stays without writes");
    }
    assert_ne!(follower.client().status(&anyone()).await.expect("answered").body.leader, leader.ids().member);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_does_not_apply_fails_only_its_own_probes() {
    let cluster = StalledCluster::start("apply").await;
    let [leader, follower, _] = &cluster.nodes;
    put_at(&follower.client(), "k", "1").await;

    until_probe_says(leader, "/readyz/writes", "applying committed entries to its store hangs").await;
    assert_eq!(probe(leader, "/livez").await, "200 ok\n");
    assert_eq!(probe(follower, "/readyz").await, "200 ok\n");
    put_at(&follower.client(), "k", "2").await;

    cluster.assert_recovers_without_writes().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopping_leader_passes_over_a_member_whose_store_hangs() {
    // Among followers with the same log, the highest id would be the successor.
    let highest_follower = |id, leader| if id == leader { 0 } else { id };
    let cluster = StalledCluster::start_pausing("apply", highest_follower).await;
    let [stalled, one, other] = cluster.nodes;
    let leader = one.client().status(&anyone()).await.expect("answered").body.leader;
    let (leader, healthy) = if leader == one.ids().member { (one, other) } else { (other, one) };
    let _dropped_before_the_nodes = cluster.paused;

    put_at(&leader.client(), "k", "v").await;
    until_probe_says(&stalled, "/readyz/writes", "applying committed entries to its store hangs").await;
    let term = healthy.client().status(&anyone()).await.expect("answered").header.raft_term;
    leader.shutdown().await;

    // A new leader names itself only once a quorum has answered it, which may be after the old one has stopped.
    healthy.ready(PATIENCE).await.expect("a leader is found");
    let status = healthy.client().status(&anyone()).await.expect("answered");
    assert_eq!((status.body.leader, status.header.raft_term), (healthy.ids().member, term + 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_write_takes_effect_only_if_its_error_allows_that() {
    let cluster = StalledCluster::start_pausing("apply", |id, leader| u64::from(id != leader)).await;
    let stalled = cluster.nodes[0].handle();
    let healthy = cluster.nodes[1].handle();

    // The quorum commits this write, but the member that proposed it never learns the result.
    let timed_out = stalled.put("timed out", "v").await.expect_err("nothing is applied");
    let refused =
        healthy.put_with_lease("refused", "v", bramble_server::LeaseId(7)).await.expect_err("no such lease");
    let too_large = healthy.put("too large", vec![0; 2 << 20]).await.expect_err("above the limit");

    for (key, error, is_applied) in
        [("timed out", timed_out, true), ("refused", refused, false), ("too large", too_large, false)]
    {
        assert_eq!(healthy.get(key).await.expect("read").is_some(), is_applied, "{key}");
        assert_eq!(error.may_have_applied(), is_applied, "{key}: {error:?}");
    }
}
