//! Incremental backups at a URL. Each backup is split into pieces. The backups of one cluster share unchanged pieces, so
//! each backup uploads only new data. `tools/docs/repository.md` describes the protocol and why it is safe.
//!
//! ```text
//!   image ─► pieces ─► new ones: compressed, encrypted ─► URL/bramble-CLUSTER-…/pieces/ID-NONCE-BYTES-MD5
//!                                                         URL/bramble-CLUSTER-…/WHEN-REVISION.json   written last
//!   changes ─► encrypted, signed ───────────────────────► URL/bramble-CLUSTER-…/changes/WHEN-REVISION.…
//!   URL ─► the selected backup ─► its pieces and changes ─► an image ─► restore, verify, export …
//! ```
//! Layers, from the bottom up: [`backend`] makes single requests, `storage` retries and verifies them, `folder` manages
//! the files of a cluster, and `upload`, `prune`, `sweep` and `download` implement the operations. `lineage` determines
//! the ancestry of backups, `timeline` which state a command means, and `reader` reads its sources.
mod attachments;
#[cfg_attr(not(feature = "remote"), allow(dead_code))]
pub(crate) mod backend;
mod backup;
mod chain_end;
mod change_files;
mod change_retention;
mod copies;
mod credentials;
mod cut;
mod dated_name;
mod download;
#[cfg(feature = "remote")]
mod encryption;
pub(crate) mod etcd_members;
pub(crate) mod etcd_restart;
mod file_key;
mod folder;
mod inventory;
mod lineage;
mod list;
mod local_image;
pub(crate) mod login;
mod loss;
mod manifest;
mod newer;
mod newest_secrets;
#[cfg(not(feature = "remote"))]
mod no_encryption;
mod no_state;
mod origin;
#[cfg(feature = "remote")]
mod passphrase;
#[cfg(feature = "remote")]
mod passphrase_input;
mod piece;
mod plaintext;
pub(crate) mod probe;
mod prune;
mod publish;
mod reader;
mod remains;
mod restored;
mod salvage;
mod sample;
mod saved_cluster;
mod saved_settings;
mod series;
pub(crate) mod shipping;
mod single_files;
pub(crate) mod storage;
mod succession;
mod successors;
mod sweep;
mod timeline;
mod trusted_choice;
mod upload;

#[cfg(not(feature = "remote"))]
use {no_encryption as encryption, no_encryption as passphrase};

pub(crate) use crate::files::arguments::url;
pub(crate) use attachments::Precedence;
pub use backup::Backup;
pub(crate) use chain_end::ChainEnd;
pub(crate) use cut::StreamedImage;
pub use download::Tolerance;
pub use encryption::{Identities, Recipients};
pub use folder::ClusterFolder;
pub use list::BackupList;
pub(crate) use local_image::{LocalImage, Protection, StateKind};
pub(crate) use manifest::Attachment;
pub(crate) use no_state::StateError;
pub(crate) use origin::ImageOrigin;
pub(crate) use passphrase::former_at;
pub(crate) use prune::{GRACE, Pruned};
pub use prune::{PruneOptions, PruneReport};
pub use reader::TimelineReader;
pub(crate) use restored::InheritedHistory;
pub use saved_cluster::SavedCluster;
pub(crate) use saved_settings::{SavedPing, SavedSettings};
pub(crate) use series::BackupSeries;
pub(crate) use single_files::as_url;
pub use storage::Storage;
pub(crate) use storage::Verification;
pub(crate) use succession::{ClaimOutcome, Succession};
pub(crate) use timeline::Position;
pub use timeline::{Choice, Timeline};
pub(crate) use trusted_choice::{TrustFlags, TrustedChoice};
pub use upload::SaveOptions;
pub(crate) use upload::{SaveReport, Saved};

const IDENTITY_VARIABLE: &str = bramble_setup::shared::names::IDENTITY;

/// The number of requests run concurrently to hide latency.
const CONCURRENCY: usize = 4;

/// Returns the error message for a feature that this build does not support.
#[cfg(not(feature = "remote"))]
fn without_remote(what: &str) -> String {
    format!("this bramblectl was built without the feature `remote`, which {what} need; use a default build")
}

#[cfg(all(test, feature = "remote"))]
mod bucket_tests;
#[cfg(all(test, feature = "remote"))]
mod history_tests;
#[cfg(all(test, feature = "remote"))]
mod tests;
