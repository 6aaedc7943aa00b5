//! Removes the backups that fall outside the retention policy.
use std::collections::BTreeSet;
use std::time::Duration;

use bramble_retention::{Retention, store_digits};
use bramble_setup::backups::backup_url::BackupUrl;

use super::change_retention::StoredChanges;
use super::folder::{Listing, Requirement};
use super::manifest::ManifestError;
use super::{Backup, ClusterFolder, Verification, lineage};
use crate::cli::report::Failure;

/// The default grace period between marking a piece for deletion and deleting it. Saves are safe without this delay. It
/// allows a running restore of a removed backup to finish, and protects format 1 writers, which ignore deletion
/// markers.
pub(crate) const GRACE: Duration = Duration::from_secs(24 * 3600);

/// What was removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pruned {
    /// Number of backups.
    pub backups: usize,
    /// Number of pieces.
    pub pieces: usize,
}

/// The work completed by a prune, even if the prune later failed.
#[derive(Clone, Debug, Default)]
pub struct PruneReport {
    /// What was removed.
    pub removed: Pruned,
    /// Number of unreferenced pieces left for a later prune to delete.
    pub marked: usize,
    /// Number of temporary files that were removed.
    pub temporary: usize,
    /// Reasons why expired backups were not removed.
    pub warnings: Vec<String>,
}

/// How to prune.
#[derive(Clone, Debug)]
pub struct PruneOptions {
    /// The retention policy, applied separately to each timeline history.
    pub retention: Retention,
    /// Reports what would be removed, without removing anything.
    pub dry_run: bool,
    /// See `GRACE`.
    pub grace: Duration,
    /// If set, only ancestors of this backup are removed.
    pub before: Option<Backup>,
    /// No backup that was made until this Unix time is removed.
    pub kept_until_s: u64,
}

impl PruneOptions {
    /// Returns options that prune the backups of all timeline histories.
    pub fn new(retention: Retention) -> PruneOptions {
        PruneOptions { retention, dry_run: false, grace: GRACE, before: None, kept_until_s: 0 }
    }
}

impl ClusterFolder {
    /// Applies the retention policy to each timeline history, and deletes unreferenced data. A backup is removed only
    /// after a newer backup of the same history has been verified. Records the results in `report`.
    ///
    /// # Errors
    /// The repository cannot be read, files cannot be removed from it, or the newest backup of a history is damaged.
    pub async fn prune(&self, options: &PruneOptions, report: &mut PruneReport) -> Result<(), Failure> {
        let listing = self.list().await?;
        let mut read = self.all_manifests(listing.backups.iter().map(|(backup, _)| backup.clone())).await?;
        let backups: Vec<_> = read.keys().cloned().collect();
        let is_complete =
            |backup: &Backup| read[backup].as_ref().is_ok_and(|manifest| listing.is_complete(manifest));
        let is_empty = |backup: &Backup| matches!(read[backup], Err(ManifestError::Empty));
        let tips = lineage::tips(&backups);
        let newest: Vec<_> = match (&options.before, BackupUrl(self.storage.full_url()).history()) {
            (Some(saved), _) => backups.iter().filter(|backup| backup.path() == saved.path()).collect(),
            (None, Some(name)) => lineage::tip_named(&backups, name).into_iter().collect(),
            (None, None) => tips.clone(),
        };

        let keep = |tip: &&Backup| kept(&lineage::ancestors(&backups, tip), &options.retention, is_complete);
        let mut keep: BTreeSet<_> =
            tips.iter().chain(&newest).flat_map(keep).filter(|backup| !is_empty(backup)).collect();

        // The last day's changes need their backups, whatever the rules say.
        let changes =
            if listing.has_changes { StoredChanges::list(self).await? } else { StoredChanges::default() };
        let history_of = |tip: &&Backup| lineage::ancestors(&backups, tip);
        let with_changes: BTreeSet<_> =
            tips.iter().chain(&newest).flat_map(|tip| changes.kept(&history_of(tip))).collect();
        let without_changes =
            newest.iter().flat_map(history_of).filter(|backup| !with_changes.contains(backup));
        let expired_changes: BTreeSet<_> = without_changes.map(Backup::stem).collect();
        keep.extend(&with_changes);
        keep.extend(
            backups.iter().filter(|backup| backup.made_at_s <= options.kept_until_s && !is_empty(backup)),
        );

        let mut expired = BTreeSet::new();
        let mut refusal = Ok(());

        for tip in newest {
            let mut older: Vec<_> = lineage::ancestors(&backups, tip)
                .into_iter()
                .filter(|backup| !keep.contains(backup))
                .collect();

            // Images from any cluster may share this directory, so the prune that follows a save keeps backups that
            // record no timeline history.
            if options.before.is_some()
                && tip.history().is_some()
                && tip.cluster().ends_with(&store_digits(0))
            {
                older.retain(|backup| backup.history().is_some() || is_empty(backup));
            }

            let is_opaque =
                read[tip].as_ref().is_ok_and(|manifest| manifest.encrypted && !manifest.has_checksums());
            if is_opaque && !older.is_empty() && self.storage.verification != Verification::Size {
                report.warnings.push(format!(
                    "{}/{} is encrypted and has no checksums, so it cannot be verified without its key, \
                     and no older backup was removed; save again, or run `backup check` on it and prune \
                     with --verify size",
                    self.storage.url(),
                    tip.path()
                ));
            } else if !older.is_empty() || !is_complete(tip) {
                match self.verify(&listing, tip).await {
                    Ok(()) => expired.extend(older),
                    Err(failure) => refusal = Err(failure),
                }
            }
        }

        if refusal.is_ok() && !options.dry_run {
            changes.remove(self, &expired_changes, options.grace).await?;
        }

        // Remove manifests before pieces: a manifest without its pieces would be listed as a valid backup.
        for backup in expired {
            self.remove_all([backup.path()], options).await?;
            read.remove(backup);
            report.removed.backups += 1;
        }
        self.sweep(listing, &read, options, report).await?;
        refusal
    }

    /// Checks that a backup can be restored, and that no other prune is about to delete one of its pieces.
    async fn verify(&self, listing: &Listing, backup: &Backup) -> Result<(), Failure> {
        let manifest = self.required_manifest(backup).await?;
        let key = manifest.plain_key();
        let need = Requirement::of(&manifest, key.as_ref());
        let Some(id) = self.missing_pieces(listing, &manifest.pieces, need).await?.pop() else {
            return Ok(());
        };
        let why = match self.first_intact(listing.files(id, need), need).await? {
            Some(_) => "another prune has marked one of its pieces".to_owned(),
            None => self.missing_piece_error(listing, id, need).text,
        };

        Err(Failure::new(format!(
            "the backup of {} is not intact, so no older backup was removed: {why}; save again",
            backup.made_at()
        )))
    }
}

/// Returns the backups to keep, given the backups of one timeline history, newest first. An incomplete backup never
/// displaces another backup. It is still kept for as long as a complete one would be, because a later save may upload
/// its missing pieces.
fn kept<'a>(
    history: &[&'a Backup],
    retention: &Retention,
    is_complete: impl Fn(&Backup) -> bool,
) -> Vec<&'a Backup> {
    let among = |backups: Vec<&'a Backup>| {
        let places =
            retention.kept_across_losses(&backups, |backup| backup.revision, |backup| backup.made_at_s);
        places.into_iter().map(move |place| backups[place])
    };
    let (complete, incomplete): (BTreeSet<_>, BTreeSet<_>) =
        history.iter().copied().partition(|backup| is_complete(backup));
    let with = |one: Option<&Backup>| {
        history.iter().copied().filter(|backup| complete.contains(backup) || one == Some(backup)).collect()
    };
    let incomplete = incomplete.into_iter().filter(|one| among(with(Some(one))).any(|kept| kept == *one));
    among(with(None)).chain(incomplete).collect()
}
