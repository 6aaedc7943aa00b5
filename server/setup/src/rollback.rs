//! The record of a store that was found to be older than its own backup, as after a start from an old copy of a card.
//!
//! The store's revision passes the backup's sooner or later, but the lost writes do not come back. So the record stays
//! until the store is replaced, or the operator accepts the rollback.
use std::path::Path;

use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::{DataDirError, note};
use bramble_core::disk::Disk;
use serde::{Deserialize, Serialize};

use crate::operator::{Operator, StoreChoice};
use crate::printed;

/// The content of `ROLLBACK`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RollbackRecord {
    /// The incarnation of the store. The record is void for any other.
    pub incarnation: u64,
    /// The store's revision when the rollback was found.
    pub own_revision: i64,
    /// The revision of the newest backup then.
    pub backup_revision: i64,
    /// A Unix time between the backups that the rollback has undone and those that follow it.
    pub found_at_s: u64,
    /// The arguments of `snapshot restore` that select it, quoted for a shell.
    pub source: String,
    /// Whether the operator has run `bramblectl keep`.
    pub is_accepted: bool,
    /// Whether the rollback was found before any client had written, so that a restore loses nothing.
    pub blocks_start: bool,
}

impl RollbackRecord {
    /// Reads the record, whichever store it is of.
    ///
    /// # Errors
    /// The file is unusable.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<RollbackRecord>, DataDirError> {
        Marker::Rollback.read_as(disk, dir, |text| serde_json::from_str(text).ok())
    }

    /// Returns whether the member must not serve.
    pub fn makes_member_wait(&self) -> bool {
        self.blocks_start && !self.is_accepted
    }

    /// Returns the command that restores the backup into `dir`.
    pub fn restore_command(&self, dir: &Path) -> String {
        printed::command(&format!("snapshot restore {}", self.source), dir)
    }

    fn restore_step(&self, operator: Operator, dir: &Path) -> String {
        if operator == Operator::Program && !self.source.contains("://") {
            return format!("move the data directory away, and call `Node::restore` with {}", self.source);
        }
        format!("run `{}`", self.restore_command(dir))
    }

    /// Says why the member in `dir` waits, and what ends the wait.
    pub(crate) fn reason_to_wait(&self, operator: Operator, dir: &Path) -> String {
        format!(
            "this store is older than its own backup, as after a start from an old copy of a card: it is at revision {}, \
             and the backup has revision {}. To get the later writes back, {}. To serve this store without them, {}",
            self.own_revision,
            self.backup_revision,
            self.restore_step(operator, dir),
            operator.choose(StoreChoice::Keep, dir)
        )
    }

    /// Replaces the record.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&self, disk: &dyn Disk, dir: &Path) -> Result<(), DataDirError> {
        note::write(disk, dir, note::ROLLBACK, &(serde_json::to_string(self).unwrap_or_default() + "\n"))
    }

    /// Accepts the rollback in `dir`. Returns whether there was one to accept.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn accept(disk: &dyn Disk, dir: &Path) -> Result<bool, DataDirError> {
        match RollbackRecord::read(disk, dir)? {
            Some(open) if !open.is_accepted => {
                RollbackRecord { is_accepted: true, ..open }.write(disk, dir).map(|()| true)
            }
            _ => Ok(false),
        }
    }
}
