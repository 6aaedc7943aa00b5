//! Names the directory in which a cluster's backups are.
use bramble_retention::store_name;

/// A cluster whose backups share pieces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SavedCluster {
    /// The cluster's id.
    pub id: u64,
    /// The cluster's incarnation, or 0 if unknown. A restore changes the incarnation, so a restored cluster uses a new
    /// directory.
    pub incarnation: u64,
}

impl SavedCluster {
    /// Returns the name of the cluster's directory, with a slash at the end.
    pub(super) fn folder(self) -> String {
        format!("{}/", store_name(self.id, self.incarnation))
    }

    /// Returns how the directories of all stores with this cluster ID begin.
    pub(super) fn prefix(self) -> String {
        format!("bramble-{:016x}-", self.id)
    }
}
