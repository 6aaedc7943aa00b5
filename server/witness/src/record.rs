//! What the witness remembers about one cluster, and the rules by which that changes.
//!
//! To Raft, the witness is a voter that is usually unreachable. While a leader holds the *promise*, a stand-in inside
//! that leader acknowledges entries for the witness, so the witness's log is, in effect, the leader's flushed log. Raft
//! is safe if a voter never votes for a candidate that lacks a committed entry which the voter has acknowledged:
//!
//! - While the promise is out, only two kinds of candidates are known to have those entries: the holder, and one whose
//!   log ends in a later term, because the leader of that term had them.
//! - A release raises the *floor* to cover them, and every candidate must reach the floor.
//! - Promises and releases are ordered by term and counter, so a delayed release cannot cancel a newer promise.
//!
//! No rule depends on a clock.
use serde::{Deserialize, Serialize};

use crate::protocol::{Denial, Reply, WitnessAction};

/// A Raft log id. Positions are ordered by term first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogPosition {
    /// The term of the entry.
    pub term: u64,
    /// The index of the entry.
    pub index: u64,
}

/// The permission for one leader to commit entries without the other member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promise {
    /// The leader's term.
    pub term: u64,
    /// The leader's member id.
    pub holder: u64,
    /// When this member took the promise, in Unix time by its own clock. Only used in messages.
    pub since_s: u64,
}

/// The witness's state for one cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WitnessRecord {
    /// The number of changes so far. A member that has seen a higher one proves that the record was rolled back.
    pub generation: u64,
    /// The highest term in which the witness has voted, promised or released.
    pub term: u64,
    /// The candidate or leader of that term.
    pub voted_for: u64,
    /// The counter of the last promise or release in that term.
    pub counter: u64,
    /// A candidate's log must reach this position.
    pub floor: LogPosition,
    /// The promise, while it is out.
    pub promise: Option<Promise>,
    /// Whether the record is known to be a stale copy. It is then never used again.
    pub is_stale: bool,
}

impl WitnessRecord {
    /// Returns whether a candidate whose log ends at `last` has every entry that was committed with the witness's help.
    pub fn accepts(&self, candidate: u64, last: LogPosition) -> bool {
        let is_excluded = |promise: Promise| promise.holder != candidate && last.term <= promise.term;
        last >= self.floor && !self.promise.is_some_and(is_excluded)
    }

    /// Returns the record after a request, and the response. A changed record must be durable before the response is
    /// sent. `seen` is the highest generation that the sender knows.
    pub fn after(self, seen: u64, action: WitnessAction) -> (WitnessRecord, Result<Reply, Denial>) {
        if self.is_stale || seen > self.generation {
            return (WitnessRecord { is_stale: true, ..self }, Err(Denial::Stale));
        }
        let changed = self.changed_by(action);
        let record = match changed {
            Some(new) if new != self => WitnessRecord { generation: self.generation + 1, ..new },
            _ => self,
        };
        (record, Ok(Reply { granted: changed.is_some(), record }))
    }

    /// Returns `None` if the action is refused.
    fn changed_by(self, action: WitnessAction) -> Option<WitnessRecord> {
        match action {
            WitnessAction::Admit { .. } | WitnessAction::Read | WitnessAction::Forget => Some(self),
            WitnessAction::Vote { term, candidate, last, is_pre_vote } => {
                let is_free = term > self.term || term == self.term && candidate == self.voted_for;
                if !is_free || !self.accepts(candidate, last) {
                    None
                } else if is_pre_vote || term == self.term {
                    Some(self)
                } else {
                    // The promise stays, because the holder may fail again before it takes a new one.
                    Some(WitnessRecord { term, voted_for: candidate, counter: 0, ..self })
                }
            }
            WitnessAction::Promise { term, leader, counter, floor, now_s } => {
                let held = self.promise.filter(|promise| promise.holder == leader);
                let since_s = held.map_or(now_s, |promise| promise.since_s);
                let promise = Some(Promise { term, holder: leader, since_s });
                // The floor refuses the holder itself, should it return with a copy of its disk from before the promise.
                let floor = self.floor.max(floor);
                Some(WitnessRecord { promise, floor, ..self.ordered_after(term, leader, counter)? })
            }
            WitnessAction::Release { term, leader, counter, floor } => {
                let floor = self.floor.max(floor);
                Some(WitnessRecord { promise: None, floor, ..self.ordered_after(term, leader, counter)? })
            }
        }
    }

    /// Advances the term and the counter; `None` if a later request has already done so.
    fn ordered_after(self, term: u64, leader: u64, counter: u64) -> Option<WitnessRecord> {
        let is_newest = (term, counter) >= (self.term, self.counter);
        is_newest.then_some(WitnessRecord { term, voted_for: leader, counter, ..self })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: u64 = 1;
    const B: u64 = 2;

    fn at(term: u64, index: u64) -> LogPosition {
        LogPosition { term, index }
    }

    fn vote(term: u64, candidate: u64, last: LogPosition) -> WitnessAction {
        WitnessAction::Vote { term, candidate, last, is_pre_vote: false }
    }

    fn promise(term: u64, leader: u64, counter: u64) -> WitnessAction {
        WitnessAction::Promise { term, leader, counter, floor: at(term, 10), now_s: 100 * term }
    }

    fn release(term: u64, leader: u64, counter: u64) -> WitnessAction {
        WitnessAction::Release { term, leader, counter, floor: at(term, 20) }
    }

    /// Returns the record after the actions, and whether the last one was granted.
    fn run(actions: &[WitnessAction]) -> (WitnessRecord, bool) {
        actions.iter().fold((WitnessRecord::default(), true), |(record, _), action| {
            let (record, reply) = record.after(0, *action);
            (record, reply.expect("the record is usable").granted)
        })
    }

    #[test]
    fn each_rule_decides_the_last_request() {
        let cases: [(_, &[_], _); 14] = [
            ("one vote a term", &[vote(2, A, at(1, 5)), vote(2, B, at(1, 5))], false),
            ("the same vote again", &[vote(2, A, at(1, 5)), vote(2, A, at(1, 5))], true),
            ("an earlier term", &[vote(3, A, at(1, 5)), vote(2, A, at(1, 5))], false),
            ("a promise refuses the other member", &[promise(2, A, 1), vote(3, B, at(2, 99))], false),
            ("but not the holder", &[promise(2, A, 1), vote(3, A, at(2, 10))], true),
            ("unless its disk is an old copy", &[promise(2, A, 1), vote(3, A, at(2, 9))], false),
            ("nor a log of a later term", &[promise(2, A, 1), vote(4, B, at(3, 11))], true),
            ("a vote keeps it", &[promise(2, A, 1), vote(3, A, at(2, 30)), vote(4, B, at(2, 30))], false),
            ("the loser of a split", &[vote(3, B, at(2, 10)), promise(2, A, 1)], false),
            ("a leader that others elected", &[vote(3, B, at(2, 10)), promise(3, A, 1)], true),
            ("below the floor", &[promise(2, A, 1), release(2, A, 2), vote(3, B, at(2, 19))], false),
            ("at the floor", &[promise(2, A, 1), release(2, A, 2), vote(3, B, at(2, 20))], true),
            ("a late release", &[promise(2, A, 3), release(2, A, 2)], false),
            ("a late promise", &[release(2, A, 2), promise(2, A, 1)], false),
        ];

        for (case, actions, granted) in cases {
            assert_eq!(run(actions).1, granted, "{case}");
        }
    }

    #[test]
    fn reads_pre_votes_and_repetitions_write_nothing() {
        let pre_vote = WitnessAction::Vote { term: 3, candidate: A, last: at(2, 10), is_pre_vote: true };
        let once = run(&[promise(2, A, 1)]);
        assert_eq!(once.0.generation, 1);
        assert_eq!(run(&[promise(2, A, 1), promise(2, A, 1), WitnessAction::Read, pre_vote]), once);
    }

    #[test]
    fn a_holder_that_restarts_has_been_alone_since_its_first_promise() {
        let since_s = |actions: &[WitnessAction]| run(actions).0.promise.map(|promise| promise.since_s);
        assert_eq!(since_s(&[promise(2, A, 1), promise(3, A, 1)]), Some(200));
        assert_eq!(since_s(&[promise(2, A, 1), promise(3, B, 1)]), Some(300));
    }

    #[test]
    fn a_record_that_was_rolled_back_is_never_used_again() {
        let (copy, _) = run(&[vote(2, A, at(1, 5))]);
        let (found, reply) = copy.after(copy.generation + 1, WitnessAction::Read);
        assert_eq!(reply, Err(Denial::Stale));
        assert_eq!(found.after(0, vote(3, B, at(2, 5))).1, Err(Denial::Stale));
    }
}
