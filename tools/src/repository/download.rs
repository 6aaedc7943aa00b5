//! Turns a backup in a repository into an image in a file, which all commands for images read.
use std::io::{self, BufWriter};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use bramble_store::engine::rocks::{Rocks, RocksOptions};
use bramble_store::snapshot::image::join_pieces;
use clap::Args;
use tempfile::TempDir;
use tokio::sync::mpsc;

use super::{Backup, BackupList, Choice, Identities, PIECES, Storage, name_of, passphrase, url};
use crate::atomic_file::AtomicFile;
use crate::interruption::result_of;
use crate::progress::Progress;
use crate::report::Failure;

/// How many pieces are fetched at once.
const AT_ONCE: usize = 4;
/// The largest piece, unpacked. It holds the largest record that a server accepts.
const PIECE_BYTES_MAX: usize = 65 << 20;

/// Where an image comes from: a file, or a backup at a URL.
#[derive(Clone, Debug, Args)]
pub struct ImageOrigin {
    /// The image: a file, or the URL of backups (s3://BUCKET/PATH and others; see `snapshot list`)
    #[arg(value_name = "FILE|URL")]
    pub file: PathBuf,
    /// Of the backups at a URL, takes the newest one made by then: 2026-12-20T14:00, in UTC
    #[arg(long, value_name = "TIME", value_parser = moment)]
    at: Option<SystemTime>,
    /// Of the backups at a URL, takes the newest one up to this revision
    #[arg(long, value_name = "REVISION")]
    revision: Option<i64>,
    /// The private key for encrypted backups: a file made by age-keygen
    #[arg(long, value_name = "FILE", env = "BRAMBLE_BACKUP_IDENTITY")]
    identity: Option<PathBuf>,
}

/// An image in a file, which is removed afterwards if it was fetched.
pub struct LocalImage {
    path: PathBuf,
    _scratch: Option<TempDir>,
}

impl LocalImage {
    /// Returns the path of the file.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// Reads a time as people write it: a date, or a date and a time, in UTC.
fn moment(text: &str) -> Result<SystemTime, String> {
    let text = text.trim().trim_end_matches(['Z', 'z']).replace(['T', 't'], " ");
    let whole = match text.matches(':').count() {
        0 if text.contains(' ') => format!("{text}:00:00"),
        0 => format!("{text} 00:00:00"),
        1 => format!("{text}:00"),
        _ => text,
    };
    humantime::parse_rfc3339_weak(&whole)
        .map_err(|_| "name a time in UTC, such as 2026-12-20T14:00".to_owned())
}

impl ImageOrigin {
    /// Returns the image as a file. Fetches one at a URL into a directory in `scratch`, which needs room for three times
    /// the image. If that is not writable, uses the directory for temporary files.
    ///
    /// # Errors
    /// Says what is wrong with the URL, or with the backup there.
    pub async fn local(&self, scratch: &Path) -> Result<LocalImage, Failure> {
        let Some(url) = url(&self.file) else {
            if self.at.is_some() || self.revision.is_some() {
                let file = self.file.display();
                return Err(Failure::new(format!(
                    "{file} is one backup: --at and --revision choose among those at a URL"
                )));
            }
            return Ok(LocalImage { path: self.file.clone(), _scratch: None });
        };
        let directory =
            |within: &Path| tempfile::Builder::new().prefix("bramblectl-fetch-").tempdir_in(within);
        let made = directory(scratch).or_else(|_| directory(&std::env::temp_dir()));
        let dir = made.map_err(|error| {
            Failure::new(format!("cannot make a directory in {}: {error}", scratch.display()))
        })?;
        let path = dir.path().join("image");
        self.fetch(url, &path, dir.path()).await?;
        Ok(LocalImage { path, _scratch: Some(dir) })
    }

    /// Fetches the backup at a URL into the file `to`.
    ///
    /// # Errors
    /// As for [`ImageOrigin::local`].
    pub async fn fetch(&self, url: &str, to: &Path, scratch: &Path) -> Result<Backup, Failure> {
        let identities = self.identity.as_deref().map(Identities::read).transpose()?;
        let storage = Storage::open(url)?;
        let backups = BackupList::find(&storage).await?;
        let backup = backups.choose(storage.url(), Choice { at: self.at, revision: self.revision })?;
        fetch(&storage, backup, identities, to, scratch).await?;
        Ok(backup.clone())
    }
}

/// Writes a backup to the file `to`, as the image that it was. Builds the state in a directory in `scratch`.
///
/// # Errors
/// Names the piece that is missing or damaged. There is no file then.
pub async fn fetch(
    storage: &Storage,
    backup: &Backup,
    identities: Option<Identities>,
    to: &Path,
    scratch: &Path,
) -> Result<(), Failure> {
    let manifest = backup.manifest(storage).await?;
    let what = format!("{}/{}", storage.url(), backup.path());
    let damaged = || Failure::new(format!("{what} is damaged; take another backup"));
    let identities = match (identities, &manifest.locked_key) {
        (None, Some(locked)) => Some(passphrase::identities(locked, &what)?),
        (identities, _) => identities,
    };
    let (key, about) = (manifest.key(identities.as_ref(), &what)?, manifest.about().ok_or_else(damaged)?);
    let identities = identities.filter(|_| manifest.encrypted);
    let target = AtomicFile::create(to)?;
    let scratch = tempfile::Builder::new().prefix("bramblectl-state-").tempdir_in(scratch)?;
    let (sender, mut pieces) = mpsc::channel::<io::Result<Vec<u8>>>(AT_ONCE);
    let joined = tokio::task::spawn_blocking(move || {
        let engine = Rocks::open(scratch.path(), RocksOptions::default())?;
        let mut target = BufWriter::new(target);
        let pieces = std::iter::from_fn(|| pieces.blocking_recv());
        join_pieces(pieces, (&about.0, &about.1), engine, &mut target)?;
        target.into_inner().map_err(io::IntoInnerError::into_error)?.finish()?;
        Ok::<_, Failure>(())
    });
    let mut progress = Progress::without_length(format!("fetching {}", storage.url()));
    let folder = format!("{}{PIECES}", backup.folder);
    // In their order, with several requests under way.
    let mut under_way = std::collections::VecDeque::new();
    let mut names = manifest.pieces.into_iter();
    loop {
        while under_way.len() < AT_ONCE
            && let Some(name) = names.next()
        {
            let (storage, path) = (storage.clone(), format!("{folder}{name}"));
            under_way.push_back((name, tokio::spawn(async move { storage.read(&path).await })));
        }
        let Some((name, read)) = under_way.pop_front() else { break };
        let piece = result_of(read.await).and_then(|packed| {
            progress.add(packed.len() as u64);
            let piece = unpacked(&packed, identities.as_ref()).ok();
            piece.filter(|piece| name_of(&key, piece) == name).ok_or_else(|| {
                let next = "move it away, so that the next save can send it again";
                Failure::new(format!("{}/{folder}{name} is damaged: {next}", storage.url()))
            })
        });
        let piece = piece.map_err(|failure| {
            io::Error::other(format!("{}; until then, take another backup", failure.text))
        });
        // If nobody takes it, the result says why.
        if sender.send(piece).await.is_err() {
            break;
        }
    }
    drop(sender);
    result_of(joined.await)
}

fn unpacked(packed: &[u8], identities: Option<&Identities>) -> Result<Vec<u8>, Failure> {
    let decrypted = identities.map(|identities| identities.decrypt(packed)).transpose()?;
    let packed = decrypted.as_deref().unwrap_or(packed);
    let bytes = zstd::zstd_safe::get_frame_content_size(packed).ok().flatten();
    let bytes = bytes.and_then(|bytes| usize::try_from(bytes).ok()).filter(|bytes| *bytes <= PIECE_BYTES_MAX);
    let bytes = bytes.ok_or_else(|| Failure::new("it is damaged"))?;
    Ok(zstd::bulk::decompress(packed, bytes)?)
}
