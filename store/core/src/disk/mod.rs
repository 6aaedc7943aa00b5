//! The disk interface: the few operations that the log and the data directory need. It lets the same code run on a real
//! file system ([`real`]) and on one that simulates power failures ([`sim`]).
//!
//! What a caller may rely on:
//! - written data is durable only after a subsequent `sync` has returned `Ok`;
//! - a directory entry is durable only after a subsequent `sync_dir` of its directory;
//! - after a power failure, each unsynced 512-byte sector holds either its old or its new contents, in any combination;
//! - a failed operation is never retried, because the resulting state is unknown.
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub mod aligned;
pub mod held;
pub mod partition;
#[cfg(feature = "rocks")]
pub(crate) mod read_only;
pub mod real;
pub mod sim;

pub use aligned::{ALIGN, AlignedBuf, AlignedSlice};
use held::HeldDir;

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Open {
    /// An existing file, for reading only.
    Read,
    /// An existing file, for reading and writing in place.
    Write,
    /// A new file (mode 0600). It is an error if the file already exists.
    CreateNew,
    /// Like `Write`, but also accepts a block device, and holds exclusive access while open. Fails with `ResourceBusy`
    /// if another process has exclusive access or the device is mounted.
    WriteAlone,
}

/// Returns the path with `more` appended to its name: `engine`, `.old` → `engine.old`.
pub fn with_suffix(path: &Path, more: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(more);
    name.into()
}

/// A file system, as used by a single owner.
pub trait Disk: Send + Sync + 'static {
    /// Opens a file. Log files bypass the page cache where possible.
    ///
    /// # Errors
    /// The OS error: `NotFound`, `AlreadyExists`, `PermissionDenied`, …; the same applies to the other methods.
    fn open(&self, path: &Path, how: Open) -> io::Result<Arc<dyn File>>;

    /// Creates a single directory (mode 0700); its parent must exist.
    ///
    /// # Errors
    /// As above; `AlreadyExists` if the directory already exists.
    fn create_dir(&self, path: &Path) -> io::Result<()>;

    /// Restricts access to a file or directory to its owner. The default implementation does nothing, because only the
    /// real file system has permissions.
    ///
    /// # Errors
    /// As above.
    fn make_private(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Returns whether the path exists.
    ///
    /// # Errors
    /// As above.
    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// The names in a directory, sorted.
    ///
    /// # Errors
    /// As above.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Renames a file within its directory, replacing any existing file with the new name.
    ///
    /// # Errors
    /// As above.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a name.
    ///
    /// # Errors
    /// As above.
    fn unlink(&self, path: &Path) -> io::Result<()>;

    /// Makes a directory's entries durable.
    ///
    /// # Errors
    /// As above.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Returns the free space in bytes on the file system that contains `dir`.
    ///
    /// # Errors
    /// As above.
    fn free_bytes(&self, dir: &Path) -> io::Result<u64>;

    /// Locks the file `path` for the lifetime of the guard, and writes the process ID into the file.
    ///
    /// # Errors
    /// [`LockError::Held`] when another process holds the lock.
    fn lock(&self, path: &Path) -> Result<Box<dyn LockGuard>, LockError>;

    /// Returns the directory to which this disk is tied, if any. A disk that wraps another one passes this call on.
    fn held_dir(&self) -> Option<&HeldDir> {
        None
    }
}

/// An open file.
pub trait File: Send + Sync + 'static {
    /// Fills `buf` with the bytes at `offset`. The whole range must be within the file.
    ///
    /// # Errors
    /// `UnexpectedEof` when reading past the end of the file; otherwise the OS error.
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()>;

    /// Writes at an offset that is a multiple of [`ALIGN`], growing the file when needed.
    ///
    /// # Errors
    /// The OS error. The file's contents are unknown after a failed write.
    fn write_at(&self, offset: u64, data: AlignedSlice<'_>) -> io::Result<()>;

    /// Like `write_at`, for data (mostly zeros) that only preallocates space for later writes. It is a separate method
    /// so that statistics can distinguish preallocation from other writes.
    ///
    /// # Errors
    /// As for `write_at`.
    fn fill_at(&self, offset: u64, data: AlignedSlice<'_>) -> io::Result<()> {
        self.write_at(offset, data)
    }

    /// Like `fill_at`, for one of many writes that share a later sync. It does not flush the device, and leaves no
    /// backlog in the page cache.
    ///
    /// # Errors
    /// As for `write_at`.
    fn fill_unsynced_at(&self, offset: u64, data: AlignedSlice<'_>) -> io::Result<()> {
        self.fill_at(offset, data)
    }

    /// Writes a small file from offset 0, through the page cache.
    ///
    /// # Errors
    /// As for `write_at`.
    fn write_small(&self, data: &[u8]) -> io::Result<()>;

    /// Makes all data written through this handle durable, along with the file length needed to read it.
    ///
    /// # Errors
    /// The OS error. A failed sync is never retried.
    fn sync(&self) -> io::Result<()>;

    /// Makes the whole content of the file durable, including bytes that an earlier process wrote and never synced.
    /// Bytes whose sync has failed are discarded. Recovery calls it before it relies on what it has read.
    ///
    /// # Errors
    /// As for `sync`.
    fn settle(&self) -> io::Result<()>;

    /// Returns the length in bytes.
    ///
    /// # Errors
    /// The system's error.
    fn len(&self) -> io::Result<u64>;

    /// Returns whether the file is empty.
    ///
    /// # Errors
    /// As for `len`.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
}

/// A held lock; dropping it releases the lock.
pub trait LockGuard: Send + Sync {}

/// The reason why a lock could not be acquired.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LockError {
    /// Another process holds the lock.
    #[error("held by {holder}")]
    Held {
        /// The text in the lock file (a process id), or empty.
        holder: String,
    },
    /// The file could not be created or opened.
    #[error(transparent)]
    Io(#[from] io::Error),
}
