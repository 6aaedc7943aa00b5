//! Saves an image to a repository, uploading only the pieces for which no intact copy is stored yet.
use std::io::Read;
use std::time::Duration;

use bramble_core::members::RosterMember;
use bramble_retention::History;
use bytes::Bytes;
use futures_util::StreamExt;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::backup::Backup;
use super::cut::{SplitImage, cut, id_key_derivation};
use super::folder::{Listing, Requirement};
use super::manifest::Manifest;
use super::piece::{Checksum, PieceId, pack};
use super::publish::descent;
use super::{
    Attachment, CONCURRENCY, ClusterFolder, Precedence, Recipients, SavedCluster, Storage, passphrase,
};
use crate::cli::interruption::result_of;
use crate::cli::progress::Progress;
use crate::cli::report::Failure;

/// The maximum number of pieces queued in memory.
const QUEUED_PIECES: usize = 8;
/// The maximum number of rounds of copying pieces that a concurrent prune has marked for deletion.
const COPY_ROUNDS: usize = 3;
/// A save that has stored nothing for this long is considered dead.
const ACTIVE_SAVE_TIMEOUT: Duration = Duration::from_secs(300);

/// The result of a save.
#[derive(Clone, Debug)]
pub struct Saved {
    /// The backup.
    pub backup: Backup,
    /// True if the save was skipped because the newest backup already contains the same state.
    pub unchanged: bool,
    /// Number of keys.
    pub keys: u64,
    /// The number of bytes uploaded.
    pub sent: u64,
    /// Number of pieces sent, and total number of pieces.
    pub pieces: (usize, usize),
}

/// The result of a save, with warnings for the user.
#[derive(Clone, Debug)]
pub struct SaveReport {
    /// The result.
    pub saved: Saved,
    /// Warnings about repaired damage and about backups that are dated in the future.
    pub warnings: Vec<String>,
    /// Whether this backup and the one before it are encrypted to different keys.
    pub(crate) follows_other_key: bool,
    /// The ticket for the backup's changes.
    pub chain: Option<String>,
}

/// Options for saving an image.
#[derive(Default)]
pub struct SaveOptions {
    /// The public keys to which the backup is encrypted.
    pub recipients: Option<Recipients>,
    /// The member's timeline history. If `None`, the history of the cluster recorded in the image is used.
    pub history: Option<History>,
    /// Keys the names of pieces if the image has no incarnation. Without it, such encrypted backups share no pieces.
    pub(crate) secret: Option<u64>,
    /// Whether the image's roster is current, as that of a running member is.
    pub(crate) roster: Precedence,
    /// What the caller attaches after the save, if that is encrypted.
    pub(crate) attachments: Vec<Attachment>,
    /// The roster for an image of etcd, which has none.
    pub(crate) etcd_members: Vec<RosterMember>,
    /// Whether changes will be added to the backup.
    pub begins_chain: bool,
    /// Whether the image comes from a file, which may be older than the backups that are there.
    pub(crate) is_of_file: bool,
}

impl Saved {
    /// Returns the newest backup of a cluster, if it was created at or after `since_s`.
    ///
    /// # Errors
    /// The repository cannot be read.
    pub async fn before(
        storage: &Storage,
        cluster: SavedCluster,
        since_s: u64,
    ) -> Result<Option<Saved>, Failure> {
        Ok(ClusterFolder::of(storage, cluster)
            .saved_since(since_s, &SaveOptions::default())
            .await?
            .map(|report| report.saved))
    }
}

impl ClusterFolder {
    /// Saves an image of the directory's cluster. Pieces left by an interrupted save are reused by the next save.
    ///
    /// # Errors
    /// The image cannot be read, or the repository cannot be written.
    pub async fn save(
        &self,
        cluster: SavedCluster,
        image: impl Read + Send + 'static,
        options: SaveOptions,
    ) -> Result<SaveReport, Failure> {
        let SaveOptions {
            mut recipients,
            history,
            secret,
            roster: precedence,
            mut attachments,
            etcd_members,
            begins_chain,
            is_of_file,
        } = options;
        let listing = self.list().await?;
        if let Some((_, earlier)) = self.parent(&listing, history.as_ref(), i64::MAX).await? {
            self.read_sample(&earlier, &listing).await;
            self.rely_on(&earlier, &listing);
        }
        self.unlock_passphrase(&mut recipients).await?;
        let (sender, new) = mpsc::channel(QUEUED_PIECES);
        let key =
            id_key_derivation(cluster, recipients.as_ref(), secret.unwrap_or_else(|| self.storage.random()));
        let cutter = tokio::task::spawn_blocking(move || cut(image, key, &sender));
        let (count, sent) = self.send(&listing, new, recipients.as_ref()).await?;
        let SplitImage { metadata, mut secrets, pieces } = result_of(cutter.await)?;
        secrets.roster.get_or_insert_default().add(etcd_members);
        let roster = secrets.roster.clone().unwrap_or_default();

        let listing = self.ensure_unmarked(&pieces).await?;
        let history = match history {
            Some(history) if listing.backups.is_empty() => Some(self.with_late_uploads(history).await),
            history => history.or(secrets.origin.map(History::of_cluster)),
        };
        let revision = metadata.0.revision;
        let now_s = self.storage.now_s();
        let parent = self.parent(&listing, history.as_ref(), revision).await?;
        let same = parent.as_ref().filter(|(backup, manifest)| {
            let is_vouched_for = manifest.is_signed_with(&secrets.key, backup)
                && attachments.iter().all(|kind| manifest.lists(*kind));
            // Two timelines must not add their changes to one backup.
            let can_begin_chain = backup.history().map(History::timeline)
                == history.as_ref().map(History::timeline)
                && manifest.encrypted == recipients.is_some();
            manifest.has_checksums()
                && (can_begin_chain || !begins_chain)
                && manifest.holds(&metadata, &pieces)
                && !backup.is_from_future(now_s)
                && (recipients.is_none() || is_vouched_for)
        });

        let backup = match same {
            Some((backup, _)) => backup.clone(),
            None => {
                let saved_at_s = if is_of_file { None } else { self.date_of(metadata.1.label.made_at_s) };
                let descent =
                    descent(parent.as_ref().map(|(backup, _)| backup), history, revision, saved_at_s);
                attachments.extend((!roster.is_empty()).then_some(Attachment::Roster));
                let attachments = self.attachments_of_new_backup(recipients.as_ref(), &attachments).await?;
                let manifest = Manifest::of(
                    &metadata,
                    &secrets,
                    recipients.as_ref(),
                    descent,
                    pieces.clone(),
                    &attachments,
                )?;
                let backup = self.publish(&manifest, revision, &secrets.key).await?;
                // A prune that marked a piece for deletion before the manifest existed may still delete that piece.
                self.ensure_unmarked(&pieces).await?;
                backup
            }
        };

        let mut warnings: Vec<_> =
            self.remove_damaged(&listing, &pieces).await.into_iter().chain(listing.warning(now_s)).collect();
        if recipients.is_none() && parent.as_ref().is_some_and(|(_, manifest)| manifest.encrypted) {
            warnings.push(
                "this backup is not encrypted, although the one before it is. A restore ignores it without --unencrypted, \
                 and gets no CAs from it; save again with --encrypt-to"
                    .to_owned(),
            );
        }

        if !roster.is_empty()
            && let Err(failure) = self
                .attach(Attachment::Roster, roster.encode().as_bytes(), recipients.as_ref(), precedence)
                .await
        {
            warnings.push(format!("the list of members was not saved: {}", failure.text));
        }

        let mut chain = None;
        if begins_chain {
            match self.begin_chain(&backup, same.is_none(), &secrets.key, recipients.as_ref()).await {
                Ok(ticket) => chain = ticket,
                Err(failure) => warnings.push(format!(
                    "no changes can be added to this backup, so later writes are not saved until the next \
                     backup: {}",
                    failure.text
                )),
            }
        }

        let follows_other_key = parent
            .as_ref()
            .zip(recipients.as_ref())
            .is_some_and(|((_, manifest), keys)| manifest.encrypted && !manifest.is_encrypted_to(keys));
        let unchanged = same.is_some();
        let keys = metadata.1.totals.keys;
        Ok(SaveReport {
            saved: Saved { backup, unchanged, keys, sent, pieces: (count, pieces.len()) },
            warnings,
            follows_other_key,
            chain,
        })
    }

    /// Replaces a passphrase among the recipients by this directory's key for it.
    pub(crate) async fn unlock_passphrase(&self, recipients: &mut Option<Recipients>) -> Result<(), Failure> {
        match recipients {
            Some(recipients) => passphrase::add_key(recipients, self).await,
            None => Ok(()),
        }
    }

    /// Returns the newest backup of a timeline history, if it is intact and was created between `since_s` and now. If
    /// new backups are to be encrypted, it must be encrypted to the same keys.
    ///
    /// # Errors
    /// The repository cannot be read.
    pub async fn saved_since(
        &self,
        since_s: u64,
        options: &SaveOptions,
    ) -> Result<Option<SaveReport>, Failure> {
        let now_s = self.storage.now_s();
        if !self
            .known_backups()
            .await?
            .iter()
            .any(|(backup, _)| (since_s..=now_s).contains(&backup.made_at_s))
        {
            return Ok(None);
        }

        let listing = self.list().await?;
        let Some((backup, manifest)) = self.parent(&listing, options.history.as_ref(), i64::MAX).await?
        else {
            return Ok(None);
        };
        // The key of a passphrase is known only after `unlock_passphrase`.
        let is_protected = |keys: &Recipients| {
            manifest.is_encrypted_to(keys) || manifest.encrypted && keys.text().is_empty()
        };
        let is_enough = (since_s..=now_s).contains(&backup.made_at_s)
            && options.recipients.as_ref().is_none_or(is_protected)
            && self
                .missing_pieces(&listing, &manifest.pieces, Requirement::Checksum)
                .await
                .is_ok_and(|ids| ids.is_empty());

        let saved = Saved {
            backup,
            unchanged: true,
            keys: manifest.keys,
            sent: 0,
            pieces: (0, manifest.pieces.len()),
        };
        Ok(is_enough.then(|| SaveReport {
            saved,
            warnings: listing.warning(now_s).into_iter().collect(),
            follows_other_key: false,
            chain: None,
        }))
    }

    /// Returns whether another save has recently stored a piece but has not yet written its manifest.
    ///
    /// # Errors
    /// The repository cannot be read.
    pub async fn is_being_saved(&self) -> Result<bool, Failure> {
        let listing = self.list().await?;
        let mut stored = listing.pieces.values().flatten().map(|file| &file.entry);
        Ok(stored.any(|entry| {
            self.storage.is_recent(entry, ACTIVE_SAVE_TIMEOUT) && listing.is_after_backups(entry)
        }))
    }

    /// Uploads the incoming pieces for which no intact copy is stored. Returns the number of pieces uploaded and their
    /// total size in bytes.
    async fn send(
        &self,
        listing: &Listing,
        pieces: mpsc::Receiver<(PieceId, Vec<u8>)>,
        recipients: Option<&Recipients>,
    ) -> Result<(usize, u64), Failure> {
        let send = |(id, piece): (PieceId, Vec<u8>)| async move {
            let stored =
                self.first_intact(listing.unmarked(id, Requirement::Checksum), Requirement::Checksum).await;
            if let Ok(Some(_)) = stored {
                return Ok(None);
            }

            let packed = pack(&piece, recipients)?;
            self.store(id, &packed).await?;
            if let Err(error) = stored {
                self.mark_unreadable(listing, id).await?;
                eprintln!("Warning: sent a piece again: {error}");
            }
            Ok::<_, Failure>(Some(packed.len() as u64))
        };

        let mut progress = Progress::without_length(format!("saving to {}", self.storage.url()));
        let mut results = ReceiverStream::new(pieces).map(send).buffer_unordered(CONCURRENCY);
        let mut count = 0;
        let mut sent = 0;

        while let Some(result) = results.next().await {
            if let Some(bytes) = result? {
                progress.add(bytes);
                count += 1;
                sent += bytes;
            }
        }
        Ok((count, sent))
    }

    /// Ensures that each piece has an intact file that is not marked for deletion, copying marked files to new names if
    /// necessary. Returns the final listing.
    async fn ensure_unmarked(&self, pieces: &[PieceId]) -> Result<Listing, Failure> {
        for _ in 0..COPY_ROUNDS {
            let listing = self.list().await?;
            let missing_pieces = self.missing_pieces(&listing, pieces, Requirement::Checksum).await?;
            if missing_pieces.is_empty() {
                return Ok(listing);
            }
            for id in missing_pieces {
                self.copy(&listing, id).await?;
            }
        }
        let url = self.storage.url();
        Err(Failure::new(format!(
            "{url}: a prune keeps marking the pieces of this backup for deletion, so the backup may be \
             incomplete; save again when the prune has ended"
        )))
    }

    /// Stores a new copy of a piece from a file that is marked for deletion.
    async fn copy(&self, listing: &Listing, id: PieceId) -> Result<(), Failure> {
        for file in listing.files(id, Requirement::Checksum) {
            let intact = |stored: &Bytes| {
                (Some(Checksum::of(stored)) == file.checksum).then(|| stored.clone()).ok_or(())
            };
            if let Some(Ok(stored)) = self.read_file(file, intact).await? {
                return Ok(self.store(id, &stored).await?);
            }
        }

        Err(Failure::new(format!(
            "{}; save again",
            self.missing_piece_error(listing, id, Requirement::Checksum).text
        )))
    }

    /// Removes damaged piece files for which an intact copy now exists. Returns a warning if there were any such files.
    async fn remove_damaged(&self, listing: &Listing, pieces: &[PieceId]) -> Option<String> {
        let files = pieces.iter().flat_map(|id| listing.files(*id, Requirement::Any(None)));
        for file in files.filter(|file| !file.has_expected_size()) {
            // The listed size may be wrong, so confirm the damage by downloading the file.
            let _ = self.is_intact(file, Requirement::Any(None)).await;
        }

        let mut removed = 0;
        for name in self.damaged() {
            removed += usize::from(self.storage.remove(&self.piece_path(&name)).await.is_ok());
        }

        (removed > 0).then(|| {
            format!("{removed} stored pieces were damaged and have been replaced; check the backup storage")
        })
    }
}
