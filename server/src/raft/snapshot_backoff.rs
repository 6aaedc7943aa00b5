//! Delays the next snapshot for a member that has not caught up with the previous one.
//!
//! A member that cannot keep up with the writes would otherwise keep the leader sending snapshots for ever, and wear out
//! its own card. The first wasted snapshot causes no delay, because an interruption or a change of the membership wastes
//! one too. The delay triples with each further one. It ends early if the writes that outran the member slow down, or
//! if the member returns from a restart.
use std::time::Duration;

use tokio::time::Instant;

/// The first delay, unless the wasted snapshot took longer to send.
const DELAY_MIN: Duration = Duration::from_secs(5);
const DELAY_MAX: Duration = Duration::from_secs(15 * 60);
/// A restart ends a delay at most this often, because a member may crash at each snapshot.
const RESTART_TRUSTED_EVERY: Duration = Duration::from_secs(5 * 60);
const GROWTH: u32 = 3;
const WASTED_BEFORE_DELAY: u32 = 2;

/// A moment, and how much the leader had written to its log by then.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogSample {
    pub(super) at: Instant,
    pub(super) written_bytes: u64,
}

/// The snapshots for one member since it was last up to date.
#[derive(Debug, Default)]
pub(super) struct SnapshotBackoff {
    wasted: u32,
    phase: BackoffPhase,
    /// When a restart has last ended a delay.
    restart_trusted_at: Option<Instant>,
}

#[derive(Debug, Default)]
enum BackoffPhase {
    #[default]
    Ready,
    /// A snapshot is being sent, or the member is catching up after it.
    Sent {
        began: LogSample,
        /// The entry after which the member continues from the log.
        last_index: u64,
        /// The time that its bytes take at the rate limit.
        cost: Duration,
    },
    Delayed {
        until: Instant,
        /// Set if the log was purged beyond the snapshot.
        outrun_by: Option<WriteLoad>,
    },
}

/// The writes that were too fast for a member.
#[derive(Debug)]
struct WriteLoad {
    bytes_per_s: f64,
    /// The time over which the present rate is measured. A shorter one could fall between two bursts.
    window: Duration,
    window_start: LogSample,
}

impl LogSample {
    fn bytes_per_s_since(self, earlier: LogSample) -> f64 {
        (self.written_bytes - earlier.written_bytes) as f64 / (self.at - earlier.at).as_secs_f64()
    }
}

impl WriteLoad {
    fn has_halved(&mut self, now: LogSample) -> bool {
        if now.at - self.window_start.at < self.window {
            return false;
        }
        let start = std::mem::replace(&mut self.window_start, now);
        now.bytes_per_s_since(start) < self.bytes_per_s / 2.0
    }
}

impl SnapshotBackoff {
    /// Returns the number of snapshots after which the member needed another.
    pub(super) fn wasted(&self) -> u32 {
        self.wasted
    }

    pub(super) fn cannot_keep_up(&self) -> bool {
        self.wasted >= WASTED_BEFORE_DELAY
    }

    /// Returns when the next snapshot is due at the latest, if one is delayed.
    pub(super) fn delayed_until(&self) -> Option<Instant> {
        match self.phase {
            BackoffPhase::Delayed { until, .. } => Some(until),
            BackoffPhase::Ready | BackoffPhase::Sent { .. } => None,
        }
    }

    /// Records that a part of the snapshot that ends at `last_index` was sent.
    pub(super) fn note_sent(&mut self, now: LogSample, last_index: u64, part_cost: Duration) {
        match &mut self.phase {
            BackoffPhase::Sent { cost, .. } => *cost += part_cost,
            BackoffPhase::Ready | BackoffPhase::Delayed { .. } => {
                self.phase = BackoffPhase::Sent { began: now, last_index, cost: part_cost };
            }
        }
    }

    /// Records that the member needs a new snapshot. Returns the delay, if one begins now.
    pub(super) fn note_needed(&mut self, now: LogSample, purged: u64) -> Option<Duration> {
        let BackoffPhase::Sent { began, last_index, cost } = self.phase else { return None };
        self.wasted += 1;
        let Some(earlier_delays) = self.wasted.checked_sub(WASTED_BEFORE_DELAY) else {
            self.phase = BackoffPhase::Ready;
            return None;
        };

        let delay = cost.max(DELAY_MIN).saturating_mul(GROWTH.saturating_pow(earlier_delays)).min(DELAY_MAX);
        let outrun_by = (purged > last_index).then(|| WriteLoad {
            bytes_per_s: now.bytes_per_s_since(began),
            window: (now.at - began.at).max(DELAY_MIN),
            window_start: now,
        });
        self.phase = BackoffPhase::Delayed { until: now.at + delay, outrun_by };
        Some(delay)
    }

    /// Ends the delay, or excuses the snapshot that the restart has interrupted, because the member may have been repaired.
    pub(super) fn note_restart(&mut self, at: Instant) {
        let is_trusted = self.restart_trusted_at.is_none_or(|last| at - last >= RESTART_TRUSTED_EVERY);

        if is_trusted && self.cannot_keep_up() {
            self.phase = BackoffPhase::Ready;
            self.restart_trusted_at = Some(at);
        }
    }

    /// Returns whether a new snapshot may be sent now.
    pub(super) fn is_due(&mut self, now: LogSample) -> bool {
        if let BackoffPhase::Delayed { until, outrun_by } = &mut self.phase
            && (now.at >= *until || outrun_by.as_mut().is_some_and(|load| load.has_halved(now)))
        {
            self.phase = BackoffPhase::Ready;
        }
        self.delayed_until().is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Leader {
        backoff: SnapshotBackoff,
        now: LogSample,
    }

    impl Leader {
        fn new() -> Leader {
            Leader {
                backoff: SnapshotBackoff::default(),
                now: LogSample { at: Instant::now(), written_bytes: 0 },
            }
        }

        fn write_for(&mut self, seconds: u64, bytes_per_s: u64) {
            self.now.at += Duration::from_secs(seconds);
            self.now.written_bytes += seconds * bytes_per_s;
        }

        /// Sends a snapshot up to entry 100. The member needs another after 10 s with 1,000 bytes per second.
        fn waste(&mut self, cost_s: u64, purged: u64) {
            self.backoff.note_sent(self.now, 100, Duration::from_secs(cost_s));
            self.write_for(10, 1000);
            self.backoff.note_needed(self.now, purged);
        }

        /// Returns the seconds until the next snapshot.
        fn wait(&mut self, bytes_per_s: u64) -> u64 {
            let mut seconds = 0;
            while !self.backoff.is_due(self.now) {
                self.write_for(1, bytes_per_s);
                assert_eq!(self.backoff.note_needed(self.now, 200), None, "asking again wastes nothing");
                seconds += 1;
            }
            seconds
        }
    }

    #[test]
    fn the_first_snapshot_is_not_delayed() {
        let mut leader = Leader::new();
        assert_eq!(leader.backoff.note_needed(leader.now, 200), None);
        assert_eq!(leader.wait(1000), 0);
    }

    #[test]
    fn the_delay_grows_up_to_its_limit() {
        let mut leader = Leader::new();
        let mut delays = Vec::new();
        for _ in 0..40 {
            leader.waste(1, 200);
            delays.push(leader.wait(1000));
        }

        assert_eq!(delays[..7], [0, 5, 15, 45, 135, 405, 900]);
        assert_eq!(delays[39], 900);
        assert_eq!(leader.backoff.wasted(), 40);
    }

    #[test]
    fn a_large_snapshot_is_followed_by_a_longer_delay() {
        let mut leader = Leader::new();
        leader.waste(200, 200);
        assert!(!leader.backoff.cannot_keep_up());
        leader.waste(200, 200);
        assert!(leader.backoff.cannot_keep_up());
        assert_eq!(leader.wait(1000), 200);
    }

    #[test]
    fn a_restart_ends_the_delay_but_a_crash_loop_does_not() {
        let mut leader = Leader::new();
        leader.waste(200, 100);

        let mut delays = Vec::new();
        for has_restarted in [false, true, true, true] {
            leader.waste(200, 100);
            if has_restarted {
                leader.backoff.note_restart(leader.now.at);
            }
            delays.push(leader.wait(1000));
        }
        assert_eq!(delays, [200, 0, 900, 0]);
    }

    #[test]
    fn a_snapshot_that_a_restart_interrupts_causes_no_delay() {
        let mut leader = Leader::new();
        leader.waste(200, 100);
        leader.waste(200, 100);
        leader.wait(1000);

        leader.backoff.note_sent(leader.now, 100, Duration::from_secs(200));
        leader.backoff.note_restart(leader.now.at);
        assert_eq!(leader.backoff.note_needed(leader.now, 100), None);
    }

    #[test]
    fn the_delay_ends_when_the_writes_that_caused_it_slow_down() {
        for (purged, bytes_per_s, expected_s) in
            [(200, 0, 10), (200, 499, 10), (200, 500, 200), (100, 0, 200)]
        {
            let mut leader = Leader::new();
            leader.waste(200, purged);
            leader.waste(200, purged);
            assert_eq!(leader.wait(bytes_per_s), expected_s, "purged up to {purged}, {bytes_per_s} B/s");
        }
    }
}
