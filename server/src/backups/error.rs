//! Why a backup or a backup check did not complete.
use std::io;
use std::path::PathBuf;

use bramble_core::data_dir::DataDirError;
use bramble_core::snapshot::ExportError;
use bramble_setup::backups::backup_call::RefusedLogin;

use super::bramblectl::BramblectlError;
use super::directory::FolderError;
use crate::cluster::membership::settings_exchange::Unsure;
use crate::error::{Error, NotNow};
use crate::replica::Released;

/// Every variant except `Stopped` is shown in the log and in the backup status.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupError {
    #[error("the member is stopping")]
    Stopped,
    #[error("{0}")]
    Unavailable(NotNow),
    #[error("{0}")]
    Member(Error),
    #[error(transparent)]
    StaleSettings(Unsure),
    #[error(transparent)]
    Export(ExportError),
    #[error(transparent)]
    Directory(#[from] FolderError),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Bramblectl(#[from] BramblectlError),
    #[error("it was given up, because {0}; check the destination and the kernel log")]
    GivenUp(Released),
    #[error("cannot create {}: {source}", dir.display())]
    CreateScratch { dir: PathBuf, source: io::Error },
    #[error("cannot remove {}: {source}; check the data directory's device", path.display())]
    RemoveBaseline { path: PathBuf, source: io::Error },
    #[error(
        "a backup check needs {needed_mib} MiB free in {}; free up space, or run `bramblectl backup check` on \
         another machine",
        dir.display()
    )]
    NoScratchSpace { dir: PathBuf, needed_mib: u64 },
}

impl BackupError {
    /// Returns whether the destination has refused the key or the password.
    pub(super) fn is_refused_login(&self) -> bool {
        matches!(self, BackupError::Bramblectl(BramblectlError::Reported(failure)) if failure.refused == Some(RefusedLogin::Variables))
    }
}

impl From<NotNow> for BackupError {
    fn from(reason: NotNow) -> BackupError {
        match reason {
            NotNow::Stopped => BackupError::Stopped,
            other => BackupError::Unavailable(other),
        }
    }
}

impl From<Unsure> for BackupError {
    fn from(error: Unsure) -> BackupError {
        match error {
            Unsure::NoQuorum(error) => error.into(),
            other => BackupError::StaleSettings(other),
        }
    }
}

impl From<Released> for BackupError {
    fn from(reason: Released) -> BackupError {
        match reason {
            Released::Closed => BackupError::Stopped,
            other => BackupError::GivenUp(other),
        }
    }
}

impl From<Error> for BackupError {
    fn from(error: Error) -> BackupError {
        match error {
            Error::NotNow(reason) => reason.into(),
            other => BackupError::Member(other),
        }
    }
}
