//! Decides how long a leader holds writes back, so that one flush carries every writer.
//!
//! Clients such as Kubernetes' controllers send their next write when the last one is answered. If the next flush began at
//! that very moment, they would just miss it, and form two groups in which each write waits for two flushes. So the leader
//! holds writes until the current batch is committed, for whose flush they would wait anyway, and then until the writers of
//! that batch are back. That last wait costs at most a tenth of a flush, and saves each of those writers a whole one.
//!
//! | the leader finds that | held writes go to the log |
//! |---|---|
//! | most writers did not return within a tenth of a flush lately | at once |
//! | the last commit took more than four flushes, so bytes or a slow link take most of the time | at once |
//! | the writes do not fit into one message, so no follower would flush them as one | at once |
//! | a batch is not committed yet | four flushes after the first of them has arrived |
//! | writers of the last batch are missing | a tenth of a flush after its commit |
//! | as many writes have arrived as were committed, as with a lone writer | at once |
//!
//! The returns are counted whether or not anything is held, so the rule does not cause its own evidence. With clients that
//! write at a fixed rate, a tenth of the writes arrive in that time, and nothing is held.
use std::time::Duration;

use tokio::time::Instant;

use super::log_store::BATCH_BYTES_MAX;

/// With quicker flushes, a tenth is less than a timer can measure.
pub(super) const FLUSH_MIN: Duration = Duration::from_millis(10);
/// The part of a flush for which writers are awaited.
const WAIT_DIVISOR: u32 = 10;
/// The longest commit for which flushes are to blame. Two groups of writers cause commits of two flushes and their bytes.
const COMMIT_FLUSHES_MAX: u32 = 4;
/// A batch counts this much less for each later one. So one writer that returns by chance decides nothing, and two do.
const WEIGHT_OF_EARLIER: f64 = 2.0 / 3.0;

/// See the module documentation.
#[derive(Default)]
pub(super) struct Gathering {
    held: WriteTally,
    first_held_at: Option<Instant>,
    /// The writes that were released, and are not committed yet.
    in_flight: WriteTally,
    /// The time from the release of the last answered write to its answer.
    commit_time: Duration,
    latest: Option<Answered>,
    /// The writers of earlier batches that returned in time, less those that did not.
    returning_surplus: f64,
}

#[derive(Clone, Copy, Default)]
struct WriteTally {
    count: usize,
    bytes: usize,
}

/// A released write that was committed or has failed.
#[derive(Clone, Copy)]
pub(super) struct AnsweredWrite {
    pub(super) bytes: usize,
    pub(super) released_at: Instant,
    pub(super) at: Instant,
}

/// The writers whose writes were committed at about the same time.
struct Answered {
    count: usize,
    returned: usize,
    awaited_until: Instant,
}

impl Gathering {
    /// Records a write, which is held until [`Gathering::note_release`].
    pub(super) fn note_arrival(&mut self, bytes: usize, at: Instant) {
        self.held.count += 1;
        self.held.bytes += bytes;
        self.first_held_at.get_or_insert(at);

        self.end_wait_if_over(at);
        if let Some(latest) = &mut self.latest {
            latest.returned = latest.count.min(latest.returned + 1);
        }
    }

    /// Records that all held writes have gone to the log.
    pub(super) fn note_release(&mut self) {
        let released = std::mem::take(&mut self.held);
        self.in_flight.count += released.count;
        self.in_flight.bytes += released.bytes;
        self.first_held_at = None;
    }

    /// Records an answer. `flush` is the time that the voters' disks need.
    pub(super) fn note_answer(&mut self, write: AnsweredWrite, flush: Duration) {
        self.in_flight.count -= 1;
        self.in_flight.bytes -= write.bytes;
        self.commit_time = write.at - write.released_at;

        self.end_wait_if_over(write.at);
        let awaited_until = write.at + self.awaited_flush(flush) / WAIT_DIVISOR;
        self.latest.get_or_insert(Answered { count: 0, returned: 0, awaited_until }).count += 1;
    }

    /// A quicker commit shows that the quorum does without the slow disks, as a leader with the witness's promise does.
    fn awaited_flush(&self, flush: Duration) -> Duration {
        flush.min(self.commit_time)
    }

    fn end_wait_if_over(&mut self, now: Instant) {
        if let Some(ended) = self.latest.take_if(|latest| latest.awaited_until < now) {
            let missing = ended.count - ended.returned;
            let surplus = ended.returned as f64 - missing as f64;
            self.returning_surplus = self.returning_surplus * WEIGHT_OF_EARLIER + surplus;
        }
    }

    /// Returns when the held writes go to the log, unless more happens before; `None` if none are held.
    pub(super) fn release_at(&self, flush: Duration) -> Option<Instant> {
        let at_once = self.first_held_at?;
        let flush = self.awaited_flush(flush);
        let at_the_latest = at_once + flush * COMMIT_FLUSHES_MAX;

        let is_flush_to_blame = flush >= FLUSH_MIN && self.commit_time <= flush * COMMIT_FLUSHES_MAX;
        let is_one_message = self.in_flight.bytes + self.held.bytes <= BATCH_BYTES_MAX;
        if self.returning_surplus <= 0.0 || !is_flush_to_blame || !is_one_message {
            return Some(at_once);
        }
        if self.in_flight.count > 0 {
            return Some(at_the_latest);
        }
        match &self.latest {
            Some(latest) if latest.returned < latest.count => Some(latest.awaited_until.min(at_the_latest)),
            _ => Some(at_once),
        }
    }
}

#[cfg(test)]
mod tests;
