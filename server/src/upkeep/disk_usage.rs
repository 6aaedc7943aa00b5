//! How much space a folder takes.
use std::fs::{self, DirEntry};
use std::path::Path;

/// Returns the size of all files below `dir`. What cannot be read counts as empty.
pub(crate) fn bytes_below(dir: &Path) -> u64 {
    let bytes_of = |entry: DirEntry| match entry.metadata() {
        Ok(folder) if folder.is_dir() => bytes_below(&entry.path()),
        file => file.map_or(0, |file| file.len()),
    };
    fs::read_dir(dir).into_iter().flatten().flatten().map(bytes_of).sum()
}
