//! Detects that the backup disk is not mounted. The backup path then resolves to the underlying device, so backups
//! would appear to succeed but would be lost if the machine failed.
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io};

use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::{DataDirError, note};
use bramble_core::disk::held::HeldDir;
use bramble_machine::BackupStorage;
use bramble_machine::media::Kernel;

use super::FolderError;

/// A backup directory, and the device on which it is expected. Only [`Mount::check`] touches the directory, which may hang.
#[derive(Debug)]
pub(crate) struct Mount {
    dir: PathBuf,
    data_dir: HeldDir,
    first_look: OnceLock<FirstLook>,
    /// The result of the last check.
    is_in_memory: AtomicBool,
}

/// What the first check of a run has found.
#[derive(Debug, Default)]
struct FirstLook {
    /// Whether the directory is expected to be on the same device as the data.
    beside_data: bool,
    /// Why the directory could not be created.
    create_error: Option<io::ErrorKind>,
    /// Whether the directory is to be created once its disk is mounted for the first time.
    awaits_disk: bool,
}

impl Mount {
    pub(crate) fn new(dir: &Path, data_dir: &HeldDir) -> Mount {
        Mount {
            dir: dir.to_owned(),
            data_dir: data_dir.clone(),
            first_look: OnceLock::new(),
            is_in_memory: AtomicBool::new(false),
        }
    }

    /// Creates the directory, but not its parent. Creation is skipped if an earlier run found the directory on a disk
    /// that is currently not mounted.
    fn look_first(&self) -> FirstLook {
        let dir = &self.dir;
        let mut found = FirstLook::default();
        // `check` reports the error.
        let Ok(recorded) = self.recorded() else { return found };
        let expected = self.expected(&recorded);
        if check_mounted(dir).is_err() {
            found.awaits_disk = expected.is_none();
            return found;
        }

        if !dir.is_dir() && dir.parent().is_none_or(|parent| is_below(parent, expected.as_deref())) {
            found.create_error = create(dir);
        }
        found.beside_data = expected.is_none() && self.is_on_data_device();
        found
    }

    /// Returns whether the backups are known to be on the same device as the data.
    pub(crate) fn is_beside_data(&self) -> bool {
        self.first_look.get().is_some_and(|found| found.beside_data)
    }

    /// Returns whether the last check found that a reboot loses the backups.
    pub(crate) fn is_in_memory(&self) -> bool {
        self.is_in_memory.load(Ordering::Relaxed)
    }

    /// Checks that the directory is on its expected device. If that is a separate device, records its mount point for
    /// later runs.
    ///
    /// # Errors
    /// [`FolderError`].
    pub(crate) fn check(&self) -> Result<(), FolderError> {
        let dir = self.dir.clone();
        let first = self.first_look.get_or_init(|| self.look_first());
        check_mounted(&dir)?;
        let create_error = if first.awaits_disk { create(&dir) } else { first.create_error };
        if !dir.is_dir() {
            return Err(match create_error.filter(|kind| *kind != io::ErrorKind::NotFound) {
                Some(kind) => FolderError::NotWritable { dir, source: kind.into() },
                None => FolderError::Gone { dir },
            });
        }

        // Such backups are still made, because they undo a slip until the reboot.
        let storage = BackupStorage::of(&dir, self.data_dir.path());
        self.is_in_memory.store(storage == BackupStorage::InMemory, Ordering::Relaxed);
        if first.beside_data {
            return Ok(());
        }

        let recorded = self
            .recorded()
            .map_err(|error| FolderError::Io { path: dir.clone(), source: io::Error::other(error) })?;
        let expected = self.expected(&recorded);
        if self.is_on_data_device() || !is_below(&dir, expected.as_deref()) {
            return Err(FolderError::Elsewhere { dir });
        }

        if let Some(point) = mount_point(&dir).filter(|point| expected.is_none() && point.parent().is_some())
        {
            let recorded = format!("{recorded}{}{}\n", self.line_prefix(), point.display());
            if let Err(error) = note::write(&self.data_dir, self.data_dir.path(), note::MOUNTS, &recorded) {
                tracing::warn!(%error, "cannot record the backup disk's mount point; after a restart, an unmounted backup disk will not be detected");
            }
        }
        Ok(())
    }

    fn recorded(&self) -> Result<String, DataDirError> {
        Ok(Marker::Mounts.read(&self.data_dir, self.data_dir.path())?.unwrap_or_default())
    }

    /// Returns the prefix of this directory's line in the `MOUNTS` file.
    fn line_prefix(&self) -> String {
        format!("{:?} ", self.dir)
    }

    /// Returns the mount point of the disk on which the directory was previously found.
    fn expected(&self, recorded: &str) -> Option<PathBuf> {
        recorded.lines().find_map(|line| line.strip_prefix(&self.line_prefix())).map(PathBuf::from)
    }

    fn is_on_data_device(&self) -> bool {
        device(&self.dir).is_some_and(|own| Some(own) == device(self.data_dir.path()))
    }
}

/// Fails if a directory is below an entry of `/etc/fstab` that is not mounted, where it would seem to have no backups.
pub(super) fn check_mounted(dir: &Path) -> Result<(), FolderError> {
    Kernel::default().unmounted_above(dir).map_or(Ok(()), |point| Err(FolderError::Unmounted { point }))
}

fn create(dir: &Path) -> Option<io::ErrorKind> {
    fs::DirBuilder::new().mode(0o700).create(dir).err().map(|error| error.kind())
}

/// Returns whether a path is on the file system mounted at `point`, or on a file system mounted below it.
fn is_below(path: &Path, point: Option<&Path>) -> bool {
    point.is_none_or(|point| mount_point(path).is_some_and(|own| own.starts_with(point)))
}

fn mount_point(path: &Path) -> Option<PathBuf> {
    let path = path.canonicalize().ok()?;
    path.ancestors().take_while(|above| device(above) == device(&path)).last().map(Path::to_owned)
}

fn device(path: &Path) -> Option<u64> {
    Some(fs::metadata(path).ok()?.dev())
}
