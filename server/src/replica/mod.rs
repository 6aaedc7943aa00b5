//! The replica: proposes changes, applies them once they are committed, and returns the results. Reads see the applied
//! state.
//!
//! ```text
//! client ─ propose ─► access ─► queue ─► raft ─► log thread (one write, one flush) ─► committed
//!    ▲                                                                                    │
//!    └── answer ◄── apply thread (one engine batch per group) ◄───────────────────────────┘
//!                        └─ observers: leases, tokens, wear, watches
//! ```
//! The observers, the components that attach changes to proposals ([`Piggyback`]) and the free-space check
//! ([`SpaceGate`]) are injected at startup, so the replica does not depend on their implementations.
mod access;
mod admission;
pub(crate) mod answers;
mod apply;
mod barrier;
mod early_checks;
mod engine_tasks;
mod lateness;
mod leader_log;
mod lookups;
mod observers;
mod pacing;
mod pending;
mod pins;
mod proposals;
mod reads;
mod replies;
mod revocations;
mod rounds;
mod start;
mod state;
mod write_queue;
mod write_wait;

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bramble_core::alarm::cost_bytes;
use bramble_core::command::{Action, Origin};
use bramble_core::store::{AnswerBudget, Reply};
use bramble_core::types::LeaseId;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::{oneshot, watch};

use crate::error::{Error, NotNow, Unknown};
use crate::limits::budget::{BudgetPermit, Kind, Share};
use crate::limits::refusals::Exceeded;
use crate::metrics::{Metrics, Scrape};
use crate::peer::{PeerRequest, PeerResponse};
use crate::raft::ConsensusError;
use crate::trace;
pub(crate) use access::{AccessControl, CheckedUser, UserView};
use answers::Caller;
use barrier::ReadBarrier;
pub(crate) use early_checks::API_SERVER_KEY;
pub(crate) use engine_tasks::EngineTasks;
pub(crate) use leader_log::LeaderLog;
pub(crate) use lookups::Lookups;
pub(crate) use observers::Observer;
pub(crate) use pins::{Holder, Pinned, Released};
use proposals::Proposer;
pub(crate) use proposals::{OnSettled, Piggyback};
pub(crate) use reads::{COPIES, Larger, Reads, Size};
pub(crate) use rounds::Rounds;
pub(crate) use start::{Beginning, Hooks, OpenedStore, ReplicaThreads, Setup, start};
pub(crate) use state::{ReplicaState, View};
pub(crate) use write_queue::Episode;
pub(crate) use write_wait::WriteWait;

/// How often the path of a write is checked for obstacles.
const WRITE_WAIT_INTERVAL: Duration = Duration::from_secs(1);

/// Decides whether there is space for a change before the change is proposed.
pub(crate) trait SpaceGate: Send + Sync {
    /// Returns whether there is space for `cost` more bytes. Calls `size` only if the last known size is not sufficient
    /// to decide.
    fn admits(&self, cost: u64, size: &dyn Fn() -> u64) -> bool;

    /// Raises the alarm that makes all members reject changes that consume space.
    fn raise_alarm<'a>(&'a self, replica: &'a Replica) -> BoxFuture<'a, ()>;
}

/// A running replica. It dereferences to the [`ReplicaState`] that all its parts share.
pub(crate) struct Replica {
    state: Arc<ReplicaState>,
    pub(crate) barrier: ReadBarrier,
    pub(crate) access: AccessControl,
    pub(crate) reads: Reads,
    pub(crate) engine: EngineTasks,
    /// The revision up to which compacted versions have been erased; -1 until this process has erased any versions.
    pub(crate) erased: watch::Receiver<i64>,
    /// Whether the last write of [`API_SERVER_KEY`] found no space. A store can fill up before that key first exists.
    pub(crate) has_refused_compactor: AtomicBool,
    proposer: Proposer,
    pub(crate) gate: Arc<dyn SpaceGate>,
    /// The share of the memory budget for in-process callers.
    own_share: Arc<Share>,
    pub(crate) metrics: Arc<Metrics>,
}

impl Deref for Replica {
    type Target = ReplicaState;

    fn deref(&self) -> &ReplicaState {
        &self.state
    }
}

impl Replica {
    /// Returns the caller's budget permit, or a new permit for an in-process caller.
    pub(crate) async fn permit(&self, caller: &Caller, kind: Kind) -> Result<Arc<BudgetPermit>, NotNow> {
        match &caller.place {
            Some(permit) => Ok(permit.clone()),
            None => self.own_share.admit(kind.into(), || 0).await,
        }
    }

    /// Checks the caller's permissions and the free space, proposes the action, and waits for the reply.
    pub(crate) async fn propose(&self, caller: &Caller, action: Action) -> Result<Reply, Error> {
        match self.propose_or_leave_out(caller, action).await? {
            Reply::LeftOut { .. } => {
                self.own_share.refuse(Exceeded::AnswerBytes, "a quarter of the memory for responses");
                Err(Unknown::AnswerLeftOut.into())
            }
            reply => Ok(reply),
        }
    }

    /// Like [`Replica::propose`], but returns `Reply::LeftOut` if the reply does not fit in memory.
    pub(crate) async fn propose_or_leave_out(&self, caller: &Caller, action: Action) -> Result<Reply, Error> {
        let origin = self.proposing_user(caller, &action).await?;
        let permit = self.permit(caller, Kind::Requests).await?;
        let cost = cost_bytes(&action);
        let is_compactor = early_checks::begins_compaction(&action);
        let proposal = self.proposer.encode(origin, None, action)?;
        if is_compactor {
            // Boxed, because every layer above copies the future of each write.
            Box::pin(self.admit_compactor(cost)).await?;
        } else {
            self.admit_space(cost).await?;
        }
        let reply = self.proposer.commit(proposal, Some(&permit)).await;
        trace::step("process raft request");
        Ok(reply?.complete(self, &permit).await?)
    }

    /// Proposes an action on behalf of `origin`. Permissions are not checked until the entry is applied.
    pub(crate) async fn propose_as(&self, origin: Origin, action: Action) -> Result<Reply, Error> {
        self.alive()?;
        Ok(self.proposer.commit(self.proposer.encode(origin, None, action)?, None).await?.reply)
    }

    /// Proposes an action on behalf of the member itself.
    pub(crate) async fn propose_own(&self, action: Action) -> Result<Reply, Error> {
        self.propose_as(Origin::default(), action).await
    }

    /// Proposes an action as the leader of `term`. If the entry is appended in any other term, it is rejected with
    /// `Refusal::Overtaken`.
    pub(crate) async fn propose_fenced(&self, action: Action, term: u64) -> Result<Reply, Error> {
        self.alive()?;
        Ok(self
            .proposer
            .commit(self.proposer.encode(Origin::default(), Some(term), action)?, None)
            .await?
            .reply)
    }

    /// Appends a command forwarded by a follower, if this member is the leader in `term`. Waits until the entry is
    /// committed or can no longer be committed. Returns the error, or `None` if applying the log will determine the
    /// outcome.
    pub(crate) async fn append_for_another(&self, term: u64, command: Bytes) -> Option<ConsensusError> {
        let Some(slot) = self.proposer.admit_forwarded(command.len()).await else {
            return Some(ConsensusError::Busy);
        };

        // The follower applies the entry itself, so neither the slot nor the response waits for this member's store.
        let (commit, committed) = oneshot::channel();
        let on_commit = Box::new(move || {
            slot.committed();
            let _ = commit.send(());
        });
        let (settle, settled) = oneshot::channel();
        let on_settled = move |error| {
            let _ = settle.send(error);
        };
        self.proposer.append(term, command, Some(on_commit), on_settled).await;
        match committed.await {
            Ok(()) => None,
            Err(_) => settled.await.ok().flatten(),
        }
    }

    /// Returns whether this leader has appended a revocation of the lease that it has not applied yet.
    pub(crate) fn is_revoking(&self, lease: LeaseId) -> bool {
        self.proposer.revocations.contains(lease)
    }

    /// Returns the hash of the history up to `revision` (0 means the newest revision), and the revision that was used.
    pub(crate) async fn hash_kv(&self, view: View, revision: i64) -> Result<(u32, i64), Error> {
        let metrics = self.metrics.clone();
        let hash = move |view: &View, room: AnswerBudget<'_>| {
            metrics.reads.hash_kv(|| view.hash_kv_within(revision, room))
        };
        self.reads.scan(view, hash).await
    }

    /// Sends a request to the leader. Returns `None` if there is no leader, this member is the leader, or the leader
    /// does not respond.
    pub(crate) async fn ask_leader(&self, ask: PeerRequest, within: Duration) -> Option<PeerResponse> {
        self.raft.ask_leader(ask, within).await
    }

    /// Abandons all pending proposals and reports an unknown outcome to their callers.
    pub(crate) fn abandon(&self) {
        self.proposer.abandon();
    }

    /// Returns for how long writes have made no progress, and why.
    pub(crate) fn write_wait(&self) -> WriteWait {
        self.proposer.write_wait()
    }

    /// Returns the latest period in which clients wrote more than could be committed.
    pub(crate) fn saturation(&self) -> Option<Episode> {
        self.proposer.queue.saturation()
    }

    /// Returns the size of all writes that have passed this member's queue, and are no longer in flight.
    pub(crate) fn released_bytes(&self) -> u64 {
        let usage = self.proposer.queue.usage();
        usage.admitted_bytes - usage.in_flight_bytes as u64
    }

    /// Notices when writes begin to wait although this member has no client. Runs until the member stops.
    pub(crate) async fn time_write_waits(self: Arc<Self>) {
        let mut rounds = Rounds::every(WRITE_WAIT_INTERVAL, &self).when_single(WRITE_WAIT_INTERVAL * 10);
        while rounds.next().await {
            self.write_wait();
        }
    }

    /// Releases the pinned views that are past their limits. Runs until the task is aborted.
    pub(crate) async fn limit_pins(self: Arc<Self>) {
        loop {
            self.pins.sweep_is_due().await;
            self.pins.sweep(self.space());
        }
    }

    /// Returns the number of readers waiting at the barrier.
    pub(crate) fn queued_readers(&self) -> usize {
        self.barrier.queued()
    }

    /// Reports metrics for in-flight proposals.
    pub(crate) fn export_metrics(&self, scrape: &mut Scrape) {
        self.proposer.export_metrics(scrape);
    }
}
