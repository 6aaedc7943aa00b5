//! Keeps the backups of an etcd that has lost its data apart from those before.
//!
//! An etcd that starts on an empty directory gets its old cluster ID, and records no incarnation. In the old directory, its
//! backups would pass for newer ones once it has reached the old revision, and would then displace the real data.
use bramble_setup::internal::backup_url::BackupUrl;
use bramble_setup::layout::quoted;
use bramble_setup::pasted::without_secrets;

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
    /// The directories of one cluster ID count its losses in place of an incarnation. `current_revision` is `None` if
    /// the member may be stale.
    pub(crate) async fn find(
        storage: &Storage,
        id: u64,
        current_revision: Option<i64>,
    ) -> Result<EtcdFolder, Failure> {
        let folder = |losses| ClusterFolder::of(storage, SavedCluster { id, incarnation: losses });
        // The login may be limited to the cluster's first directory.
        let existing = ClusterFolder::all(storage).await.unwrap_or_default();
        let exists = |losses: &u64| existing.iter().any(|other| other.path == folder(*losses).path);
        let mut losses = (1..=LOSSES_MAX).rfind(exists).unwrap_or(0);

        // Concurrent saves, and a restore without a bump, go back only a little.
        let newest = folder(losses).highest_backup().await?;
        if newest.zip(current_revision).is_some_and(|(newest, current)| current < newest.revision / 2) {
            folder(losses + 1).inherit_etcd_identity(&folder(losses)).await?;
            losses += 1;
        }

        let before_loss = match losses.checked_sub(1) {
            Some(earlier) => folder(earlier).highest_backup().await?,
            None => None,
        };
        Ok(EtcdFolder { folder: folder(losses), before_loss })
    }
}

impl ClusterFolder {
    async fn highest_backup(&self) -> Result<Option<Backup>, Failure> {
        Ok(self.backups().await?.into_iter().map(|(backup, _)| backup).max_by_key(|backup| backup.revision))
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
