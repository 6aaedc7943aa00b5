//! Every metric of the manual leaves zero in the life of one cluster, or `unmoved.txt` says why it does not.
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use bramble_proto::etcdserverpb as pb;
use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::wait::{eventually, retry, until};
use bramble_tests::wire::Wire;
use bramble_tests::{http_get, tools};

use crate::text::Scraped;
use crate::world::noise;

const MANUAL: &str = include_str!("../../server/docs/metrics.md");
/// `moves` checks its metrics one by one, with their amounts.
const CHECKED_ELSEWHERE: &str = include_str!("moves.rs");
const UNMOVED: &str = include_str!("unmoved.txt");
const SAMPLE_EVERY: Duration = Duration::from_millis(100);
const PATIENCE: Duration = Duration::from_secs(30);

fn documented() -> BTreeSet<&'static str> {
    let is_metric =
        |row: &&str| ["| counter |", "| gauge |", "| histogram |"].iter().any(|kind| row.contains(kind));
    MANUAL.lines().filter(is_metric).filter_map(|row| row.split('`').nth(1)).collect()
}

fn nonzero(address: &SocketAddr) -> Vec<String> {
    let Some(page) = http_get::fetch(address, "/metrics", PATIENCE).ok().filter(|page| page.status == 200)
    else {
        return Vec::new();
    };
    let families = Scraped::parse(&page.body).families.into_iter();
    families
        .filter(|(_, family)| family.samples.iter().any(|(.., value)| *value != 0.0))
        .map(|(name, _)| name)
        .collect()
}

fn ctl(cluster: &Cluster, at: usize, words: &str) -> Result<String, String> {
    let mut command = Command::new(tools::bramblectl());
    command.args(["--endpoints", &cluster.all_endpoints()[at]]).args(words.split(' '));
    let output = command.current_dir(cluster.home(at)).output().expect("it runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

/// The third member loses its data and gets a snapshot.
#[tokio::main]
async fn live(cluster: &mut Cluster) {
    let addresses = [0, 1, 2].map(|at| cluster.server(at).address());
    for metric in ["bramble_remote_backup_last_success_timestamp_seconds", "bramble_backup_check_bytes"] {
        until(metric, || addresses.iter().flat_map(nonzero).any(|name| name == metric));
    }
    // The sampler must see these too.
    std::thread::sleep(SAMPLE_EVERY * 10);

    // The log is purged only while all members follow it.
    let wire = Wire::connect(&cluster.all_endpoints()[0]).await;
    let value = bytes::Bytes::from(noise(1 << 20, 1));
    for number in 0..90 {
        let put =
            pb::PutRequest { key: format!("k{number}").into(), value: value.clone(), ..Default::default() };
        eventually("a write", async || wire.kv().put(put.clone()).await.ok()).await;
    }

    cluster.wipe(2);
    let failures = "etcd_server_heartbeat_send_failures_total";
    until(failures, || addresses[..2].iter().flat_map(nonzero).any(|name| name == failures));

    cluster.restart(2);
    let is_receiving =
        || nonzero(&addresses[2]).iter().any(|name| name.ends_with("snapshot_receive_inflights_total"));
    until("a transfer to interrupt", is_receiving);
    cluster.restart(2);
    retry("it has caught up", || ctl(cluster, 2, "put k v"));
    ctl(cluster, 0, "member promote 1").expect_err("there is no such learner");
    for words in ["get k", "lease grant 600", "snapshot save backup", "defrag --command-timeout=60s"] {
        retry(words, || ctl(cluster, 0, words));
    }

    let too_large = pb::PutRequest { key: "k".into(), value: vec![0; 3 << 20].into(), ..Default::default() };
    wire.kv().put(too_large).await.expect_err("refused");
    let alarm = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate.into(),
        alarm: pb::AlarmType::Nospace.into(),
        member_id: 1,
    };
    wire.maintenance().alarm(alarm).await.expect("raised");
}

#[test]
fn every_metric_moves_or_has_a_reason_not_to() {
    let backups = tempfile::tempdir().expect("a directory");
    let setup = Setup::bramble()
        .arg("--profile=pi")
        .arg("--backup-schedule=@daily")
        .arg("--backup-check-every=7d")
        .arg(format!("--backup-dir={}/files", backups.path().display()))
        .arg(format!("--backup-to=file://{}/repository", backups.path().display()));
    let mut cluster = Cluster::start(&setup, 3);
    let addresses = [0, 1, 2].map(|at| cluster.server(at).address());
    let mut moved = BTreeSet::new();

    std::thread::scope(|scope| {
        let life = scope.spawn(|| live(&mut cluster));
        while !life.is_finished() {
            moved.extend(addresses.iter().flat_map(nonzero));
            std::thread::sleep(SAMPLE_EVERY);
        }
    });
    moved.extend(addresses.iter().flat_map(nonzero));

    cluster.kill(1);
    cluster.kill(2);
    http_get::fetch(addresses[0], "/health", PATIENCE).expect("an answer");
    ctl(&cluster, 0, "get k --command-timeout=20s").expect_err("there is no quorum");
    moved.extend(nonzero(&addresses[0]));

    let excused: BTreeSet<_> =
        UNMOVED.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    let mut missing = documented();
    assert!(missing.len() > 100 && excused.is_subset(&missing), "the lists are outdated");
    missing.retain(|name| {
        !moved.contains(*name) && !excused.contains(name) && !CHECKED_ELSEWHERE.contains(name)
    });
    assert!(missing.is_empty(), "these stay 0: {missing:#?}");
}
