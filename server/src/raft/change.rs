//! Changes of the membership, made by the leader. One is under way at a time; the next one waits for it.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{ChangeMembers, Instant};

use super::consensus::Consensus;
use super::types;
use bramble_store::members::{Incarnation, Peer};

/// A change of the membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds a member without a vote.
    Add(u64, Peer),
    /// Gives a member a vote and replaces its record. The member must exist and have caught up.
    Promote(u64, Peer),
    /// Replaces the record of an existing member.
    Update(u64, Peer),
    /// Takes a member's vote and replaces its record.
    Demote(u64, Peer),
    /// Records that a member starts again without its earlier data. It must not have a vote.
    Renew(u64, Peer),
    /// Moves the vote of one member to another, in one step. Both stay members.
    Relieve {
        /// The member that has the vote.
        from: u64,
        /// The member that gets the vote.
        to: u64,
    },
    /// Removes a member and its vote.
    Remove(u64),
    /// Records that all members understand this state version and use it from now on. Also sets this incarnation, if
    /// the cluster has none.
    Speak(u32, Incarnation),
}

/// The reason why a change was not made.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// This member does not lead.
    #[error("not leader")]
    NotLeader,
    /// Another change is under way, or the leader is new: try again.
    #[error("another change is under way")]
    Busy,
    /// The change does not fit the current membership.
    #[error("{0}")]
    Refused(String),
    /// Raft has ended.
    #[error("stopped")]
    Stopped,
}

impl Consensus {
    /// Makes a change and waits until it is committed.
    ///
    /// # Errors
    /// [`ChangeError`]. When the leader changes meanwhile, the change may have been made.
    pub async fn change(&self, change: Change) -> Result<(), ChangeError> {
        let _alone = self.changing.lock().await;
        // A member that loses its vote stays as a learner, unless the change removes it.
        let stays = !matches!(change, Change::Remove(_));
        // Each record carries the version and the incarnation, so that they stay when the other members are removed.
        let known = self.members();
        let record = |id, peer| {
            BTreeMap::from([(
                id,
                Peer { version: known.version(), incarnation: known.incarnation(), ..peer },
            )])
        };
        let members = match change {
            Change::Add(id, peer) => ChangeMembers::AddNodes(record(id, peer)),
            Change::Promote(id, peer) => ChangeMembers::Batch(vec![
                ChangeMembers::SetNodes(record(id, peer)),
                ChangeMembers::AddVoterIds(BTreeSet::from([id])),
            ]),
            Change::Update(id, peer) | Change::Renew(id, peer) => ChangeMembers::SetNodes(record(id, peer)),
            Change::Demote(id, peer) => ChangeMembers::Batch(vec![
                ChangeMembers::SetNodes(record(id, peer)),
                ChangeMembers::RemoveVoters(BTreeSet::from([id])),
            ]),
            Change::Relieve { from, to } => ChangeMembers::Batch(vec![
                ChangeMembers::AddVoterIds(BTreeSet::from([to])),
                ChangeMembers::RemoveVoters(BTreeSet::from([from])),
            ]),
            Change::Remove(id) if known.is_voter(id) => ChangeMembers::RemoveVoters(BTreeSet::from([id])),
            Change::Remove(id) => ChangeMembers::RemoveNodes(BTreeSet::from([id])),
            Change::Speak(version, new) => {
                let incarnation = if known.incarnation().id == 0 { new } else { known.incarnation() };
                let speak = |(id, peer)| (id, Peer { version, incarnation, ..peer });
                ChangeMembers::SetNodes(known.peers.into_iter().map(speak).collect())
            }
        };
        self.agree_on(members, stays).await
    }

    /// Proposes the change and waits until it is committed. The caller must hold `changing`.
    async fn agree_on(&self, members: ChangeMembers<u64, Peer>, stays: bool) -> Result<(), ChangeError> {
        match self.core().change_membership(members, stays).await {
            Ok(_) => Ok(()),
            Err(RaftError::Fatal(_)) => Err(ChangeError::Stopped),
            Err(RaftError::APIError(error)) => Err(refused(&error)),
        }
    }

    /// Finishes a change of voters that another leader began, and returns false if there is none. Until it is finished,
    /// each decision also needs a majority of the old voters, and an absent member counts against both majorities.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub async fn finish_change(&self) -> Result<bool, ChangeError> {
        let _alone = self.changing.lock().await;
        if self.members().voters.len() < 2 {
            return Ok(false);
        }
        // An empty change adds nobody and makes openraft move on to the voters that were proposed last.
        self.agree_on(ChangeMembers::AddVoterIds(BTreeSet::new()), true).await.map(|()| true)
    }

    /// Asks openraft to hand the leadership to another member, and tells the others why. This member must lead. No result
    /// is reported: see [`Consensus::standing_change`].
    pub async fn hand_over(&self, to: u64, reason: &'static str) {
        self.elections.set_reason(reason);
        self.elections.handed_over(self.standing().term, reason);
        let _ = self.core().trigger().transfer_leader(to).await;
    }

    /// Returns the index of the newest entry in this member's log, committed or not.
    pub fn last_index(&self) -> u64 {
        self.metrics().borrow_watched().last_log_index.unwrap_or(0)
    }

    /// Returns how many entries of the leader's log a member has, and how many the log has. `None` if this member does
    /// not lead, or has heard nothing from that one.
    pub fn progress(&self, id: u64) -> Option<(u64, u64)> {
        let metrics = self.metrics().borrow_watched();
        let matching = metrics.replication.as_ref()?.get(&id)?.as_ref().map(types::log_id)?;
        Some((matching.index + 1, metrics.last_log_index? + 1))
    }

    /// Returns how long ago this leader last heard from each other member; `None` = not since it leads. Empty if this
    /// member does not lead.
    pub fn last_heard(&self) -> Vec<(u64, Option<Duration>)> {
        let metrics = self.metrics().borrow_watched();
        let others = metrics.heartbeat.iter().flatten().filter(|(id, _)| **id != metrics.id);
        others.map(|(id, at)| (*id, at.as_ref().map(|at| at.elapsed()))).collect()
    }

    /// Returns the members that this leader has heard from in the last `within_ms` milliseconds, itself included. This
    /// member must lead.
    pub fn heard_of(&self, within_ms: u64) -> BTreeSet<u64> {
        let recent = |ago: Option<Duration>| ago.is_some_and(|ago| ago.as_millis() < within_ms.into());
        let others = self.last_heard().into_iter().filter(|(_, ago)| recent(*ago)).map(|(id, _)| id);
        others.chain([self.ids().member]).collect()
    }
}

fn refused(error: &ClientWriteError<types::Types>) -> ChangeError {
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
