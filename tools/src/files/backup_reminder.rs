//! The file that makes a restored member warn for as long as its cluster has no scheduled backups.
use std::io::ErrorKind;
use std::path::Path;

use bramble_setup::layout::NEEDS_BACKUPS;

use super::account;
use super::atomic_file::AtomicFile;
use crate::cli::report::Failure;

pub(crate) fn create(data_dir: &Path) -> Result<(), Failure> {
    let _owner = account::act_for_data_dir(data_dir, None)?;
    Ok(AtomicFile::create(&data_dir.join(NEEDS_BACKUPS))?.finish()?)
}

pub(crate) fn remove(data_dir: &Path) -> Result<(), Failure> {
    let _owner = account::act_for_data_dir(data_dir, None)?;
    let path = data_dir.join(NEEDS_BACKUPS);
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(Failure::new(format!("cannot remove {}: {error}", path.display())))
        }
        _ => Ok(()),
    }
}
