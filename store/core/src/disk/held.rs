//! Ties file operations to one directory, whatever happens to its path.
//!
//! A path may come to name another directory: a disk is mounted late, a symbolic link is changed, or the directory is
//! moved away and a backup is restored in its place. A [`HeldDir`] keeps the directory open, and reaches its files
//! through `/proc/self/fd`. Unlike `openat`, that also works for RocksDB, which accepts only paths.
use std::fs::{self, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::RwLock;
use rustix::fs::{Mode, OFlags};

use super::real::RealDisk;
use super::{Disk, File, LockError, LockGuard, Open};
use crate::error::Fatal;

/// An open directory. As a [`Disk`], it is the real file system, in which the directory's path keeps naming this
/// directory. Clones share the handle.
#[derive(Clone, Debug)]
pub struct HeldDir {
    path: Arc<Path>,
    /// The directory, followed by those of its entries that are held too.
    handles: Arc<RwLock<Vec<Handle>>>,
}

/// A path no longer names the directory or file that was opened there.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{path} was moved, replaced or hidden by a mount while it was in use{}. Whatever is at this path now was not \
     changed: all writes went to the original. Make sure that the path names the store that you want, and start again. \
     If a disk was mounted late, add RequiresMountsFor= to the systemd unit",
    moved_to.as_ref().map_or(String::new(), |path| format!("; the original is at {}", path.display()))
)]
pub struct PathChanged {
    path: PathBuf,
    moved_to: Option<PathBuf>,
}

#[derive(Debug)]
struct Handle {
    file: fs::File,
    /// The path as the user has given it.
    name: PathBuf,
    /// `name`, independent of the working directory.
    absolute: PathBuf,
    /// The path that leads to `file` for as long as that is open. It equals `name` if `/proc` is not mounted.
    link: PathBuf,
}

impl Handle {
    /// Opens `at`, which the user knows as `name`.
    fn open(at: &Path, name: &Path) -> io::Result<Handle> {
        let file = fs::File::from(rustix::fs::open(at, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?);
        let absolute = std::path::absolute(or_current(name))?;

        let link = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
        let opened = file.metadata()?;
        let has_link = fs::metadata(&link).is_ok_and(|found| is_same(&found, &opened));
        let link = if has_link { link } else { name.to_owned() };
        Ok(Handle { file, name: name.to_owned(), absolute, link })
    }

    /// Other errors than a missing path, such as those of a failing disk, prove nothing.
    fn has_lost_its_path(&self) -> bool {
        match fs::metadata(&self.absolute) {
            Ok(found) => self.file.metadata().is_ok_and(|opened| !is_same(&found, &opened)),
            Err(error) => matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory),
        }
    }

    /// Returns a path that names the file now, unless it is deleted or hidden.
    fn current_path(&self) -> Option<PathBuf> {
        let path = fs::read_link(&self.link).ok()?;
        is_same(&path.metadata().ok()?, &self.file.metadata().ok()?).then_some(path)
    }

    /// Replaces `link` with `name` in a text.
    fn shown(&self, text: &str) -> String {
        if self.link == self.name {
            return text.to_owned();
        }

        let link = self.link.to_string_lossy();
        let name = or_current(&self.name).components().as_path().to_string_lossy();
        let mut pieces = text.split(&*link);
        let mut shown = pieces.next().unwrap_or_default().to_owned();
        for piece in pieces {
            let is_other_descriptor = piece.starts_with(|next: char| next.is_ascii_digit());
            shown += if is_other_descriptor { &link } else { &name };
            shown += piece;
        }
        shown
    }
}

/// The parent of a bare name is the empty path.
fn or_current(path: &Path) -> &Path {
    if path.as_os_str().is_empty() { Path::new(".") } else { path }
}

/// An inode number is not reused while the file is open.
fn is_same(one: &Metadata, other: &Metadata) -> bool {
    one.dev() == other.dev() && one.ino() == other.ino()
}

/// Replaces the prefix `from` of a path with `to`.
fn rebased(path: &Path, from: &Path, to: &Path) -> Option<PathBuf> {
    let rest = path.strip_prefix(from).ok()?;
    Some(if rest.as_os_str().is_empty() { to.to_owned() } else { to.join(rest) })
}

impl HeldDir {
    /// Opens the directory that `path` names now.
    ///
    /// # Errors
    /// The system's error.
    pub fn open(path: &Path) -> io::Result<HeldDir> {
        Handle::open(path, path).map(HeldDir::of)
    }

    /// Holds nothing, so every operation looks the path up again. For simulated disks, and for one-time reads.
    pub fn by_name(path: &Path) -> HeldDir {
        HeldDir { path: path.into(), handles: Arc::default() }
    }

    /// Opens this directory or one inside it with a handle of its own.
    #[cfg(feature = "rocks")]
    pub(crate) fn open_inside(&self, path: &Path) -> io::Result<HeldDir> {
        Handle::open(or_current(&self.resolve(path)), path).map(HeldDir::of)
    }

    fn of(handle: Handle) -> HeldDir {
        HeldDir { path: handle.name.as_path().into(), handles: Arc::new(RwLock::new(vec![handle])) }
    }

    /// Also holds the entry at `path`, which an operator may replace without replacing the directory.
    ///
    /// # Errors
    /// The system's error.
    pub fn include(&self, path: &Path) -> io::Result<()> {
        if self.handles.read().is_empty() {
            return Ok(());
        }
        let handle = Handle::open(&self.resolve(path), path)?;
        self.handles.write().push(handle);
        Ok(())
    }

    /// Returns the path with which the directory was opened.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Translates a path inside the directory for code that does not use [`Disk`]. Other paths are unchanged.
    ///
    /// The result is valid only in this process, and only while this value or a clone exists.
    pub fn resolve(&self, path: &Path) -> PathBuf {
        let handles = self.handles.read();
        let resolved = handles.iter().rev().find_map(|handle| rebased(path, &handle.name, &handle.link));
        resolved.unwrap_or_else(|| path.to_owned())
    }

    /// Reverses [`HeldDir::resolve`], for a message.
    pub fn shown(&self, path: &Path) -> PathBuf {
        let handles = self.handles.read();
        let shown = handles.iter().find_map(|handle| rebased(path, &handle.link, &handle.name));
        shown.unwrap_or_else(|| path.to_owned())
    }

    /// Reverses [`HeldDir::resolve`] for the paths in an error.
    #[cfg_attr(not(feature = "rocks"), expect(dead_code, reason = "only the engine bypasses `Disk`"))]
    pub(crate) fn shown_in(&self, fatal: Fatal) -> Fatal {
        let in_text =
            |text: String| self.handles.read().iter().fold(text, |text, handle| handle.shown(&text));
        match fatal {
            Fatal::Io { call, path, source } => Fatal::Io { call, path: self.shown(&path), source },
            Fatal::Damaged { path, offset, end, what } => {
                Fatal::Damaged { path: self.shown(&path), offset, end, what }
            }
            Fatal::EngineDamaged(text) => Fatal::EngineDamaged(in_text(text)),
            Fatal::Engine(text) => Fatal::Engine(in_text(text)),
            Fatal::Unknown { .. } | Fatal::Inconsistent(_) | Fatal::LostLog { .. } => fatal,
        }
    }

    /// Checks that the next start would find this directory at its path.
    ///
    /// # Errors
    /// The path names another directory, or none.
    pub fn check(&self) -> Result<(), PathChanged> {
        match self.handles.read().iter().find(|handle| handle.has_lost_its_path()) {
            Some(lost) => Err(PathChanged { path: lost.name.clone(), moved_to: lost.current_path() }),
            None => Ok(()),
        }
    }
}

impl Disk for HeldDir {
    fn open(&self, path: &Path, how: Open) -> io::Result<Arc<dyn File>> {
        RealDisk.open(&self.resolve(path), how)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        RealDisk.create_dir(&self.resolve(path))
    }

    fn make_private(&self, path: &Path) -> io::Result<()> {
        RealDisk.make_private(&self.resolve(path))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        RealDisk.exists(&self.resolve(path))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        RealDisk.list(&self.resolve(dir))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealDisk.rename(&self.resolve(from), &self.resolve(to))
    }

    fn unlink(&self, path: &Path) -> io::Result<()> {
        RealDisk.unlink(&self.resolve(path))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        RealDisk.sync_dir(&self.resolve(dir))
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        RealDisk.free_bytes(&self.resolve(dir))
    }

    fn lock(&self, path: &Path) -> Result<Box<dyn LockGuard>, LockError> {
        RealDisk.lock(&self.resolve(path))
    }

    fn held_dir(&self) -> Option<&HeldDir> {
        Some(self)
    }
}
