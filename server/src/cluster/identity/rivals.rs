//! Looks for a second cluster on the machines that this one has had, and on those that it has met since.
use std::sync::Arc;
use std::time::Duration;

use bramble_core::data_dir::peers::PeerNote;
use bramble_health::{LinkCause, WaitingPeer};
use bramble_setup::startup::evidence::start_facts::{self, PeerAnswers};
use bramble_setup::startup::{
    PeerAnswer, PeerPhase, Situation, StoreSummary, YieldRecord, shares_url, unwritten,
};
use futures_util::StreamExt;
use futures_util::future::join_all;
use tokio::time::{Instant, timeout};

use super::{exchange, roll_call, yielding};
use crate::cluster::state::Cluster;
use crate::peer::{Address, PeerResponse};
use crate::replica::{Rounds, View};

const SEARCH_INTERVAL: Duration = Duration::from_secs(10);
/// Applies while a member is unresponsive, there is no leader, or a machine waits.
const URGENT_SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// Leaves time for the rest of an answer within [`roll_call::ANSWER_TIMEOUT`].
const SUMMARY_WITHIN: Duration = Duration::from_millis(400);

/// Tells the former peers about a recovery, so that they stop before this member accepts writes. A drill at another
/// address tells nobody.
pub(crate) async fn announce_recovery(cluster: &Cluster) {
    let former = &cluster.situation.former;
    let is_in_place = shares_url(&cluster.contacts.own_urls(), &former.own_urls);
    if !is_in_place || !cluster.replica.raft.incarnation().was_recovered_from(former.incarnation) {
        return;
    }

    tell(cluster, outsiders(cluster, former)).await;
}

/// Answers another machine's roll call.
pub(crate) async fn answer(cluster: &Cluster) -> PeerResponse {
    let mut identity = exchange::prompt_identity(cluster).await;
    let mut situation = situation(cluster);
    let view = cluster.replica.view().ok();

    // A member that has just stopped has no view. It must not look like one that serves a store with writes.
    identity.current &= view.is_some();
    let is_unwritten = view.as_ref().is_none_or(|view| is_unwritten(cluster, view));

    if let Some(view) = view.clone() {
        // This runs on Raft's thread, whose heartbeats must not wait for the store.
        let counted = cluster.replica.lookups.pool.work(move || StoreSummary::of(&view));
        let summary = timeout(SUMMARY_WITHIN, counted).await.ok().and_then(Result::ok).flatten();
        start_facts::add_summary(&mut situation, summary);
    }

    let mut details = roll_call::own_details(&situation, &cluster.config);
    details.notes.backup_place = Some(cluster.settings.applied().place().unwrap_or_default().to_owned());
    details.notes.is_unwritten = is_unwritten;
    details.notes.roster = view.map(|view| cluster.roster(&view).encode()).unwrap_or_default();
    bramble_setup::startup::evidence::roll_call::answer(identity, &details)
}

fn situation(cluster: &Cluster) -> Situation {
    let raft = &cluster.replica.raft;
    let usable_witness =
        raft.witness_status().filter(|status| status.failure.is_none() && !status.is_refused);
    let witness = usable_witness.map(|status| status.witness);

    let members = PeerNote::of(&raft.members(), witness, cluster.replica.ids.member);
    let mut situation = cluster.situation.clone();
    start_facts::add_membership(&mut situation, cluster.contacts.own_urls(), members);
    start_facts::add_outranked(&mut situation, &cluster.outranked.lock());
    situation
}

/// Asks the present, former and configured peers that take no part in this cluster. A leader reports those that serve
/// a rival, and a leaderless member yields to them. Both report the machines that wait.
pub(crate) async fn search(cluster: Arc<Cluster>) {
    let replica = &cluster.replica;
    let mut rounds = Rounds::every(URGENT_SEARCH_INTERVAL, replica).when_single(URGENT_SEARCH_INTERVAL);
    let mut due = Instant::now();

    loop {
        if known_machines(&cluster).others.is_empty() {
            tokio::select! {
                () = replica.raft.until_replicated() => {}
                () = cluster.acquaintances.until_any() => {}
            }
        }
        if !rounds.next().await {
            return;
        }

        let unresponsive = exchange::unresponsive_peers(&cluster, &replica.raft.members());
        if unresponsive.is_empty() && Instant::now() < due {
            continue;
        }

        // A leader that was invited later does not know what a continuation's founder knows.
        let knows_more = cluster.situation.is_continuation() || !cluster.acquaintances.all().is_empty();
        let mut machines: Vec<_> = unresponsive.into_iter().map(|peer| peer.urls).collect();
        if replica.leads() || !machines.is_empty() || knows_more {
            machines.extend(outsiders(&cluster, &known_machines(&cluster)));
        }

        // A serving member of this cluster has every write that was applied here before the question.
        let had_writes = replica.view().is_ok_and(|view| !unwritten::is_unwritten(&view));
        let situation = ask(&cluster, machines).await;
        if had_writes && unwritten::has_unwritten_rival(&situation) {
            *cluster.outranked.lock() = unwritten::outranked_instances(&situation);
        }
        introduce(&cluster, &situation).await;

        // The reason is shown to the operator, with a command to run. So it must come from a member.
        let waiting: Vec<_> = situation.peers.iter().filter_map(waiting_peer).collect();
        due = Instant::now() + if waiting.is_empty() { SEARCH_INTERVAL } else { Duration::ZERO };
        cluster.health.lock().observations.waiting = waiting;
        note_unverifiable(&cluster);
        judge_rivals(&cluster, &situation).await;
    }
}

/// A continuation without its backup's CAs cannot ask the machines of that backup, although they may serve.
fn note_unverifiable(cluster: &Cluster) {
    let wire = cluster.health.lock().wire.clone();
    let mut unverifiable = Vec::new();

    if let Some(wire) = wire
        && cluster.situation.is_continuation()
    {
        for urls in outsiders(cluster, &cluster.situation.former) {
            if matches!(
                wire.dial_failure(urls.clone()),
                Some(LinkCause::UnknownAuthority | LinkCause::Certificate)
            ) {
                unverifiable.push(urls.join(","));
            }
        }
    }
    cluster.health.lock().observations.unverifiable_peers = unverifiable;
}

fn known_machines(cluster: &Cluster) -> PeerNote {
    let mut known = cluster.situation.former.clone();
    known.add_machines(cluster.config.others().map(|other| other.peer_urls.clone()));
    known.add_machines(cluster.acquaintances.all());
    known
}

/// Tells the rivals and the waiting machines that do not know this member's address where it is.
async fn introduce(cluster: &Cluster, situation: &Situation) {
    let is_unaware = |peer: &&PeerAnswer| {
        let is_concerned = situation.is_rival(peer) || !peer.details.waits_for.is_empty();
        is_concerned && !shares_url(&peer.details.store_addresses, &situation.own_urls)
    };
    let unaware = situation.peers.iter().filter(|peer| !situation.is_own(peer)).filter(is_unaware);
    let known = known_machines(cluster).others.into_iter();
    let unaware: Vec<_> = known.filter(|urls| unaware.clone().any(|peer| peer.is_at(urls))).collect();

    if !unaware.is_empty() {
        tell(cluster, unaware).await;
    }
}

/// Sends this member's view of its cluster to other machines.
async fn tell(cluster: &Cluster, machines: Vec<Vec<String>>) {
    let own = exchange::own_identity(cluster).await;
    let others: Vec<_> = machines.into_iter().map(|urls| Address { urls, ..Address::default() }).collect();
    let told = others.iter().map(|other| exchange::exchange(cluster, other, own.clone()));
    let _ = timeout(roll_call::ANSWER_TIMEOUT, join_all(told)).await;
}

async fn ask(cluster: &Cluster, mut machines: Vec<Vec<String>>) -> Situation {
    machines.sort();
    machines.dedup();
    let mut sightings: Vec<_> = roll_call::ask(machines, &**cluster.replica.raft.net()).collect().await;

    let mut situation = situation(cluster);
    let instance = Some(cluster.replica.ids.instance);
    sightings.sort_by(|one, other| one.urls.cmp(&other.urls));

    let mut answers = PeerAnswers::default();
    for seen in sightings {
        match roll_call::authenticate(seen, &situation) {
            Ok(seen) => answers.verified.push(seen.seen_by(&situation.own_urls, instance)),
            Err(seen) => answers.unverified.push(seen.seen_by(&situation.own_urls, instance)),
        }
    }
    answers.add_to(&mut situation);
    situation
}

fn waiting_peer(peer: &PeerAnswer) -> Option<WaitingPeer> {
    let reason = &peer.details.waits_for;
    (!reason.is_empty()).then(|| WaitingPeer::new(&peer.urls(), reason))
}

async fn judge_rivals(cluster: &Cluster, situation: &Situation) {
    // Configured addresses do not count as a store's addresses, or a stray store could stop a cluster. But these
    // machines were meant to be one cluster.
    let is_configured_together = |peer: &PeerAnswer| {
        peer.is_at(cluster.config.others().flat_map(|other| &other.peer_urls))
            && shares_url(&peer.details.configured, &situation.own_urls)
    };
    let answers = situation.peers.iter().chain(&situation.unverified);
    let serving = answers.filter(|peer| peer.phase == PeerPhase::Serving && !situation.is_own(peer));
    let rivals = serving.filter(|peer| situation.is_rival(peer) || is_configured_together(peer));
    let rivals: Vec<_> = rivals.map(|peer| peer.urls()).collect();

    let is_serving = !rivals.is_empty() && exchange::own_identity(cluster).await.current;
    cluster.health.lock().observations.rivals = if is_serving { rivals } else { Vec::new() };

    let is_outranked = unwritten::is_outranked(situation)
        && cluster.replica.view().is_ok_and(|view| is_unwritten(cluster, &view));
    if is_outranked {
        decide_again(cluster, "no client has written to this store, and another member has data");
    } else if !is_serving && let Some(record) = situation.serving_rival() {
        if unwritten::has_unwritten_rival(situation) {
            decide_again(
                cluster,
                "this member has no leader, and an empty cluster serves in its cluster's place",
            );
        } else {
            yield_to(cluster, record).await;
        }
    }
}

/// The start may have found writes in the log that a member without a leader has not applied.
fn is_unwritten(cluster: &Cluster, view: &View) -> bool {
    !unwritten::has_found_writes(&cluster.situation) && unwritten::is_unwritten(view)
}

/// Leaves the decision to a start, which also sees the writes that are only in the log.
fn decide_again(cluster: &Cluster, why: &str) {
    // On an embedder's own transport, a starting member asks nobody.
    if cluster.health.lock().wire.is_some() {
        cluster
            .replica
            .failure
            .give_way(&format!("{why}. Restart the member: it then compares the two stores"));
    }
}

async fn yield_to(cluster: &Cluster, record: YieldRecord) {
    // After a recovery, `exchange` excludes this member.
    let is_recovery = record.rival.was_recovered_from(cluster.replica.raft.incarnation());
    let why = format!(
        "this member has no leader, and another cluster serves at {}. Restart the member: it then prints how to choose \
         between the two",
        record.voters.concat().join(", ")
    );
    if !is_recovery && yielding::record(cluster, record).await {
        cluster.replica.failure.give_way(&why);
    }
}

/// Returns those of the known machines that are not members.
fn outsiders(cluster: &Cluster, known: &PeerNote) -> Vec<Vec<String>> {
    let members = cluster.replica.raft.members();
    let is_member = |urls: &[String]| members.peers.values().any(|peer| shares_url(&peer.peer_urls, urls));
    known.others.iter().filter(|urls| !is_member(urls)).cloned().collect()
}
