//! The latest entry that a leader has reported to this member as committed.
//!
//! Raft's safety relies on the logs of the members that acknowledged such an entry. A member may have lost the entry if
//! its disk was restored from a copy or its SD card acknowledged a flush without performing it. A member therefore
//! never votes for a candidate that lacks the entry, not even for itself. With reliable disks such a candidate cannot
//! win anyway, so this check never delays an election.

use parking_lot::Mutex;

use crate::peer::proto as pb;

/// Term and index of the entry.
#[derive(Default)]
pub(super) struct KnownCommit(Mutex<Option<(u64, u64)>>);

fn position(id: Option<pb::LogId>) -> Option<(u64, u64)> {
    id.map(|id| (id.term, id.index))
}

impl KnownCommit {
    pub(super) fn note(&self, append: &pb::Append) {
        let mut known = self.0.lock();
        *known = known.max(position(append.committed));
    }

    pub(super) fn index(&self) -> u64 {
        self.0.lock().map_or(0, |(_, index)| index)
    }

    /// Rejects a candidate whose log cannot contain the known committed entry.
    pub(super) fn check(&self, ballot: &pb::Ballot) -> Result<(), &'static str> {
        if position(ballot.last) >= *self.0.lock() {
            Ok(())
        } else {
            Err("the candidate lacks committed entries")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_candidate_needs_the_newest_entry_that_is_known_to_be_committed() {
        let known = KnownCommit::default();
        let id = |term, index| Some(pb::LogId { term, index });
        let may_win = |last| known.check(&pb::Ballot { last, ..pb::Ballot::default() }).is_ok();
        assert!(may_win(None), "no message from a leader yet");

        // Messages may be late, and a new leader may know less than the one before.
        for committed in [id(3, 20), id(3, 10), None] {
            known.note(&pb::Append { committed, ..pb::Append::default() });
        }

        assert_eq!(
            [None, id(3, 19), id(2, 30), id(3, 20), id(4, 21)].map(may_win),
            [false, false, false, true, true]
        );
    }
}
