//! A fast path for the leader of a single-member cluster.
//!
//! Such a leader needs no heartbeats or elections, so the timers are stopped and the Raft thread may block on the disk.
//! That thread writes the log and applies the entries itself. The steps of a write and their order are unchanged, but a
//! put wakes two threads instead of five:
//!
//! ```text
//!   several members   net ─► raft ─► log ─► raft ─► apply ─► net
//!   a single member   net ─► raft (append, flush, commit, apply) ─► net
//! ```
//! Proposals that arrive during a flush wait in the queue of `batches` or of openraft, and become one batch.
use std::sync::Arc;

use openraft::ServerState;
use tokio::sync::watch;

use super::role::RoleWatch;
use crate::threads::Threads;

/// The thread that writes entries to the log, or applies them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Executor {
    /// The log thread, or the apply thread.
    Thread,
    /// Raft's own thread.
    InPlace,
}

/// Tracks whether this member is the leader of a single-member cluster. It lags slightly behind openraft, so it must
/// only be used to decide where and when work runs, never for correctness.
pub(super) struct SingleMember {
    is_single: watch::Sender<bool>,
    threads: Arc<dyn Threads>,
}

impl SingleMember {
    pub(super) fn new(threads: Arc<dyn Threads>) -> Arc<SingleMember> {
        Arc::new(SingleMember { is_single: watch::Sender::new(false), threads })
    }

    /// Returns the executor for the next entries.
    pub(super) fn executor(&self) -> Executor {
        if *self.is_single.borrow() && self.threads.tasks_may_block() {
            Executor::InPlace
        } else {
            Executor::Thread
        }
    }

    /// Tracks the membership and the leader until openraft stops.
    pub(super) async fn track(self: Arc<Self>, mut role: RoleWatch) {
        loop {
            let is_single = {
                let now = role.borrow_and_update();
                now.state == ServerState::Leader
                    && now.membership_config.nodes().map(|(id, _)| *id).eq([now.id])
            };
            self.is_single.send_replace(is_single);
            if role.changed().await.is_err() {
                return;
            }
        }
    }

    /// Waits until the cluster has other members or this member is not the leader.
    pub(super) async fn until_replicated(&self) {
        drop(self.is_single.subscribe().wait_for(|is_single| !is_single).await);
    }
}
