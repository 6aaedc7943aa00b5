//! Adds files of changes to a backup. A member runs one process for each file, so a ticket carries all that it needs.
//! A bucket's listings and reads may be rationed, so most files take one request there.
//!
//! ```text
//!   file    HMAC-SHA-256 of its label and the rest (32) │ the changes, encrypted like the backup
//! ```
use bramble_core::snapshot::image::ChangeBatch;
use bramble_setup::backups::backup_call::{ShipReply, ShipRequest};
use bramble_setup::backups::backup_url::BackupUrl;
use bytes::Bytes;
use ring::hmac;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::change_files::ChangeLabel;
use super::file_key::short_hash;
use super::piece::IdKey;
use super::{Backup, ClusterFolder, Identities, Recipients, Storage};
use crate::cli::report::Failure;

const SIGNATURE_BYTES: usize = 32;
/// On another machine, a chain is compared with its listing after this many files, or after a pause of this length.
const AUDIT_EVERY_FILES: u64 = 30;
const AUDIT_AFTER_S: u64 = 1800;

/// What the files of a chain need to know about their backup.
#[derive(Serialize, Deserialize)]
struct ChainTicket {
    /// The cluster's directory.
    folder: String,
    /// The paths of the manifest and of the marker. A prune removes the marker first, and the manifest last.
    manifest: String,
    marker: String,
    base: String,
    chain: String,
    key: IdKey,
    /// The public keys, including that of a passphrase.
    recipients: Vec<String>,
}

impl ClusterFolder {
    /// Protects a backup from prunes, and returns the ticket for its changes. Returns `None` if a prune may be about to
    /// remove it.
    pub(super) async fn begin_chain(
        &self,
        backup: &Backup,
        is_new: bool,
        key: &IdKey,
        recipients: Option<&Recipients>,
    ) -> Result<Option<String>, Failure> {
        // An idle store reuses its last backup, which has its marker already.
        let listed = if is_new { None } else { self.list_changes().await?.remove(&backup.stem()) };
        let marker = match listed.unwrap_or_default().markers.first() {
            Some(name) => self.change_path(name),
            None => self.storage.touch(&self.change_path(&backup.stem())).await?,
        };

        // A prune lists the manifests and then the markers, and removes a backup only for a newer one. So either it sees
        // this marker, or this listing has the newer backup.
        let mut later: Vec<_> = self.backups().await?.into_iter().map(|(other, _)| other).collect();
        later.retain(|other| other.revision >= backup.revision && other.name() != backup.name());
        if self
            .manifests(later)
            .await?
            .iter()
            .any(|(other, _)| other.is_readable() && other.continues(backup))
        {
            return Ok(None);
        }

        let public_keys = recipients.into_iter().flat_map(|keys| {
            let (given, of_passphrase) = keys.text().split_at(keys.given_text().len());
            [given.to_owned(), of_passphrase.to_owned()]
        });
        let ticket = ChainTicket {
            folder: self.path.clone(),
            manifest: backup.path(),
            marker,
            base: backup.stem(),
            chain: self.storage.nonce(),
            key: *key,
            recipients: public_keys.collect(),
        };
        Ok(Some(serde_json::to_string(&ticket)?))
    }
}

/// Stores and verifies one file of changes.
///
/// # Errors
/// The request or the file is invalid, or the storage fails. The file may have been stored all the same.
pub async fn ship(storage: &Storage, request: &ShipRequest, changes: &[u8]) -> Result<ShipReply, Failure> {
    let ticket: ChainTicket = serde_json::from_str(&request.ticket)?;
    let batch = ChangeBatch::decode(changes)?;
    let label = ChangeLabel {
        base: ticket.base.clone(),
        chain: ticket.chain.clone(),
        number: request.number,
        revision: batch.revision,
        sealed_at_s: batch.times.last().map_or(0, |note| note.seen_at_s),
        span_s: request.span_s,
    };
    drop(batch);

    let contents = match Recipients::read(&ticket.recipients, None)? {
        Some(recipients) => recipients.encrypt(changes)?,
        None => changes.to_vec(),
    };
    let signature = hmac::sign(&signing_key(&ticket.key, &label), &contents);
    let stored = Bytes::from([signature.as_ref(), &contents].concat());

    let is_local = BackupUrl(storage.url()).folder().is_some();
    let is_audited =
        is_local || request.number.is_multiple_of(AUDIT_EVERY_FILES) || request.span_s >= AUDIT_AFTER_S;
    // A prune may remove a chain that has no file yet.
    let looks_for_backup = is_audited || request.number == 1 || !storage.is_bucket();

    // The marker is also missing if the backup disk is unmounted, so no file lands on the disk below its mount point.
    if looks_for_backup && !storage.exists(&ticket.marker).await? {
        return Ok(ShipReply::BackupIsGone);
    }

    let folder = ClusterFolder::at(storage, &ticket.folder);
    let stem = folder.change_path(&format!("{}.{}", label.text(), short_hash(&stored)));
    let attempt = || async {
        storage.create_and_read_back(&format!("{stem}.{}-{}", storage.nonce(), stored.len()), &stored).await
    };
    storage.retried(attempt).await?;

    // An earlier version's prune removes the manifest and leaves the marker, so the manifest is checked too.
    if looks_for_backup && !storage.exists(&ticket.manifest).await?
        || is_audited && request.number > 1 && !folder.has_files_before(&label).await?
    {
        return Ok(ShipReply::BackupIsGone);
    }
    Ok(ShipReply::Stored)
}

impl ClusterFolder {
    /// Returns whether all earlier files of a chain exist, with their sizes. Without them, no restore can use the file
    /// `last`.
    async fn has_files_before(&self, last: &ChangeLabel) -> Result<bool, Failure> {
        let mut files = self.list_changes().await?.remove(&last.base).unwrap_or_default().files;
        files.retain(|file| file.label.chain == last.chain && file.label.number < last.number);

        let mut count = 0;
        for copies in files.chunk_by(|one, other| one.label.number == other.label.number) {
            // The listed size may be wrong.
            count +=
                u64::from(copies.iter().any(|file| !file.has_other_size) || self.has_intact(copies).await?);
        }
        Ok(count + 1 == last.number)
    }
}

/// Returns the changes in a file; `None` unless a holder of `key` has stored them under this label.
pub(super) fn open(
    stored: &[u8],
    label: &ChangeLabel,
    key: &IdKey,
    identities: Option<&Identities>,
) -> Option<Vec<u8>> {
    let (signature, contents) = stored.split_at_checked(SIGNATURE_BYTES)?;
    hmac::verify(&signing_key(key, label), contents, signature).ok()?;
    match identities {
        Some(identities) => identities.decrypt(contents).ok(),
        None => Some(contents.to_vec()),
    }
}

fn signing_key(key: &IdKey, label: &ChangeLabel) -> hmac::Key {
    let derived =
        Sha256::new_with_prefix(b"signatures of changes 1").chain_update(key).chain_update(label.text());
    hmac::Key::new(hmac::HMAC_SHA256, &derived.finalize())
}
