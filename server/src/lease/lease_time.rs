//! The time against which leases expire. It advances only while the cluster can serve renewals.
//!
//! The leader confirms about twice a second that it is serving. The interval between two confirmations counts if it is
//! short. A long one was an outage, whatever its cause, and does not count.
//!
//! ```text
//!   confirmations  |   |   |                 |   |
//!   lease time     0  0.5  1 ·············· 1  1.5
//! ```
use std::sync::Arc;
use std::time::Duration;

use bramble_store::seams::Clock;
use parking_lot::Mutex;
use tokio::time::Instant;

/// See the module documentation.
pub(super) struct LeaseTime {
    clock: Arc<dyn Clock>,
    last: Mutex<Confirmation>,
}

struct Confirmation {
    lease_time: Duration,
    clock_time: Duration,
    /// The interval that begins here counts only if the next confirmation comes before this instant.
    valid_until: Instant,
}

impl Confirmation {
    fn lease_time_at(&self, clock_time: Duration) -> Duration {
        let is_outage = Instant::now() >= self.valid_until;
        if is_outage { self.lease_time } else { self.lease_time + clock_time.saturating_sub(self.clock_time) }
    }
}

impl LeaseTime {
    pub(super) fn new(clock: Arc<dyn Clock>) -> LeaseTime {
        let now = clock.now();
        let last = Confirmation { lease_time: now, clock_time: now, valid_until: Instant::now() };
        LeaseTime { clock, last: Mutex::new(last) }
    }

    /// Records that renewals are being served. `outage_after` is the time within which that must be confirmed again.
    pub(super) fn confirm(&self, outage_after: Duration) {
        let mut last = self.last.lock();
        let clock_time = self.clock.now();
        let lease_time = last.lease_time_at(clock_time);
        *last = Confirmation { lease_time, clock_time, valid_until: Instant::now() + outage_after };
    }

    /// Returns a lower bound of the lease time, which never decreases. Leases expire by it.
    pub(super) fn confirmed(&self) -> Duration {
        self.last.lock().lease_time
    }

    /// Returns an upper bound of the lease time. A TTL starts from it.
    pub(super) fn now(&self) -> Duration {
        self.last.lock().lease_time_at(self.clock.now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct TokioClock(Instant);

    impl Clock for TokioClock {
        fn now(&self) -> Duration {
            self.0.elapsed()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_short_intervals_between_confirmations_count() {
        let time = LeaseTime::new(Arc::new(TokioClock(Instant::now())));
        // The first interval is the startup.
        for (interval_ms, expected_ms) in
            [(700, 0), (500, 500), (999, 1499), (1000, 1499), (60_000, 1499), (1, 1500)]
        {
            let before = time.confirmed();
            tokio::time::advance(Duration::from_millis(interval_ms)).await;
            assert_eq!(time.confirmed(), before);
            assert_eq!(time.now().as_millis(), expected_ms);

            time.confirm(Duration::from_secs(1));
            assert_eq!(time.confirmed().as_millis(), expected_ms);
        }
    }
}
