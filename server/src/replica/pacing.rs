//! Slows writes down before background work stalls them. It tells the write queue of a [`RoomShortage`].
//!
//! The log and the engine's flushes share one disk. If the log takes it, the memtables and the log's ring fill up, and then
//! all writes stop until the flush has ended. So the rate of writes falls as that room shrinks, which leaves the disk to
//! the flush and the rest of the room to small writes.
//!
//! Only this member's own room counts. The quorum sets the pace, so a slow voter is left behind as a stopped one is.
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Replica;
use super::admission::log_room_bytes;
use super::state::ReplicaState;
use super::write_queue::{RoomShortage, WriteQueue};

const REVIEW_INTERVAL: Duration = Duration::from_millis(50);
/// At the start of a shortage, the room may be used up at a rate at which it would last this long.
const FIRST_HORIZON: Duration = Duration::from_millis(100);

impl Replica {
    /// Runs until the member stops.
    pub(crate) async fn pace_writes(self: Arc<Self>) {
        tokio::select! {
            biased;
            () = self.stopped() => {}
            () = review_room(&self, &self.proposer.queue) => {}
        }
    }
}

async fn review_room(replica: &ReplicaState, queue: &WriteQueue) {
    let mut short_since = None;
    loop {
        queue.review_is_due().await;

        let usage = queue.usage();
        let shortage = match free_bytes(replica, usage.in_flight_bytes as u64) {
            Some(free_bytes) => {
                let short_for = short_since.get_or_insert_with(Instant::now).elapsed();
                let bytes_per_s = sustainable_rate(free_bytes, short_for);
                Some(RoomShortage { bytes_per_s, admitted_bytes_max: usage.admitted_bytes + free_bytes })
            }
            None => {
                short_since = None;
                None
            }
        };

        replica.raft.set_engine_behind(shortage.is_some());
        queue.note_engine(replica.raft.is_engine_flushing());
        queue.review(shortage);
        sleep(REVIEW_INTERVAL).await;
    }
}

/// Returns the room that the writes in flight leave in the log and the engine; `None` while both have plenty.
fn free_bytes(replica: &ReplicaState, in_flight_bytes: u64) -> Option<u64> {
    let log_bytes = log_room_bytes(&replica.raft.log_counts().usage);
    let log_bytes = log_bytes.map(|room_bytes| room_bytes.saturating_sub(in_flight_bytes));
    log_bytes.into_iter().chain(replica.engine_room_bytes(in_flight_bytes)).min()
}

/// Returns the bytes per second at which the room outlasts the shortage. Nothing tells how long that will take, so the
/// estimate is twice as long again as it has taken. A fast disk is thus hardly slowed, and a slow one more and more.
fn sustainable_rate(room_bytes: u64, short_for: Duration) -> f64 {
    room_bytes as f64 / (FIRST_HORIZON + 2 * short_for).as_secs_f64()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_room_outlasts_a_long_flush_and_hardly_slows_a_short_one() {
        let used_share = |seconds: f64| {
            let step = Duration::from_millis(1);
            let mut room_bytes = 5e6;
            for count in 0..(seconds * 1e3) as u32 {
                room_bytes -= sustainable_rate(room_bytes as u64, step * count) * step.as_secs_f64();
            }
            1.0 - room_bytes / 5e6
        };

        assert!(used_share(0.15) > 0.45, "{}", used_share(0.15));
        assert!(used_share(60.0) < 0.98, "{}", used_share(60.0));
    }
}
