//! Members on volumes of a few hundred megabytes: what fits is served, and what is optional gives way.
use std::path::Path;
use std::time::Duration;

use bramble_proto::etcdserverpb as pb;
use bramble_proto::etcdserverpb::request_op::Request;
use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::rng::Rng;
use bramble_tests::small_disk::SmallDisk;
use bramble_tests::tools;
use bramble_tests::wait::{eventually, until};
use bramble_tests::wire::Wire;
use bramble_tests::witness::{bramblectl, until_status_says};
use bytes::Bytes;

const MIB: u64 = 1 << 20;
const WARNING: &str = "expect the NOSPACE alarm";
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
const KEYS_AT_ONCE: usize = 128;

fn volume(mib: u64) -> Option<SmallDisk> {
    tools::require_root("mounting a small file system").then(|| SmallDisk::mount(mib * MIB))
}

fn noise(rng: &mut Rng, bytes: usize) -> Bytes {
    (0..bytes.div_ceil(8)).flat_map(|_| rng.next_u64().to_le_bytes()).take(bytes).collect()
}

/// Writes these keys in one transaction. Returns its revision, or `None` if it is refused for lack of space.
async fn put_all(wire: &Wire, puts: impl Iterator<Item = pb::PutRequest>) -> Option<i64> {
    let success = puts.map(|put| pb::RequestOp { request: Some(Request::RequestPut(put)) }).collect();
    let txn = pb::TxnRequest { success, ..Default::default() };
    eventually("an answer", async || match wire.kv().txn(txn.clone()).await {
        Ok(answer) => Some(answer.into_inner().header.map(|header| header.revision)),
        Err(status) => (status.message() == NO_SPACE).then_some(None),
    })
    .await
}

/// The keys that a test writes.
#[derive(Clone, Copy, Debug)]
enum Keys {
    /// Hexadecimal names of this length.
    Random(usize),
    /// Names that count up, which take hardly any room in the index.
    Numbered,
}

const SESSIONS: Keys = Keys::Random(64);

impl Keys {
    fn name(self, rng: &mut Rng, number: usize) -> Bytes {
        match self {
            Keys::Random(bytes) => {
                let digits: String =
                    noise(rng, bytes / 2 - 4).iter().map(|byte| format!("{byte:02x}")).collect();
                format!("session/{digits}").into()
            }
            Keys::Numbered => format!("/registry/events/default/object-{number:09}").into(),
        }
    }
}

/// Adds keys with random values, until there are `count` or one is refused. Returns how many were taken.
async fn add_keys(wire: &Wire, rng: &mut Rng, keys: Keys, count: usize, value_bytes: usize) -> usize {
    let at_once = KEYS_AT_ONCE.min(MIB as usize / value_bytes);
    for taken in (0..count).step_by(at_once) {
        let put = |number| pb::PutRequest {
            key: keys.name(rng, number),
            value: noise(rng, value_bytes),
            ..Default::default()
        };
        if put_all(wire, (taken..taken + at_once).map(put)).await.is_none() {
            return taken;
        }
    }
    count
}

/// Writes so many megabytes that do not add to the data, because they are overwritten and compacted.
async fn churn(wire: &Wire, rng: &mut Rng, megabytes: usize) {
    for written in 0..megabytes {
        let put = |number| pb::PutRequest {
            key: format!("hot/{number}").into(),
            value: noise(rng, 100_000),
            ..Default::default()
        };
        let revision =
            put_all(wire, (0..10).map(put)).await.unwrap_or_else(|| panic!("refused after {written} MB"));
        if written % 5 == 0 {
            let compaction = pb::CompactionRequest { revision, physical: true };
            wire.kv().compact(compaction).await.expect("compacted");
        }
    }
}

async fn delete_everything(wire: &Wire) {
    let all = pb::DeleteRangeRequest { key: vec![0].into(), range_end: vec![0].into(), prev_kv: false };
    let deleted = eventually("the deletion", async || wire.kv().delete_range(all.clone()).await.ok()).await;
    let revision = deleted.into_inner().header.expect("a header").revision;
    wire.kv().compact(pb::CompactionRequest { revision, physical: true }).await.expect("compacted");
    wire.maintenance().defragment(pb::DefragmentRequest {}).await.expect("defragmented");

    let put = pb::PutRequest { key: "lamp".into(), ..Default::default() };
    eventually("a write", async || wire.kv().put(put.clone()).await.ok()).await;
}

fn log_mib(dir: &Path) -> u64 {
    let segments = std::fs::read_dir(dir.join("log")).expect("a log").flatten();
    segments.filter_map(|segment| segment.metadata().ok()).map(|found| found.len()).sum::<u64>() / MIB
}

#[test]
fn the_start_says_what_it_needs_and_warns_of_a_volume_that_the_log_would_fill() {
    for (volume_mib, media, needed_mib) in
        [(24, "ssd", 26), (96, "ssd", 36), (96, "sd-basic", 36), (288, "ssd", 92), (600, "ssd", 144)]
    {
        let Some(volume) = volume(volume_mib) else { return };
        let dir = volume.path().join("data");
        let setup = Setup::bramble().data_dir(&dir).arg(format!("--media={media}"));
        let mut server = setup.clone().start();
        until("the need", || server.log().contains(&format!("needs {needed_mib} MiB")));
        assert_eq!(server.log().contains(WARNING), volume_mib < needed_mib, "{}", server.log());

        if volume_mib >= needed_mib {
            until("the log has taken its space", || dir.join("log/00000003.seg").exists());
            server.kill();
            let again = setup.start();
            until("the need", || again.log().contains("must stay free"));
            assert!(!again.log().contains(WARNING), "{}", again.log());
        }
    }
}

/// Fills a volume until a put is refused, and empties it again. Returns how many keys it has taken.
async fn fill_and_empty(volume: &SmallDisk, keys: Keys, value_bytes: usize) -> usize {
    // Without the pauses of a compaction, which would take minutes.
    let setup = Setup::bramble().data_dir(&volume.path().join("data")).arg("--compaction-sleep-interval=1ms");
    let mut server = setup.clone().start();
    let wire = Wire::connect(&server.url).await;

    let taken = add_keys(&wire, &mut Rng::from_seed(1), keys, usize::MAX, value_bytes).await;
    let reserve_bytes = volume.free_bytes();
    let mut least_free_bytes = reserve_bytes;
    let watch_space = async {
        loop {
            least_free_bytes = least_free_bytes.min(volume.free_bytes());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        () = delete_everything(&wire) => {}
        () = watch_space => {}
    }
    let needed_mib = (reserve_bytes - least_free_bytes) / MIB;
    println!(
        "{taken} keys, {keys:?}: deleting them took {needed_mib} of the {} MiB that were free",
        reserve_bytes / MIB
    );

    server.terminate(Duration::from_secs(60)).expect("it stops");
    drop(setup.start());
    taken
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_volume_of_300_mib_takes_300_000_small_keys_and_deletes_them() {
    let Some(volume) = volume(300) else { return };
    let taken = fill_and_empty(&volume, SESSIONS, 100).await;
    assert!(taken >= 300_000, "{taken}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_small_volume_that_is_full_of_any_keys_is_emptied_again() {
    for (volume_mib, keys, value_bytes, keys_min) in [
        (100, SESSIONS, 4000, 4000),
        (100, Keys::Random(128), 1, 20_000),
        (100, Keys::Random(1024), 1, 3000),
        (100, Keys::Random(6000), 1, 300),
        (48, Keys::Numbered, 1, 30_000),
    ] {
        let Some(volume) = volume(volume_mib) else { return };
        let taken = fill_and_empty(&volume, keys, value_bytes).await;
        assert!(taken >= keys_min, "{volume_mib} MiB take only {taken} keys: {keys:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_for_an_absent_member_gives_way_to_the_data() {
    let Some(volumes) = (0..3).map(|_| volume(300)).collect::<Option<Vec<_>>>() else { return };
    let dirs: Vec<_> = volumes.iter().map(|volume| volume.path().join("data")).collect();
    let mut cluster = Cluster::start_in(&Setup::bramble(), &dirs);
    let leader = cluster.leader().await;
    let wire = Wire::connect(&cluster.all_endpoints()[leader]).await;
    let absent = (leader + 1) % 3;
    cluster.kill(absent);

    let mut rng = Rng::from_seed(1);
    churn(&wire, &mut rng, 110).await;
    let grown_mib = log_mib(&dirs[leader]);
    assert!(grown_mib > 90, "the log keeps only {grown_mib} MiB for the absent member");

    // This much fits only beside a log without spare segments.
    assert_eq!(
        add_keys(&wire, &mut rng, SESSIONS, 1400, 100_000).await,
        1400,
        "the log has {} MiB",
        log_mib(&dirs[leader])
    );
    assert!(log_mib(&dirs[leader]) < grown_mib);

    cluster.kill(leader);
    cluster.restart(leader);
    let put = pb::PutRequest { key: "lamp".into(), ..Default::default() };
    eventually("a write after the restart", async || wire.kv().put(put.clone()).await.ok()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_beside_the_data_leave_the_reserve_for_the_keys() {
    let Some(volume) = volume(300) else { return };
    let setup = Setup::bramble().data_dir(&volume.path().join("data"));
    let mut server = setup.clone().start();
    let mut rng = Rng::from_seed(1);
    assert_eq!(add_keys(&Wire::connect(&server.url).await, &mut rng, SESSIONS, 280_000, 100).await, 280_000);
    server.terminate(Duration::from_secs(60)).expect("it stops");

    // One backup has about 50 MiB. Two of them would fit beside the smallest reserve, but not beside this one.
    let backups = format!("--backup-dir={}", volume.path().join("backups").display());
    let server = setup.arg(backups).arg("--backup-schedule=@every 1s").start();
    let wire = Wire::connect(&server.url).await;
    eventually("a backup that finds no room", async || {
        assert_eq!(add_keys(&wire, &mut rng, SESSIONS, 1, 100).await, 1, "a put is refused");
        server.log().contains("has no space for another backup").then_some(())
    })
    .await;
    assert_eq!(add_keys(&wire, &mut rng, SESSIONS, 1000, 100).await, 1000);
}

#[test]
fn a_member_starts_and_serves_reads_without_any_free_space() {
    for line in ["", "init"] {
        let Some(volume) = volume(200) else { return };
        let Some(mut board) = Cluster::machines(1) else { return };
        let dir = volume.path().join("data");
        let at_dir = format!("--data-dir={}", dir.display());
        let ctl = |board: &Cluster, words: &str| {
            let url = if line.is_empty() { "--endpoints=127.0.0.1:2379" } else { "" };
            let mut command = board.command(0, &tools::bramblectl(), &format!("{words} {url}"));
            let output = command.env("ETCD_DATA_DIR", &dir).output().expect("it runs");
            output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
        };

        board.start_typed(0, &format!("{line} {at_dir} --media=ssd"));
        until("a put", || ctl(&board, "put lamp on").is_some());

        // The other program takes whatever a start leaves.
        let mut photos = std::fs::File::create(volume.path().join("photos")).expect("a file");
        for _ in 0..2 {
            board.kill(0);
            std::io::copy(&mut std::io::repeat(1), &mut photos).expect_err("the disk fills up");
            board.start_typed(0, &at_dir);
            until("a read", || {
                assert!(!board.members[0].has_ended(), "{}", board.log(0));
                ctl(&board, "get lamp").is_some_and(|printed| printed == "lamp\non\n")
            });
            assert_eq!(ctl(&board, "put lamp off"), None);
        }

        photos.set_len(0).expect("freed");
        until("a put", || ctl(&board, "put lamp off").is_some());
    }
}

#[test]
fn a_new_member_on_100_mib_is_healthy() {
    let Some(volume) = volume(100) else { return };
    let server = Setup::bramble().data_dir(&volume.path().join("data")).start();
    bramblectl(&server.url, "put lamp on").expect("there is room");
    assert!(!until_status_says(&server.url, "tmpfs").contains("full"));
}
