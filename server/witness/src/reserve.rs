//! Empty files with allocated blocks, which become the next versions of a record. A witness can thus vote after another
//! program has filled its disk.
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};

/// A failover takes a vote and a promise, and more if the vote is split.
const SPARES: usize = 4;
/// More than the longest record.
const SPARE_BYTES: usize = 1024;

fn paths(record: &Path) -> impl Iterator<Item = PathBuf> {
    (0..SPARES).map(|number| record.with_extension(format!("spare-{number}")))
}

fn is_ready(spare: &Path) -> bool {
    spare.metadata().is_ok_and(|file| file.len() > 0) && access(spare, Access::WRITE_OK).is_ok()
}

fn fill(spare: &Path) -> io::Result<std::fs::File> {
    let mut file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(spare)?;
    file.write_all(&[b' '; SPARE_BYTES])?;
    Ok(file)
}

/// Creates the missing files, and returns whether all exist. Writes nothing if none is missing.
pub(crate) fn replenish(record: &Path) -> bool {
    paths(record).all(|spare| is_ready(&spare) || fill(&spare).is_ok())
}

/// Returns the file for the next version.
pub(crate) fn next(record: &Path) -> Option<PathBuf> {
    paths(record).find(|spare| is_ready(spare) || fill(spare).is_ok())
}

/// Writes and flushes as a vote would, without changing the record.
pub(crate) fn rehearse(record: &Path) -> io::Result<()> {
    fill(&next(record).ok_or(io::ErrorKind::StorageFull)?)?.sync_all()?;
    std::fs::File::open(crate::files::parent(record))?.sync_all()
}

pub(crate) fn remove(record: &Path) {
    // A file that remains only wastes a block.
    paths(record).for_each(|spare| drop(std::fs::remove_file(spare)));
}
