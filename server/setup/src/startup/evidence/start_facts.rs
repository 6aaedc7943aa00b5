//! The steps that complete a [`Situation`]: first the settings, then the founders, then the peers' answers, and last
//! what the open store tells. The member gathers these values, and assigns to no field of its situation itself.
use bramble_core::data_dir::DirectoryState;
use bramble_core::data_dir::peers::PeerNote;

use crate::startup::facts::ClientWrites;
use crate::startup::{
    IfBlank, Lineage, PeerAnswer, Situation, StartVerdict, StoreSummary, TokenState, decide,
};

/// What a member's settings mean for its start.
#[derive(Clone, Debug, Default)]
pub struct StartSettings {
    /// Whether `--force-new-cluster` is set.
    pub is_forced: bool,
    /// The peer URLs that it advertises.
    pub own_urls: Vec<String>,
    /// The peer URLs of the other machines in `--initial-cluster`.
    pub configured: Vec<Vec<String>>,
    /// The machines that it is told to join.
    pub joins: Vec<Vec<String>>,
    /// What the store's IDs say about its cluster, for a directory without `PEERS`.
    pub cluster_by_ids: Option<PeerNote>,
    /// `--if-blank`.
    pub if_blank: IfBlank,
    /// Its means to ask other machines.
    pub transport: PeerAccess,
}

/// How a member is connected to other machines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PeerAccess {
    /// It has a peer listener.
    #[default]
    Listens,
    /// It can ask others, but they cannot reach it.
    DialsOnly,
    /// The same, because the program that embeds it has given it no peer address. That is the program's choice, and not a
    /// forgotten flag.
    EmbeddedAlone,
    /// It has an embedder's transport, on which a starting member asks nobody.
    Custom,
}

/// What the other machines have said in one round.
#[derive(Clone, Debug, Default)]
pub struct PeerAnswers {
    /// See [`Situation::peers`].
    pub verified: Vec<PeerAnswer>,
    /// See [`Situation::unverified`].
    pub unverified: Vec<PeerAnswer>,
    /// The peer URLs of the replaced cluster's machines that accept connections, and do not answer.
    pub unasked: Vec<Vec<String>>,
    /// See [`Situation::token`].
    pub token: TokenState,
}

impl StartSettings {
    /// Adds the settings to what the directory tells.
    pub fn add_to(&self, situation: &mut Situation) {
        situation.is_forced = self.is_forced;
        situation.own_urls.clone_from(&self.own_urls);
        situation.has_cofounders = !self.configured.is_empty();
        situation.if_blank = self.if_blank;
        situation.transport = self.transport;

        if let Some(cluster) = &self.cluster_by_ids
            && situation.cluster == PeerNote::default()
        {
            situation.cluster = cluster.clone();
        }

        // A member that cannot ask its peers cannot wait for their answers either.
        if self.transport != PeerAccess::Custom {
            situation.joins.clone_from(&self.joins);
        }
    }

    /// Adds the machines with which a store that has never run would found its cluster, and returns them. `of_etcd` are
    /// the other members of the etcd cluster that it was imported from.
    pub fn add_cofounders(
        &self,
        situation: &mut Situation,
        of_etcd: Option<Vec<Vec<String>>>,
    ) -> Vec<Vec<String>> {
        let cofounders = match of_etcd {
            _ if situation.state.has_run() => Vec::new(),
            Some(members) if situation.forces() => {
                situation.former.add_machines(members);
                Vec::new()
            }
            Some(members) => members,
            None => self.configured.clone(),
        };
        situation.cluster.add_machines(cofounders.clone());
        cofounders
    }

    /// Returns the machines to ask, as [`PeerNote::others`].
    pub fn machines_to_ask(&self, situation: &Situation) -> PeerNote {
        let mut known = situation.cluster.clone();
        known.own_urls.clone_from(&self.own_urls);
        known.add_machines(situation.former.others.clone());
        known.add_machines(self.configured.clone());
        known.add_machines(situation.yielded.iter().flat_map(|record| record.voters.clone()));
        known
    }
}

impl PeerAnswers {
    /// Replaces the answers of the round before.
    pub fn add_to(self, situation: &mut Situation) {
        situation.peers = self.verified;
        situation.unverified = self.unverified;
        situation.unasked = self.unasked;
        situation.token = self.token;
    }
}

/// Adds the hash by which other machines recognize the backup of a restored store.
pub fn add_restored_backup(situation: &mut Situation, hash: u32) {
    debug_assert!(situation.state == DirectoryState::Restored);
    situation.backup = Some(hash);
}

/// Adds what the backup destinations of a member without a store hold, or why one does not answer.
pub fn add_backups(situation: &mut Situation, found: Result<Vec<Lineage>, String>) {
    debug_assert!(!situation.state.has_store());
    situation.backups = Some(found);
}

/// Adds that the service has lost its set-up. The member exits for this reason, so call it only after the member has looked
/// for its backups and has waited for its former cluster to call. Either may bring its data back.
pub fn add_lost_set_up(situation: &mut Situation) {
    situation.surroundings.has_lost_set_up = true;
}

/// Adds the size and age of the store, and whether clients have written to it. `None` means that it cannot be read.
pub fn add_summary(situation: &mut Situation, summary: Option<StoreSummary>) {
    situation.summary = summary;
    situation.writes = match summary {
        Some(summary) if summary.is_unwritten => ClientWrites::Absent,
        Some(_) => ClientWrites::Present,
        None => ClientWrites::Unknown,
    };
}

/// Adds the instance IDs of unwritten stores that this one has outranked.
pub fn add_outranked(situation: &mut Situation, instances: &[u64]) {
    situation.outranked.extend(instances);
    situation.outranked.sort_unstable();
    situation.outranked.dedup();
}

/// Anticipates the import of etcd's files, for a check that changes nothing.
pub fn assume_import(situation: &mut Situation) {
    situation.state = DirectoryState::Restored;
}

/// Notes that the member has its IDs. If it had set its data aside, it no longer looks for a cluster.
pub fn add_placement(situation: &mut Situation) {
    situation.is_set_aside = false;
}

/// Adds to the situation of a store that has just been opened what only its admission knows.
pub fn add_admission(situation: &mut Situation, admitted: &Situation) {
    situation.own_urls.clone_from(&admitted.own_urls);
    situation.has_joined |= !admitted.state.has_store();
    situation.writes = admitted.writes;
    situation.outranked.clone_from(&admitted.outranked);
}

/// Adds the present peer URLs and the cluster of a running member.
pub fn add_membership(situation: &mut Situation, own_urls: Vec<String>, cluster: PeerNote) {
    situation.own_urls = own_urls;
    situation.incarnation = cluster.incarnation;
    situation.cluster = cluster;
}

/// Returns the peer URLs of the machines that run, but have given no answer that the member can rely on.
pub fn without_usable_answer(situation: &Situation) -> Vec<Vec<String>> {
    let mut machines = situation.unasked.clone();
    machines.extend(situation.unverified.iter().map(|peer| peer.peer_urls.clone()));
    machines.sort();
    machines
}

/// Returns the verdict without the sizes of the stores, which change with every write. It tells whether a member still
/// waits for the same reason.
pub fn verdict_without_figures(situation: &Situation) -> StartVerdict {
    let mut plain = situation.clone();
    plain.summary = None;
    for peer in &mut plain.peers {
        peer.details.summary = None;
        peer.details.notes.roster.clear();
    }
    decide(&plain)
}
