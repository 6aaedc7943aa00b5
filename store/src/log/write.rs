//! Writes the current batch. The frames that fit in the current segment are written with one write and one sync; the
//! remaining frames go to the next segment.
use super::batch::Draft;
use super::frame::Body;
use super::{Flushed, Log};
use crate::error::Fatal;
use crate::types::LogId;

impl Log {
    /// Writes the current batch and adds the locations of its frames to the index.
    pub(super) fn write_batch(&mut self) -> Result<Flushed, Fatal> {
        let mut flushed = Flushed::default();
        let mut at = 0;
        self.batch.pack();
        while at < self.batch.drafts.len() {
            let from = self.batch.drafts[at].from;
            let fitting = (at..self.batch.drafts.len()).take_while(|i| {
                let bytes = self.batch.end(*i) - from;
                self.ring.fits(bytes as u64)
            });
            let until = at + fitting.count();
            if until == at {
                if self.ring.is_untouched() {
                    return Err(Fatal::Inconsistent("a frame is larger than a segment".to_owned()));
                }
                self.rotate(&mut flushed)?;
                continue;
            }

            let frames: Vec<_> = (at..until)
                .map(|i| {
                    let Draft { from, length, codec, .. } = self.batch.drafts[i];
                    Body { from, to: self.batch.end(i), length, codec }
                })
                .collect();
            let locations = self.ring.write(&mut self.batch.buf, &frames)?;
            flushed.bytes += (self.batch.end(until - 1) - from) as u64;

            let mut index = self.reader.index_mut();
            for (draft, location) in self.batch.drafts[at..until].iter().zip(locations) {
                if let Some((first, last)) = draft.run {
                    index.add_run(first, last, location);
                }
            }

            self.on_device = self.batch.drafts[until - 1].after;
            self.sealed = false;
            at = until;
        }

        self.batch.clear();
        self.ring.free(self.on_device.purged);
        let mut index = self.reader.index_mut();
        debug_assert!(index.ends_on_device(), "a flush covers every appended entry");
        index.evict(self.ring.options.recent_bytes);
        flushed.last = index.last;
        Ok(flushed)
    }

    fn rotate(&mut self, flushed: &mut Flushed) -> Result<(), Fatal> {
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
        self.reader.index_mut().files = self.ring.files();
        flushed.rotations += 1;
        flushed.bytes += 2 * u64::from(self.ring.options.frame_align);
        Ok(())
    }
}
