//! What a server may find in its data directory. Each time it must end with one clear message and without a
//! panic.
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bramble_proto::etcdserverpb as pb;
use bramble_tests::child;
use bramble_tests::process::{Server, Setup};
use bramble_tests::tools;
use bramble_tests::wait::{eventually, until};
use bramble_tests::wire::Wire;
use rustix::fs::{Mode, OFlags};

use crate::backups::status;

/// How long a server that cannot start may take to end.
const END_WITHIN: Duration = Duration::from_secs(60);

/// Checks that the server ended with an error, and that one line of its log has all these words.
fn ends_saying(server: &mut Server, words: &[&str]) {
    let status = server.wait_exit(END_WITHIN);
    let log = server.log();
    let status = status.unwrap_or_else(|| panic!("still running; its log:\n{log}"));
    assert!(!status.success(), "it ended well; its log:\n{log}");
    assert!(!log.contains("panicked"), "{log}");
    let line = log.lines().find(|line| words.iter().all(|word| line.contains(word)));
    let line = line.unwrap_or_else(|| panic!("no line says {words:?}:\n{log}"));
    println!("{line}");
}

#[test]
fn a_second_process() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let setup = Setup::bramble().data_dir(&dir.path().join("data"));
    let mut first = setup.clone().start();
    let mut second = setup.spawn();
    ends_saying(&mut second, &["data"]);
    assert!(first.alive(), "the first one still runs");
}

#[test]
fn a_newer_format() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("data");
    let setup = Setup::bramble().data_dir(&data);
    drop(setup.clone().start());
    std::fs::write(data.join("FORMAT"), "bramble data 2\n").expect("a file");
    ends_saying(&mut setup.spawn(), &["FORMAT specifies format 2", "newer"]);
}

#[test]
fn other_programs_files_are_left_alone() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = dir.path().join("holiday.jpg");
    std::fs::write(&file, "another program's file").expect("a file");
    ends_saying(&mut Setup::bramble().data_dir(&file).spawn(), &["holiday.jpg"]);
    drop(Setup::bramble().data_dir(dir.path()).start());
    assert_eq!(std::fs::read(&file).expect("it stays"), b"another program's file");
}

/// Returns the contents of every file below `dir`.
fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for entry in std::fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            all.extend(contents(&path));
        }
        all.insert(path.clone(), std::fs::read(path).unwrap_or_default());
    }
    all
}

/// Starts a server that has a key in a table file.
async fn with_a_table(data: &Path) -> Server {
    let server = Setup::bramble().data_dir(data).start();
    let wire = Wire::connect(&server.url).await;
    wire.kv().put(noise(0)).await.expect("a put");
    wire.maintenance().defragment(pb::DefragmentRequest {}).await.expect("a flush");
    server
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clean_stop_leaves_a_store_alone_that_took_over_the_path() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let [data, other, old] = ["data", "other", "old"].map(|name| dir.path().join(name));
    with_a_table(&other).await.terminate(END_WITHIN).expect("it stops");
    let mut server = Setup::bramble().data_dir(&data).start();

    server.pause();
    std::fs::rename(&data, old).and_then(|()| std::fs::rename(other, &data)).expect("renamed");
    let before = contents(&data);
    server.resume();
    server.terminate(END_WITHIN).expect("it stops");
    assert!(contents(&data) == before, "files have changed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_is_mounted_late_ends_the_server_and_keeps_its_store() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let [data, disk] = ["data", "disk"].map(|name| dir.path().join(name));
    with_a_table(&disk).await.terminate(END_WITHIN).expect("it stops");
    let before = contents(&disk);

    let mut server = Setup::bramble().data_dir(&data).start();
    let wire = Wire::connect(&server.url).await;
    let Some(_mount) = Mount::bind(&disk, &data) else { return };
    // These requests fail once the server has noticed.
    wire.kv().put(noise(1)).await.ok();
    wire.maintenance().defragment(pb::DefragmentRequest {}).await.ok();
    ends_saying(&mut server, &[&data.to_string_lossy(), "hidden by a mount"]);
    assert!(contents(&disk) == before, "files have changed");

    let server = Setup::bramble().data_dir(&data).start();
    assert_eq!(count(&Wire::connect(&server.url).await).await, 1);
}

/// A file system in memory, mounted for one test.
pub struct Mount<'a>(&'a Path);

impl<'a> Mount<'a> {
    pub fn tmpfs(at: &'a Path, options: &str) -> Option<Mount<'a>> {
        Mount::new("tmpfs", at, options)
    }

    /// Shows the directory `from` at `at` instead.
    fn bind(from: &Path, at: &'a Path) -> Option<Mount<'a>> {
        Mount::with(&["--bind", &from.to_string_lossy()], at)
    }

    pub fn new(file_system: &str, at: &'a Path, options: &str) -> Option<Mount<'a>> {
        Mount::with(&["-t", file_system, "-o", options, "bramble-tests"], at)
    }

    fn with(arguments: &[&str], at: &'a Path) -> Option<Mount<'a>> {
        let may = tools::is_root() && mount(arguments, at);
        if may {
            return Some(Mount(at));
        }
        tools::skip("mounting a tmpfs is not permitted", tools::PRIVILEGED);
        None
    }

    pub fn resize(&self, bytes: u64) {
        assert!(mount(&["-o", &format!("remount,size={bytes}")], self.0), "a remount");
    }

    /// Resizes the file system so that `blocks` are free. The process may write more than that meanwhile;
    /// then the new size is too small, and this tries again.
    fn leave(&self, blocks: u64) {
        let taken = (0..100).any(|_| {
            let stat = rustix::fs::statvfs(self.0).expect("a file system");
            let size = (stat.f_blocks - stat.f_bavail + blocks) * stat.f_frsize;
            mount(&["-o", &format!("remount,size={size}")], self.0)
        });
        assert!(taken, "a remount");
    }

    fn read_only(&self) {
        assert!(mount(&["-o", "remount,ro"], self.0), "a remount");
    }
}

impl Drop for Mount<'_> {
    fn drop(&mut self) {
        child::command("umount").arg("-l").arg(self.0).status().ok();
    }
}

fn mount(arguments: &[&str], at: &Path) -> bool {
    child::command("mount").args(arguments).arg(at).status().is_ok_and(|status| status.success())
}

#[test]
fn a_read_only_disk() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(mount) = Mount::tmpfs(dir.path(), "size=200m") else { return };
    mount.read_only();
    ends_saying(&mut Setup::bramble().data_dir(&dir.path().join("data")).spawn(), &["ead-only"]);
}

/// Runs `bramblectl` in `dir`, and returns its exit code and all that it has printed.
fn bramblectl(dir: &Path, line: &str) -> (Option<i32>, String) {
    let output = child::command(tools::bramblectl()).current_dir(dir).args(line.split(' ')).output();
    let output = output.expect("bramblectl runs");
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_of_a_read_only_card_is_saved() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let [card, reader] = ["card", "reader"].map(|name| dir.path().join(name));
    let succeeds = |line| {
        let (code, told) = bramblectl(dir.path(), line);
        assert_eq!(code, Some(0), "{line}: {told}");
        told
    };

    // One key is in a table, and one only in the log.
    let mut server = with_a_table(&card).await;
    let last = pb::PutRequest { key: "last".into(), ..Default::default() };
    Wire::connect(&server.url).await.kv().put(last).await.expect("a put");
    std::fs::create_dir(&reader).expect("a directory");
    let Some(mounted) = Mount::bind(&card, &reader) else { return };
    assert!(mount(&["-o", "remount,bind,ro"], mounted.0), "a remount");
    assert!(bramblectl(dir.path(), "check --data-dir reader").1.contains("in use"));
    server.kill();
    // As after a snapshot from the leader.
    std::fs::rename(card.join("engine"), card.join("engine-received-1")).expect("renamed");

    let copy = format!("cp -a {} NEW", reader.display());
    ends_saying(&mut Setup::bramble().data_dir(&reader).spawn(), &["read-only", &copy]);
    assert!(succeeds("check --data-dir reader").contains("no damage found"));
    assert!(succeeds("log dump --data-dir reader").contains("Put\tlast"));
    assert_eq!(succeeds("export reader").lines().count(), 2);
    assert!(bramblectl(dir.path(), "doctor --time=0 --data-dir reader").1.contains("read-only"));

    succeeds("export reader --format etcd --to saved.db");
    succeeds("import saved.db --data-dir exported");
    succeeds("import reader --data-dir imported");
    succeeds("snapshot restore reader --data-dir restored");
    assert!(
        child::command("cp")
            .arg("-a")
            .arg(&reader)
            .arg(dir.path().join("copied"))
            .status()
            .expect("cp runs")
            .success()
    );
    for name in ["exported", "imported", "restored", "copied"] {
        let server = Setup::bramble().data_dir(&dir.path().join(name)).start();
        assert_eq!(count(&Wire::connect(&server.url).await).await, 2, "{name}");
    }

    for (path, mut bytes) in contents(&card) {
        if path.extension().is_some_and(|kind| kind == "sst") {
            bytes[10] ^= 1;
            std::fs::write(path, bytes).expect("written");
        }
    }
    let (code, told) = bramblectl(dir.path(), "check --data-dir reader");
    assert!(code == Some(3) && told.contains("reader/engine-received-1/"), "{told}");
    assert!(told.contains("repair --data-dir COPY"), "{told}");
    for refused in ["export reader", "repair --data-dir reader --accept-loss"] {
        assert_eq!(bramblectl(dir.path(), refused).0, Some(1), "{refused}");
    }
}

#[test]
fn a_disk_too_small_to_begin() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(_mount) = Mount::tmpfs(dir.path(), "size=512k") else { return };
    ends_saying(&mut Setup::bramble().data_dir(&dir.path().join("data")).spawn(), &["o space left"]);
}

/// While the log can still be written, the server refuses puts, and accepts them again when there is space.
/// If other data fill the disk to the last byte, the next flush ends the process; the acknowledged writes are
/// there once there is space again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_fills_up() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(mounted) = Mount::tmpfs(dir.path(), "size=200m") else { return };
    let setup = Setup::bramble().data_dir(&dir.path().join("data"));
    let mut server = setup.clone().start();
    let wire = Wire::connect(&server.url).await;
    let mut acknowledged = 0;
    let refused = loop {
        match wire.kv().put(noise(acknowledged)).await {
            Ok(_) => acknowledged += 1,
            Err(status) => break status,
        }
        assert!(acknowledged < 4000, "the disk never filled");
    };
    println!("{acknowledged} values of 100 kB were acknowledged on 200 MB");
    assert!(acknowledged > 100, "the disk had space for more");
    assert_eq!(refused.message(), "etcdserver: mvcc: database space exceeded");

    assert_eq!(count(&wire).await, i64::from(acknowledged), "reads still work");
    let first = pb::DeleteRangeRequest { key: 0u32.to_be_bytes().to_vec().into(), ..Default::default() };
    let deleted = wire.kv().delete_range(first).await.expect("deletes go on").into_inner();
    let revision = deleted.header.expect("a header").revision;
    let compaction = pb::CompactionRequest { revision, physical: true };
    wire.kv().compact(compaction).await.expect("compactions still work");
    assert!(server.alive());

    mounted.resize(1 << 30);
    let begun = std::time::Instant::now();
    while let Err(status) = wire.kv().put(noise(0)).await {
        assert_eq!(status.message(), refused.message());
        assert!(begun.elapsed() < Duration::from_secs(60), "writes do not come back");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    // Takes away the reserve again and again, since compactions may free space by deleting tables.
    let mut flushes = 0;
    loop {
        mounted.leave(16);
        if wire.maintenance().defragment(pb::DefragmentRequest {}).await.is_err() {
            break;
        }
        flushes += 1;
        assert!(flushes < 20, "there was space for {flushes} flushes");
    }
    ends_saying(&mut server, &["o space left"]);
    mounted.resize(1 << 30);
    let server = setup.start();
    assert_eq!(count(&Wire::connect(&server.url).await).await, i64::from(acknowledged));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_without_inodes_is_reported_and_counts_as_full() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(_mount) = Mount::tmpfs(dir.path(), "size=1g,nr_inodes=2000") else { return };
    let server = Setup::bramble().data_dir(&dir.path().join("data")).start();
    let wire = Wire::connect(&server.url).await;
    let is_reported = || status(&server, &[]).contains("free inodes");
    assert!(!is_reported());

    let files = tempfile::tempdir_in(dir.path()).expect("a directory");
    let free = rustix::fs::statvfs(dir.path()).expect("a file system").f_favail;
    for number in 30..free {
        std::fs::write(files.path().join(number.to_string()), "").expect("a file");
    }
    let refused = eventually("a refusal", async || wire.kv().put(noise(0)).await.err()).await;
    assert_eq!(refused.message(), "etcdserver: mvcc: database space exceeded");
    until("a finding", is_reported);

    drop(files);
    eventually("a write", async || wire.kv().put(noise(0)).await.ok()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_system_without_direct_io() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(_mount) = Mount::new("ramfs", dir.path(), "mode=700") else { return };
    let direct = OFlags::CREATE | OFlags::WRONLY | OFlags::DIRECT;
    rustix::fs::open(dir.path().join("probe"), direct, Mode::RWXU).expect_err("ramfs has no direct I/O");

    let setup = Setup::bramble().data_dir(&dir.path().join("data"));
    for round in 1..=2 {
        let server = setup.clone().start();
        let wire = Wire::connect(&server.url).await;
        wire.kv().put(noise(round)).await.expect("the log is written");
        wire.maintenance().defragment(pb::DefragmentRequest {}).await.expect("tables are written");
        assert_eq!(count(&wire).await, i64::from(round));
    }
}

/// Returns a put of 100 kB that does not compress, with a key for each index.
pub fn noise(index: u32) -> pb::PutRequest {
    let mut rng = bramble_tests::rng::Rng::from_seed(u64::from(index));
    let value: Vec<u8> = (0..12_500).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
    pb::PutRequest { key: index.to_be_bytes().to_vec().into(), value: value.into(), ..Default::default() }
}

async fn count(wire: &Wire) -> i64 {
    let all =
        pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), count_only: true, ..Default::default() };
    wire.kv().range(all).await.expect("a read").into_inner().count
}
