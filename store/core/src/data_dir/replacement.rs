//! Replaces the store of a data directory. Restore, import, repair, recovery and setting aside all go through here.
//!
//! ```text
//!   DIR/IMPORT             marks a blank directory first, so that no empty store is created in it
//!   DIR/replacement.new    filled and synced; removed if the work is interrupted
//!   DIR/replacement        renamed: from now on the new store counts, and the next process finishes the steps below
//!   DIR/replacement/old    receives the old store, and becomes DIR/old-1. It is never removed
//!   DIR/engine, DIR/log, … moved up
//! ```
//! The work stays inside the data directory, which may be a mount point and may hold unrelated files.
mod earlier;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use super::files::{self, exists, names, remove, rename, sync};
use super::marker::Marker;
use super::peers::{self, PeerNote};
use super::{
    CERTIFICATES, DataDirError, DirectoryState, IMPORT, Ids, Interrupted, failed, is_engine, is_ours,
    is_unopened, keep_private, make_directories, note, take_lock, write_format_and_ids, write_whole,
};
use crate::disk::held::HeldDir;
use crate::disk::real::RealDisk;
use crate::disk::{self, Disk, LockGuard};
use crate::log::salvage::Salvage;

const STAGING: &str = "replacement.new";
const COMMITTED: &str = "replacement";
const SCRATCH: &str = "scratch";
/// Holds links to the engine's files while they are examined.
pub(crate) const EXAMINATION: &str = "repair.new";

/// The files that belong to one store, in addition to its markers and the engine's directories.
const STORE_FILES: [&str; 4] = ["FORMAT", "IDENTITY", "log", "incoming.image"];

/// Why a store is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A command creates a store from a backup or from another database.
    Restore,
    /// The member gives up its store, for the one in `member/` or for none.
    SetAside,
    /// Only the files that were built are replaced.
    Repair,
}

impl Purpose {
    /// The name of the directory for the old files, without its number.
    fn kept_as(self) -> &'static str {
        match self {
            Purpose::Restore => "old",
            Purpose::SetAside => "aside",
            Purpose::Repair => "damaged",
        }
    }
}

/// A replacement in progress. Dropping it leaves the directory as it was.
pub struct Replacement {
    dir: PathBuf,
    /// Filling takes long enough for a disk to be mounted at `dir`.
    held: HeldDir,
    purpose: Purpose,
    has_created_dir: bool,
    has_marked_dir: bool,
    /// Where interrupted replacements, which this one has finished, keep their old files.
    kept_earlier: Vec<PathBuf>,
    /// `None` if the caller holds the lock.
    _lock: Option<Box<dyn LockGuard>>,
}

impl Replacement {
    /// Locks and marks `dir` for a restore. Call it before any slow work, such as a download.
    ///
    /// # Errors
    /// The directory is in use, holds etcd's data, or has its log on a partition.
    pub fn for_restore(dir: &Path) -> Result<Replacement, DataDirError> {
        Replacement::for_new_store(dir, |_| Ok(()))
    }

    /// Like [`Replacement::for_restore`], but never replaces a store.
    ///
    /// # Errors
    /// Also [`DataDirError::NotEmpty`].
    pub fn for_import(dir: &Path) -> Result<Replacement, DataDirError> {
        Replacement::for_new_store(dir, |state| {
            if state.has_store() {
                return Err(DataDirError::NotEmpty { path: dir.to_owned(), name: "a store".to_owned() });
            }
            Ok(())
        })
    }

    fn for_new_store(
        dir: &Path,
        check: impl Fn(&DirectoryState) -> Result<(), DataDirError>,
    ) -> Result<Replacement, DataDirError> {
        let inspect = || match DirectoryState::inspect(&RealDisk, dir)? {
            DirectoryState::Etcd => Err(DataDirError::Etcd { path: dir.to_owned() }),
            state => check(&state).map(|()| state),
        };
        inspect()?;
        if note::log_is_elsewhere(&RealDisk, dir)? {
            return Err(DataDirError::LogElsewhere { path: dir.to_owned() });
        }

        let mut replacement = Replacement::lock(dir, Purpose::Restore)?;
        // Another process may have changed the directory before it was locked.
        match inspect()? {
            DirectoryState::Blank => {
                replacement.has_marked_dir = true;
                Marker::Import.create(&RealDisk, dir)?;
            }
            DirectoryState::Unfinished(Interrupted::Restore) => earlier::remove_partial_import(dir)?,
            _ => {}
        }

        replacement.create_staging()?;
        write_format_and_ids(&RealDisk, &replacement.store_dir(), Ids::UNOPENED)?;
        Ok(replacement)
    }

    pub(crate) fn begin(dir: &Path, purpose: Purpose) -> Result<Replacement, DataDirError> {
        let replacement = Replacement::lock(dir, purpose)?;
        replacement.create_staging()?;
        Ok(replacement)
    }

    /// Like [`Replacement::begin`], for a caller that holds the lock.
    #[cfg(feature = "rocks")]
    pub(crate) fn begin_locked(dir: &Path, purpose: Purpose) -> Result<Replacement, DataDirError> {
        let replacement = Replacement::take_over(dir, purpose)?;
        replacement.create_staging()?;
        Ok(replacement)
    }

    fn lock(dir: &Path, purpose: Purpose) -> Result<Replacement, DataDirError> {
        let has_created_dir = !exists(dir)?;
        make_directories(&RealDisk, dir)?;
        let lock = take_lock(&RealDisk, dir)?;

        let mut replacement = Replacement::take_over(dir, purpose)?;
        replacement.has_created_dir = has_created_dir;
        replacement._lock = Some(lock);
        Ok(replacement)
    }

    /// Finishes what earlier replacements have left in a locked directory, and adds nothing to it.
    fn take_over(dir: &Path, purpose: Purpose) -> Result<Replacement, DataDirError> {
        let kept_earlier = earlier::finish_exchange(dir)?.into_iter().chain(finish_all(dir)?).collect();
        if purpose == Purpose::SetAside {
            earlier::undo_partial_aside(dir)?;
        }
        // The old store may never be opened again.
        keep_private(&RealDisk, dir, &names(dir)?)?;

        Ok(Replacement {
            dir: dir.to_owned(),
            held: HeldDir::open(dir).map_err(failed("open", dir))?,
            purpose,
            has_created_dir: false,
            has_marked_dir: false,
            kept_earlier,
            _lock: None,
        })
    }

    fn create_staging(&self) -> Result<(), DataDirError> {
        remove(&self.store_dir())?;
        make_directories(&RealDisk, &self.scratch_dir())
    }

    /// The directory in which to build and sync the new store.
    pub fn store_dir(&self) -> PathBuf {
        self.dir.join(STAGING)
    }

    /// A private directory for downloads and other temporary files. It is removed even after a power failure.
    pub fn scratch_dir(&self) -> PathBuf {
        self.store_dir().join(SCRATCH)
    }

    /// Installs the new store, and records the cluster that the old one belonged to. Returns the directories that hold
    /// replaced files, the newest last.
    ///
    /// # Errors
    /// The old store is still in place, unless the message says that the installation could not be finished.
    pub fn commit(self, former: Option<&PeerNote>) -> Result<Vec<PathBuf>, DataDirError> {
        let built = self.store_dir();
        self.commit_from(&built, former)
    }

    /// Like [`Replacement::commit`], for a store that was built elsewhere in the data directory.
    pub(crate) fn commit_from(
        mut self,
        built: &Path,
        former: Option<&PeerNote>,
    ) -> Result<Vec<PathBuf>, DataDirError> {
        self.held.check().map_err(|changed| DataDirError::Io {
            call: "install the new store in",
            path: self.dir.clone(),
            source: io::Error::other(changed),
        })?;

        let built = self.held.resolve(built);
        let kept = self.commit_held(&built, former).map_err(|error| error.shown(&self.held))?;
        Ok(self.kept_earlier.drain(..).chain(kept.map(|kept| self.held.shown(&kept))).collect())
    }

    fn commit_held(
        &mut self,
        built: &Path,
        former: Option<&PeerNote>,
    ) -> Result<Option<PathBuf>, DataDirError> {
        let dir = &self.held.resolve(&self.dir);
        remove(&self.held.resolve(&self.scratch_dir()))?;
        if let Some(former) = former.filter(|former| **former != PeerNote::default()) {
            former.write(&RealDisk, built, peers::FORMER)?;
            if let Some(replaced) = former.incarnation.agreed().filter(|_| is_unopened(&RealDisk, built)) {
                note::set_replaced_incarnation(&RealDisk, built, replaced)?;
            }
        }

        if self.purpose != Purpose::Repair {
            keep_wear(dir, built)?;
        }

        let old = built.join(self.purpose.kept_as());
        make_directories(&RealDisk, &old)?;
        if self.purpose != Purpose::Repair && exists(&dir.join(CERTIFICATES))? {
            // Without its settings and certificates, the old store would be served without TLS if it was put back.
            files::copy(&dir.join(CERTIFICATES), &old.join(CERTIFICATES))?;
        }
        sync(built)?;

        fs::rename(built, dir.join(COMMITTED)).map_err(failed("rename", built))?;
        self.has_created_dir = false;
        self.has_marked_dir = false;

        let installed = built.parent().map_or(Ok(()), sync).and_then(|()| install(dir));
        installed.map_err(|error| DataDirError::Io {
            call: "finish installing the new store in",
            path: dir.clone(),
            source: io::Error::other(format!(
                "{}; the next start continues the installation",
                error.shown(&self.held)
            )),
        })
    }
}

impl Drop for Replacement {
    /// The next replacement removes whatever cannot be removed here.
    fn drop(&mut self) {
        let dir = self.held.resolve(&self.dir);
        let _ = remove(&dir.join(STAGING));
        if self.has_marked_dir {
            let _ = remove(&dir.join(IMPORT));
        }
        if self.has_created_dir {
            let _ = remove(&dir.join("LOCK"));
            let _ = fs::remove_dir(&self.dir);
        }
    }
}

/// The note of the old log has the wear counters, which describe the device and so outlast the store.
fn keep_wear(dir: &Path, built: &Path) -> Result<(), DataDirError> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let log = Salvage::read(&disk, &dir.join("log")).ok();
    match log.as_ref().and_then(Salvage::note) {
        Some(note) => write_whole(&RealDisk, built, Marker::Wear.name(), &hex::encode(note)),
        None => Ok(()),
    }
}

/// Returns the note of the last log that was replaced in `dir`.
pub fn replaced_wear(disk: &dyn Disk, dir: &Path) -> Option<Vec<u8>> {
    hex::decode(Marker::Wear.read(disk, dir).ok()??).ok()
}

/// Returns whether a directory with these entries holds a complete store that is not in place yet.
pub(super) fn is_committed(names: &[String]) -> bool {
    names.iter().any(|name| name == COMMITTED || name == earlier::IMPORTED)
}

/// Returns whether a directory with these entries needs [`finish`].
pub(super) fn has_leftovers(names: &[String]) -> bool {
    is_committed(names) || names.iter().any(|name| name == STAGING || name == earlier::IMPORTING)
}

/// What became of an interrupted replacement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resumed {
    /// Whether the new store was complete and is now in place. Otherwise its files were removed.
    pub is_installed: bool,
    /// The directory with the old files, if they were moved there now.
    pub kept_at: Option<PathBuf>,
}

/// Finishes or discards an interrupted replacement, if there is one.
///
/// # Errors
/// The directory is in use, or an I/O error occurred.
pub fn resume(dir: &Path) -> Result<Option<Resumed>, DataDirError> {
    // An unusable directory is reported when it is inspected.
    if !has_leftovers(&names(dir).unwrap_or_default()) {
        return Ok(None);
    }
    let _lock = take_lock(&RealDisk, dir)?;
    let is_installed = is_committed(&names(dir)?);
    Ok(Some(Resumed { is_installed, kept_at: finish(dir)? }))
}

/// Like [`resume`], for a caller that holds the lock. Returns the directory with the old files.
pub(super) fn finish(dir: &Path) -> Result<Option<PathBuf>, DataDirError> {
    for incomplete in [STAGING, earlier::IMPORTING] {
        // Files that root has left must not keep the service from starting.
        let _ = remove(&dir.join(incomplete));
    }
    if exists(&dir.join(COMMITTED))? { install(dir) } else { earlier::finish_import(dir) }
}

/// Like [`finish`], and also finishes [`Interrupted::Repair`].
pub(crate) fn finish_all(dir: &Path) -> Result<Option<PathBuf>, DataDirError> {
    let kept = finish(dir)?.or(earlier::finish_repair(dir)?);
    remove(&dir.join(EXAMINATION))?;
    Ok(kept)
}

/// Moves the committed store into place. May be interrupted and repeated at any point.
fn install(dir: &Path) -> Result<Option<PathBuf>, DataDirError> {
    let new = dir.join(COMMITTED);
    // The process that committed may have been killed before it synced.
    sync(dir)?;

    let mut kept = None;
    for purpose in [Purpose::Restore, Purpose::SetAside, Purpose::Repair] {
        // No new file is moved up while this directory exists, so everything in `dir` is still old.
        let old = new.join(purpose.kept_as());
        if exists(&old)? {
            retire(dir, &new, &old, purpose)?;
            kept = keep(dir, &old, purpose)?;
        }
    }

    [IMPORT, super::etcd_guard::MEMBER].iter().try_for_each(|marker| remove(&dir.join(marker)))?;
    move_up(&new, dir)?;
    Ok(kept)
}

/// Moves the files that the store in `new` replaces from `dir` to `old`.
fn retire(dir: &Path, new: &Path, old: &Path, purpose: Purpose) -> Result<(), DataDirError> {
    let built = store_files(new)?;
    let is_replaced = |name: &String| match purpose {
        Purpose::Repair => name == note::DAMAGE,
        Purpose::Restore | Purpose::SetAside => {
            is_engine(name)
                || STORE_FILES.contains(&name.as_str())
                || Marker::named(name).is_some_and(Marker::moves_with_store)
        }
    };
    for name in names(dir)?.iter().filter(|name| built.contains(name) || is_replaced(name)) {
        rename(&dir.join(name), &old.join(name))?;
    }
    Ok(())
}

/// Gives the old files their final name, unless they hold no data.
fn keep(dir: &Path, old: &Path, purpose: Purpose) -> Result<Option<PathBuf>, DataDirError> {
    let has_data = names(old)?.iter().any(|name| name == "IDENTITY" || name == "log" || is_engine(name));
    if !has_data && purpose != Purpose::Repair {
        remove(old)?;
        return sync(&dir.join(COMMITTED)).map(|()| None);
    }

    // Beside the directory, the old store also survives if the operator removes a restore that was a mistake.
    if purpose == Purpose::Restore && names(dir)?.iter().all(|name| is_ours(name) || name == COMMITTED) {
        let beside = files::unused(&sibling(dir, ".old")?);
        match rename(old, &beside) {
            // The directory is a mount point, or its parent is not writable.
            Err(_) if exists(old)? => {}
            renamed => return renamed.map(|()| Some(beside)),
        }
    }

    let inside = files::unused(&dir.join(purpose.kept_as()));
    rename(old, &inside)?;
    Ok(Some(inside))
}

/// Moves the store in `new` into `dir`, and removes `new`.
fn move_up(new: &Path, dir: &Path) -> Result<(), DataDirError> {
    for name in store_files(new)? {
        rename(&new.join(&name), &dir.join(&name))?;
    }
    sync(dir)?;
    remove(new)?;
    sync(dir)
}

/// Returns the files of a store that was built in `new`, the engine first.
fn store_files(new: &Path) -> Result<Vec<String>, DataDirError> {
    let mut names = names(new)?;
    names.retain(|name| is_ours(name) && name != "LOCK");
    names.sort_by_key(|name| !is_engine(name));
    Ok(names)
}

fn sibling(dir: &Path, suffix: &str) -> Result<PathBuf, DataDirError> {
    Ok(disk::with_suffix(&dir.canonicalize().map_err(failed("find", dir))?, suffix))
}
