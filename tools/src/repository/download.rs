//! Reassembles a backup from a repository into an image file, which the snapshot commands then read.
use std::io::{self, BufWriter};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use bramble_store::engine::Engine;
use bramble_store::engine::rocks::{Rocks, RocksOptions};
use bramble_store::snapshot::image::join_pieces_with_origin;
use bytes::Bytes;
use clap::Args;
use futures_util::{StreamExt, stream};
use tempfile::TempDir;
use tokio::sync::mpsc;

use super::folder::{Listing, Requirement};
use super::manifest::Manifest;
use super::piece::{IdKey, PieceId, unpack};
use super::{Backup, BackupList, CONCURRENCY, Choice, ClusterFolder, Identities, Storage, passphrase, url};
use crate::cli::interruption::result_of;
use crate::cli::progress::Progress;
use crate::cli::report::Failure;
use crate::files::atomic_file::AtomicFile;

/// Where an image comes from: a file, or a backup at a URL.
#[derive(Clone, Debug, Args)]
pub struct ImageOrigin {
    /// The image: a file, or the URL of backups (s3://BUCKET/PATH and others; see `snapshot list`)
    #[arg(value_name = "FILE|URL")]
    pub file: PathBuf,
    /// With a URL: use the newest backup created at or before this time (UTC), such as 2026-12-20T14:00
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    at: Option<SystemTime>,
    /// With a URL: use the newest backup at or below this revision
    #[arg(long, value_name = "REVISION")]
    revision: Option<i64>,
    /// The private key for encrypted backups: a file made by age-keygen
    #[arg(long, value_name = "FILE", env = "BRAMBLE_BACKUP_IDENTITY")]
    identity: Option<PathBuf>,
}

/// A local image file, which is removed after use if it was downloaded.
pub struct LocalImage {
    path: PathBuf,
    /// The backups that a restore from a URL supersedes: see [`BackupList::replaced_by_restore`].
    pub(crate) replaced: Vec<(String, i64)>,
    _scratch: Option<TempDir>,
}

impl LocalImage {
    /// Returns the path of the file.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

#[derive(Debug, thiserror::Error)]
#[error("expected a time in UTC, such as 2026-12-20T14:00")]
struct InvalidTime;

/// Parses a date with an optional time of day, in UTC.
fn parse_time(text: &str) -> Result<SystemTime, InvalidTime> {
    let text = text.trim().trim_end_matches(['Z', 'z']).replace(['T', 't'], " ");
    let whole = match text.matches(':').count() {
        0 if text.contains(' ') => format!("{text}:00:00"),
        0 => format!("{text} 00:00:00"),
        1 => format!("{text}:00"),
        _ => text,
    };
    humantime::parse_rfc3339_weak(&whole).map_err(|_| InvalidTime)
}

impl ImageOrigin {
    /// Returns the image as a file. A backup at a URL is downloaded into `scratch`, or into the system's temporary
    /// directory if `scratch` is not writable. This needs free space of three times the image size.
    ///
    /// # Errors
    /// The URL is invalid, or the backup cannot be read.
    pub async fn local(&self, scratch: &Path) -> Result<LocalImage, Failure> {
        let Some(url) = url(&self.file) else {
            if self.at.is_some() || self.revision.is_some() {
                let file = self.file.display();
                return Err(Failure::new(format!(
                    "{file} is a single backup; --at and --revision apply only to a URL"
                )));
            }
            return Ok(LocalImage { path: self.file.clone(), replaced: Vec::new(), _scratch: None });
        };
        let directory =
            |within: &Path| tempfile::Builder::new().prefix("bramblectl-fetch-").tempdir_in(within);
        let made = directory(scratch).or_else(|_| directory(&std::env::temp_dir()));
        let dir = made.map_err(|error| {
            Failure::new(format!("cannot create a directory in {}: {error}", scratch.display()))
        })?;
        let path = dir.path().join("image");
        let (backups, backup) = self.list_and_fetch(url, &path, dir.path()).await?;
        Ok(LocalImage { path, replaced: backups.replaced_by_restore(url, &backup), _scratch: Some(dir) })
    }

    /// Fetches the backup at a URL into the file `to`.
    ///
    /// # Errors
    /// As for [`ImageOrigin::local`].
    pub async fn fetch(&self, url: &str, to: &Path, scratch: &Path) -> Result<Backup, Failure> {
        Ok(self.list_and_fetch(url, to, scratch).await?.1)
    }

    async fn list_and_fetch(
        &self,
        url: &str,
        to: &Path,
        scratch: &Path,
    ) -> Result<(BackupList, Backup), Failure> {
        let identities = self.identity.as_deref().map(Identities::read).transpose()?;
        let storage = Storage::open(url)?;
        let backups = BackupList::find(&storage).await?;
        let backup = backups.choose(url, Choice { at: self.at, revision: self.revision })?.clone();
        for warning in backups.warnings(&storage) {
            eprintln!("Warning: {warning}");
        }
        fetch(&storage, &backup, identities, to, scratch).await?;
        Ok((backups, backup))
    }
}

/// Reconstructs a backup's original image and writes it to the file `to`. The store is rebuilt in a temporary directory
/// under `scratch`.
///
/// # Errors
/// A chunk is missing or damaged, in which case no file is created.
pub async fn fetch(
    storage: &Storage,
    backup: &Backup,
    identities: Option<Identities>,
    to: &Path,
    scratch: &Path,
) -> Result<(), Failure> {
    let scratch = tempfile::Builder::new().prefix("bramblectl-state-").tempdir_in(scratch)?;
    let engine = Rocks::open(scratch.path(), RocksOptions::default())?;
    let target = backup.join(storage, identities, engine, BufWriter::new(AtomicFile::create(to)?)).await?;
    target.into_inner().map_err(io::IntoInnerError::into_error)?.finish()?;
    Ok(())
}

impl Backup {
    /// Reconstructs the backup's original image and writes it to `out`. The store is rebuilt in `engine`, which must be
    /// empty.
    ///
    /// # Errors
    /// A chunk is missing or damaged.
    pub async fn join<E: Engine<View: Send + Sync> + Send + 'static, W: io::Write + Send + 'static>(
        &self,
        storage: &Storage,
        identities: Option<Identities>,
        engine: E,
        mut out: W,
    ) -> Result<W, Failure> {
        let folder = ClusterFolder::at(storage, &self.folder);
        let manifest = folder.required_manifest(self).await?;
        let backup_url = format!("{}/{}", storage.url(), self.path());
        let identities = match (identities, &manifest.locked_key) {
            (None, Some(locked)) => Some(passphrase::identities(locked, &backup_url)?),
            (identities, _) => identities,
        };
        let secrets = manifest.secrets(identities.as_ref(), &backup_url)?;
        let metadata = manifest.metadata(&secrets);
        let (head, ended) = metadata
            .ok_or_else(|| Failure::new(format!("{backup_url} is damaged; {}", self.fallback_advice())))?;
        let identities = identities.filter(|_| manifest.encrypted);
        let listing = folder.list().await?;
        let (sender, mut pieces) = mpsc::channel::<io::Result<Vec<u8>>>(CONCURRENCY);
        let joined = tokio::task::spawn_blocking(move || {
            let pieces = std::iter::from_fn(|| pieces.blocking_recv());
            join_pieces_with_origin(pieces, (&head, &ended), secrets.origin, engine, &mut out)?;
            Ok(out)
        });
        let mut progress = Progress::without_length(format!("fetching {}", storage.url()));
        let read = |id| folder.read_piece(&listing, id, &secrets.key, identities.as_ref());
        let mut in_order = stream::iter(manifest.pieces.clone()).map(read).buffered(CONCURRENCY);
        while let Some(read) = in_order.next().await {
            let read = read
                .map_err(|failure| io::Error::other(format!("{}; {}", failure.text, self.fallback_advice())));
            progress.add(read.as_ref().map_or(0, |(_, bytes)| *bytes));
            // If the reassembly thread has stopped, its result contains the reason.
            if sender.send(read.map(|(piece, _)| piece)).await.is_err() {
                break;
            }
        }
        drop(sender);
        result_of(joined.await)
    }

    /// Returns advice for the user if this backup cannot be restored.
    pub(super) fn fallback_advice(&self) -> String {
        format!("select an older backup with `--revision {}`, or save again", self.revision - 1)
    }
}

impl ClusterFolder {
    /// Reads a manifest; fails if it is missing or damaged.
    pub(super) async fn required_manifest(&self, backup: &Backup) -> Result<Arc<Manifest>, Failure> {
        let backup_url = format!("{}/{}", self.storage.url(), backup.path());
        let read = self.manifest(backup).await?;
        let read =
            read.ok_or_else(|| Failure::new(format!("{backup_url} was removed concurrently; try again")))?;
        read.map_err(|error| Failure::new(format!("{backup_url} {error}; {}", backup.fallback_advice())))
    }

    /// Reads a chunk from the first file that holds a valid copy. Returns the chunk and the length of that file.
    async fn read_piece(
        &self,
        listing: &Listing,
        id: PieceId,
        key: &IdKey,
        identities: Option<&Identities>,
    ) -> Result<(Vec<u8>, u64), Failure> {
        let mut unreadable = None;
        for file in listing.files(id, Requirement::Any(None)) {
            let unpacked = |stored: &Bytes| unpack(stored, id, key, identities).ok_or(());
            match self.read_file(file, unpacked).await {
                Ok(Some(Ok(piece))) => return Ok((piece, file.entry.bytes)),
                Ok(_) => {}
                Err(error) => unreadable = Some(error),
            }
        }
        Err(unreadable
            .map_or_else(|| self.missing_piece_error(listing, id, Requirement::Any(None)), Failure::from))
    }
}
