//! Reads a table from front to back if a list needs much of it, and the kernel has not cached it.
//!
//! After a boot, each record of a list would otherwise be one small read from the device. A card takes thousands of those
//! per second, but tens of megabytes in order.
use std::fs::File;
use std::io::{self, BufReader, IoSliceMut};
use std::path::Path;

use rocksdb::LiveFile;
use rustix::fs::{Advice, fadvise};
use rustix::io::{Errno, ReadWriteFlags, preadv2};

use super::REV;
use super::database::Database;
use crate::engine::RecordRow;

/// A card of the class A1 reads about this much in order, in the time of one small read.
const BYTES_PER_SMALL_READ: usize = 24 << 10;
/// A table counts as cached if this many evenly spread places of it are.
const PROBES: usize = 8;
const READ_BYTES: usize = 64 << 10;

/// Brings the tables into the page cache for which that takes less time than reading these sorted rows one by one.
pub(super) fn read_ahead(db: &Database, rows: &[RecordRow]) {
    // This only saves time. The reads of the rows themselves report what is wrong with a table.
    for table in db.live_files().unwrap_or_default() {
        if table.column_family_name == REV && rows_in(&table, rows) * BYTES_PER_SMALL_READ >= table.size {
            let _ = read_unless_cached(&db.path().join(table.name.trim_start_matches('/')), table.size);
        }
    }
}

fn rows_in(table: &LiveFile, rows: &[RecordRow]) -> usize {
    let (Some(first), Some(last)) = (&table.start_key, &table.end_key) else { return 0 };
    rows.partition_point(|row| row[..] <= last[..]) - rows.partition_point(|row| row[..] < first[..])
}

fn read_unless_cached(path: &Path, bytes: usize) -> io::Result<()> {
    let file = File::open(path)?;
    if is_partly_uncached(&file, bytes) {
        fadvise(&file, 0, None, Advice::Sequential)?;
        io::copy(&mut BufReader::with_capacity(READ_BYTES, file), &mut io::sink())?;
    }
    Ok(())
}

/// A file system that cannot tell counts as cached.
fn is_partly_uncached(file: &File, bytes: usize) -> bool {
    (0..PROBES).any(|probe| {
        let offset = (bytes / PROBES * probe) as u64;
        preadv2(file, &mut [IoSliceMut::new(&mut [0])], offset, ReadWriteFlags::NOWAIT) == Err(Errno::AGAIN)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::sim::Rng;
    use crate::engine::rocks::{Rocks, RocksOptions};
    use crate::engine::{Batch, Change, Engine, Family, Read};

    /// Returns how many bytes this thread has read from files.
    fn bytes_read() -> usize {
        let counts = std::fs::read_to_string("/proc/thread-self/io").expect("Linux counts them");
        counts.lines().find_map(|line| line.strip_prefix("rchar: ")?.parse().ok()).expect("a number")
    }

    #[test]
    fn a_table_is_read_ahead_only_if_it_is_uncached_and_much_of_it_is_needed() {
        let dir = tempfile::tempdir().expect("a directory");
        let engine = Rocks::open(dir.path(), RocksOptions::default()).expect("open");
        let rows: Vec<RecordRow> = (0..2000_u128).map(u128::to_be_bytes).collect();
        let mut rng = Rng::new(1);
        let change = |row: &RecordRow| Change {
            family: Family::Rev,
            key: row.to_vec().into(),
            value: Some((0..256).flat_map(|_| rng.number().to_le_bytes()).collect()),
        };
        engine.write(Batch { changes: rows.iter().map(change).collect() }).expect("write");
        engine.flush().expect("flush");

        let table = engine.tables().expect("listed").remove(0);
        let file = File::open(dir.path().join(table.name.trim_start_matches('/'))).expect("a table");
        let evict = || fadvise(&file, 0, None, Advice::DontNeed).expect("evicted");
        // The files of a tmpfs are always cached.
        const TMPFS_MAGIC: u32 = 0x0102_1994;
        let has_device = rustix::fs::fstatfs(&file).expect("a file system").f_type as u32 != TMPFS_MAGIC;

        for (case, is_evicted, needed, is_read) in [
            ("a few rows", true, 100, false),
            ("many rows", true, 300, has_device),
            ("the same again", false, 300, false),
        ] {
            if is_evicted {
                evict();
            }
            let before = bytes_read();
            engine.view().expect_records(&rows[..needed]);
            assert_eq!(bytes_read() - before >= table.size, is_read, "{case}");
        }
    }
}
