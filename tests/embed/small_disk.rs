//! `Embedded` on a small file system: it refuses what does not fit, opens again, and frees its space.
use std::io::Read;
use std::path::PathBuf;
use std::time::Duration;

use bramble_store::{Embedded, EmbeddedError, Op, Refusal, TxnRequest};
use bramble_tests::{child, tools};

/// A tmpfs for one test.
struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    fn of(mib: u64) -> Option<SmallDisk> {
        let dir = tempfile::tempdir().expect("a directory");
        let mut mount = child::command("mount");
        mount.args(["-t", "tmpfs", "-o", &format!("size={mib}m"), "bramble-tests"]).arg(dir.path());
        if tools::is_root() && mount.status().is_ok_and(|status| status.success()) {
            return Some(SmallDisk(dir));
        }
        tools::skip("mounting a tmpfs is not permitted", tools::PRIVILEGED);
        None
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn open(&self) -> Embedded {
        Embedded::open(self.path("data"), Default::default()).expect("it opens")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        child::command("umount").arg("-l").arg(self.0.path()).status().ok();
    }
}

#[derive(Clone, Copy, Debug)]
enum Load {
    OneLargeKey,
    ManyLargeKeys,
    ManySmallKeys,
    /// Their tombstones take as much space as they do.
    LongNames,
    /// Each is larger than a block, so the index of a table file repeats it.
    HugeNames,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Maintenance {
    AfterEachWrite,
    Never,
}

fn noise(bytes: usize) -> Vec<u8> {
    let mut noise = vec![0; bytes];
    std::fs::File::open("/dev/urandom").and_then(|mut file| file.read_exact(&mut noise)).expect("noise");
    noise
}

fn maintain(store: &Embedded) {
    while store.maintain(Duration::ZERO).expect("maintenance has room").more {}
}

/// Writes until the store refuses. Returns the bytes of the keys and values.
fn fill(store: &Embedded, load: Load, maintenance: Maintenance) -> u64 {
    let mut total = 0;
    loop {
        let bytes = noise(if matches!(load, Load::ManySmallKeys) { 100 * 64 } else { 100_000 });
        let operations = match load {
            Load::OneLargeKey => vec![Op::put("state", &bytes)],
            Load::ManyLargeKeys => vec![Op::put(&bytes[..16], &bytes[16..])],
            Load::LongNames => bytes.chunks(1000).map(|key| Op::put(key, "")).collect(),
            Load::HugeNames => vec![Op::put(&bytes, "")],
            Load::ManySmallKeys => bytes.chunks(64).map(|key| Op::put(key, "")).collect(),
        };

        match store.txn(TxnRequest { success: operations, ..TxnRequest::default() }) {
            Ok(_) => total += bytes.len() as u64,
            Err(EmbeddedError::Refused(Refusal::NoSpace)) => return total,
            Err(error) => panic!("after {total} bytes: {error}"),
        }
        if maintenance == Maintenance::AfterEachWrite {
            maintain(store);
        }
    }
}

fn fill_and_free(mib: u64, load: Load, maintenance: Maintenance) {
    let Some(disk) = SmallDisk::of(mib) else { return };
    let case = format!("{mib} MiB, {load:?}, {maintenance:?}");
    let store = disk.open();
    let first = fill(&store, load, maintenance);
    println!("{case}: {} KiB fit", first >> 10);
    // Names need more room than values, above all to be deleted.
    let share = if matches!(load, Load::ManySmallKeys | Load::LongNames | Load::HugeNames) { 30 } else { 6 };
    assert!(first > (mib << 20) / share, "{case}: only {first} bytes fit");

    let revision = store.revision();
    drop(store);
    let store = disk.open();
    assert_eq!(store.revision(), revision, "{case}");

    if !matches!(load, Load::OneLargeKey) {
        store.remove_prefix("").expect("deletes go on");
    }

    // The tombstones of the newest revision go only with a compaction after the next write.
    let mut second = 0;
    for _ in 0..2 {
        store.compact(store.revision()).expect("compactions go on");
        maintain(&store);
        second += fill(&store, load, maintenance);
        assert!(second > 0, "{case}: no write fits after a compaction");
    }
    assert!(second > first / 4 * 3, "{case}: {first} bytes fit at first, and then only {second}");
    store.close().expect("closed");
    disk.open();
}

fn fill_and_free_in_every_way(mib: u64) {
    for load in
        [Load::OneLargeKey, Load::ManyLargeKeys, Load::ManySmallKeys, Load::LongNames, Load::HugeNames]
    {
        fill_and_free(mib, load, Maintenance::AfterEachWrite);
        fill_and_free(mib, load, Maintenance::Never);
    }
}

#[test]
fn the_smallest_disk_fills_and_is_freed() {
    fill_and_free_in_every_way(20);
}

#[test]
fn larger_disks_fill_and_are_freed() {
    [33, 50, 100, 150, 200].into_iter().for_each(fill_and_free_in_every_way);
}

/// Here the room for rewriting values is too small to make up for a wrong reserve for the names.
#[test]
fn a_large_disk_that_is_full_of_names_is_freed() {
    fill_and_free(500, Load::HugeNames, Maintenance::Never);
}

#[test]
fn concurrent_writers_are_refused_and_none_fails() {
    let Some(disk) = SmallDisk::of(20) else { return };
    let store = disk.open();
    std::thread::scope(|scope| {
        for _ in 0..32 {
            scope.spawn(|| fill(&store, Load::ManyLargeKeys, Maintenance::Never));
        }
    });
    maintain(&store);
}

#[test]
fn a_restored_store_fits_the_disk_and_a_backup_leaves_its_reserve() {
    let Some(disk) = SmallDisk::of(20) else { return };
    let elsewhere = tempfile::tempdir().expect("a directory");
    let path = |name: &str| elsewhere.path().join(name);
    let original = Embedded::open(path("data"), Default::default()).expect("a store");
    original.write("kept", "1").expect("written");
    original.backup(path("backup")).expect("saved");

    Embedded::restore(path("backup"), disk.path("data")).expect("restored");
    let store = disk.open();
    store.backup(disk.path("early")).expect("there is room");
    for _ in 0..5 {
        fill(&store, Load::OneLargeKey, Maintenance::Never);
        store.compact(store.revision()).expect("compacted");
        maintain(&store);
    }

    assert!(fill(&store, Load::ManyLargeKeys, Maintenance::Never) > 2 << 20);
    let refusal = store.backup(disk.path("late")).expect_err("it would take the reserve").to_string();
    assert!(refusal.contains("another disk"), "{refusal}");
    store.backup(path("late")).expect("a full store can be saved");
}
