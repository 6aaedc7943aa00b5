//! An open database, tied to its directory.
//!
//! RocksDB looks up its path for every file that it creates, and on closing deletes all tables there that it does not
//! know. It is therefore given the path of a handle (see [`HeldDir`]), which is translated back in its errors.
use std::fs::{self, File, TryLockError};
use std::ops::Deref;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use rocksdb::DB;

use super::fatal_in;
use super::files::io;
use crate::disk::held::HeldDir;
use crate::disk::real::make_private_dir;
use crate::error::Fatal;

/// An open database and its directory.
pub(super) struct Database {
    // Declared first, so that it is closed before the directory is released or removed.
    pub(super) db: DB,
    pub(super) folder: Folder,
}

impl Database {
    /// Converts an error of this database.
    pub(super) fn fatal(&self, error: rocksdb::Error) -> Fatal {
        self.folder.own.shown_in(fatal_in(self.db.path(), error))
    }
}

impl Deref for Database {
    type Target = DB;

    fn deref(&self) -> &DB {
        &self.db
    }
}

/// The directory of an open database.
pub(super) struct Folder {
    pub(super) own: HeldDir,
    pub(super) parent: HeldDir,
    lock: Option<File>,
    is_retired: AtomicBool,
}

impl Folder {
    /// Creates, holds and locks the directory at `path`, which is inside `within`.
    pub(super) fn hold(within: &HeldDir, path: &Path) -> Result<Folder, Fatal> {
        // RocksDB creates its files world-readable, so the directory must deny access to other users.
        make_private_dir(&within.resolve(path)).map_err(io("create directory", path))?;
        let parent = within.open_inside(path.parent().unwrap_or(path)).map_err(io("open", path))?;
        let own = parent.open_inside(path).map_err(io("open", path))?;

        // Within a process, RocksDB's own lock compares paths, and those differ for each handle.
        let lock = File::open(own.resolve(path)).map_err(io("open", path))?;
        let lock = match lock.try_lock() {
            Ok(()) => Some(lock),
            Err(TryLockError::WouldBlock) => {
                return Err(Fatal::Engine(format!("cannot lock {}: it is still open", path.display())));
            }
            // Some network file systems cannot lock a directory.
            Err(TryLockError::Error(_)) => None,
        };
        Ok(Folder { own, parent, lock, is_retired: AtomicBool::new(false) })
    }

    /// For a database that is only read.
    pub(super) fn by_name(path: &Path) -> Folder {
        let own = HeldDir::by_name(path);
        Folder { parent: own.clone(), own, lock: None, is_retired: AtomicBool::new(false) }
    }

    /// Marks the directory for removal when the database is closed.
    pub(super) fn retire(&self) {
        self.is_retired.store(true, Ordering::Relaxed);
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        // Another directory may have the name by now. One that is not removed here is removed at the next startup.
        if *self.is_retired.get_mut() && self.own.check().is_ok() {
            let _ = fs::remove_dir_all(self.parent.resolve(self.own.path()));
        }

        // A child process that is being spawned has a copy of the descriptor, so closing is not enough.
        if let Some(lock) = &self.lock {
            let _ = lock.unlock();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_is_not_removed_for_another_that_has_its_name() {
        let dir = tempfile::tempdir().expect("a directory");
        let engine = dir.path().join("engine");
        let hold = || Folder::hold(&HeldDir::by_name(dir.path()), &engine);
        let retired = hold().expect("held");
        assert!(hold().is_err(), "it is locked");

        retired.retire();
        fs::remove_dir(&engine).expect("removed");
        drop(hold().expect("another one"));
        drop(retired);
        assert!(engine.exists());

        hold().expect("held").retire();
        assert!(!engine.exists());
    }
}
