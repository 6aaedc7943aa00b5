//! Decides whether a member has abandoned a store for the one that it has joined.
use bramble_core::ancestry::Relation;
use bramble_core::data_dir::peers::PeerNote;
use bramble_core::members::Incarnation;

use crate::backups::abandoned::AbandonedStore;

impl AbandonedStore {
    /// Returns the store that a member of `own` has left for it, from the member's `FORMER`.
    pub fn of(former: &PeerNote, own: Incarnation) -> Option<AbandonedStore> {
        let left = former.incarnation;
        let is_related = match own.relation_to(left) {
            Relation::Ancestor(_) | Relation::Descendant(_) | Relation::Siblings { .. } => true,
            Relation::Same | Relation::Unrelated | Relation::Unknown => false,
        };
        // A new card has had only a backup of the store.
        let has_had_store = former.roster.is_empty() && former.revision > 0;

        let store = AbandonedStore { incarnation: left.agreed()?, revision: former.revision };
        (has_had_store && is_related && own.agreed().is_some()).then_some(store)
    }
}

#[cfg(test)]
mod tests {
    use bramble_core::members::RosterMember;

    use super::*;

    #[test]
    fn only_a_member_that_had_a_related_store_has_abandoned_it() {
        let original = Incarnation { id: 1, replaces: 0 };
        let continuation = Incarnation::restored(2, Some(1));
        let twin = Incarnation::restored(3, Some(1));
        let unrelated = Incarnation { id: 4, replaces: 0 };
        let had = |incarnation| PeerNote { incarnation, revision: 7, ..PeerNote::default() };

        for (left, own) in [(original, continuation), (continuation, original), (twin, continuation)] {
            let store = AbandonedStore { incarnation: left.id, revision: 7 };
            assert_eq!(AbandonedStore::of(&had(left), own), Some(store));
        }
        assert_eq!(AbandonedStore::of(&had(unrelated), original), None);
        assert_eq!(AbandonedStore::of(&had(continuation), continuation), None);

        let mut new_card = had(original);
        new_card.roster.add([RosterMember::new("b0", &["https://b0:2380".to_owned()], &[])]);
        assert_eq!(AbandonedStore::of(&new_card, continuation), None);
    }
}
