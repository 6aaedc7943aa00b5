//! Writes the backup of a program. The file gets its name only after it has been synced and read back.
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::{ImageFileError, MAGIC, open_image};
use crate::disk::real::RealDisk;
use crate::disk::{self, Disk};

/// An unfinished image, readable by its owner only. Dropping it leaves the target as it was.
#[derive(Debug)]
pub struct ImageFileWriter {
    target: PathBuf,
    part: PathBuf,
    file: File,
    keep_free_bytes: u64,
    /// Locked, so that a file with the temporary name can only be the leftover of a crash.
    directory: File,
}

impl ImageFileWriter {
    /// Begins the file `target`. If it shares the file system of `data_dir`, it leaves `reserve_bytes` free.
    ///
    /// # Errors
    /// [`ImageFileError::Write`].
    pub fn create(target: &Path, data_dir: &Path, reserve_bytes: u64) -> Result<Self, ImageFileError> {
        let create = || {
            check_replaceable(target)?;
            let parent = target.parent().filter(|parent| !parent.as_os_str().is_empty());
            let directory = File::open(parent.unwrap_or(Path::new(".")))?;
            // Some network file systems have no locks.
            let _ = directory.lock();

            let device = directory.metadata()?.dev();
            let is_beside_data = data_dir.metadata().is_ok_and(|data| data.dev() == device);
            let keep_free_bytes = if is_beside_data { reserve_bytes } else { 0 };

            let part = disk::with_suffix(target, ".bramble-part");
            let _ = fs::remove_file(&part);
            let file = File::options().write(true).create_new(true).mode(0o600).open(&part)?;
            Ok(ImageFileWriter { target: target.to_owned(), part, file, keep_free_bytes, directory })
        };
        create().map_err(|source| ImageFileError::Write { path: target.to_owned(), source })
    }

    /// Appends the next bytes of the image.
    ///
    /// # Errors
    /// [`ImageFileError::Write`].
    pub fn append(&mut self, bytes: &[u8]) -> Result<(), ImageFileError> {
        let needed = self.keep_free_bytes + bytes.len() as u64;
        if RealDisk.free_bytes(&self.part).is_ok_and(|free| free < needed) {
            let why = "not enough free space; save the backup on another disk";
            return Err(self.failed(io::Error::new(io::ErrorKind::StorageFull, why)));
        }
        self.file.write_all(bytes).map_err(|source| self.failed(source))
    }

    /// Verifies the image, and durably replaces the target with it. Returns its revision.
    ///
    /// # Errors
    /// The image is incomplete or damaged, or cannot be written.
    pub fn finish(self) -> Result<i64, ImageFileError> {
        self.file.sync_all().map_err(|source| self.failed(source))?;
        // Without the cached pages, the verification reads from the device.
        let _ = rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::DontNeed);

        let image = open_image(&self.part)?;
        image.verify().map_err(|source| ImageFileError::Image { path: self.part.clone(), source })?;

        let renamed = fs::rename(&self.part, &self.target).and_then(|()| self.directory.sync_all());
        renamed.map_err(|source| self.failed(source))?;
        Ok(image.head().revision)
    }

    fn failed(&self, source: io::Error) -> ImageFileError {
        ImageFileError::Write { path: self.target.clone(), source }
    }
}

/// A wrong path must not cost another file, least of all one of the store.
fn check_replaceable(target: &Path) -> io::Result<()> {
    let mut start: Vec<u8> = Vec::new();
    match File::open(target) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        opened => opened?.take(MAGIC.len() as u64).read_to_end(&mut start)?,
    };

    if start == MAGIC {
        Ok(())
    } else {
        Err(io::Error::new(io::ErrorKind::AlreadyExists, "it exists, and is no image; choose another name"))
    }
}

impl Drop for ImageFileWriter {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.part);
    }
}
