//! Reads how many rows and deletion markers a table file has.
//!
//! RocksDB knows these numbers only for the first 20 files of each compaction, and not for the files that it finds at
//! startup. It reports zeros for the others, and its Rust binding cannot read a table's properties.
use std::collections::HashMap;
use std::path::Path;

use parking_lot::Mutex;
use rocksdb::LiveFile;

use super::{Rocks, table_properties};
use crate::codec::varint::take_u64;
use crate::error::Fatal;

/// The counts of the files that were read, by name.
#[derive(Debug, Default)]
pub(super) struct TableCounts(Mutex<HashMap<String, RowsAndMarkers>>);

#[derive(Clone, Copy, Debug)]
struct RowsAndMarkers {
    /// Including the markers.
    rows: u64,
    markers: u64,
}

impl Rocks {
    /// Like [`Rocks::tables`], with `num_entries` and `num_deletions` filled in. They stay zero for a file that cannot
    /// be read: it has just been deleted, or the scrub will report it.
    pub(super) fn counted_tables(&self) -> Result<Vec<LiveFile>, Fatal> {
        let mut files = self.tables()?;
        let mut known = self.waste.counts.0.lock();
        let earlier = std::mem::take(&mut *known);

        for file in files.iter_mut().filter(|file| file.num_entries == 0) {
            let path = self.db.path().join(file.name.trim_start_matches('/'));
            if let Some(counts) = earlier.get(&file.name).copied().or_else(|| read(&path)) {
                file.num_entries = counts.rows;
                file.num_deletions = counts.markers;
                known.insert(file.name.clone(), counts);
            }
        }
        Ok(files)
    }
}

fn read(path: &Path) -> Option<RowsAndMarkers> {
    let properties = table_properties::read(path)?;
    let number = |name: &[u8]| take_u64(&mut properties.get(name)?.as_slice());
    Some(RowsAndMarkers { rows: number(b"rocksdb.num.entries")?, markers: number(b"rocksdb.deleted.keys")? })
}
