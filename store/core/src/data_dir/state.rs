//! Says what a data directory holds. The server and every command ask here.
use std::path::{Path, PathBuf};

use super::marker::Marker;
use super::{
    DataDirError, IMPORT, Ids, REPAIR, check_format, failed, has_data_without_ids, is_engine, read_identity,
    refuse_unfit, replacement,
};
use crate::disk::Disk;

/// What a data directory holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum DirectoryState {
    /// No store. The directory may be missing, or hold certificates and unrelated files.
    #[default]
    Blank,
    /// A command is changing the directory, or was interrupted.
    Unfinished(Interrupted),
    /// A store whose FORMAT or IDENTITY file is unusable.
    Damaged {
        /// The unusable file.
        path: PathBuf,
        /// What is wrong with it.
        what: String,
    },
    /// A restored or imported store that has never been opened, and therefore has no IDs.
    Restored,
    /// The store of this member.
    Member(Ids),
    /// No store, but a `member/` directory for the server to import.
    Etcd,
}

/// The work that has not finished in a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Interrupted {
    /// A restore or import into a blank directory. It must be run again.
    Restore,
    /// A complete store was being moved into place. The next process that locks the directory finishes that.
    Installation,
    /// A repair by version 0.1.0. The next repair finishes it.
    Repair,
}

impl DirectoryState {
    /// Inspects a directory without locking or modifying it.
    ///
    /// # Errors
    /// The directory cannot be read, has a newer format, or holds a foreign file under a name that a store needs.
    pub fn inspect(disk: &dyn Disk, path: &Path) -> Result<DirectoryState, DataDirError> {
        match classify(disk, path) {
            Err(DataDirError::Damaged { path, what }) => Ok(DirectoryState::Damaged { path, what }),
            Err(DataDirError::Etcd { .. }) => Ok(DirectoryState::Etcd),
            found => found,
        }
    }

    /// Returns whether the directory holds a store of Bramble, usable or not.
    pub fn has_store(&self) -> bool {
        !matches!(
            self,
            DirectoryState::Blank | DirectoryState::Etcd | DirectoryState::Unfinished(Interrupted::Restore)
        )
    }

    /// Returns whether the store may have been in use, and so belong to a cluster.
    pub fn has_run(&self) -> bool {
        self.has_store() && *self != DirectoryState::Restored
    }

    /// Returns the IDs with which the directory at `path` opens; `None` if they are not known yet.
    ///
    /// # Errors
    /// The directory cannot be opened in this state. The message says what to do.
    pub fn ids(&self, path: &Path) -> Result<Option<Ids>, DataDirError> {
        let path = path.to_owned();
        match self.clone() {
            DirectoryState::Member(ids) => Ok(Some(ids)),
            DirectoryState::Blank
            | DirectoryState::Restored
            | DirectoryState::Unfinished(Interrupted::Installation) => Ok(None),
            DirectoryState::Unfinished(Interrupted::Restore) => Err(DataDirError::Unimported { path }),
            DirectoryState::Unfinished(Interrupted::Repair) => Err(DataDirError::Unrepaired { path }),
            DirectoryState::Damaged { path, what } => Err(DataDirError::Damaged { path, what }),
            DirectoryState::Etcd => Err(DataDirError::Etcd { path }),
        }
    }
}

fn classify(disk: &dyn Disk, path: &Path) -> Result<DirectoryState, DataDirError> {
    if !disk.exists(path).map_err(failed("check for", path))? {
        return Ok(DirectoryState::Blank);
    }
    let names = disk.list(path).map_err(failed("list", path))?;
    let has = |name: &str| names.iter().any(|found| found == name);

    if replacement::is_committed(&names) {
        return Ok(DirectoryState::Unfinished(Interrupted::Installation));
    }
    if has(IMPORT) {
        return Ok(DirectoryState::Unfinished(Interrupted::Restore));
    }
    if has(REPAIR) {
        return Ok(DirectoryState::Unfinished(Interrupted::Repair));
    }
    refuse_unfit(disk, path, &names)?;

    let missing = |name: &str| DirectoryState::Damaged {
        path: path.join(name),
        what: "the file is missing".to_owned(),
    };
    if !has("FORMAT") {
        let has_data = has("IDENTITY") || has_data_without_ids(disk, path, &names);
        return Ok(if has_data { missing("FORMAT") } else { DirectoryState::Blank });
    }
    check_format(disk, path)?;

    if !has("IDENTITY") {
        let has_data = has("log") || has(Marker::Logged.name()) || names.iter().any(|name| is_engine(name));
        return Ok(if has_data { missing("IDENTITY") } else { DirectoryState::Blank });
    }
    Ok(match read_identity(disk, &path.join("IDENTITY"))? {
        Ids::UNOPENED => DirectoryState::Restored,
        ids => DirectoryState::Member(ids),
    })
}

/// Returns the IDs of the member that owns a directory, or `None` if the directory is missing or has no IDs yet. The
/// directory may be in use by a running process.
///
/// # Errors
/// The errors of [`super::DataDir::open`], except for a directory that is in use, read-only or full.
pub fn look(disk: &dyn Disk, path: &Path) -> Result<Option<Ids>, DataDirError> {
    DirectoryState::inspect(disk, path)?.ids(path)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::data_dir::DataDir;
    use crate::disk::Open;
    use crate::disk::sim::SimDisk;

    #[test]
    fn a_directory_is_known_while_it_is_in_use_and_what_cannot_be_opened_is_named() {
        let disk = Arc::new(SimDisk::new(1));
        let dir = Path::new("/data");
        assert!(matches!(look(&*disk, dir), Ok(None)));
        let ids = Ids { cluster: 1, member: 2, instance: 3 };
        let open = DataDir::open(disk.clone(), dir, ids).expect("opened");
        assert_eq!(look(&*disk, dir).expect("whole"), Some(ids));

        drop(open);
        disk.create_dir(&dir.join("log")).expect("made");
        let is_missing = |name: &str| match look(&*disk, dir) {
            Err(DataDirError::Damaged { path, .. }) => path == dir.join(name),
            _ => false,
        };
        disk.rename(&dir.join("IDENTITY"), &dir.join("lost")).expect("renamed");
        assert!(is_missing("IDENTITY"), "the log has data of somebody");

        disk.rename(&dir.join("lost"), &dir.join("IDENTITY")).expect("renamed");
        disk.unlink(&dir.join("FORMAT")).expect("removed");
        assert!(is_missing("FORMAT"));
        let etcd = Path::new("/etcd");
        disk.create_dir(etcd).expect("made");
        disk.create_dir(&etcd.join("member")).expect("made");
        assert!(matches!(look(&*disk, etcd), Err(DataDirError::Etcd { .. })));

        let interrupted = Path::new("/interrupted");
        disk.create_dir(interrupted).expect("made");
        drop(disk.open(&interrupted.join(IMPORT), Open::CreateNew).expect("made"));
        assert!(matches!(look(&*disk, interrupted), Err(DataDirError::Unimported { .. })));
    }
}
