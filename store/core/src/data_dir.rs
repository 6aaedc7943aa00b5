//! The data directory: its lock, its format version and its member's IDs.
//!
//! `server/docs/ports-and-files.md` lists every file in it, and a test checks that list. `marker.rs` has the table of
//! the markers.
//!
//! Invariants: FORMAT and IDENTITY are created atomically (write under a temporary name, sync, rename, sync the
//! directory). They never change, except that an imported directory is assigned its IDs when it is first opened. These
//! files are created before any data, so an interrupted first startup can be distinguished from a directory whose
//! identity files were lost.
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::held::HeldDir;
use crate::disk::real::RealDisk;
use crate::disk::{Disk, LockError, LockGuard, Open};

pub mod aside;
mod client_access;
mod error;
pub mod etcd_guard;
pub(crate) mod files;
/// Used by repair, which operates on the engine's files.
#[cfg(feature = "rocks")]
pub(crate) mod locked;
pub(crate) mod log_record;
pub mod marker;
pub mod member_folder;
#[cfg(feature = "rocks")]
pub mod member_restore;
pub mod note;
pub mod peers;
pub mod replacement;
pub mod start;
mod state;
pub mod unusable_file;

pub use client_access::ClientAccess;
pub use error::DataDirError;
pub(crate) use error::failed;
use marker::Marker;
pub use state::{DirectoryState, Interrupted, look};

/// The data directory format that this version creates, which is also the newest that it can open.
pub const FORMAT: u32 = 1;

/// Marks a blank directory until a restore or import into it has finished.
const IMPORT: &str = Marker::Import.name();
/// Version 0.1.0 marked a directory with this file while a repair moved files.
const REPAIR: &str = Marker::Repair.name();

/// The directory for the certificates that the server generates before it creates any other file.
const CERTIFICATES: &str = "fixtures";

const FORMAT_WORDS: &str = "bramble data ";
/// Maximum size of the small metadata files, in bytes. A larger file cannot have been written by Bramble.
pub(crate) const SMALL_MAX: u64 = 4096;

/// The IDs of a data directory, which are chosen at creation and never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ids {
    /// The cluster.
    pub cluster: u64,
    /// The member.
    pub member: u64,
    /// Identifies this data directory. A member whose disk was wiped restarts with a new instance ID and cannot vote
    /// under its old identity.
    pub instance: u64,
}

impl Ids {
    /// The placeholder IDs of an imported directory that has never been opened. The first process to open it assigns
    /// the real IDs.
    pub const UNOPENED: Ids = Ids { cluster: 0, member: 0, instance: 1 };
}

/// An open, locked data directory.
pub struct DataDir {
    path: PathBuf,
    held: HeldDir,
    ids: Ids,
    fresh: bool,
    has_had_log: bool,
    _lock: Box<dyn LockGuard>,
}

impl DataDir {
    /// Locks and opens the directory. If it is missing or empty, creates a new store with `new_ids`.
    ///
    /// On the real file system, pass the result of [`hold`] as `disk`, and use it for all files of the directory.
    ///
    /// # Errors
    /// See [`DataDirError`]: each message says what to do next.
    pub fn open(disk: Arc<dyn Disk>, path: &Path, new_ids: Ids) -> Result<DataDir, DataDirError> {
        DataDir::open_with_notes(disk, path, new_ids, || Ok(Vec::new()))
    }

    /// Like [`DataDir::open`]. Calls `prepare` once the directory is locked, and before its store is changed. If `new_ids`
    /// are assigned, the [markers](note) that it returns are written first, so that a power failure cannot leave the IDs
    /// without them.
    ///
    /// # Errors
    /// As for [`DataDir::open`], and those of `prepare`.
    pub fn open_with_notes(
        disk: Arc<dyn Disk>,
        path: &Path,
        new_ids: Ids,
        prepare: impl FnOnce() -> Result<Vec<(&'static str, String)>, DataDirError>,
    ) -> Result<DataDir, DataDirError> {
        make_directories(&*disk, path)?;
        let names = disk.list(path).map_err(failed("list", path))?;
        if !replacement::is_committed(&names) {
            refuse_unfit(&*disk, path, &names)?;
        }
        let lock = take_lock(&*disk, path)?;
        let held = disk.held_dir().cloned().unwrap_or_else(|| HeldDir::by_name(path));
        // Without this file, another process can lock the directory and put another store into it.
        let lock_file = path.join("LOCK");
        held.include(&lock_file).map_err(failed("open", &lock_file))?;

        // List the directory again: another process may have changed it before the lock was acquired.
        let names = disk.list(path).map_err(failed("list", path))?;
        keep_private(&*disk, path, &names)?;
        if replacement::has_leftovers(&names) {
            replacement::finish(&held.resolve(path)).map_err(|error| error.shown(&held))?;
        }

        let notes = prepare()?;
        let state = DirectoryState::inspect(&*disk, path)?;
        let fresh = state == DirectoryState::Blank;
        let has_had_log = !fresh && log_record::has_had_log(&*disk, path)?;
        if fresh {
            log_record::clear(&*disk, path)?;
            write_format(&*disk, path)?;
        } else if state == DirectoryState::Restored {
            // Once the store has its IDs, nothing else shows that it came with a log.
            log_record::write(&*disk, path)?;
        }
        if state.ids(path)?.is_none() {
            notes.iter().try_for_each(|(name, body)| note::write(&*disk, path, name, body))?;
            write_whole(&*disk, path, "IDENTITY", &identity_text(new_ids))?;
        }
        let ids = read_identity(&*disk, &path.join("IDENTITY"))?;
        // Sync even if nothing was written: an earlier process may have been killed between a rename and its sync.
        disk.sync_dir(path).map_err(failed("sync", path))?;
        Ok(DataDir { path: path.to_owned(), held, ids, fresh, has_had_log, _lock: lock })
    }

    /// The ids of the directory.
    pub fn ids(&self) -> Ids {
        self.ids
    }

    /// Returns whether this call created the store.
    pub fn fresh(&self) -> bool {
        self.fresh
    }

    /// Returns whether the store had a log before it was opened, so that it must not begin a new one.
    pub(crate) fn has_had_log(&self) -> bool {
        self.has_had_log
    }

    /// Records that the store has a log. Call it once the log is open, and before the first write.
    ///
    /// # Errors
    /// An I/O error occurred.
    pub fn record_log(&self, disk: &dyn Disk) -> Result<(), DataDirError> {
        match log_record::write(disk, &self.path) {
            // A store of an earlier version must open on a full disk.
            Err(DataDirError::Full { .. }) if !self.fresh => {}
            written => written?,
        }
        log_record::withdraw_loss(disk, &self.path)
    }

    /// The directory itself.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The handle of the directory. It holds nothing unless the disk came from [`hold`].
    pub fn held(&self) -> &HeldDir {
        &self.held
    }

    /// Runs [`etcd_guard::install`] on this directory.
    ///
    /// # Errors
    /// An I/O error occurred.
    pub fn guard_against_etcd(&self, expects_member: bool) -> Result<Option<PathBuf>, DataDirError> {
        let kept = etcd_guard::install(&self.held.resolve(&self.path), expects_member);
        Ok(kept.map_err(|error| error.shown(&self.held))?.map(|kept| self.held.shown(&kept)))
    }

    /// The path of the log directory, which the log creates itself.
    pub fn log_path(&self) -> PathBuf {
        self.path.join("log")
    }

    /// The path of the engine's directory. See [`crate::engine::home`] for when a sibling directory is used instead.
    pub fn engine_path(&self) -> PathBuf {
        self.path.join("engine")
    }
}

/// Creates the directory if it is missing, and returns a disk that is tied to it.
///
/// # Errors
/// See [`DataDirError`].
pub fn hold(path: &Path) -> Result<HeldDir, DataDirError> {
    make_directories(&RealDisk, path)?;
    if is_read_only(path) {
        return Err(DataDirError::ReadOnly { path: path.to_owned() });
    }
    HeldDir::open(path).map_err(failed("open", path))
}

/// Creates a data directory and its parents, unless they exist.
///
/// # Errors
/// A directory cannot be created.
pub fn create_directory(disk: &dyn Disk, path: &Path) -> Result<(), DataDirError> {
    make_directories(disk, path)
}

/// Returns whether the file system refuses all writes to a directory. Writes nothing.
pub fn is_read_only(path: &Path) -> bool {
    // After an error, ext4 may refuse writes although it is still mounted read-write. Only opening a file shows that.
    let opened = std::fs::OpenOptions::new().write(true).open(path.join("LOCK"));
    opened.is_err_and(|error| error.kind() == io::ErrorKind::ReadOnlyFilesystem)
        || rustix::fs::access(path, rustix::fs::Access::WRITE_OK) == Err(rustix::io::Errno::ROFS)
}

/// Returns whether a directory was imported or restored and never opened since.
pub fn is_unopened(disk: &dyn Disk, path: &Path) -> bool {
    read_identity(disk, &path.join("IDENTITY")).is_ok_and(|ids| ids == Ids::UNOPENED)
}

/// Returns the IDs of the member that owns a directory, or `None` for an imported directory that has never been opened.
/// After an interrupted first startup, the directory may contain nothing but its IDs.
pub fn member_ids(disk: &dyn Disk, path: &Path) -> Option<Ids> {
    read_identity(disk, &path.join("IDENTITY")).ok().filter(|ids| *ids != Ids::UNOPENED)
}

/// Creates the directory and any missing parents, syncing each one before creating the next.
fn make_directories(disk: &dyn Disk, path: &Path) -> Result<(), DataDirError> {
    if path.as_os_str().is_empty() || disk.exists(path).map_err(failed("check for", path))? {
        return Ok(());
    }

    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    if let Some(parent) = parent {
        make_directories(disk, parent)?;
    }

    match disk.create_dir(path) {
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
        done => done.map_err(failed("create directory", path))?,
    }
    let parent = parent.unwrap_or(Path::new("."));
    disk.sync_dir(parent).map_err(failed("sync", parent))
}

/// Returns whether this version creates a file or directory with the given name in a data directory. All other files
/// are left untouched, because installers and users keep settings, keys and old backups in the data directory.
pub fn is_ours(name: &str) -> bool {
    const NAMES: [&str; 8] =
        ["LOCK", "FORMAT", "IDENTITY", "log", CERTIFICATES, "repair", "engine.scrub", "engine.scrub.tmp"];
    let whole = name.strip_suffix(".new").unwrap_or(name);
    // The reminder is `bramblectl`'s file, and no replacement touches it.
    let is_marker = Marker::named(whole).is_some_and(|marker| marker != Marker::NeedsBackups);
    NAMES.contains(&whole) || is_marker || is_engine(name) || is_kept(name)
}

/// Returns whether `name` is that of a directory with replaced files.
fn is_kept(name: &str) -> bool {
    name.split_once('-').is_some_and(|(what, number)| {
        ["damaged", "old", "aside"].contains(&what) && number.bytes().all(|byte| byte.is_ascii_digit())
    })
}

/// Rejects a directory that does not contain a store and cannot be used for a new one.
fn refuse_unfit(disk: &dyn Disk, path: &Path, names: &[String]) -> Result<(), DataDirError> {
    if names.iter().any(|name| name == "FORMAT" || name == "IDENTITY") {
        return Ok(());
    }

    let has = |wanted: &str| names.iter().any(|name| name == wanted);
    if has("member") && !has(note::ETCD) && !member_folder::is_placeholder(disk, path) {
        return Err(DataDirError::Etcd { path: path.to_owned() });
    }

    // RocksDB would mix its files with any unrelated files in its directory. The log's path must be a directory, not a
    // regular file.
    let strange = |name: &&String| match name.as_str() {
        "engine" => !is_database(disk, &path.join(name)),
        "log" => disk.list(&path.join(name)).is_err(),
        _ => false,
    };

    match names.iter().find(strange) {
        Some(name) => Err(DataDirError::Foreign { path: path.to_owned(), name: name.clone() }),
        None => Ok(()),
    }
}

/// Returns whether a directory is empty or holds RocksDB's files.
fn is_database(disk: &dyn Disk, folder: &Path) -> bool {
    disk.list(folder).is_ok_and(|names| {
        names.is_empty()
            || names.iter().any(|name| name == "CURRENT" || name.ends_with(".sst") || name == "LOCK")
    })
}

/// Returns whether a directory that lacks FORMAT and IDENTITY still has data in its subdirectories.
fn has_data_without_ids(disk: &dyn Disk, path: &Path, names: &[String]) -> bool {
    let files = |name: &String| disk.list(&path.join(name)).unwrap_or_default();
    let is_data = |name: &String| match name.as_str() {
        "log" => files(name).iter().any(|file| file.ends_with(".seg")),
        name_of if is_engine(name_of) => !files(name).is_empty(),
        _ => false,
    };
    names.iter().any(is_data)
}

/// Returns whether `name` is an engine directory name: see [`crate::engine::home`].
fn is_engine(name: &str) -> bool {
    name == "engine" || name.starts_with("engine-receiv")
}

/// Revokes other users' access to Bramble's files. This is needed because the directory itself may be readable by other
/// users, and earlier versions relied solely on the directory's mode.
fn keep_private(disk: &dyn Disk, dir: &Path, names: &[String]) -> Result<(), DataDirError> {
    for name in names.iter().filter(|name| is_ours(name)) {
        let path = dir.join(name);
        match disk.make_private(&path) {
            // The table of markers says what an unreadable one means.
            Err(_) if Marker::named(name).is_some() && disk.open(&path, Open::Read).is_err() => {}
            changed => changed.map_err(failed("change the mode of", &path))?,
        }
    }
    Ok(())
}

fn take_lock(disk: &dyn Disk, path: &Path) -> Result<Box<dyn LockGuard>, DataDirError> {
    let lock = path.join("LOCK");
    disk.lock(&lock).map_err(|e| match e {
        LockError::Held { holder } => DataDirError::Locked { path: path.to_owned(), holder },
        LockError::Io(e) if e.kind() == io::ErrorKind::ReadOnlyFilesystem => failed("lock", path)(e),
        LockError::Io(e) => failed("lock", &lock)(e),
    })
}

fn write_format(disk: &dyn Disk, dir: &Path) -> Result<(), DataDirError> {
    write_whole(disk, dir, "FORMAT", &format!("{FORMAT_WORDS}{FORMAT}\n"))
}

pub(crate) fn write_format_and_ids(disk: &dyn Disk, dir: &Path, ids: Ids) -> Result<(), DataDirError> {
    write_format(disk, dir)?;
    write_whole(disk, dir, "IDENTITY", &identity_text(ids))
}

fn check_format(disk: &dyn Disk, dir: &Path) -> Result<(), DataDirError> {
    let path = dir.join("FORMAT");
    let text = read_small(disk, &path)?;
    let number = text.strip_prefix(FORMAT_WORDS).and_then(|rest| rest.trim_end().parse::<u32>().ok());
    match number {
        Some(FORMAT) => Ok(()),
        Some(found) if found > FORMAT => {
            Err(DataDirError::Newer { path: dir.to_owned(), found, known: FORMAT })
        }
        _ => Err(DataDirError::Damaged { path, what: format!("expected \"{FORMAT_WORDS}{FORMAT}\"") }),
    }
}

/// Returns the contents of IDENTITY: three IDs, followed by a line with the CRC-32 of the preceding lines.
fn identity_text(ids: Ids) -> String {
    let Ids { cluster, member, instance } = ids;
    let body = format!("cluster {cluster:016x}\nmember {member:016x}\ninstance {instance:016x}\n");
    let crc = crc32fast::hash(body.as_bytes());
    format!("{body}crc32 {crc:08x}\n")
}

/// Parses the text of IDENTITY. Returns `None` if it is damaged.
fn ids_of(text: &str) -> Option<Ids> {
    let id = |name: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.and_then(|hex| u64::from_str_radix(hex, 16).ok())
    };
    let ids = match (id("cluster"), id("member"), id("instance")) {
        (Some(cluster), Some(member), Some(instance)) => Some(Ids { cluster, member, instance }),
        _ => None,
    };
    // Re-encoding the IDs must produce the same text, including the checksum.
    ids.filter(|ids| identity_text(*ids) == text)
}

fn read_identity(disk: &dyn Disk, path: &Path) -> Result<Ids, DataDirError> {
    ids_of(&read_small(disk, path)?).ok_or_else(|| {
        let what = "the IDs do not match their checksum".to_owned();
        DataDirError::Damaged { path: path.to_owned(), what }
    })
}

fn read_small(disk: &dyn Disk, path: &Path) -> Result<String, DataDirError> {
    let file = disk.open(path, Open::Read).map_err(failed("open", path))?;
    let bytes = file.len().map_err(failed("read", path))?;
    if bytes > SMALL_MAX {
        let what = format!("unexpected size of {bytes} bytes");
        return Err(DataDirError::Damaged { path: path.to_owned(), what });
    }

    let mut buf = vec![0; bytes as usize];
    file.read_at(0, &mut buf).map_err(failed("read", path))?;
    String::from_utf8(buf).map_err(|_| DataDirError::Damaged {
        path: path.to_owned(),
        what: "the file is not valid UTF-8".to_owned(),
    })
}

/// Writes a small file atomically and durably.
fn write_whole(disk: &dyn Disk, dir: &Path, name: &str, text: &str) -> Result<(), DataDirError> {
    let beside = dir.join(format!("{name}.new"));
    let path = dir.join(name);
    if disk.exists(&beside).map_err(failed("check for", &beside))? {
        disk.unlink(&beside).map_err(failed("remove", &beside))?;
    }
    let file = disk.open(&beside, Open::CreateNew).map_err(failed("create", &beside))?;
    file.write_small(text.as_bytes()).map_err(failed("write", &beside))?;
    file.sync().map_err(failed("sync", &beside))?;
    disk.rename(&beside, &path).map_err(failed("rename", &path))?;
    disk.sync_dir(dir).map_err(failed("sync", dir))
}
