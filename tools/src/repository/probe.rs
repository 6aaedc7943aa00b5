//! Finds out whether backups can go to a URL, and what protects those that are there.
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::storage::UNVERIFIED;
use super::{BackupList, ClusterFolder, Recipients, Storage, Verification, passphrase};
use crate::cli::report::Failure;
use crate::context::Context;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct ProbeResult {
    /// The key of the newest encrypted backup, if a passphrase protects it.
    locked_key: Option<String>,
    /// Whether any backup is of a store that was written to.
    pub(crate) has_data: bool,
    pub(crate) warning: Option<String>,
}

impl ProbeResult {
    pub(crate) fn has_passphrase(&self) -> bool {
        self.locked_key.is_some()
    }

    /// Returns `None` if the newest backup has no passphrase.
    pub(crate) fn is_opened_by(&self, passphrase: &str) -> Option<bool> {
        self.locked_key.as_ref().map(|locked| passphrase::opens(locked, passphrase))
    }
}

/// Writes a file, reads it back, and removes it.
pub(crate) async fn probe(url: &str, context: Context) -> Result<ProbeResult, Failure> {
    if !cfg!(feature = "remote") {
        return Err(Failure::new("this bramblectl was built without encryption; use a default build"));
    }

    let storage = Storage::open(url, context)?.with_verification(Verification::Contents);
    let write = || async {
        let name = format!("probe-{}{UNVERIFIED}", storage.nonce());
        storage.create_verified(&name, &Bytes::from_static(b"A test by bramblectl backup setup.\n")).await?;
        Ok(name)
    };
    let name = storage.retried(write).await?;

    let mut result = ProbeResult::default();
    if let Err(error) = storage.remove(&name).await {
        result.warning = Some(format!(
            "This login cannot delete files ({error}), so old backups will not be removed. Prune them with \
             another login."
        ));
    }

    let backups = BackupList::find(&storage).await?;
    result.has_data = backups.0.iter().any(|backup| backup.reach() > 1);
    let encrypted = backups.0.iter().filter(|backup| backup.is_encrypted());
    if let Some(newest) = encrypted.max_by_key(|backup| (backup.made_at_s, backup.revision)) {
        let manifest = ClusterFolder::beside(&storage, newest).required_manifest(newest).await?;
        result.locked_key.clone_from(&manifest.locked_key);
    }
    Ok(result)
}

/// Returns the public keys that these words of `--encrypt-to` name, as one word.
pub(crate) fn public_keys(words: &[String]) -> Result<Option<String>, Failure> {
    Ok(Recipients::read(words, None)?.map(|recipients| recipients.text().to_owned()))
}
