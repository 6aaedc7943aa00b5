//! Decides how far the log is purged, and which members lose their replication stream for that.
//!
//! While the log has room, it keeps every entry that a member lacks, or will lack once its snapshot is installed.
//! Otherwise a member would need one snapshot after another for as long as clients write. When the log needs room, the
//! members that lack its oldest entries are left behind, and get a snapshot later. Only a voter that the quorum needs can
//! hold the log beyond that, and no write could be committed without it anyway.
use std::collections::BTreeSet;

/// The state of the leader's log, as indexes of entries.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogBounds {
    pub(super) purged: u64,
    /// How far a purge must go to make room; `None` if the log has room.
    pub(super) for_room: Option<u64>,
    /// The last entry that the engine has flushed. No purge goes further.
    pub(super) durable: u64,
}

/// What the leader knows of another member, or of the witness.
#[derive(Clone, Copy, Debug)]
pub(super) struct Follower {
    pub(super) id: u64,
    pub(super) is_witness: bool,
    /// Whether it answers heartbeats.
    pub(super) responds: bool,
    /// The last entry that it has acknowledged.
    pub(super) matched: u64,
    /// The last entry that it will have once its snapshot is installed, or `matched`.
    pub(super) expected: u64,
}

/// A leader's view of its cluster. A member that does not lead has no followers.
#[derive(Clone, Debug)]
pub(super) struct Replication {
    pub(super) leader: u64,
    /// Two sets during joint consensus.
    pub(super) voters: Vec<BTreeSet<u64>>,
    pub(super) followers: Vec<Follower>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PurgePlan {
    pub(super) end: u64,
    /// The members whose streams must end, because openraft purges no entry that an open stream covers.
    pub(super) left_behind: Vec<u64>,
}

impl Replication {
    /// Returns whether the leader and the responding followers that `count` are a quorum.
    pub(super) fn has_quorum_of(&self, count: impl Fn(&Follower) -> bool) -> bool {
        let counted = self.followers.iter().filter(|follower| follower.responds && count(follower));
        let counted: BTreeSet<u64> = counted.map(|follower| follower.id).chain([self.leader]).collect();
        self.voters.iter().all(|set| 2 * set.intersection(&counted).count() > set.len())
    }

    /// Returns the last entry that a quorum of responding members has acknowledged.
    pub(super) fn matched_by_quorum(&self) -> u64 {
        let positions = self.followers.iter().map(|follower| follower.matched);
        positions
            .filter(|position| self.has_quorum_of(|follower| follower.matched >= *position))
            .max()
            .unwrap_or(0)
    }

    pub(super) fn is_voter(&self, id: u64) -> bool {
        self.voters.iter().any(|set| set.contains(&id))
    }

    pub(super) fn plan_purge(&self, log: LogBounds) -> PurgePlan {
        let required = log.for_room.map_or(0, |index| index.min(log.durable));
        let others_are_a_quorum = self.has_quorum_of(|follower| follower.matched >= required);
        let mut plan = PurgePlan { end: log.durable, left_behind: Vec::new() };

        for member in self.followers.iter().filter(|follower| !follower.is_witness) {
            let is_needed = !others_are_a_quorum && member.responds && self.is_voter(member.id);
            // A member that lacks purged entries needs a snapshot in any case.
            let oldest_kept = if is_needed { log.purged } else { log.purged.max(required) };

            if member.expected >= oldest_kept {
                plan.end = plan.end.min(member.expected);
            }
            if member.matched < required && !is_needed {
                plan.left_behind.push(member.id);
            }
        }

        debug_assert!(plan.end <= log.durable, "a restart needs the entries that the engine has not flushed");
        debug_assert!(
            self.has_quorum_of(|follower| !plan.left_behind.contains(&follower.id))
                || !self.has_quorum_of(|_| true),
            "a member that the quorum needs is left behind"
        );
        plan
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WITNESS: u64 = 9;

    fn at(id: u64, matched: u64) -> Follower {
        Follower { id, is_witness: id == WITNESS, responds: true, matched, expected: matched }
    }

    fn silent(id: u64, matched: u64) -> Follower {
        Follower { responds: false, ..at(id, matched) }
    }

    fn copying(id: u64, expected: u64) -> Follower {
        Follower { expected, ..at(id, 0) }
    }

    /// Member 1 leads. Its log is purged up to 10, and durable up to 90.
    #[track_caller]
    fn check(for_room: Option<u64>, voters: &[u64], followers: &[Follower], end: u64, left_behind: &[u64]) {
        let voters = vec![voters.iter().copied().collect()];
        let replication = Replication { leader: 1, voters, followers: followers.to_vec() };
        let plan = replication.plan_purge(LogBounds { purged: 10, for_room, durable: 90 });
        assert_eq!(plan, PurgePlan { end, left_behind: left_behind.to_vec() });
    }

    #[test]
    fn a_log_with_room_keeps_what_any_member_lacks() {
        check(None, &[1, 2, 3], &[at(2, 99), at(3, 95)], 90, &[]);
        check(None, &[1, 2, 3], &[at(2, 99), at(3, 20)], 20, &[]);
        check(None, &[1, 2, 3], &[at(2, 99), silent(3, 20)], 20, &[]);
        check(None, &[1, 2, 3], &[at(2, 99), copying(3, 20)], 20, &[]);
        check(None, &[1, 2, 3], &[at(2, 99), at(3, 5)], 90, &[]);
        check(None, &[1, 2, WITNESS], &[at(2, 99), silent(WITNESS, 20)], 90, &[]);
    }

    #[test]
    fn a_log_without_room_leaves_behind_only_those_who_lack_its_oldest_entries() {
        check(Some(30), &[1, 2, 3], &[at(2, 99), at(3, 29)], 90, &[3]);
        check(Some(30), &[1, 2, 3], &[at(2, 99), at(3, 30)], 30, &[]);
        check(Some(30), &[1, 2, 3], &[at(2, 99), at(3, 20), at(4, 60)], 60, &[3]);
        check(Some(30), &[1], &[at(2, 20)], 90, &[2]);
        check(Some(30), &[1, 2, WITNESS], &[at(2, 20), at(WITNESS, 99)], 90, &[2]);
        check(Some(95), &[1, 2, 3], &[at(2, 99), at(3, 92)], 90, &[]);
    }

    #[test]
    fn a_snapshot_holds_the_log_no_longer_than_a_stream() {
        check(Some(30), &[1, 2, 3], &[at(2, 99), copying(3, 20)], 90, &[3]);
        check(Some(30), &[1, 2, 3], &[at(2, 99), copying(3, 60)], 60, &[3]);
    }

    #[test]
    fn a_voter_that_the_quorum_needs_keeps_its_entries() {
        check(Some(30), &[1, 2, 3], &[silent(2, 99), at(3, 20)], 20, &[]);
        check(Some(30), &[1, 2, 3], &[silent(2, 99), copying(3, 20)], 20, &[]);
        check(Some(30), &[1, 2, WITNESS], &[at(2, 20), silent(WITNESS, 99)], 20, &[]);

        check(Some(30), &[1, 2, 3], &[silent(2, 99), at(3, 25), at(4, 20)], 25, &[4]);
        check(Some(30), &[1, 2, 3], &[silent(2, 99), silent(3, 20)], 90, &[3]);
    }
}
