//! Checks the stored pieces of a backup against their recorded sizes and checksums. No decryption key is needed.
use futures_util::{StreamExt, TryStreamExt, stream};

use super::folder::Requirement;
use super::{Backup, CONCURRENCY, ClusterFolder, Storage};
use crate::cli::report::Failure;

/// Information about an intact backup that is available without restoring it.
#[derive(Clone, Copy, Debug)]
pub struct Inventory {
    /// Number of keys.
    pub keys: u64,
    /// The total stored size of the backup's pieces.
    pub bytes: u64,
    /// Whether it is encrypted.
    pub is_encrypted: bool,
    /// Whether a passphrase opens it.
    pub has_passphrase: bool,
}

impl Backup {
    /// Checks that each piece of the backup has an intact file, at the configured `Verification` level. If the
    /// storage is writable, damaged files are marked for deletion, so that the next save uploads them again regardless
    /// of its verification level.
    ///
    /// # Errors
    /// A piece is missing or damaged.
    pub async fn inventory(&self, storage: &Storage) -> Result<Inventory, Failure> {
        let folder = &ClusterFolder::at(storage, &self.folder);
        let manifest = folder.required_manifest(self).await?;
        let listing = &folder.list().await?;
        let key = manifest.plain_key();
        let need = Requirement::of(&manifest, key.as_ref());

        let check = |id| async move {
            let file = folder.first_intact(listing.files(id, need), need).await;
            // If the storage accepts the mark, it still works, and only this file is unreadable.
            if file.is_err() && folder.mark_unreadable(listing, id).await.is_ok() {
                return Ok(Err(id));
            }
            file.map(|file| file.map(|file| file.entry.bytes).ok_or(id))
        };

        let found: Vec<_> =
            stream::iter(manifest.pieces.clone()).map(check).buffered(CONCURRENCY).try_collect().await?;
        for name in folder.damaged().iter().filter(|name| !listing.marks.contains_key(*name)) {
            let _ = folder.mark(name).await;
        }

        let bytes = found.iter().copied().sum::<Result<u64, _>>().map_err(|id| {
            Failure::new(format!(
                "the backup of {} lacks {} of its {} pieces: {}; save again to upload them",
                self.made_at(),
                found.iter().filter(|found| found.is_err()).count(),
                found.len(),
                folder.missing_piece_error(listing, id, need).text
            ))
        })?;
        let has_passphrase = manifest.locked_key.is_some();
        Ok(Inventory { keys: manifest.keys, bytes, is_encrypted: manifest.encrypted, has_passphrase })
    }
}
