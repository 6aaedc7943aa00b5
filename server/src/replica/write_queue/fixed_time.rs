//! Measures the part of a commit's time that does not depend on its bytes.
use std::time::Duration;

use tokio::time::Instant;

use super::window::Commit;

/// A commit is light if it overlapped with at most this much, which takes little time even on a slow link.
pub(super) const LIGHT_BYTES: usize = 16 << 10;
/// The time between two probes under a lasting load.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);
/// With so little in flight, the window has closed. The first probe of a load then costs little, and does not wait.
const CLOSED_BYTES: usize = 256 << 10;
/// A probe lasts for at most this many rounds: one to empty the window, and two for a small write.
const PROBE_ROUNDS: u32 = 3;

/// The latency of the quickest recent commit.
///
/// It falls with any commit, but rises only with a light one, so a full window cannot raise it and thereby grow. A load
/// without light commits would keep a wrong value for ever, so a probe then holds large writes back until a small one
/// was committed alone. A large write cannot replace that, because it takes as long with a slow flush as with a low rate.
pub(super) struct FixedTime {
    time: Duration,
    time_max: Duration,
    measured_at: Instant,
    /// The quickest commit from the last measurement on. So a single stall raises nothing.
    quickest: Duration,
    /// The first commit after the last one that has measured or confirmed the time.
    unconfirmed_since: Option<Instant>,
    /// The end of the latest probe.
    probe_end: Option<Instant>,
}

impl FixedTime {
    pub(super) fn new(time_max: Duration, now: Instant) -> FixedTime {
        FixedTime {
            time: Duration::ZERO,
            time_max,
            measured_at: now,
            quickest: Duration::ZERO,
            unconfirmed_since: None,
            probe_end: None,
        }
    }

    pub(super) fn get(&self) -> Duration {
        self.time
    }

    pub(super) fn is_probing(&self, now: Instant) -> bool {
        self.probe_end.is_some_and(|end| now < end)
    }

    /// `target` is the time in which a full window is committed.
    pub(super) fn note_commit(&mut self, commit: Commit, batch_bytes: usize, target: Duration, now: Instant) {
        self.time = self.time.min(commit.took);
        self.quickest = self.quickest.min(commit.took);
        if commit.overlapping_bytes <= LIGHT_BYTES as u64 {
            return self.measure(commit, now);
        }

        // The fixed time is at most that of this commit, so a probe could not even double it.
        if commit.took < 2 * self.time {
            self.unconfirmed_since = None;
            return;
        }

        // While commits are much quicker than the target, the window holds nothing back, and needs no probe.
        let unconfirmed_for = now - *self.unconfirmed_since.get_or_insert(now);
        let is_outdated = unconfirmed_for > PROBE_INTERVAL && commit.took > target * 3 / 4;
        let has_closed = unconfirmed_for > target && commit.took > target && batch_bytes <= CLOSED_BYTES;
        if (is_outdated || has_closed) && self.probe_end.is_none_or(|end| now - end > PROBE_INTERVAL) {
            self.quickest = commit.took;
            self.probe_end = Some(now + PROBE_ROUNDS * commit.took.min(self.time_max));
        }
    }

    fn measure(&mut self, commit: Commit, now: Instant) {
        self.unconfirmed_since = None;
        self.probe_end = self.probe_end.map(|end| end.min(now));

        // The writes of one batch are one measurement.
        if commit.admitted_at >= self.measured_at {
            self.time = self.quickest.min(self.time_max);
            self.quickest = commit.took;
            self.measured_at = now;
        }
    }
}
