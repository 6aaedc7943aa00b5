//! Which stores continue which, among backups that are single files. Unlike those at a URL, they record no history.
use std::path::{Path, PathBuf};

/// A restore bumps the revision by twice as much, unless it is told otherwise.
const BUMP_MIN: i64 = 500_000_000;

/// What a backup file says about itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FileBackup {
    /// The cluster ID, which is derived from flags.
    pub cluster: u64,
    /// 0 if the version that wrote the file did not record it.
    pub incarnation: u64,
    /// The newest revision.
    pub revision: i64,
    /// Unix time.
    pub made_at_s: u64,
}

impl FileBackup {
    /// Takes the parts in the order of a scheduled backup's file name.
    pub fn new(cluster: u64, incarnation: u64, revision: i64, made_at_s: u64) -> FileBackup {
        FileBackup { cluster, incarnation, revision, made_at_s }
    }

    /// Returns whether two backups are of one store.
    pub fn is_of_same_store(&self, other: &FileBackup) -> bool {
        (self.cluster, self.incarnation) == (other.cluster, other.incarnation)
    }

    /// Returns whether this backup's store has replaced that of `earlier`, judging by `all` the backups in `folder`.
    /// That needs the same cluster ID, a bumped revision, and an earlier store that has ended before this one began.
    pub fn replaces(&self, earlier: &FileBackup, all: &[FileBackup], folder: &Path) -> bool {
        if self.cluster != earlier.cluster || self.incarnation == earlier.incarnation {
            return false;
        }

        let first =
            all.iter().filter(|other| other.is_of_same_store(self)).min_by_key(|other| other.revision);
        let last =
            all.iter().filter(|other| other.is_of_same_store(earlier)).max_by_key(|other| other.revision);
        let bump_min = if earlier.incarnation == 0 { 0 } else { BUMP_MIN };
        let follows = |(first, last): (&FileBackup, &FileBackup)| {
            first.made_at_s >= last.made_at_s && first.revision - last.revision >= bump_min
        };
        first.zip(last).is_some_and(follows) && !earlier.outlived_marker(self, folder).exists()
    }

    /// Returns the file with which this backup's store says that it still ran after `copy` was restored from it.
    pub fn outlived_marker(&self, copy: &FileBackup, folder: &Path) -> PathBuf {
        folder.join(format!(
            ".bramble-{:016x}-{:016x}.outlived-{:016x}",
            self.cluster, self.incarnation, copy.incarnation
        ))
    }
}
