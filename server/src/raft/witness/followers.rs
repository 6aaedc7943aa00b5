//! Decides from the followers' progress whether a leader needs the witness's promise.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// What a leader needs from the witness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PromiseNeed {
    /// The members that keep up are no quorum.
    Take,
    /// A member is catching up, or is slow.
    Unchanged,
    /// The members that have caught up are a quorum.
    Release,
}

/// What the leader has seen of one follower since the last observation.
#[derive(Clone, Copy, Debug)]
pub(super) struct FollowerSample {
    pub(super) has_answered: bool,
    /// The number of entries that it has flushed.
    pub(super) matched: u64,
}

/// The followers of one leader in one term.
pub(super) struct Followers {
    election: Duration,
    all: BTreeMap<u64, FollowerLag>,
}

struct FollowerLag {
    silence: Duration,
    /// The length that the leader's log had `goal_age` ago.
    goal: u64,
    goal_age: Duration,
    /// The time that the follower took for its last goal.
    took: Option<Duration>,
}

impl Followers {
    pub(super) fn new(election: Duration) -> Followers {
        Followers { election, all: BTreeMap::new() }
    }

    /// Records a sample taken `step` after the previous one, when the leader's log has `length` entries. A follower must
    /// first answer within `grace`: a leader that the witness has elected has already waited an election timeout.
    pub(super) fn observe(
        &mut self,
        id: u64,
        sample: FollowerSample,
        length: u64,
        step: Duration,
        grace: Duration,
    ) {
        let silence = self.election.saturating_sub(grace);
        let new = FollowerLag { silence, goal: length, goal_age: Duration::ZERO, took: None };
        let lag = self.all.entry(id).or_insert(new);
        lag.silence = if sample.has_answered { Duration::ZERO } else { lag.silence + step };
        lag.goal_age += step;
        if sample.matched >= lag.goal {
            lag.goal = length;
            lag.took = Some(std::mem::take(&mut lag.goal_age));
        }
    }

    /// `voters` may include the witness. `stopping` counts as missing.
    pub(super) fn need(&self, leader: u64, voters: &[BTreeSet<u64>], stopping: Option<u64>) -> PromiseNeed {
        let is_present = |lag: &FollowerLag| lag.silence < self.election && lag.goal_age < self.election * 2;
        let has_caught_up = |lag: &FollowerLag| {
            is_present(lag) && lag.took.is_some_and(|took| took.max(lag.goal_age) < self.election)
        };
        let is_quorum = |counts: &dyn Fn(&FollowerLag) -> bool| {
            let counts =
                |id: &&u64| **id == leader || Some(**id) != stopping && self.all.get(id).is_some_and(counts);
            voters.iter().all(|set| 2 * set.iter().filter(counts).count() > set.len())
        };

        if !is_quorum(&is_present) {
            PromiseNeed::Take
        } else if is_quorum(&has_caught_up) {
            PromiseNeed::Release
        } else {
            PromiseNeed::Unchanged
        }
    }
}

#[cfg(test)]
mod tests {
    use super::PromiseNeed::{Release, Take, Unchanged};
    use super::*;

    /// Runs of 100 ms samples: how many, whether the follower answers, its entries, and those of the leader.
    type Samples<'a> = &'a [(u32, bool, u64, u64)];

    /// Member 1 leads, 2 follows, and 9 is the witness.
    fn need(samples: Samples<'_>, voters: &[&[u64]], stopping: Option<u64>) -> PromiseNeed {
        let mut followers = Followers::new(Duration::from_secs(1));
        let step = Duration::from_millis(100);
        for &(count, has_answered, matched, length) in samples {
            (0..count).for_each(|_| {
                followers.observe(2, FollowerSample { has_answered, matched }, length, step, step * 3)
            });
        }

        followers.need(
            1,
            &voters.iter().map(|set| set.iter().copied().collect()).collect::<Vec<_>>(),
            stopping,
        )
    }

    #[test]
    fn the_promise_is_held_from_a_failure_until_the_follower_has_caught_up() {
        let well = (5, true, 10, 10);
        let gone = (30, false, 10, 50);
        let cases: [(_, Samples<'_>, _); 9] = [
            ("both run", &[well], Release),
            ("a short silence", &[well, (9, false, 10, 10)], Release),
            ("an election timeout of silence", &[well, (10, false, 10, 10)], Take),
            ("a new leader, at first", &[(2, false, 0, 10)], Unchanged),
            ("a new leader, after its grace period", &[(3, false, 0, 10)], Take),
            ("a slow disk", &[well, (15, true, 10, 11)], Unchanged),
            ("a stalled disk", &[well, (21, true, 10, 11)], Take),
            ("catching up", &[well, gone, (1, true, 50, 90)], Unchanged),
            ("caught up", &[well, gone, (1, true, 50, 90), (1, true, 90, 91)], Release),
        ];

        for (case, samples, expected) in cases {
            assert_eq!(need(samples, &[&[1, 2, 9]], None), expected, "{case}");
        }

        assert_eq!(need(&[well], &[&[1, 2, 9]], Some(2)), Take, "it is about to stop");
        assert_eq!(need(&[gone], &[&[1, 2, 9], &[1]], None), Take, "it is being removed");
        assert_eq!(need(&[gone], &[&[1]], None), Release, "it has been removed");
    }
}
