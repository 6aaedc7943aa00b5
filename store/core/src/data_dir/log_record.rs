//! The proof that a data directory has had a log.
//!
//! Until the engine's first flush, the log is the only copy of the data, and a directory that has lost it looks like one
//! whose first start was interrupted. So `LOGGED` is written after the log has been created, and before it takes a write.
use std::path::Path;

use super::marker::Marker;
use super::peers::PeerNote;
use super::{DataDirError, failed, is_unopened, note, write_whole};
use crate::disk::Disk;

const LOGGED: &str = Marker::Logged.name();

/// Returns whether the store in `dir` has had a log.
pub(crate) fn has_had_log(disk: &dyn Disk, dir: &Path) -> Result<bool, DataDirError> {
    let names = disk.list(dir).map_err(failed("list", dir))?;
    let has = |marker: Marker| names.iter().any(|name| name == marker.name());

    // Earlier versions do not write LOGGED. But only a store that is being founded has PEERS before its log has entries.
    let is_founding =
        || matches!(PeerNote::read(disk, dir, Marker::Peers), Ok(Some(note)) if note.is_founding);
    let has_marker = has(Marker::Logged) || has(Marker::Peers) && !is_founding();

    // A restore installs its store together with a log.
    Ok(has_marker || is_unopened(disk, dir))
}

/// Records that the store in `dir` has a log.
pub(super) fn write(disk: &dyn Disk, dir: &Path) -> Result<(), DataDirError> {
    if is_listed(disk, dir)? {
        return Ok(());
    }
    write_whole(disk, dir, LOGGED, "")
}

/// Removes the record of an earlier store. Versions that do not know the file leave it behind when they set a store aside.
pub(super) fn clear(disk: &dyn Disk, dir: &Path) -> Result<(), DataDirError> {
    note::remove(disk, dir, LOGGED)
}

/// Ends the report of a lost log, because the log was only out of reach, as on a partition that was not passed.
pub(super) fn withdraw_loss(disk: &dyn Disk, dir: &Path) -> Result<(), DataDirError> {
    if note::has_recorded_lost_log(disk, dir) {
        note::remove(disk, dir, note::DAMAGE)?;
    }
    Ok(())
}

/// A listing also shows a file whose inode cannot be read.
fn is_listed(disk: &dyn Disk, dir: &Path) -> Result<bool, DataDirError> {
    Ok(disk.list(dir).map_err(failed("list", dir))?.iter().any(|name| name == LOGGED))
}
