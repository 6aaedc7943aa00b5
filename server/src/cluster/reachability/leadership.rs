//! Transfers leadership to another member. If a transfer stalls, Raft's timers make this member step down.
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::successor::{self, stored_entries};
use crate::cluster::state::Cluster;
use crate::error::{Error, NotNow};
use crate::replica::Replica;

/// How long a successor may take to catch up. A refusal must arrive within the 5 s that etcdctl waits.
const FIT_WITHIN: Duration = Duration::from_secs(3);

/// If this member is the leader, transfers leadership to the best active voter, so that the cluster need not
/// wait for an election timeout. `reason` appears in the logs.
pub(crate) async fn resign(cluster: &Cluster, reason: &'static str) {
    let replica = &cluster.replica;
    if !replica.leads() || replica.failure.tripped() {
        return;
    }

    if let Some(successor) = successor::choose(cluster, replica.timing.election, |_| true).await {
        leave_to(replica, successor, reason).await;
    }
}

/// Gives up the leadership, to `successor` if that works, and otherwise to whom the voters elect.
pub(super) async fn leave_to(replica: &Replica, successor: u64, reason: &'static str) {
    if let Err(error) = transfer(replica, successor, reason).await {
        let member = format!("{successor:x}");
        tracing::warn!(%error, member, "the leadership transfer failed; the voters will elect a leader");
    }
}

/// Returns how long a transfer that is not urgent waits for its successor.
pub(crate) fn time_to_become_fit(replica: &Replica) -> Duration {
    FIT_WITHIN + replica.timing.heartbeat * 2
}

/// Like [`transfer`], once `target` has answered a new heartbeat and has the committed entries. Writes pause from then
/// on, and until the next election if the transfer fails.
pub(crate) async fn transfer_if_fit(
    replica: &Replica,
    target: u64,
    reason: &'static str,
) -> Result<(), Error> {
    let raft = &replica.raft;
    let begun = Instant::now();
    let committed = raft.status().committed.map_or(0, |id| id.index);
    let stored = stored_entries(replica, target);
    let is_fit = || {
        // On a saturated link, the heartbeat waits behind entries, whose acknowledgement is an answer too.
        let has_answered = raft.heard_of(begun.elapsed().as_millis() as u64).contains(&target)
            || stored_entries(replica, target) > stored;
        has_answered && stored_entries(replica, target) > committed
    };
    if !holds_within(replica, time_to_become_fit(replica), is_fit).await {
        return Err(NotNow::BadTransferee.into());
    }

    // A transfer leaves the successor less than an election timeout to get the remaining entries.
    let _pause = raft.pause_proposals();
    catch_up(replica, target, replica.request_timeout() / 2).await;
    transfer(replica, target, reason).await
}

/// Returns whether `target` gets the whole log in time. The caller must have paused the proposals.
pub(super) async fn catch_up(replica: &Replica, target: u64, within: Duration) -> bool {
    let is_over = || !replica.leads() || stored_entries(replica, target) > replica.raft.last_index();
    holds_within(replica, within, is_over).await
}

async fn holds_within(replica: &Replica, time: Duration, condition: impl Fn() -> bool) -> bool {
    let polling = async {
        while !condition() {
            sleep(replica.timing.heartbeat / 4).await;
        }
    };
    timeout(time, polling).await.is_ok()
}

/// Transfers leadership to the voter `target`, and waits until it is the leader.
async fn transfer(replica: &Replica, target: u64, reason: &'static str) -> Result<(), Error> {
    // As in etcd, allow one election timeout for the election, plus 1 s for the messages.
    let time_limit = replica.timing.election + Duration::from_secs(1);
    // During joint consensus, the next leader also needs a majority of the old voters. This member may be one of them
    // and may be stopping permanently, so it completes the membership change first.
    let _ = timeout(time_limit, replica.raft.finish_change()).await;
    replica.raft.hand_over(target, reason).await;

    let deadline = Instant::now() + time_limit;
    let mut seen = replica.raft.status();
    while seen.leader != Some(target) {
        match timeout_at(deadline, replica.raft.standing_change(seen)).await {
            Ok(Some(now)) => seen = now,
            Ok(None) => return Err(NotNow::Stopped.into()),
            Err(_) => return Err(NotNow::TransferTimedOut.into()),
        }
    }
    Ok(())
}
