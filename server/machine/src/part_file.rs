//! Writes a file atomically: it appears under its final name only when it is complete.
//!
//! The temporary file is created in the same directory and is locked. An unlocked temporary file is a leftover from a
//! power failure or a killed process. The next write to the same name removes it, so that stale files do not fill up a
//! backup disk.
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

/// The suffix of unfinished files.
const PART: &str = ".part";

/// A file that is being written under a temporary name, readable by its owner only. Dropping it removes the file.
#[derive(Debug)]
pub struct PartFile {
    part: NamedTempFile,
    target: PathBuf,
}

impl PartFile {
    /// Creates the temporary file beside `target`.
    pub fn create(target: &Path) -> io::Result<PartFile> {
        let name = target.file_name().filter(|_| !target.is_dir()).ok_or(io::ErrorKind::IsADirectory)?;
        let dir = directory_of(target);
        let prefix = format!(".{}.", name.to_string_lossy());
        sweep(dir, &prefix);

        loop {
            let part = tempfile::Builder::new().prefix(&prefix).suffix(PART).tempfile_in(dir)?;
            // Some network file systems do not support locks. On those, `sweep` cannot lock files either, so it removes
            // nothing.
            let _ = part.as_file().lock();

            // Another process may have removed the file before it was locked.
            if part.path().exists() {
                return Ok(PartFile { part, target: target.to_owned() });
            }
        }
    }

    /// Returns the temporary name.
    pub fn path(&self) -> &Path {
        self.part.path()
    }

    /// Returns the open file.
    pub fn file(&self) -> &File {
        self.part.as_file()
    }

    /// Replaces the target durably. After an error it is unchanged, unless only the sync of its directory has failed.
    pub fn finish(self) -> io::Result<()> {
        self.file().sync_all()?;
        self.part.persist(&self.target)?;
        File::open(directory_of(&self.target))?.sync_all()
    }
}

/// Replaces a file atomically and durably.
pub fn replace(path: &Path, contents: &[u8]) -> io::Result<()> {
    let part = PartFile::create(path)?;
    part.file().write_all(contents)?;
    part.finish()
}

/// Returns the directory that contains `path`, also if that is a bare name.
pub fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Removes unfinished files that no process has locked. Failures only cost disk space.
fn sweep(dir: &Path, prefix: &str) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let random = name.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(PART));
        let ours = random.is_some_and(|random| random.bytes().all(|byte| byte.is_ascii_alphanumeric()));
        // Hold the lock until the file is removed. If another process has just created the file, it then detects the
        // removal.
        if ours
            && let Ok(part) = File::open(entry.path())
            && part.try_lock().is_ok()
        {
            let _ = fs::remove_file(entry.path());
        }
    }
}
