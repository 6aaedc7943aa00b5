//! Keeps up to date what the data directory says about a running member: its peers, the former members of its cluster,
//! and its last write.
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::note::ROSTER;
use bramble_core::data_dir::peers::{PEERS, PeerNote};
use bramble_core::data_dir::{ClientAccess, DataDirError, note};
use bramble_core::disk::Disk;
use bramble_core::members::{Members, Roster};
use bramble_setup::startup::evidence::last_write;
use futures_util::StreamExt;
use tokio::time::sleep;

use super::roll_call::{self, Sighting};
use crate::cluster::state::{Cluster, rows};
use crate::replica::Rounds;
use crate::threads::run_blocking;

const RECORD_INTERVAL: Duration = Duration::from_millis(500);
/// Adding a member wakes the task early.
const SINGLE_MEMBER_INTERVAL: Duration = Duration::from_secs(3600);

/// Records the membership whenever it changes, so that the next start knows whom to ask.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    let replica = &cluster.replica;
    let written_at_s = in_directory(&cluster, last_write::recorded).await.flatten();

    replica.identified.wait().await;
    // After a crash the applied state is older than the file, until the log has been replayed.
    while replica.barrier.pass().await.is_err() {
        sleep(RECORD_INTERVAL).await;
    }
    if written_at_s.is_some() {
        in_directory(&cluster, |disk, dir| last_write::record(disk, dir, None)).await;
    }
    *cluster.last_write_s.lock() = written_at_s;

    let mut recorded = None;
    let mut seen_members = None;
    let mut revision = None;
    let mut rounds =
        Rounds::every(RECORD_INTERVAL, replica).when_single(SINGLE_MEMBER_INTERVAL).starting_now();

    while rounds.next().await
        && let Ok((members, applied)) = replica.view().map(|view| (rows::committed(&view), view.revision()))
    {
        if revision.replace(applied).is_some_and(|before| before != applied) {
            *cluster.last_write_s.lock() = Some(cluster.environment.calendar.now_s());
        }

        let current = members.as_ref().map(|members| describe(&cluster, members));
        if let Some(current) = current.filter(|current| Some(current) != recorded.as_ref())
            && let Some(Ok(())) = save_peers(&cluster, current.clone()).await
        {
            recorded = Some(current);
        }

        // Each start of a member changes the membership, and may have changed its flags.
        if members != seen_members {
            seen_members = members;
            cluster.roster_is_due.notify_one();
        }
    }
}

/// Remembers the members that leave, and the listeners of the others, for the backups. A member that was off or has joined
/// later learns them from its peers.
pub(crate) async fn remember_members(cluster: Arc<Cluster>) {
    loop {
        cluster.roster_is_due.notified().await;
        save_roster(&cluster, &[]).await;

        let members = cluster.replica.raft.members();
        let others = PeerNote::of(&members, None, cluster.replica.ids.member).others;
        let answers: Vec<_> = roll_call::ask(others, &**cluster.replica.raft.net()).collect().await;

        let own = answers.into_iter().filter(|seen| seen.identity.incarnation == members.incarnation().id);
        let verified = own.filter(|seen| cluster.trust().covers(&seen.urls));
        save_roster(&cluster, &verified.collect::<Vec<_>>()).await;
    }
}

/// Records the last write of a member that stops, before its shutdown adds to the log.
pub(crate) async fn save_last_write(cluster: &Cluster) {
    let at_s = *cluster.last_write_s.lock();
    if at_s.is_some() && cluster.replica.raft.members().peers.len() > 1 {
        in_directory(cluster, move |disk, dir| last_write::record(disk, dir, at_s)).await;
    }
}

/// Returns what `PEERS` must say about a membership. The applied state must be current.
pub(crate) fn describe(cluster: &Cluster, members: &Members) -> PeerNote {
    let replica = &cluster.replica;
    PeerNote {
        clients: client_access(cluster),
        ..PeerNote::of(members, replica.raft.witness(), replica.ids.member)
    }
}

/// Returns what is to be on record about the store's clients.
pub(crate) fn client_access(cluster: &Cluster) -> ClientAccess {
    let recorded = cluster.situation.cluster.clients;
    let required = recorded.after_start(cluster.config.client_access());

    // A login guards such a store anyway, and a lost password is replaced in one start with a certificate.
    let has_login = cluster.replica.view().is_ok_and(|view| view.auth().enabled);
    if has_login && required == ClientAccess::OperatorCertificate { recorded } else { required }
}

/// Writes `PEERS` for this cluster, unless it says the same already. Returns `None` if the member is stopping.
pub(crate) async fn save_peers(cluster: &Cluster, mut note: PeerNote) -> Option<Result<(), DataDirError>> {
    let write = move |disk: &dyn Disk, dir: &Path| {
        let saved = PeerNote::read(disk, dir, Marker::Peers).ok().flatten();
        if let Some(saved) = &saved
            && note.incarnation.agreed().is_none()
        {
            // Only a leader of 0.2.0 leaves the membership without an incarnation.
            note.incarnation = saved.incarnation;
        }
        if saved.as_ref() == Some(&note) { Ok(()) } else { note.write(disk, dir, PEERS) }
    };
    in_directory(cluster, write).await
}

async fn save_roster(cluster: &Cluster, answers: &[Sighting]) {
    let Ok(mut roster) = cluster.replica.view().map(|view| cluster.roster(&view)) else { return };
    for seen in answers {
        let theirs = seen.roster();
        roster.remember(theirs.members.iter().filter(|member| member.is_absent).chain(&theirs.former));

        if let Some(member) = roster.members.iter_mut().find(|member| member.peer_urls == seen.urls) {
            member.access = theirs.member_at(&seen.urls).and_then(|own| own.access.clone());
        }
    }

    let before = std::mem::replace(&mut *cluster.known_roster.lock(), roster.clone());
    if roster != before && roster.machines().count() > 1 {
        // Without the file, a restore asks about a machine that it would have known.
        let _ =
            in_directory(cluster, move |disk, dir| note::write(disk, dir, ROSTER, &within_limit(&roster)))
                .await;
    }
}

/// Leaves out the oldest former members of a roster that is too long for a marker file.
fn within_limit(roster: &Roster) -> String {
    const BYTES_MAX: usize = 4000;
    let mut text = roster.encode();
    let fitting = text.match_indices('\n').map(|(at, _)| at + 1).take_while(|length| *length <= BYTES_MAX);
    text.truncate(fitting.last().unwrap_or(0));
    text
}

async fn in_directory<T: Send + 'static>(
    cluster: &Cluster,
    work: impl FnOnce(&dyn Disk, &Path) -> T + Send + 'static,
) -> Option<T> {
    let disk = cluster.environment.disk.clone();
    let dir = cluster.config.data_dir.clone();
    run_blocking(&*cluster.environment.threads, move || work(&*disk, &dir)).await
}
