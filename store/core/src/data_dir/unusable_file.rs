//! Finds a file of the store that cannot be read or replaced. The start and `bramblectl check` both ask here first.
//!
//! The log and the engine would each report such a file in their own way, some of them only much later, and none with a
//! way out. Only inodes are inspected: damaged content is left to the checksums.
use std::path::{Path, PathBuf};
use std::{fmt, io};

use rustix::fs::{AtFlags, CWD, FileType, StatxAttributes, StatxFlags, statx};
use rustix::io::Errno;

use super::marker::Marker;
use super::{DataDirError, files, is_engine, is_read_only};
use crate::engine::home::is_dispensable_file;
use crate::log::is_segment_name;
use crate::shell;

/// No command can move or remove such a file.
pub(super) const CORRUPT_INODE_ADVICE: &str = "The file system is damaged, and the card may be failing. Check it with fsck \
    while it is not mounted, as the next boot usually does, or replace the card";

/// Returns whether the file system reports the inode of this entry as corrupt.
pub(super) fn has_corrupt_inode(path: &Path) -> bool {
    matches!(rustix::fs::lstat(path), Err(Errno::UCLEAN | Errno::BADMSG))
}

/// A file or folder of a store that keeps its member from starting.
#[derive(Debug)]
pub struct UnusableFile {
    dir: PathBuf,
    /// Relative to `dir`.
    name: String,
    problem: Problem,
}

#[derive(Debug)]
enum Problem {
    Unreadable(io::Error),
    /// It has the attribute `i` or `a`. A flipped bit in the inode can set those.
    Immutable,
}

impl UnusableFile {
    /// Inspects the files of the store in `dir`, if there is one.
    ///
    /// # Errors
    /// One of them is [unusable](DataDirError::UnusableFile).
    pub fn check_all(dir: &Path) -> Result<(), DataDirError> {
        let Some((name, problem)) = find(dir) else { return Ok(()) };
        // No command would work on a read-only card, which has advice of its own.
        if is_read_only(dir) {
            return Ok(());
        }

        let unusable =
            UnusableFile { dir: std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned()), name, problem };
        Err(DataDirError::UnusableFile { path: dir.to_owned(), source: Box::new(unusable) })
    }

    /// Returns the cause and the way out. `sudo` precedes the command.
    pub fn describe(&self, sudo: &str) -> String {
        let path = self.dir.join(&self.name);

        match &self.problem {
            Problem::Unreadable(error) if has_corrupt_inode(&path) => {
                format!("cannot read {}: {error}. {CORRUPT_INODE_ADVICE}", path.display())
            }
            Problem::Unreadable(error) => {
                let kept =
                    files::unused(&self.dir.join(format!("lost-{}.unusable", self.name.replace('/', "-"))));
                format!(
                    "cannot read {}: {error}. The card may be failing. If the file cannot be brought back, run \
                     `{sudo}{}`; the member then starts, or says what it lacks",
                    path.display(),
                    shell::command("mv {} {}", &[&path, &kept])
                )
            }
            Problem::Immutable => format!(
                "cannot change {}, because it is marked immutable or append-only. If nobody has marked it, the card may \
                 be failing. To remove the mark, run `{sudo}{}`",
                path.display(),
                shell::command("chattr -i -a {}", &[&path])
            ),
        }
    }
}

impl fmt::Display for UnusableFile {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.describe(""))
    }
}

impl std::error::Error for UnusableFile {}

fn find(dir: &Path) -> Option<(String, Problem)> {
    let names = files::names(dir).ok()?;
    if !names.iter().any(|name| name == "FORMAT" || name == "IDENTITY") {
        return None;
    }

    let inspect = |name: String, kind| problem(&dir.join(&name), kind).map(|problem| (name, problem));
    let in_entry = |name: &String| match name.as_str() {
        "LOCK" => inspect(name.clone(), FileType::RegularFile),
        // These two never change.
        "FORMAT" | "IDENTITY" => inspect(name.clone(), FileType::RegularFile)
            .filter(|(_, problem)| matches!(problem, Problem::Unreadable(_))),
        folder if folder == "log" || is_engine(folder) && !folder.contains('.') => {
            inspect(name.clone(), FileType::Directory).or_else(|| {
                let mut inner = files::names(&dir.join(folder)).ok()?;
                inner.retain(|file| is_needed_in(folder, file) || is_irreplaceable(&dir.join(folder), file));
                inner.iter().find_map(|file| inspect(format!("{folder}/{file}"), FileType::RegularFile))
            })
        }
        // The table of markers says what an unreadable one means.
        _ if Marker::named(name).is_some_and(Marker::can_stop_member) => {
            inspect(name.clone(), FileType::RegularFile)
                .filter(|(_, problem)| matches!(problem, Problem::Immutable))
        }
        _ => None,
    };
    inspect(String::new(), FileType::Directory).or_else(|| names.iter().find_map(in_entry))
}

/// Either folder may be a mount point, and hold `lost+found`.
fn is_needed_in(folder: &str, file: &str) -> bool {
    if folder == "log" {
        return is_segment_name(file);
    }
    let is_of_rocksdb = file.starts_with(|first: char| first.is_ascii_uppercase() || first.is_ascii_digit());
    is_of_rocksdb && !is_dispensable_file(file)
}

/// The engine replaces an `IDENTITY` that it cannot read, unless the file system refuses that too.
fn is_irreplaceable(folder: &Path, file: &str) -> bool {
    file == "IDENTITY" && has_corrupt_inode(&folder.join(file))
}

fn problem(path: &Path, expected: FileType) -> Option<Problem> {
    let found = match statx(CWD, path, AtFlags::empty(), StatxFlags::TYPE) {
        Ok(found) => found,
        // Missing files and wrong owners have messages of their own, and some sandboxes refuse this call.
        Err(Errno::NOENT | Errno::ACCESS | Errno::PERM | Errno::NOSYS) => return None,
        Err(error) => return Some(Problem::Unreadable(error.into())),
    };

    if found.stx_attributes.intersects(StatxAttributes::IMMUTABLE | StatxAttributes::APPEND) {
        Some(Problem::Immutable)
    } else if FileType::from_raw_mode(found.stx_mode.into()) != expected {
        let kind = if expected == FileType::Directory { "directory" } else { "regular file" };
        Some(Problem::Unreadable(io::Error::other(format!("it is not a {kind}"))))
    } else {
        None
    }
}
