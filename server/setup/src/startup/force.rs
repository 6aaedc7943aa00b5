//! Rule 5: `--force-new-cluster` acts once.
use bramble_core::data_dir::DirectoryState;

use super::facts::Situation;

impl Situation {
    /// Returns whether `--force-new-cluster` acts if the member serves.
    pub fn forces(&self) -> bool {
        self.is_forced && !self.has_spent_flag()
    }

    /// Returns whether `--force-new-cluster` has acted already, and was left in the settings. It does not act again even if
    /// the other voters are silent, because they may only be switched off, and have newer data.
    pub fn has_spent_flag(&self) -> bool {
        self.is_forced && self.was_forced && self.state != DirectoryState::Restored
    }

    /// Returns whether the flag makes a new store out of a member of a larger cluster.
    pub(super) fn leaves_its_cluster(&self) -> bool {
        let is_known_to_be_alone = self.cluster.others.is_empty() && self.incarnation.agreed().is_some();
        self.forces() && self.state.has_run() && !is_known_to_be_alone
    }
}
