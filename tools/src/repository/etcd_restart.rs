//! Keeps the backups of an etcd that has lost its data apart from the backups that it made before the loss.
//!
//! An etcd that starts on an empty directory gets its old cluster ID, and records no incarnation. In the old directory, its
//! backups would pass for newer ones once it has reached the old revision, and would then displace the real data.
use std::collections::BTreeSet;

use bramble_retention::legacy::has_etcd_lost_data;

use super::backend::BackendErrorKind;
use super::{ClusterFolder, SavedCluster, Storage};
use crate::cli::report::Failure;

/// The name of a directory has only a hash of its number, so the search for the last one needs a bound.
const LOSSES_MAX: u64 = 1000;

/// Returns where a running etcd saves. `current_revision` is `None` if the member may be stale.
pub(crate) async fn folder_of_etcd(
    storage: &Storage,
    id: u64,
    current_revision: Option<i64>,
) -> Result<ClusterFolder, Failure> {
    let losses = recorded_losses(storage, id).await?;
    let folder = folder_after(storage, id, losses);

    if let Some(current_revision) = current_revision
        && let Some(highest) = folder.highest_backup().await?
        && has_etcd_lost_data(current_revision, highest.revision)
    {
        folder.mark_data_lost().await?;
        let next = folder_after(storage, id, losses + 1);
        next.inherit_etcd_identity(&folder).await?;
        return Ok(next);
    }
    Ok(folder)
}

/// Returns the directory for an etcd after this many losses of its data. That number takes the place of the
/// incarnation, which etcd lacks.
fn folder_after(storage: &Storage, id: u64, losses: u64) -> ClusterFolder {
    ClusterFolder::of(storage, SavedCluster { id, incarnation: losses })
}

/// Returns the number of the last directory of a cluster ID. Fails if that is unknown, because a guess could mix two
/// histories.
async fn recorded_losses(storage: &Storage, id: u64) -> Result<u64, Failure> {
    match storage.list("").await {
        Ok(entries) => {
            let names: BTreeSet<_> = entries.into_iter().map(|entry| entry.name).collect();
            let exists = |losses: &u64| names.contains(&folder_after(storage, id, *losses).path);
            Ok((1..=LOSSES_MAX).rfind(exists).unwrap_or(0))
        }
        // The login may be limited to the first directory.
        Err(error) if error.kind == BackendErrorKind::Permanent => {
            let first = folder_after(storage, id, 0).copy_markers().await?;
            if first.has_lost_data() { Err(error.into()) } else { Ok(0) }
        }
        Err(error) => Err(error.into()),
    }
}
