//! Removes backups that need not be kept, and the pieces that no backup needs any more.
use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use bramble_retention::Retention;

use super::{BackupList, PIECES, Storage};
use crate::report::Failure;

/// The least age of a piece that is removed. A younger one may belong to a backup that is being made.
const UNUSED_FOR: Duration = Duration::from_secs(24 * 3600);

/// What was removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pruned {
    /// Number of backups.
    pub backups: usize,
    /// Number of pieces.
    pub pieces: usize,
}

/// Removes backups in each cluster's folder, except those that `retention` keeps. All backups that stay are read first,
/// so nothing is removed that one of them needs, and nothing at all unless the newest one is complete.
///
/// # Errors
/// The repository cannot be read, or nothing can be removed there.
pub async fn prune(
    storage: &Storage,
    backups: &BackupList,
    retention: &Retention,
    dry_run: bool,
) -> Result<Pruned, Failure> {
    let mut pruned = Pruned::default();
    for cluster in backups.clusters() {
        let newest_first: Vec<_> =
            backups.0.iter().rev().filter(|backup| backup.cluster() == cluster).collect();
        let kept = retention.kept(&newest_first.iter().map(|backup| backup.made_at_s).collect::<Vec<_>>());
        let (stay, go): (Vec<_>, Vec<_>) =
            newest_first.iter().enumerate().partition(|(place, _)| *place == 0 || kept.contains(place));
        if go.is_empty() {
            continue;
        }
        let whole = stay[0].1.inventory(storage).await;
        whole.map_err(|failure| Failure::new(format!("no older backup was removed: {}", failure.text)))?;
        let mut needed = BTreeSet::new();
        for (_, backup) in &stay {
            needed.extend(backup.manifest(storage).await?.pieces);
        }
        let folder = format!("{}{PIECES}", stay[0].1.folder);
        let is_old = |modified: Option<SystemTime>| {
            modified.and_then(|at| at.elapsed().ok()).is_some_and(|age| age >= UNUSED_FOR)
        };
        let pieces = storage.list(&folder).await?.into_iter();
        let unused: Vec<_> =
            pieces.filter(|found| !needed.contains(&found.name) && is_old(found.modified)).collect();
        pruned.backups += go.len();
        pruned.pieces += unused.len();
        if dry_run {
            continue;
        }
        // The backups go first: one without its pieces would look whole.
        for (_, backup) in go.iter().rev() {
            storage.remove(&backup.path()).await?;
        }
        for found in unused {
            storage.remove(&format!("{folder}{}", found.name)).await?;
        }
    }
    Ok(pruned)
}
