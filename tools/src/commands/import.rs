//! `bramblectl import`: copies the state of etcd or kine into a new data directory, from a snapshot, the files of a
//! stopped server, or a running server.
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use bramble_core::data_dir::peers::PeerNote;
use bramble_core::data_dir::replacement::Replacement;
use bramble_core::data_dir::{DirectoryState, is_read_only, member_folder};
use bramble_core::disk::real::RealDisk;
use bramble_core::shell;
use bramble_core::snapshot::etcd::{Given, ImportOptions, Imported, build_from_file};
use bramble_core::snapshot::etcd_wal::{build_from_member, outline_of_member};
use bramble_core::snapshot::image::{Totals, build_from_image, open_image_as};
use bramble_core::types::AlarmKind;
use bramble_health::text::count;
use bramble_setup::{etcd_members, layout};
use serde_json::{Value, json};

use crate::cli::interruption::{Interruption, ReadMonitor, cancellable, length};
use crate::cli::report::{self, Failure};
use crate::client::Connection;
use crate::client::backup_member::BackupMember;
use crate::client::download::{self, DownloadError};
use crate::client::printed::connection_flags;
use crate::client::session::with_password;
use crate::context::Context;
use crate::files::scratch_file::ScratchFile;
use crate::files::unpack::FileKind;
use crate::files::{account, import_guard, new_store};
use crate::kine;
use crate::kubernetes::conflict::OtherDatastore;
use crate::machine::service_member::ServiceStore;
use crate::machine::{local_member, next_start};
use crate::repository::etcd_members::client_urls_in;
use crate::repository::{ImageOrigin, LocalImage};

/// The default for `--bump-revision`. It far exceeds the number of revisions that a cluster writes between its last
/// snapshot and a failure. Members detect a later restore by a revision jump of this size.
pub(crate) const RAISE: i64 = bramble_core::repair::LEAP;

/// What was imported, and into which directory.
pub(crate) struct ImportReport {
    data_dir: PathBuf,
    pub(crate) imported: Imported,
    /// The directories with the stores that were replaced.
    old: Vec<PathBuf>,
    pub(crate) context: Context,
}

/// Options of an import.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Options {
    /// The revision bump; 0 preserves revisions and history.
    pub raise: i64,
    /// Accepts a file without a trailing SHA-256 checksum.
    pub skip_hash_check: bool,
    /// Accepts the directory of an etcd member that may lack acknowledged writes.
    pub accepts_loss: bool,
}

/// Imports `source` into `data_dir`, which must be missing or empty. `source` is an endpoint with its scheme, a unix
/// socket, a directory, or a file.
///
/// # Errors
/// The error message states the cause and the remedy.
pub(crate) async fn run(
    source: &Path,
    data_dir: &Path,
    options: Options,
    connection: &Connection,
    context: Context,
) -> Result<ImportReport, Failure> {
    let mut interruption = Interruption::catch(format!("nothing was imported into {}", data_dir.display()))?;
    let input = account::read_input(source)?;
    if let Some(advice) = no_import_needed(source, data_dir) {
        return Err(Failure::new(advice));
    }
    drop(input);

    new_store::check_mounted(data_dir)?;
    let replacement = match Replacement::for_import(data_dir) {
        Ok(replacement) => replacement,
        Err(error) => {
            return Err(two_datastores(source, data_dir, connection, context)
                .await
                .unwrap_or_else(|| error.into()));
        }
    };
    let input = account::read_input(source)?;
    let imported = if is_own_directory(source) {
        build_from_own(source, &replacement, options, &mut interruption).await?
    } else {
        build(source, &replacement, options, connection, &mut interruption, context).await?
    };
    drop(input);

    new_store::commit(replacement, None)?;
    Ok(ImportReport::new(data_dir, imported, Vec::new(), context))
}

/// Describes the choice if `data_dir` is the service's, and holds a Kubernetes cluster.
async fn two_datastores(
    source: &Path,
    data_dir: &Path,
    connection: &Connection,
    context: Context,
) -> Option<Failure> {
    let service = context.service().ok()?.filter(|service| service.data_dir() == data_dir)?;
    let store = ServiceStore::of_kubernetes(service, local_member::is_running(data_dir)).await.ok()??;

    let import = shell::command("sudo bramblectl import {} --data-dir {}", &[&source, &data_dir]);
    Some(store.conflict_with(OtherDatastore {
        owner: "the source",
        description: format!("The source is {}", source.display()),
        retire: Vec::new(),
        connect: None,
        import: import + &connection_flags(connection),
        manual: "import.md in Bramble's manual",
    }))
}

/// Builds the store of a replacement from a data directory of Bramble, as a restore from its backup would.
async fn build_from_own(
    source: &Path,
    replacement: &Replacement,
    options: Options,
    interruption: &mut Interruption,
) -> Result<Imported, Failure> {
    let local = LocalImage::of(source, &replacement.scratch_dir());
    let local = interruption.run(cancellable(|reading| local.read_data_dir(reading))).await?;

    let into = replacement.store_dir();
    let given = Given { raise: options.raise };
    let work = (format!("importing {}", source.display()), length(local.path()));
    let build = move |reading: &ReadMonitor| {
        let image = open_image_as(local.path(), |file| reading.of(file))?;
        let imported = build_from_image(&image, &local.source, &into, given, &PeerNote::default())?;

        let client_urls: Vec<_> =
            image.roster().members.into_iter().flat_map(|member| member.client_urls).collect();
        import_guard::record(&into, &client_urls)?;
        Ok(imported)
    };
    interruption.run_reading(work, build).await
}

/// Builds the store of a replacement from `source`.
pub(crate) async fn build(
    source: &Path,
    replacement: &Replacement,
    mut options: Options,
    connection: &Connection,
    interruption: &mut Interruption,
    context: Context,
) -> Result<Imported, Failure> {
    let into = replacement.store_dir();
    let scratch = replacement.scratch_dir().join("source");

    let mut fetched = None;
    let mut unpacked = None;
    let file = if let Some(endpoint) = endpoint(source) {
        options.skip_hash_check = false;
        fetched.insert(interruption.run(fetch(connection, &endpoint, &scratch)).await?).path().to_owned()
    } else if source.is_dir() {
        kine::find_in(source)?.unwrap_or_else(|| source.to_owned())
    } else {
        let origin = ImageOrigin::of(source, None);
        unpacked
            .insert(interruption.run(origin.unpacked(&replacement.scratch_dir(), context)).await?)
            .path
            .clone()
    };

    let client_urls = match endpoint(source) {
        Some(urls) if connection.cert.is_some() => urls.split(',').map(str::to_owned).collect(),
        // A server that has sent its data without a certificate requires none.
        Some(_) => Vec::new(),
        None => client_urls_in(&database_of(&file)),
    };

    let work = (format!("importing {}", source.display()), bytes_of(&file));
    let imported =
        interruption.run_reading(work, move |reading| import(&file, &into, &scratch, options, reading)).await;
    let imported = imported.map_err(|failure| match &unpacked {
        Some(local) => local.blame(failure),
        None => failure,
    })?;

    import_guard::record(&replacement.store_dir(), &client_urls)?;
    Ok(imported)
}

/// Saves the state of a running server to a file next to `scratch`. `source` may list several members. A snapshot cannot
/// be resumed, so the next member starts again.
async fn fetch(connection: &Connection, source: &str, scratch: &Path) -> Result<ScratchFile, Failure> {
    let is_socket = source.starts_with("unix");
    let mut connection = with_password(connection)?;
    connection.endpoints = source.split(|sign| sign == ',' && !is_socket).map(str::to_owned).collect();

    loop {
        let endpoint = match connection.endpoints.as_slice() {
            [only] => only.clone(),
            _ => BackupMember::most_current(&connection).await?.session.endpoint().to_owned(),
        };

        connection.endpoints.retain(|other| *other != endpoint);
        match fetch_from(&connection, &endpoint, scratch).await {
            Err(failure) if !connection.endpoints.is_empty() => {
                eprintln!("Warning: trying another member: {}", failure.text);
            }
            fetched => return fetched,
        }
    }
}

async fn fetch_from(connection: &Connection, endpoint: &str, scratch: &Path) -> Result<ScratchFile, Failure> {
    match download::fetch(connection, endpoint, scratch).await {
        Err(DownloadError::Refused { status, .. }) if kine::makes_no_snapshots(&status) => {
            kine::list(connection, endpoint, scratch).await
        }
        Err(error) => Err(error.into()),
        Ok(fetched) => {
            warn_if_stale(connection, endpoint).await;
            Ok(fetched)
        }
    }
}

async fn warn_if_stale(connection: &Connection, endpoint: &str) {
    let member = BackupMember::open(connection, &[endpoint.to_owned()]).await;
    if member.is_ok_and(|member| member.may_be_stale()) {
        eprintln!(
            "Warning: the import may be stale: no leader has confirmed the data of {endpoint}. If the cluster has a \
             quorum elsewhere, import again from a member that belongs to it"
        );
    }
}

fn import(
    file: &Path,
    dir: &Path,
    scratch: &Path,
    options: Options,
    reading: &ReadMonitor,
) -> Result<Imported, Failure> {
    let given = Given { raise: options.raise };
    let skip_hash_check = options.skip_hash_check;
    let source = |file| reading.of(file);
    if kine::is_database(file) {
        let converted = kine::convert(file, scratch, given.raise == 0, reading)?;
        // The file was just written by this process, so it needs no hash check.
        let options = ImportOptions { given, skip_hash_check: true };
        return Ok(build_from_file(converted.path(), dir, options, source)?);
    }

    if file.is_dir() {
        if !options.accepts_loss && etcd_members::may_lag(&outline_of_member(file)?) {
            return Err(Failure::new(format!(
                "{} belongs to an etcd cluster with other voters, which may have later writes. Import the \
                 running cluster or its snapshot instead, or start Bramble on each member's own directory. \
                 If only this member's directory is left, add `--accept-loss`",
                file.display()
            )));
        }
        Ok(build_from_member(file, dir, given, source)?)
    } else {
        Ok(build_from_file(file, dir, ImportOptions { given, skip_hash_check }, source)?)
    }
}

/// Returns how many bytes an import reads. A snapshot is read twice, the first time to verify its hash.
fn bytes_of(file: &Path) -> u64 {
    if file.is_dir() { length(&database_of(file)) } else { 2 * length(file) }
}

/// Returns etcd's database in a snapshot, a data directory, or the `member` folder of one.
fn database_of(source: &Path) -> PathBuf {
    let candidates = [member_folder::etcd_database(source), source.join("snap/db")];
    candidates.into_iter().find(|path| path.is_file()).unwrap_or_else(|| source.to_owned())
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

fn is_own_directory(source: &Path) -> bool {
    DirectoryState::inspect(&RealDisk, source).is_ok_and(|state| state.has_store())
}

/// Returns advice if `file` is already in a Bramble format and needs no import.
fn no_import_needed(file: &Path, data_dir: &Path) -> Option<String> {
    let shown = file.display();
    if file.is_dir() {
        if !is_own_directory(file) {
            return None;
        }
        if !is_read_only(file) {
            let start = shell::command("bramble --data-dir {}", &[&file]);
            return Some(format!(
                "{shown} is already a Bramble data directory: start the server with `{start}`"
            ));
        }

        let copy = shell::command("cp -aT {} {}", &[&file, &data_dir]);
        return layout::has_authority(file).then(|| {
            format!(
                "{shown} holds the certificates and settings of a cluster, which an import would lose: copy it with \
                 `{copy}`, and start the server on the copy"
            )
        });
    }

    let restore = shell::command("bramblectl snapshot restore {} --data-dir {}", &[&file, &data_dir]);
    (FileKind::of(file) == FileKind::Image)
        .then(|| format!("{shown} is a Bramble image: restore it with `{restore}`"))
}

pub(crate) fn contents_line(store: &Imported) -> String {
    let Imported { keys, versions, leases, users, roles, .. } = *store;
    format!("  {}", format_totals(&Totals { keys, versions, leases, users, roles, ..Totals::default() }))
}

pub(crate) fn format_totals(totals: &Totals) -> String {
    format!(
        "{} in {}, {}, {}, {}",
        count(totals.keys, "key"),
        count(totals.versions, "version"),
        count(totals.leases, "lease"),
        count(totals.users, "user"),
        count(totals.roles, "role")
    )
}

impl report::Report for ImportReport {
    fn text(&self) -> String {
        let Imported { file_revision, revision, .. } = &self.imported;
        let dir = self.data_dir.display();
        let mut lines = vec![
            format!("{dir}: imported"),
            contents_line(&self.imported),
            if revision == file_revision {
                format!("  revision {revision}, history kept")
            } else {
                format!("  revision {file_revision}, bumped to {revision}; earlier history is compacted")
            },
        ];

        if self.imported.replayed > 0 {
            lines.push(format!(
                "  replayed {} from etcd's write-ahead log",
                count(self.imported.replayed, "entry")
            ));
        }
        if self.imported.auth_enabled {
            lines.push("  authentication is enabled, with the imported users and passwords".into());
        }

        lines.extend(self.left_out().map(|what| format!("  not imported: {what}")));
        lines.extend(replaced_data(&self.old));
        lines.extend(next_start::instructions_after_import(&self.data_dir, self.context));
        lines.join("\n") + "\n"
    }

    fn json(&self) -> Value {
        let Imported { file_revision, revision, compacted, keys, versions, .. } = self.imported;
        let Imported { leases, users, roles, replayed, .. } = self.imported;
        let left = &self.imported.left_out;
        let alarm = |(member, kind): &(u64, AlarmKind)| json!({ "member": format!("{member:x}"), "alarm": name(*kind) });
        json!({
            "data_dir": self.data_dir,
            "old": self.old.last(),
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
    pub(crate) fn new(
        data_dir: &Path,
        imported: Imported,
        old: Vec<PathBuf>,
        context: Context,
    ) -> ImportReport {
        ImportReport { data_dir: data_dir.to_owned(), imported, old, context }
    }

    fn left_out(&self) -> impl Iterator<Item = String> {
        let left = &self.imported.left_out;
        let members =
            (left.members > 0).then(|| format!("{} of the old cluster", count(left.members, "member")));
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

/// Says where the replaced data is, and how to start the server on the new store.
pub(crate) fn next_steps(data_dir: &Path, old: &[PathBuf], context: Context) -> Vec<String> {
    [replaced_data(old), next_start::instructions(data_dir, context)].concat()
}

/// Says where the replaced data is.
pub(crate) fn replaced_data(old: &[PathBuf]) -> Vec<String> {
    let moved = |old: &PathBuf| {
        format!("  the previous data was moved to {}; remove it once the restore is verified", old.display())
    };
    old.iter().map(moved).collect()
}
