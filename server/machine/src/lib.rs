//! Reads information about the machine from the kernel. Members use this information for settings and metrics,
//! `bramblectl doctor` uses it for its checks, and benchmarks use it to detect interference.
pub mod addresses;
pub mod clock;
pub mod credentials;
pub mod layout;
pub mod media;
pub mod memory;
pub mod part_file;
pub mod pasted;
pub mod size;
pub mod startup;
pub mod throttling;
pub mod writers;

use std::fs;
use std::path::Path;

/// Returns the text of a small file without surrounding white space; `None` if it is missing or empty.
fn word(path: &Path) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}

/// Reads a small file that contains a single number.
fn number(path: &Path) -> Option<u64> {
    word(path)?.parse().ok()
}
