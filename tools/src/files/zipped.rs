//! Unpacks the snapshots that k3s and RKE2 write with `--etcd-snapshot-compress`: a ZIP archive with one file.
use std::fs::File;
use std::io::{Read, Write};
use std::path::Path;

use zip::ZipArchive;

use crate::cli::interruption::ReadMonitor;
use crate::cli::report::Failure;

const CHUNK_BYTES: usize = 1 << 16;

/// Returns whether a file starts with the ZIP signature.
pub(crate) fn is_zip(path: &Path) -> bool {
    let mut magic = [0; 4];
    File::open(path).and_then(|mut file| file.read_exact(&mut magic)).is_ok() && magic == *b"PK\x03\x04"
}

/// Unpacks the snapshot in `archive` into the empty file `out`, whose path is `unpacked`, and calls `read`. Errors from
/// `read` are rewritten to name the archive.
pub(crate) fn with_snapshot<T>(
    archive: &Path,
    mut out: &File,
    unpacked: &Path,
    reading: &ReadMonitor,
    read: impl FnOnce(&Path) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let (shown, temporary) = (archive.display().to_string(), unpacked.display().to_string());
    let unreadable = |why: &dyn std::fmt::Display| {
        Failure::new(format!("cannot unpack {shown}: {why}; if it is damaged, use another backup"))
    };
    let not_one = || {
        Failure::new(format!(
            "{shown} is a ZIP archive, but does not contain exactly one etcd snapshot; unpack it, and pass the file \
             to use"
        ))
    };
    let file = File::open(archive).map_err(|error| unreadable(&error))?;
    let mut zip = ZipArchive::new(file).map_err(|error| unreadable(&error))?;
    let entries = 0..zip.len();
    let files: Vec<usize> =
        entries.filter(|at| !zip.by_index_raw(*at).is_ok_and(|one| one.is_dir())).collect();
    let [only] = files[..] else { return Err(not_one()) };
    let mut entry = zip.by_index(only).map_err(|error| unreadable(&error))?;
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        reading.go_on()?;
        // The last read checks the CRC-32.
        let bytes = entry.read(&mut chunk).map_err(|error| unreadable(&error))?;
        if bytes == 0 {
            break;
        }
        out.write_all(&chunk[..bytes]).map_err(|error| {
            Failure::new(format!("cannot unpack {shown} to {temporary}: {error}; free some space there"))
        })?;
    }
    if !is_of_etcd(unpacked) {
        return Err(not_one());
    }
    read(unpacked).map_err(|failure| Failure { text: failure.text.replace(&temporary, &shown), ..failure })
}

/// Returns the size of the files in an archive, for a progress display; 0 if it cannot be read.
pub(crate) fn unpacked_bytes(archive: &Path) -> u64 {
    let bytes = || ZipArchive::new(File::open(archive).ok()?).ok()?.decompressed_size()?.try_into().ok();
    bytes().unwrap_or(0)
}

/// Returns whether a file is an etcd snapshot, judging by bbolt's magic number in the first page.
pub(crate) fn is_of_etcd(path: &Path) -> bool {
    const MAGIC: [u8; 4] = 0xed0c_daed_u32.to_le_bytes();
    let mut page = [0; 20];
    let read = std::fs::File::open(path).and_then(|mut file| std::io::Read::read_exact(&mut file, &mut page));
    read.is_ok() && page[16..] == MAGIC
}
