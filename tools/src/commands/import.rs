//! `bramblectl import`: copies the state of etcd or kine into a new data directory, from a snapshot, the files of a
//! stopped server, or a running server.
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use bramble_store::data_dir::{has_member_data, member_folder};
use bramble_store::disk::real::RealDisk;
use bramble_store::snapshot::etcd::{Given, ImportOptions, Imported, import_file};
use bramble_store::snapshot::etcd_wal::import_member;
use bramble_store::snapshot::image::MAGIC;
use bramble_store::types::AlarmKind;
use serde_json::{Value, json};

use crate::cli::interruption::{Interruption, ReadMonitor, length};
use crate::cli::report::{self, Failure};
use crate::client::Connection;
use crate::client::download::{self, DownloadError};
use crate::files::scratch_file::ScratchFile;
use crate::files::zipped;
use crate::kine;

/// The default for `--bump-revision`. It far exceeds the number of revisions that a cluster writes between its last
/// snapshot and a failure. Members detect a later restore by a revision jump of this size.
pub const RAISE: i64 = bramble_store::repair::LEAP;

/// What was imported, and into which directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportReport {
    data_dir: PathBuf,
    pub(crate) imported: Imported,
}

/// Options of an import.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// The revision bump; 0 preserves revisions and history.
    pub raise: i64,
    /// Accepts a file without a trailing SHA-256 checksum.
    pub skip_hash_check: bool,
}

/// Imports `source` into `data_dir`, which must be missing or empty. `source` is an endpoint with its scheme, a unix
/// socket, a directory, or a file.
///
/// # Errors
/// The error message states the cause and the remedy.
pub async fn run(
    source: &Path,
    data_dir: &Path,
    options: Options,
    connection: &Connection,
) -> Result<ImportReport, Failure> {
    let mut interruption = Interruption::catch(format!("nothing was imported into {}", data_dir.display()))?;
    let (mut file, mut options) = (source.to_owned(), options);
    // Keeps the temporary file alive until the import completes.
    let mut _fetched = None;
    if let Some(endpoint) = endpoint(source) {
        let fetched = interruption.run(fetch(connection, &endpoint, data_dir)).await?;
        (file, options.skip_hash_check) = (fetched.path().to_owned(), false);
        _fetched = Some(fetched);
    } else if source.is_dir() {
        file = kine::find_in(source)?.unwrap_or(file);
    }
    if let Some(advice) = no_import_needed(&file, data_dir) {
        return Err(Failure::new(advice));
    }
    let (dir, work) = (data_dir.to_owned(), (format!("importing {}", source.display()), bytes_of(&file)));
    let imported =
        interruption.run_reading(work, move |reading| import(&file, &dir, options, reading)).await?;
    Ok(ImportReport { data_dir: data_dir.to_owned(), imported })
}

/// Saves the state of a running server to a file next to `data_dir`.
async fn fetch(connection: &Connection, endpoint: &str, data_dir: &Path) -> Result<ScratchFile, Failure> {
    match download::fetch(connection, endpoint, data_dir).await {
        Err(DownloadError::Refused { status, .. }) if kine::makes_no_snapshots(&status) => {
            kine::list(connection, endpoint, data_dir).await
        }
        fetched => Ok(fetched?),
    }
}

fn import(file: &Path, dir: &Path, options: Options, reading: &ReadMonitor) -> Result<Imported, Failure> {
    if zipped::is_zip(file) {
        let unpacked = ScratchFile::beside(dir, ".unzipped")?;
        let read = |file: &Path| import(file, dir, options, reading);
        return zipped::with_snapshot(file, unpacked.file(), unpacked.path(), reading, read);
    }
    let (given, skip_hash_check) = (Given { raise: options.raise }, options.skip_hash_check);
    let source = |file| reading.of(file);
    if kine::is_database(file) {
        let converted = kine::convert(file, dir, given.raise == 0, reading)?;
        // The file was just written by this process, so it needs no hash check.
        let options = ImportOptions { given, skip_hash_check: true };
        return Ok(import_file(converted.path(), dir, options, source)?);
    }
    if file.is_dir() {
        Ok(import_member(file, dir, given, source)?)
    } else {
        Ok(import_file(file, dir, ImportOptions { given, skip_hash_check }, source)?)
    }
}

/// Returns how many bytes an import reads. A snapshot is read twice, the first time to verify its hash.
fn bytes_of(file: &Path) -> u64 {
    let database = [member_folder::etcd_database(file), file.join("snap/db")].map(|path| length(&path));
    if file.is_dir() {
        database.into_iter().max().unwrap_or(0)
    } else if zipped::is_zip(file) {
        2 * zipped::unpacked_bytes(file)
    } else {
        2 * length(file)
    }
}

/// Returns `source` as an endpoint if it has a scheme or is a unix socket, or `None` if it is an ordinary path.
fn endpoint(source: &Path) -> Option<String> {
    if std::fs::metadata(source).is_ok_and(|file| file.file_type().is_socket()) {
        return Some(format!("unix://{}", source.display()));
    }
    let (scheme, rest) = source.to_str()?.split_once("://")?;
    let scheme = scheme.to_lowercase();
    ["http", "https", "unix", "unixs"].contains(&&scheme[..]).then(|| format!("{scheme}://{rest}"))
}

/// Returns advice if `file` is already in a Bramble format and needs no import.
fn no_import_needed(file: &Path, data_dir: &Path) -> Option<String> {
    let shown = file.display();
    if file.is_dir() {
        let is_own = has_member_data(&RealDisk, file);
        return is_own.then(|| {
            format!("{shown} is already a Bramble data directory: start the server with `bramble --data-dir {shown}`")
        });
    }
    // The last byte is the format version.
    let mut begin = [0; MAGIC.len() - 1];
    let read =
        std::fs::File::open(file).and_then(|mut file| std::io::Read::read_exact(&mut file, &mut begin));
    (read.is_ok() && MAGIC.starts_with(&begin)).then(|| {
        let dir = data_dir.display();
        format!("{shown} is a Bramble image: restore it with `bramblectl snapshot restore {shown} --data-dir {dir}`")
    })
}

impl report::Report for ImportReport {
    fn text(&self) -> String {
        let Imported { keys, versions, leases, users, roles, file_revision, revision, .. } = &self.imported;
        let dir = self.data_dir.display();
        let mut lines = vec![
            format!("{dir}: imported"),
            format!("  {keys} keys in {versions} versions, {leases} leases, {users} users, {roles} roles"),
            if revision == file_revision {
                format!("  revision {revision}, history kept")
            } else {
                format!("  revision {file_revision}, bumped to {revision}; earlier history is compacted")
            },
        ];
        if self.imported.replayed > 0 {
            lines.push(format!("  replayed {} entries from etcd's write-ahead log", self.imported.replayed));
        }
        if self.imported.auth_enabled {
            lines.push("  authentication is enabled, with the imported users and passwords".into());
        }
        lines.extend(self.left_out().map(|what| format!("  not imported: {what}")));
        lines.push(format!("Start the server: bramble --data-dir {dir}"));
        lines.join("\n") + "\n"
    }

    fn json(&self) -> Value {
        let Imported { file_revision, revision, compacted, keys, versions, .. } = self.imported;
        let Imported { leases, users, roles, replayed, .. } = self.imported;
        let left = &self.imported.left_out;
        let alarm = |(member, kind): &(u64, AlarmKind)| json!({ "member": format!("{member:x}"), "alarm": name(*kind) });
        json!({
            "data_dir": self.data_dir,
            "file_revision": file_revision,
            "revision": revision,
            "compacted": compacted,
            "keys": keys,
            "versions": versions,
            "leases": leases,
            "users": users,
            "roles": roles,
            "replayed": replayed,
            "auth_enabled": self.imported.auth_enabled,
            "left_out": {
                "alarms": left.alarms.iter().map(alarm).collect::<Vec<_>>(),
                "members": left.members,
                "cluster_version": left.cluster_version,
                "buckets": left.buckets,
            },
        })
    }
}

impl ImportReport {
    /// Overrides the data directory shown in the report. Used when the store was created in a subdirectory of the
    /// server's data directory.
    pub(crate) fn within(self, data_dir: PathBuf) -> ImportReport {
        ImportReport { data_dir, ..self }
    }

    fn left_out(&self) -> impl Iterator<Item = String> {
        let left = &self.imported.left_out;
        let members = (left.members > 0).then(|| format!("{} members of the old cluster", left.members));
        let version = left.cluster_version.as_ref().map(|version| format!("cluster version {version}"));
        let alarms =
            left.alarms.iter().map(|(member, kind)| format!("alarm {} of member {member:x}", name(*kind)));
        let buckets = left.buckets.iter().map(|name| format!("unknown bucket {name:?}"));
        members.into_iter().chain(version).chain(alarms).chain(buckets)
    }
}

fn name(kind: AlarmKind) -> &'static str {
    match kind {
        AlarmKind::NoSpace => "NOSPACE",
        AlarmKind::Corrupt => "CORRUPT",
    }
}
