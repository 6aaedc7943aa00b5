//! `snapshot save`: downloads a backup of a running member, and verifies it.
use std::path::{Path, PathBuf};

use bramble_core::shell;
use bramble_core::snapshot::etcd::check_snapshot;
use bramble_core::snapshot::image::{Totals, open_image_as};
use bramble_setup::backups::destination;
use bramble_setup::printed::absolute;
use clap::{Args, ValueEnum};
use serde_json::{Value, json};
use tonic::Code;

use super::remote_save::RemoteSave;
use crate::cli::bytes::human;
use crate::cli::format::Format;
use crate::cli::interruption::{Interruption, ReadMonitor};
use crate::cli::program_name::stands_in_for_etcd;
use crate::cli::report::{CommandResult, Failure, Report};
use crate::client::Connection;
use crate::client::backup_member::BackupMember;
use crate::client::backup_stream::{BackupStream, StreamHead, refused};
use crate::commands::import::format_totals;
use crate::commands::inspect::image_file::of_file;
use crate::commands::restore::etcd_steps;
use crate::context::Context;
use crate::files::atomic_file::AtomicFile;
use crate::files::destination::{DeliveredTo, Destination};
use crate::repository::url;

/// Arguments of `snapshot save`.
#[derive(Debug, Args)]
pub struct Save {
    /// The file to write, - for standard output, or a URL (s3://BUCKET/PATH and others; see `snapshot list`); an existing
    /// file is replaced once the new one is complete
    #[arg(value_name = "FILE|URL")]
    file: PathBuf,
    /// Format of the file; default: image, or etcd if the server does not support images
    #[arg(long, value_enum)]
    format: Option<SaveFormat>,
    #[command(flatten)]
    remote: RemoteSave,
}

/// The backup formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum SaveFormat {
    /// Bramble's image: compressed, with a checksum per block, and readable with bramblectl
    Image,
    /// etcd's snapshot file, from Bramble or etcd
    Etcd,
}

#[derive(Debug)]
struct Saved {
    path: PathBuf,
    delivery: DeliveredTo,
    download: Download,
    /// The revision and totals of an image; `None` for an etcd snapshot.
    image: Option<(i64, Totals)>,
}

#[derive(Debug)]
struct Download {
    endpoint: String,
    may_be_stale: bool,
    head: StreamHead,
    bytes: u64,
}

impl Save {
    /// Returns whether the command talks to a member. It does not if it uploads an existing backup.
    pub fn needs_member(&self) -> bool {
        self.remote.from.is_none()
    }

    pub(crate) async fn run(&self, connection: &Connection, context: Context) -> CommandResult {
        if let Some(url) = url(&self.file) {
            return self.remote.run(url, connection, context).await;
        }
        destination::check_path(&self.file)?;
        self.remote.reject_for_file()?;
        let format = self.format.or(stands_in_for_etcd().then_some(SaveFormat::Etcd));
        let saved = save(&self.file, format, connection).await?;
        saved.delivery.report(saved)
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
    let destination = Destination::open_binary(file)?;
    // Catch signals before creating any file that an interruption would leave behind.
    let mut interruption = Interruption::catch(destination.left_by_interruption(file))?;
    // Creates the file first, so that an unusable path fails before the download.
    let staged = destination.stage(file)?;
    let mut target = AtomicFile::create(staged.file())?;
    let download = interruption.run(fetch(connection, format, &mut target)).await?;
    target.sync()?;

    let part = target.part().to_owned();
    let head = download.head.clone();
    let work = (format!("verifying {}", file.display()), download.bytes);
    let image = interruption.run_reading(work, move |reading| check(&part, &head, reading)).await?;
    target.finish()?;

    let delivery = interruption.run(staged.deliver()).await?;
    Ok(Saved { path: file.to_owned(), delivery, download, image })
}

async fn fetch(
    connection: &Connection,
    format: Option<SaveFormat>,
    target: &mut AtomicFile,
) -> Result<Download, Failure> {
    let member = BackupMember::choose(connection).await?;
    let session = &member.session;
    let endpoint = session.endpoint().to_owned();
    let opened = match format {
        None => BackupStream::image_or_snapshot(session).await,
        Some(SaveFormat::Image) => BackupStream::image(session).await,
        Some(SaveFormat::Etcd) => BackupStream::snapshot(session).await,
    };
    let stream = opened.map_err(|status| {
        let mut failure = refused(&endpoint, &status);
        if status.code() == Code::Unimplemented && format == Some(SaveFormat::Image) {
            failure.text += "; the server does not support images: save an etcd snapshot with --format etcd";
        }
        failure
    })?;

    let head = stream.head().clone();
    let bytes = stream.write_to(target).await?;
    Ok(Download { endpoint, may_be_stale: member.may_be_stale(), head, bytes })
}

/// Reads the file back and verifies it. Returns the revision and totals of an image.
fn check(part: &Path, head: &StreamHead, reading: &ReadMonitor) -> Result<Option<(i64, Totals)>, Failure> {
    let source = |file| reading.of(file);
    match head {
        StreamHead::Image { .. } => {
            let image = open_image_as(part, source)?;
            image.verify().map_err(of_file(part))?;
            Ok(Some((image.head().revision, image.ended().totals)))
        }
        StreamHead::Snapshot { .. } => {
            check_snapshot(part, source)?;
            Ok(None)
        }
    }
}

impl Report for Saved {
    fn text(&self) -> String {
        let path = self.path.display();
        let endpoint = &self.download.endpoint;
        let bytes = human(self.download.bytes);
        let stale = if self.download.may_be_stale { ", but it may be stale" } else { "" };
        // Only the reader of a stream knows where the backup is now.
        let file = if self.delivery == DeliveredTo::File { absolute(&self.path) } else { "FILE".into() };

        match &self.image {
            Some((revision, totals)) => format!(
                "{path}: saved from {endpoint} and verified{stale}\n  revision {revision}, {}\n  {bytes}\nRestore it: {}\n",
                format_totals(totals),
                shell::command("bramblectl snapshot restore {} --data-dir DIR", &[&file]),
            ),
            None => format!(
                "{path}: saved from {endpoint} in etcd's format, and verified{stale}\n  {bytes}\n\
                 {}Or restore it into Bramble: {}\n",
                etcd_steps::first_step(&shell::command("{}", &[&file])),
                shell::command("bramblectl import {} --data-dir DIR", &[&file])
            ),
        }
    }

    fn as_in_etcd(&self, _: Format) -> Option<String> {
        let mut text = format!("Snapshot saved at {}\n", self.path.display());
        if let StreamHead::Snapshot { version, .. } = &self.download.head
            && !version.is_empty()
        {
            text += &format!("Server version {version}\n");
        }
        stands_in_for_etcd().then_some(text)
    }

    fn json(&self) -> Value {
        json!({
            "file": self.path,
            "endpoint": self.download.endpoint,
            "may_be_stale": self.download.may_be_stale,
            "format": if self.image.is_some() { "image" } else { "etcd" },
            "bytes": self.download.bytes,
            "revision": self.image.as_ref().map(|(revision, _)| revision),
            "keys": self.image.as_ref().map(|(_, totals)| totals.keys),
        })
    }
}
