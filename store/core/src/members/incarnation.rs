//! The name of a store and of the one that it came from, in the form in which memberships, markers and peers carry them.
use crate::ancestry::{Ancestry, Fork, ForkKind, ForkPoint, Relation, relate};

/// Distinguishes clusters that have the same cluster and member IDs. A re-created cluster has the same IDs as its
/// predecessor, because the IDs are derived from the command-line flags.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Incarnation {
    /// Chosen at random when the cluster is bootstrapped, restored, or recovered; 0 if not yet agreed on.
    pub id: u64,
    /// Identifies the previous incarnation: its ID after a recovery, the bitwise complement of its ID after a restore,
    /// or 0 if there is none. A restore is encoded differently because it may be only a test, which must not stop the
    /// original cluster. Only [`Incarnation::ancestry`] interprets this number.
    pub replaces: u64,
}

impl Incarnation {
    /// The value of `replaces` for a cluster that was restored or recovered from an unknown incarnation.
    pub const UNKNOWN: u64 = u64::MAX;

    /// Returns a new incarnation with a random ID. `replaces` is the earlier incarnation whose state it inherits.
    pub fn new(random: u64, replaces: Option<Incarnation>) -> Incarnation {
        let known = |earlier: Incarnation| if earlier.id == 0 { Incarnation::UNKNOWN } else { earlier.id };
        Incarnation { id: random.clamp(1, Incarnation::UNKNOWN - 1), replaces: replaces.map_or(0, known) }
    }

    /// Returns a new incarnation for restored data. `replaced` is the previous incarnation's ID, as recorded by the
    /// restore.
    pub fn restored(random: u64, replaced: Option<u64>) -> Incarnation {
        Incarnation {
            replaces: replaced.map_or(Incarnation::UNKNOWN, |id| !id),
            ..Incarnation::new(random, None)
        }
    }

    /// Returns the id, if the members have agreed on one.
    pub fn agreed(self) -> Option<u64> {
        (self.id != 0).then_some(self.id)
    }

    /// Returns whether this incarnation replaces no earlier incarnation.
    pub fn is_original(self) -> bool {
        self.replaces == 0
    }

    /// Returns the store's ancestry, as far as these two numbers record it.
    ///
    /// `replaces` does not say whether it is an ID or its complement, so both readings are listed. IDs are random, so
    /// only one of them names a store.
    pub fn ancestry(self) -> Ancestry<u64> {
        let fork = |from: u64, by: ForkKind| Fork { from, point: ForkPoint { revision: None, by } };
        let forks = match self.replaces {
            0 | Incarnation::UNKNOWN => Vec::new(),
            parent => vec![fork(parent, ForkKind::Recovery), fork(!parent, ForkKind::Restore)],
        };
        Ancestry { timeline: self.agreed(), forks, is_complete: self.is_original() }
    }

    /// Returns what this store is to another.
    pub fn relation_to(self, other: Incarnation) -> Relation {
        relate(&self.ancestry(), &other.ancestry())
    }

    /// Returns whether this store is known to have been restored or recovered from `earlier`.
    pub fn descends_from(self, earlier: Incarnation) -> bool {
        matches!(self.relation_to(earlier), Relation::Descendant(_))
    }

    /// Returns whether this incarnation is known to have been recovered from a member of `earlier`.
    pub fn was_recovered_from(self, earlier: Incarnation) -> bool {
        matches!(self.relation_to(earlier), Relation::Descendant(point) if point.by == ForkKind::Recovery)
    }

    /// Returns whether this incarnation is known to have been created by a restore that either used a backup of
    /// `earlier` or overwrote a data directory of `earlier`.
    pub fn was_restored_from(self, earlier: Incarnation) -> bool {
        matches!(self.relation_to(earlier), Relation::Descendant(point) if point.by == ForkKind::Restore)
    }
}
