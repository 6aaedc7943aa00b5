//! How two histories are related. Starts, running members and backups all ask [`relate`].
//!
//! A *timeline* is a run of revisions that only one store has written. A restore, a recovery or a copy of a directory
//! begins a new one, which shares the revisions up to its *fork* with the timeline that it came from. Only what was
//! recorded at a fork counts: dates, addresses and the size of a gap between revisions prove nothing.
//!
//! | what the two ancestries say | relation |
//! |---|---|
//! | they name the same timeline | `Same` |
//! | the other lists this timeline | `Ancestor` |
//! | this one lists the other's timeline | `Descendant` |
//! | both list a third | `Siblings` |
//! | nothing in common, and both are named and reach back to an empty store | `Unrelated` |
//! | nothing in common otherwise | `Unknown` |
//!
//! A caller that gets `Unknown` must wait, or ask the owner, before it acts against either history.

/// A timeline and those that it came from. `Id` is the name of a timeline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ancestry<Id> {
    /// `None` if the store has no name yet, or a backup does not record it.
    pub timeline: Option<Id>,
    /// The earlier timelines, oldest first.
    pub forks: Vec<Fork<Id>>,
    /// Whether the oldest timeline is known to have begun as an empty store.
    pub is_complete: bool,
}

/// An earlier timeline, and where the history has left it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fork<Id> {
    /// The timeline that was left.
    pub from: Id,
    /// Where and how it was left.
    pub point: ForkPoint,
}

/// Where and how a history has left a timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForkPoint {
    /// The last revision that the two share; `None` if it was not recorded.
    pub revision: Option<i64>,
    /// What has begun the later timeline.
    pub by: ForkKind,
}

/// What begins a timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForkKind {
    /// A backup was restored. That may be a drill, so it says nothing about the fate of the earlier store.
    Restore,
    /// A member was recovered, which declares the other members of the earlier store lost.
    Recovery,
    /// The record does not say. It may also be a restart of a single member, or a copy of its directory.
    Unrecorded,
}

/// What one history is to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// Both are states of one timeline.
    Same,
    /// The other history has left this one's timeline at this point.
    Ancestor(ForkPoint),
    /// This history has left the other's timeline at this point.
    Descendant(ForkPoint),
    /// Both have left a third timeline.
    Siblings {
        /// The last revision that they share; `None` if it was not recorded.
        since: Option<i64>,
    },
    /// They have never shared a revision.
    Unrelated,
    /// The records do not tell.
    Unknown,
}

/// Returns what `one` is to `other`.
pub fn relate<Id: PartialEq>(one: &Ancestry<Id>, other: &Ancestry<Id>) -> Relation {
    if one.timeline.is_some() && one.timeline == other.timeline {
        return Relation::Same;
    }

    match (other.fork_from(one), one.fork_from(other)) {
        // A cluster that has shrunk to one member and grown again returns to its timeline. The later fork counts.
        (Some(left), Some(returned)) if returned.revision > left.revision => {
            return Relation::Descendant(returned);
        }
        (Some(point), _) => return Relation::Ancestor(point),
        (None, Some(point)) => return Relation::Descendant(point),
        (None, None) => {}
    }

    for fork in one.forks.iter().rev() {
        if let Some(theirs) = other.point_on(&fork.from) {
            let since = fork.point.revision.zip(theirs.revision).map(|(own, theirs)| own.min(theirs));
            return Relation::Siblings { since };
        }
    }

    if one.is_fully_known() && other.is_fully_known() { Relation::Unrelated } else { Relation::Unknown }
}

impl<Id: PartialEq> Ancestry<Id> {
    fn fork_from(&self, earlier: &Ancestry<Id>) -> Option<ForkPoint> {
        self.point_on(earlier.timeline.as_ref()?)
    }

    fn point_on(&self, timeline: &Id) -> Option<ForkPoint> {
        self.forks.iter().rev().find(|fork| fork.from == *timeline).map(|fork| fork.point)
    }

    fn is_fully_known(&self) -> bool {
        self.timeline.is_some() && self.is_complete
    }
}

#[cfg(test)]
mod tests {
    use super::ForkKind::{Recovery, Restore, Unrecorded};
    use super::*;

    fn at(revision: i64, by: ForkKind) -> ForkPoint {
        ForkPoint { revision: Some(revision), by }
    }

    fn reversed(relation: Relation) -> Relation {
        match relation {
            Relation::Ancestor(point) => Relation::Descendant(point),
            Relation::Descendant(point) => Relation::Ancestor(point),
            symmetric => symmetric,
        }
    }

    fn created(timeline: char) -> Ancestry<char> {
        Ancestry { timeline: Some(timeline), forks: Vec::new(), is_complete: true }
    }

    fn forked(timeline: char, parent: &Ancestry<char>, point: ForkPoint) -> Ancestry<char> {
        let mut ancestry = parent.clone();
        ancestry.forks.extend(parent.timeline.map(|from| Fork { from, point }));
        ancestry.timeline = Some(timeline);
        ancestry
    }

    #[test]
    fn each_row_of_the_table_holds_in_both_directions() {
        let original = created('a');
        let restored = forked('b', &original, at(10, Restore));
        let recovered = forked('c', &original, at(20, Recovery));
        let grandchild = forked('d', &restored, at(30, Unrecorded));
        let returned = forked('a', &restored, at(40, Unrecorded));
        let undated = forked('e', &original, ForkPoint { revision: None, by: Restore });
        let unnamed_restore = Ancestry { timeline: None, ..restored.clone() };
        let unnamed = Ancestry { timeline: None, ..created('f') };
        let imported = Ancestry { is_complete: false, ..created('g') };

        for (one, other, expected) in [
            (&original, &original, Relation::Same),
            (&original, &restored, Relation::Ancestor(at(10, Restore))),
            (&original, &recovered, Relation::Ancestor(at(20, Recovery))),
            (&original, &grandchild, Relation::Ancestor(at(10, Restore))),
            (&original, &unnamed_restore, Relation::Ancestor(at(10, Restore))),
            (&restored, &returned, Relation::Ancestor(at(40, Unrecorded))),
            (&restored, &recovered, Relation::Siblings { since: Some(10) }),
            (&grandchild, &recovered, Relation::Siblings { since: Some(10) }),
            (&restored, &undated, Relation::Siblings { since: None }),
            (&unnamed_restore, &unnamed_restore, Relation::Siblings { since: Some(10) }),
            (&restored, &created('z'), Relation::Unrelated),
            (&original, &imported, Relation::Unknown),
            (&original, &unnamed, Relation::Unknown),
            (&unnamed, &unnamed, Relation::Unknown),
        ] {
            assert_eq!(relate(one, other), expected, "{one:?} to {other:?}");
            assert_eq!(relate(other, one), reversed(expected), "{other:?} to {one:?}");
        }
    }
}
