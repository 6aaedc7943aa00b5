//! Simulated memory cards whose power can fail, where this machine can make them.
use std::path::PathBuf;

use bramble_bench::cardsim::{Card, CardOptions};
use bramble_tests::tools;

/// Returns the folder for card images: in memory if there is enough, so that only the simulated card decides
/// when data are durable.
pub fn within() -> PathBuf {
    let memory = PathBuf::from("/dev/shm");
    let free = rustix::fs::statvfs(&memory).map_or(0, |fs| fs.f_bavail * fs.f_frsize);
    if free > 2 << 30 { memory } else { std::env::temp_dir() }
}

/// Makes a card. Returns `None`, and reports why, if this machine cannot.
pub fn card(options: CardOptions) -> Option<Card> {
    if let Some(missing) = Card::missing(options.file_system) {
        let reason = format!("a simulated card with {} needs {missing}", options.file_system.name());
        tools::skip(&reason, &format!("sudo apt install e2fsprogs xfsprogs, and {}", tools::PRIVILEGED));
        return None;
    }
    Some(Card::make(CardOptions { within: within(), ..options }).unwrap_or_else(|error| panic!("{error}")))
}
