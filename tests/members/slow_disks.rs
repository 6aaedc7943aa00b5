//! A slow disk is not a dead one, and a hung disk is not a healthy one. The simulation checks the time limits.
use std::time::Duration;

use bramble_proto::etcdserverpb as pb;
use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::slow_flushes::SlowFlushes;
use bramble_tests::wait::until;
use bramble_tests::wire::Wire;
use bramble_tests::witness::{bramblectl, until_protected, until_status_says};

use super::change::{add, list};
use super::reachability::serves;
use super::witness::pair;
use super::{eventually, here, mixed, put};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_abandoned_lease_expires_on_two_slow_members_with_a_witness() {
    let (mut cluster, urls, _witness) = pair();
    let wire = Wire::connect(&urls[0]).await;
    wire.lease().lease_grant(pb::LeaseGrantRequest { id: 1, ttl: 8 }).await.expect("granted");
    wire.kv().put(pb::PutRequest { lease: 1, ..put("lock", "held") }).await.expect("written");

    let slow = [0, 1].map(|at| SlowFlushes::of(cluster.server(at).pid(), Duration::from_millis(1600)));
    let [Some(_), Some(_)] = &slow else { return };
    eventually("the lease expires while writes succeed", async || {
        wire.kv().put(put("k", "v")).await.ok()?;
        here(&urls[0], "lock").await.is_none().then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_vote_of_a_slow_witness_counts() {
    let (mut cluster, urls, witness) = pair();
    let Some(_slow) = SlowFlushes::of(witness.pid(), Duration::from_millis(500)) else { return };

    let leader = cluster.leader().await;
    cluster.kill(leader);
    serves(&urls[1 - leader]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_witness_that_is_too_slow_is_reported_before_it_is_needed() {
    let (mut cluster, urls, mut witness) = pair();
    let Some(slow) = SlowFlushes::of(witness.pid(), Duration::from_secs(1)) else { return };

    // The witness records each start of a member.
    cluster.restart(0);
    let status = until_status_says(&urls[1], "its disk is too slow");
    assert!(!status.contains("tolerates 1 failure"), "{status}");

    drop(slow);
    witness.restart();
    until_protected(&urls[1]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retries_do_not_make_a_slow_witness_unreachable() {
    let (mut cluster, urls, witness) = pair();
    cluster.kill(0);
    serves(&urls[1]).await;

    // The release of the promise takes two flushes, and so outlasts the leader's request.
    let Some(_slow) = SlowFlushes::of(witness.pid(), Duration::from_secs(2)) else { return };
    cluster.restart(0);
    until_status_says(&urls[1], "its disk is too slow");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_whose_disk_hangs_is_replaced() {
    replace_hung_voter(Cluster::start(&with_standby(Setup::bramble()), 3)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_of_the_last_release_replaces_a_voter_whose_disk_hangs() {
    let Some(cluster) = mixed::upgraded(1, with_standby) else { return };
    replace_hung_voter(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_hangs_looks_stopped_until_it_recovers() {
    let mut cluster = Cluster::start(&Setup::bramble(), 3);
    let leader = cluster.leader().await;
    let url = cluster.all_endpoints().remove(leader);
    let Some(hung) = SlowFlushes::of(cluster.server(leader).pid(), Duration::from_secs(600)) else { return };

    until("it gives the reason", || {
        bramblectl(&url, "put k v --command-timeout=2s")
            .is_err_and(|why| why.contains("a write to its disk hangs"))
    });
    drop(hung);
    serves(&url).await;
}

fn with_standby(setup: Setup) -> Setup {
    setup.arg("--voters=3").arg("--relieve-voter-after=5s")
}

async fn replace_hung_voter(mut cluster: Cluster) {
    mixed::move_leader(&cluster, 1).await;
    let url = cluster.all_endpoints().remove(1);
    let (standby, peer_url) = cluster.add_member_slot();
    add(&url, &peer_url, false).await;
    cluster.join(standby);

    let Some(_hung) = SlowFlushes::of(cluster.server(0).pid(), Duration::from_secs(600)) else { return };
    serves(&url).await;
    eventually("it loses its vote", async || {
        list(&url).await.into_iter().find(|member| member.name == "n1" && member.is_learner)
    })
    .await;
}
