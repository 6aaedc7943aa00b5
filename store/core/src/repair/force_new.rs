//! Lets a member form a new single-member cluster after a majority of the voters has been permanently lost.
//!
//! All entries in the member's log are treated as committed. The longest surviving log contains every committed entry,
//! but it is no longer possible to determine which of its entries were committed. If several members survive, the
//! member with the newest entry must therefore form the new cluster, and the other survivors join it as new members.
//!
//! As in a repair, the new state is built next to the old state, which is kept.
use super::{Examination, Recovery, RepairError, RepairSource, Repaired};
use crate::codec::STATE_VERSION;
use crate::command::Payload;
use crate::data_dir::peers::PeerNote;
use crate::members::{self, Members, Peer, Witness};
use crate::shell;
use crate::types::LogId;

/// What a recovery leaves unchanged.
#[derive(Clone, Copy, Debug, Default)]
pub struct RecoveryOptions {
    /// Keeps revisions and history even if writes may have been lost.
    pub keep_revisions: bool,
    /// Leaves the witness to the old cluster.
    pub keep_witness: bool,
}

impl Examination {
    /// Returns the member's newest entry, applied or not. To compare members, compare their [`LogId`]s, which are
    /// ordered by term first.
    pub fn newest(&self) -> Option<LogId> {
        self.log.highest().max(self.findings.engine.and_then(|(applied, _)| applied))
    }

    /// Returns the newest membership known to this member; empty if there is none.
    ///
    /// # Errors
    /// [`RepairError`] if the membership cannot be read.
    pub fn members(&self) -> Result<Members, RepairError> {
        self.members_and_witness().map(|(members, _)| members)
    }

    /// Returns the newest membership known to this member, and its witness.
    ///
    /// # Errors
    /// [`RepairError`] if the membership cannot be read.
    pub fn members_and_witness(&self) -> Result<(Members, Option<Witness>), RepairError> {
        let mut newest = self.membership.clone();
        let (mut next, end) = self.findings.replay.clone().map_or((1, 0), |range| range.into_inner());
        while next <= end {
            let entries = self.log.entries_from(next)?;
            next = entries.last().map_or(end, |entry| entry.id.index) + 1;
            for entry in entries {
                if let Payload::Membership(members) = entry.payload {
                    newest = Some(members);
                }
            }
        }

        let read = newest
            .map_or_else(|| Ok((Members::default(), None)), |members| members::decode_with_witness(&members));
        read.map_err(|what| unfit(format!("{what}; a newer version may have written it")))
    }

    /// Returns the id of the member.
    pub fn member(&self) -> u64 {
        self.ids.member
    }

    /// Applies all log entries and makes this member the sole member of the cluster. The old files are kept.
    ///
    /// # Errors
    /// [`RepairError`]. Either the directory is unchanged, or the next repair completes the operation.
    pub fn recover(mut self, options: RecoveryOptions) -> Result<Repaired, RepairError> {
        let dir = self.dir.display().to_string();
        if !self.findings.damages.is_empty() {
            let repair = shell::command("bramblectl repair --data-dir {}", &[&self.dir]);
            return Err(unfit(format!("its data is damaged; `{repair}` shows what a repair would lose")));
        }

        let mut members = self.members()?;
        let incarnation = members.recovered(self.chance());
        let others_had_quorum = members
            .voters
            .iter()
            .any(|voters| 2 * voters.iter().filter(|id| **id != self.ids.member).count() > voters.len());
        let Some(own) = members.peers.remove(&self.ids.member) else {
            return Err(unfit(format!("{dir} has no record of a cluster with this member")));
        };

        // Use the current instance id. The recorded id may date from before the member lost its data, and would then
        // prevent the member from voting for itself.
        let instance = self.ids.instance;
        let own = Peer { joining: false, instance, version: STATE_VERSION, incarnation, ..own };
        let alone = Members::sole(self.ids.member, own);

        let mut former = self.former_cluster()?;
        former.witness.take_if(|_| options.keep_witness);
        let recovery = Recovery {
            membership: members::encode(&alone),
            raises_revision: others_had_quorum && !options.keep_revisions,
            current: PeerNote { clients: former.clients, ..PeerNote::of(&alone, None, self.ids.member) },
            former,
        };
        self.findings.source = RepairSource::Engine;
        self.rebuild(Some(&recovery))
    }
}

impl Examination {
    /// Returns a number that differs between recoveries, derived from the instance id and the newest entry.
    fn chance(&self) -> u64 {
        let newest = self.newest().unwrap_or(LogId { term: 0, index: 0 });
        let mixed = [self.ids.instance, newest.term, newest.index];
        mixed.into_iter().fold(0, |hash: u64, part| {
            let mixed = (hash ^ part).wrapping_add(0x9e37_79b9_7f4a_7c15).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            mixed ^ mixed >> 29
        })
    }
}

fn unfit(why: String) -> RepairError {
    RepairError::NotAlone { why }
}
