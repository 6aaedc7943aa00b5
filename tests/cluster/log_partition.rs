//! A log on its own partition: a plain file that stands for one, and a loop device.
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use bramble_bench::disk::{Disk, IoCounts};
use bramble_proto::etcdserverpb as pb;
use bramble_tests::process::{Server, Setup};
use bramble_tests::tools;
use bramble_tests::wire::Wire;

use crate::repair::repair;

/// How long a server may take to end.
const PATIENCE: Duration = Duration::from_secs(60);
/// A ring of 4 × 16 MiB, a segment by which it can grow, and the table of segments.
const PARTITION_BYTES: u64 = 84 << 20;

fn put(n: u64) -> pb::PutRequest {
    pb::PutRequest { key: format!("key/{n:06}").into(), value: vec![7; 1024].into(), ..Default::default() }
}

/// Writes keys one after the other.
async fn write(server: &Server, numbers: std::ops::Range<u64>) {
    let mut kv = Wire::connect(&server.url).await.kv();
    for n in numbers {
        kv.put(put(n)).await.expect("answered");
    }
}

async fn count(server: &Server) -> i64 {
    let all = pb::RangeRequest {
        key: "key/".into(),
        range_end: "key0".into(),
        count_only: true,
        ..Default::default()
    };
    Wire::connect(&server.url).await.kv().range(all).await.expect("answered").into_inner().count
}

/// Returns the log of a server that has to refuse to start.
fn refusal(setup: &Setup) -> String {
    let mut refused = setup.clone().spawn();
    assert!(refused.wait_exit(PATIENCE).is_some_and(|status| !status.success()), "{}", refused.log());
    refused.log()
}

fn sparse(path: &Path, bytes: u64) {
    std::fs::File::create(path).and_then(|file| file.set_len(bytes)).expect("a sparse file");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_moves_to_a_partition_and_survives_there() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("data");
    let device = dir.path().join("partition");
    let small = dir.path().join("small");
    let on = device.display().to_string();
    sparse(&device, PARTITION_BYTES);
    sparse(&small, PARTITION_BYTES - 4096);
    let without = Setup::bramble().data_dir(&data);
    let with = |path: &Path| without.clone().arg("--log-partition").arg(path.display().to_string());

    let mut server = without.clone().start();
    write(&server, 0..40).await;
    server.kill();
    let message = refusal(&with(&small));
    assert!(message.contains("is too small for the log") && message.contains("84 MiB"), "{message}");
    let mut server = with(&device).start();
    assert_eq!(count(&server).await, 40, "{}", server.log());
    let left = std::fs::read_dir(data.join("log")).expect("a directory").count();
    assert_eq!(left, 0, "the segments have moved");
    write(&server, 40..80).await;
    server.kill();

    let message = refusal(&without);
    assert!(message.contains("is on a dedicated partition") && message.contains(&on), "{message}");
    let message = refusal(&with(&device).data_dir(&dir.path().join("unmounted")));
    assert!(message.contains("the log of another data directory"), "{message}");
    let other = dir.path().join("other");
    sparse(&other, PARTITION_BYTES);
    let message = refusal(&with(&other));
    assert!(message.contains("is not the partition with the log of"), "{message}");

    // This time the environment variable names the partition.
    let mut server = without.clone().env("ETCD_LOG_PARTITION", &on).start();
    assert_eq!(count(&server).await, 80);
    write(&server, 80..90).await;
    server.terminate(PATIENCE).expect("it stops");

    // Flips a bit in the first frame that has a value.
    let file = std::fs::File::options().read(true).write(true).open(&device).expect("it is there");
    let mut byte = [0];
    let at = (4 << 20) + 4096 * 20 + 200;
    file.read_exact_at(&mut byte, at)
        .and_then(|()| file.write_all_at(&[byte[0] ^ 4], at))
        .expect("a flipped bit");

    let message = refusal(&with(&device));
    assert!(message.contains("00000000.seg is damaged") && message.contains("--log-partition"), "{message}");
    let (code, _, errors) = repair(&data, &[]);
    assert!(code == 1 && errors.contains("start with --log-partition"), "{errors}");

    let (code, message, _) = repair(&data, &["--log-partition", &on]);
    assert!(code == 3 && message.contains(&format!("--log-partition {on} --accept-loss")), "{message}");
    let (code, message, errors) = repair(&data, &["--log-partition", &on, "--accept-loss"]);
    assert_eq!(code, 0, "{message}{errors}");

    // The repaired log is in the data directory, and the server moves it to the partition again.
    let mut server = with(&device).start();
    let saved = count(&server).await;
    assert!((1..=90).contains(&saved), "{saved}: {message}");

    write(&server, 100..110).await;
    server.kill();
    let server = with(&device).start();
    assert_eq!(count(&server).await, saved + 10);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_keeps_its_log_if_the_directory_forgets_it() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let [data, device, blank] = ["data", "partition", "blank"].map(|name| dir.path().join(name));
    sparse(&device, PARTITION_BYTES);
    sparse(&blank, PARTITION_BYTES);
    let on = device.display().to_string();
    let without = Setup::bramble().data_dir(&data);
    let with = |path: &Path| without.clone().arg("--log-partition").arg(path.display().to_string());

    let mut server = with(&device).start();
    write(&server, 0..10).await;
    server.kill();
    std::fs::remove_file(data.join("PLACE")).expect("it was there");

    for setup in [&without, &with(&blank)] {
        let message = refusal(setup);
        assert!(
            message.contains("log files are missing") && message.contains("--log-partition"),
            "{message}"
        );
    }
    let (code, _, errors) = repair(&data, &["--accept-loss"]);
    assert!(code == 1 && errors.contains("--log-partition"), "{errors}");

    // Earlier versions began a second log at such a start.
    std::fs::create_dir(data.join("log")).expect("created");
    sparse(&data.join("log/00000000.seg"), 1 << 20);
    let message = refusal(&with(&device));
    assert!(message.contains("move log/ out of the data directory"), "{message}");
    std::fs::rename(data.join("log"), dir.path().join("log")).expect("moved");

    let mut server = with(&device).start();
    assert_eq!(count(&server).await, 10);
    assert!(!data.join("DAMAGE").exists(), "the status would report a fault");

    server.kill();
    std::fs::remove_file(data.join("PLACE")).expect("it was written again");
    assert_eq!(repair(&data, &["--log-partition", &on]).0, 0, "the check finds the log as the start does");
}

/// Waits until the disk has had no writes for a while. The server zeroes the rest of the log after its first
/// answers. `at_start` has the counts from before its start.
fn wait_until_quiet(disk: &Disk, at_start: IoCounts) -> IoCounts {
    // A short pause before the ring of 64 MiB is written is only a stall of the machine.
    let enough = |now: IoCounts| {
        if (now - at_start).bytes >= 63 << 20 { Duration::from_millis(500) } else { Duration::from_secs(10) }
    };
    let deadline = Instant::now() + PATIENCE;
    let mut last = (disk.device().io_counts().expect("counted"), Instant::now());
    while last.1.elapsed() < enough(last.0) {
        assert!(Instant::now() < deadline, "it is never quiet");
        std::thread::sleep(Duration::from_millis(20));
        let now = disk.device().io_counts().expect("counted");
        if now != last.0 {
            last = (now, Instant::now());
        }
    }
    last.0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_put_is_one_block_and_one_flush_on_a_device() {
    if !tools::require_root("attaching a loop device") {
        return;
    }

    let dir = tempfile::tempdir().expect("a temporary directory");
    let disk = match Disk::bare(PARTITION_BYTES, dir.path()) {
        Ok(disk) => disk,
        Err(why) => return tools::skip(&format!("no loop device is available: {why}"), tools::PRIVILEGED),
    };
    let on = disk.path().display().to_string();
    let data = dir.path().join("data");
    let setup = Setup::bramble().data_dir(&data).arg("--log-partition").arg(&on);
    let at_start = disk.device().io_counts().expect("counted");
    let mut server = setup.clone().start();
    write(&server, 0..10).await;

    let before = wait_until_quiet(&disk, at_start);
    write(&server, 10..60).await;
    let asked = disk.device().io_counts().expect("counted") - before;
    println!("50 puts of 1 KiB: {asked:?}");
    assert_eq!(asked.bytes, 50 * 4096, "{asked:?}");
    assert_eq!(asked.flushes, 50, "{asked:?}");

    let other = Setup::bramble().data_dir(&dir.path().join("other")).arg("--log-partition").arg(&on);
    let message = refusal(&other);
    assert!(message.contains("is in use"), "{message}");
    server.kill();
    let server = setup.start();
    assert_eq!(count(&server).await, 60);
}
