//! Scheduling, creation, retention and checks of backups.
//!
//! ```text
//!  timetable ─► image_maker ─┬─► local:  .part ─► sync, verify ─► rename ─► prune     (--backup-dir)
//!                            └─► remote: pipe to `bramblectl backup worker`           (--backup-to)
//!  changes ─► pipe to the worker, between the remote backups            (--backup-changes-every)
//!  checks ─► the worker restores the newest backup of each target            (--backup-check-every)
//! ```
//! The rules:
//! - A backup file is renamed to its final name only after it has been synced and verified by reading it back.
//! - Only this cluster's backup files are ever removed, and only after a newer backup was created. None are
//!   removed after a rollback, until the operator accepts it.
//! - Backups have the lowest priority: a backup failure never stops other work. It delays only the start of a single
//!   member, by a few seconds: see `old_copy`.
//! - A destination may hang. So only the backup I/O thread and `bramblectl` touch it, and every wait for them has a limit.
mod abandoned;
pub(crate) mod blank;
mod bramblectl;
mod chain;
mod changes;
mod changes_status;
mod checks;
mod directory;
mod error;
mod folder_search;
mod image_maker;
mod key_tags;

pub(crate) mod local;
mod mount;
mod name;
mod newest_known;
mod old_copy;
mod own_file;
mod prune_rule;
pub(crate) mod remote;
mod results;
mod revision_times;
pub(crate) mod rollback;
pub(crate) mod shipper;
#[cfg(test)]
mod shipper_tests;
pub(crate) mod stand_in;
mod status;
mod timelines;
mod timetable;

pub(crate) use crate::config::BackupSettings;
pub(crate) use bramblectl::{BramblectlError, Workers, missing_bramblectl, run_job};
pub(crate) use checks::BackupChecks;
pub use directory::FolderError;
use directory::check;
pub(crate) use directory::check_unless_hung;
pub(crate) use error::BackupError;
pub(crate) use local::Backups;
pub use name::Name;
pub use own_file::BackupFileError;
pub(crate) use own_file::{restore_file, save_file};
pub(crate) use remote::RemoteBackups;
pub(crate) use revision_times::RevisionTimes;
pub(crate) use timelines::Timelines;
pub(crate) use timetable::LastSuccess;
