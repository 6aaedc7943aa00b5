//! Decides how a member bootstraps: as a founding member, as a new member of an existing cluster, or from its existing
//! data.
use std::time::Duration;

use bramble_core::command::{Entry, Payload};
use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::start::Starts;
use bramble_core::data_dir::{DataDirError, Ids, note};
use bramble_core::engine::any::AnyEngine;
use bramble_core::error::Fatal;
use bramble_core::log::{Log, Recovered, Vote};
use bramble_core::members::{self, Incarnation, Members};
use bramble_core::store::Writer;
use bramble_core::types::LogId;

use super::first_membership;
use crate::cluster::identity::boot::SinceLastStart;
use crate::cluster::identity::exchange;
use crate::cluster::origin::placement::Placement;
use crate::cluster::startup_inbox::StartupInbox;
use crate::config::Settings;
use crate::environment::Environment;
use crate::peer::PeerNet;
use crate::raft::Alone;

/// Number of election timeouts that a sole voter waits for peers if files in its data directory were replaced.
const REPLACED_FILES_WAIT_ELECTIONS: u32 = 5;

/// A member that has opened its data directory but has not started Raft yet.
pub(crate) struct StartingMember<'a> {
    pub(crate) config: &'a Settings,
    pub(crate) environment: &'a Environment,
    pub(crate) ids: Ids,
    pub(crate) starts: &'a Starts,
    /// What happened to the data directory since the last start; `None` if this was not checked.
    pub(crate) since: Option<SinceLastStart>,
    /// The advertised client URLs.
    pub(crate) client_urls: &'a [String],
    pub(crate) place: &'a Placement,
    pub(crate) net: &'a dyn PeerNet,
    /// `None` if no other member can reach this one.
    pub(crate) startup: Option<StartupInbox>,
    /// The election timeout.
    pub(crate) election: Duration,
}

/// The bootstrap parameters for Raft.
pub(crate) struct InitialMembership {
    /// See [`crate::raft::Start::first`].
    pub(crate) first: Option<Members>,
    pub(crate) joined: bool,
    pub(crate) alone: Option<Alone>,
}

impl StartingMember<'_> {
    /// Determines the initial membership, and writes the marker files that the next start depends on.
    ///
    /// # Errors
    /// [`BootstrapError::Fatal`] on an engine error, [`BootstrapError::DataDir`] on a disk I/O error.
    pub(crate) async fn bootstrap(
        self,
        writer: &mut Writer<AnyEngine>,
        log: &mut Log,
        recovered: &mut Recovered,
    ) -> Result<InitialMembership, BootstrapError> {
        let StartingMember { config, environment, ids, starts, .. } = self;
        let is_imported = writer.applied().is_some() && writer.membership().is_none();
        let disk = &*environment.disk;
        let dir = &config.data_dir;
        let random = environment.entropy.next_u64();
        let incarnation = if is_imported {
            Incarnation::restored(random, note::replaced_incarnation(disk, dir)?)
        } else {
            Incarnation::new(random, None)
        };

        let without_data = self.place.restoration.as_ref().map_or(&[][..], |agreed| &agreed.without_data);
        let alone = first_membership::sole_membership(config, ids, starts, self.client_urls, incarnation);
        let first = match &self.place.etcd {
            Some(etcd) if etcd.has_others() && !config.cluster.forced => etcd.first_members(),
            Some(_) => alone,
            None => first_membership::first_members(config, alone, without_data),
        };

        // If this member lost the election that chooses whose etcd data seeds the cluster, its RESTORED file lists only
        // this member, possibly under an earlier name.
        let lost_election = self.place.etcd.is_some() && !without_data.is_empty();
        // The leader's snapshot will replace the data of this member.
        let is_superseded = is_imported && (lost_election || without_data.contains(&config.name));
        if is_imported && !is_superseded {
            if let Some(etcd) = &self.place.etcd {
                continue_after(etcd.last, ids.member, writer, log, recovered)?;
            }
            write_imported_membership(writer, &first)?;
        }

        let is_new = writer.applied().is_none() && recovered.last.is_none() && recovered.vote.is_none();
        let mut joined = Marker::Joined.exists(disk, dir);
        let first = if is_new && !joined {
            first_membership::bootstrap_membership(config, ids, first, self.net, self.election).await
        } else {
            None
        };

        if is_new && first.is_none() || is_superseded {
            Marker::Joined.create(disk, dir)?;
            joined = true;
        }

        let since = self.since.unwrap_or(SinceLastStart::Reboot);
        // If the data files were replaced, they are probably stale now. Wait longer, so that peers can reach this member.
        let peer_wait = self.election
            * if since == SinceLastStart::FilesReplaced { REPLACED_FILES_WAIT_ELECTIONS } else { 1 };

        // A member with a new data directory already waited for peers before it created the directory.
        let skips_peer_wait = is_imported
            || !self.place.is_stored
            || since == SinceLastStart::Unchanged
            || config.cluster.forced;
        let startup = self.startup.filter(|_| !skips_peer_wait);
        let alone = startup.map(|startup| {
            exchange::sole_voter_check(
                ids,
                starts.clone(),
                config,
                environment.disk.clone(),
                startup,
                peer_wait,
            )
        });
        Ok(InitialMembership { first, joined, alone })
    }
}

/// Continues etcd's term and log index. The cluster ID is kept, and clients such as Patroni take a lower term for a
/// stale member. Only the founder does this; the others receive its state.
pub(crate) fn continue_after(
    last: LogId,
    own: u64,
    writer: &mut Writer<AnyEngine>,
    log: &mut Log,
    recovered: &mut Recovered,
) -> Result<(), Fatal> {
    if recovered.vote.is_none_or(|vote| vote.term < last.term) {
        let vote = Vote { term: last.term, node: own, committed: false };
        log.save_vote(vote);
        log.flush()?;
        recovered.vote = Some(vote);
    }

    writer.begin_behind(last)
}

/// Writes the initial membership into imported data.
fn write_imported_membership(writer: &mut Writer<AnyEngine>, first: &Members) -> Result<(), Fatal> {
    match writer.applied().filter(|_| first.peers.len() > 1) {
        // Imported data counts as entry 0, and a founding member without that data may also have an entry 0. Raft would
        // treat the two as identical. The membership is therefore applied as the next entry. That entry appears in no
        // log, so a member that lacks it must receive a snapshot.
        Some(applied) => {
            let id = LogId { index: applied.index + 1, ..applied };
            writer.apply(&[Entry { id, payload: Payload::Membership(members::encode(first)) }])?;
        }
        None => writer.begin_membership(members::encode(first))?,
    }

    // Flush now, because this membership cannot be recovered from the log, and a retry would generate a different
    // incarnation.
    writer.prepare_flush()?;
    writer.flusher().flush()?;
    Ok(())
}

/// Why bootstrapping failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BootstrapError {
    #[error(transparent)]
    Fatal(#[from] Fatal),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
}
