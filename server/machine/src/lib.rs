//! Reads information about the machine from the kernel. Members use this information for settings and metrics,
//! `bramblectl doctor` uses it for its checks, and benchmarks use it to detect interference.
pub mod addresses;
mod backup_storage;
pub mod clock;
mod container_user;
#[doc(hidden)]
pub mod internal;
pub mod media;
pub mod memory;
pub mod part_file;
pub mod size;
pub mod throttling;
pub mod writers;

use std::fs;
use std::path::Path;

// These were released under this crate's name.
#[doc(no_inline)]
pub use bramble_setup::{credentials, layout, pasted, startup};

/// Returns the text of a small file without surrounding white space; `None` if it is missing or empty.
fn word(path: &Path) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}

/// Reads a small file that contains a single number.
fn number(path: &Path) -> Option<u64> {
    word(path)?.parse().ok()
}

#[test]
fn the_modules_that_have_moved_keep_their_paths() {
    let verdict = startup::decide(&startup::Situation::default());
    assert_eq!(verdict, startup::StartVerdict::Serve);
    assert_eq!(layout::SERVICE_DIR, "/var/lib/bramble");
    assert_eq!(pasted::trim(" key\n"), "key");
    assert!(credentials::ClusterCredentials::default().records.is_empty());
}
