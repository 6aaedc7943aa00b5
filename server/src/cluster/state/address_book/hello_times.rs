//! How long the hellos to one member take.
use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use crate::metrics::{DELAY_WINDOW, RecentDelays};

/// Number of round-trip samples kept. Using their minimum filters out load spikes.
const ROUND_TRIPS_KEPT: usize = 5;

#[derive(Debug, Default)]
pub(super) struct HelloTimes {
    /// The latest round trips, oldest first.
    round_trips: VecDeque<Duration>,
    /// How long the recent hellos to its present process have waited, including the unanswered ones.
    waits: RecentDelays,
    /// When that process was first heard, or reached again after an outage. Earlier hellos are not among the `waits`.
    waits_since: Option<Instant>,
    answered_at: Option<Instant>,
}

impl HelloTimes {
    /// Forgets the waits, and counts only hellos that are sent from `since` on.
    pub(super) fn restart(&mut self, since: Instant) {
        self.waits = RecentDelays::default();
        self.waits_since = Some(since);
    }

    /// An outage that is over says nothing about the link's speed. Its last requests time out only after the one that
    /// has ended it, which was sent at `asked_at`.
    pub(super) fn end_outage(&mut self, asked_at: Instant) {
        if self.waits_since.is_some_and(|since| since < asked_at) {
            self.restart(asked_at);
        }
    }

    pub(super) fn record_failure(&mut self, asked_at: Instant, now: Instant) {
        if self.counts(asked_at) {
            self.waits.record(now - asked_at, now);
        }
    }

    pub(super) fn record_answer(&mut self, asked_at: Instant, round_trip: Duration, now: Instant) {
        if self.counts(asked_at) {
            self.waits.record(round_trip, now);
            self.answered_at = Some(now);
        }
    }

    fn counts(&self, asked_at: Instant) -> bool {
        self.waits_since.is_some_and(|since| since <= asked_at)
    }

    pub(super) fn record_round_trip(&mut self, round_trip: Duration) {
        if self.round_trips.len() == ROUND_TRIPS_KEPT {
            self.round_trips.pop_front();
        }
        self.round_trips.push_back(round_trip);
    }

    /// Returns `None` until the member has answered once.
    pub(super) fn shortest_round_trip(&self) -> Option<Duration> {
        self.round_trips.iter().min().copied()
    }

    /// Returns `None` for a link that passes nothing: that is cut, not slow.
    pub(super) fn mean_wait_ms(&self, now: Instant) -> Option<u64> {
        let has_answered = self.answered_at.is_some_and(|at| now < at + DELAY_WINDOW);
        if has_answered { self.waits.mean_ms(now) } else { None }
    }

    pub(super) fn is_uneven(&self, now: Instant) -> bool {
        self.waits.is_uneven(now)
    }
}
