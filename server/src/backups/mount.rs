//! Detects that the backup disk is not mounted. The backup path then resolves to the underlying device, so backups
//! would appear to succeed but would be lost if the machine failed.
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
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
    /// Whether a check of this process has found the directory. If it is missing after that, its disk has probably gone,
    /// so it is not created again.
    has_existed: AtomicBool,
    /// The results of the last successful check.
    is_beside_data: AtomicBool,
    is_in_memory: AtomicBool,
}

impl Mount {
    pub(crate) fn new(dir: &Path, data_dir: &HeldDir) -> Mount {
        Mount {
            dir: dir.to_owned(),
            data_dir: data_dir.clone(),
            has_existed: AtomicBool::new(false),
            is_beside_data: AtomicBool::new(false),
            is_in_memory: AtomicBool::new(false),
        }
    }

    /// Returns whether the backups are known to be on the same device as the data.
    pub(crate) fn is_beside_data(&self) -> bool {
        self.is_beside_data.load(Ordering::Relaxed)
    }

    /// Returns whether the last check found that a reboot loses the backups.
    pub(crate) fn is_in_memory(&self) -> bool {
        self.is_in_memory.load(Ordering::Relaxed)
    }

    /// Checks that the directory is on the disk that `MOUNTS` records for it. Without such a record, any disk is
    /// accepted, and one that is separate from the data is recorded.
    ///
    /// # Errors
    /// [`FolderError`].
    pub(crate) fn check(&self) -> Result<(), FolderError> {
        let dir = &self.dir;
        check_mounted(dir)?;
        let recorded = self
            .recorded()
            .map_err(|error| FolderError::Io { path: dir.clone(), source: io::Error::other(error) })?;
        let expected = self.expected(&recorded);
        self.require_directory(expected.as_deref())?;

        let is_beside_data = self.is_on_data_device();
        match expected {
            // In a container, the directory stays a mount point even if the host has not mounted the disk.
            Some(point) if is_beside_data || !is_below(dir, &point) => {
                let record = self.data_dir.path().join(note::MOUNTS);
                let record = std::path::absolute(&record).unwrap_or(record);
                return Err(FolderError::Elsewhere { dir: dir.clone(), point, record });
            }
            None if !is_beside_data => self.record_mount_point(&recorded),
            _ => {}
        }

        // Backups in RAM are still made, because they can undo a mistake until the next reboot.
        let storage = BackupStorage::of(dir, self.data_dir.path());
        self.is_in_memory.store(storage == BackupStorage::InMemory, Ordering::Relaxed);
        self.is_beside_data.store(is_beside_data, Ordering::Relaxed);
        Ok(())
    }

    /// Creates a missing directory, but not its parent, unless that would put it on another disk than the expected one.
    fn require_directory(&self, expected: Option<&Path>) -> Result<(), FolderError> {
        let dir = &self.dir;
        if !dir.is_dir() {
            let is_disk_missing =
                expected.zip(dir.parent()).is_some_and(|(point, parent)| !is_below(parent, point));
            if is_disk_missing || self.has_existed.load(Ordering::Relaxed) {
                return Err(FolderError::Gone { dir: dir.clone() });
            }

            match fs::DirBuilder::new().mode(0o700).create(dir) {
                Ok(()) => {}
                // Another member that shares the directory was faster.
                Err(_) if dir.is_dir() => {}
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    return Err(FolderError::Gone { dir: dir.clone() });
                }
                Err(error) => {
                    return Err(FolderError::NotWritable { dir: dir.clone(), source: error.kind().into() });
                }
            }
        }

        self.has_existed.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Adds the directory's mount point to the lines in `recorded`. The root file system is always mounted, and needs none.
    fn record_mount_point(&self, recorded: &str) {
        let Some(point) = mount_point(&self.dir).filter(|point| point.parent().is_some()) else { return };
        let recorded = format!("{recorded}{}{}\n", self.line_prefix(), point.display());
        if let Err(error) = note::write(&self.data_dir, self.data_dir.path(), note::MOUNTS, &recorded) {
            tracing::warn!(%error, "cannot record the backup disk's mount point, so the member may not notice if that disk is unmounted");
        }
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

/// Fails if a directory is below an entry of `/etc/fstab` that is not mounted. Such a directory would seem to have no
/// backups.
pub(super) fn check_mounted(dir: &Path) -> Result<(), FolderError> {
    Kernel::default().unmounted_above(dir).map_or(Ok(()), |point| Err(FolderError::Unmounted { point }))
}

/// Returns whether a path is on the file system mounted at `point`, or on a file system mounted below it.
fn is_below(path: &Path, point: &Path) -> bool {
    mount_point(path).is_some_and(|own| own.starts_with(point))
}

fn mount_point(path: &Path) -> Option<PathBuf> {
    let path = path.canonicalize().ok()?;
    path.ancestors().take_while(|above| device(above) == device(&path)).last().map(Path::to_owned)
}

fn device(path: &Path) -> Option<u64> {
    Some(fs::metadata(path).ok()?.dev())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recorded_mount_point_on_the_disk_of_the_data_is_not_the_backup_disk() {
        let card = tempfile::tempdir().expect("a directory");
        let mount = Mount::new(&card.path().join("backups"), &HeldDir::by_name(card.path()));
        mount.check().expect("without a record, the owner has chosen this disk");

        let point = mount_point(&mount.dir).expect("the directory exists");
        let record = format!("{}{}\n", mount.line_prefix(), point.display());
        note::write(&mount.data_dir, card.path(), note::MOUNTS, &record).expect("written");
        assert!(matches!(mount.check(), Err(FolderError::Elsewhere { .. })));
    }
}
