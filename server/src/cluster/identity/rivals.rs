//! Keeps the PEERS file up to date, and looks for a second cluster on the machines that this one has had.
use std::sync::Arc;
use std::time::Duration;

use bramble_machine::startup::{PeerPhase, is_rival};
use bramble_store::data_dir::peers::{FORMER, PEERS, PeerNote};
use futures_util::StreamExt;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::{exchange, roll_call};
use crate::cluster::state::{Cluster, rows};
use crate::peer::Address;
use crate::replica::Rounds;
use crate::threads::run_blocking;

const RECORD_INTERVAL: Duration = Duration::from_millis(500);
/// Adding a member wakes the tasks early.
const SINGLE_MEMBER_INTERVAL: Duration = Duration::from_secs(3600);
const SEARCH_INTERVAL: Duration = Duration::from_secs(10);

/// Records the membership whenever it changes, so that the next start knows whom to ask.
pub(crate) async fn record_peers(cluster: Arc<Cluster>) {
    let replica = &cluster.replica;
    // After a crash the applied state is older than the file, until the log has been replayed.
    while replica.barrier.pass().await.is_err() {
        sleep(RECORD_INTERVAL).await;
    }

    let mut recorded = None;
    let mut rounds =
        Rounds::every(RECORD_INTERVAL, replica).when_single(SINGLE_MEMBER_INTERVAL).starting_now();

    while rounds.next().await
        && let Ok(members) = replica.view().map(|view| rows::committed(&view))
    {
        let current =
            members.map(|members| PeerNote::of(&members, replica.raft.witness(), replica.ids.member));
        if let Some(current) = current.filter(|current| Some(current) != recorded.as_ref()) {
            recorded = save(&cluster, current).await;
        }
    }
}

/// Returns the note once it is on disk.
async fn save(cluster: &Cluster, note: PeerNote) -> Option<PeerNote> {
    let disk = cluster.environment.disk.clone();
    let dir = cluster.config.data_dir.clone();
    let write = move || {
        let is_saved = PeerNote::read(&*disk, &dir, PEERS).as_ref() == Some(&note)
            || note.write(&*disk, &dir, PEERS).is_ok();
        is_saved.then_some(note)
    };
    run_blocking(&*cluster.environment.threads, write).await?
}

/// Tells the former peers about a recovery, so that they stop before this member accepts writes. A drill at another
/// address tells nobody.
pub(crate) async fn announce_recovery(cluster: &Cluster) {
    let former = former(cluster);
    let is_in_place = cluster.contacts.own_urls().iter().any(|url| former.own_urls.contains(url));
    if !is_in_place || !cluster.replica.raft.incarnation().was_recovered_from(former.incarnation) {
        return;
    }

    let own = exchange::own_identity(cluster).await;
    let others: Vec<_> =
        outsiders(cluster, &former).into_iter().map(|urls| Address { urls, ..Address::default() }).collect();
    let told = others.iter().map(|other| exchange::exchange(cluster, other, own.clone()));
    let _ = timeout(roll_call::ANSWER_TIMEOUT, join_all(told)).await;
}

/// Reports the present and former peers that serve another cluster while this member leads its own.
pub(crate) async fn search(cluster: Arc<Cluster>) {
    let replica = &cluster.replica;
    let former = former(&cluster);
    let when_single = if former.others.is_empty() { SINGLE_MEMBER_INTERVAL } else { SEARCH_INTERVAL };

    let mut rounds = Rounds::every(SEARCH_INTERVAL, replica).when_single(when_single);

    while rounds.next().await {
        let mut machines = Vec::new();
        if replica.leads() {
            machines = outsiders(&cluster, &former);
            machines.extend(
                exchange::unresponsive_peers(&cluster, &replica.raft.members())
                    .into_iter()
                    .map(|peer| peer.urls),
            );
        }
        let sightings: Vec<_> = roll_call::ask(machines, &**replica.raft.net()).collect().await;

        let own_urls = cluster.contacts.own_urls();
        let answers = sightings.iter().map(|seen| seen.seen_by(&own_urls, Some(replica.ids.instance)));
        let rivals = answers
            .filter(|peer| peer.phase == PeerPhase::Serving && is_rival(replica.raft.incarnation(), peer));
        let mut rivals: Vec<_> = rivals.map(|peer| peer.urls).collect();
        rivals.sort();

        let is_serving = !rivals.is_empty() && replica.barrier.pass().await.is_ok();
        cluster.health.lock().observations.rivals = if is_serving { rivals } else { Vec::new() };
    }
}

fn former(cluster: &Cluster) -> PeerNote {
    PeerNote::read(&*cluster.environment.disk, &cluster.config.data_dir, FORMER).unwrap_or_default()
}

/// Returns the former peers that are not members.
fn outsiders(cluster: &Cluster, former: &PeerNote) -> Vec<Vec<String>> {
    let members = cluster.replica.raft.members();
    let is_member = |urls: &[String]| {
        members.peers.values().flat_map(|peer| &peer.peer_urls).any(|url| urls.contains(url))
    };
    former.others.iter().filter(|urls| !is_member(urls)).cloned().collect()
}
