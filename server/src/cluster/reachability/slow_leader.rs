//! Decides when a leader that the ranking finds slow transfers its leadership.
//!
//! **Why leadership cannot oscillate.** The ranking asks for a threefold gain, so a cause that stays with one member moves
//! the leadership once. But a leader's own traffic slows its links, and that cause moves with the leadership. The ranking
//! discounts heavy traffic; on narrow links, light traffic does the same, and only a transfer can tell. So a former leader
//! checks whether it is still slow as a follower. If not, it reports its transfer as *unexplained* for ten minutes. After
//! one such transfer, the next needs a leader that has been fast for a while, which a steady cause does not allow. After
//! two, it also needs a [`SlownessCause`] that the leader has measured on its own machine. Otherwise a few faults that ended soon
//! would let the next sick leader stay.
use std::time::Duration;

use tokio::time::Instant;

/// How long a gain must last. A single hiccup leaves the means of the delays sooner.
const LASTING: Duration = Duration::from_secs(10);
/// Time counts this many times for [`LeaderSpeed::Urgent`].
const URGENCY: u32 = 4;
/// A leader that has been without a fault for this long has not inherited its next one.
const FAST_FOR: Duration = Duration::from_secs(20);
/// How long an unexplained transfer counts.
pub(super) const UNEXPLAINED_FOR: Duration = Duration::from_secs(600);

/// How a leader compares with the other voters at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaderSpeed {
    Fast,
    Slow,
    /// It is slow at this very moment, not only on average: writes are queuing, or it is losing packets.
    Urgent,
}

/// What a slow leader knows about the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SlownessCause {
    /// It loses packets, or waits for a CPU.
    Measured,
    /// Its round trips are long, which its own traffic may explain.
    Unknown,
}

/// The unexplained transfers of the last ten minutes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Unexplained {
    pub(super) by_others: usize,
    pub(super) by_this_member: bool,
}

/// The evidence against a leader in one term.
pub(super) struct SlowLeader {
    /// For how long it has been slow. Losses come and go, so a fast moment only takes back half of its length.
    slow_for: Duration,
    fast_since: Instant,
    has_been_fast: bool,
}

impl SlowLeader {
    pub(super) fn new(now: Instant) -> SlowLeader {
        SlowLeader { slow_for: Duration::ZERO, fast_since: now, has_been_fast: false }
    }

    /// Records the pace of the last `step`.
    pub(super) fn record(&mut self, pace: LeaderSpeed, step: Duration, now: Instant) {
        self.slow_for = match pace {
            LeaderSpeed::Fast => self.slow_for.saturating_sub(step / 2),
            LeaderSpeed::Slow => (self.slow_for + step).min(LASTING),
            LeaderSpeed::Urgent => (self.slow_for + step * URGENCY).min(LASTING),
        };

        if pace != LeaderSpeed::Fast {
            self.fast_since = now;
        }
        self.has_been_fast |= now >= self.fast_since + FAST_FOR;
    }

    pub(super) fn has_lasted(&self) -> bool {
        self.slow_for >= LASTING
    }

    /// Returns whether a transfer could not be part of an oscillation.
    pub(super) fn may_transfer(&self, unexplained: Unexplained, cause: SlownessCause) -> bool {
        let is_second = unexplained.by_others == 1 && !unexplained.by_this_member;
        unexplained.by_others == 0 || self.has_been_fast && (is_second || cause == SlownessCause::Measured)
    }
}

#[cfg(test)]
mod tests {
    use super::LeaderSpeed::{Fast, Slow, Urgent};
    use super::*;

    /// Records runs of seconds. Returns the leader, and the first second at which its slowness had lasted.
    fn after(runs: &[(LeaderSpeed, u32)]) -> (SlowLeader, Option<u32>) {
        let second = Duration::from_secs(1);
        let begun = Instant::now();
        let mut leader = SlowLeader::new(begun);
        let mut lasted_at = None;

        let paces = runs.iter().flat_map(|(pace, seconds)| (0..*seconds).map(move |_| *pace));
        for (number, pace) in (1..).zip(paces) {
            leader.record(pace, second, begun + second * number);
            lasted_at = lasted_at.or(leader.has_lasted().then_some(number));
        }
        (leader, lasted_at)
    }

    #[test]
    fn only_a_lasting_gain_counts() {
        let cases: [(_, &[_], _); 5] = [
            ("a steady fault", &[(Slow, 60)], Some(10)),
            ("writes queue", &[(Urgent, 60)], Some(3)),
            ("losses come and go", &[(Slow, 6), (Fast, 2), (Slow, 6)], Some(13)),
            ("a hiccup", &[(Slow, 8), (Fast, 60)], None),
            ("hiccups now and then", &[(Slow, 8), (Fast, 16), (Slow, 8)], None),
        ];
        for (case, runs, expected) in cases {
            assert_eq!(after(runs).1, expected, "{case}");
        }
    }

    #[test]
    fn slowness_that_follows_the_leadership_stops_the_transfers() {
        let inherited = after(&[(Fast, 5), (Slow, 600)]).0;
        let new = after(&[(Fast, 20), (Slow, 10)]).0;
        for (by_others, by_this_member, cause, expected) in [
            (0, false, SlownessCause::Unknown, [true, true]),
            (0, true, SlownessCause::Unknown, [true, true]),
            (1, false, SlownessCause::Unknown, [false, true]),
            (1, true, SlownessCause::Unknown, [false, false]),
            (2, false, SlownessCause::Unknown, [false, false]),
            (2, true, SlownessCause::Measured, [false, true]),
        ] {
            let unexplained = Unexplained { by_others, by_this_member };
            assert_eq!(
                [&inherited, &new].map(|it| it.may_transfer(unexplained, cause)),
                expected,
                "{unexplained:?}, {cause:?}"
            );
        }
    }
}
