//! At server startup, imports etcd's `member/` subdirectory into a store in the same data directory. etcd's files are
//! never modified.
//!
//! | the directory has | `member/` is | |
//! |---|---|---|
//! | anything | a store that `bramblectl` has restored as `etcdutl` | move it out, and set an old store aside |
//! | no store, or an import of `member/` that never ran | anything | import |
//! | a store | the one that was imported | start with the store |
//! | a store | restored, and etcd never ran on it | import, and set the store aside |
//! | a store | anything else | refuse: each may have writes that the other lacks |
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::log::ReplayTo;
use super::member::{WalMember, snapshot_files};
use super::outline::Outline;
use super::replay::import_up_to;
use super::stamp::{DatabaseChange, ImportStamp};
use super::{MemberError, Wal};
use crate::data_dir::etcd_guard::{self, PlaceholderError};
use crate::data_dir::marker::Marker;
use crate::data_dir::member_folder::{RESTORED, RESTORING, etcd_database};
use crate::data_dir::replacement::{self, Purpose, Replacement};
use crate::data_dir::{
    DataDirError, DirectoryState, Ids, Interrupted, is_unopened, note, write_format_and_ids,
};
use crate::disk::real::RealDisk;
use crate::disk::{Disk, File};
use crate::repair::former_cluster;
use crate::shell;
use crate::snapshot::bbolt::Bbolt;
use crate::snapshot::build_store::build_and_write;
use crate::snapshot::etcd::{Given, ImportError, Imported};
use crate::types::AlarmKind;

const WAL: &str = "member/wal";

/// The reason why a server cannot start on a directory that contains etcd's files. Neither etcd's files nor any
/// existing store were changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the names of the fields suffice")]
pub enum AdoptError {
    /// The directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// etcd's files cannot be imported.
    #[error(transparent)]
    Member(#[from] MemberError),
    /// The directory contains both a store and different etcd data; an operator must choose between them.
    #[error(
        "{path} contains both a Bramble store and different etcd data in member/: {why}. To continue with \
         Bramble's store, move member/ out of the directory and remove the file MEMBER; to continue with \
         etcd's data, move member/ into an empty data directory"
    )]
    Conflict {
        path: PathBuf,
        /// Why etcd's data do not replace the store.
        why: String,
    },
    /// Two etcd WALs were found, and only one of them can belong to the database.
    #[error(
        "both {path}/member/wal and --wal-dir {wal_dir} contain an etcd WAL: move away the one that does \
         not belong to the database. After `etcdutl snapshot restore` without --wal-dir, the stale WAL is the \
         one in --wal-dir"
    )]
    TwoLogs {
        path: PathBuf,
        /// The other directory with a log.
        wal_dir: PathBuf,
    },
    /// A restored `member/` directory was copied over etcd's existing one, so it contains both sets of files.
    #[error(
        "{path}/member contains both a restored store and etcd's files: to use the restored store, move \
         member/snap and member/wal away; otherwise remove member/restored"
    )]
    Mixed { path: PathBuf },
    /// A restore into `member/` has not finished.
    #[error(
        "{path} is an unfinished restore: run `etcdutl snapshot restore` again, or remove that directory to \
         abandon the restore"
    )]
    Unrestored {
        /// The directory in `member/`.
        path: PathBuf,
    },
    /// etcd has marked its own data as corrupt.
    #[error(
        "etcd has raised the CORRUPT alarm for the data in {path}/member: restore a snapshot, or start this \
         member with an empty data directory; `{}` imports the data despite the alarm",
        shell::command("bramblectl import {} --data-dir NEW_DIR", &[path])
    )]
    Corrupt { path: PathBuf },
    /// The members of etcd's cluster cannot be read.
    #[error(
        "cannot read the etcd cluster's membership in {path}/member: {why}; or save a snapshot of that etcd \
         and restore it"
    )]
    Members { path: PathBuf, why: String },
    /// `member/` was treated as if it held the data.
    #[error(transparent)]
    Placeholder(#[from] PlaceholderError),
}

/// The result of [`adopt`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Adopted {
    /// The result of the import; `None` if `member/` held a restored store, or if an earlier, interrupted startup
    /// already did the import.
    pub imported: Option<Imported>,
    /// The directory to which the previous store was moved.
    pub aside: Option<PathBuf>,
}

enum AdoptPlan {
    Nothing,
    /// The store was imported from these files, but their fingerprint has changed and must be recorded again.
    Note(ImportStamp),
    Import(Box<EtcdFiles>),
}

/// etcd's files, which stay locked as long as this value lives.
struct EtcdFiles {
    database: Arc<dyn File>,
    log: Wal<Arc<dyn File>>,
    outline: Outline,
    _locks: Vec<std::fs::File>,
}

/// Returns whether [`adopt`] would import anything. Does not modify any files.
///
/// # Errors
/// [`AdoptError`]. Damage that can only be detected by the import itself is not reported.
pub fn would_adopt(dir: &Path, wal_dir: Option<&Path>) -> Result<bool, AdoptError> {
    Ok(DirectoryState::inspect(&RealDisk, dir)? == DirectoryState::Unfinished(Interrupted::Installation)
        || has_restored_store(dir)?
        || matches!(plan(dir, wal_dir)?, AdoptPlan::Import(_)))
}

/// Imports `member/` if necessary, preserving etcd's revisions. Returns `None` if no import is needed. `wal_dir` is
/// etcd's `--wal-dir`.
///
/// The import includes log entries that are not known to be committed, because this member would commit them if it
/// became the leader. In a multi-member cluster, the store therefore must not serve requests until a majority has
/// selected it. `describe` returns the lines of text that are saved with the store for that selection: see
/// [`note::etcd_lines`].
///
/// # Errors
/// [`AdoptError`].
pub fn adopt(
    dir: &Path,
    wal_dir: Option<&Path>,
    describe: impl FnOnce(&Outline, &Imported) -> Result<String, String>,
) -> Result<Option<Adopted>, AdoptError> {
    let resumed = replacement::resume(dir)?.filter(|resumed| resumed.is_installed);
    let resumed = resumed.map(|resumed| Adopted { imported: None, aside: resumed.kept_at });

    if has_restored_store(dir)? {
        let former = former_cluster(dir)?;
        let replacement = Replacement::begin(dir, Purpose::SetAside)?;
        let aside = replacement.commit_from(&dir.join(RESTORED), Some(&former))?.pop();
        return Ok(Some(Adopted { imported: None, aside }));
    }

    let former = match plan(dir, wal_dir)? {
        AdoptPlan::Nothing => return Ok(resumed),
        AdoptPlan::Note(_) => None,
        AdoptPlan::Import(_) => Some(former_cluster(dir)?),
    };
    let replacement = Replacement::begin(dir, Purpose::SetAside)?;
    // Repeat the check, because another process may have completed the import while holding the lock.
    let files = match plan(dir, wal_dir)? {
        AdoptPlan::Nothing => return Ok(resumed),
        AdoptPlan::Note(stamp) => {
            note::write(&RealDisk, dir, note::ETCD, &stamp.text())?;
            return Ok(resumed);
        }
        AdoptPlan::Import(files) => files,
    };

    let into = &replacement.store_dir();
    write_format_and_ids(&RealDisk, into, Ids::UNOPENED)?;
    let imported = files.import(dir, into)?;

    let unreadable = |why| AdoptError::Members { path: dir.to_owned(), why };
    note::write(&RealDisk, into, note::RESTORED, &describe(&files.outline, &imported).map_err(unreadable)?)?;
    note::write(&RealDisk, into, note::ETCD, &stamp(dir, into)?.text())?;
    Ok(Some(Adopted { imported: Some(imported), aside: replacement.commit(former.as_ref())?.pop() }))
}

/// Returns whether `member/` holds a restored store that is ready to be installed.
fn has_restored_store(dir: &Path) -> Result<bool, AdoptError> {
    let store = dir.join(RESTORED);
    let unfinished = dir.join(RESTORING);
    if unfinished.exists() {
        return Err(AdoptError::Unrestored { path: unfinished });
    }
    if !store.exists() {
        return Ok(false);
    }

    // A partial copy must not replace a store.
    if !is_unopened(&RealDisk, &store)
        || !["FORMAT", "engine/CURRENT"].iter().all(|part| store.join(part).exists())
    {
        return Err(AdoptError::Unrestored { path: store });
    }

    if has_etcd_files(dir) {
        return Err(AdoptError::Mixed { path: dir.to_owned() });
    }
    if note::log_is_elsewhere(&RealDisk, dir)? {
        return Err(DataDirError::LogNotAside { path: dir.to_owned() }.into());
    }
    note::etcd_lines(&RealDisk, &store)?;
    Ok(true)
}

fn plan(dir: &Path, wal_dir: Option<&Path>) -> Result<AdoptPlan, AdoptError> {
    let placeholder = if has_etcd_files(dir) { None } else { Marker::Member.read(&RealDisk, dir)? };
    etcd_guard::check(dir, has_etcd_files(dir), placeholder)?;
    if !has_etcd_files(dir) {
        return Ok(AdoptPlan::Nothing);
    }

    let state = DirectoryState::inspect(&RealDisk, dir)?;
    if let DirectoryState::Unfinished(_) = state {
        state.ids(dir)?;
    }

    // A member that has moved stale data aside has no store until it receives a snapshot.
    let has_store = state.has_store()
        || [Marker::Belongs, Marker::Former].iter().any(|marker| marker.exists(&RealDisk, dir));
    if !has_store {
        return Ok(AdoptPlan::Import(EtcdFiles::open(dir, wal_dir)?));
    }

    let conflict = |why: String| AdoptError::Conflict { path: dir.to_owned(), why };
    let noted = Marker::Etcd.read(&RealDisk, dir)?;
    let noted = noted.as_deref().and_then(ImportStamp::parse);
    let found = stamp(dir, dir).map_err(|error| conflict(error.to_string()))?;
    let change = match &noted {
        Some(noted) if *noted == found => return Ok(AdoptPlan::Nothing),
        Some(noted) => found.change_since(noted),
        None => DatabaseChange::Replaced,
    };

    if change == DatabaseChange::None {
        return Ok(AdoptPlan::Note(found));
    }

    let files = EtcdFiles::open(dir, wal_dir).map_err(|error| conflict(error.to_string()))?;
    let never_ran = is_unopened(&RealDisk, dir) && !note::etcd_lines(&RealDisk, dir)?.is_empty();
    let why = match (change, files.outline.is_restored) {
        (DatabaseChange::Unclear, false) => return Ok(AdoptPlan::Note(found)),
        (DatabaseChange::Unclear, true) => {
            "the directory was copied without preserving timestamps, so member/ may be the old restore or a \
             new one"
        }
        _ if note::log_is_elsewhere(&RealDisk, dir)? => {
            "the store has its log on a partition (--log-partition), so it cannot be moved aside"
        }
        (_, is_restored) if is_restored || never_ran => return Ok(AdoptPlan::Import(files)),
        _ if noted.is_some() => {
            "etcd ran on member/ after the import, or member/ was replaced, so each may have writes that \
             the other lacks"
        }
        _ => "the store was not imported from that data, so each may have writes that the other lacks",
    };
    Err(conflict(why.to_owned()))
}

/// Returns whether `member/` contains a database or a log. Files that cannot be examined are assumed to exist.
fn has_etcd_files(dir: &Path) -> bool {
    // A permission error is reported later, when the directory is opened.
    dir.join("member").exists()
        && (has_log(&dir.join(WAL)) || !etcd_database(dir).symlink_metadata().is_err_and(is_absent))
}

fn has_log(folder: &Path) -> bool {
    match RealDisk.list(folder) {
        Ok(names) => names.iter().any(|name| name.ends_with(".wal")),
        Err(error) => !is_absent(error),
    }
}

fn is_absent(error: io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

fn stamp(dir: &Path, store: &Path) -> Result<ImportStamp, MemberError> {
    let path = etcd_database(dir);
    ImportStamp::read(&path, store).map_err(|source| MemberError::Open { path, source })
}

impl EtcdFiles {
    fn open(dir: &Path, wal_dir: Option<&Path>) -> Result<Box<EtcdFiles>, AdoptError> {
        let usual = dir.join(WAL);
        let wal_dir = wal_dir.filter(|given| has_log(given) || !has_log(&usual));
        // Reject two WALs. Otherwise the old cluster's WAL could be replayed onto a restored database.
        let is_second =
            |given: &&Path| has_log(&usual) && given.canonicalize().ok() != usual.canonicalize().ok();
        if let Some(given) = wal_dir.filter(is_second) {
            return Err(AdoptError::TwoLogs { path: dir.to_owned(), wal_dir: given.to_owned() });
        }

        let WalMember { database, log, locks } = WalMember::open(&RealDisk, dir, wal_dir)?;
        let wrong = |source| MemberError::Log { path: dir.to_owned(), source };
        let log = Wal::of(log).map_err(wrong)?;
        let outline = Outline::with_snapshots(database.clone(), &log, &snapshot_files(dir)).map_err(wrong)?;
        Ok(Box::new(EtcdFiles { database, log, outline, _locks: locks }))
    }

    fn import(&self, dir: &Path, into: &Path) -> Result<Imported, AdoptError> {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let made = build_and_write(&disk, into, |engine| {
            let file = Bbolt::open(self.database.clone()).map_err(ImportError::from)?;
            import_up_to(ReplayTo::Whole, file, &self.log, engine, Given { raise: 0 })
                .map(|(imported, writer, _)| (imported, writer))
        });
        let imported = made.map_err(|source| MemberError::Log { path: dir.to_owned(), source })?;

        // Ignore the alarms in a restored snapshot: they refer to members of the cluster from which the snapshot was
        // taken.
        let alarm = (self.outline.member, AlarmKind::Corrupt);
        if !self.outline.is_restored && imported.left_out.alarms.contains(&alarm) {
            return Err(AdoptError::Corrupt { path: dir.to_owned() });
        }
        Ok(imported)
    }
}
