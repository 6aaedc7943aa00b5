//! Finds the directories at a URL that hold parts of backups, but no manifest. Such a URL is not empty: a store has saved
//! there, and a copy of the storage may still have the manifests.
use bramble_setup::backups::backup_url::BackupUrl;
use serde_json::{Value, json};

use super::{BackupList, ClusterFolder, SavedCluster, Storage};
use crate::cli::report::Failure;

/// A cluster's directory without a manifest.
pub(crate) struct BackupRemains {
    /// The directory, as in [`ClusterFolder`].
    folder: String,
    /// The URL of the directory, without options.
    place: String,
    has_changes: bool,
}

impl BackupList {
    /// Returns the directories that have pieces or changes, but no backup in this list. Pieces that a prune has marked for
    /// deletion do not count.
    ///
    /// # Errors
    /// The URL cannot be read.
    pub(crate) async fn remains(&self, storage: &Storage) -> Result<Vec<BackupRemains>, Failure> {
        let mut found = Vec::new();
        for folder in ClusterFolder::all_known(storage).await? {
            if self.0.iter().any(|backup| backup.folder == folder.path) {
                continue;
            }

            let listing = folder.list().await?;
            let has_pieces = listing.pieces.values().flatten().any(|file| !listing.is_marked(file));
            let has_changes = listing.has_changes
                && folder.list_changes().await?.values().any(|changes| changes.last().is_some());

            if listing.backups.is_empty() && (has_pieces || has_changes) {
                let place = format!("{}/{}", BackupUrl(storage.full_url()).place(), folder.path);
                found.push(BackupRemains { folder: folder.path, place, has_changes });
            }
        }
        Ok(found)
    }

    /// Describes the remains that concern a member without data, in the form of [`BackupList::lineages_json`].
    ///
    /// Changes prove that a manifest is lost. Pieces alone may be left from a first upload that was cut short, so they do not
    /// keep a member from restoring another store's backup.
    ///
    /// # Errors
    /// The URL cannot be read.
    pub(crate) async fn remains_json(
        &self,
        storage: &Storage,
        own: SavedCluster,
    ) -> Result<Vec<Value>, Failure> {
        let has_data = self.0.iter().any(|backup| backup.reach() > 1);
        let mut remains = self.remains(storage).await?;
        remains.retain(|found| found.folder != own.folder() && (found.has_changes || !has_data));

        let describe = |found: &BackupRemains| {
            json!({
                "url": found.place,
                "made_at": "",
                "revision": 0,
                "single_member": false,
                "unrestorable": found.describe(),
            })
        };
        Ok(remains.iter().map(describe).collect())
    }
}

impl BackupRemains {
    pub(crate) fn describe(&self) -> String {
        let (parts, cause) = if self.has_changes {
            ("saved changes", "The manifests were deleted")
        } else {
            ("pieces of backups", "Either the manifests were deleted, or the first upload has not finished")
        };
        format!(
            "{} has {parts}, but no manifest, so nothing there can be restored. {cause}. If the storage has a trash, \
             earlier versions or a copy, bring back the files *.json of that directory",
            self.place
        )
    }
}
