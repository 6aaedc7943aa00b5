//! How many bytes may be in flight: what has lately been committed in the target time.
//!
//! The rate is the committed bytes divided by the time in which anything was in flight. It includes the quorum's disks,
//! the network, and whatever else uses them. Both sums fade with age, so a window that is not used shrinks again.
use std::time::Duration;

use tokio::time::Instant;

/// The window holds this fraction of the request timeout. A small write waits for up to two windows: the one that is
/// being flushed, and the one that is flushed with it.
const TIMEOUT_DIVISOR: u32 = 24;
/// On a slow link or a busy disk, where even one small write takes long, the window holds up to this fraction.
const SLOW_TIMEOUT_DIVISOR: u32 = 8;
/// Batches a control plane's ordinary writes even if every flush takes longer than the target.
const BYTES_MIN: usize = 64 << 10;
/// A measurement loses a factor of e in weight during this time.
const FADE_TIME: Duration = Duration::from_secs(1);
/// Added to the measured time, so that a few quick commits open the window by steps.
const ASSUMED_TIME: Duration = Duration::from_millis(100);
/// While at most this much was committed lately, the time of a commit does not depend on the bytes.
const LIGHT_BYTES: f64 = 2.0 * BYTES_MIN as f64;
/// The time of such a commit counts at once if it is shorter, and with this weight if it is longer.
const SLOWER_DIVISOR: u32 = 8;

pub(super) struct CommitWindow {
    bytes_max: usize,
    request_timeout: Duration,
    /// The time that a commit takes without a queue.
    base_time: Duration,
    committed_bytes: f64,
    busy_s: f64,
    /// The time up to which the two sums are complete.
    updated_at: Instant,
    is_busy: bool,
}

impl CommitWindow {
    pub(super) fn new(bytes_max: usize, request_timeout: Duration, now: Instant) -> CommitWindow {
        CommitWindow {
            bytes_max,
            request_timeout,
            base_time: Duration::ZERO,
            committed_bytes: 0.0,
            busy_s: 0.0,
            updated_at: now,
            is_busy: false,
        }
    }

    pub(super) fn holds(&self, bytes: usize, now: Instant) -> bool {
        bytes <= BYTES_MIN || bytes <= self.bytes(now)
    }

    pub(super) fn bytes(&self, now: Instant) -> usize {
        let (committed_bytes, busy_s) = self.sums_at(now);
        let bytes_per_s = committed_bytes / (busy_s + ASSUMED_TIME.as_secs_f64());
        ((bytes_per_s * self.target().as_secs_f64()) as usize).min(self.bytes_max).max(BYTES_MIN)
    }

    fn target(&self) -> Duration {
        let target = self.base_time + self.request_timeout / TIMEOUT_DIVISOR;
        target.min(self.request_timeout / SLOW_TIMEOUT_DIVISOR)
    }

    pub(super) fn became_busy(&mut self, now: Instant) {
        self.update(now);
        self.is_busy = true;
    }

    pub(super) fn became_idle(&mut self, now: Instant) {
        self.update(now);
        self.is_busy = false;
    }

    /// Counts a write that was committed `took` after its admission.
    pub(super) fn note_commit(&mut self, bytes: usize, took: Duration, now: Instant) {
        self.update(now);
        self.committed_bytes += bytes as f64;

        if took < self.base_time {
            self.base_time = took;
        } else if self.committed_bytes <= LIGHT_BYTES {
            self.base_time += (took - self.base_time) / SLOWER_DIVISOR;
        }
    }

    fn update(&mut self, now: Instant) {
        if now > self.updated_at {
            (self.committed_bytes, self.busy_s) = self.sums_at(now);
            self.updated_at = now;
        }
    }

    fn sums_at(&self, now: Instant) -> (f64, f64) {
        let elapsed = now - self.updated_at;
        let weight = (-elapsed.div_duration_f64(FADE_TIME)).exp();
        let added_s = if self.is_busy { elapsed.as_secs_f64() } else { 0.0 };
        (self.committed_bytes * weight, self.busy_s * weight + added_s)
    }
}
