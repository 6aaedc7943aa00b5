//! The *candidate* is the store that a member would serve. This file says what it is, and what the member tells others.
use bramble_core::data_dir::DirectoryState;
use bramble_core::members::Incarnation;

use super::evidence::roll_call::MemberNotes;
use super::facts::{PeerDetails, Situation};
use super::shares_url;

/// How far a candidate has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// It was restored or recovered, or will be forced, and no member has opened it as such.
    Proposed,
    /// It has been opened, but no incarnation is on record.
    Unnamed,
    /// Its incarnation is on record.
    Named,
}

impl Situation {
    /// Returns the incarnation that the member would serve.
    pub fn candidate(&self) -> Incarnation {
        if self.leaves_its_cluster() {
            Incarnation { id: 0, ..Incarnation::new(0, Some(self.incarnation)) }
        } else {
            self.incarnation
        }
    }

    pub(super) fn stage(&self) -> Stage {
        if self.state == DirectoryState::Restored || self.is_just_recovered || self.leaves_its_cluster() {
            Stage::Proposed
        } else if self.incarnation.agreed().is_some() {
            Stage::Named
        } else {
            Stage::Unnamed
        }
    }

    /// Returns the number of voters that it would have; 0 if it would not be one of them.
    pub fn voters(&self) -> usize {
        if self.stage() == Stage::Proposed { 1 } else { self.cluster.voters }
    }

    /// Returns what the member tells the machines that ask.
    pub fn details(&self) -> PeerDetails {
        PeerDetails {
            store_addresses: self.store_addresses().cloned().collect(),
            is_made_here: self.is_replacement() && shares_url(self.origin(), &self.own_urls),
            has_yielded: self.yield_record().is_some(),
            starts_alone: self.starts_alone(),
            has_witness: self.stage() != Stage::Proposed && self.cluster.witness.is_some(),
            backup: self.backup,
            summary: self.summary,
            notes: MemberNotes {
                is_continuation: self.is_continuation(),
                own_urls: self.own_urls.clone(),
                outranked: if self.may_outrank() { self.outranked.clone() } else { Vec::new() },
                ..MemberNotes::default()
            },
            ..PeerDetails::default()
        }
    }

    /// Returns whether the candidate is a restore or recovery that begins with this member as its only one.
    pub(super) fn starts_alone(&self) -> bool {
        let is_only_member = self.voters() == 1 && self.cluster.others.is_empty();
        match self.stage() {
            Stage::Proposed => is_only_member || self.leaves_its_cluster(),
            Stage::Unnamed => is_only_member && !self.incarnation.is_original(),
            Stage::Named => false,
        }
    }

    /// Returns the peer URLs of its other members, and of those of a store that it has replaced at this address.
    pub(super) fn store_addresses(&self) -> impl Iterator<Item = &String> {
        let replaced = if self.leaves_its_cluster() { &self.cluster } else { &self.former };
        let is_in_place = replaced.own_urls.is_empty() || shares_url(&replaced.own_urls, self.origin());

        let inherited = if is_in_place && self.is_replacement() { &self.former.others[..] } else { &[] };
        let members = if is_in_place || !self.leaves_its_cluster() { &self.cluster.others[..] } else { &[] };
        members.iter().chain(inherited).flatten()
    }

    /// Returns whether the candidate was restored or recovered to replace what this machine had before.
    fn is_replacement(&self) -> bool {
        let own = self.candidate();
        let is_copied_from_leader = self.has_joined && self.stage() != Stage::Proposed;
        !own.is_original() && (!is_copied_from_leader || own.descends_from(self.former.incarnation))
    }

    /// Returns the peer URLs at which a restore or recovery was first opened, or will be.
    fn origin(&self) -> &[String] {
        match &self.made_at {
            Some(urls) if self.stage() != Stage::Proposed => urls,
            _ => &self.own_urls,
        }
    }
}
