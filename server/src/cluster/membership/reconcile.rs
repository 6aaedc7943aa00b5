//! Keeps the membership up to date automatically: each member announces its identity and URLs, and the leader promotes
//! members that have caught up.
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::peer::proto as pb;
use crate::peer::proto::change::Change as MemberChange;
use crate::replica::Rounds;
use tokio::time::sleep;

use super::{changes, naming};
use crate::cluster::state::members::own_row;
use crate::cluster::state::own_health::COPYING;
use crate::cluster::state::{Cluster, rows};
use crate::raft::Change;
use bramble_core::command::{Action, AlarmChange};
use bramble_core::data_dir::Ids;
use bramble_core::members::{Members, Peer};

/// Interval between two checks of the membership. The membership is in memory, so a check is cheap.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The check interval in a single-member cluster.
const SINGLE_MEMBER_INTERVAL: Duration = Duration::from_secs(2);
/// How long a member must be unreachable before its NOSPACE alarm stops blocking writes.
const ALARM_OWNER_TIMEOUT: Duration = Duration::from_secs(30);

/// Checks the membership for as long as the node runs.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    let mut led_for = 0;
    let mut rounds = Rounds::every(CHECK_INTERVAL, &cluster.replica).starting_now();

    while rounds.next().await {
        let members = cluster.replica.raft.members();
        let leader = cluster.replica.raft.status().leader;
        cluster.was_voter.fetch_or(cluster.replica.raft.instance_has_vote(), Ordering::Relaxed);
        led_for = if cluster.replica.leads() { led_for + 1 } else { 0 };
        if cluster.replica.leads() {
            if let Err(error) = changes::update_sole_peer_urls(&cluster).await {
                tracing::debug!(%error, "cannot update this member's peer URLs yet");
            }
            if members.voters.len() > 1 {
                finish_joint_change(&cluster).await;
            }

            if cluster.replica.raft.witness().is_some()
                && let Err(error) = cluster.replica.raft.reseat_witness().await
            {
                tracing::debug!(%error, "cannot restore the witness's vote yet");
            }

            naming::name_store(&cluster, &members).await;
            promote(&cluster, &members).await;
            replace_unreachable_voter(&cluster, &members, CHECK_INTERVAL * led_for).await;
            clear_orphaned_alarms(&cluster, &members, CHECK_INTERVAL * led_for).await;
        }

        // Without a leader, the announcement would only time out. A member that was removed or has lost its data never
        // hears from a leader.
        let is_identity_recorded =
            is_identity_recorded(&cluster, &members) && is_start_recorded(&cluster, &members);

        // A member that runs on a copy of the data directory made just after bootstrap still has a leader on record,
        // but must not announce itself to that leader as a new instance.
        let has_leader_contact = cluster.replica.leads() || cluster.replica.raft.has_heard_a_leader();
        let has_leader = leader.is_some() && (has_leader_contact || !cluster.may_be_early_copy());
        let moved_to = moved_to(&cluster);
        if has_leader && members.peers.len() > 1 && (!is_identity_recorded || moved_to.is_some()) {
            announce(&cluster, moved_to).await;
        }

        // After the first check, a single member has little to do here.
        let when_single = if led_for > 1 { SINGLE_MEMBER_INTERVAL } else { CHECK_INTERVAL };
        rounds = rounds.when_single(when_single);
    }
}

/// Returns the new peer URLs to record for this member, if an update is due.
fn moved_to(cluster: &Cluster) -> Option<Vec<String>> {
    if !cluster.contacts.may_have_moved() {
        return None;
    }
    let own = rows::committed(&cluster.replica.view().ok()?)?.peers.remove(&cluster.replica.ids.member)?;
    cluster.contacts.moved_to(&own.peer_urls, cluster.starts.now())
}

/// Waits until the membership records this member's identity (unless the member has no peers), and the member is no
/// longer [joining](is_joining).
pub(crate) async fn wait_until_joined(cluster: &Cluster) {
    loop {
        let members = cluster.replica.raft.members();
        let is_known = members.peers.len() < 2 || is_identity_recorded(cluster, &members);
        let is_refusing_clients = *cluster.out_of_service.borrow() == COPYING;
        if is_known && !is_joining(cluster) && !is_refusing_clients || cluster.replica.alive().is_err() {
            return;
        }
        sleep(CHECK_INTERVAL / 20).await;
    }
}

/// Returns whether this member is joining, that is, waiting to become a voter and refusing clients until then. A member
/// that was added as a learner is not joining: it serves the requests that a learner can serve. During a migration from
/// etcd, a voter counts as joining until a majority has migrated.
pub(crate) fn is_joining(cluster: &Cluster) -> bool {
    let Ids { member, instance, .. } = cluster.replica.ids;
    let awaits_promotion = |members: &Members| {
        // A member that has lost its data is still listed as a voter under its old instance, and is about to be
        // demoted.
        let is_listed = members.peers.get(&member).is_some_and(|own| [0, instance].contains(&own.instance));
        !is_listed || members.votes(member) && !members.is_voter(member)
    };

    let applied = cluster.replica.view().ok().and_then(|view| rows::committed(&view));
    awaits_promotion(&cluster.replica.raft.members())
        || applied.as_ref().is_some_and(awaits_promotion)
        || cluster.awaited_from_etcd().is_some()
}

/// Returns whether this member, if it has no vote, lacks it by Bramble's decision and not by the owner's: it is joining,
/// stands by because of `--voters`, or was replaced while it was unreachable. Clients then have its address.
pub(crate) fn is_unplanned_learner(cluster: &Cluster) -> bool {
    cluster.config.cluster.voters > 0 || cluster.was_voter.load(Ordering::Relaxed) || is_joining(cluster)
}

/// Completes a joint-consensus change that an earlier leader started.
async fn finish_joint_change(cluster: &Cluster) {
    match cluster.replica.raft.finish_change().await {
        Ok(true) => tracing::info!("completed a membership change that an earlier leader started"),
        Ok(false) => {}
        Err(error) => tracing::debug!(%error, "cannot complete the membership change yet"),
    }
}

/// Promotes one active member that has caught up: a joining member, or a learner if the cluster has too few voters.
async fn promote(cluster: &Cluster, members: &Members) {
    let active = changes::active_members(cluster);
    let lacking = changes::lacks_voters(cluster, members);
    let ready = |(id, peer): &(&u64, &Peer)| {
        let wanted = (peer.joining || lacking) && !members.is_voter(**id) && peer.instance != 0;
        wanted && active.contains(id) && changes::in_sync(cluster, **id)
    };

    if let Some((id, peer)) = members.peers.iter().find(ready) {
        let promoted = Peer { joining: false, ..peer.clone() };
        match changes::make_if_current(cluster, members, Change::Promote(*id, promoted)).await {
            Ok(()) => {
                cluster.replica.metrics.peers.promotions.inc();
                tracing::info!(member = format!("{id:x}"), "promoted a member to voter after it caught up")
            }
            Err(error) => tracing::debug!(%error, "cannot promote a member yet"),
        }
    }
}

/// Replaces a voter that has been unreachable for too long with a learner that has caught up. The change needs a
/// majority of both the old and the new voters.
async fn replace_unreachable_voter(cluster: &Cluster, members: &Members, led_for: Duration) {
    let after = cluster.config.cluster.relieve_after;
    // A new leader has not heard from any peer yet.
    if after.is_zero() || led_for < after {
        return;
    }

    let active = cluster.replica.raft.heard_of(after.as_millis() as u64);
    let silent = members.peers.keys().find(|id| members.is_voter(**id) && !active.contains(id));
    let spare = members
        .peers
        .keys()
        .find(|id| !members.votes(**id) && active.contains(id) && changes::in_sync(cluster, **id));
    let Some((from, to)) = silent.copied().zip(spare.copied()) else { return };
    match changes::make_if_current(cluster, members, Change::Relieve { from, to }).await {
        Ok(()) => tracing::warn!(
            silent = format!("{from:x}"),
            votes = format!("{to:x}"),
            "a voter was unreachable for too long; promoted a learner to replace it"
        ),
        Err(error) => tracing::debug!(%error, "cannot replace an unreachable voter yet"),
    }
}

/// Clears the quota NOSPACE alarm of a member that was removed or is unreachable. The alarm makes all members refuse
/// writes, and such a member cannot clear the alarm itself. If the member is still over quota when it returns, it
/// raises the alarm again.
async fn clear_orphaned_alarms(cluster: &Cluster, members: &Members, led_for: Duration) {
    let Ok(view) = cluster.replica.view() else { return };
    let over_quota = view.alarms().iter().map(|(id, _)| *id).filter(|id| view.over_quota(*id));
    // A new leader has not heard from any peer yet.
    let active = cluster.replica.raft.heard_of(ALARM_OWNER_TIMEOUT.as_millis() as u64);
    let is_gone =
        |id: &u64| !members.peers.contains_key(id) || led_for >= ALARM_OWNER_TIMEOUT && !active.contains(id);
    let gone: Vec<u64> = over_quota.filter(is_gone).collect();
    for member in gone {
        match cluster.replica.propose_own(Action::Alarm(AlarmChange::UnderQuota { member })).await {
            Ok(_) => tracing::info!(
                member = format!("{member:x}"),
                "cleared the NOSPACE alarm of a removed or unreachable member"
            ),
            Err(error) => {
                tracing::debug!(%error, "cannot clear the NOSPACE alarm of a removed or unreachable member yet")
            }
        }
    }
}

/// Returns whether the membership records this member's current instance, name and client URLs.
fn is_identity_recorded(cluster: &Cluster, members: &Members) -> bool {
    members.peers.get(&cluster.replica.ids.member).is_some_and(|peer| {
        peer.instance == cluster.replica.ids.instance
            && peer.name == cluster.config.name
            && peer.client_urls == cluster.advertised_client_urls()
    })
}

/// Returns whether the membership records this member's current start id, which peers use to detect a stale copy of its
/// data. Also true while the membership has no incarnation, because earlier versions cannot record a start id.
fn is_start_recorded(cluster: &Cluster, members: &Members) -> bool {
    let known = members.peers.get(&cluster.replica.ids.member).map(|peer| peer.start);
    members.incarnation().id == 0 || known == Some(cluster.starts.now())
}

async fn announce(cluster: &Cluster, moved_to: Option<Vec<String>>) {
    let row = pb::PeerRow { peer_urls: moved_to.clone().unwrap_or_default(), ..own_row(cluster) };
    match (changes::change(cluster, MemberChange::Announce(row)).await, moved_to) {
        (Ok(()), Some(urls)) => {
            tracing::info!(urls = urls.join(","), "updated this member's peer URLs in the membership")
        }
        (Ok(()), None) => {}
        (Err(error), _) => tracing::debug!(%error, "failed to announce this member to the leader"),
    }
}
