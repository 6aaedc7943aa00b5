//! Every metric of the manual leaves zero in the life of one cluster, or `unmoved.txt` says why it does not.
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use bramble_proto::etcdserverpb as pb;
use bramble_tests::child;
use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::rng::Rng;
use bramble_tests::wait::{eventually, retry, until};
use bramble_tests::wire::Wire;
use bramble_tests::{http_get, tools};

const MANUAL: &str = include_str!("../../server/docs/metrics.md");
/// That test checks its metrics one by one, with their amounts.
const CHECKED_ELSEWHERE: &str = include_str!("../observability/moves.rs");
const UNMOVED: &str = include_str!("unmoved.txt");
/// These are above zero only while requests are in progress.
const UNDER_LOAD: [&str; 5] = [
    "bramble_log_write_wait_seconds",
    "bramble_peer_lag_entries",
    "bramble_proposals_in_flight_bytes",
    "bramble_proposals_waiting",
    "bramble_queue_depth",
];
const SAMPLE_EVERY: Duration = Duration::from_millis(100);
const PATIENCE: Duration = Duration::from_secs(30);

fn documented() -> BTreeSet<&'static str> {
    let is_metric =
        |row: &&str| ["| counter |", "| gauge |", "| histogram |"].iter().any(|kind| row.contains(kind));
    MANUAL.lines().filter(is_metric).filter_map(|row| row.split('`').nth(1)).collect()
}

/// The metrics that were seen above zero on any member.
#[derive(Default)]
struct Moved(Mutex<BTreeSet<String>>);

impl Moved {
    fn sample(&self, address: SocketAddr) {
        let Some(page) =
            http_get::fetch(address, "/metrics", PATIENCE).ok().filter(|page| page.status == 200)
        else {
            return;
        };
        let nonzero = page.body.lines().filter(|line| !line.starts_with('#') && !line.ends_with(" 0"));
        let names = nonzero.filter_map(|line| line.split([' ', '{']).next());
        self.0.lock().expect("no panic").extend(names.map(str::to_owned));
    }

    fn has(&self, metric: &str) -> bool {
        let names = self.0.lock().expect("no panic");
        names.contains(metric) || names.contains(&format!("{metric}_count"))
    }

    fn wait_for(&self, metric: &str) {
        until(metric, || self.has(metric));
    }
}

fn ctl(cluster: &Cluster, at: usize, words: &str) -> Result<String, String> {
    let mut command = child::command(tools::bramblectl());
    command.args(["--endpoints", &cluster.all_endpoints()[at]]).args(words.split(' '));
    let output = command.current_dir(cluster.home(at)).output().expect("it runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

/// A member that is rebuilt may be a learner for less than the time between two samples.
fn keep_a_learner(cluster: &mut Cluster, moved: &Moved) {
    let (at, peer_url) = cluster.add_member_slot();
    let added =
        retry("a learner", || ctl(cluster, 0, &format!("member add n4 --learner --peer-urls={peer_url}")));
    cluster.join(at);

    let address = cluster.server(at).address();
    until("the learner's gauge", || {
        moved.sample(address);
        moved.has("etcd_server_is_learner")
    });

    let id = added.split_whitespace().nth(1).expect("its ID");
    retry("its removal", || ctl(cluster, 0, &format!("member remove {id}")));
    cluster.kill(at);
}

/// The third member loses its data and gets a snapshot.
#[tokio::main]
async fn live(cluster: &mut Cluster, moved: &Moved) {
    moved.wait_for("bramble_remote_backup_last_success_timestamp_seconds");
    moved.wait_for("bramble_backup_check_bytes");

    // The log is purged only while all members follow it.
    let wire = Wire::connect(&cluster.all_endpoints()[0]).await;
    let mut rng = Rng::from_seed(1);
    let value: bytes::Bytes = (0..1 << 17).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
    for number in 0..90 {
        let put =
            pb::PutRequest { key: format!("k{number}").into(), value: value.clone(), ..Default::default() };
        eventually("a write", async || wire.kv().put(put.clone()).await.ok()).await;
    }

    // Readers queue behind the barrier that is in progress.
    let read = pb::RangeRequest { key: "k".into(), ..Default::default() };
    let large = pb::PutRequest { key: "k".into(), value: vec![0; 300_000].into(), ..Default::default() };
    let client = async |_| {
        // Together, these exceed the largest window.
        let _ = wire.kv().put(large.clone()).await;
        for _ in 0..10 {
            let _ = wire.kv().put(crate::put("k", "v")).await;
            let _ = wire.kv().range(read.clone()).await;
        }
    };
    for metric in UNDER_LOAD {
        eventually(metric, async || {
            futures_util::future::join_all((0..50).map(&client)).await;
            moved.has(metric).then_some(())
        })
        .await;
    }

    cluster.wipe(2);
    moved.wait_for("etcd_server_heartbeat_send_failures_total");

    // The first transfer is interrupted while its snapshot is verified.
    cluster.restart(2);
    moved.wait_for("etcd_server_snapshot_apply_in_progress_total");
    cluster.restart(2);
    moved.wait_for("etcd_server_learner_promote_successes");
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
    let _turn = crate::heavy_work();
    let backups = tempfile::tempdir().expect("a directory");
    let setup = Setup::bramble()
        .arg("--profile=pi")
        .arg("--warning-apply-duration=1ms")
        .arg("--backup-schedule=@daily")
        .arg("--backup-changes-every=1m")
        .arg("--backup-check-every=7d")
        .arg(format!("--backup-dir={}/files", backups.path().display()))
        .arg(format!("--backup-to=file://{}/repository", backups.path().display()));
    let mut cluster = Cluster::start(&setup, 3);
    let addresses = [0, 1, 2].map(|at| cluster.server(at).address());
    let moved = Moved::default();
    let sample_all = || addresses.into_iter().for_each(|address| moved.sample(address));

    keep_a_learner(&mut cluster, &moved);
    std::thread::scope(|scope| {
        let life = scope.spawn(|| live(&mut cluster, &moved));
        while !life.is_finished() {
            sample_all();
            std::thread::sleep(SAMPLE_EVERY);
        }
    });
    sample_all();

    cluster.kill(1);
    cluster.kill(2);
    http_get::fetch(addresses[0], "/health", PATIENCE).expect("an answer");
    ctl(&cluster, 0, "get k --command-timeout=20s").expect_err("there is no quorum");
    sample_all();

    let excused: BTreeSet<_> =
        UNMOVED.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    let mut missing = documented();
    assert!(missing.len() > 100 && excused.is_subset(&missing), "the lists are outdated");
    missing.retain(|name| !moved.has(name) && !excused.contains(name) && !CHECKED_ELSEWHERE.contains(name));
    assert!(missing.is_empty(), "these stay 0: {missing:#?}");
}
