//! Rule 1: which addresses a store claims, and which other stores are therefore its rivals.
use bramble_core::data_dir::DirectoryState;
use bramble_core::data_dir::peers::PeerNote;
use bramble_core::members::Incarnation;

use super::evidence::roll_call::MemberNotes;
use super::facts::{Foundation, Listed, PeerAnswer, PeerDetails, PeerPhase, Situation};
use crate::host::ip_urls::is_same_url;

impl Situation {
    /// Returns the incarnation that the member would serve.
    pub fn candidate(&self) -> Incarnation {
        if self.leaves_its_cluster() {
            Incarnation { id: 0, ..Incarnation::new(0, Some(self.incarnation)) }
        } else {
            self.incarnation
        }
    }

    /// Returns the number of voters that it would have; 0 if it would not be one of them.
    pub fn voters(&self) -> usize {
        if self.has_served() && !self.is_unrecorded_restore() { self.cluster.voters } else { 1 }
    }

    /// Returns what the member tells the machines that ask.
    pub fn details(&self) -> PeerDetails {
        PeerDetails {
            claims: self.claims().cloned().collect(),
            is_made_here: self.is_replacement() && shares_url(self.origin(), &self.own_urls),
            has_yielded: self.yield_record().is_some(),
            starts_alone: self.starts_alone(),
            has_witness: self.has_served() && self.cluster.witness.is_some(),
            backup: self.backup,
            summary: self.summary,
            notes: MemberNotes {
                is_successor: self.is_successor(),
                own_urls: self.own_urls.clone(),
                outranked: if self.may_outrank() { self.outranked.clone() } else { Vec::new() },
                ..MemberNotes::default()
            },
            ..PeerDetails::default()
        }
    }

    /// Returns whether a peer has another store that must not serve together with this one.
    pub fn is_rival(&self, peer: &PeerAnswer) -> bool {
        if self.is_own(peer) {
            return false;
        }
        if !self.has_served() && peer.is_at(self.claims()) || self.shares_clients_with(peer) {
            return true;
        }

        // Its own cluster claims this machine too, and cannot always be told from another without an incarnation.
        let lacks_incarnation = self.has_served() && self.incarnation.agreed().is_none();
        let is_surely_another =
            replaces(self.incarnation, peer.incarnation) || self.starts_alone() || peer.details.starts_alone;
        if lacks_incarnation && !is_surely_another {
            return is_rival(self.incarnation, peer);
        }
        self.is_claimed_by(peer)
    }

    /// Returns whether a peer holds the store that this member would serve.
    pub fn is_own(&self, peer: &PeerAnswer) -> bool {
        if self.state == DirectoryState::Restored {
            return founds_with(peer);
        }

        let own = self.candidate();
        let theirs = peer.incarnation;
        // A recovery keeps the instance ID of its directory.
        let has_parted = !self.has_served() || replaces(own, theirs) || replaces(theirs, own);
        own.agreed() == Some(theirs.id) || peer.listing == Listed::WithThisData && !has_parted
    }

    pub(super) fn is_claimed_by(&self, peer: &PeerAnswer) -> bool {
        // A restore onto a blank card cannot know whose claims it has inherited, but they can.
        let is_at_voter =
            peer.is_at(self.cluster.others.iter().flatten()) && !peer.is_at(&self.cluster.learner_urls);
        shares_url(&peer.details.claims, &self.own_urls) || peer.details.is_made_here && is_at_voter
    }

    /// A successor has the CAs and the data of its predecessor, so the same clients use it at any address.
    fn shares_clients_with(&self, peer: &PeerAnswer) -> bool {
        let own = self.candidate();
        let theirs = peer.incarnation;
        let is_peer_successor = peer.details.notes.is_successor;

        self.is_successor() && (replaces(own, theirs) || is_peer_successor && own.replaces == theirs.replaces)
            || is_peer_successor && replaces(theirs, own)
    }

    /// Returns whether the candidate may have answered a client.
    pub(super) fn has_served(&self) -> bool {
        self.state != DirectoryState::Restored && !self.is_just_recovered && !self.leaves_its_cluster()
    }

    /// Returns whether a restored store was opened, and its member stopped before it recorded the new cluster.
    fn is_unrecorded_restore(&self) -> bool {
        let is_restored = !self.incarnation.is_original() && !self.has_joined;
        is_restored && self.state.has_run() && self.cluster == PeerNote::default()
    }

    fn starts_alone(&self) -> bool {
        self.leaves_its_cluster()
            || !self.has_served() && self.cluster.others.is_empty()
            || self.is_unrecorded_restore() && self.foundation != Foundation::WithOthers
    }

    fn claims(&self) -> impl Iterator<Item = &String> {
        let replaced = if self.leaves_its_cluster() { &self.cluster } else { &self.former };
        let is_in_place = replaced.own_urls.is_empty() || shares_url(&replaced.own_urls, self.origin());

        let inherited = if is_in_place && self.is_replacement() { &self.former.others[..] } else { &[] };
        let members = if is_in_place || !self.leaves_its_cluster() { &self.cluster.others[..] } else { &[] };
        members.iter().chain(inherited).flatten()
    }

    /// Returns whether the candidate was restored or recovered to replace what this machine had before.
    fn is_replacement(&self) -> bool {
        let own = self.candidate();
        let is_copy = self.has_joined && self.has_served();
        !own.is_original() && (!is_copy || replaces(own, self.former.incarnation))
    }

    fn origin(&self) -> &[String] {
        match &self.made_at {
            Some(urls) if self.has_served() => urls,
            _ => &self.own_urls,
        }
    }
}

/// Returns whether a peer founds a cluster together with this restored member. Founders compare their data themselves.
fn founds_with(peer: &PeerAnswer) -> bool {
    let awaits_first_leader = peer.phase == PeerPhase::Running && peer.voters == 0;
    let is_founding =
        (peer.phase <= PeerPhase::Starting || awaits_first_leader) && peer.incarnation.agreed().is_none();
    let starts_alone = peer.details.starts_alone;
    peer.is_cofounder && !starts_alone && (is_founding || peer.listing == Listed::Awaited)
}

/// Returns whether a peer belongs to another cluster that has a common past with the cluster `own`. This stands in for
/// [`Situation::is_rival`] where the claims are unknown, or the own incarnation is.
pub fn is_rival(own: Incarnation, peer: &PeerAnswer) -> bool {
    let theirs = peer.incarnation;
    if own.agreed().is_none() {
        // The member stopped in its cluster's first moments, or last ran version 0.1.0.
        return peer.phase == PeerPhase::Serving && peer.listing == Listed::No && !theirs.is_original();
    }

    let is_own = theirs.id == own.id || peer.listing == Listed::WithThisData;
    replaces(own, theirs) || !is_own && !theirs.is_original()
}

/// Returns whether `later` was restored or recovered from `earlier`.
pub fn replaces(later: Incarnation, earlier: Incarnation) -> bool {
    later.was_restored_from(earlier) || later.was_recovered_from(earlier)
}

/// Returns whether two machines have a peer URL in common.
pub fn shares_url(one: &[String], other: &[String]) -> bool {
    one.iter().any(|url| other.iter().any(|known| is_same_url(known, url)))
}
