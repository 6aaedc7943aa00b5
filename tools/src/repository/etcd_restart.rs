//! Keeps the backups of an etcd that has lost its data apart from those before.
//!
//! An etcd that starts on an empty directory gets its old cluster ID, and records no incarnation. In the old directory, its
//! backups would pass for newer ones once it has reached the old revision, and would then displace the real data.
use std::collections::BTreeSet;

use bramble_setup::internal::backup_url::BackupUrl;
use bramble_setup::layout::quoted;
use bramble_setup::pasted::without_secrets;

use super::backend::BackendErrorKind;
use super::{Backup, BackupList, ClusterFolder, SavedCluster, Storage};
use crate::cli::report::Failure;

/// The name of a directory has only a hash of its number, so the search for the last one needs a bound.
const LOSSES_MAX: u64 = 1000;

/// Where a running etcd saves.
pub(crate) struct EtcdFolder {
    pub(crate) folder: ClusterFolder,
    /// The last backup before it lost its data.
    pub(crate) before_loss: Option<Backup>,
}

impl EtcdFolder {
    /// `current_revision` is `None` if the member may be stale.
    pub(crate) async fn find(
        storage: &Storage,
        id: u64,
        current_revision: Option<i64>,
    ) -> Result<EtcdFolder, Failure> {
        let losses = recorded_losses(storage, id).await?;
        let folder = folder_after(storage, id, losses);

        // Concurrent saves, and a restore without a bump, go back only a little.
        if let Some(current_revision) = current_revision
            && let Some(highest) = folder.highest_backup().await?
            && current_revision < highest.revision / 2
        {
            folder.mark_data_lost().await?;
            let next = folder_after(storage, id, losses + 1);
            next.inherit_etcd_identity(&folder).await?;
            return Ok(EtcdFolder { folder: next, before_loss: Some(highest) });
        }

        let before_loss = match losses.checked_sub(1) {
            Some(earlier) => folder_after(storage, id, earlier).highest_backup().await?,
            None => None,
        };
        Ok(EtcdFolder { folder, before_loss })
    }
}

/// The directories of one cluster ID count its losses in place of an incarnation.
fn folder_after(storage: &Storage, id: u64, losses: u64) -> ClusterFolder {
    ClusterFolder::of(storage, SavedCluster { id, incarnation: losses })
}

/// Returns the number of the last directory of a cluster ID. A guess would mix two histories, so it fails instead.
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

pub(crate) fn warning_of_loss(storage: &Storage, last: &Backup) -> String {
    let url = BackupList::default().url_of(BackupUrl(storage.full_url()), last);
    format!(
        "this etcd has lost its data since the backup of {} with revision {}. To get that data back, restore {} \
         instead. If the loss was intended, move that directory away",
        last.made_at(),
        last.revision,
        without_secrets(&quoted(&url))
    )
}
