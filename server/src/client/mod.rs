//! The in-process client: etcd's API with the same semantics as over gRPC, expressed in the store's types. The gRPC
//! services only convert messages and call this client, so the embedded and network APIs cannot diverge.
mod base;
mod certificates;
mod elections;
mod handle;
pub(crate) mod health;
mod invitations;
mod kv;
mod lease_guard;
mod leases;
mod lock_guard;
mod lock_queue;
mod locks;
mod maintenance;
mod members;
mod open_guards;
mod range_stream;
mod read_ahead;
mod scan;
mod scrape;
mod services;
mod snapshots;
mod status;
mod streams;
mod updates;
mod users;

pub use crate::cluster::membership::witness::WitnessChange;
pub use crate::cluster::membership::witness_rules::WitnessChangeError;
pub use crate::replica::answers::{
    Answer, Caller, Consistency, Granted, HashKv, Header, Identity, Member, Myself, Remaining, Status,
    WatchCreate, WatchResponse,
};
pub(crate) use crate::watch::Piece;
pub use crate::watch::{WatchRequests, WatchResponses, WatchStream};
pub use base::Client;
pub(crate) use certificates::{Issued, Revocations, SharedRecords, Unconfirmed};
pub use elections::LeaderKey;
pub use handle::{Handle, KeyList};
pub use lease_guard::LeaseGuard;
pub use lock_guard::{LeaderGuard, LockGuard};
pub use lock_queue::ContestError;
pub use maintenance::Alarm;
pub(crate) use open_guards::OpenGuards;
pub(crate) use range_stream::EncodedChunk;
pub use range_stream::{RangeChunk, RangeEndOfStream, RangeStream};
pub use scan::ScanStream;
pub(crate) use scrape::export_at_each_scrape;
pub(crate) use services::{BackupJobs, Services};
pub use snapshots::{Blob, SnapshotStream};
pub use streams::{Changes, Observed, RevisionEvents, Revisions};
pub use updates::{Update, Updates};
pub use users::NewPassword;
