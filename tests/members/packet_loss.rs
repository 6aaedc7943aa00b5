//! TCP's own count of lost packets moves the leadership. The simulation has no TCP, and so cannot show this.
use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::tools;
use bramble_tests::wait::eventually;
use bramble_tests::witness::until_status_says;

use super::mixed::move_leader;
use super::status;

#[tokio::test]
async fn a_leader_on_a_fast_link_that_loses_packets_is_named_and_replaced() {
    if !tools::require_namespaces() {
        return;
    }
    let setup = Setup::bramble().arg("--heartbeat-interval=100").arg("--election-timeout=2000");
    let cluster = Cluster::start_in_networks(&setup.in_memory(), 3);
    let healthy = cluster.all_endpoints().remove(1);
    move_leader(&cluster, 0).await;
    let lossy = status(&healthy).await.expect("it answers").leader;

    cluster.networks().lose_packets(0, 15);
    until_status_says(&healthy, "n1 has a slow link: it loses about");
    eventually("another member leads", async || {
        let leader = status(&healthy).await?.leader;
        (leader != 0 && leader != lossy).then_some(())
    })
    .await;
}
