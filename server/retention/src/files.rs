//! Which stores continue which, among backups that are single files.
use std::cmp::Reverse;
use std::fs;
use std::path::{Path, PathBuf};

use bramble_core::snapshot::Source;
use bramble_core::snapshot::image::Image;

use crate::{History, NewestState, StoreState, legacy, store_name};

/// What a backup file says about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileBackup {
    /// The cluster ID, which is derived from flags.
    pub cluster: u64,
    /// 0 if the version that wrote the file did not record it.
    pub incarnation: u64,
    /// The newest revision.
    pub revision: i64,
    /// Unix time.
    pub made_at_s: u64,
    /// The incarnation that the store was recovered from, or the complement of the one that it was restored from.
    pub predecessor: Option<u64>,
    /// Only scheduled backups record it, and not those of 0.2.0 or earlier.
    pub history: Option<History>,
}

impl FileBackup {
    /// Takes the parts in the order of a scheduled backup's file name.
    pub fn new(cluster: u64, incarnation: u64, revision: i64, made_at_s: u64) -> FileBackup {
        FileBackup { cluster, incarnation, revision, made_at_s, predecessor: None, history: None }
    }

    /// Describes an image whatever its file is called.
    pub fn of_image<S: Source>(image: &Image<S>) -> FileBackup {
        let label = &image.ended().label;
        let incarnation = image.incarnation().unwrap_or(0);
        FileBackup::new(label.cluster, incarnation, image.head().revision, label.made_at_s)
            .described_by(image)
    }

    /// Adds what the file's image records about its past.
    #[must_use]
    pub fn described_by<S: Source>(self, image: &Image<S>) -> FileBackup {
        let history = image.timelines().and_then(|text| text.parse().ok());
        FileBackup { predecessor: image.predecessor(), history, ..self }
    }

    /// Returns whether two backups are of one store.
    pub fn is_of_same_store(&self, other: &FileBackup) -> bool {
        (self.cluster, self.incarnation) == (other.cluster, other.incarnation)
    }

    /// Returns whether two backups are of one store, and not of two copies of it that have parted.
    pub fn is_in_line_with(&self, other: &FileBackup) -> bool {
        self.is_of_same_store(other) && !self.state().has_parted_from(other.state())
    }

    /// Returns the [name](store_name) of its store.
    pub fn store(&self) -> String {
        store_name(self.cluster, self.incarnation)
    }

    /// Returns the state that the file holds.
    pub fn state(&self) -> StoreState<'_> {
        StoreState { history: self.history.as_ref(), revision: self.revision }
    }

    /// Returns the file with which this backup's store says that it still ran after `copy` was restored from it.
    pub fn outlived_marker(&self, copy: &FileBackup, folder: &Path) -> PathBuf {
        folder.join(format!(
            ".bramble-{:016x}-{:016x}.outlived-{:016x}",
            self.cluster, self.incarnation, copy.incarnation
        ))
    }
}

impl From<&FileBackup> for NewestState {
    fn from(file: &FileBackup) -> NewestState {
        NewestState { store: file.store(), history: file.history.clone(), revision: file.revision }
    }
}

/// The backup files in a folder.
#[derive(Debug)]
pub struct BackupFolder<'a> {
    path: &'a Path,
    /// The highest revision first.
    files: Vec<&'a FileBackup>,
    tips: Vec<&'a FileBackup>,
}

impl<'a> BackupFolder<'a> {
    /// Sorts the files of the folder at `path` into histories.
    pub fn new(path: &'a Path, files: &'a [FileBackup]) -> BackupFolder<'a> {
        let mut files: Vec<_> = files.iter().collect();
        files.sort_by_key(|file| Reverse((file.revision, file.made_at_s)));

        let mut tips: Vec<&FileBackup> = Vec::new();
        for file in &files {
            if !tips.iter().any(|tip| tip.is_in_line_with(file)) {
                tips.push(file);
            }
        }
        BackupFolder { path, files, tips }
    }

    /// Returns the newest file of each history.
    pub fn tips(&self) -> &[&'a FileBackup] {
        &self.tips
    }

    /// Returns the newest file of each history that no other store has replaced.
    pub fn candidates(&self) -> Vec<&'a FileBackup> {
        let is_replaced = |tip: &FileBackup| self.tips.iter().any(|later| self.replaces(later, tip));
        self.tips.iter().copied().filter(|tip| !is_replaced(tip)).collect()
    }

    /// Returns whether the store of `later` has replaced the history that ends with `tip`. That is so if the operator
    /// has chosen the later store, or if the later store continues all of that history and the earlier store has not
    /// run since.
    pub fn replaces(&self, later: &FileBackup, tip: &FileBackup) -> bool {
        if later.incarnation == tip.incarnation || self.is_abandoned_for(later, tip) {
            return false;
        }
        if self.is_abandoned_for(tip, later) {
            return true;
        }

        let continues_all = self.fork(later, tip).is_some_and(|fork| tip.revision <= fork);
        continues_all && !tip.outlived_marker(later, self.path).exists()
    }

    /// Returns whether a restore could take the store of `other` for the continuation of the store of `own`, which
    /// still runs.
    pub fn competes_with(&self, other: &FileBackup, own: &FileBackup) -> bool {
        let mut own_tips = self.tips.iter().filter(|tip| tip.is_of_same_store(own));
        other.incarnation != own.incarnation
            && own_tips.any(|tip| self.fork(other, tip).is_some() || self.is_abandoned_for(tip, other))
    }

    /// Returns whether the operator has given up all that the store of `left` has saved, for the store of `chosen`.
    pub fn is_abandoned_for(&self, left: &FileBackup, chosen: &FileBackup) -> bool {
        let marker = AbandonedMarker::new(left.incarnation, chosen.incarnation, self.path);
        self.of_store(left).next().is_some_and(|last| marker.covers(last.revision))
    }

    /// Returns whether copies of a file's store have parted.
    pub fn has_several_histories(&self, file: &FileBackup) -> bool {
        self.tips.iter().filter(|tip| tip.is_of_same_store(file)).count() > 1
    }

    /// Returns the last revision of the history of `tip` that the store of `later` continues.
    fn fork(&self, later: &FileBackup, tip: &FileBackup) -> Option<i64> {
        let store = tip.store();
        let recorded = |store: Option<&str>| {
            let histories = self.of_store(later).filter_map(|file| file.history.as_ref());
            histories.filter_map(|history| tip.state().fork_in(history, store)).max()
        };
        if self.has_several_histories(tip) {
            return recorded(None);
        }

        recorded(Some(&store)).or_else(|| {
            // The oldest file may be damaged, or from a release that recorded less.
            let predecessor = self.of_store(later).find_map(|file| file.predecessor);
            let first = FileBackup { predecessor, ..self.of_store(later).last()?.clone() };
            legacy::history_of_files(&first, tip).fork_from_store(&store)
        })
    }

    /// Returns the backups of a file's store, the highest revision first.
    fn of_store(&self, file: &FileBackup) -> impl Iterator<Item = &'a FileBackup> {
        self.files.iter().copied().filter(|other| other.is_of_same_store(file))
    }
}

/// Says that a member has set the data of one store aside, and joined another. It contains the revision that was given up.
#[derive(Debug)]
pub struct AbandonedMarker(PathBuf);

impl AbandonedMarker {
    /// Takes the incarnations of the two stores.
    pub fn new(left: u64, chosen: u64, folder: &Path) -> AbandonedMarker {
        AbandonedMarker(folder.join(format!(".bramble-{left:016x}.abandoned-{chosen:016x}")))
    }

    /// Writes the file, unless it covers this revision already.
    ///
    /// # Errors
    /// The I/O error.
    pub fn write(&self, revision: i64) -> std::io::Result<()> {
        if self.covers(revision) { Ok(()) } else { fs::write(&self.0, format!("{revision}\n")) }
    }

    fn covers(&self, revision: i64) -> bool {
        let last = fs::read_to_string(&self.0).ok().and_then(|text| text.trim().parse::<i64>().ok());
        last.is_some_and(|last| revision <= last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUMPED: i64 = 1_000_000_010;

    fn original() -> FileBackup {
        FileBackup::new(1, 7, 10, 100)
    }

    fn later(cluster: u64, revision: i64, predecessor: Option<u64>) -> FileBackup {
        FileBackup { predecessor, ..FileBackup::new(cluster, 8, revision, 200) }
    }

    #[test]
    fn the_marker_of_version_0_1_5_is_read() {
        let folder = tempfile::tempdir().expect("a directory");
        let name = ".bramble-0000000000000007.abandoned-00000000000000ab";
        fs::write(folder.path().join(name), "10\n").expect("written");

        let marker = AbandonedMarker::new(7, 0xab, folder.path());
        assert!(marker.covers(10) && !marker.covers(11));
    }

    #[test]
    fn without_a_history_a_store_replaces_the_one_that_it_seems_to_come_from() {
        let dir = tempfile::tempdir().expect("a directory");
        for (case, other, replaces) in [
            ("recovered", later(1, 12, Some(7)), true),
            ("recovered from a stale member", later(1, 9, Some(7)), false),
            ("restored at a new address", later(2, BUMPED, Some(!7)), true),
            ("a copy with the same revisions", later(1, 12, Some(!7)), false),
            ("restored by an earlier version", later(1, BUMPED, None), true),
            ("a new store with the same flags", later(1, 12, None), false),
            ("restored from another cluster", later(2, BUMPED, Some(!5)), false),
        ] {
            let all = [original(), other.clone()];
            let folder = BackupFolder::new(dir.path(), &all);
            assert_eq!(folder.replaces(&other, &original()), replaces, "{case}");
            assert!(!folder.replaces(&original(), &other), "{case}");

            let with_later_backup = [original(), other, FileBackup::new(1, 7, 11, 300)];
            assert_eq!(BackupFolder::new(dir.path(), &with_later_backup).candidates().len(), 2, "{case}");
        }
    }

    #[test]
    fn the_operators_choice_holds_up_to_the_revision_that_was_given_up() {
        let all = [original(), later(2, BUMPED, Some(!7))];
        let [original, copy] = &all;

        for (left, chosen) in [(original, copy), (copy, original)] {
            let dir = tempfile::tempdir().expect("a directory");
            let folder = BackupFolder::new(dir.path(), &all);
            fs::write(original.outlived_marker(copy, dir.path()), "").expect("written");
            let marker = AbandonedMarker::new(left.incarnation, chosen.incarnation, dir.path());

            marker.write(left.revision - 1).expect("written");
            assert!(!folder.replaces(chosen, left));

            marker.write(left.revision).expect("written");
            marker.write(left.revision - 1).expect("a member that was behind changes nothing");
            assert_eq!(folder.candidates(), [chosen]);
        }
    }
}
