//! Shares the disk between the log and the storage engine.
//!
//! A card serves one request after the other, and the engine's requests are small. If the log wrote one batch after the
//! other, the engine would get one or two requests for each batch, however large and slow that is. Its memtables would fill
//! up, and this member would apply nothing until they are flushed. So the log then takes turns with the engine. Each member
//! does that for its own disk, and the quorum passes the pace on to the leader.
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The size of a write to a table. With batches up to this size, the engine keeps up without a turn.
const ENGINE_REQUEST_BYTES: u64 = 128 << 10;
/// A disk that is quicker than this needs no turns.
const TURN_MIN: Duration = Duration::from_millis(10);
/// Small writes wait for the turn too.
const TURN_MAX: Duration = Duration::from_millis(500);

/// How much the engine needs the disk.
#[derive(Default)]
pub(super) struct EngineDemand {
    pub(super) is_flushing: AtomicBool,
    /// Set while the memtables or the log's ring are running out of room.
    pub(super) is_behind: AtomicBool,
}

impl EngineDemand {
    pub(super) fn needs_disk(&self) -> bool {
        self.is_flushing.load(Ordering::Relaxed) || self.is_behind.load(Ordering::Relaxed)
    }

    /// Returns for how long the log leaves the disk to the engine after a batch.
    pub(super) fn turn_after(&self, batch_bytes: u64, took: Duration) -> Duration {
        if took < TURN_MIN || !self.is_flushing.load(Ordering::Relaxed) {
            return Duration::ZERO;
        }

        let turn = if batch_bytes > ENGINE_REQUEST_BYTES {
            // The time includes a request of the engine. With this turn, it can write as much as the log has.
            took.mul_f64(
                (batch_bytes - ENGINE_REQUEST_BYTES) as f64 / (batch_bytes + ENGINE_REQUEST_BYTES) as f64,
            )
        } else if self.is_behind.load(Ordering::Relaxed) {
            took
        } else {
            Duration::ZERO
        };
        turn.min(TURN_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_engine_that_is_flushing_and_outpaced_gets_a_turn() {
        let cases = [
            (false, false, 1 << 20, 500, 0),
            (false, true, 1 << 20, 500, 0),
            (true, false, 4096, 500, 0),
            (true, true, 4096, 300, 300),
            (true, false, 384 << 10, 500, 250),
            (true, true, 1 << 20, 2, 0),
            (true, true, 1 << 20, 9000, 500),
        ];

        for case @ (is_flushing, is_behind, batch_bytes, took_ms, turn_ms) in cases {
            let demand = EngineDemand { is_flushing: is_flushing.into(), is_behind: is_behind.into() };
            let turn = demand.turn_after(batch_bytes, Duration::from_millis(took_ms));
            assert_eq!(turn.as_millis(), turn_ms, "{case:?}");
        }
    }
}
