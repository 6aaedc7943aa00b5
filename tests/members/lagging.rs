//! A follower that answers pings but cannot keep up does not stop the others, however often their log wraps around.
use std::time::Duration;

use bramble_bench::cardsim::CardOptions;
use bramble_proto::etcdserverpb as pb;
use bramble_test_cards as cards;
use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::rng::Rng;
use bramble_tests::tools;
use bramble_tests::wait::retry;
use bramble_tests::wire::Wire;
use bramble_tests::witness::{bramblectl, until_status_says};

use super::mixed::move_leader;
use super::{agree, eventually, here, put};

/// The size of the log of `sd-a1`, with its spare segments.
const LOG_MIB: usize = 128;

fn on_cards() -> Setup {
    Setup::bramble().probing_device().arg("--media=sd-a1").arg("--election-timeout=5000")
}

fn incompressible_mib() -> Vec<u8> {
    let mut rng = Rng::from_seed(1);
    (0..(1 << 20) / 8).flat_map(|_| rng.next_u64().to_le_bytes()).collect()
}

/// Fills the log once. The store stays as it is, because each request deletes a long key that does not exist.
async fn wrap_log(url: &str) {
    let mut kv = Wire::connect(url).await.kv();
    let request = pb::DeleteRangeRequest { key: incompressible_mib().into(), ..Default::default() };

    for written in 0..LOG_MIB {
        let what = format!("a write after {written} MiB");
        let attempt = async || {
            let deleted =
                tokio::time::timeout(Duration::from_secs(20), kv.delete_range(request.clone())).await;
            deleted.ok()?.ok()
        };
        eventually(&what, attempt).await;
    }
}

async fn catches_up(urls: &[String], member: usize) {
    Wire::connect(&urls[0]).await.kv().put(put("last", "v")).await.expect("written");
    eventually("the healed member catches up", async || here(&urls[member], "last").await).await;
    agree(urls).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hung_card_stops_no_writes_and_catches_up_afterwards() {
    let Some(card) = cards::card(CardOptions::ext4()) else { return };
    let healthy = tempfile::tempdir_in(cards::within()).expect("a directory");
    let dirs = [healthy.path().join("a"), healthy.path().join("b"), card.files().join("data")];
    let cluster = Cluster::start_in(&on_cards(), &dirs);
    let urls = cluster.all_endpoints();
    move_leader(&cluster, 0).await;

    // Longer than the test waits for a write, and short enough that a failed test can unmount the card.
    for _ in 0..3 {
        card.stall(Duration::from_secs(180));
        wrap_log(&urls[0]).await;
    }
    assert!(cluster.log(0).contains("it will get a snapshot instead"), "{}", cluster.log(0));

    card.stall(Duration::ZERO);
    catches_up(&urls, 2).await;
}

#[tokio::test]
async fn a_member_behind_a_slow_link_is_reported_and_waits_for_its_snapshots() {
    if !tools::require_namespaces() {
        return;
    }
    let cluster = Cluster::start_in_networks(&on_cards().in_memory(), 3);
    let urls = cluster.all_endpoints();
    move_leader(&cluster, 0).await;
    let mut kv = Wire::connect(&urls[0]).await.kv();
    for number in 0..16 {
        let large = pb::PutRequest { value: incompressible_mib().into(), ..put(&format!("k{number}"), "") };
        kv.put(large).await.expect("written");
    }

    cluster.networks().limit_rate(2, Some("2mbit"));
    let mut wraps = 0;
    while !cluster.log(0).contains("delaying its next one") {
        assert!(wraps < 20, "{}", cluster.log(0));
        wrap_log(&urls[0]).await;
        wraps += 1;
    }
    until_status_says(&urls[1], "n3 cannot keep up");
    assert!(!cluster.log(0).contains("cannot connect to each other"), "{}", cluster.log(0));

    cluster.networks().limit_rate(2, None);
    catches_up(&urls, 2).await;
    retry("the members' only problem is that their data is in memory", || {
        let status = bramblectl(&urls[1], "status -o json")?;
        let status: serde_json::Value = serde_json::from_str(&status).expect("JSON");
        let problems = status["cluster"]["problems"].as_array().expect("problems");
        if problems.iter().all(|problem| problem["check"] == "in memory") {
            Ok(())
        } else {
            Err(status.to_string())
        }
    });
}

#[tokio::test]
async fn a_leader_stays_while_its_quorum_waits_for_a_slow_copy() {
    if !tools::require_namespaces() {
        return;
    }
    let setup = Setup::bramble().probing_device().arg("--media=sd-a1").arg("--election-timeout=2000");
    let mut cluster = Cluster::start_in_networks(&setup.in_memory(), 5);
    let urls = cluster.all_endpoints();
    move_leader(&cluster, 0).await;
    cluster.kill(3);
    cluster.kill(4);

    let mut kv = Wire::connect(&urls[0]).await.kv();
    for number in 0..48 {
        let large = pb::PutRequest { value: incompressible_mib().into(), ..put(&format!("k{number}"), "") };
        eventually("a large write", async || kv.put(large.clone()).await.ok()).await;
    }

    // Only this leader has kept the entries for those that are away. Each copy takes about ten election timeouts.
    cluster.kill(0);
    for away in [3, 4] {
        cluster.networks().limit_rate(away, Some("20mbit"));
        cluster.restart(away);
    }

    let mut kv = Wire::connect(&urls[1]).await.kv();
    eventually("a write", async || kv.put(put("after", "v")).await.ok()).await;
    let logs = cluster.log(1) + &cluster.log(2);
    assert!(!logs.contains("do not acknowledge entries"), "{logs}");
}
