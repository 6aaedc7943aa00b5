//! Garbage collection: marks unreferenced pieces for deletion, and deletes them a day later.
use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, TryStreamExt, stream};

use super::backend::{BackendError, Entry};
use super::folder::{Decoded, Listing};
use super::manifest::ManifestError;
use super::piece::{PieceFile, PieceId};
use super::{Backup, CONCURRENCY, ClusterFolder, GRACE, PruneOptions, PruneReport};
use crate::cli::report::Failure;

impl ClusterFolder {
    /// Like [`ClusterFolder::prune`], but removes no backups. Used after a failed save to free space when the storage
    /// is full.
    ///
    /// # Errors
    /// The repository cannot be read, or files cannot be removed from it.
    pub async fn free(&self, options: &PruneOptions) -> Result<(), Failure> {
        let listing = self.list().await?;
        let read = self.all_manifests(listing.backups.iter().map(|(backup, _)| backup.clone())).await?;
        self.sweep(listing, &read, options, &mut PruneReport::default()).await
    }

    /// Reads all manifests. Fails if the pieces referenced by any manifest cannot be determined.
    pub(super) async fn all_manifests(
        &self,
        backups: impl Iterator<Item = Backup>,
    ) -> Result<BTreeMap<Backup, Decoded>, Failure> {
        let read = self.manifests(backups.collect::<Vec<_>>()).await?;
        for (backup, decoded) in &read {
            if let Err(error @ ManifestError::Newer(_)) = decoded {
                return Err(Failure::new(format!("{}/{} {error}", self.storage.url(), backup.path())));
            }
        }
        Ok(read.into_iter().collect())
    }

    /// Marks unreferenced pieces for deletion, deletes pieces whose grace period has expired, and removes leftover
    /// temporary files.
    pub(super) async fn sweep(
        &self,
        mut listing: Listing,
        backups: &BTreeMap<Backup, Decoded>,
        options: &PruneOptions,
        report: &mut PruneReport,
    ) -> Result<(), Failure> {
        let needed = Needed::by(backups);
        let is_old = |entry: &_| !self.storage.is_recent(entry, options.grace);
        let files: Vec<_> = listing.pieces.values().flatten().cloned().collect();
        // Skip the new pieces of a save in progress. Marking them for deletion would be safe, but the save would have
        // to upload them again.
        let is_in_progress = |file: &PieceFile| listing.is_after_backups(&file.entry) && !is_old(&file.entry);
        let unused: Vec<_> = files
            .iter()
            .filter(|file| !needed.has(file) && (listing.is_marked(file) || !is_in_progress(file)))
            .collect();
        let unmarked: Vec<_> = unused.iter().filter(|file| !listing.is_marked(file)).collect();
        let temporary = listing.temporary.iter().filter(|(_, entry)| is_old(entry));
        let temporary: Vec<_> = temporary.map(|(path, _)| path.clone()).collect();
        report.temporary += self.remove_all(temporary, options).await?;
        self.remove_all(self.stale_marks(&listing), options).await?;

        // Creating deletion markers may fail if the storage is full. Continue anyway: deleting pieces that are already
        // marked frees space for the next prune.
        let mut marked = Ok(());
        if !options.dry_run && !unmarked.is_empty() {
            let marks = stream::iter(unmarked).map(|file| self.mark(&file.entry.name));
            marked = marks.buffer_unordered(CONCURRENCY).try_collect().await;
            listing.marks = self.marks().await?;
        }

        let is_due = |file: &&PieceFile| match listing.marks.get(&file.entry.name) {
            Some(marks) => marks.iter().any(is_old),
            None => options.dry_run && options.grace.is_zero(),
        };
        let (mut due, waiting): (Vec<_>, Vec<_>) = unused.into_iter().partition(is_due);
        report.marked += waiting.len();

        if !options.dry_run && !due.is_empty() {
            // Reread the manifests: any save that did not see these deletion markers has written its manifest by now.
            let backups = self.backups().await?.into_iter().map(|(backup, _)| backup);
            let needed = Needed::by(&self.all_manifests(backups).await?);
            due.retain(|file| !needed.has(file));
        }

        report.removed.pieces +=
            self.remove_all(due.iter().map(|file| self.piece_path(&file.entry.name)), options).await?;
        let marks = due.iter().filter_map(|file| listing.marks.get(&file.entry.name)).flatten();
        self.remove_all(marks.map(|mark| self.mark_path(&mark.name)), options).await?;
        Ok(marked?)
    }

    /// Returns the paths of stale marker files: obsolete reservations of backup names, and deletion markers for pieces
    /// that no longer exist.
    fn stale_marks(&self, listing: &Listing) -> Vec<String> {
        let pieces: BTreeSet<_> = listing.pieces.values().flatten().map(|file| &file.entry.name).collect();
        let backups = || listing.backups.iter().map(|(backup, _)| backup);
        let is_stale = |target: &String, mark: &Entry| match Backup::parse(&self.path, target) {
            None => !pieces.contains(target),
            // The mark of a manifest's name is not considered stale based on its age alone, since a clock may be wrong.
            Some(named) => {
                let is_passed = backups().map(|backup| backup.revision).min() > Some(named.revision);
                backups().any(|backup| *backup == named) || is_passed && !self.storage.is_recent(mark, GRACE)
            }
        };

        let marks =
            listing.marks.iter().flat_map(|(target, marks)| marks.iter().map(move |mark| (target, mark)));
        marks
            .filter(|(target, mark)| is_stale(target, mark))
            .map(|(_, mark)| self.mark_path(&mark.name))
            .collect()
    }

    /// Removes files, unless this is a dry run. Returns the number of files.
    pub(super) async fn remove_all(
        &self,
        paths: impl IntoIterator<Item = String>,
        options: &PruneOptions,
    ) -> Result<usize, BackendError> {
        let paths: Vec<_> = paths.into_iter().collect();
        if !options.dry_run {
            let removed = stream::iter(&paths).map(|path| self.storage.remove(path));
            removed.buffer_unordered(CONCURRENCY).try_collect::<()>().await?;
        }
        Ok(paths.len())
    }
}

/// The pieces referenced by any backup, and the subset referenced by format-1 backups.
struct Needed {
    all: BTreeSet<PieceId>,
    without_checksum: BTreeSet<PieceId>,
}

impl Needed {
    fn by(backups: &BTreeMap<Backup, Decoded>) -> Needed {
        let mut needed = Needed { all: BTreeSet::new(), without_checksum: BTreeSet::new() };
        for decoded in backups.values() {
            let (ids, has_checksums) = match decoded {
                Ok(manifest) => (&manifest.pieces, manifest.has_checksums()),
                Err(ManifestError::Damaged(_, ids)) => (ids, false),
                Err(_) => continue,
            };
            needed.all.extend(ids);
            needed.without_checksum.extend(ids.iter().filter(|_| !has_checksums));
        }
        needed
    }

    fn has(&self, file: &PieceFile) -> bool {
        if file.checksum.is_some() { &self.all } else { &self.without_checksum }.contains(&file.id)
    }
}
