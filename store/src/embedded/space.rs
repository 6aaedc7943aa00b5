//! Keeps the store within its disk.
//!
//! A write is accepted only if this much stays free after it:
//! - what the log has yet to allocate;
//! - the memtables, which a flush turns into files;
//! - room for rewriting. Deleting keys adds rows, and files are written anew before they shrink;
//! - the engine's small files, which every open writes again.
//!
//! Deletes, compactions and revocations are always accepted, and may use that room.
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bramble_core::data_dir::DataDir;
use bramble_core::disk::{Disk, Open};
use bramble_core::engine::any::AnyEngine;
use bramble_core::engine::{Engine, EngineSize, INDEX_COPIES};
use bramble_core::error::Fatal;
use bramble_core::log::LogOptions;
use bramble_core::types::{EventKind, Revision};
use bramble_core::watch::History;

use super::commit::Core;

/// The log's ring takes at most this fraction of the space that the store can have.
const LOG_SHARE_DIVISOR: u64 = 8;
const SEGMENT_BYTES_MIN: u64 = 512 << 10;
/// Rewriting needs this many copies of the values, up to about what RocksDB rewrites at a time.
const VALUE_COPIES: u64 = 2;
const PART_BYTES: u64 = 64 << 20;
/// New data is at most half index, because a record has its key there and beside its value.
const REWRITE_COPIES: u64 = INDEX_COPIES / 2;
const SMALL_FILES_BYTES: u64 = 2 << 20;
/// A write needs its size in the log, in the engine, and for rewriting.
const COPIES: u64 = 2 + REWRITE_COPIES;
/// The free space is read again after this much has been accepted, because other programs use it too.
const RECHECK_BYTES: u64 = 1 << 20;
/// How much of a revision is read to see whether it has deleted keys.
const SAMPLE_BYTES: usize = 64 << 10;

/// What the store knows about the room on its disk.
pub(super) struct Space {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// The ring, and the segment by which it grows instead of refusing an entry.
    log_bytes: u64,
    /// The cost that may be accepted before the free space is read again.
    credit_bytes: u64,
    /// The cost of the last write if it was refused. Until the first write, that of the largest one.
    wanted_bytes: u64,
}

impl Space {
    /// Measures the disk, and reduces the segments in `log` until the ring fits it.
    pub(super) fn fit(disk: Arc<dyn Disk>, dir: &DataDir, engine: &AnyEngine, log: &mut LogOptions) -> Space {
        // The store's own files count, so that it does not choose smaller segments as it grows.
        let own_bytes = engine.size().total_bytes + bytes_in(&*disk, &dir.log_path());
        let available = disk.free_bytes(dir.path()).unwrap_or(u64::MAX).saturating_add(own_bytes);

        let segments = u64::from(log.ring_segments);
        while log.segment_bytes.saturating_mul(segments) > available / LOG_SHARE_DIVISOR
            && log.segment_bytes / 2 >= SEGMENT_BYTES_MIN
            && (log.segment_bytes / 2).is_multiple_of(log.frame_align.into())
        {
            log.segment_bytes /= 2;
        }
        log.keep_free_bytes = log.keep_free_bytes.max(PART_BYTES.min(available / 2));

        Space {
            disk,
            dir: dir.path().to_owned(),
            log_bytes: log.segment_bytes.saturating_mul(segments + 1),
            credit_bytes: 0,
            wanted_bytes: log.segment_bytes,
        }
    }

    /// A file system that does not report its free space counts as unlimited.
    fn free_bytes(&self) -> u64 {
        self.disk.free_bytes(&self.dir).unwrap_or(u64::MAX)
    }
}

fn bytes_in(disk: &dyn Disk, dir: &Path) -> u64 {
    let length = |name: &String| disk.open(&dir.join(name), Open::Read).and_then(|file| file.len()).ok();
    disk.list(dir).unwrap_or_default().iter().filter_map(length).sum()
}

impl Core {
    /// Returns whether a write of this cost fits. `pending` is the cost that was accepted, and is not written yet.
    pub(super) fn admits(&mut self, cost: u64, pending: u64) -> Result<bool, Fatal> {
        if cost == 0 {
            return Ok(true);
        }

        if cost > self.space.credit_bytes {
            if self.room_bytes() < pending + cost && self.can_flush() {
                // The memtables are not compressed, so their files may need far less.
                self.flush_engine()?;
            }
            self.space.credit_bytes = self.room_bytes().saturating_sub(pending).min(cost.max(RECHECK_BYTES));
        }

        let left = self.space.credit_bytes.checked_sub(cost);
        self.space.credit_bytes = left.unwrap_or(0);
        self.space.wanted_bytes = if left.is_some() { 0 } else { cost };
        Ok(left.is_some() || pending == 0 && self.releases_tombstones(cost)?)
    }

    /// A compaction keeps the tombstones of the newest revision, and they alone can leave no room. So one write may use
    /// half of the room for rewriting. The compaction after it erases them.
    fn releases_tombstones(&self, cost: u64) -> Result<bool, Fatal> {
        let view = self.reader.view();
        let needed_bytes = self.reserve_bytes().saturating_sub(self.rewrite_bytes() / 2) + COPIES * cost;
        if view.compacted() < view.revision() || self.space.free_bytes() < needed_bytes {
            return Ok(false);
        }

        let newest = view.part_of_revision(Revision { main: view.revision(), sub: 0 }, SAMPLE_BYTES)?;
        Ok(newest.iter().any(|change| change.kind == EventKind::Delete))
    }

    /// Returns whether writes are being refused, or are about to be, and there is still room to do something about it.
    pub(super) fn should_reclaim(&self) -> bool {
        self.room_bytes() <= self.space.wanted_bytes && self.can_flush()
    }

    /// Returns the space that must stay free.
    pub(super) fn reserve_bytes(&self) -> u64 {
        let log_bytes = self.space.log_bytes.saturating_sub(self.log.allocated_bytes());
        log_bytes + self.writer.flusher().size().unflushed_bytes + self.rewrite_bytes() + SMALL_FILES_BYTES
    }

    /// Returns the room in which all keys can be deleted and erased.
    fn rewrite_bytes(&self) -> u64 {
        let EngineSize { total_bytes, index_bytes, unflushed_bytes, .. } = self.writer.flusher().size();
        let value_bytes = total_bytes.saturating_sub(2 * index_bytes);
        PART_BYTES.min(VALUE_COPIES * value_bytes)
            + INDEX_COPIES * index_bytes
            + REWRITE_COPIES * unflushed_bytes
    }

    /// Returns the total cost of the writes that fit.
    fn room_bytes(&self) -> u64 {
        self.space.free_bytes().saturating_sub(self.reserve_bytes()) / COPIES
    }

    /// False if another program has taken the reserve. A failed flush would be fatal.
    fn can_flush(&self) -> bool {
        self.space.free_bytes() >= self.writer.flusher().size().unflushed_bytes + SMALL_FILES_BYTES
    }
}
