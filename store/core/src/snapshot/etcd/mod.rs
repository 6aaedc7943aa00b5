//! Exports a state as an etcd database ([`EtcdExport`]), and imports an etcd database as a state ([`import()`]).
//!
//! | bucket | key | value |
//! |---|---|---|
//! | `key` | main │ `_` │ sub │ `t` for a tombstone | the record; empty: a revision without a change |
//! | `lease` | id (8) | Lease |
//! | `auth` | `authEnabled`, `authRevision` | 0 or 1; 8 bytes |
//! | `authUsers`, `authRoles` | name | User, Role |
//! | `meta` | `finishedCompactRev`, `scheduledCompactRev` | the compaction revision, as a key of `key` |
//! | | `consistent_index`, `term` | 8 bytes: position in etcd's own log |
//! | | `storageVersion` | text: the version of the schema, since etcd 3.6 |
//! | `bramble` | | which store has saved the file: see [`BackupIdentity`] |
//! | `alarm`, `cluster`, `members`, `members_removed` | | specific to one cluster: left out in both directions |
//!
//! Records, leases, users and roles have the same encoding in Bramble, so they are copied unchanged, and HashKV returns
//! the same value. A snapshot is the database followed by its SHA-256 checksum (32 bytes). The database size is a
//! multiple of 512, so the file size distinguishes a snapshot from a plain database.
/// Importing into a data directory requires the RocksDB engine.
#[cfg(feature = "rocks")]
mod directory;
mod export;
mod identity;
pub(in crate::snapshot) mod import;
pub(in crate::snapshot) mod records;
mod revisions;
mod status;
pub(in crate::snapshot) mod tables;
mod trailer;

#[cfg(feature = "rocks")]
pub use directory::{DirectoryError, ImportOptions, build_from_file, check_snapshot};
pub use export::EtcdExport;
pub use identity::BackupIdentity;
pub use import::{Given, ImportError, Imported, LeftOut, import};
pub use revisions::revisions_in;
pub use status::EtcdStatus;
pub use trailer::{TrailerError, check_trailer, has_trailer};

const ALARM: &str = "alarm";
const AUTH: &str = "auth";
const ROLES: &str = "authRoles";
const USERS: &str = "authUsers";
const IDENTITY: &str = "bramble";
const CLUSTER: &str = "cluster";
const KEY: &str = "key";
const LEASE: &str = "lease";
const MEMBERS: &str = "members";
const MEMBERS_REMOVED: &str = "members_removed";
const META: &str = "meta";

const AUTH_ENABLED: &[u8] = b"authEnabled";
const AUTH_REVISION: &[u8] = b"authRevision";
const CLUSTER_VERSION: &[u8] = b"clusterVersion";
const CONSISTENT_INDEX: &[u8] = b"consistent_index";
const FINISHED_COMPACTION: &[u8] = b"finishedCompactRev";
const SCHEDULED_COMPACTION: &[u8] = b"scheduledCompactRev";
const STORAGE_VERSION: &[u8] = b"storageVersion";
const TERM: &[u8] = b"term";
