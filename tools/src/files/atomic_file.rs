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

/// A file being written under a temporary name. The file is removed if this value is dropped before the write is
/// finished.
#[derive(Debug)]
pub struct AtomicFile {
    part: NamedTempFile,
    path: PathBuf,
    dir: PathBuf,
}

/// Why the file could not be written.
#[derive(Debug, thiserror::Error)]
#[error("cannot {call} {path}: {source}{hint}")]
pub struct AtomicFileError {
    call: &'static str,
    path: PathBuf,
    source: io::Error,
    hint: &'static str,
}

impl AtomicFile {
    /// Creates the temporary file beside `path`, readable by its owner only.
    ///
    /// # Errors
    /// [`AtomicFileError`].
    pub fn create(path: &Path) -> Result<AtomicFile, AtomicFileError> {
        let name =
            path.file_name().ok_or_else(|| failed("write", path, io::ErrorKind::IsADirectory.into()))?;
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let dir = parent.unwrap_or(Path::new(".")).to_owned();
        if path.is_dir() {
            return Err(failed("write", path, io::ErrorKind::IsADirectory.into()));
        }
        let prefix = format!(".{}.", name.to_string_lossy());
        sweep(&dir, &prefix);
        loop {
            let part = tempfile::Builder::new().prefix(&prefix).suffix(PART).tempfile_in(&dir);
            let part = part.map_err(|source| failed("write in", &dir, source))?;
            // Some network file systems do not support locks. On those, `sweep` cannot lock files either, so it removes
            // nothing.
            let _ = part.as_file().lock();
            // Another process may have removed the file before it was locked; if so, retry.
            if part.path().exists() {
                return Ok(AtomicFile { part, path: path.to_owned(), dir });
            }
        }
    }

    /// Returns the path of the temporary file, so that it can be read back.
    pub fn part(&self) -> &Path {
        self.part.path()
    }

    /// Turns a failed write into an error that names the file.
    pub fn failed(&self, source: io::Error) -> AtomicFileError {
        failed("write", &self.path, source)
    }

    /// Flushes the data to disk.
    ///
    /// # Errors
    /// [`AtomicFileError`].
    pub fn sync(&self) -> Result<(), AtomicFileError> {
        self.part.as_file().sync_all().map_err(|source| failed("write", &self.path, source))
    }

    /// Flushes the data and renames the file to its final name, durably replacing any existing file.
    ///
    /// # Errors
    /// [`AtomicFileError`]. An existing file is unchanged, unless only the final sync of the directory failed.
    pub fn finish(self) -> Result<(), AtomicFileError> {
        self.sync()?;
        let AtomicFile { part, path, dir } = self;
        part.persist(&path).map_err(|error| failed("write", &path, error.error))?;
        let synced = File::open(&dir).and_then(|dir| dir.sync_all());
        synced.map_err(|source| failed("sync", &dir, source))
    }
}

impl Write for AtomicFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.part.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.part.flush()
    }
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

/// Builds an error with advice for the user.
fn failed(call: &'static str, path: &Path, source: io::Error) -> AtomicFileError {
    let hint = match source.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            "; free up space, or choose another location"
        }
        io::ErrorKind::NotFound => "; create the directory first, or check that the disk is mounted",
        io::ErrorKind::ReadOnlyFilesystem => {
            "; remount the file system read-write, or choose another location"
        }
        _ => "",
    };
    AtomicFileError { call, path: path.to_owned(), source, hint }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_power_cut_left_is_taken_away_and_what_others_write_is_not() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("a.db");
        for name in [".a.db.x1Y2z3.part", ".a.db.mine.txt.part", ".b.db.x1Y2z3.part"] {
            fs::write(dir.path().join(name), "half").expect("written");
        }
        let mut first = AtomicFile::create(&path).expect("made");
        let second = AtomicFile::create(&path).expect("made");
        first.write_all(b"whole").expect("written");
        let parts = [&first, &second].map(|target| target.part().to_owned());
        assert!(parts.iter().all(|part| part.exists()), "two at once leave each other alone");
        first.finish().expect("finished");
        drop(second);
        let mut left: Vec<_> =
            fs::read_dir(dir.path()).expect("listed").map(|entry| entry.expect("one").file_name()).collect();
        left.sort();
        assert_eq!(left, [".a.db.mine.txt.part", ".b.db.x1Y2z3.part", "a.db"]);
        assert_eq!(fs::read(&path).expect("read"), b"whole");
    }
}
