//! Reads a data directory without writing to it, so that the data of a card that has turned read-only can be saved.
use std::path::Path;
use std::sync::Arc;

use super::{Examination, RepairError, RepairSource, apply_entries};
use crate::data_dir::locked::LockedDir;
use crate::data_dir::replacement::EXAMINATION;
use crate::data_dir::{DataDirError, DirectoryState, Ids, is_read_only, note};
use crate::disk::Disk;
use crate::disk::read_only::ReadOnlyDisk;
use crate::engine::EngineSize;
use crate::engine::rocks::{Rocks, RocksOptions, RocksView, files, folders};
use crate::error::Fatal;
use crate::log::salvage::Salvage;
use crate::shell;
use crate::store::{self, ReadView};

impl Examination {
    /// Like [`Examination::with_log_on`], but writes only to `scratch`, an empty directory that needs little space.
    /// The result cannot be repaired or recovered.
    ///
    /// # Errors
    /// As for [`Examination::of`], and if an interrupted repair or restore would have to be finished.
    pub fn without_writing(
        dir: &Path,
        partition: Option<&Path>,
        scratch: &Path,
    ) -> Result<Examination, RepairError> {
        let disk: Arc<dyn Disk> = Arc::new(ReadOnlyDisk);
        let locked = LockedDir::take(&*disk, dir)?;
        refuse_unfinished(dir)?;

        let examination = Examination::of_locked(disk, locked, dir, partition, &scratch.join(EXAMINATION))?;
        Ok(Examination { is_read_only: true, ..examination })
    }

    /// Returns the IDs of the directory.
    pub fn ids(&self) -> Ids {
        self.ids
    }

    /// Returns the state after all entries of the log, committed or not. `scratch` is a new directory, which receives
    /// links to the tables and the result of the entries. It must outlive the view.
    ///
    /// # Errors
    /// `Hopeless` if the log or the engine is damaged; `Fatal`.
    pub fn state(&self, scratch: &Path) -> Result<ReadView<RocksView>, RepairError> {
        if self.findings.source != RepairSource::Untouched {
            return Err(RepairError::Hopeless { what: format!("{} is damaged", self.dir.display()) });
        }
        if self.engine.exists() {
            files::stage_briefly(&self.engine, scratch)?;
        }

        let (mut writer, reader) = store::open(Rocks::open(scratch, RocksOptions::default())?)?;
        if let Some(replay) = &self.findings.replay {
            apply_entries(&self.log, &mut writer, replay)?;
        }
        Ok(reader.view())
    }
}

/// A copy of a store whose member may be running.
pub struct StoreCopy {
    /// Its state, including the entries that are only in the log.
    pub view: ReadView<RocksView>,
    /// The size of its engine.
    pub size: EngineSize,
}

/// Like [`Examination::state`], but takes no lock and verifies only what it reads, so the member may be running.
///
/// # Errors
/// The log is on a partition, a file is damaged, or the member has replaced a file meanwhile.
pub fn state_beside_member(dir: &Path, scratch: &Path) -> Result<StoreCopy, RepairError> {
    let disk: Arc<dyn Disk> = Arc::new(ReadOnlyDisk);
    if note::log_is_elsewhere(&*disk, dir)? {
        return Err(Fatal::Engine("the log is on a partition".to_owned()).into());
    }

    // The engine comes first, because the log must reach at least as far.
    files::stage_briefly(&folders::current(&dir.join("engine"))?, scratch)?;
    let (mut writer, reader) = store::open(Rocks::open(scratch, RocksOptions::default())?)?;
    let log = Salvage::read(&disk, &dir.join("log"))?;
    if log.purged() > writer.applied() {
        return Err(Fatal::Inconsistent("the log was purged while the engine was read".to_owned()).into());
    }

    if let Some(entries) = log.follow(writer.applied()) {
        apply_entries(&log, &mut writer, &entries)?;
    }
    Ok(StoreCopy { view: reader.view(), size: writer.flusher().size() })
}

/// Refuses a directory that is halfway between two stores.
pub(super) fn refuse_unfinished(dir: &Path) -> Result<(), DataDirError> {
    let path = dir.to_owned();
    match DirectoryState::inspect(&ReadOnlyDisk, dir) {
        Ok(DirectoryState::Unfinished(_)) if is_read_only(dir) => Err(DataDirError::Io {
            call: "finish an interrupted repair or restore in",
            source: std::io::Error::other(format!(
                "the file system is read-only; copy the directory to a working disk with `{}`, and use the copy",
                shell::command("cp -a {} NEW", &[&dir])
            )),
            path,
        }),
        Ok(DirectoryState::Unfinished(_)) => Err(DataDirError::Unrepaired { path }),
        _ => Ok(()),
    }
}
