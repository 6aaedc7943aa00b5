//! Members of this version and of the last release run Raft together, whichever of them leads.
use bramble_proto::etcdserverpb as pb;
use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::tools::Release;
use bramble_tests::wire::Wire;

use super::change::{add, votes};
use super::pressure::write_megabytes;
use super::reachability::serves;
use super::{agree, eventually, here, status};

/// Starts three members of the last release, and upgrades the first `count`.
pub fn upgraded(count: usize, configure: fn(Setup) -> Setup) -> Option<Cluster> {
    let mut cluster = Cluster::start(&configure(Setup::bramble_at(&Release::LAST.server()?)), 3);
    cluster.set_setup(&configure(Setup::bramble()));
    for at in 0..count {
        cluster.restart(at);
        cluster.wait_all();
    }
    Some(cluster)
}

/// Transfers leadership, and returns the new term.
pub async fn move_leader(cluster: &Cluster, to: usize) -> u64 {
    let urls = cluster.all_endpoints();
    eventually("the member leads", async || {
        let target = status(&urls[to]).await?;
        let target_id = target.header?.member_id;
        if target.leader == target_id {
            return Some(target.raft_term);
        }

        let leader = Wire::connect_later(&urls[cluster.leader().await]);
        let _ = leader.maintenance().move_leader(pb::MoveLeaderRequest { target_id }).await;
        None
    })
    .await
}

fn without_chance_elections(setup: Setup) -> Setup {
    setup.arg("--election-timeout=5000")
}

/// With the third member down, the former leader must grant its vote despite its lease.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transfer_between_the_versions_takes_one_term() {
    let Some(mut cluster) = upgraded(1, without_chance_elections) else { return };
    let urls = cluster.all_endpoints();
    let first_term = move_leader(&cluster, 0).await;
    cluster.kill(2);

    for (to, term) in [1, 0].into_iter().zip(first_term + 1..) {
        serves(&urls[to]).await;
        assert_eq!(move_leader(&cluster, to).await, term);
    }
}

/// This version adds or removes one voter without joint consensus.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_version_adds_a_voter_and_the_other_removes_it() {
    for adding in [0, 1] {
        let Some(mut cluster) = upgraded(1, |setup| setup) else { return };
        let urls = cluster.all_endpoints();
        move_leader(&cluster, adding).await;
        let (fourth, peer_url) = cluster.add_member_slot();
        let id = add(&urls[adding], &peer_url, false).await.id;
        cluster.join(fourth);
        votes(&cluster.all_endpoints(), fourth).await;

        move_leader(&cluster, 1 - adding).await;
        let wire = Wire::connect(&urls[1 - adding]).await;
        eventually("removed", async || {
            wire.cluster().member_remove(pb::MemberRemoveRequest { id }).await.ok()
        })
        .await;

        // Two members are a quorum only if both versions count three voters.
        cluster.kill(fourth);
        serves(&urls[2]).await;
        cluster.kill(1 - adding);
        serves(&urls[2]).await;
    }
}

/// A restarted follower refuses to vote for one lease, but no longer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_restarts_as_the_leader_dies_votes_and_catches_up() {
    let Some(mut cluster) = upgraded(2, |setup| setup.arg("--election-timeout=2000")) else {
        return;
    };
    let urls = cluster.all_endpoints();
    move_leader(&cluster, 0).await;
    cluster.kill(1);
    write_megabytes(&urls[0], 8, "last").await;

    cluster.kill(0);
    cluster.restart(1);
    eventually("it has caught up", async || here(&urls[1], "last").await).await;
    assert_eq!(cluster.leader().await, 2, "only the member of the last release had all entries");
    agree(&urls[1..]).await;
}
