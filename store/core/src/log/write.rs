//! Writes the current batch, with one write and one sync if it fits into the current segment.
//!
//! A switch to the next segment in the middle of a batch costs up to three more syncs, while all writers wait. So the last
//! batch that is expected to fit takes the `next` record along, and only the new header costs a sync, which that batch need not wait for.
use std::ops::Range;

use super::batch::Draft;
use super::frame::Body;
use super::ring::SegmentLink;
use super::{Flushed, Log};
use crate::error::Fatal;
use crate::types::LogId;

impl Log {
    /// Writes the current batch and adds the locations of its frames to the index.
    pub(super) fn write_batch(&mut self, on_durable_early: impl FnOnce()) -> Result<Flushed, Fatal> {
        let mut flushed = Flushed::default();
        let has_note = self.add_note();
        self.batch.pack();

        let count = self.batch.drafts.len();
        if count > 0 && self.retains_flushed_segment() {
            self.ring.prepare_spare(self.batch.bytes(0..count))?;
        }

        let mut at = 0;
        let mut link = None;
        while at < count {
            let until = self.end_of_next_write(at);
            if until == at {
                self.rotate(&mut flushed)?;
                continue;
            }

            if until == count {
                link = self.link_early(self.batch.bytes(at..until))?;
            }
            self.write_frames(at..until, link.as_ref())?;
            flushed.bytes += self.batch.bytes(at..until);
            at = until;
        }

        if has_note {
            self.note_written();
        }
        if let Some(link) = link {
            on_durable_early();
            self.ring.open_segment(link.segment, link.epoch, self.on_device)?;
            self.note_rotation(&mut flushed);
        }

        self.batch.clear();
        self.ring.free(self.on_device.purged);
        if flushed.rotations > 0 {
            self.ring.review_spares();
            self.release_excess()?;
        }

        let mut index = self.reader.index_mut();
        debug_assert!(index.ends_on_device(), "a flush covers every appended entry");
        index.evict(self.ring.options.recent_bytes);
        flushed.last = index.last;
        Ok(flushed)
    }

    /// Returns whether the oldest segment is kept only for other members, which may make the ring grow.
    fn retains_flushed_segment(&self) -> bool {
        let frees_oldest = |id: Option<LogId>| id.is_some_and(|id| self.ring.would_free(id));
        frees_oldest(self.engine_durable) && !frees_oldest(self.reader.purged())
    }

    /// Returns the end of the frames from `at` on that go into the current segment.
    fn end_of_next_write(&self, at: usize) -> usize {
        let count = self.batch.drafts.len();
        if self.ring.early_next_segment(0, self.batch.bytes(at..count)).is_some() {
            return at;
        }
        (at..count).find(|last| !self.ring.fits(self.batch.bytes(at..last + 1))).unwrap_or(count)
    }

    /// Adds a `next` record behind the last `bytes` of the batch, if the following batch is not expected to fit.
    fn link_early(&mut self, bytes: u64) -> Result<Option<SegmentLink>, Fatal> {
        // A seal stays the last frame.
        if !self.batch.needs_flush {
            return Ok(None);
        }

        // Writers that wait for their answers take turns in two groups, which may join in one batch.
        let expected_bytes = bytes + std::mem::replace(&mut self.previous_write_bytes, bytes);
        let Some(next) = self.ring.early_next_segment(bytes, expected_bytes) else { return Ok(None) };

        let end = self.batch.end(self.batch.drafts.len() - 1);
        self.ring.link_to(next, None, &mut self.batch.buf, end).map(Some)
    }

    fn write_frames(&mut self, drafts: Range<usize>, link: Option<&SegmentLink>) -> Result<(), Fatal> {
        let bodies = drafts.clone().map(|at| {
            let Draft { from, length, codec, .. } = self.batch.drafts[at];
            Body { from, to: self.batch.end(at), length, codec }
        });
        let frames: Vec<_> = bodies.chain(link.map(|link| link.frame)).collect();
        let locations = self.ring.write(&mut self.batch.buf, &frames)?;

        let mut index = self.reader.index_mut();
        for (draft, location) in self.batch.drafts[drafts].iter().zip(locations) {
            if let Some((first, last)) = draft.run {
                index.add_run(first, last, location);
            }
            self.on_device = draft.after;
        }
        self.sealed = false;
        Ok(())
    }

    fn rotate(&mut self, flushed: &mut Flushed) -> Result<(), Fatal> {
        if self.ring.is_untouched() {
            return Err(Fatal::Inconsistent("a frame is larger than a segment".to_owned()));
        }

        let mut log_state = self.on_device;
        // A purge in the current batch may free the segment that is needed next. The purge can be recorded ahead of the
        // batch, unless earlier records in the batch discard entries, because those records must be replayed first.
        let purged = self.reader.purged();
        let is_there = |id: &LogId| log_state.last.is_some_and(|last| last.index >= id.index);
        if let Some(purged) = purged.filter(|id| !self.batch.rewinds && is_there(id)) {
            log_state.purged = Some(purged);
        }

        self.ring.rotate(log_state)?;
        self.on_device = log_state;
        self.note_rotation(flushed);
        Ok(())
    }

    /// Continues in another segment if the current one would grow beyond the configured size.
    ///
    /// # Errors
    /// `Fatal`; the log must not be used afterwards.
    pub fn leave_oversized_segment(&mut self) -> Result<(), Fatal> {
        if self.ring.is_oversized() { self.leave_segment() } else { Ok(()) }
    }

    /// Gives back the spare segments that the disk has no room for, even if no write follows.
    pub(super) fn fit_spares(&mut self) -> Result<(), Fatal> {
        self.ring.review_spares();
        if self.ring.should_switch_for_space() {
            self.leave_segment()?;
        }
        self.release_excess()
    }

    fn release_excess(&mut self) -> Result<(), Fatal> {
        self.ring.release_excess()?;
        // An open file would keep its space.
        self.reader.index_mut().files = self.ring.files();
        Ok(())
    }

    fn leave_segment(&mut self) -> Result<(), Fatal> {
        self.ring.rotate(self.on_device)?;
        self.note_rotation(&mut Flushed::default());
        self.sealed = false;
        Ok(())
    }

    fn note_rotation(&self, flushed: &mut Flushed) {
        self.reader.index_mut().files = self.ring.files();
        flushed.rotations += 1;
        flushed.bytes += 2 * u64::from(self.ring.options.frame_align);
    }
}
