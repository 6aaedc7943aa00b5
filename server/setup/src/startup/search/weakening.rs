//! Switches one rule off, by falsifying the fact on which it depends.
use bramble_core::members::{Incarnation, Roster};

use crate::startup::new_card::card_plan::Course;
use crate::startup::{PeerPhase, Situation, TokenState};

#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::VariantArray)]
pub(super) enum Weakening {
    EveryStoreIsARival,
    AddressesAreNotInherited,
    NewStoresDisplaceOthers,
    BlankCardsHaveNoAddresses,
    RecordIsNotDurable,
    LeaderlessMembersStay,
    YieldedStoresBlock,
    SilenceReleases,
    NothingReleases,
    AnyDataReleases,
    NoAnnouncement,
    NoPauseForQuorum,
    WitnessDoesNotCount,
    NoPauseForContinuation,
    NoPauseForCofounder,
    FlagAlwaysActs,
    SetAsideIsUnconditional,
    StrangersAreBelieved,
    JoinsAreForgotten,
    ClonesAreMembers,
    StandaloneStoresAreMembers,
    NewCardsWait,
    BackupsListNobody,
    LivingClustersAreForgotten,
    EveryCardOverrules,
    CardsLeaveNoReservation,
    AnyUploadEndsReservation,
}

use Weakening::*;

impl Weakening {
    /// Returns whether it takes a restore onto a new card to miss the rule.
    pub(super) fn is_of_new_cards(self) -> bool {
        matches!(
            self,
            NewCardsWait
                | BackupsListNobody
                | LivingClustersAreForgotten
                | EveryCardOverrules
                | CardsLeaveNoReservation
                | AnyUploadEndsReservation
        )
    }

    pub(super) fn distort(self, own: &mut Situation) {
        match self {
            NewStoresDisplaceOthers => own.former.others.clear(),
            SilenceReleases if own.serving_rival().is_none() => own.yielded = None,
            StrangersAreBelieved => own.peers.append(&mut own.unverified),
            JoinsAreForgotten if own.joins.is_empty() && !own.state.has_store() => own.has_joined = false,
            ClonesAreMembers if own.token == TokenState::Clone => own.token = TokenState::Unneeded,
            StandaloneStoresAreMembers => own.cluster.own_urls = own.own_urls.clone(),
            NewCardsWait => {
                own.former.roster = Roster::default();
                own.plan = None;
            }
            EveryCardOverrules => own.plan.iter_mut().for_each(|plan| plan.course = Course::Overrules),
            FlagAlwaysActs => own.was_forced = false,
            _ => {}
        }

        for peer in &mut own.peers {
            let details = &mut peer.details;
            let is_serving = peer.phase == PeerPhase::Serving;
            match self {
                EveryStoreIsARival => details.store_addresses.extend(own.own_urls.clone()),
                AddressesAreNotInherited if peer.voters == 1 => details.store_addresses.clear(),
                BlankCardsHaveNoAddresses => details.is_made_here = false,
                YieldedStoresBlock => details.has_yielded = false,
                AnyDataReleases if !is_serving => details.backup = own.backup,
                NoAnnouncement if peer.phase == PeerPhase::Starting => peer.phase = PeerPhase::Waiting,
                NoPauseForQuorum => peer.voters = 99,
                WitnessDoesNotCount => details.has_witness = false,
                NoPauseForContinuation if !is_serving && !peer.incarnation.is_original() => {
                    peer.incarnation.replaces = Incarnation::UNKNOWN
                }
                NoPauseForCofounder if peer.backup.is_none() && peer.phase == PeerPhase::Running => {
                    peer.is_cofounder = false
                }
                _ => {}
            }
        }
    }
}
