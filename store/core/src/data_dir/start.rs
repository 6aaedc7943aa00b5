//! Records each startup of a member in its data directory, so that a stale copy of the directory can be detected.
//!
//! A member reports each startup to its peers. A directory restored from an old copy has no record of the last startup
//! known to the peers. Such a directory also lacks the writes that the member has acknowledged since that startup.
use std::path::Path;

use super::marker::Marker;
use super::{DataDirError, note};
use crate::disk::Disk;

/// The name of the metadata file that records the startups.
pub const START: &str = Marker::Start.name();
/// The number of random low-order bits in a startup ID. The remaining bits are a counter.
const RANDOM_BITS: u32 = 32;
/// Number of startup IDs that are retained.
const KEPT: usize = 100;

/// The most recent startup IDs, oldest first. Empty for a member without peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Starts(Vec<u64>);

impl Starts {
    /// Durably records a new startup. An only member whose file is unusable for good reports none.
    ///
    /// # Errors
    /// [`DataDirError`]: an I/O error occurred; the error names the file.
    pub fn next(disk: &dyn Disk, dir: &Path, random: u64) -> Result<Starts, DataDirError> {
        // A directory without this file is treated as a stale copy, so the peers resend the entire state.
        let noted = Marker::Start.read(disk, dir)?.unwrap_or_default();
        let mut all: Vec<u64> = noted.lines().filter_map(|line| u64::from_str_radix(line, 16).ok()).collect();
        let count = all.last().map_or(0, |last| last >> RANDOM_BITS) + 1;
        all.push(count << RANDOM_BITS | random >> RANDOM_BITS);
        all.drain(..all.len().saturating_sub(KEPT));
        let body: String = all.iter().map(|start| format!("{start:016x}\n")).collect();

        match note::write(disk, dir, START, &body) {
            Ok(()) => Ok(Starts(all)),
            // A file with a corrupt inode cannot be replaced either. It has been read as missing, so it guards nothing.
            Err(_) if Marker::Start.read_verbatim(disk, dir).is_err() => Ok(Starts::default()),
            Err(error) => Err(error),
        }
    }

    /// The current startup ID, or 0 if none is reported to peers.
    pub fn now(&self) -> u64 {
        self.0.last().copied().unwrap_or(0)
    }

    /// Returns whether this directory has a record of `known`, the startup ID that a peer remembers. Also returns true
    /// for 0 (no startup ID) and for IDs that are too old to be retained, because they can no longer be checked.
    pub fn has_had(&self, known: u64) -> bool {
        let is_older = self.0.first().is_none_or(|first| known >> RANDOM_BITS < first >> RANDOM_BITS);
        known == 0 || is_older || self.0.contains(&known)
    }
}

/// Returns whether the startup ID `start` can have followed `known`, based on their counters. 0 means no startup ID.
pub fn may_follow(start: u64, known: u64) -> bool {
    start == known || start == 0 || start >> RANDOM_BITS > known >> RANDOM_BITS
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::sim::SimDisk;

    #[test]
    fn a_copy_has_not_had_the_starts_of_the_original() {
        let disk = SimDisk::new(1);
        let dir = Path::new("/data");
        disk.create_dir(dir).expect("a directory");
        let start = |random: u64| Starts::next(&disk, dir, random << 32).expect("noted");
        let first = start(7);
        assert_eq!(first.now(), 1 << 32 | 7);

        let copied = note::read(&disk, dir, START).expect("whole").expect("a note");
        let second = start(8);
        assert!(second.has_had(first.now()) && second.has_had(second.now()) && second.has_had(0));
        assert!(!first.has_had(second.now()));

        note::write(&disk, dir, START, &copied).expect("put back");
        assert!(!start(9).has_had(second.now()), "as many, and another one");
        assert!(!start(10).has_had(second.now()));
        assert!(may_follow(second.now(), first.now()) && may_follow(first.now(), 0) && may_follow(0, 1));
        assert!(!may_follow(first.now(), second.now()) && !may_follow(second.now() + 1, second.now()));

        let many = (0..2 * KEPT as u64).map(start).fold(None, |_, starts| Some(starts)).expect("some");
        assert!(many.0.len() == KEPT && many.has_had(first.now()), "too long ago to tell");
        assert!(Starts::default().has_had(second.now()), "it does not count");
    }
}
