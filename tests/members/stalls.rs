//! Probes, findings and the status page say what clients get while disks hang, and while a member copies the data.
use std::net::SocketAddr;
use std::time::Duration;

use bramble_proto::etcdserverpb as pb;
use bramble_tests::cluster::Cluster;
use bramble_tests::http_get;
use bramble_tests::process::Setup;
use bramble_tests::rng::Rng;
use bramble_tests::slow_flushes::SlowFlushes;
use bramble_tests::wait::{eventually, retry, until};
use bramble_tests::wire::Wire;
use bramble_tests::witness::bramblectl;

use super::change::add;
use super::here;

const HUNG: Duration = Duration::from_secs(600);

fn probe(address: SocketAddr, path: &str) -> u16 {
    http_get::fetch(address, path, Duration::from_secs(60)).expect("an answer").status
}

/// Returns what the status page of a member says; `None` until it has one.
fn page(address: SocketAddr) -> Option<serde_json::Value> {
    let fetched = http_get::fetch(address, "/status.json", Duration::from_secs(60)).ok()?;
    serde_json::from_str(&fetched.body).ok().filter(|_| fetched.status == 200)
}

/// Writes in vain until the member reports its clients' timeouts, and returns its findings.
fn findings_after_timeouts(url: &str, address: SocketAddr) -> String {
    retry("the timeouts are reported", || {
        bramblectl(url, "put k v --command-timeout=3s").expect_err("writes are stalled");
        let problems = page(address).ok_or("no page")?["problems"].to_string();
        if problems.contains("Clients of") { Ok(problems) } else { Err(problems) }
    })
}

#[test]
fn a_single_member_whose_disk_hangs() {
    let server = Setup::bramble().start();
    let address = server.address();
    let Some(hung) = SlowFlushes::of(server.pid(), HUNG) else { return };

    let findings = findings_after_timeouts(&server.url, address);
    assert_eq!(["/health", "/readyz", "/livez"].map(|path| probe(address, path)), [503, 503, 200]);
    assert!(findings.contains("cannot commit writes: a write to its disk hangs"), "{findings}");
    assert!(!findings.contains("MTU"), "{findings}");
    for command in ["endpoint health", "status"] {
        let failure = bramblectl(&server.url, command).expect_err(command);
        assert!(failure.contains("a write to its disk hangs") && !failure.contains("MTU"), "{failure}");
    }

    drop(hung);
    until("it is healthy without another write", || bramblectl(&server.url, "endpoint health").is_ok());
    assert_eq!(["/health", "/readyz"].map(|path| probe(address, path)), [200, 200]);
    let status = bramblectl(&server.url, "status").expect("no error");
    assert!(!status.contains("MTU"), "{status}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_majority_whose_disks_hang() {
    // With this timeout, the leader keeps its role for long after its writes have stalled.
    let mut cluster = Cluster::start(&super::patient(), 3);
    let leader = cluster.leader().await;
    let url = cluster.all_endpoints().remove(leader);
    let addresses = [0, 1, 2].map(|at| cluster.server(at).address());
    let hung = [1, 2].map(|step| SlowFlushes::of(cluster.server((leader + step) % 3).pid(), HUNG));
    let [Some(_), Some(_)] = &hung else { return };

    findings_after_timeouts(&url, addresses[leader]);
    for address in addresses {
        until("its writes are reported as stalled", || probe(address, "/health") == 503);
        assert_eq!(probe(address, "/livez"), 200);
    }
    retry("the cause is the headline", || {
        let page = page(addresses[leader]).ok_or("no page")?;
        assert!(!page["problems"].to_string().contains("MTU"), "{}", page["problems"]);
        let verdict = page["verdict"].to_string();
        if verdict.contains("a write to its disk hangs") { Ok(()) } else { Err(verdict) }
    });

    drop(hung);
    for address in addresses {
        until("it is ready without another write", || probe(address, "/readyz") == 200);
    }
}

#[test]
fn a_slow_disk_fails_no_probe() {
    let server = Setup::bramble().arg("--election-timeout=5000").start();
    let Some(_slow) = SlowFlushes::of(server.pid(), Duration::from_secs(1)) else { return };

    std::thread::scope(|scope| {
        let write = || (0..18).all(|_| bramblectl(&server.url, "put k v --command-timeout=60s").is_ok());
        let writers = [scope.spawn(write), scope.spawn(write)];
        while !writers.iter().all(|writer| writer.is_finished()) {
            assert_eq!(probe(server.address(), "/readyz"), 200);
            std::thread::sleep(Duration::from_millis(200));
        }
        assert!(writers.into_iter().all(|writer| writer.join().expect("no panic")));
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_joining_member_shows_its_copy() {
    // This profile limits the rate of the copy.
    let mut cluster = Cluster::start(&Setup::bramble().arg("--media=sd-basic"), 1);
    let url = cluster.all_endpoints().remove(0);
    let mut kv = Wire::connect(&url).await.kv();
    let mut rng = Rng::from_seed(1);
    for number in 0..32 {
        let value = (0..1 << 17).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
        let put = pb::PutRequest { key: format!("{number}").into(), value, ..Default::default() };
        kv.put(put).await.expect("written");
    }
    bramblectl(&url, "defrag --command-timeout=60s").expect("the log is purged");

    let (learner, peer_url) = cluster.add_member_slot();
    add(&url, &peer_url, true).await;
    cluster.join(learner);
    let address = cluster.server(learner).address();

    let mut headlines = Vec::new();
    for awaited in ["copying the data from the leader", "installing its copy", "All is well"] {
        eventually(awaited, async || {
            let headline = page(address)?["verdict"]["text"].to_string();
            headlines.push(headline.clone());
            headline.contains(awaited).then_some(())
        })
        .await;
    }
    assert!(here(&cluster.all_endpoints()[learner], "31").await.is_some(), "all is well only with the data");

    headlines.dedup();
    let mut during_copy = headlines.iter().skip_while(|headline| !headline.contains("copying"));
    assert!(!during_copy.any(|headline| headline.contains("No leader")), "{headlines:#?}");
    let log = cluster.log(learner);
    assert!(!log.to_lowercase().contains("no leader has contacted") && !log.contains("recover "), "{log}");
}
