//! A member that waits for an invitation tells its clients and probes so.
use std::time::Duration;

use bramble_tests::cluster::Cluster;
use bramble_tests::http_get::fetch;
use bramble_tests::process::Setup;
use bramble_tests::wire::Wire;
use bramble_tests::witness::bramblectl;

use super::invited::invited;
use super::{eventually, put, status};

const REASON: [&str; 2] = ["waits for an invitation", "bramblectl member invite"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_its_certificate_refuses_requests_with_what_to_do() {
    let mut cluster = Cluster::start_secured(&Setup::bramble(), 1);
    let first = cluster.all_endpoints()[0].clone();
    Wire::connect(&first).await.kv().put(put("k", "v")).await.expect("a write");
    for _ in 0..2 {
        let (seat, _) = cluster.add_member_slot();
        cluster.start_with_command(seat, &invited(&first));
        let new = cluster.all_endpoints()[seat].clone();
        eventually("it votes", async || status(&new).await.filter(|it| !it.is_learner && it.leader != 0))
            .await;
    }

    cluster.kill(2);
    cluster.wipe(2);

    // A machine without data listens this long for members that know it.
    let alone = format!("--initial-cluster=n3={}", cluster.peer_urls()[2]);
    cluster.set_setup(&Setup::bramble().arg("--election-timeout=4000").arg(alone));
    cluster.start_with_command(2, &[]);
    let server = cluster.server(2);
    eventually("it waits", async || server.log().contains("member invite`").then_some(())).await;

    for path in ["/health", "/readyz", "/status.json"] {
        let page = fetch(server.address(), path, Duration::from_secs(10)).expect("an answer");
        assert!(page.status == 503 && REASON.iter().all(|part| page.body.contains(part)), "{page:?}");
    }
    let refusal = bramblectl(&server.url, "put k w").expect_err("no data");
    assert!(REASON.iter().all(|part| refusal.contains(part)), "{refusal}");
    assert!(server.terminate(Duration::from_secs(10)).is_some(), "it can still be stopped");
}
