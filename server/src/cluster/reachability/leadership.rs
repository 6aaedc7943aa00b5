//! Transfers leadership to another member, at an operator's request, before the leader stops, or when its disk stalls.
use std::sync::Arc;
use std::time::Duration;

use bramble_health::StallCause;
use bramble_store::members::Members;
use tokio::time::{Instant, timeout, timeout_at};

use super::successor::{self, StorageReports, StorageState};
use crate::cluster::state::Cluster;
use crate::cluster::state::connectivity::Connectivity;
use crate::error::{Error, NotNow};
use crate::replica::{Replica, Rounds};

/// How long a successor may take to catch up. A refusal must arrive within the 5 s that etcdctl waits.
const FIT_WITHIN: Duration = Duration::from_secs(3);
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Number of election timeouts after which a leader with a stalled disk transfers leadership even if clients are
/// unaffected, because the followers persist the writes and the leader buffers them in memory.
const DISK_STALL_ELECTIONS: u32 = 5;
/// Number of election timeouts for which a leader's store may make no progress, after the request timeout has passed.
const STORE_STALL_ELECTIONS: u32 = 10;

/// Checks a leader's storage for as long as the member runs. This is a task of its own, because one that also writes would
/// wait for the very stall that it is to notice.
pub(crate) async fn resign_when_stalled(cluster: Arc<Cluster>) {
    let replica = &cluster.replica;
    let mut detector = StallDetector::default();
    let mut rounds = Rounds::every(STALL_CHECK_INTERVAL, replica).starting_now();

    while rounds.next().await {
        if replica.leads()
            && let Some(reason) = detector.reason_to_resign(replica, &replica.raft.members())
        {
            tracing::warn!("transferring leadership, because {reason}");
            resign(&cluster, reason).await;
        }
    }
}

/// Tells a leader's stalled disk from a cluster whose disks are all slow. There, transfers would only restart the TTLs
/// of all leases, again and again.
#[derive(Default)]
struct StallDetector {
    /// The end of the log at the previous check.
    last_index: u64,
    /// When no other voter had flushed that far.
    all_lagged_at: Option<Instant>,
    store_stalled_since: Option<Instant>,
}

impl StallDetector {
    /// Returns why the leader must resign, if its storage has stalled while another voter has kept up. Call it regularly.
    fn reason_to_resign(&mut self, replica: &Replica, members: &Members) -> Option<&'static str> {
        let raft = &replica.raft;
        let earlier_index = std::mem::replace(&mut self.last_index, raft.last_index());
        let mut others =
            members.peers.keys().filter(|id| members.is_voter(**id) && **id != replica.ids.member);
        if !others.any(|id| raft.progress(*id).is_some_and(|(matched, _)| matched > earlier_index)) {
            self.all_lagged_at = Some(Instant::now());
        }

        // A witness stores no entries, and a full buffer delays proposals. But if the quorum needs this disk, the clients
        // would wait for it under any leader.
        let commits_without_disk = raft.status().committed.is_some_and(|id| id.index >= earlier_index);
        let clients_wait = raft.witness_status().is_some_and(|witness| witness.is_voter)
            || commits_without_disk && raft.log_backlog_bytes() > 0;
        let limit = replica.timing.election * if clients_wait { 1 } else { DISK_STALL_ELECTIONS };

        let is_store_stalled = self.is_store_stalled(replica);
        if self.all_lagged_at.is_some_and(|at| at.elapsed() < limit) {
            None
        } else if raft.log_wait() >= limit {
            Some("its log disk is stalled")
        } else {
            is_store_stalled.then_some("its store is stalled")
        }
    }

    /// A store that does not apply or flush entries keeps the log from being purged, although the log's disk works. Commits
    /// prove nothing: a follower's proposals count against its limit until the leader has applied them.
    fn is_store_stalled(&mut self, replica: &Replica) -> bool {
        let stall = replica.write_wait().stall;
        let is_stalled =
            stall.is_some_and(|stall| matches!(stall.cause, StallCause::Apply | StallCause::LogFull));
        self.store_stalled_since = is_stalled.then(|| self.store_stalled_since.unwrap_or_else(Instant::now));

        let limit = replica.timing.election * STORE_STALL_ELECTIONS;
        self.store_stalled_since.take_if(|since| since.elapsed() >= limit).is_some()
    }
}

/// If this member is the leader, transfers leadership to the fittest active voter, so that the cluster need not
/// wait for an election timeout. `reason` appears in the logs.
pub(crate) async fn resign(cluster: &Cluster, reason: &'static str) {
    let replica = &cluster.replica;
    if !replica.leads() || replica.failure.tripped() {
        return;
    }

    if let Some(successor) = successor::choose(cluster, replica.timing.election, |_| true).await
        && let Err(error) = transfer(replica, successor, reason).await
    {
        tracing::warn!(%error, "the leadership transfer failed; the voters will elect a leader");
    }
}

/// Transfers leadership to a better-connected voter, so that more members can serve clients: see `connectivity`.
pub(crate) async fn transfer_to_better_connected(cluster: &Cluster, connectivity: Connectivity) {
    let replica = &cluster.replica;
    let reports = StorageReports::request(cluster).await;
    let fitness = |id| Some(reports.fitness(replica, id)).filter(|it| it.storage != StorageState::Stalled);
    let voters = replica.raft.members().voters;
    let Some(target) = connectivity.better_leader(&voters, replica.ids.member, fitness) else { return };

    let member = format!("{target:x}");
    tracing::warn!(
        member,
        "some voters and this leader cannot connect to each other: transferring leadership"
    );
    if let Err(error) = transfer(replica, target, "its connections to some voters were failing").await {
        tracing::warn!(%error, member, "the leadership transfer failed; the voters will elect a leader");
    }
}

/// Returns how long a transfer that is not urgent waits for its successor.
pub(crate) fn time_to_become_fit(replica: &Replica) -> Duration {
    FIT_WITHIN + replica.timing.heartbeat * 2
}

/// Like [`transfer`], once `target` has answered a new heartbeat and has the present log. Writes pause during a
/// transfer, and until the next election if it fails.
pub(crate) async fn transfer_if_fit(
    replica: &Replica,
    target: u64,
    reason: &'static str,
) -> Result<(), Error> {
    let raft = &replica.raft;
    let begun = Instant::now();
    let last_index = raft.last_index();
    let is_fit = || {
        raft.heard_of(begun.elapsed().as_millis() as u64).contains(&target)
            && raft.progress(target).is_some_and(|(matched, _)| matched > last_index)
    };

    while !is_fit() {
        if begun.elapsed() > time_to_become_fit(replica) {
            return Err(NotNow::BadTransferee.into());
        }
        tokio::time::sleep(replica.timing.heartbeat / 4).await;
    }
    transfer(replica, target, reason).await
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
