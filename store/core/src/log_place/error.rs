//! Errors that occur while locating a log, each with a message that says what to do.
use std::io;
use std::path::{Path, PathBuf};

use crate::data_dir::DataDirError;
use crate::shell;

/// The reason why a log cannot be opened, with a message that says what to do.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the names of the fields suffice")]
#[non_exhaustive]
pub enum PlaceError {
    /// The file in the data directory that records the log's location cannot be read or written.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The log is on a partition, and no partition was given.
    #[error(
        "the log of {dir} is on a dedicated partition (last seen as {device}, id {id:016x}): start with {}",
        shell::command("--log-partition {}", &[device])
    )]
    Elsewhere {
        dir: PathBuf,
        /// The id of the partition.
        id: u64,
        /// The path at which the partition was last seen.
        device: PathBuf,
    },
    /// The specified partition does not hold this directory's log.
    #[error(
        "{path} is not the partition with the log of {dir}: {}, and the log is on the partition with id \
         {id:016x}; pass that partition to --log-partition. If it is permanently lost, restore a backup \
         into an empty --data-dir",
        of_id(found)
    )]
    Wrong {
        /// The path that was given.
        path: PathBuf,
        dir: PathBuf,
        /// The id of that partition; `None`: it is empty.
        found: Option<u64>,
        /// The id that the directory has recorded.
        id: u64,
    },
    /// The partition belongs to another data directory.
    #[error(
        "{path} holds the log of another data directory (member {member:016x}, instance {instance:016x}), \
         not that of {dir} (instance {own_instance:016x}): specify the data directory that it belongs to \
         (is it mounted?) or another partition; if that log is no longer needed, {}",
        how_to_clear(path)
    )]
    Others {
        path: PathBuf,
        /// The member that it belongs to.
        member: u64,
        /// The instance that it belongs to.
        instance: u64,
        /// The data directory that was given.
        dir: PathBuf,
        /// The instance of the data directory that was given.
        own_instance: u64,
    },
    /// The partition contains unrelated data.
    #[error(
        "{path} is not empty: it holds {what}, and was left unchanged; specify another --log-partition or, \
         if its contents are no longer needed, {}",
        how_to_clear(path)
    )]
    Occupied {
        path: PathBuf,
        /// The kind of data, if it is known.
        what: &'static str,
    },
    /// The partition was formatted by a newer version.
    #[error(
        "{path} has format {format}, which this version does not support: start the newer bramble that \
         created it"
    )]
    Newer { path: PathBuf, format: u16 },
    /// The metadata table on the partition is damaged.
    #[error("{path} is damaged: {what}; the log on it is lost, so restore a backup into an empty --data-dir")]
    Damaged { path: PathBuf, what: String },
    /// The partition is too small for the log.
    #[error("{path} is too small for the log: it has {bytes} bytes, and {needed} are needed ({} MiB)", needed.div_ceil(1 << 20))]
    TooSmall {
        path: PathBuf,
        bytes: u64,
        /// The required size in bytes.
        needed: u64,
    },
    /// The partition does not exist.
    #[error("{path} does not exist: `lsblk -o NAME,SIZE,PARTLABEL` lists the available partitions")]
    Missing {
        /// The path that was given.
        path: PathBuf,
    },
    /// The partition is mounted or in use by another process.
    #[error(
        "{path} is in use: it is mounted or open in another process; check with `lsblk {path}` and `fuser \
         {path}`"
    )]
    Busy { path: PathBuf },
    /// The user lacks permission to access the partition.
    #[error(
        "permission denied on {path}: the user that runs bramble needs read and write access (through a \
         udev rule with OWNER=, or the device's group)"
    )]
    Permission {
        /// The path that could not be used.
        path: PathBuf,
    },
    /// Another failure.
    #[error("cannot {call} {path}: {source}")]
    Io { call: &'static str, path: PathBuf, source: io::Error },
}

fn of_id(found: &Option<u64>) -> String {
    found.map_or("it is empty".to_owned(), |id| format!("its id is {id:016x}"))
}

/// Returns instructions for clearing a partition so that it is considered empty.
fn how_to_clear(path: &Path) -> String {
    let path = path.display();
    format!("clear it with `dd if=/dev/zero of={path} bs=1M count=1 conv=notrunc,fsync` and start again")
}

pub(super) fn failed<'a>(call: &'static str, path: &'a Path) -> impl Fn(io::Error) -> PlaceError + 'a {
    move |source| {
        let path = path.to_owned();
        match source.kind() {
            io::ErrorKind::NotFound if call == "open" => PlaceError::Missing { path },
            io::ErrorKind::ResourceBusy => PlaceError::Busy { path },
            io::ErrorKind::PermissionDenied => PlaceError::Permission { path },
            _ => PlaceError::Io { call, path, source },
        }
    }
}
