//! Gives a new store its incarnation, and has that on this member's disk before the first answer to a client.
//!
//! ```text
//!   first leader ─► membership entry with the incarnation ─► each member: applied ─► PEERS ─► clients
//! ```
//! The leader asks nobody, because every release that can be a member reads that entry. A store that an earlier release
//! has left without an incarnation gets one in the same way.
use std::sync::Arc;
use std::time::Duration;

use bramble_core::codec::STATE_VERSION;
use bramble_core::data_dir::DataDirError;
use bramble_core::data_dir::peers::PeerNote;
use bramble_core::members::{Incarnation, Members};
use tokio::time::sleep;

use super::changes;
use crate::cluster::identity::records;
use crate::cluster::state::{Cluster, rows};
use crate::peer::proto as pb;
use crate::peer::{PeerRequest, PeerResponse};
use crate::raft::Change;

const FULL_DISK_PAUSE: Duration = Duration::from_secs(1);

/// Answers a peer that asks what this member supports.
pub(crate) fn supported() -> pb::Understood {
    pb::Understood { version: STATE_VERSION, names_store_at_once: true }
}

/// Proposes an incarnation if the membership has none. Only the leader calls this.
pub(crate) async fn name_store(cluster: &Cluster, members: &Members) {
    if members.incarnation().agreed().is_some() {
        return;
    }

    // A leader of 0.2.0 removes the incarnation during a downgrade. The store then gets the same one again.
    let recorded = cluster.situation.incarnation;
    let random = Incarnation::new(cluster.environment.entropy.next_u64(), None).id;
    let incarnation = Incarnation { id: recorded.agreed().unwrap_or(random), ..recorded };

    match changes::make_if_current(cluster, members, Change::Name(incarnation)).await {
        Ok(()) => tracing::info!("the cluster's state version is now {STATE_VERSION}"),
        Err(error) => tracing::debug!(%error, "cannot give the store its incarnation yet"),
    }
}

/// Completes the store's identity in the data directory, and then lets clients in.
pub(crate) async fn identify(cluster: Arc<Cluster>) {
    let recorded = &cluster.situation.cluster;
    let stored = cluster.replica.raft.incarnation();
    // A forced start that was cut short has changed the store, and not yet the record.
    let is_on_record =
        recorded.incarnation.agreed().is_some_and(|id| stored.agreed().is_none_or(|own| own == id));

    if is_on_record {
        // This needs no quorum. Whether the clients must show more than before is recorded once the state is current.
        let clients = recorded.clients.min(records::client_access(&cluster));
        record_and_serve(&cluster, PeerNote { clients, ..recorded.clone() }).await;
    }

    // With a peer listener, `records` keeps the file up to date from here on.
    let is_complete = is_on_record && !cluster.config.cluster.listen.is_empty();
    if !is_complete && let Some(note) = until_named(&cluster).await {
        record_and_serve(&cluster, note).await;
    }
}

async fn record_and_serve(cluster: &Cluster, note: PeerNote) {
    loop {
        match records::save_peers(cluster, note.clone()).await {
            Some(Err(DataDirError::Full { .. })) if cluster.situation.cluster.is_founding => {
                sleep(FULL_DISK_PAUSE).await
            }
            // A store that has served before must do so on a full disk. Its incarnation is in its log.
            Some(Ok(()) | Err(DataDirError::Full { .. })) => break,
            Some(Err(error)) => return cluster.replica.failure.trip(&error),
            None => return,
        }
    }
    // It may be set already.
    let _ = cluster.replica.identified.set(());
}

/// Returns the cluster once this member has applied its incarnation; `None` if the member stops first.
async fn until_named(cluster: &Cluster) -> Option<PeerNote> {
    let replica = &cluster.replica;
    loop {
        // The barrier also keeps a member that copies the log from serving the state from before `auth enable`.
        let is_current = replica.barrier.pass().await.is_ok();
        let applied = rows::committed(&replica.view().ok()?);

        if is_current && let Some(members) = applied {
            if members.incarnation().agreed().is_some() || has_leader_that_serves_unnamed(cluster).await {
                return Some(records::describe(cluster, &members));
            }
            if replica.leads() {
                name_store(cluster, &replica.raft.members()).await;
            }
        }
        sleep(replica.timing.heartbeat / 10).await;
    }
}

/// A leader of 0.2.0 names its store only once every member answers, and serves meanwhile. Its followers must serve too.
async fn has_leader_that_serves_unnamed(cluster: &Cluster) -> bool {
    let question = PeerRequest::Understands(pb::Understands {});
    let answer = cluster.replica.ask_leader(question, cluster.replica.timing.election).await;
    matches!(answer, Some(PeerResponse::Understands(leader)) if !leader.names_store_at_once)
}
