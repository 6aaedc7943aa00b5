//! What Bramble's tests and load generators reach inside `bramblectl`.
pub use crate::client::Connection;
pub use crate::commands::command_line::with_etcdctl_flags;
pub use crate::commands::program::CommandLine;
pub use crate::commands::status::backups::Backups;
pub use crate::commands::status::cluster::cluster_text;
pub use crate::commands::status::wear::Wear;
pub use crate::commands::status::{Status, StatusDetail};
pub use crate::context::Context;

/// Returns a stored Kubernetes object as the API server would show it.
pub fn object_json(value: &[u8]) -> Option<serde_json::Value> {
    Some(crate::commands::undo::kubernetes::ApiObject::of(value)?.json)
}

/// Backups at a URL.
pub mod repository {
    pub use crate::repository::backend::{Backend, BackendError, BackendErrorKind, Entry};
    pub use crate::repository::shipping::ship;
    pub use crate::repository::storage::ClockAndRandom;
    pub use crate::repository::{
        Backup, BackupList, Choice, ClusterFolder, Identities, PruneOptions, PruneReport, Recipients,
        SaveOptions, SavedCluster, Storage, Timeline, TimelineReader, Tolerance,
    };
}
