//! Rule 1: whether another machine has this member's store, a rival, or a store that does not concern it.
//!
//! Two stores do harm only if the same clients can reach both, and clients know a cluster by its members' addresses. So
//! the *addresses of a store* are those of its members, and those of a store that it has replaced in place. A store
//! that has served gives way only to a store whose addresses include this machine, so no drill and no neighbour can
//! stop it. A store that has never served has nothing to lose, and also gives way to whatever runs at one of its
//! addresses.
//!
//! | the peer | is | because |
//! |---|---|---|
//! | has the store to which this one has yielded | a rival | that is on record, whichever addresses or members it has by now |
//! | has the same incarnation | own | `relate` says so |
//! | lists this data directory, and neither has replaced the other | own | one of them may not know its incarnation yet |
//! | founds a store together with this member, which has not served yet | own | the founders compare their data themselves |
//! | runs at one of the addresses of a proposed store | a rival | it has that store's clients |
//! | is a new card's continuation of this store or of its backup, or the reverse | a rival | both have the same CAs, and so the same clients at any address |
//! | has this machine among its addresses, or was restored at the address of one of its voters | a rival | a restore onto a blank card does not know the old addresses, but the old members do |
//! | …, but this store has no incarnation yet, and the peer may be its own | a rival only once it serves a replacement without this member | its own cluster has this address too |
//! | does none of this | a stranger | no client of this store reaches it |
use bramble_core::ancestry::Relation;
use bramble_core::data_dir::DirectoryState;

use super::candidate::Stage;
use super::facts::{Listed, PeerAnswer, PeerPhase, Situation};
use super::shares_url;

/// What a peer's store is to the one that this member would serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kinship {
    Own,
    /// The two must not both serve.
    Rival,
    Stranger,
}

impl Situation {
    /// Returns whether a peer has another store that must not serve together with this one.
    pub fn is_rival(&self, peer: &PeerAnswer) -> bool {
        self.kinship(peer) == Kinship::Rival
    }

    /// Returns whether a peer holds the store that this member would serve.
    pub fn is_own(&self, peer: &PeerAnswer) -> bool {
        self.kinship(peer) == Kinship::Own
    }

    /// Returns whether a machine that runs, but has stalled, keeps this member waiting. It may have a rival, and a store
    /// that has never served would give way to that.
    pub fn must_hear_from(&self, urls: &[String]) -> bool {
        let has_never_served = match self.stage() {
            Stage::Proposed => true,
            Stage::Unnamed => !self.candidate().is_original() && self.cluster.others.is_empty(),
            Stage::Named => false,
        };
        has_never_served && !self.is_new_card() && self.store_addresses().any(|url| urls.contains(url))
    }

    fn kinship(&self, peer: &PeerAnswer) -> Kinship {
        let relation = self.candidate().relation_to(peer.incarnation);
        debug_assert!(relation != Relation::Same || self.candidate().agreed().is_some());

        if self.has_yielded_to(peer) {
            debug_assert!(relation != Relation::Same, "a record of a store against itself is void");
            Kinship::Rival
        } else if self.holds_same_store(peer, relation) {
            Kinship::Own
        } else if self.shares_clients(peer, relation) {
            Kinship::Rival
        } else {
            Kinship::Stranger
        }
    }

    pub(super) fn has_yielded_to(&self, peer: &PeerAnswer) -> bool {
        let is_recorded = self.yield_record().is_some_and(|record| record.rival == peer.incarnation);
        is_recorded && peer.phase == PeerPhase::Serving && peer.incarnation.agreed().is_some()
    }

    fn holds_same_store(&self, peer: &PeerAnswer, relation: Relation) -> bool {
        match relation {
            _ if self.state == DirectoryState::Restored => peer.is_cofounder && is_still_founding(peer),
            Relation::Same => true,
            // A recovery keeps the instance ID of its directory.
            Relation::Ancestor(_) | Relation::Descendant(_) => false,
            Relation::Siblings { .. } | Relation::Unrelated | Relation::Unknown => {
                let is_cofounder =
                    self.cluster.is_founding && peer.is_at(self.cluster.others.iter().flatten());
                let is_listed = peer.listing == Listed::WithThisData;
                self.stage() != Stage::Proposed && (is_listed || is_cofounder && is_still_founding(peer))
            }
        }
    }

    fn shares_clients(&self, peer: &PeerAnswer, relation: Relation) -> bool {
        if self.is_linked_by_continuation(peer, relation) {
            return true;
        }

        let is_surely_another =
            matches!(relation, Relation::Descendant(_)) || self.starts_alone() || peer.details.starts_alone;
        match self.stage() {
            Stage::Proposed => self.is_among_addresses_of(peer) || peer.is_at(self.store_addresses()),
            Stage::Unnamed if !is_surely_another => serves_replacement_without_member(peer),
            Stage::Unnamed | Stage::Named => self.is_among_addresses_of(peer),
        }
    }

    fn is_linked_by_continuation(&self, peer: &PeerAnswer, relation: Relation) -> bool {
        let is_peer_continuation = peer.details.notes.is_continuation;
        match relation {
            Relation::Descendant(_) => self.is_continuation(),
            Relation::Ancestor(_) => is_peer_continuation,
            Relation::Siblings { .. } => self.is_continuation() && is_peer_continuation,
            Relation::Same | Relation::Unrelated | Relation::Unknown => false,
        }
    }

    pub(super) fn is_among_addresses_of(&self, peer: &PeerAnswer) -> bool {
        let is_at_voter =
            peer.is_at(self.cluster.others.iter().flatten()) && !peer.is_at(&self.cluster.learner_urls);
        shares_url(&peer.details.store_addresses, &self.own_urls) || peer.details.is_made_here && is_at_voter
    }
}

/// Returns whether a cofounder is founding the cluster, or has founded it and waits for this member.
fn is_still_founding(peer: &PeerAnswer) -> bool {
    let awaits_first_leader = peer.phase == PeerPhase::Running && peer.voters == 0;
    let is_founding =
        (peer.phase <= PeerPhase::Starting || awaits_first_leader) && peer.incarnation.agreed().is_none();
    !peer.details.starts_alone && (is_founding || peer.listing == Listed::Awaited)
}

fn serves_replacement_without_member(peer: &PeerAnswer) -> bool {
    peer.phase == PeerPhase::Serving && peer.listing == Listed::No && !peer.incarnation.is_original()
}

#[cfg(test)]
mod tests {
    use bramble_core::data_dir::Ids;
    use bramble_core::members::{Incarnation, RosterMember};

    use super::Kinship::{Own, Rival, Stranger};
    use super::*;
    use crate::startup::YieldRecord;

    const ORIGINAL: Incarnation = Incarnation { id: 1, replaces: 0 };
    const RESTORED: Incarnation = Incarnation { id: 2, replaces: !1 };
    const RECOVERED: Incarnation = Incarnation { id: 3, replaces: 1 };
    const NEIGHBOUR: Incarnation = Incarnation { id: 4, replaces: 0 };
    const UNNAMED: Incarnation = Incarnation { id: 0, replaces: 0 };

    fn urls(host: &str) -> Vec<String> {
        vec![format!("http://{host}:2380")]
    }

    /// Returns the member `a` of a cluster with `b`.
    fn member(incarnation: Incarnation) -> Situation {
        let state = DirectoryState::Member(Ids { cluster: 1, member: 1, instance: 1 });
        let mut situation = Situation { state, incarnation, own_urls: urls("a"), ..Situation::default() };
        situation.cluster.others = vec![urls("b")];
        situation.cluster.voters = 2;
        situation
    }

    fn serving(host: &str, incarnation: Incarnation) -> PeerAnswer {
        PeerAnswer { incarnation, phase: PeerPhase::Serving, ..PeerAnswer::at(&urls(host)) }
    }

    fn changed(mut peer: PeerAnswer, change: impl FnOnce(&mut PeerAnswer)) -> PeerAnswer {
        change(&mut peer);
        peer
    }

    #[test]
    fn each_row_of_the_table_holds() {
        let lists = |peer| changed(peer, |peer| peer.listing = Listed::WithThisData);
        let has_address = |peer| changed(peer, |peer| peer.details.store_addresses = urls("a"));
        let made_there = |peer| changed(peer, |peer| peer.details.is_made_here = true);
        let succeeds = |peer| changed(peer, |peer| peer.details.notes.is_continuation = true);
        let founds = |peer| changed(peer, |peer| (peer.is_cofounder, peer.listing) = (true, Listed::Awaited));

        let original = member(ORIGINAL);
        let unnamed = member(UNNAMED);
        let yielded =
            Situation { yielded: Some(YieldRecord::new(NEIGHBOUR, Vec::new())), ..member(ORIGINAL) };
        let proposed =
            Situation { state: DirectoryState::Restored, ..member(Incarnation { id: 0, ..RESTORED }) };
        let mut continuation = member(RESTORED);
        continuation.former.incarnation = ORIGINAL;
        continuation.former.own_urls = urls("a");
        continuation.former.roster.add([RosterMember::new("a", &urls("a"), &[])]);
        let mut cut_founder =
            Situation { incarnation: Incarnation { id: 0, ..RESTORED }, ..continuation.clone() };
        cut_founder.cluster.is_founding = true;

        for (case, own, peer, expected) in [
            ("the recorded rival", &yielded, lists(serving("z", NEIGHBOUR)), Rival),
            ("the same incarnation", &original, has_address(serving("b", ORIGINAL)), Own),
            ("listed before it knows its name", &unnamed, lists(has_address(serving("b", ORIGINAL))), Own),
            ("listed by its own recovery", &original, lists(has_address(serving("b", RECOVERED))), Rival),
            ("a cofounder", &proposed, founds(serving("b", RESTORED)), Own),
            ("a cofounder after a cut", &cut_founder, succeeds(founds(serving("b", RESTORED))), Own),
            ("at an address of a restore", &proposed, serving("b", NEIGHBOUR), Rival),
            ("at an address of a serving store", &original, serving("b", NEIGHBOUR), Stranger),
            ("its continuation elsewhere", &original, succeeds(serving("z", RESTORED)), Rival),
            ("its predecessor elsewhere", &continuation, serving("z", ORIGINAL), Rival),
            (
                "another continuation",
                &continuation,
                succeeds(serving("z", Incarnation { id: 9, ..RESTORED })),
                Rival,
            ),
            ("a drill", &original, made_there(serving("z", RESTORED)), Stranger),
            ("a restore on a voter's blank card", &original, made_there(serving("b", RESTORED)), Rival),
            ("it has this address", &original, has_address(serving("z", NEIGHBOUR)), Rival),
            ("it may be its own cluster", &unnamed, has_address(serving("b", ORIGINAL)), Stranger),
            ("a replacement without it", &unnamed, serving("b", RECOVERED), Rival),
        ] {
            assert_eq!(own.kinship(&peer), expected, "{case}");
        }
    }
}
