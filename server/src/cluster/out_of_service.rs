//! Decides whether this member cannot serve clients for a long time. The listeners then send them to the others.
//!
//! An election or a partition is no such case: it may end at any moment, and no other member may be better off.
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::membership::reconcile::is_joining;
use super::reachability::health::own_observations;
use super::state::Cluster;
use super::state::own_health::COPYING;
use crate::replica::Rounds;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const SINGLE_MEMBER_INTERVAL: Duration = Duration::from_secs(10);
/// Most joins, snapshots and slow writes end sooner.
const LONG: Duration = Duration::from_secs(10);

pub(crate) async fn run(cluster: Arc<Cluster>) {
    let mut rounds = Rounds::every(CHECK_INTERVAL, &cluster.replica).when_single(SINGLE_MEMBER_INTERVAL);
    let mut copying_since = None;

    while rounds.next().await {
        let is_copying = is_joining(&cluster) || cluster.incoming.try_lock().is_err();
        copying_since = is_copying.then(|| copying_since.unwrap_or_else(Instant::now));

        let reason =
            lack_of_space(&cluster).or_else(|| other_reason(&cluster, copying_since).map(str::to_owned));
        cluster.out_of_service.send_if_modified(|current| {
            let is_changed = current.is_empty() != reason.is_none();
            *current = reason.unwrap_or_default();
            is_changed
        });
    }
}

/// Takes the member out of service before the next check.
pub(super) fn announce_withdrawal(cluster: &Cluster) {
    cluster.out_of_service.send_replace(lack_of_space(cluster).unwrap_or_default());
}

fn lack_of_space(cluster: &Cluster) -> Option<String> {
    if !cluster.replica.raft.is_withdrawn() && cluster.health.lock().snapshot_needs_bytes().is_none() {
        return None;
    }
    let finding = bramble_health::lack_of_space(&cluster.config.name, &own_observations(cluster))?;
    Some(format!("{}. {}", finding.text, finding.advice))
}

fn other_reason(cluster: &Cluster, copying_since: Option<Instant>) -> Option<&'static str> {
    let replica = &cluster.replica;
    let leader = replica.raft.status().leader;

    if leader == Some(replica.ids.member) {
        None
    } else if replica.raft.log_wait() >= LONG {
        // It may know no leader only because it cannot record the new term.
        Some("a write to its disk hangs. Use another member, and check the kernel log for I/O errors")
    } else if leader.is_some() && copying_since.is_some_and(|since| since.elapsed() >= LONG) {
        Some(COPYING)
    } else {
        None
    }
}
