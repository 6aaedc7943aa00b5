//! Reads information about the machine from the kernel. Members use this information for settings and metrics,
//! `bramblectl doctor` uses it for its checks, and benchmarks use it to detect interference.
//!
//! **This crate has no stable API.**
#![warn(unreachable_pub)]

pub mod addresses;
mod backup_storage;
pub mod clock;
mod container_user;
pub mod media;
pub mod memory;
pub mod part_file;
pub mod size;
pub mod throttling;
pub mod volume;
pub mod writers;

use std::fs;
use std::path::Path;

pub use backup_storage::BackupStorage;
pub use container_user::ForeignPath;

/// Returns the text of a small file without surrounding white space; `None` if it is missing or empty.
fn word(path: &Path) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}

/// Reads a small file that contains a single number.
fn number(path: &Path) -> Option<u64> {
    word(path)?.parse().ok()
}
