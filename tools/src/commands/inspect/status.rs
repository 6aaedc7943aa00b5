//! `snapshot status`: shows the header and trailer of an image, without reading the rest. An etcd snapshot has no such
//! header, so it is read and checked in full.
use std::path::PathBuf;

use bramble_core::disk::real::RealDisk;
use bramble_core::disk::{Disk, Open};
use bramble_core::shell;
use bramble_core::snapshot::bbolt::Bbolt;
use bramble_core::snapshot::etcd::{EtcdStatus, ImportError, check_snapshot};
use bramble_health::text::count;
use serde_json::{Value, json};

use super::image_file::{OnDisk, made_at};
use crate::cli::bytes;
use crate::cli::interruption::{Interruption, ReadMonitor, length};
use crate::cli::program_name::stands_in_for_etcd;
use crate::cli::report::{CommandResult, Failure, Report, done};
use crate::commands::etcd::print::{Format, draw, size};
use crate::commands::import::format_totals;
use crate::commands::restore::etcd_steps;
use crate::context::Context;
use crate::repository::{ImageOrigin, LocalImage};

struct ImageStatus {
    path: PathBuf,
    image: OnDisk,
}

/// An etcd snapshot, or a copy of an etcd database.
struct EtcdSnapshotStatus {
    path: PathBuf,
    status: EtcdStatus,
    has_sha256: bool,
}

/// What `etcdutl snapshot status` prints.
struct EtcdutlStatus<'a> {
    hash: u32,
    revision: i64,
    keys: u64,
    bytes: u64,
    version: &'a str,
}

impl EtcdutlStatus<'_> {
    fn print(&self, format: Format) -> Option<String> {
        let EtcdutlStatus { hash, revision, keys, bytes, version } = *self;
        match format {
            Format::Table => {
                let head = ["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE", "VERSION"];
                let row = [
                    format!("{hash:x}"),
                    revision.to_string(),
                    keys.to_string(),
                    size(bytes),
                    version.into(),
                ];
                Some(draw(&head, &[row.to_vec()]))
            }
            Format::Fields => Some(format!(
                "\"Hash\" : {hash}\n\"Revision\" : {revision}\n\"Keys\" : {keys}\n\"Size\" : {bytes}\n\"Version\" : {version}\n"
            )),
            Format::Simple if stands_in_for_etcd() => {
                Some(format!("{hash:x}, {revision}, {keys}, {}, {version}\n", size(bytes)))
            }
            Format::Simple | Format::Json | Format::Protobuf | Format::Yaml => None,
        }
    }
}

/// Shows the summary of a backup.
///
/// # Errors
/// The backup cannot be read.
pub(crate) async fn run(origin: &ImageOrigin, context: Context) -> CommandResult {
    let path = &origin.file;
    let mut interruption = Interruption::catch(format!("{} was not checked", path.display()))?;
    let local = interruption.run(origin.for_keys().unpacked(&std::env::temp_dir(), context)).await?;
    if !local.is_of_etcd() {
        let image = local.open()?;
        return done(ImageStatus { path: local.source, image });
    }

    // The file is read twice, the first time to verify its SHA-256 checksum.
    let work = (format!("reading {}", path.display()), 2 * length(local.path()));
    done(
        interruption
            .run_reading(work, move |reading| {
                read_etcd(&local, reading).map_err(|failure| local.blame(failure))
            })
            .await?,
    )
}

fn read_etcd(local: &LocalImage, reading: &ReadMonitor) -> Result<EtcdSnapshotStatus, Failure> {
    let path = local.path();
    let has_sha256 = local.has_sha256();
    if has_sha256 {
        check_snapshot(path, |file| reading.of(file))?;
    }

    let shown = path.display();
    let file = RealDisk.open(path, Open::Read);
    let file = file.map_err(|error| Failure::new(format!("cannot open {shown}: {error}")))?;
    let status = Bbolt::open(reading.of(file)).map_err(ImportError::from).and_then(EtcdStatus::of);
    let status = status.map_err(|error| Failure::new(format!("{shown}: {error}; use another backup")))?;
    Ok(EtcdSnapshotStatus { path: local.source.clone(), status, has_sha256 })
}

impl Report for EtcdSnapshotStatus {
    fn text(&self) -> String {
        let EtcdStatus { hash, revision, keys, bytes, .. } = self.status;
        let path = self.path.display();
        let bytes = bytes::human(bytes);
        let keys = count(keys, "key");
        let (what, flag) = if self.has_sha256 {
            ("etcd snapshot, SHA-256 verified", "")
        } else {
            ("etcd database without a SHA-256; only its structure was checked", " --skip-hash-check")
        };

        let into_etcd = etcd_steps::first_step(&shell::command("{}", &[&self.path]));
        let restore = shell::command("bramblectl snapshot restore {} --data-dir DIR", &[&self.path]);
        format!(
            "{path}: {what}\n  revision {revision}, {keys}\n  {bytes}, hash {hash:x}\n\
             {into_etcd}Or restore it into Bramble: {restore}{flag}\n"
        )
    }

    fn json(&self) -> Value {
        let status = &self.status;
        json!({
            "file": self.path,
            "bytes": length(&self.path),
            "format": "etcd",
            "sha256_checked": self.has_sha256,
            "hash": status.hash,
            "revision": status.revision,
            "keys": status.keys,
            "totalKey": status.keys,
            "totalSize": status.bytes,
            "version": status.version.as_deref().unwrap_or_default(),
        })
    }

    fn as_in_etcd(&self, format: Format) -> Option<String> {
        let EtcdStatus { hash, revision, keys, bytes, .. } = self.status;
        let version = self.status.version.as_deref().unwrap_or_default();
        EtcdutlStatus { hash, revision, keys, bytes, version }.print(format)
    }
}

impl Report for ImageStatus {
    fn text(&self) -> String {
        let head = self.image.head();
        let ended = self.image.ended();
        let compacted = match head.compacted {
            -1 => "never compacted".to_owned(),
            floor => format!("compacted at {floor}"),
        };
        let when = made_at(&ended.label)
            .map_or("at an unknown time (clock not set)".into(), |at| format!("at {at}"));
        let auth = if head.auth.enabled { "\n  authentication is enabled" } else { "" };

        format!(
            "{}: Bramble image\n  revision {}, {compacted}\n  {}{auth}\n  {}, {} uncompressed, content {:08x}\n  \
             made {when} by member {:x} of cluster {:x}, Bramble {}\n",
            self.path.display(),
            head.revision,
            format_totals(&ended.totals),
            bytes::human(self.image.bytes()),
            bytes::human(ended.totals.content_bytes),
            ended.content,
            ended.label.member,
            ended.label.cluster,
            ended.label.version,
        )
    }

    fn json(&self) -> Value {
        let head = self.image.head();
        let ended = self.image.ended();
        let totals = &ended.totals;
        let label = &ended.label;
        json!({
            "file": self.path,
            "bytes": self.image.bytes(),
            "content": format!("{:08x}", ended.content),
            "content_bytes": totals.content_bytes,
            "revision": head.revision,
            "compacted": head.compacted,
            "keys": totals.keys,
            "versions": totals.versions,
            "leases": totals.leases,
            "users": totals.users,
            "roles": totals.roles,
            "auth_enabled": head.auth.enabled,
            "made_at": made_at(label),
            "cluster": format!("{:x}", label.cluster),
            "member": format!("{:x}", label.member),
            "version": label.version,
            "hash": ended.content,
            "totalKey": totals.keys,
            "totalSize": self.image.bytes(),
        })
    }

    fn as_in_etcd(&self, format: Format) -> Option<String> {
        let ended = self.image.ended();
        let revision = self.image.head().revision;
        let bytes = self.image.bytes();
        let hash = ended.content;
        let keys = ended.totals.keys;
        let version = ended.label.version.as_str();
        EtcdutlStatus { hash, revision, keys, bytes, version }.print(format)
    }
}
