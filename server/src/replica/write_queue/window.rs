//! How many bytes may be in flight.
//!
//! A commit takes a fixed time F, for a flush and a round trip, plus its bytes divided by a rate R. Both include the
//! quorum's disks, the network, and whatever else uses them. A queued write waits for the batch before its own, so with W
//! bytes in flight it takes 2F + W/R. The window aims at a latency of 3F + T, where T is a fraction of the request
//! timeout. That is W = R(F + T): the bytes get at least a third of the disk's time, however slow a flush is. With a short
//! flush, T is longer, so that the latency is not below a least target.
//!
//! If W bytes were in flight together, and the slowest of them took L, the rate is at least W/(L − F). The next window is
//! what that rate moves in 2F + T:
//! ```text
//!   W' = W · (2F + T) / (F + W/R)
//! ```
//! **This converges from any start.** W' rises with W, and equals W only at R(F + T), so the window never crosses that
//! size. The distance between 1/W and 1/(R(F + T)) shrinks by F/(2F + T), so it more than halves in each round. F is not
//! an effect of the window: see [`FixedTime`].
//!
//! A rate that was measured during a flush of this member's engine ends with that flush.
use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::fixed_time::FixedTime;

/// T is at least this fraction of the request timeout.
const ALLOWANCE_DIVISOR: u32 = 30;
/// The target is at least this fraction. While the engine flushes, a write waits for up to four of its requests. On a slow
/// card, they alone would exceed a shorter target, and close the window.
const TARGET_MIN_DIVISOR: u32 = 12;
/// Half a second on a link of 32 kB/s. What each lane is guaranteed still batches a control plane's ordinary writes.
const BYTES_MIN: usize = 16 << 10;
/// The rate without a measurement: that of the lowest speed class of SD cards.
const ASSUMED_BYTES_PER_S: f64 = 2e6;
/// A rate that no commit has confirmed for this long is forgotten.
const RATE_LIFETIME: Duration = Duration::from_secs(10);
/// The most that the window grows in a round. L − F is mostly noise while it is small.
const GROWTH_MAX: u32 = 4;

/// What is known of a write at its commit. Each size includes the write itself.
#[derive(Clone, Copy)]
pub(super) struct Commit {
    pub(super) admitted_at: Instant,
    /// The time from its admission to its commit.
    pub(super) took: Duration,
    /// What was in flight at its admission. All of that is committed now.
    pub(super) bytes_ahead: usize,
    /// What is in flight now.
    pub(super) in_flight_bytes: usize,
    /// All that was in flight at any time in between.
    pub(super) overlapping_bytes: u64,
}

pub(super) struct CommitWindow {
    bytes_max: usize,
    /// The least T of the module documentation.
    allowance: Duration,
    target_min: Duration,
    fixed: FixedTime,
    rate: Option<MeasuredRate>,
    engine: Engine,
    /// The recent commits that took longer than all later ones, oldest first.
    slowest: VecDeque<PastCommit>,
    round: Round,
}

/// Whether the storage engine takes a share of the disk.
#[derive(Clone, Copy)]
enum Engine {
    Idle { since: Instant },
    Flushing { bytes_per_s_before: Option<f64> },
}

/// The writes that were in flight at one commit. The first commit of a later write begins the next round.
struct Round {
    begun_at: Instant,
    bytes: usize,
}

#[derive(Clone, Copy)]
struct MeasuredRate {
    bytes_per_s: f64,
    confirmed_at: Instant,
}

struct PastCommit {
    at: Instant,
    took: Duration,
}

impl CommitWindow {
    pub(super) fn new(bytes_max: usize, request_timeout: Duration, now: Instant) -> CommitWindow {
        CommitWindow {
            bytes_max,
            allowance: request_timeout / ALLOWANCE_DIVISOR,
            target_min: request_timeout / TARGET_MIN_DIVISOR,
            // This keeps the target latency at about half of the timeout.
            fixed: FixedTime::new(request_timeout / 6, now),
            rate: None,
            engine: Engine::Idle { since: now },
            slowest: VecDeque::new(),
            round: Round { begun_at: now, bytes: 0 },
        }
    }

    /// Returns whether large writes must wait while the fixed time is measured.
    pub(super) fn is_probing(&self, now: Instant) -> bool {
        self.fixed.is_probing(now)
    }

    pub(super) fn holds(&self, bytes: usize, now: Instant) -> bool {
        bytes <= BYTES_MIN || bytes <= self.bytes(now)
    }

    pub(super) fn bytes(&self, now: Instant) -> usize {
        if self.is_probing(now) {
            return BYTES_MIN;
        }
        let bytes = self.bytes_per_s(now) * self.time_for_bytes().as_secs_f64();
        (bytes as usize).min(self.bytes_max).max(BYTES_MIN)
    }

    fn bytes_per_s(&self, now: Instant) -> f64 {
        self.measured_bytes_per_s(now).unwrap_or_else(|| {
            // A guess may be far too high, so the least target does not enlarge its window.
            let time = 2 * self.fixed.get() + self.allowance;
            ASSUMED_BYTES_PER_S * time.div_duration_f64(self.time_for_bytes())
        })
    }

    fn measured_bytes_per_s(&self, now: Instant) -> Option<f64> {
        let rate = self.rate.filter(|rate| now - rate.confirmed_at <= RATE_LIFETIME)?;
        Some(rate.bytes_per_s)
    }

    fn time_for_bytes(&self) -> Duration {
        self.target() - self.fixed.get()
    }

    fn target(&self) -> Duration {
        (3 * self.fixed.get() + self.allowance).max(self.target_min)
    }

    pub(super) fn is_engine_flushing(&self) -> bool {
        matches!(self.engine, Engine::Flushing { .. })
    }

    pub(super) fn note_engine(&mut self, is_flushing: bool, now: Instant) {
        match self.engine {
            Engine::Idle { .. } if is_flushing => {
                self.engine = Engine::Flushing { bytes_per_s_before: self.measured_bytes_per_s(now) };
            }
            Engine::Flushing { bytes_per_s_before } if !is_flushing => {
                self.engine = Engine::Idle { since: now };
                if let Some(before) = bytes_per_s_before {
                    let bytes_per_s = before.max(self.measured_bytes_per_s(now).unwrap_or(0.0));
                    self.rate = Some(MeasuredRate { bytes_per_s, confirmed_at: now });
                }
            }
            Engine::Idle { .. } | Engine::Flushing { .. } => {}
        }
    }

    pub(super) fn note_commit(&mut self, commit: Commit, now: Instant) {
        if commit.admitted_at >= self.round.begun_at {
            self.round = Round { begun_at: now, bytes: commit.in_flight_bytes };
        }

        // Later writes may have shared its batch, and earlier ones of that batch have already left.
        let batch_bytes = commit.bytes_ahead.max(commit.in_flight_bytes).max(self.round.bytes);
        self.fixed.note_commit(commit, batch_bytes, self.target(), now);

        // So few bytes say nothing about the rate. Nor does a write that has waited for a flush which is over.
        let is_outdated = matches!(self.engine, Engine::Idle { since } if commit.admitted_at < since);
        if commit.bytes_ahead > BYTES_MIN && !is_outdated {
            self.update_rate(commit, batch_bytes, now);
        }
    }

    fn update_rate(&mut self, commit: Commit, batch_bytes: usize, now: Instant) {
        let slowest = self.slowest_up_to(commit, now);
        let known = self.bytes_per_s(now);

        let bytes_per_s = if commit.took > self.target() {
            known.min(self.rate_of(batch_bytes, commit.took))
        } else {
            let proven = self.rate_of(commit.bytes_ahead, slowest);
            if proven < known / 2.0 {
                return;
            }
            known.max(proven)
        };
        self.rate = Some(MeasuredRate { bytes_per_s, confirmed_at: now });
    }

    fn rate_of(&self, bytes: usize, took: Duration) -> f64 {
        let time = took.saturating_sub(self.fixed.get()).max(self.time_for_bytes() / GROWTH_MAX);
        bytes as f64 / time.as_secs_f64()
    }

    /// Returns the longest latency among a write and those ahead of it. Its own would overstate the rate if it was admitted
    /// just before the end of a large batch.
    fn slowest_up_to(&mut self, commit: Commit, now: Instant) -> Duration {
        while self.slowest.front().is_some_and(|past| past.at < commit.admitted_at) {
            self.slowest.pop_front();
        }
        while self.slowest.back().is_some_and(|past| past.took <= commit.took) {
            self.slowest.pop_back();
        }

        self.slowest.push_back(PastCommit { at: now, took: commit.took });
        self.slowest[0].took
    }
}
