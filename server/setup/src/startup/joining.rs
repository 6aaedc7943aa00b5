//! A machine that was told to join a cluster never serves alone.
//!
//! The machine records that it was told to join, so that it still knows after a failure, or after a restart without `join`:
//!
//! - A blank directory gets `JOINED` before its certificates and the first request, instead of after the copy.
//! - A store of the machine's own *yields* to the cluster that it was told to join, even if that does not answer.
use bramble_core::data_dir::DirectoryState;
use bramble_core::members::Incarnation;

use super::advice;
use super::facts::{Situation, TokenState};
use super::records::{YieldCause, YieldRecord};
use super::shares_url;
use super::verdict::{Decision, RecordChange, StartVerdict};

/// Decides for a blank directory: it records a join that begins, and refuses to serve alone after an unfinished one.
pub(super) fn decide_blank(situation: &Situation, verdict: StartVerdict) -> Decision {
    let is_told = !situation.joins.is_empty();
    let is_released = situation.forces() || situation.has_cofounders;

    match (is_told, situation.has_joined) {
        (true, false) if !situation.forces() => Decision { verdict, record: Some(RecordChange::RecordJoin) },
        (false, true) if is_released => Decision { verdict, record: Some(RecordChange::ForgetJoin) },
        (false, true) if !situation.is_set_aside => {
            StartVerdict::Excluded(advice::unfinished_join(situation)).into()
        }
        _ => verdict.into(),
    }
}

/// Decides the start of a store that the machine has founded alone, if the machine is now told to join another cluster.
pub(super) fn decide_stray(situation: &Situation) -> Option<Decision> {
    if !situation.is_stray() {
        return None;
    }

    let record = YieldRecord::new(Incarnation::default(), situation.joins.clone());
    let why = advice::stray(&record, situation);
    let verdict = match situation.token {
        _ if situation.may_set_aside => return Some(StartVerdict::SetAside.into()),
        TokenState::Unneeded => StartVerdict::Wait(why),
        TokenState::CloneAtSameAddress => StartVerdict::Refuse(advice::clone_at_same_address(situation)),
        _ => StartVerdict::Refuse(format!("cannot join: {why}")),
    };
    let is_recorded = situation.yielded.as_ref() == Some(&record);
    Some(Decision { verdict, record: (!is_recorded).then_some(RecordChange::Write(record)) })
}

impl Situation {
    /// Returns whether the store is the machine's own, although the machine is told to join another cluster. Installers
    /// leave `existing` in the flags of a cluster that has shrunk to its founder, and set it on the founder
    /// of one that grows. So those flags count only for a store that has never been a member at this address.
    fn is_stray(&self) -> bool {
        let is_own_cluster = matches!(self.state, DirectoryState::Member(_))
            && self.cluster.voters == 1
            && self.incarnation.is_original()
            && self.cluster.others.is_empty()
            && !self.has_joined;
        let was_member_here = shares_url(&self.cluster.own_urls, &self.own_urls);

        let is_told = match self.token {
            TokenState::Spent | TokenState::Unrelated | TokenState::CloneAtSameAddress => true,
            TokenState::Unneeded | TokenState::Related => !was_member_here,
            TokenState::Clone => false,
        };
        is_own_cluster && is_told && !self.joins.is_empty()
    }
}

impl YieldRecord {
    /// Returns whether the store has yielded only because its machine was told to join another cluster.
    pub fn is_of_join(&self) -> bool {
        self.rival == Incarnation::default() && !self.voters.is_empty() && self.cause == YieldCause::Implied
    }
}
