//! Rule 5: `--force-new-cluster` acts once.
use std::time::Duration;

use bramble_store::data_dir::DirectoryState;

use super::facts::{PeerAnswer, PeerPhase, Situation};

/// A flag that was used already acts again after the other voters have been silent for this long. That is longer than
/// boards take to boot after a power cut.
pub(super) const FORCE_AGAIN_AFTER: Duration = Duration::from_secs(120);

impl Situation {
    /// Returns whether `--force-new-cluster` acts if the member serves.
    pub fn forces(&self) -> bool {
        self.is_forced && (!self.has_spent_flag() || self.silent_for >= FORCE_AGAIN_AFTER)
    }

    /// Returns whether `--force-new-cluster` was left in the settings.
    pub fn has_spent_flag(&self) -> bool {
        self.is_forced && self.was_forced && self.state != DirectoryState::Restored
    }

    /// Returns whether the time in [`Situation::silent_for`] is running.
    pub fn awaits_voters(&self) -> bool {
        let is_voter = |peer: &PeerAnswer| {
            (peer.voters > 0 || peer.phase == PeerPhase::Serving)
                && peer.is_at(self.cluster.others.iter().flatten())
        };
        let has_other_voters = self.cluster.voters != 1 && !self.cluster.others.is_empty();
        let hears_voter = self.hears_witness || self.peers.iter().any(is_voter);
        self.has_spent_flag() && has_other_voters && !hears_voter && self.yielded.is_none()
    }

    /// Returns whether the flag makes a new store out of a member of a larger cluster.
    pub(super) fn leaves_its_cluster(&self) -> bool {
        let is_known_to_be_alone = self.cluster.others.is_empty() && self.incarnation.agreed().is_some();
        self.forces() && self.state.has_run() && !is_known_to_be_alone
    }
}
