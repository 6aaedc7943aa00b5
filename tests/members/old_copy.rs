//! A copy of a running member's disk is put back, as after `dd` or a snapshot of a virtual machine. It has the member's
//! newest start, so only its log shows that it is old.

use bramble_tests::child;
use bramble_tests::cluster::Cluster;
use bramble_tests::wire::Wire;

use crate::{agree, eventually, here, patient, put};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_gets_again_what_its_disk_has_forgotten() {
    let mut cluster = Cluster::start(&patient(), 3);
    let urls = cluster.all_endpoints();
    let leader = cluster.leader().await;
    let wire = Wire::connect(&urls[leader]).await;
    let follower = (leader + 1) % 3;
    let third = (leader + 2) % 3;
    let dir = cluster.dir(follower);
    let copy = cluster.dir(follower).with_extension("copy");
    cluster.server(follower).pause();
    assert!(child::command("cp").arg("-a").args([&dir, &copy]).status().expect("cp runs").success());

    cluster.server(follower).resume();
    // Without the third member, the leader counts on this one's acknowledgement.
    cluster.kill(third);
    wire.kv().put(put("k", "after the copy")).await.expect("a write");
    cluster.kill(follower);
    std::fs::remove_dir_all(&dir).and_then(|()| std::fs::rename(&copy, &dir)).expect("put back");
    cluster.restart(follower);
    eventually("it has the write again", async || here(&urls[follower], "k").await).await;
    cluster.restart(third);
    assert_eq!(agree(&urls).await, 2);
}
