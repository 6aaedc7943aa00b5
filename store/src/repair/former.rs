//! Finds out what a store that is about to be replaced knows about its cluster and its revisions.
use std::path::Path;

use super::Examination;
use crate::data_dir::peers::PeerNote;
use crate::data_dir::{DirectoryState, note};
use crate::disk::real::RealDisk;

/// Returns what is known about the cluster and the revisions of the store in `dir`, and of the stores before it. Reads
/// the whole store, so the directory must not be locked.
pub fn former_cluster(dir: &Path) -> PeerNote {
    let has_store = DirectoryState::inspect(&RealDisk, dir).is_ok_and(|state| state.has_store());
    let mut former = match has_store.then(|| Examination::of(dir)) {
        Some(Ok(examination)) => examination.former_cluster(),
        _ => PeerNote::after_replacement(&RealDisk, dir, None),
    };

    // A restored store that has never run stands for the incarnation that it replaces.
    if former.incarnation.agreed().is_none() {
        former.incarnation.id = note::replaced_incarnation(&RealDisk, dir).unwrap_or_default();
    }
    former
}

impl Examination {
    pub(super) fn former_cluster(&self) -> PeerNote {
        let membership = self.members_and_witness().ok().filter(|(members, _)| !members.peers.is_empty());
        let stored = membership.map(|(members, witness)| PeerNote::of(&members, witness, self.ids.member));
        // Damage may hide the newest membership.
        let noted = || PeerNote::read(&*self.disk, &self.dir, crate::data_dir::peers::PEERS);
        let known = if self.findings.damages.is_empty() {
            stored
        } else {
            stored.clone().filter(|stored| stored.witness.is_some()).or_else(noted).or(stored)
        };

        let mut former = PeerNote::after_replacement(&*self.disk, &self.dir, known);
        former.revision = former.revision.max(self.highest_revision());
        former
    }

    /// Returns an upper bound on the store's revision, as far as its files can be read.
    fn highest_revision(&self) -> i64 {
        let (applied, revision) = self.findings.engine.unwrap_or_default();
        let index = |id: Option<crate::types::LogId>| id.map_or(0, |id| id.index);
        // Each entry creates at most one revision.
        revision.saturating_add_unsigned(index(self.newest()).saturating_sub(index(applied)))
    }
}
