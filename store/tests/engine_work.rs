//! Compares the work on the device that an engine reports with its files.
#![cfg(feature = "rocks")]
use std::path::Path;
use std::time::{Duration, Instant};

use bramble_core::engine::mem::Mem;
use bramble_core::engine::rocks::{Rocks, RocksOptions};
use bramble_core::engine::{Batch, Change, Engine, EngineWork, Family};
use bytes::Bytes;

use crate::common::Rng;

/// Writes rows that do not compress, with the same keys in every batch.
fn write(engine: &impl Engine, random: &mut Rng, rows: usize) -> u64 {
    let value = |random: &mut Rng| -> Bytes { (0..1024).map(|_| random.next_u64() as u8).collect() };
    let mut changes = Vec::new();
    for row in 0..rows {
        let key = Bytes::from(format!("key {row:06}"));
        changes.push(Change { family: Family::Idx, key, value: Some(value(random)) });
    }
    let bytes = changes.iter().map(|row| row.key.len() + 1024).sum::<usize>() as u64;
    engine.write(Batch { changes }).expect("writes");
    bytes
}

fn table_bytes(dir: &Path) -> u64 {
    let files = std::fs::read_dir(dir).expect("a directory").map(|file| file.expect("a file"));
    let tables = files.filter(|file| file.file_name().to_string_lossy().ends_with(".sst"));
    tables.map(|file| file.metadata().expect("its size").len()).sum()
}

#[test]
fn flushes_and_compactions_are_counted_in_the_bytes_of_their_files() {
    let dir = tempfile::tempdir().expect("a directory");
    let rocks = Rocks::open(dir.path(), RocksOptions::default()).expect("opens");
    let mut random = Rng::from_seed(7);
    assert_eq!((rocks.work().flush_bytes, rocks.work().compaction_written_bytes), (0, 0));

    let written = write(&rocks, &mut random, 2000);
    assert_eq!(rocks.work().flush_bytes, 0, "in memory so far");
    rocks.flush().expect("flushes");
    let first = rocks.work().flush_bytes;
    // Direct I/O pads the last write to a whole block.
    assert_eq!(first.div_ceil(4096), table_bytes(dir.path()).div_ceil(4096));
    assert!(first >= written, "{first} of {written}");
    assert_eq!(rocks.compactions(), 0, "a flush is none");

    // The engine merges four files with the same keys after some time. RocksDB counts the bytes that it read
    // after those that it wrote.
    let deadline = Instant::now() + Duration::from_secs(60);
    let told = |work: EngineWork| {
        rocks.compactions() > 0
            && work.compaction_written_bytes > 0
            && work.compaction_read_bytes >= work.compaction_written_bytes
    };

    while !told(rocks.work()) {
        assert!(
            Instant::now() < deadline,
            "nothing is compacted, or more written than read: {:?}",
            rocks.work()
        );
        write(&rocks, &mut random, 200);
        rocks.flush().expect("flushes");
    }
    assert!(rocks.work().flush_bytes > first);
}

#[test]
fn pinned_views_are_counted_while_they_are_held() {
    let dir = tempfile::tempdir().expect("a directory");
    let rocks = Rocks::open(dir.path(), RocksOptions::default()).expect("opens");
    assert_eq!(rocks.work().pinned_views, 0);
    let one = rocks.view();
    let two = rocks.view();
    let copy = one.clone();
    assert_eq!(rocks.work().pinned_views, 2, "a copy pins nothing more");

    drop((one, two));
    assert_eq!(rocks.work().pinned_views, 1);
    drop(copy);
    assert_eq!(rocks.work().pinned_views, 0);
}

#[test]
fn the_engine_in_memory_counts_what_it_makes_durable() {
    let mem = Mem::new();
    let written = write(&mem, &mut Rng::from_seed(7), 10);
    assert_eq!(mem.work().flush_bytes, 0);
    mem.flush().expect("flushes");
    mem.flush().expect("flushes");
    assert_eq!(mem.work().flush_bytes, written);
}

#[test]
fn a_rate_holds_a_flush_back() {
    let dir = tempfile::tempdir().expect("a directory");
    let options = RocksOptions { rate_bytes_max: Some(2_000_000), ..RocksOptions::default() };
    let rocks = Rocks::open(dir.path(), options).expect("opens");
    write(&rocks, &mut Rng::from_seed(7), 4000);

    // 4 MB at 2 MB a second, of which a first part is not limited. A busy machine only adds time.
    let begun = Instant::now();
    rocks.flush().expect("flushes");
    assert!(begun.elapsed() > Duration::from_secs(1), "{:?}", begun.elapsed());
}

/// Appends one record, as a put does.
fn append(engine: &impl Engine, revision: u64, value: &Bytes) {
    let key = Bytes::copy_from_slice(&revision.to_be_bytes());
    let changes = vec![Change { family: Family::Rev, key, value: Some(value.clone()) }];
    engine.write(Batch { changes }).expect("writes");
}

fn noise(bytes: usize) -> Bytes {
    let mut random = Rng::from_seed(7);
    (0..bytes).map(|_| random.next_u64() as u8).collect()
}

#[test]
fn only_values_that_hardly_compress_are_flushed_early_and_then_they_are_not_rewritten() {
    const BUDGET_BYTES: u64 = 16 << 20;
    let dir = tempfile::tempdir().expect("a directory");
    let rocks = Rocks::open(dir.path(), RocksOptions::default()).expect("opens");
    let mut revisions = 1..;
    let mut fill_and_flush = |value: &Bytes| {
        while rocks.size().unflushed_bytes < rocks.flush_threshold(BUDGET_BYTES) {
            append(&rocks, revisions.next().expect("a revision"), value);
        }
        rocks.flush().expect("flushes");
    };

    let value = noise(200_000);
    for _ in 0..7 {
        fill_and_flush(&value);
    }
    assert_eq!(rocks.work().compaction_written_bytes, 0);

    fill_and_flush(&Bytes::from(vec![b'x'; 200_000]));
    assert_eq!(rocks.flush_threshold(BUDGET_BYTES), BUDGET_BYTES);
}

#[test]
fn small_writes_go_on_during_a_slow_flush_when_the_reported_room_is_used_up() {
    let dir = tempfile::tempdir().expect("a directory");
    let slow = RocksOptions { rate_bytes_max: Some(2 << 20), ..RocksOptions::default() };
    let rocks = Rocks::open(dir.path(), slow).expect("opens");

    let value = noise(50_000);
    let mut revision = 0;
    while rocks.room_bytes(0).is_none_or(|room_bytes| room_bytes > 0) {
        revision += 1;
        assert!(revision < 1000, "the room is never used up");
        append(&rocks, revision, &value);
    }

    for small in 1..=100 {
        append(&rocks, revision + small, &value.slice(..1000));
    }
    assert!(rocks.size().unflushed_bytes > 24 << 20, "a write has waited for the flush");
}
