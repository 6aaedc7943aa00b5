//! Keeps some space for a start on a disk that another program has filled.
//!
//! Every start writes a few small files, also one that then only serves reads. The ballast file only occupies that space.
//! Its content and its absence mean nothing, so errors are ignored.
use std::fs::{File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt;

use bramble_core::disk::Disk;
use bramble_core::disk::held::HeldDir;
use rustix::fs::{FallocateFlags, fallocate};

const NAME: &str = "ballast";
/// More than a start writes.
const START_BYTES: u64 = 512 << 10;
/// The other program may take what a start leaves, so there is space for several.
const BYTES: u64 = 4 * START_BYTES;

/// Frees the space for one start, if the disk lacks it.
pub(super) fn drop_if_needed(dir: &HeldDir) {
    if free_bytes(dir) < START_BYTES
        && let Ok(file) = open(dir, false)
        && let Ok(metadata) = file.metadata()
        && file.set_len(metadata.len().saturating_sub(START_BYTES)).is_ok()
    {
        // Some file systems free blocks only when they commit their journal.
        let _ = file.sync_all();
    }
}

/// Allocates the file in full, if more than `keep_free_bytes` stay free. That writes no data.
pub(super) fn refill(dir: &HeldDir, keep_free_bytes: u64) {
    if free_bytes(dir) > keep_free_bytes + BYTES
        && let Ok(file) = open(dir, true)
        && file.metadata().is_ok_and(|metadata| metadata.len() < BYTES)
    {
        let _ = fallocate(&file, FallocateFlags::empty(), 0, BYTES);
    }
}

fn free_bytes(dir: &HeldDir) -> u64 {
    dir.free_bytes(dir.path()).unwrap_or(u64::MAX)
}

fn open(dir: &HeldDir, may_create: bool) -> std::io::Result<File> {
    let mut options = OpenOptions::new();
    options.write(true).create(may_create).mode(0o600).custom_flags(libc::O_NOFOLLOW);
    options.open(dir.resolve(&dir.path().join(NAME)))
}
