//! Records which backups a restored data directory supersedes, so that a later restore from the same URL is
//! unambiguous.
use std::path::Path;

use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::note;
use bramble_core::disk::real::RealDisk;
use bramble_core::snapshot::etcd::BackupIdentity;
use bramble_retention::History;

use super::SavedCluster;

/// The initial backup history file of a restored data directory.
pub(crate) struct InheritedHistory(String);

impl InheritedHistory {
    /// Combines the backup history of the store in `dir`, the entries in `replaced`, and the history of the image's
    /// cluster up to the image's revision.
    pub(crate) fn of(dir: &Path, backup: &BackupIdentity, replaced: &[(String, i64)]) -> InheritedHistory {
        let folder = |incarnation| SavedCluster { id: backup.label.cluster, incarnation }.folder();
        let origin =
            backup.incarnation.map(|id| (folder(id).trim_end_matches('/').to_owned(), backup.revision));
        let before = Marker::History.text(&RealDisk, dir);
        let entries = replaced
            .iter()
            .chain(&origin)
            .filter_map(|(name, last)| Some((name.parse::<History>().ok()?, *last)));
        InheritedHistory(entries.fold(before, |noted, (timeline, last)| timeline.noted(last, &noted).1))
    }

    /// Also supersedes the changes that the replaced store has shipped since its last backup, up to its `revision`.
    pub(crate) fn with_changes_up_to(self, dir: &Path, revision: i64) -> InheritedHistory {
        let before = Marker::History.text(&RealDisk, dir);
        let Some((replaced, last)) = History::from_note(&before) else { return self };
        InheritedHistory(replaced.noted(revision.max(last), &self.0).1)
    }

    /// Writes the backup history file. The restore is valid without it, but the next restore from the same URL would be
    /// ambiguous between two clusters.
    pub(crate) fn write(&self, dir: &Path) {
        if !self.0.is_empty()
            && let Err(error) = note::write(&RealDisk, dir, note::HISTORY, &self.0)
        {
            eprintln!("Warning: {error}");
        }
    }
}
