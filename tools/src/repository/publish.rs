//! Adds a manifest to a directory: finds the parent backup, and picks a name that no other writer uses.
use std::collections::BTreeMap;
use std::sync::Arc;

use bramble_machine::clock::SET_FROM_S;
use bramble_retention::{History, TIMELINES_MAX};

use super::backend::{BackendError, BackendErrorKind, Entry};
use super::backup::Descent;
use super::folder::{Listing, marks_among};
use super::manifest::Manifest;
use super::piece::IdKey;
use super::{Backup, ClusterFolder};
use crate::cli::report::Failure;

/// The number of recent backups to search for a parent backup when several timeline histories share the directory.
pub(super) const PARENTS_MAX: usize = 64;

impl ClusterFolder {
    /// Returns the newest readable backup that is an ancestor of the state with the given timeline history and
    /// revision.
    pub(super) async fn parent(
        &self,
        listing: &Listing,
        history: Option<&History>,
        revision: i64,
    ) -> Result<Option<(Backup, Arc<Manifest>)>, BackendError> {
        let listed =
            listing.backups.iter().filter(|(backup, entry)| backup.revision <= revision && entry.bytes > 0);
        let mut earlier: Vec<_> = listed.map(|(backup, _)| backup).collect();
        earlier.sort_by_key(|backup| std::cmp::Reverse(backup.rank()));

        let mut parent: Option<(Backup, Arc<Manifest>)> = None;
        for backup in earlier.into_iter().take(PARENTS_MAX) {
            if parent.as_ref().is_some_and(|(parent, _)| parent.revision > backup.revision) {
                break;
            }

            let Some(Ok(manifest)) = self.manifest_if_readable(backup).await? else { continue };
            let backup = backup.clone().described_by(Ok(&manifest));
            let is_own = history
                .zip(backup.history())
                .is_none_or(|(own, its)| own.includes(its.timeline(), backup.revision));
            if is_own && parent.as_ref().is_none_or(|(parent, _)| parent.rank() < backup.rank()) {
                parent = Some((backup, manifest));
            }
        }
        Ok(parent)
    }

    /// Returns whether any recent backup in the directory belongs to a different timeline history than `own`.
    ///
    /// # Errors
    /// The repository cannot be read.
    pub async fn is_shared_with(&self, own: &Backup) -> Result<bool, Failure> {
        let listed = self.known_backups().await?.into_iter().filter(|(_, entry)| entry.bytes > 0);
        let mut latest: Vec<_> = listed.map(|(backup, _)| backup).collect();
        latest.sort();
        let read = self.manifests(latest.split_off(latest.len().saturating_sub(PARENTS_MAX))).await?;
        Ok(read.iter().any(|(backup, _)| !own.continues(backup) && !backup.continues(own)))
    }

    /// Returns whether any backup in the directory is encrypted.
    pub(crate) async fn has_encrypted(&self) -> Result<bool, Failure> {
        let listed = self.backups().await?.into_iter().map(|(backup, _)| backup);
        Ok(self.manifests(listed).await?.iter().any(|(backup, _)| backup.is_encrypted()))
    }

    /// Returns the date for a backup whose image has this one; `None` if no clock is set.
    pub(super) fn date_of(&self, image_made_at_s: u64) -> Option<u64> {
        [image_made_at_s, self.storage.now_s()].into_iter().find(|at_s| *at_s >= SET_FROM_S)
    }

    /// Writes a manifest under a name that no other writer uses.
    pub(super) async fn publish(
        &self,
        manifest: &Manifest,
        revision: i64,
        key: &IdKey,
    ) -> Result<Backup, Failure> {
        let made_at_s = self.date_of(manifest.made_at_s).ok_or_else(|| {
            Failure::new(
                "the system clock is not set, and backups are identified by their time; set the clock first",
            )
        })?;

        let attempt = || async {
            let (backup, mark) = self.take_name(made_at_s, revision).await?;
            self.storage
                .create_verified(&backup.path(), &manifest.encode(backup.made_at_s, key).into())
                .await?;
            // The manifest now holds the name, so the mark is no longer needed. If its removal fails, a later prune
            // removes it.
            let _ = self.storage.remove(&mark).await;
            Ok(backup.described_by(Ok(manifest)))
        };
        Ok(self.storage.retried(attempt).await?)
    }

    /// Takes the first unused backup name with a timestamp at or after `made_at_s`, by writing a marker file. Returns
    /// the backup and the path of the marker file.
    async fn take_name(&self, made_at_s: u64, revision: i64) -> Result<(Backup, String), BackendError> {
        // If these listings are stale, the listings after the mark is written show the conflict.
        let marks = marks_among(self.storage.list_unless_known(&self.mark_path("")).await?);
        let taken = taken_names(marks, self.known_backups().await?);
        let others: Vec<Backup> = taken.iter().filter_map(|name| Backup::parse(&self.path, name)).collect();

        // An earlier save may have moved its name to the next second. If this backup had a higher revision and an
        // earlier date than that one, it would look like another history.
        let mut backup = Backup::new(&self.path, made_at_s, revision);
        while taken.contains(&backup.name())
            || others.iter().any(|other| other.revision < revision && other.made_at_s == backup.made_at_s + 1)
        {
            backup.made_at_s += 1;
        }

        let mark = self.storage.touch(&self.mark_path(&backup.name())).await?;
        // If two writers take the same name concurrently, at least one of them sees the other's mark.
        let names = taken_names(self.marks().await?, self.backups().await?);
        if names.iter().filter(|name| **name == backup.name()).count() != 1 {
            let why = "concurrent saves keep choosing the same backup name; save again";
            return Err(self.storage.error(&backup.path(), BackendErrorKind::Transient, why));
        }
        Ok((backup, mark))
    }
}

/// Returns each name once for every mark or manifest that has it.
fn taken_names(marks: BTreeMap<String, Vec<Entry>>, backups: Vec<(Backup, Entry)>) -> Vec<String> {
    let marked = marks.into_iter().flat_map(|(name, marks)| vec![name; marks.len()]);
    marked.chain(backups.into_iter().map(|(backup, _)| backup.name())).collect()
}

/// Returns the ancestry record of a new backup, based on its parent backup. `saved_at_s` is its date, if it is
/// known to be younger than the parent.
pub(super) fn descent(
    parent: Option<&Backup>,
    history: Option<History>,
    revision: i64,
    saved_at_s: Option<u64>,
) -> Descent {
    let mut sequence =
        parent.filter(|parent| parent.revision == revision).map_or(0, |parent| parent.rank().1) + 1;
    if let (None, Some(parent), Some(saved_at_s)) = (&history, parent, saved_at_s) {
        // The sequence number grows only if the dates go back, so that later dates can still reveal a store that was
        // rolled back.
        let not_before_s = parent.not_before_s() + u64::from(parent.made_at_s > saved_at_s);
        if not_before_s > saved_at_s {
            sequence = not_before_s;
        }
    }

    // A member records only its most recent timelines, so older ones are inherited from the parent backup.
    let history =
        history.map(|own| match parent.and_then(|parent| Some((parent.history()?, parent.revision))) {
            Some((before, revision)) => own.continuing(before, revision, TIMELINES_MAX),
            None => own,
        });
    Descent { sequence, history }
}
