//! Membership changes, made by the leader. They are serialized: each waits for the previous one.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{ChangeMembers, Instant};

use super::consensus::Consensus;
use super::timers::has_quorum;
use super::types::{self, RaftNode};
use bramble_core::codec::STATE_VERSION;
use bramble_core::members::{Incarnation, Members, Peer, Witness};

/// A membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// Adds a non-voting member.
    Add(u64, Peer),
    /// Makes a member a voter and replaces its record. The member must exist and have caught up.
    Promote(u64, Peer),
    /// Replaces the record of an existing member.
    Update(u64, Peer),
    /// Makes a voter a non-voter and replaces its record.
    Demote(u64, Peer),
    /// Records that a member has restarted without its previous data. The member must not be a voter.
    Renew(u64, Peer),
    /// Swaps a voter and a non-voter in one change. Both remain members.
    Relieve {
        /// The voter to demote.
        from: u64,
        /// The non-voter to promote.
        to: u64,
    },
    /// Removes a member, voter or not.
    Remove(u64),
    /// Gives the cluster this incarnation, unless it has one, and with it the present state version.
    Name(Incarnation),
}

/// The reason why a change was not made.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ChangeError {
    /// This member is not the leader.
    #[error("not leader")]
    NotLeader,
    /// Another change is in progress, or the leader has not yet committed an entry in its term: retry.
    #[error("another membership change is in progress")]
    Busy,
    /// The change is invalid for the current membership.
    #[error("{0}")]
    Refused(String),
    /// Raft has stopped.
    #[error("stopped")]
    Stopped,
}

/// Identifies a quorum's acknowledgement of this leader.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct QuorumAck(Option<openraft::type_config::alias::InstantOf<super::types::TypeConfig>>);

impl Consensus {
    /// Makes a change and waits until it is committed.
    ///
    /// # Errors
    /// Returns [`ChangeError`] on failure. If the leader changes during the call, the membership change may still have
    /// been committed.
    pub(crate) async fn change(&self, change: Change) -> Result<(), ChangeError> {
        let _guard = self.changing.lock().await;
        // Every member record stores the state version and the cluster's incarnation, so that these values survive the
        // removal of any other member.
        let current = self.members();
        let witness = self.witness();
        let record = |id, peer| {
            vec![(id, Peer { version: current.version(), incarnation: current.incarnation(), ..peer })]
        };
        let mut promoted = None;
        let mut demoted = None;
        let mut removed = None;

        let records = match change {
            Change::Add(id, peer) => {
                return self
                    .commit_change(ChangeMembers::AddNodes(types::member_nodes(record(id, peer))), true)
                    .await;
            }
            Change::Update(id, peer) | Change::Renew(id, peer) => record(id, peer),
            Change::Promote(id, peer) => {
                promoted = Some(id);
                record(id, peer)
            }
            Change::Demote(id, peer) => {
                demoted = Some(id);
                record(id, peer)
            }
            Change::Relieve { from, to } => {
                demoted = Some(from);
                promoted = Some(to);
                Vec::new()
            }
            Change::Remove(id) if witness.is_none() => return self.remove_node(id).await,
            // A removal drops every node that loses its vote, and the witness may lose its vote too. So demote first.
            Change::Remove(id) => {
                demoted = Some(id);
                removed = Some(id);
                Vec::new()
            }
            Change::Name(new) => {
                let incarnation = if current.incarnation().id == 0 { new } else { current.incarnation() };
                let upgrade = |(id, peer): (&u64, &Peer)| {
                    (*id, Peer { version: STATE_VERSION, incarnation, ..peer.clone() })
                };
                current.peers.iter().map(upgrade).collect()
            }
        };

        let mut voters = member_voters(&current);
        voters.extend(promoted);
        voters.retain(|id| Some(*id) != demoted);
        let mut steps = vec![
            ChangeMembers::SetNodes(types::member_nodes(records)),
            ChangeMembers::AddVoterIds(promoted.into_iter().collect()),
            ChangeMembers::RemoveVoters(demoted.into_iter().collect()),
        ];

        steps.extend(witness.map(|witness| witness_vote(witness.id, &voters)));
        self.commit_change(ChangeMembers::Batch(steps), true).await?;
        match removed {
            Some(id) => self.remove_node(id).await,
            None => Ok(()),
        }
    }

    /// Replaces the witness, if there is one, with `new`. Repeating a change that has failed completes it.
    pub(crate) async fn set_witness(&self, new: Option<Witness>) -> Result<(), ChangeError> {
        let _guard = self.changing.lock().await;
        if let Some(old) = self.witness().filter(|old| Some(old) != new.as_ref()) {
            self.remove_node(old.id).await?;
        }
        match new {
            Some(new) => self.seat_witness(new).await,
            None => Ok(()),
        }
    }

    /// Gives the witness its vote again, if a removal was interrupted after it had lost it.
    pub(crate) async fn reseat_witness(&self) -> Result<(), ChangeError> {
        let _guard = self.changing.lock().await;
        let members = self.members();
        let is_unseated =
            |witness: &Witness| members.is_voter(witness.id) != needs_witness(&member_voters(&members));
        match self.witness().filter(is_unseated).filter(|_| members.voters.len() == 1) {
            Some(witness) => self.seat_witness(witness).await,
            None => Ok(()),
        }
    }

    /// The caller must hold `changing`.
    async fn seat_witness(&self, witness: Witness) -> Result<(), ChangeError> {
        let voters = witness_vote(witness.id, &member_voters(&self.members()));
        let node = ChangeMembers::AddNodes(BTreeMap::from([(witness.id, RaftNode::Witness(witness.into()))]));
        self.commit_change(ChangeMembers::Batch(vec![node, voters]), true).await
    }

    /// Removes a member or the witness. The caller must hold `changing`.
    async fn remove_node(&self, id: u64) -> Result<(), ChangeError> {
        let remove = if self.members().is_voter(id) {
            ChangeMembers::RemoveVoters
        } else {
            ChangeMembers::RemoveNodes
        };
        self.commit_change(remove(BTreeSet::from([id])), false).await
    }

    /// Proposes the change and waits until it is committed. The caller must hold `changing`.
    async fn commit_change(
        &self,
        members: ChangeMembers<u64, RaftNode>,
        retain: bool,
    ) -> Result<(), ChangeError> {
        debug_assert!(self.changing.try_lock().is_err(), "the caller holds the lock");
        match self.core().change_membership(members, retain).await {
            Ok(_) => Ok(()),
            Err(RaftError::Fatal(_)) => Err(ChangeError::Stopped),
            Err(RaftError::APIError(error)) => Err(change_error(&error)),
        }
    }

    /// Completes a joint-consensus change that a previous leader started; returns false if there is none. Until the
    /// change completes, every decision needs a majority of both the old and the new voters, and an unreachable member
    /// counts against both majorities.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub(crate) async fn finish_change(&self) -> Result<bool, ChangeError> {
        let _guard = self.changing.lock().await;
        if self.members().voters.len() < 2 {
            return Ok(false);
        }
        // An empty change makes openraft switch from the joint configuration to the most recently proposed set of
        // voters.
        self.commit_change(ChangeMembers::AddVoterIds(BTreeSet::new()), true).await.map(|()| true)
    }

    /// Sends a heartbeat to all members now, if this member is the leader.
    pub(crate) async fn send_heartbeat(&self) {
        let _ = self.core().trigger().heartbeat().await;
    }

    /// Returns the index of the newest entry in this member's log, committed or not.
    pub(crate) fn last_index(&self) -> u64 {
        self.metrics().borrow_watched().last_log_index.unwrap_or(0)
    }

    /// Returns the number of entries replicated to member `id`, and the length of the leader's log. `None` if this
    /// member is not the leader or has received no response from `id`.
    pub(crate) fn progress(&self, id: u64) -> Option<(u64, u64)> {
        let metrics = self.metrics().borrow_watched();
        let matching = metrics.replication.as_ref()?.get(&id)?.as_ref().map(types::log_id)?;
        Some((matching.index + 1, metrics.last_log_index? + 1))
    }

    /// Returns the time since this leader last heard from each other member; `None` = no contact since it became
    /// leader. Empty if this member is not the leader.
    pub(crate) fn last_heard(&self) -> Vec<(u64, Option<Duration>)> {
        let metrics = self.metrics().borrow_watched();
        let is_other = |id: u64| {
            id != metrics.id && types::peer_in(metrics.membership_config.membership(), id).is_some()
        };
        let others = metrics.heartbeat.iter().flatten().filter(|(id, _)| is_other(**id));
        others.map(|(id, at)| (*id, at.as_ref().map(|at| at.elapsed()))).collect()
    }

    /// Returns the last acknowledgement by a quorum, unless that is younger than `fresh_for` or none is needed.
    pub(crate) fn overdue_quorum_ack(&self, fresh_for: Duration) -> Option<QuorumAck> {
        let metrics = self.metrics().borrow_watched();
        (!has_quorum(&metrics, fresh_for)).then(|| QuorumAck(metrics.last_quorum_acked.as_deref().copied()))
    }

    /// Returns the members that this leader has heard from in the last `within_ms` milliseconds, itself included. This
    /// member must be the leader.
    pub(crate) fn heard_of(&self, within_ms: u64) -> BTreeSet<u64> {
        let recent = |ago: Option<Duration>| ago.is_some_and(|ago| ago.as_millis() < within_ms.into());
        let others = self.last_heard().into_iter().filter(|(_, ago)| recent(*ago)).map(|(id, _)| id);
        others.chain([self.ids().member]).collect()
    }
}

/// Returns the members among the newest set of voters.
fn member_voters(members: &Members) -> BTreeSet<u64> {
    members.voters.last().into_iter().flatten().copied().filter(|id| members.peers.contains_key(id)).collect()
}

/// The witness votes exactly while two members do: one member would depend on it for nothing, and three tolerate a
/// failure without it.
fn needs_witness(voting_members: &BTreeSet<u64>) -> bool {
    voting_members.len() == 2
}

/// Returns the step that gives the witness its vote or takes it away. It is part of the change of the members, so that
/// no intermediate set of voters depends on the witness.
fn witness_vote(id: u64, voting_members: &BTreeSet<u64>) -> ChangeMembers<u64, RaftNode> {
    let step =
        if needs_witness(voting_members) { ChangeMembers::AddVoterIds } else { ChangeMembers::RemoveVoters };
    step(BTreeSet::from([id]))
}

fn change_error(error: &ClientWriteError<types::TypeConfig>) -> ChangeError {
    match error {
        ClientWriteError::ForwardToLeader(_) | ClientWriteError::LogEntryDiscarded(_) => {
            ChangeError::NotLeader
        }
        ClientWriteError::ChangeMembershipError(
            ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
        ) => ChangeError::Busy,
        error => ChangeError::Refused(error.to_string()),
    }
}
