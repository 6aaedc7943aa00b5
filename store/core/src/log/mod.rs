//! The write-ahead log, which is the only data that is synced on the write path.
//!
//! Entries, votes and other changes are stored as records in a single stream of frames. All records between two flushes
//! form a batch, which needs one write and one sync. The stream is stored in a ring of segment files, which are filled
//! with zeros once and then overwritten in place. `docs/log.md` specifies the on-disk format.
//!
//! Invariants:
//! - everything covered by a completed `flush` survives any power failure, and the log never contains anything that was
//!   not appended;
//! - a synced sector is not written again while its segment is needed;
//! - no entry is purged before the engine has flushed it;
//! - after a failed disk operation, the log rejects all further operations, because the contents of the device are
//!   unknown.
//!
//! ```text
//!   append, save_vote, …  →  batch ──flush──▶ ring of segments ──open──▶ index, votes
//!            read  ◀── index: recent entries │ frames on the device
//! ```
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use crate::command::Entry;
use crate::disk::Disk;
use crate::error::Fatal;
use crate::types::LogId;

mod batch;
mod compression;
mod frame;
mod index;
mod note;
mod options;
mod reader;
mod record;
mod ring;
pub mod salvage;
mod scan;
mod segment;
mod write;

pub use note::NOTE_BYTES_MAX;
pub use options::{Flushed, LogOptions, Recovered, Usage, Vote};
pub use reader::Reader;

use batch::Batch;
use index::Index;
use note::Note;
use record::Record;
use ring::{Ring, Spares, io_error};
use segment::LogState;
pub(crate) use segment::is_name as is_segment_name;

/// The log. It has a single writer, and [`Reader`]s can read concurrently.
pub struct Log {
    reader: Reader,
    batch: Batch,
    ring: Ring,
    /// The newest vote and committed position. The other fields of this value are not kept up to date; the index holds
    /// their current values.
    log_state: LogState,
    /// The log state as recorded by the frames on the device.
    on_device: LogState,
    purge_requested: Option<LogId>,
    engine_durable: Option<LogId>,
    sealed: bool,
    note: Option<Note>,
    previous_write_bytes: u64,
}

/// What to do if there is no log, or only the files of one whose creation was never completed.
pub(crate) enum IfMissing {
    Create,
    /// Nothing is written.
    Fail(Fatal),
}

impl Log {
    /// Opens the log in `dir`. Creates the directory if it is missing; its parent must exist.
    ///
    /// # Errors
    /// `Fatal::Damaged` for all damage except a torn tail, `Fatal::Unknown` for a newer format, `Fatal::Io`.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path, options: LogOptions) -> Result<(Log, Recovered), Fatal> {
        Log::open_or(IfMissing::Create, disk, dir, options)
    }

    /// Like [`Log::open`], with a choice of what happens if `dir` holds no log.
    pub(crate) fn open_or(
        if_missing: IfMissing,
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: LogOptions,
    ) -> Result<(Log, Recovered), Fatal> {
        options.check()?;
        if !disk.exists(dir).map_err(io_error("check for", dir))? {
            if let IfMissing::Fail(fatal) = if_missing {
                return Err(fatal);
            }
            disk.create_dir(dir).map_err(io_error("create directory", dir))?;
        }
        if let Some(held) = disk.held_dir() {
            held.include(dir).map_err(io_error("open", dir))?;
        }

        let parent = dir.parent().unwrap_or(dir);
        disk.sync_dir(parent).map_err(io_error("sync directory", parent))?;
        let found = scan::recover(&disk, dir, options.recent_bytes)?;
        let mut ring = Ring {
            disk,
            dir: dir.to_owned(),
            spares: Spares::up_to(options.spare_segments),
            oldest_named_epoch: 0,
            options,
            segments: found.segments,
            live: std::collections::VecDeque::new(),
            position: 0,
            next_sequence: 1,
            previous_crc: 0,
            start: 1,
            disk_full: false,
        };

        let mut recovered = Recovered::default();
        let mut index = Index::default();
        let mut log_state = LogState::default();
        let mut sealed = false;
        let mut note = None;

        match found.log {
            None => match if_missing {
                IfMissing::Create => ring.make_first()?,
                IfMissing::Fail(fatal) => return Err(fatal),
            },
            Some(log) => {
                recovered.torn_frames = u64::from(log.torn_until > 0);
                index = log.index;
                log_state = log.log_state;
                sealed = log.sealed;
                note = log.note;
                ring.oldest_named_epoch = log.live.front().map_or(0, |oldest| oldest.epoch);
                ring.live = log.live;
                ring.position = log.position;
                ring.next_sequence = log.next_sequence;
                ring.previous_crc = log.previous_crc;

                let start = log.start.checked_add(1);
                ring.start =
                    start.ok_or_else(|| Fatal::Inconsistent("the log's start counter overflowed".into()))?;
                log_state.purged = index.purged;
                log_state.last = index.last;
                ring.erase_until(log.torn_until)?;

                // Free segments first, because the log may have been about to switch to a segment that this purge
                // frees.
                ring.free(index.purged);
                if let Some((segment, epoch)) = log.unfinished {
                    ring.refuse_live(segment)?;
                    ring.open_segment(segment, epoch, log_state)?;
                }
            }
        }

        index.files = ring.files();
        let on_device = log_state;
        log_state.committed = committed_in_log(log_state.committed, index.last);
        recovered.vote = log_state.vote;
        recovered.committed = log_state.committed;
        recovered.purged = index.purged;
        recovered.last = index.last;
        recovered.note = note.as_ref().map(|note| note.bytes.clone());

        let batch = Batch::new(ring.options.frame_align, ring.options.frame_payload_max());
        let reader = Reader::new(index);
        let mut log = Log {
            reader,
            batch,
            ring,
            log_state,
            on_device,
            purge_requested: None,
            engine_durable: None,
            sealed,
            note,
            previous_write_bytes: 0,
        };
        if on_device.committed != log_state.committed {
            // Record the corrected committed position. Otherwise the old position would take effect again as soon as
            // the log grew past it.
            log.record_committed();
        }
        Ok((log, recovered))
    }

    fn refuse_if_failed(&self) -> Result<(), Fatal> {
        reader::refuse_if_failed(&self.reader.index())
    }

    /// Appends entries to the end of the log. They are readable immediately and durable after [`Log::flush`]. The first
    /// entry of a log has index 0.
    ///
    /// # Errors
    /// `Fatal::Inconsistent` if the entries do not follow the last entry, or if one is larger than
    /// [`Log::entry_bytes_max`]. On error, no entries are appended.
    pub fn append(&mut self, entries: &[Entry]) -> Result<(), Fatal> {
        let mut index = self.reader.index_mut();
        reader::refuse_if_failed(&index)?;
        let bytes_max = self.ring.options.entry_bytes_max();
        let mut last = index.last;

        for Entry { id, .. } in entries {
            let expected = last.map_or(0, |last| last.index + 1);
            if id.index != expected || last.is_some_and(|last| last.term > id.term) {
                return Err(Fatal::Inconsistent(format!("entry {id:?} does not follow {last:?} in the log")));
            }
            last = Some(*id);
        }

        if let Some(large) = entries.iter().find(|e| record::entry_bytes(e).len() as u64 > bytes_max) {
            let id = large.id;
            let bytes = record::entry_bytes(large).len();
            return Err(Fatal::Inconsistent(format!(
                "entry {id:?} has {bytes} bytes; the limit is {bytes_max}"
            )));
        }

        for entry in entries {
            let after = LogState { purged: index.purged, last: Some(entry.id), ..self.log_state };
            self.batch.push_entry(entry, after);
            index.push(entry.clone());
        }
        Ok(())
    }

    /// Drops the entries after `last_kept` (`None`: all entries) by appending a truncation record; no frame is
    /// overwritten.
    ///
    /// # Errors
    /// `Fatal::Inconsistent` if `last_kept` is neither an entry in the log nor the last purged entry.
    pub fn truncate_after(&mut self, last_kept: Option<LogId>) -> Result<(), Fatal> {
        let mut index = self.reader.index_mut();
        reader::refuse_if_failed(&index)?;
        let known = match last_kept {
            Some(id) => index.term_of(id.index) == Some(id.term),
            None => index.purged.is_none(),
        };

        if !known {
            let purged = index.purged;
            let last = index.last;
            let what = format!("cannot truncate after {last_kept:?}: the log holds {purged:?} to {last:?}");
            return Err(Fatal::Inconsistent(what));
        }

        if last_kept == index.last {
            return Ok(());
        }

        index.truncate(last_kept);
        self.batch.truncated(&index);
        self.batch.push_record(&Record::Truncate(last_kept), after(&self.log_state, &index));
        self.batch.needs_flush = true;
        self.batch.rewinds = true;
        Ok(())
    }

    /// Records a vote; durable after [`Log::flush`].
    pub fn save_vote(&mut self, vote: Vote) {
        self.log_state.vote = Some(vote);
        let after = after(&self.log_state, &self.reader.index());
        self.batch.push_record(&Record::Vote(vote), after);
        self.batch.needs_flush = true;
    }

    /// Records the committed position. It is written with the next frame, so it does not need a separate flush.
    pub fn save_committed(&mut self, committed: LogId) {
        if self.log_state.committed != Some(committed) {
            self.log_state.committed = Some(committed);
            self.record_committed();
        }
    }

    fn record_committed(&mut self) {
        let after = after(&self.log_state, &self.reader.index());
        if let Some(committed) = self.log_state.committed {
            self.batch.push_record(&Record::Committed(committed), after);
        }
    }

    /// Requests a purge of the entries up to `requested`. They are purged once the engine has flushed them
    /// ([`Log::note_durable`]). Like the committed position, the purge needs no flush of its own.
    pub fn purge(&mut self, requested: LogId) {
        if self.purge_requested.is_none_or(|id| id.index < requested.index) {
            self.purge_requested = Some(requested);
        }
        self.advance_purge();
    }

    /// Records how far the engine has flushed, and purges any entries that were waiting for that flush.
    pub fn note_durable(&mut self, durable: LogId) {
        if self.engine_durable.is_none_or(|id| id.index < durable.index) {
            self.engine_durable = Some(durable);
        }
        self.advance_purge();
    }

    /// Purges the entries for which a purge was requested and which the engine has flushed. This is the only place
    /// where entries are purged. If the engine is ahead of the log, or has a different entry at that index, the log is
    /// reset to that position.
    fn advance_purge(&mut self) {
        let (Some(requested), Some(durable)) = (self.purge_requested, self.engine_durable) else { return };
        let purged = if requested.index <= durable.index { requested } else { durable };
        let mut index = self.reader.index_mut();
        if index.purged.is_some_and(|id| id.index >= purged.index) {
            return;
        }

        assert!(
            purged.index <= durable.index,
            "cannot purge up to {purged:?}, beyond the engine's durable entry {durable:?}"
        );

        let ahead = index.last.is_none_or(|last| last.index <= purged.index);
        if ahead || index.term_of(purged.index) != Some(purged.term) {
            // The engine holds only committed entries, so any conflicting entries in the log, and all entries after
            // them, were never committed.
            drop(index);
            self.reset(purged);
        } else {
            index.purge(purged);
            self.batch.push_record(&Record::Purge(purged), after(&self.log_state, &index));
        }

        // The segment can only be reused once the purge record is on the device. Request a prompt flush, because all
        // writes may be blocked until then.
        self.batch.needs_flush |= self.ring.would_free(purged);
    }

    /// Drops all entries and continues after `id`. Used when the engine is ahead of the log or its state was replaced.
    /// Durable after [`Log::flush`].
    ///
    /// # Errors
    /// `Fatal::Inconsistent` when the engine has not flushed `id` yet (call [`Log::note_durable`] first), or when `id`
    /// is below the purged position.
    pub fn reset_to(&mut self, id: LogId) -> Result<(), Fatal> {
        let index = self.reader.index();
        reader::refuse_if_failed(&index)?;
        let durable = self.engine_durable;
        let purged = index.purged;

        if durable.is_none_or(|durable| durable.index < id.index)
            || purged.is_some_and(|p| p.index > id.index)
        {
            let what = format!(
                "cannot reset the log to {id:?}: the engine is at {durable:?} and the log is purged up \
                     to {purged:?}"
            );
            return Err(Fatal::Inconsistent(what));
        }

        drop(index);
        self.reset(id);
        self.batch.needs_flush = true;
        Ok(())
    }

    fn reset(&mut self, id: LogId) {
        let mut index = self.reader.index_mut();
        index.reset(id);
        self.batch.emptied();
        self.batch.rewinds = true;
        self.batch.push_record(&Record::Reset(id), after(&self.log_state, &index));
        drop(index);

        let committed = committed_in_log(self.log_state.committed, Some(id));
        if committed != self.log_state.committed {
            self.log_state.committed = committed;
            self.record_committed();
        }
    }

    /// Returns whether a flush is needed. Entries, truncations, votes and purges that free a segment need a flush;
    /// committed positions and other purges do not.
    pub fn pending(&self) -> bool {
        self.batch.needs_flush
    }

    /// Writes all records added since the last flush. This takes one aligned write and one sync, or two to four of each
    /// when the log switches to another segment.
    ///
    /// # Errors
    /// `Fatal::Io`. Afterwards the log rejects all further operations.
    pub fn flush(&mut self) -> Result<Flushed, Fatal> {
        self.flush_with(|| {})
    }

    /// Like [`Log::flush`]. If the records are durable while the header of the next segment remains to be written, calls
    /// `on_durable_early`, so that their writers need not wait for it.
    ///
    /// # Errors
    /// As for [`Log::flush`], also after that call.
    pub fn flush_with(&mut self, on_durable_early: impl FnOnce()) -> Result<Flushed, Fatal> {
        self.refuse_if_failed()?;
        let result = self.write_batch(on_durable_early);
        self.refuse_after_error(result)
    }

    fn refuse_after_error<T>(&mut self, result: Result<T, Fatal>) -> Result<T, Fatal> {
        if let Err(fatal) = &result {
            self.reader.index_mut().failed = Some(fatal.to_string());
        }
        result
    }

    /// Flushes, then writes a seal: a marker frame that proves that the flush completed. Called on clean shutdown and
    /// after 60 s without a write. Does nothing if the last frame is already a seal and no record or new application
    /// metadata (note) is pending.
    /// # Errors
    /// As for [`Log::flush`].
    pub fn seal(&mut self) -> Result<(), Fatal> {
        if self.batch.needs_flush {
            self.flush()?;
        }

        self.refuse_if_failed()?;
        if self.is_sealed() && !self.has_new_note() {
            return Ok(());
        }

        let after = after(&self.log_state, &self.reader.index());
        self.batch.push_record(&Record::Seal, after);
        self.flush()?;
        self.sealed = true;
        Ok(())
    }

    /// Returns whether the last frame is a seal (a marker that the last flush completed) and nothing is pending.
    pub fn is_sealed(&self) -> bool {
        self.sealed && self.batch.is_empty()
    }

    /// Writes zeros ahead of the write position, limited to both `bytes_max` and 256 KiB. Returns whether there is more
    /// to do. A full disk is not an error here: see [`Usage::disk_full`]. It also gives back the spare segments that the
    /// disk has no room for.
    ///
    /// # Errors
    /// As for [`Log::flush`].
    pub fn fill_ahead(&mut self, bytes_max: u64) -> Result<bool, Fatal> {
        self.refuse_if_failed()?;
        let result = self.fit_spares().and_then(|()| self.ring.fill_ahead(bytes_max));
        let more = self.refuse_after_error(result)?;
        self.reader.index_mut().files = self.ring.files();
        Ok(more)
    }

    /// Sets the function that returns how many bytes the spare segments must leave free, if that is more than
    /// [`LogOptions::keep_free_bytes`].
    pub fn set_spare_reserve(&mut self, reserve_bytes: impl Fn() -> u64 + Send + Sync + 'static) {
        self.ring.spares.reserve_bytes = Box::new(reserve_bytes);
        self.ring.review_spares();
    }

    /// Returns a handle for reading concurrently with writes.
    pub fn reader(&self) -> Reader {
        self.reader.clone()
    }

    /// See [`Reader::read`].
    ///
    /// # Errors
    /// As for [`Reader::read`].
    pub fn read(&self, indexes: Range<u64>, bytes_max: u64) -> Result<Vec<Entry>, Fatal> {
        self.reader.read(indexes, bytes_max)
    }

    /// See [`Reader::term_of`].
    pub fn term_of(&self, index: u64) -> Option<u64> {
        self.reader.term_of(index)
    }

    /// See [`Reader::last`].
    pub fn last(&self) -> Option<LogId> {
        self.reader.last()
    }

    /// Returns the newest vote, flushed or not.
    pub fn vote(&self) -> Option<Vote> {
        self.log_state.vote
    }

    /// Returns the maximum payload size of an entry in bytes. An entry must fit in a single frame within one segment.
    pub fn entry_bytes_max(&self) -> u64 {
        self.ring.options.entry_bytes_max()
    }

    /// Returns the space usage of the segment ring.
    pub fn usage(&self) -> Usage {
        self.ring.usage(self.engine_durable)
    }

    /// Returns the total length of the segment files.
    pub fn allocated_bytes(&self) -> u64 {
        self.ring.segments.iter().map(|segment| segment.file_bytes).sum()
    }

    /// Returns the entry up to which the log must be purged so that [`Usage::used_bytes`] is at most `bytes_max`, or as
    /// low as it can be, and so that the spare segments that the disk has no room for become free. `None` if no purge is needed for that.
    pub fn purge_needed_for(&self, bytes_max: u64) -> Option<LogId> {
        self.ring.purge_needed_for(bytes_max)
    }
}

/// Returns the state of the log, including the records that are only in memory.
fn after(log_state: &LogState, index: &Index) -> LogState {
    LogState { purged: index.purged, last: index.last, ..*log_state }
}

/// Limits the committed position to the last entry. The position may have reached the device before its entries.
fn committed_in_log(committed: Option<LogId>, last: Option<LogId>) -> Option<LogId> {
    match (committed, last) {
        (Some(committed), Some(last)) if committed.index > last.index => Some(last),
        (Some(committed), Some(_)) => Some(committed),
        (None, _) | (_, None) => None,
    }
}
