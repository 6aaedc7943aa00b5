//! Tells an old copy of a card from a card that has a clone, and orders the newest backups of two destinations.
//!
//! An old copy and an original both find a backup of their own store with a higher revision. But an old copy has not
//! run while the real card went on, so the backup descends from the copy's last timeline, and has all of the copy's
//! writes. An original has run since its clone was taken: it has begun a timeline of its own, or has written beyond the
//! fork. A member begins a timeline only after it has looked at its backups, or has saved the state that it must still
//! compare. So an old copy cannot pass for an original by being started.
//!
//! | the directory is to the backup | it is |
//! |---|---|
//! | the same timeline | an old copy |
//! | an ancestor, at or before the fork | an old copy |
//! | an ancestor, beyond the fork | an original whose running card was cloned |
//! | a descendant, with the backup beyond the fork | such a clone |
//! | a sibling | an original or its clone |
//! | unknown, or the records may be incomplete | possibly an old copy, so the owner is asked |
//!
//! No record separates two cases whose directories are equal. An original that has neither started nor written since it
//! was cloned counts as an old copy. A spare card that was started once, before its original went on, counts as a clone.
use std::cmp::Ordering;

use bramble_core::ancestry::{Relation, relate};

use crate::History;

/// A state of a store, in a data directory or a backup.
#[derive(Clone, Copy, Debug)]
pub struct StoreState<'a> {
    /// `None` if it was not recorded.
    pub history: Option<&'a History>,
    /// The newest revision.
    pub revision: i64,
}

impl<'a> StoreState<'a> {
    /// Returns the state of a running member. The member is still on its timeline, so any backup that has left that
    /// timeline is from another copy.
    pub fn running(history: Option<&'a History>) -> StoreState<'a> {
        StoreState { history, revision: i64::MAX }
    }

    /// Returns whether two states of one store are known to be of two copies that have both run.
    pub fn has_parted_from(self, other: StoreState<'_>) -> bool {
        let (Some(own), Some(its)) = (self.history, other.history) else { return false };
        let is_exact = own.has_exact_forks() && its.has_exact_forks();
        let is_beyond =
            |fork: Option<i64>, revision: i64| is_exact && fork.is_some_and(|fork| revision > fork);

        match relate(&own.ancestry(), &its.ancestry()) {
            Relation::Unrelated => true,
            Relation::Siblings { .. } => own.would_list(its) && its.would_list(own),
            Relation::Ancestor(fork) => is_beyond(fork.revision, self.revision),
            Relation::Descendant(fork) => is_beyond(fork.revision, other.revision),
            Relation::Same | Relation::Unknown => false,
        }
    }

    /// Returns whether a backup of the same store suggests that this state is an old copy.
    pub fn is_behind(self, backup: StoreState<'_>) -> bool {
        self.revision < backup.revision && !self.has_parted_from(backup)
    }

    /// Returns the last revision of this state's history that the history `later` continues. `store` is the
    /// [name](crate::store_name) of this state's store. It is `None` if that store has several histories, because the
    /// name then identifies none of them.
    pub fn fork_in(self, later: &History, store: Option<&str>) -> Option<i64> {
        let by_timeline = self.history.and_then(|own| later.fork_from(own.timeline()));
        by_timeline.max(store.and_then(|store| later.fork_from_store(store)))
    }
}

/// The newest state at a destination that has only one history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewestState {
    /// The [name](crate::store_name) of its store.
    pub store: String,
    /// `None` if it was not recorded.
    pub history: Option<History>,
    /// The newest revision.
    pub revision: i64,
}

impl NewestState {
    /// Returns `Less` if `other` continues this state. Returns `None` if neither is known to continue the other.
    pub fn order(&self, other: &NewestState) -> Option<Ordering> {
        if self.store == other.store {
            let has_parted = self.state().has_parted_from(other.state());
            return (!has_parted).then(|| self.revision.cmp(&other.revision));
        }

        match (self.is_superseded_by(other), other.is_superseded_by(self)) {
            (true, false) => Some(Ordering::Less),
            (false, true) => Some(Ordering::Greater),
            _ => None,
        }
    }

    fn is_superseded_by(&self, later: &NewestState) -> bool {
        let fork = later.history.as_ref().and_then(|later| self.state().fork_in(later, Some(&self.store)));
        fork.is_some_and(|fork| self.revision <= fork)
    }

    fn state(&self) -> StoreState<'_> {
        StoreState { history: self.history.as_ref(), revision: self.revision }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_row_of_the_table_holds() {
        // The directory is at revision 10, and the backup at 20.
        for (own, backup, is_old_copy) in [
            ("start-7-a", "start-7-a", true),
            ("start-7-a", "start-7-b,start-7-a:10", true),
            ("start-7-a", "start-7-b,start-7-a:15", true),
            ("start-7-a", "start-7-b,start-7-a:9", false),
            ("start-7-b,start-7-a:9", "start-7-a", false),
            ("start-7-b,start-7-a:9", "start-7-c,start-7-a:9", false),
            ("start-7-b,start-7-a:10", "start-7-c,start-7-a:10", false),
            ("start-7-b,before-7:3", "start-7-c,before-7:8", false),
            ("start-7-a", "start-7-b", true),
            ("", "start-7-b", true),
            ("start-7-a", "", true),
            ("start-a", "start-7-b,start-a:9", true),
            ("start-7-a", "start-b,start-7-a:9", true),
            ("start-7-a", "cluster-7,start-7-a:9", true),
            ("start-7-a,cluster-7:9", "cluster-7", true),
            ("start-7-b,start-7-a:9", "cluster-7,start-7-a:9,start-7-c:15", false),
            ("start-7-a,cluster-6:9", "cluster-7,cluster-6:9", true),
        ] {
            let histories = [own, backup].map(|text| text.parse::<History>().ok());
            let directory = StoreState { history: histories[0].as_ref(), revision: 10 };
            let saved = StoreState { history: histories[1].as_ref(), revision: 20 };

            assert_eq!(directory.is_behind(saved), is_old_copy, "{own} to {backup}");
            assert_eq!(saved.has_parted_from(directory), !is_old_copy, "{backup} to {own}");
            assert!(!saved.is_behind(directory), "{backup} to {own}");
        }
    }
}
