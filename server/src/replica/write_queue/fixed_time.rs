//! Measures the part of a commit's time that does not depend on its bytes.
use std::time::Duration;

use tokio::time::Instant;

use super::window::{ASSUMED_BYTES_PER_S, Commit};

/// A commit is light if it overlapped with at most this much: two of the smallest windows, and some small writes.
const LIGHT_BYTES: u64 = 160 << 10;
/// The same for the end of a probe, where several lanes may each have one large write in flight.
const PROBE_BYTES: u64 = 1 << 20;
/// A probe begins when no commit was light for this many target latencies.
const PROBE_AFTER: u32 = 20;

/// The latency of the quickest recent commit.
///
/// It falls with any commit, but rises only with a light one, so a full window cannot raise it and thereby grow. A load
/// without light commits would keep a wrong value for ever, so a probe then closes the window until there is one.
pub(super) struct FixedTime {
    time: Duration,
    time_max: Duration,
    measured_at: Instant,
    /// The quickest commit from the last measurement on. So a single stall raises nothing.
    quickest: Duration,
    load: Load,
}

#[derive(Clone, Copy)]
enum Load {
    Light,
    HeavySince(Instant),
    ProbingSince(Instant),
}

impl FixedTime {
    pub(super) fn new(time_max: Duration, now: Instant) -> FixedTime {
        FixedTime {
            time: Duration::ZERO,
            time_max,
            measured_at: now,
            quickest: Duration::ZERO,
            load: Load::Light,
        }
    }

    pub(super) fn get(&self) -> Duration {
        self.time
    }

    pub(super) fn is_probing(&self) -> bool {
        matches!(self.load, Load::ProbingSince(_))
    }

    /// `target` is the time in which a full window is committed.
    pub(super) fn note_commit(&mut self, commit: Commit, target: Duration, now: Instant) {
        self.time = self.time.min(commit.took);
        self.quickest = self.quickest.min(commit.took);

        match self.load {
            _ if commit.overlapping_bytes <= LIGHT_BYTES => self.measure(commit, now),
            Load::Light => self.load = Load::HeavySince(now),
            Load::HeavySince(since) if now - since > PROBE_AFTER * target => {
                self.load = Load::ProbingSince(now)
            }
            Load::ProbingSince(since) if commit.admitted_at > since + target => {
                if commit.overlapping_bytes <= PROBE_BYTES {
                    self.measure(commit, now);
                }
                self.load = Load::HeavySince(now);
            }
            Load::HeavySince(_) | Load::ProbingSince(_) => {}
        }
    }

    fn measure(&mut self, commit: Commit, now: Instant) {
        self.load = Load::Light;

        // The writes of one batch are one measurement.
        if commit.admitted_at >= self.measured_at {
            let bytes = commit.overlapping_bytes.min(LIGHT_BYTES);
            let time_of_bytes = Duration::from_micros(bytes * 1_000_000 / ASSUMED_BYTES_PER_S as u64);
            self.time = self.quickest.saturating_sub(time_of_bytes).clamp(self.time, self.time_max);
            self.quickest = commit.took;
            self.measured_at = now;
        }
    }
}
