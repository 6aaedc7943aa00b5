//! Guesses the forks that backups do not record. Only here do dates and the size of a gap between revisions say whether one
//! store has come from another.
//!
//! etcd records no history. Neither do the images that 0.2.0 and earlier have written into a folder. The images of a
//! member that has joined a restored store name the earlier store, but not the revision at which the two parted.
use bramble_core::ancestry::{ForkKind, Relation};
use bramble_core::members::Incarnation;

use crate::{FileBackup, History};

/// The smallest gap between two revisions that counts as the bump of a restore. By default, a restore adds twice this
/// amount.
const BUMP_MIN: i64 = 500_000_000;
/// A restore of etcd bumps the revision beyond this value. Unrelated etcds can have the same identity, because they may
/// all be named `default` at `localhost`, but their revisions stay below it.
const BUMPED_REVISION_MIN: i64 = 1_000_000_000;

/// Returns a history for the store whose oldest file is `first`. The history continues the store whose newest file is
/// `last` if `first` seems to come from that store, and was made after `last`.
pub(crate) fn history_of_files(first: &FileBackup, last: &FileBackup) -> History {
    let has_same_id = first.cluster == last.cluster;
    let bump = first.revision - last.revision;

    let seems_to_follow = match incarnation_of(first).relation_to(incarnation_of(last)) {
        _ if last.incarnation == 0 => has_same_id && bump >= 0,
        Relation::Descendant(fork) if fork.by == ForkKind::Recovery => bump >= 0,
        Relation::Descendant(_) => bump >= BUMP_MIN,
        // The cluster ID decides if a file records no predecessor, or if its predecessor has left no file.
        Relation::Siblings { .. } | Relation::Unknown => has_same_id && bump >= BUMP_MIN,
        Relation::Same | Relation::Ancestor(_) | Relation::Unrelated => false,
    };

    let own = History::named(first.store());
    if seems_to_follow && first.made_at_s >= last.made_at_s {
        own.continuing(&History::named(last.store()), last.revision, 1)
    } else {
        own
    }
}

fn incarnation_of(file: &FileBackup) -> Incarnation {
    // A version that records a history also records the predecessor, so such a file without one belongs to an original.
    let without_predecessor = if file.history.is_some() { 0 } else { Incarnation::UNKNOWN };
    Incarnation { id: file.incarnation, replaces: file.predecessor.unwrap_or(without_predecessor) }
}

/// All that a backup of etcd says about its place in a history.
#[derive(Clone, Copy, Debug)]
pub struct EtcdBackup {
    /// The newest revision.
    pub revision: i64,
    /// Unix time.
    pub made_at_s: u64,
}

/// Returns the revision up to which an etcd continues another etcd with the same identity. It continues the other one
/// if the `earlier` backups ended before its `own` began, and at a lower revision.
pub fn fork_of_etcd(own: &[EtcdBackup], earlier: &[EtcdBackup]) -> Option<i64> {
    // The highest revision and the latest time are from different backups if the other etcd came up blank, and saved
    // that state, before it was restored.
    let highest = earlier.iter().map(|backup| backup.revision).max()?;
    let ended_at_s = earlier.iter().map(|backup| backup.made_at_s).max()?;

    let restored = own.iter().filter(|backup| backup.revision > highest.max(BUMPED_REVISION_MIN));
    let began_at_s = restored.map(|backup| backup.made_at_s).min()?;
    (began_at_s >= ended_at_s).then_some(highest)
}

/// Returns whether an etcd at `revision` has started blank since it saved `highest_saved`. Concurrent saves, and a restore
/// without a bump, go back only a little.
pub fn has_etcd_lost_data(revision: i64, highest_saved: i64) -> bool {
    revision < highest_saved / 2
}
