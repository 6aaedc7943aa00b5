//! Provides read access, for diagnosis, to the log of a data directory that is not in use by a server.
use std::path::Path;
use std::sync::Arc;

use super::{RepairError, ids};
use crate::data_dir::locked::LockedDir;
use crate::data_dir::{DataDirError, DirectoryState};
use crate::disk::Disk;
use crate::disk::real::RealDisk;
use crate::log::salvage::Salvage;
use crate::log_place::LogPlace;

/// The readable part of a log. The data directory stays locked while this value exists, and is not modified.
pub struct HeldLog {
    log: Salvage,
    _locked: LockedDir,
}

impl HeldLog {
    /// Locks the data directory `dir` and reads its log, which is on `partition` if one is given.
    ///
    /// # Errors
    /// [`RepairError`].
    pub fn take(dir: &Path, partition: Option<&Path>) -> Result<HeldLog, RepairError> {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let locked = LockedDir::take(&*disk, dir)?;
        if matches!(DirectoryState::inspect(&*disk, dir), Ok(DirectoryState::Unfinished(_))) {
            return Err(DataDirError::Unrepaired { path: dir.to_owned() }.into());
        }
        let place = LogPlace::look(disk, dir, ids(&locked, dir)?, partition)?;
        Ok(HeldLog { log: Salvage::read(&place.disk, &place.dir)?, _locked: locked })
    }

    /// Returns the log.
    pub fn log(&self) -> &Salvage {
        &self.log
    }
}
