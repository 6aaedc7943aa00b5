//! The reasons why a data directory cannot be used.
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::marker::UnusableMarker;
use super::unusable_file::UnusableFile;
use crate::disk::held::HeldDir;
use crate::shell;

/// The reason why a data directory could not be opened, and what the user can do about it.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the names of the fields suffice")]
#[non_exhaustive]
pub enum DataDirError {
    /// Another process is using the directory.
    #[error(
        "the data directory {path} is in use by another process ({holder}): stop that process, or choose \
         another directory with --data-dir"
    )]
    Locked {
        path: PathBuf,
        /// The text that the other process left in LOCK: its process id.
        holder: String,
    },
    /// Another process has put a store into the directory while a member was starting on it.
    #[error("the store in {path} was replaced while this member was starting; start the member again")]
    Replaced { path: PathBuf },
    /// The directory was created by a newer version.
    #[error(
        "{path}/FORMAT specifies format {found}, but this version supports formats up to {known}: start the \
         newer bramble that wrote it; if no newer version has run here, the file is damaged"
    )]
    Newer {
        path: PathBuf,
        found: u32,
        /// The newest format that this version opens.
        known: u32,
    },
    /// The file system is read-only.
    #[error("{path} is on a read-only file system: {}", read_only_advice(path))]
    ReadOnly {
        /// The path that could not be written.
        path: PathBuf,
    },
    /// The file system is full.
    #[error("no space left for the data directory {path}: free some space and start again; no data was lost")]
    Full {
        /// The path that could not be written.
        path: PathBuf,
    },
    /// The user lacks the required file permissions.
    #[error("permission denied on {path}: {}", permission_advice(path))]
    Permission {
        /// The path that could not be used.
        path: PathBuf,
    },
    /// The directory holds etcd's data.
    #[error(
        "{path} contains etcd's data (member/): the server imports it at startup if member/ has snap/db and \
         wal/; otherwise run `{}`, or move member/ away",
        shell::command("bramblectl import {} --data-dir NEW_DIR", &[path])
    )]
    Etcd { path: PathBuf },
    /// The directory does not contain a store, or an unrelated file uses a name that the store needs.
    #[error(
        "{path} contains {name}, which does not belong to bramble: choose another directory with \
         --data-dir, or move that file elsewhere"
    )]
    Foreign {
        path: PathBuf,
        /// A name in it that bramble did not make.
        name: String,
    },
    /// The path is a file.
    #[error("{path} is not a directory: choose another with --data-dir")]
    NotADirectory { path: PathBuf },
    /// The directory is not empty.
    #[error("{path} is not empty: it contains {name}; import into an empty or new directory")]
    NotEmpty {
        path: PathBuf,
        /// A name in it.
        name: String,
    },
    /// The log is on a partition, so a restore cannot replace it.
    #[error(
        "the log of {path} is on a partition (--log-partition), which a restore does not modify: restore \
         into a new directory"
    )]
    LogElsewhere { path: PathBuf },
    /// The log is on a partition, so the data cannot be moved aside.
    #[error(
        "the data in {path} is older than the cluster's record of this member, or unknown to the cluster, \
         and its log is on a partition (--log-partition): start the member with an empty partition and an \
         empty data directory, and keep the old ones unchanged until it has rejoined the cluster"
    )]
    LogNotAside { path: PathBuf },
    /// An unrelated directory occupies the path that a restore needs for its files.
    #[error(
        "{path} already exists and was not created by a restore, which needs this name for its own files; \
         rename it and restore again"
    )]
    InTheWay { path: PathBuf },
    /// The system cannot exchange the two directories.
    #[error(
        "{path} cannot be replaced atomically ({source}) and is unchanged. If it is a mount point, restore \
         into a subdirectory; otherwise restore into a new directory"
    )]
    NoExchange { path: PathBuf, source: io::Error },
    /// An import or a restore was interrupted.
    #[error(
        "an import into {path} was interrupted: run the same `bramblectl import` or the same `bramblectl snapshot \
         restore` again to start over. A program repeats its call of `restore`"
    )]
    Unimported { path: PathBuf },
    /// A repair was interrupted.
    #[error(
        "a repair of {path} was interrupted: run `{}` to finish it; no data was lost",
        shell::command("bramblectl repair --data-dir {}", &[path])
    )]
    Unrepaired { path: PathBuf },
    /// A file in the directory is missing or unreadable.
    #[error("{path} is damaged: {what}")]
    Damaged { path: PathBuf, what: String },
    /// A marker file is damaged or unreadable in a state where it matters.
    #[error("cannot use {path}: {source}")]
    UnusableMarker { path: PathBuf, source: Box<UnusableMarker> },
    /// A file of the store cannot be read or replaced.
    #[error("cannot use {path}: {source}")]
    UnusableFile { path: PathBuf, source: Box<UnusableFile> },
    /// Another failure.
    #[error("cannot {call} {path}: {source}")]
    Io { call: &'static str, path: PathBuf, source: io::Error },
}

/// Says how to save the store that `path` belongs to, if there is one.
fn read_only_advice(path: &Path) -> String {
    const REMOUNT: &str = "remount it read-write if it was mounted so on purpose. An SD card that became read-only by \
        itself is worn out and must be replaced";

    let Some(dir) = path.ancestors().take(3).find(|dir| dir.join("IDENTITY").exists()) else {
        return REMOUNT.to_owned();
    };
    let copy = shell::command("cp -a {} NEW", &[&dir]);
    let check = shell::command("bramblectl check --data-dir {}", &[&dir]);
    let export = shell::command("bramblectl export {} --format etcd --to FILE", &[&dir]);
    format!(
        "{REMOUNT}. Save its data first: copy it to a working disk with `{copy}`, and start the server with --data-dir \
         NEW. `{check}` and `{export}` read it without writing"
    )
}

/// Only a directory that this user owns, or that root uses, has files with the wrong owner.
fn permission_advice(path: &Path) -> &'static str {
    let dir = path.ancestors().find_map(|dir| dir.metadata().ok().filter(|dir| dir.is_dir()));
    let is_foreign = dir.is_some_and(|dir| dir.uid() != rustix::process::geteuid().as_raw());

    if is_foreign && !rustix::process::getuid().is_root() {
        "it belongs to another user, so run the command with sudo. A service needs a data directory that belongs to the \
         service's user"
    } else {
        "the data directory must belong to the user that runs bramble (chown -R <user> <directory>) with mode 0700"
    }
}

impl DataDirError {
    /// Reverses [`HeldDir::resolve`] for the errors of [`failed`].
    pub(super) fn shown(mut self, held: &HeldDir) -> DataDirError {
        if let DataDirError::ReadOnly { path }
        | DataDirError::Full { path }
        | DataDirError::Permission { path }
        | DataDirError::NotADirectory { path }
        | DataDirError::UnusableMarker { path, .. }
        | DataDirError::UnusableFile { path, .. }
        | DataDirError::Io { path, .. } = &mut self
        {
            *path = held.shown(path);
        }
        self
    }
}

pub(crate) fn failed<'a>(call: &'static str, path: &'a Path) -> impl Fn(io::Error) -> DataDirError + 'a {
    move |source| {
        let path = path.to_owned();
        match source.kind() {
            io::ErrorKind::ReadOnlyFilesystem => DataDirError::ReadOnly { path },
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => DataDirError::Full { path },
            io::ErrorKind::PermissionDenied => DataDirError::Permission { path },
            io::ErrorKind::NotADirectory => DataDirError::NotADirectory { path },
            _ => DataDirError::Io { call, path, source },
        }
    }
}
