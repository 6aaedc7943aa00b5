//! Confirms a leader with the term of the follower that asks, for reads and lease renewals. That needs no heartbeat and
//! no clock.
//!
//! The follower reads its term after a request has begun, and the leader then finds that it still leads that term. Terms
//! never decrease, so neither had voted in a later term when the request began. If the two are a quorum, every election
//! needs one of them, so no later leader existed then. Each write that was acknowledged by then is therefore within the
//! leader's commit index, provided that the leader has committed an entry of its own term.
//!
//! | case | confirmed by | because |
//! |---|---|---|
//! | two or three voters | the pair | it is a majority |
//! | four or five voters | heartbeats | the others can elect a leader |
//! | two members and a witness | the pair | the witness has one vote of three, with or without its promise |
//! | a joint membership | the pair, if it is a majority of both sets | an election needs both |
//! | an uncommitted membership | the pair, if it is a quorum of that one | its quorums overlap those of the one before |
//! | a learner asks | heartbeats | it has no vote |
//! | the leader has not committed in its term | heartbeats | its commit index may lack its predecessor's last writes |
//! | the leader has restarted | nothing, until an election | a term has one leader, and `settings` keeps it from resuming |
//! | a transfer of leadership | the pair, until one of them votes | the successor needs an election too |
//! | the follower has voted before it reads its term | heartbeats | the terms differ |
//! | it votes or restarts afterwards | the pair | that election ends after the request began; votes are durable |
//! | it has lost its data, or has an old copy that a leader detects | heartbeats | it may have forgotten a vote, so it states no term |
use std::collections::BTreeSet;

use bramble_core::types::LogId;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;

use super::consensus::Consensus;
use super::types;

/// The term of a follower, read after the requests that it forwards have arrived there.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FollowerTerm {
    pub(crate) member: u64,
    pub(crate) term: u64,
}

/// The state of a leader at one instant.
struct Leadership<'a> {
    member: u64,
    term: u64,
    committed: Option<LogId>,
    /// The voters of the newest membership in the log; two sets if it is joint.
    voter_sets: &'a [BTreeSet<u64>],
}

impl Leadership<'_> {
    fn read_index_with(&self, follower: FollowerTerm) -> Option<u64> {
        let committed = self.committed?;
        let is_confirmed =
            follower.term == self.term && is_quorum([self.member, follower.member], self.voter_sets);
        (is_confirmed && committed.term == self.term).then_some(committed.index)
    }
}

fn is_quorum(pair: [u64; 2], voter_sets: &[BTreeSet<u64>]) -> bool {
    voter_sets.iter().all(|voters| voters.iter().filter(|id| pair.contains(id)).count() * 2 > voters.len())
}

impl Consensus {
    /// Returns whether this member's term may confirm `leader`. The leader decides that by its own membership.
    pub(super) fn may_confirm(&self, leader: u64) -> bool {
        let metrics = self.metrics().borrow_watched();
        is_quorum([leader, self.ids().member], metrics.membership_config.membership().get_joint_config())
    }

    /// Returns the latest term in which this member may have voted; `None` if it cannot be trusted to know that. A leader's
    /// messages are refused if they show that this member's data is an old copy.
    pub(crate) async fn term_as_voter(&self) -> Option<u64> {
        if !(self.instance_has_vote() && self.may_vote() && self.has_heard_a_leader()) {
            return None;
        }
        // Raft's metrics may lag behind a vote.
        self.core().with_raft_state(|state| state.vote_ref().leader_id.term).await.ok()
    }

    /// Returns the read index for the requests of `follower`, if its term confirms this member as the leader.
    pub(crate) async fn read_index_with(&self, follower: FollowerTerm) -> Option<u64> {
        let member = self.ids().member;
        let index = self.core().with_raft_state(move |state| {
            if state.server_state != ServerState::Leader {
                return None;
            }
            let leadership = Leadership {
                member,
                term: state.vote_ref().leader_id.term,
                // Followers apply, and acknowledge, up to this entry.
                committed: state.cluster_committed().map(types::log_id),
                voter_sets: state.membership_state.effective().membership().get_joint_config(),
            };
            leadership.read_index_with(follower)
        });
        index.await.ok().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: u64 = 1;
    const ASKER: u64 = 2;
    const WITNESS: u64 = 9;
    const TERM: u64 = 5;
    const INDEX: u64 = 40;
    const THREE_VOTERS: &[&[u64]] = &[&[LEADER, ASKER, 3]];

    fn read_index(voter_sets: &[&[u64]], committed_term: Option<u64>, follower_term: u64) -> Option<u64> {
        let voter_sets: Vec<BTreeSet<u64>> =
            voter_sets.iter().map(|voters| voters.iter().copied().collect()).collect();
        let committed = committed_term.map(|term| LogId { term, index: INDEX });
        let leadership = Leadership { member: LEADER, term: TERM, committed, voter_sets: &voter_sets };
        leadership.read_index_with(FollowerTerm { member: ASKER, term: follower_term })
    }

    #[test]
    fn the_pair_must_be_a_majority_of_each_set_of_voters() {
        let cases: [(&str, &[&[u64]], bool); 12] = [
            ("two voters", &[&[LEADER, ASKER]], true),
            ("three voters", THREE_VOTERS, true),
            ("four voters", &[&[LEADER, ASKER, 3, 4]], false),
            ("five voters", &[&[LEADER, ASKER, 3, 4, 5]], false),
            ("a witness", &[&[LEADER, ASKER, WITNESS]], true),
            ("a learner asks", &[&[LEADER, 3, 4]], false),
            ("a learner asks beside a witness", &[&[LEADER, 3, WITNESS]], false),
            ("from two voters to three", &[&[LEADER, ASKER], &[LEADER, ASKER, 3]], true),
            ("from three voters to four", &[&[LEADER, ASKER, 3], &[LEADER, ASKER, 3, 4]], false),
            ("from four voters to three", &[&[LEADER, ASKER, 3, 4], &[LEADER, ASKER, 3]], false),
            ("the asker is being removed", &[&[LEADER, ASKER, 3], &[LEADER, 3]], false),
            ("the leader has removed itself", &[&[ASKER, 3]], false),
        ];

        for (case, voter_sets, is_confirmed) in cases {
            assert_eq!(read_index(voter_sets, Some(TERM), TERM), is_confirmed.then_some(INDEX), "{case}");
        }
    }

    #[test]
    fn the_follower_and_the_last_commit_must_be_of_the_leaders_term() {
        for (case, committed_term, follower_term, expected) in [
            ("one term", Some(TERM), TERM, Some(INDEX)),
            ("the follower has voted for a successor", Some(TERM), TERM + 1, None),
            ("the request is from before the election", Some(TERM), TERM - 1, None),
            ("a new leader", Some(TERM - 1), TERM, None),
            ("a leader that knows of no commit", None, TERM, None),
        ] {
            assert_eq!(read_index(THREE_VOTERS, committed_term, follower_term), expected, "{case}");
        }
    }
}
