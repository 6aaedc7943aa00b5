//! The leader behind an API server is killed, and another one takes over, while the API server and its
//! clients run.
use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::tools;

use crate::moves::attend;
use crate::test;

#[test]
fn an_api_server_works_on_when_leaders_die() {
    let Some(program) = tools::kubernetes() else { return };
    let setup = Setup::bramble().arg("--experimental-watch-progress-notify-interval=1s");
    let mut cluster = Cluster::start(&setup, 3);
    let asking = tokio::runtime::Runtime::new().expect("a runtime");
    let endpoints = cluster.all_endpoints().join(",");
    let mut killed = 0;

    attend(test(&program, "TestMove", &endpoints), || {
        let leads = asking.block_on(cluster.leader());
        cluster.kill(leads);
        // With the old leader back, the next kill leaves a majority.
        cluster.restart(leads);
        cluster.wait_all();
        killed += 1;
    });
    assert_eq!(killed, 2);
}
