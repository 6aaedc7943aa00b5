//! `snapshot save`: downloads a backup of a running member, and verifies it.
use std::io::Write;
use std::path::{Path, PathBuf};

use bramble_proto::bramblepb::ImageRequest;
use bramble_proto::etcdserverpb::SnapshotRequest;
use bramble_store::shell;
use bramble_store::snapshot::etcd::check_snapshot;
use bramble_store::snapshot::image::{ImageError, Totals, open_image_as};
use clap::{Args, ValueEnum};
use serde_json::{Value, json};
use tonic::{Code, Status};

use super::remote_save::RemoteSave;
use super::{format_totals, of_file};
use crate::cli::bytes::human;
use crate::cli::format::Format;
use crate::cli::interruption::{Interruption, ReadMonitor};
use crate::cli::program_name::stands_in_for_etcd;
use crate::cli::progress::Progress;
use crate::cli::report::{CommandResult, Failure, Report, done};
use crate::client::Connection;
use crate::client::session::Session;
use crate::files::atomic_file::AtomicFile;
use crate::repository::url;

/// Arguments of `snapshot save`.
#[derive(Debug, Args)]
pub struct Save {
    /// The file to write, or a URL (s3://BUCKET/PATH and others; see `snapshot list`); an existing file is replaced once
    /// the new one is complete
    #[arg(value_name = "FILE|URL")]
    file: PathBuf,
    /// Format of the backup; default: image, or etcd if the server does not support images
    #[arg(long, value_enum)]
    format: Option<SaveFormat>,
    #[command(flatten)]
    remote: RemoteSave,
}

/// The backup formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum SaveFormat {
    /// Bramble's image: compressed, with a checksum per block, and readable with bramblectl
    Image,
    /// etcd's snapshot file, from Bramble or etcd
    Etcd,
}

#[derive(Debug)]
struct Saved {
    path: PathBuf,
    endpoint: String,
    download: Download,
    /// The revision and totals of an image; `None` for an etcd snapshot.
    image: Option<(i64, Totals)>,
}

#[derive(Debug)]
struct Download {
    bytes: u64,
    format: SaveFormat,
    /// The storage version that the server reports with an etcd snapshot; else empty.
    version: String,
}

impl Save {
    pub(super) async fn run(&self, connection: &Connection) -> CommandResult {
        if let Some(url) = url(&self.file) {
            return self.remote.run(url, connection).await;
        }
        self.remote.reject_for_file()?;
        let format = self.format.or(stands_in_for_etcd().then_some(SaveFormat::Etcd));
        done(save(&self.file, format, connection).await?)
    }
}

/// Saves a backup in a file, and verifies it.
pub(crate) async fn save_file(
    file: &Path,
    format: SaveFormat,
    connection: &Connection,
) -> Result<(), Failure> {
    save(file, Some(format), connection).await.map(drop)
}

async fn save(file: &Path, format: Option<SaveFormat>, connection: &Connection) -> Result<Saved, Failure> {
    // Catch signals before creating any file that an interruption would leave behind.
    let mut interruption = Interruption::catch(format!("{} is unchanged", file.display()))?;
    // Creates the file first, so that an unusable path fails before the download.
    let mut target = AtomicFile::create(file)?;
    let fetched = interruption.run(fetch(connection, format, &mut target));
    let (endpoint, download) = fetched.await?;
    let Download { bytes, format, .. } = download;
    target.sync()?;

    let part = target.part().to_owned();
    let work = (format!("verifying {}", file.display()), bytes);
    let image = interruption.run_reading(work, move |reading| check(&part, format, reading)).await?;
    target.finish()?;
    Ok(Saved { path: file.to_owned(), endpoint, download, image })
}

async fn fetch(
    connection: &Connection,
    format: Option<SaveFormat>,
    target: &mut AtomicFile,
) -> Result<(String, Download), Failure> {
    let session = Session::open(connection, &connection.endpoints).await?;
    let imaged = match format {
        Some(SaveFormat::Etcd) => None,
        format => image(&session, target, format.is_some()).await?,
    };
    let download = match imaged {
        Some(bytes) => Download { bytes, format: SaveFormat::Image, version: String::new() },
        None => snapshot(&session, target).await?,
    };
    Ok((session.endpoint().to_owned(), download))
}

/// Downloads an image. If the member does not support images, returns `None`, or fails if `required` is set.
async fn image(session: &Session, target: &mut AtomicFile, required: bool) -> Result<Option<u64>, Failure> {
    let endpoint = session.endpoint();
    let (mut parts, mut bytes) =
        match session.step(session.backup().image(session.request(ImageRequest {}))).await {
            Err(status) if status.code() == Code::Unimplemented && !required => return Ok(None),
            asked => (asked.map_err(|status| refused(endpoint, &status))?.into_inner(), 0),
        };
    let mut progress = Progress::without_length(format!("saving {endpoint}"));
    while let Some(part) = session.step(parts.message()).await.map_err(|status| refused(endpoint, &status))? {
        target.write_all(&part.blob).map_err(|error| target.failed(error))?;
        bytes += part.blob.len() as u64;
        progress.add(part.blob.len() as u64);
    }
    Ok(Some(bytes))
}

pub(super) async fn download_snapshot(session: &Session, to: &Path) -> Result<(), Failure> {
    let mut target = AtomicFile::create(to)?;
    snapshot(session, &mut target).await?;
    target.finish()?;
    Ok(())
}

async fn snapshot(session: &Session, target: &mut AtomicFile) -> Result<Download, Failure> {
    let endpoint = session.endpoint();
    let asked = session.step(session.maintenance().snapshot(session.request(SnapshotRequest {}))).await;
    let mut parts = asked.map_err(|status| refused(endpoint, &status))?.into_inner();

    let mut progress = None;
    let mut download = Download { bytes: 0, format: SaveFormat::Etcd, version: String::new() };
    while let Some(part) = session.step(parts.message()).await.map_err(|status| refused(endpoint, &status))? {
        let length = part.blob.len() as u64;
        let progress = progress.get_or_insert_with(|| {
            Progress::with_length(format!("saving {endpoint}"), part.remaining_bytes + length)
        });
        target.write_all(&part.blob).map_err(|error| target.failed(error))?;
        download.bytes += length;
        download.version = part.version;
        progress.add(length);
    }
    Ok(download)
}

pub(super) fn refused(endpoint: &str, status: &Status) -> Failure {
    let next = match status.code() {
        Code::Unimplemented => {
            "; the server does not support images: save an etcd snapshot with --format etcd"
        }
        // etcd returns InvalidArgument for a request without a user.
        Code::Unauthenticated | Code::PermissionDenied | Code::InvalidArgument => {
            "; a backup needs a user with the role root (--user)"
        }
        _ => "",
    };
    Failure::new(format!("{endpoint}: {}{next}", status.message()))
}

/// Reads the file back and verifies it. Returns the revision and totals of an image.
fn check(part: &Path, format: SaveFormat, reading: &ReadMonitor) -> Result<Option<(i64, Totals)>, Failure> {
    let source = |file| reading.of(file);
    match format {
        SaveFormat::Image => {
            let image = open_image_as(part, source)?;
            image.walk(|_| Ok::<(), ImageError>(())).map_err(of_file(part))?;
            Ok(Some((image.head().revision, image.ended().totals)))
        }
        SaveFormat::Etcd => {
            check_snapshot(part, source)?;
            Ok(None)
        }
    }
}

impl Report for Saved {
    fn text(&self) -> String {
        let path = self.path.display();
        let bytes = human(self.download.bytes);
        match &self.image {
            Some((revision, totals)) => format!(
                "{path}: saved from {} and verified\n  revision {revision}, {}\n  {bytes}\nRestore it: {}\n",
                self.endpoint,
                format_totals(totals),
                shell::command("bramblectl snapshot restore {} --data-dir DIR", &[&self.path]),
            ),
            None => format!(
                "{path}: saved from {} in etcd's format, and verified\n  {bytes}\nRestore it: {}\n",
                self.endpoint,
                shell::command("bramblectl import {} --data-dir DIR", &[&self.path])
            ),
        }
    }

    fn as_in_etcd(&self, _: Format) -> Option<String> {
        let mut text = format!("Snapshot saved at {}\n", self.path.display());
        if !self.download.version.is_empty() {
            text += &format!("Server version {}\n", self.download.version);
        }
        stands_in_for_etcd().then_some(text)
    }

    fn json(&self) -> Value {
        json!({
            "file": self.path,
            "endpoint": self.endpoint,
            "format": if self.image.is_some() { "image" } else { "etcd" },
            "bytes": self.download.bytes,
            "revision": self.image.as_ref().map(|(revision, _)| revision),
            "keys": self.image.as_ref().map(|(_, totals)| totals.keys),
        })
    }
}
