//! Runs the Kubernetes scene with mutual TLS, and a load of many keys, on Bramble.
use std::time::Duration;

use bramble_bench::disk::IoCounts;
use bramble_bench::load::{self, Data, Plan};
use bramble_bench::versus::cluster::Cluster;
use bramble_bench::versus::scenes::KUBERNETES;
use bramble_bench::versus::{ManyKeys, Rival, Running};
use bramble_proto::etcdserverpb::kv_client::KvClient;
use bramble_proto::etcdserverpb::{PutRequest, RangeRequest};
use tonic::Code;

use crate::idle::{programs, revision};

/// Few enough objects that updates conflict.
const DATA: Data = Data { keys: 32, ..KUBERNETES.data };

fn plan() -> Plan {
    let work = KUBERNETES.work;
    let clients = KUBERNETES.clients;
    let measured = Duration::from_millis(500);
    Plan { work, data: DATA, clients, rate: None, measured, warm_up: Duration::ZERO, seed: 1 }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_counted_update_is_one_revision_on_three_members_with_mutual_tls() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder");
    let programs = programs().with_tls().expect("certificates");
    let cluster = Cluster::start(Rival::Bramble, &programs, dir.path()).await.expect("a cluster");
    assert!(cluster.as_ref().iter().all(|member| member.url().starts_with("https://")));
    let channels = KUBERNETES.connect(&cluster).await.expect("connections");
    assert_eq!(load::create(&channels, &DATA, 4, Duration::MAX).await.expect("created"), DATA.keys);
    let all = RangeRequest { key: "/".into(), range_end: "0".into(), count_only: true, ..Default::default() };
    let found = KvClient::new(channels[0].clone()).range(all).await.expect("a count").into_inner();
    assert_eq!(found.count as u64, DATA.keys);

    let before = revision(&channels[0]).await;
    let summary = load::run(&channels, &plan()).await.expect("a run");
    assert!(summary.failed.is_empty() && summary.requests.count > 0, "{summary}");
    // Each client's last update may begin just after the end, and is then not counted.
    let uncounted = (revision(&channels[0]).await - before) as u64 - summary.requests.count;
    assert!(uncounted <= u64::from(KUBERNETES.clients), "{uncounted}: {summary}");
}

#[tokio::test(flavor = "multi_thread")]
async fn events_that_differ_from_the_acknowledged_writes_fail_the_scene() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder");
    let server = Running::start(Rival::Bramble, &programs(), dir.path()).await.expect("it serves");
    let channels = KUBERNETES.connect(&server).await.expect("connections");
    let mut other = KvClient::new(channels[0].clone());
    let writer = tokio::spawn(async move {
        let put = PutRequest { key: "/registry/pods/other".into(), value: "x".into(), ..Default::default() };
        while other.put(put.clone()).await.is_ok() {}
    });

    let summary = load::run(&channels, &plan()).await.expect("a run");
    writer.abort();
    assert_eq!(summary.failed, [(Code::DataLoss as i32, 1)].into(), "{summary}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_load_that_is_stopped_reports_how_far_it_got() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder");
    let within = Duration::from_millis(300);
    let quiet = Duration::from_millis(10);
    let many = ManyKeys { keys: 1 << 40, clients: 4, within, quiet };
    let folder = dir.path().join("data");
    let figures = many.measure(Rival::Bramble, &programs(), &folder, || Ok(IoCounts::default())).await;
    let figures = figures.expect("figures");
    let server = Running::start(Rival::Bramble, &programs(), &folder).await.expect("it serves");
    // An empty store is at revision 1.
    assert_eq!(figures["keys"], (revision(&server.connect().await.expect("a connection")).await - 1) as f64);
    assert!(
        figures["RssAnon MB, restarted"] + figures["RssFile MB, restarted"]
            <= figures["RSS MB, restarted"] + 0.01
    );
}
