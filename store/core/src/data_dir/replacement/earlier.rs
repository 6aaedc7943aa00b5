//! Finishes replacements that version 0.1.0 began. It used other markers.
use std::path::{Path, PathBuf};

use super::{EXAMINATION, Purpose, move_up, retire, sibling};
use crate::data_dir::files::{self, exists, remove, rename, sync};
use crate::data_dir::marker::Marker;
use crate::data_dir::{DataDirError, IMPORT, REPAIR, is_kept, is_unopened, make_directories, note};
use crate::disk::real::RealDisk;

/// An import of `member/`, while it is built and once it is complete.
pub(super) const IMPORTING: &str = "from-etcd.new";
pub(super) const IMPORTED: &str = "from-etcd";

/// Removes what an import has built directly in a marked directory.
pub(super) fn remove_partial_import(dir: &Path) -> Result<(), DataDirError> {
    for name in ["engine", "log", "FORMAT", "IDENTITY", note::RESTORED] {
        remove(&dir.join(name))?;
    }
    sync(dir)
}

pub(super) fn finish_import(dir: &Path) -> Result<Option<PathBuf>, DataDirError> {
    let new = dir.join(IMPORTED);
    if !exists(&new)? {
        return Ok(None);
    }

    // The engine was the first to move up, and FORMAT the last to move aside.
    let mut kept = None;
    if exists(&new.join("engine"))? {
        let old = aside_without_format(dir);
        make_directories(&RealDisk, &old)?;
        retire(dir, &new, &old, Purpose::SetAside)?;
        // Only an empty directory can be removed like this.
        kept = std::fs::remove_dir(&old).is_err().then_some(old);
    }

    move_up(&new, dir)?;
    Ok(kept)
}

/// The marker names the directory for the old files.
pub(super) fn finish_repair(dir: &Path) -> Result<Option<PathBuf>, DataDirError> {
    let marker = dir.join(REPAIR);
    let Some(name) = Marker::Repair.read_verbatim(&RealDisk, dir)? else { return Ok(None) };
    if !is_kept(&name) {
        let what = format!(
            "unexpected content {name:?}; remove the file manually if {EXAMINATION} is empty or missing"
        );
        return Err(DataDirError::Damaged { path: marker, what });
    }

    let new = dir.join(EXAMINATION);
    let old = dir.join(name);
    if exists(&new)? {
        make_directories(&RealDisk, &old)?;
        retire(dir, &new, &old, Purpose::Repair)?;
        move_up(&new, dir)?;
    }

    remove(&marker)?;
    sync(dir)?;
    Ok(Some(old))
}

/// A restore filled `DIR.restoring`, marked the old store with REPLACED, and exchanged the two directories.
pub(super) fn finish_exchange(dir: &Path) -> Result<Option<PathBuf>, DataDirError> {
    let left = sibling(dir, ".restoring")?;
    if left.is_dir() && Marker::Replaced.exists(&RealDisk, &left) {
        let kept = files::unused(&sibling(dir, ".old")?);
        return rename(&left, &kept).map(|()| Some(kept));
    }
    if left.join(IMPORT).exists() || is_unopened(&RealDisk, &left) {
        remove(&left)?;
    }
    Ok(None)
}

/// Data was set aside file by file, the engine first and FORMAT last. Brings back the files of an interrupted move, so
/// that the store stays in one piece.
pub(super) fn undo_partial_aside(dir: &Path) -> Result<(), DataDirError> {
    let partial = aside_without_format(dir);
    let moved = files::names(&partial).unwrap_or_default();
    let is_other_half =
        partial.is_dir() && dir.join("FORMAT").exists() && !moved.iter().any(|name| dir.join(name).exists());
    if is_other_half {
        moved.iter().try_for_each(|name| rename(&partial.join(name), &dir.join(name)))?;
        remove(&partial)?;
    }
    Ok(())
}

fn aside_without_format(dir: &Path) -> PathBuf {
    let mut numbered = (1_u32..).map(|number| dir.join(format!("aside-{number}")));
    numbered.find(|folder| !folder.join("FORMAT").exists()).unwrap_or_default()
}
