//! The storage engine: two ordered column families of rows, written in atomic batches, read through pinned views, and
//! made durable by an explicit flush.
//!
//! Invariants that every engine maintains:
//! - a batch is visible either completely or not at all, both in views and after a crash;
//! - after a crash, the engine holds a prefix of the batches that includes at least every batch written before the last
//!   completed `flush` (neither family is ever ahead of the other);
//! - a view never changes, regardless of later writes.
//!
//! `mem` keeps everything in memory and models the flush; `rocks` is RocksDB without its write-ahead log.
pub mod any;
pub(crate) mod bulk;
mod cached;
pub mod home;
pub mod mem;
#[cfg(feature = "rocks")]
pub mod rocks;
mod span;
pub mod staged;

use bytes::Bytes;

use crate::error::Fatal;
pub use cached::if_cached;
pub use span::{Bounded, Span};

/// The two column families. `Rev` holds the history in revision order; `Idx` holds everything that is looked up by
/// name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    /// Maps a (main, sub) revision to its record. Rows are only appended.
    Rev,
    /// Small rows, keyed by a table byte followed by a name: key versions, leases, members, `meta`.
    Idx,
}

/// One row to write or to erase.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The column family of the row.
    pub family: Family,
    /// The key of the row.
    pub key: Bytes,
    /// The new value, or `None` to erase the row.
    pub value: Option<Bytes>,
}

/// Rows that become visible together. Later changes to a key override earlier ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// The changes in order.
    pub changes: Vec<Change>,
}

/// Reads rows from a pinned view, or from a view with staged writes on top.
pub trait Read {
    /// A cursor over one column family.
    type Cursor<'a>: Cursor
    where
        Self: 'a;

    /// Returns the value of one row.
    ///
    /// # Errors
    /// `Fatal` on a read error or a checksum mismatch.
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, Fatal>;

    /// Returns the values of multiple rows, in the order of the keys. On a durable engine this is much cheaper than
    /// individual lookups.
    ///
    /// # Errors
    /// As for [`Read::get`].
    fn get_many<K: AsRef<[u8]>>(&self, family: Family, keys: &[K]) -> Result<Vec<Option<Bytes>>, Fatal> {
        keys.iter().map(|key| self.get(family, key.as_ref())).collect()
    }

    /// Returns the requested rows of [`Family::Rev`], in the order given. The caller must have obtained the requested
    /// revisions from this view. Such rows never change, so an engine may serve them from a cache.
    ///
    /// # Errors
    /// As for [`Read::get`].
    fn get_records(&self, rows: &[RecordRow]) -> Result<Vec<Option<Bytes>>, Fatal> {
        read_records(self, rows)
    }

    /// Calls `visit` with the position and the value of each of these sorted rows of [`Family::Rev`], which it neither
    /// copies nor caches. All of them may be in memory at once.
    ///
    /// # Errors
    /// The errors of `visit`, and as for [`Read::get`].
    fn visit_records<E: From<Fatal>>(
        &self,
        rows: &[RecordRow],
        mut visit: impl FnMut(usize, Option<&[u8]>) -> Result<(), E>,
    ) -> Result<(), E> {
        rows.iter().enumerate().try_for_each(|(at, row)| visit(at, self.get(Family::Rev, row)?.as_deref()))
    }

    /// Hints that these sorted rows of [`Family::Rev`] are read next. The call may wait for the device.
    fn expect_records(&self, _rows: &[RecordRow]) {}

    /// Hints that the key of a record was overwritten or deleted, so the record is no longer worth caching.
    fn note_superseded(&self, _row: RecordRow) {}

    /// Returns an unpositioned cursor over the rows of `span`; seek before using it. An engine whose scans are slowed
    /// by erased rows must not visit rows outside the span.
    fn cursor_in(&self, span: Span) -> Bounded<Self::Cursor<'_>>;

    /// Returns a cursor at the first row of `span`.
    ///
    /// # Errors
    /// As for [`Read::get`].
    fn scan(&self, span: Span) -> Result<Bounded<Self::Cursor<'_>>, Fatal> {
        let mut cursor = self.cursor_in(span);
        cursor.seek(&[])?;
        Ok(cursor)
    }

    /// Returns the number of erased rows that a scan of `span` still has to skip. This is as expensive as the scan
    /// itself.
    ///
    /// # Errors
    /// As for [`Read::get`].
    fn erased_rows(&self, _span: Span) -> Result<u64, Fatal> {
        Ok(0)
    }
}

/// The key of a record's row in [`Family::Rev`], which is its revision.
pub type RecordRow = [u8; 16];

/// Reads records without a cache.
fn read_records<R: Read + ?Sized>(view: &R, rows: &[RecordRow]) -> Result<Vec<Option<Bytes>>, Fatal> {
    match rows {
        // For a single row, `get` is faster than `get_many`.
        [row] => Ok(vec![view.get(Family::Rev, row)?]),
        _ => view.get_many(Family::Rev, rows),
    }
}

/// A position in one column family of a view.
pub trait Cursor {
    /// Moves to the first row at or after `key`.
    ///
    /// # Errors
    /// As for [`Read::get`]; the same holds for the other methods.
    fn seek(&mut self, key: &[u8]) -> Result<(), Fatal>;
    /// Moves to the last row at or before `key`.
    fn seek_back(&mut self, key: &[u8]) -> Result<(), Fatal>;
    /// Moves to the next row. Does nothing if the cursor has no current row.
    fn next(&mut self) -> Result<(), Fatal>;
    /// Moves to the previous row. Does nothing if the cursor has no current row.
    fn prev(&mut self) -> Result<(), Fatal>;
    /// Returns the current row, or `None` past either end.
    fn row(&self) -> Option<(&[u8], &[u8])>;
}

/// The memory that an engine may use, and its rate of background work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Profile {
    /// A single-board computer with 1 or 2 GB of RAM and an SD card: one compaction at a time.
    Pi,
    /// Anything larger.
    #[default]
    Default,
}

impl Profile {
    /// Returns the memory budget of the profile.
    pub fn memory(self) -> Memory {
        const MIB: usize = 1024 * 1024;
        match self {
            Profile::Pi => Memory { memtable_bytes: 16 * MIB, block_cache_bytes: 16 * MIB },
            Profile::Default => Memory { memtable_bytes: 16 * MIB, block_cache_bytes: 32 * MIB },
        }
    }
}

/// The memory budget of an engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memory {
    /// The memtable budget in bytes. Flush when [`EngineSize::unflushed_bytes`] reaches this value.
    pub memtable_bytes: usize,
    /// The read cache size in bytes: half for file blocks and half for individual records.
    pub block_cache_bytes: usize,
}

/// Estimated sizes, for status output, quota and metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EngineSize {
    /// Bytes of the files on the device, or of memory for `mem`.
    pub total_bytes: u64,
    /// The part of `total_bytes` that live rows use.
    pub in_use_bytes: u64,
    /// The part of `total_bytes` that the index of the keys uses; all of it for `mem`.
    pub index_bytes: u64,
    /// Bytes written since the last flush began (the memtables).
    pub unflushed_bytes: u64,
    /// The part of `unflushed_bytes` that belongs to the index; 0 for `mem`.
    pub unflushed_index_bytes: u64,
}

/// Deleting and erasing all keys needs this many times the size of the index in free space.
///
/// That writes each name several times, and the index is rewritten as a whole, perhaps during a flush. The peak was 6 times
/// the index with keys of 1 kB, and up to 12.7 times with keys above the block size, which a table's own index repeats.
pub const INDEX_COPIES: u64 = 14;

/// Background work of an engine since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EngineWork {
    /// Bytes that flushes have written to files.
    pub flush_bytes: u64,
    /// Bytes that compactions have read from files.
    pub compaction_read_bytes: u64,
    /// Bytes that compactions have written to files.
    pub compaction_written_bytes: u64,
    /// Number of views that are in use now. 0 in `mem`, where a view costs nothing.
    pub pinned_views: u64,
}

/// An ordered store with two column families. All methods take `&self`; the caller must ensure that there is only one
/// writer.
pub trait Engine: Send + Sync + 'static {
    /// A pinned view.
    type View: Read + Clone + Send + Sync + 'static;

    /// Applies a batch atomically. It is visible at once and durable after a later flush.
    ///
    /// # Errors
    /// `Fatal`: the batch may or may not have been applied, so the caller must exit.
    fn write(&self, batch: Batch) -> Result<(), Fatal>;

    /// Calls `write` to add rows to an empty family in ascending order. The rows are visible when this returns. A
    /// durable engine writes them only once, directly into its files.
    ///
    /// # Errors
    /// The errors of `write`, and `Fatal`. The engine must not be used afterwards.
    fn write_in_order<T, E: From<Fatal>>(
        &self,
        family: Family,
        write: impl FnOnce(&mut dyn InOrder) -> Result<T, E>,
    ) -> Result<T, E>
    where
        Self: Sized,
    {
        let mut rows = bulk::FamilyRows(family, bulk::Bulk::into(self));
        let written = write(&mut rows)?;
        rows.1.write()?;
        Ok(written)
    }

    /// Returns a pinned view of everything written so far.
    fn view(&self) -> Self::View;

    /// Makes everything written before the call durable, with both families flushed to the same point. May run on
    /// another thread while batches are being written.
    ///
    /// # Errors
    /// `Fatal`; from then on, nothing may be reported as durable.
    fn flush(&self) -> Result<(), Fatal>;

    /// Returns the current sizes.
    fn size(&self) -> EngineSize;

    /// Returns the unflushed bytes at which to flush. That is less than the budget while values hardly compress.
    fn flush_threshold(&self, budget_bytes: u64) -> u64 {
        budget_bytes
    }

    /// Returns how many more bytes the engine takes, after those that are on their way to it, before it stalls writes until
    /// its background work has caught up. `None` while there is plenty of room.
    fn room_bytes(&self, _pending_bytes: u64) -> Option<u64> {
        None
    }

    /// Returns statistics about the background work done so far.
    fn work(&self) -> EngineWork;

    /// Returns the number of compactions that have written files. This costs far more than [`Engine::work`].
    fn compactions(&self) -> u64 {
        0
    }

    /// Divides the engine's files into parts. Each part is small enough that defragmenting it does not delay other
    /// background work for long. Defragmenting all parts frees the space of erased rows.
    ///
    /// # Errors
    /// `Fatal`.
    fn parts(&self) -> Result<Vec<Part>, Fatal>;

    /// Returns the parts in which erased rows waste enough space or time to justify defragmentation. The caller must
    /// flush and then defragment these parts, because they are not returned again until more rows have been erased.
    ///
    /// # Errors
    /// `Fatal`.
    fn wasteful_parts(&self) -> Result<Vec<Part>, Fatal> {
        Ok(Vec::new())
    }

    /// Rewrites a part of the engine's files, dropping the erased rows that no view can see. Reads and writes continue
    /// meanwhile. Flush the engine first, because rows that are only in memory are not considered.
    ///
    /// # Errors
    /// `Fatal`.
    fn defragment(&self, part: &Part) -> Result<(), Fatal>;

    /// Starts a readback, which rereads all durable data to verify it, bypassing caches where possible. Reads and
    /// writes continue meanwhile. Only one readback may run at a time.
    ///
    /// # Errors
    /// `Fatal`; such an error does not mean that the files are damaged.
    fn readback(&self) -> Result<Box<dyn Readback>, Fatal>;

    /// Cancels a `defragment` that is running in another thread. Afterwards the engine can no longer flush and must be
    /// closed. Its files remain valid.
    fn abandon(&self);
}

/// Adds rows to one family of an engine, in ascending order.
pub trait InOrder {
    /// Adds the next row.
    ///
    /// # Errors
    /// `Fatal`.
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Fatal>;
}

/// A scrub that reads all durable data of an engine to verify it.
pub trait Readback: Send {
    /// Reads roughly the next `bytes_max` bytes of rows. Returns the number of bytes read, or `None` once everything
    /// has been read.
    ///
    /// # Errors
    /// `Fatal::EngineDamaged` names the file. The readback must not be used afterwards.
    fn step(&mut self, bytes_max: usize) -> Result<Option<usize>, Fatal>;
}

/// A range of rows in one column family.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// The family.
    pub family: Family,
    /// The first row.
    pub first: Bytes,
    /// The last row.
    pub last: Bytes,
}
