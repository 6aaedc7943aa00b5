//! Keeps a full disk a local fault.
//!
//! ```text
//!   disk full ─┬─ the others have a leader, and a quorum with space ─► withdraw until there is space
//!              └─ they do not ─► take part on the reserve, and raise NOSPACE: reads and deletions still work
//! ```
//! A withdrawn member misses the deletions that would free its space. So it replicates on the reserve once the others
//! have shrunk enough.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::out_of_service;
use super::reachability::{leadership, successor};
use super::state::Cluster;
use super::transfer::state_transfer;
use crate::peer::proto as pb;
use crate::peer::{PeerRequest, PeerResponse};
use crate::replica::Rounds;
use crate::upkeep::quota::Quota;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const SINGLE_MEMBER_INTERVAL: Duration = Duration::from_secs(10);
/// Applies while the member catches up on the reserve.
const FLOOR_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// A withdrawn member leaves the others this many election timeouts to elect a leader.
const RETURN_AFTER_ELECTIONS: u32 = 3;

/// Checks the free space for as long as the member runs.
pub(crate) async fn run(cluster: Arc<Cluster>, quota: Arc<Quota>) {
    let replica = &cluster.replica;
    let raft = &replica.raft;
    let mut spared_at = Instant::now();

    let mut rounds =
        Rounds::every(CHECK_INTERVAL, replica).when_single(SINGLE_MEMBER_INTERVAL).starting_now();

    state_transfer::discard_partial(&cluster).await;

    while rounds.next().await {
        if !quota.is_disk_full().await {
            rejoin(&cluster, "the disk has space again");
            continue;
        }

        state_transfer::discard_partial(&cluster).await;
        let others = conditions(&cluster).await;
        if raft.is_withdrawn() && would_regain_space(&cluster, &quota, &others) {
            shrink(&cluster, &quota).await;
        } else if hand_over_to_others(&cluster, others).await {
            spared_at = Instant::now();
            withdraw(&cluster, &quota).await;
        } else if raft.is_withdrawn() {
            if spared_at.elapsed() >= replica.timing.election * RETURN_AFTER_ELECTIONS {
                rejoin(&cluster, "the other members are no quorum with space");
            }
        } else if raft.status().leader.is_some() && raft.has_vote() && quota.is_disk_full().await {
            quota.raise(replica).await;
        }
    }
}

/// Returns whether the disk would no longer be full if this member's data was as small as another member's.
fn would_regain_space(cluster: &Cluster, quota: &Quota, others: &BTreeMap<u64, pb::Condition>) -> bool {
    let own_bytes = cluster.replica.db_bytes();
    let Some(newest) = others.values().max_by_key(|other| other.applied) else { return false };
    let is_ahead = cluster.replica.position.borrow().is_some_and(|own| own.index < newest.applied);

    // Equal data differs in size between members, too.
    let gain = own_bytes.saturating_sub(newest.data_bytes);
    is_ahead && gain > own_bytes / 4 && quota.would_have_room_with(gain) && is_above_floor(quota)
}

fn is_above_floor(quota: &Quota) -> bool {
    quota.free_bytes() > quota.disk_limits().floor_bytes
}

/// Replicates on the reserve until there is space, the floor is reached, or it is time to compare again.
async fn shrink(cluster: &Cluster, quota: &Quota) {
    const PATIENCE: Duration = Duration::from_secs(30);
    let until = Instant::now() + PATIENCE;

    tracing::info!("the other members have less data; catching up on the reserve");
    cluster.replica.raft.set_shrinking(true);
    while quota.is_disk_full().await && is_above_floor(quota) && Instant::now() < until {
        tokio::time::sleep(FLOOR_CHECK_INTERVAL).await;
    }
    cluster.replica.raft.set_shrinking(false);
}

async fn withdraw(cluster: &Cluster, quota: &Quota) {
    let replica = &cluster.replica;
    if !replica.raft.is_withdrawn() {
        quota.clear_disk_alarm(replica).await;
        replica.raft.set_withdrawn(true);
        out_of_service::announce_withdrawal(cluster);
        tracing::warn!(
            free = quota.free_bytes(),
            "the disk is full; the other members continue without this one until it has space"
        );
    }
}

fn rejoin(cluster: &Cluster, reason: &str) {
    if cluster.replica.raft.is_withdrawn() {
        cluster.replica.raft.set_withdrawn(false);
        tracing::info!(reason, "this member replicates again");
    }
}

/// Returns whether the cluster works without this member. A leader first transfers its leadership.
async fn hand_over_to_others(cluster: &Cluster, others: BTreeMap<u64, pb::Condition>) -> bool {
    let raft = &cluster.replica.raft;
    let members = raft.members();

    // This member may be unable to reach a peer that the leader hears from.
    let contacts = others.values().flat_map(|condition| &condition.contacts);
    let heard =
        contacts.filter(|contact| Duration::from_millis(contact.ago_ms) < cluster.contacts.unreachable_after);
    let is_full = |id: &u64| {
        *id == cluster.replica.ids.member
            || others.get(id).is_some_and(|other| {
                other.free_bytes < cluster.environment.disk_budget.limits().reserve_bytes
            })
    };
    let mut available: BTreeSet<u64> =
        others.keys().copied().chain(heard.map(|contact| contact.member)).filter(|id| !is_full(id)).collect();

    let witness = raft.witness_status().filter(|status| status.failure.is_none());
    available.extend(witness.map(|status| status.witness.id));
    if !members.voters.iter().all(|set| 2 * set.intersection(&available).count() > set.len()) {
        return false;
    }

    if !cluster.replica.leads() {
        return raft.status().leader.is_some()
            || others.values().any(|condition| !condition.contacts.is_empty());
    }

    let has_space = |id: &u64| others.contains_key(id) && available.contains(id);
    // The alternative is an alarm, so a voter on a slow link gets more time than an election would take.
    let patience = leadership::time_to_become_fit(&cluster.replica).max(cluster.replica.timing.election);
    let Some(successor) = successor::choose(cluster, patience, has_space).await else { return false };
    leadership::transfer_if_fit(&cluster.replica, successor, "its disk is full").await.is_ok()
}

async fn conditions(cluster: &Cluster) -> BTreeMap<u64, pb::Condition> {
    let raft = &cluster.replica.raft;
    let others = raft.members().peers.into_keys().filter(|id| *id != cluster.replica.ids.member);
    let asked = others.map(async |id| {
        match raft
            .ask(id, PeerRequest::Condition(pb::GetCondition {}), cluster.contacts.unreachable_after)
            .await
        {
            Ok(PeerResponse::Condition(condition)) => Some((id, condition)),
            _ => None,
        }
    });
    join_all(asked).await.into_iter().flatten().collect()
}
