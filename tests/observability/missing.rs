//! The leader reports a dead member in its log and its metrics, and reports when it is back.

use bramble_proto::etcdserverpb as pb;
use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::wait::until;
use bramble_tests::wire::Wire;

use crate::text::Scraped;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_dies_is_missed_until_it_is_back() {
    let mut cluster = Cluster::start(&Setup::bramble(), 3);
    let leads = cluster.leader().await;
    let lost = (leads + 1) % 3;
    let asked = Wire::connect(&cluster.all_endpoints()[lost]).await.maintenance();
    let status = { asked }.status(pb::StatusRequest {}).await.expect("a status").into_inner();
    let id = format!("{:x}", status.header.expect("a header").member_id);
    let address = cluster.server(leads).address();
    let active = || Scraped::of(address).get("etcd_network_active_peers", &[("Remote", &id)]);
    let failures = || Scraped::of(address).get("etcd_network_peer_sent_failures_total", &[("To", &id)]);
    until("it is connected", || active() == Some(1.0));
    cluster.kill(lost);
    until("the metric says that it is gone", || active() == Some(0.0));

    let before = failures().expect("messages that did not arrive");
    until("what the alert of lost members asks for grows", || failures() > Some(before));
    let place = cluster.peer_urls()[lost].clone();
    let missing = |log: String| {
        let line = log.lines().find(|line| line.contains("a member is missing")).map(str::to_owned);
        line.inspect(|line| assert!(line.contains(&id) && line.contains(&place), "{line}"))
    };

    until("the log says so", || missing(cluster.server(leads).log()).is_some());
    cluster.restart(lost);
    until("it is back", || active() == Some(1.0));
    until("the log says so", || cluster.server(leads).log().contains("missing member is reachable again"));
}
