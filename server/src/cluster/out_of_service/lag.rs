//! Notices that the quorum has left this follower behind.
//!
//! A request through a follower waits until that has applied what was committed before. So all requests fail once it lags
//! by a request timeout. A shorter lag only slows them down, and the clients may have no other member.
use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

pub(super) struct Lag {
    request_timeout: Duration,
    /// The commit indexes that are not applied yet, oldest first.
    unapplied: VecDeque<Commit>,
    /// An entry that takes long to apply delays all members, so a lag only counts while the leader is ahead.
    leader_ahead_since: Option<Instant>,
    is_left_behind: bool,
}

struct Commit {
    index: u64,
    known_since: Instant,
}

impl Lag {
    pub(super) fn new(request_timeout: Duration) -> Lag {
        Lag { request_timeout, unapplied: VecDeque::new(), leader_ahead_since: None, is_left_behind: false }
    }

    /// Returns whether the lag has reached the request timeout, and has not been halved since.
    pub(super) fn is_left_behind(&self) -> bool {
        self.is_left_behind
    }

    pub(super) fn note_progress(&mut self, committed: u64, applied: u64, now: Instant) {
        self.unapplied.push_back(Commit { index: committed, known_since: now });
        self.unapplied.retain(|commit| commit.index > applied);
        while self.unapplied.get(1).is_some_and(|next| now - next.known_since >= self.request_timeout) {
            self.unapplied.pop_front();
        }

        let half_timeout = self.request_timeout / 2;
        if self.duration(now) < half_timeout {
            self.leader_ahead_since = None;
            self.is_left_behind = false;
        } else if self.duration(now) >= self.request_timeout {
            self.is_left_behind = self.leader_ahead_since.is_some_and(|since| now - since >= half_timeout);
        }
    }

    /// Returns whether the lag is long enough to ask what the leader has applied.
    pub(super) fn needs_leader_progress(&self, now: Instant) -> bool {
        self.leader_ahead_since.is_none() && self.duration(now) >= self.request_timeout / 2
    }

    pub(super) fn note_leader_progress(&mut self, applied: u64, now: Instant) {
        if self.unapplied.front().is_some_and(|oldest| oldest.index <= applied) {
            self.leader_ahead_since = Some(now);
        }
    }

    fn duration(&self, now: Instant) -> Duration {
        self.unapplied.front().map_or(Duration::ZERO, |oldest| now - oldest.known_since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds in which the follower counts as left behind. Entry N is committed in second N.
    fn left_behind(follower_applied: fn(u64) -> u64, leader_applied: fn(u64) -> u64) -> Vec<u64> {
        let start = Instant::now();
        let mut lag = Lag::new(Duration::from_secs(8));
        let mut seconds = Vec::new();

        for second in 0..60 {
            let now = start + Duration::from_secs(second);
            lag.note_progress(second, follower_applied(second), now);
            if lag.needs_leader_progress(now) {
                lag.note_leader_progress(leader_applied(second), now);
            }

            assert!(lag.unapplied.len() <= 9, "the history is bounded");
            if lag.is_left_behind() {
                seconds.push(second);
            }
        }
        seconds
    }

    #[test]
    fn a_follower_is_left_behind_from_a_timeout_of_lag_until_it_has_halved_that() {
        let follower = |second| match second {
            ..30 => 0,
            30..40 => second - 6,
            _ => second - 3,
        };
        assert_eq!(left_behind(follower, |second| second), Vec::from_iter(9..40));
    }

    #[test]
    fn a_follower_whose_requests_still_succeed_stays_in_service() {
        assert!(left_behind(|second| second.saturating_sub(7), |second| second).is_empty());
    }

    #[test]
    fn an_entry_that_delays_the_leader_too_leaves_nobody_behind() {
        let follower = |second| if second < 33 { 0 } else { second };
        let leader = |second| if second < 30 { 0 } else { second };
        assert!(left_behind(follower, leader).is_empty());
    }
}
