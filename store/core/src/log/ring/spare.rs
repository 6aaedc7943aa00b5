//! Zero-fills a spare segment before the ring needs it, and gives its space back when the disk has too little.
//!
//! The ring grows while it keeps entries for a lagging member, and a busy log has no idle time for [`Ring::fill_ahead`].
//! Zeros in the current segment must be synced before each batch. Those in the next one need a single sync, so each batch
//! writes its share of them.
use super::{FILL_STEP, Ring, UNUSED_DIVISOR, URGENT_FILL_MAX, io_error, is_want_of_room};
use crate::disk::{AlignedBuf, Open, with_suffix};
use crate::error::Fatal;
use crate::log::frame::BLOCK;

/// How many spare segments the disk has room for.
pub(crate) struct Spares {
    pub allowed: u32,
    /// Returns the bytes that they must leave free.
    pub reserve_bytes: Box<dyn Fn() -> u64 + Send + Sync>,
}

impl Spares {
    pub(crate) fn up_to(count: u32) -> Spares {
        Spares { allowed: count, reserve_bytes: Box::new(|| 0) }
    }
}

impl Ring {
    /// Returns the space that the segments beyond the ring take.
    pub(super) fn spare_bytes(&self) -> u64 {
        self.segments
            .iter()
            .skip(self.options.ring_segments as usize)
            .map(|spare| spare.written_bytes())
            .sum()
    }

    /// Returns whether a segment is beyond those that the disk has room for.
    pub(super) fn is_excess(&self, at: usize) -> bool {
        let is_short = self.spares.allowed < self.options.spare_segments;
        is_short && at >= (self.options.ring_segments + self.spares.allowed) as usize
    }

    /// Asks the disk again how many spare segments it has room for.
    pub(crate) fn review_spares(&mut self) {
        if self.options.spare_segments == 0 {
            return;
        }

        let reserve_bytes = (self.spares.reserve_bytes)().max(self.options.keep_free_bytes);
        let free_bytes = self.disk.free_bytes(&self.dir).unwrap_or(u64::MAX);
        let mut room = free_bytes.saturating_add(self.spare_bytes()).saturating_sub(reserve_bytes);

        self.spares.allowed = 0;
        while self.spares.allowed < self.options.spare_segments {
            // A file from a start with larger segments keeps its size.
            let existing = self.segments.get((self.options.ring_segments + self.spares.allowed) as usize);
            let bytes = existing.map_or(0, |spare| spare.written_bytes()).max(self.options.segment_bytes);
            let Some(left) = room.checked_sub(bytes) else { break };
            room = left;
            self.spares.allowed += 1;
        }
    }

    /// Returns the segments that take space which the disk needs.
    fn excess_segments(&self) -> impl Iterator<Item = usize> {
        (0..self.segments.len()).filter(|at| self.is_excess(*at) && self.segments[*at].written_bytes() > 0)
    }

    /// Returns whether only a switch to another segment keeps an excess one from being given back. That is so for the
    /// current one, and for a free one that the current header still names.
    pub(crate) fn should_switch_for_space(&self) -> bool {
        let is_held_by_header = |at: usize| {
            at == self.current().segment
                || !self.is_live(at) && self.segments[at].epoch >= self.oldest_named_epoch
        };
        // The way to a segment that may stay can lead through an excess one, but must take no new space.
        let is_written = |at: usize| self.segments[at].file_bytes > 0;
        self.excess_segments().any(is_held_by_header)
            && self.free_segments().any(|at| !self.is_excess(at) && is_written(at))
            && self.free_segment().is_some_and(is_written)
    }

    /// Gives back the space of the excess segments that no recovery would read.
    pub(crate) fn release_excess(&mut self) -> Result<(), Fatal> {
        let is_unneeded =
            |at: &usize| !self.is_live(*at) && self.segments[*at].epoch < self.oldest_named_epoch;
        let unneeded: Vec<usize> = self.excess_segments().filter(is_unneeded).collect();
        unneeded.into_iter().try_for_each(|at| self.replace_with_empty(at))
    }

    /// The numbers of the files must have no gap, so an empty file takes the name. That is what a new segment looks like.
    fn replace_with_empty(&mut self, at: usize) -> Result<(), Fatal> {
        let spare = &mut self.segments[at];
        let new_path = with_suffix(&spare.path, ".new");
        let _ = self.disk.unlink(&new_path);

        let created = self.disk.open(&new_path, Open::CreateNew).map(drop);
        match created
            .and_then(|()| self.disk.rename(&new_path, &spare.path))
            .map_err(io_error("replace", &spare.path))
        {
            Err(fatal) if is_want_of_room(&fatal) => return Ok(()),
            replaced => replaced?,
        }

        // Otherwise a power cut could bring the old file back, in place of the frames that the new one gets.
        self.disk.sync_dir(&self.dir).map_err(io_error("sync directory", &self.dir))?;
        spare.file = self.disk.open(&spare.path, Open::Write).map_err(io_error("open", &spare.path))?;
        spare.file_bytes = 0;
        spare.unsynced_end = None;
        spare.epoch = 0;
        Ok(())
    }

    /// Writes the zeros that are due with a batch of `batch_bytes`, if the next segment is a new spare one.
    pub(crate) fn prepare_spare(&mut self, batch_bytes: u64) -> Result<(), Fatal> {
        let next = self.free_segment().unwrap_or(self.segments.len());
        let first_spare = self.options.ring_segments as usize;
        let spares = first_spare..first_spare + self.options.spare_segments as usize;
        let written_bytes = self.segments.get(next).map_or(0, |spare| spare.written_bytes());
        let due_bytes = zeros_for(self.position + batch_bytes).min(self.options.segment_bytes);
        if !spares.contains(&next) || written_bytes >= due_bytes {
            return Ok(());
        }

        self.review_spares();
        if self.is_excess(next) {
            return Ok(());
        }

        // After a late start, the zeros catch up gradually.
        let bytes_max = zeros_for(batch_bytes).next_multiple_of(FILL_STEP).min(URGENT_FILL_MAX);
        let bytes = (due_bytes - written_bytes).next_multiple_of(FILL_STEP).min(bytes_max);
        match self.extend_spare(next, bytes) {
            // The batch itself needs no new space.
            Err(fatal) if is_want_of_room(&fatal) => Ok(()),
            done => done,
        }
    }

    fn extend_spare(&mut self, at: usize, bytes: u64) -> Result<(), Fatal> {
        if at == self.segments.len() {
            self.add_segment()?;
        }

        let spare = &mut self.segments[at];
        // After a power failure, the length may not be a multiple of the block size.
        let from = spare.written_bytes() / BLOCK as u64 * BLOCK as u64;
        let to = (from + bytes).min(self.options.segment_bytes);
        let zeros = AlignedBuf::zeroed((to - from) as usize);

        // After an error, all unsynced zeros are written again.
        spare.unsynced_end = None;
        let written = spare.file.fill_unsynced_at(from, zeros.slice(0, zeros.len()));
        written.map_err(io_error("fill", &spare.path))?;
        spare.unsynced_end = Some(to);

        if to == self.options.segment_bytes { self.sync_spare(at) } else { Ok(()) }
    }

    /// Makes the zeros of a spare segment durable, so that frames may be written over them.
    pub(super) fn sync_spare(&mut self, at: usize) -> Result<(), Fatal> {
        let spare = &mut self.segments[at];
        if let Some(end) = spare.unsynced_end.take() {
            spare.file.sync().map_err(io_error("sync", &spare.path))?;
            spare.file_bytes = spare.file_bytes.max(end);
        }
        Ok(())
    }
}

/// Returns the zeros that go with `frame_bytes`. At this pace, the spare is complete before the earliest switch to it.
fn zeros_for(frame_bytes: u64) -> u64 {
    frame_bytes * UNUSED_DIVISOR / (UNUSED_DIVISOR - 1)
}
