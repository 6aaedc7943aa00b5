//! What the store in a directory demands of the member that serves it.
//!
//! A member derives its listeners and their TLS from these terms, and binds them before it opens its store. It compares the
//! terms again under the directory's lock, so no restore or import in between can leave it more open than the store was.
use std::path::Path;

use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::peers::PeerNote;
use bramble_core::data_dir::{ClientAccess, DirectoryState};
use bramble_core::disk::real::RealDisk;
use bramble_core::members::RosterMember;

use crate::layout;
use crate::startup::new_card::card_plan::CardPlan;

/// What a store demands of its member's settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreTerms {
    /// What its clients must show.
    pub clients: ClientAccess,
    /// For a restored or imported store that has never been opened, the member whose listeners and guards it had.
    pub original: Option<RosterMember>,
}

impl StoreTerms {
    /// Reads the terms in a data directory. A marker that is unusable adds none, because the member waits for it anyway.
    pub fn of(dir: &Path) -> StoreTerms {
        match DirectoryState::inspect(&RealDisk, dir).unwrap_or_default() {
            DirectoryState::Restored => StoreTerms::of_restored(dir),
            state if state.has_run() && layout::has_authority(dir) => {
                StoreTerms { clients: ClientAccess::ClusterCertificate, original: None }
            }
            state if state.has_run() => {
                StoreTerms { clients: PeerNote::recorded_access(&RealDisk, dir), original: None }
            }
            _ => StoreTerms::default(),
        }
    }

    fn of_restored(dir: &Path) -> StoreTerms {
        let plan = CardPlan::read(&RealDisk, dir).ok().flatten();
        let replaced = PeerNote::read(&RealDisk, dir, Marker::Former).ok().flatten().unwrap_or_default();

        let clients = if layout::is_restored_with_tls(dir) {
            ClientAccess::ClusterCertificate
        } else {
            // The backup has no CAs, and so the store is none from `bramble init`, whatever it has replaced.
            replaced.clients.min(ClientAccess::OperatorCertificate)
        };
        StoreTerms { clients, original: plan.and_then(|plan| plan.original().cloned()) }
    }

    /// Returns whether settings that were checked against `checked`, and that require `served` of clients, meet these terms.
    pub fn are_met(&self, checked: &StoreTerms, served: Option<ClientAccess>) -> bool {
        let is_guarded = self.clients <= checked.clients.max(served.unwrap_or_default());
        is_guarded && (self.original.is_none() || self.original == checked.original)
    }
}

#[cfg(test)]
mod tests {
    use super::ClientAccess::{ClusterCertificate, Open, OperatorCertificate};
    use super::*;

    #[test]
    fn settings_are_outdated_only_by_a_demand_that_they_were_not_checked_against() {
        let needs = |clients| StoreTerms { clients, original: None };
        let card = |name| StoreTerms { clients: Open, original: Some(RosterMember::new(name, &[], &[])) };

        for (case, checked, served, present, is_met) in [
            ("a plain store is restored", needs(Open), Open, needs(Open), true),
            ("a store with TLS is restored", needs(Open), Open, needs(ClusterCertificate), false),
            ("a guarded store is copied in", needs(Open), Open, needs(OperatorCertificate), false),
            (
                "`init` has created its store",
                needs(Open),
                ClusterCertificate,
                needs(ClusterCertificate),
                true,
            ),
            (
                "the operator has chosen a drill",
                needs(ClusterCertificate),
                Open,
                needs(ClusterCertificate),
                true,
            ),
            ("the store is set aside", needs(ClusterCertificate), ClusterCertificate, needs(Open), true),
            ("a member's backup is restored", needs(Open), ClusterCertificate, card("a"), false),
            ("that restore is repeated", card("a"), Open, card("a"), true),
            ("another member's is restored", card("a"), Open, card("b"), false),
            ("the restored store has been opened", card("a"), Open, needs(Open), true),
        ] {
            assert_eq!(present.are_met(&checked, Some(served)), is_met, "{case}");
        }
    }
}
