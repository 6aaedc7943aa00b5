//! Purges the entries that the engine has flushed.
//!
//! ```text
//!   a single member          ─► all of them, which speeds up the next start
//!   half of the ring is free ─► none
//!   otherwise                ─► those that `retention` does not keep for other members
//! ```
use std::sync::atomic::Ordering;

use bramble_core::types::LogId;
use openraft::RaftMetrics;
use openraft::async_runtime::WatchReceiver;

use super::consensus::Consensus;
use super::lagging::replication;
use super::log_thread::LogOp;
use super::machine::RunningRaft;
use super::retention::{LogBounds, PurgePlan};
use super::standing::Metrics;
use super::types::{RaftLogId, TypeConfig};

impl Consensus {
    /// Records that the engine has flushed everything up to `durable`, so that the log may purge it.
    pub(crate) fn note_durable(&self, durable: LogId) {
        self.applied.note_durable(durable);
        self.log.submit(LogOp::Durable(durable), |_| {});
        let raft = self.core().clone();
        // openraft's snapshot ends at the durable entry; openraft purges only what its snapshot covers.
        drop(self.spawn(async move { drop(raft.trigger().snapshot().await) }));
        self.trim();
    }

    /// Purges the entries that no member needs, if the log is full enough.
    pub(crate) fn trim(&self) {
        let Some(durable) = self.applied.durable() else { return };
        let purged = self.log.visible(|visible| visible.purged).map_or(0, |id| id.index);
        let usage = self.log.counts().usage;

        let plan = if self.sole_leader().is_some() {
            PurgePlan { end: durable.index, left_behind: Vec::new() }
        } else if usage.used_bytes * 2 < usage.ring_bytes {
            return;
        } else {
            self.plan_purge(purged, durable.index)
        };
        if plan.end <= purged && plan.left_behind.is_empty() {
            return;
        }

        // Request the purge first, because openraft would open the same stream again without it.
        let requested = self.request_purge(plan.end);
        let lagging = self.lagging.clone();
        drop(self.spawn(async move {
            requested.await;
            plan.left_behind.into_iter().for_each(|member| lagging.end_stream(member));
        }));
    }

    /// Returns whether a full log is no fault of this leader's store, because it holds what the quorum has yet to receive.
    pub(crate) fn log_awaits_quorum(&self) -> bool {
        let Some(durable) = self.applied.durable() else { return false };
        let purged = self.log.visible(|visible| visible.purged).map_or(0, |id| id.index);
        let for_room = self.log.purge_for_room().map_or(0, |id| id.index);

        let has_flushed_all = durable.index + 1 >= self.applied.next_index();
        has_flushed_all || self.plan_purge(purged, durable.index).end < for_room.min(durable.index)
    }

    fn plan_purge(&self, purged: u64, durable: u64) -> PurgePlan {
        // openraft purges all that was requested, or nothing.
        let requested = self.purge_requested.load(Ordering::Relaxed);
        let for_room =
            self.log.purge_for_room().filter(|id| id.index > purged).map(|id| id.index.max(requested));

        let mut replication = replication(&self.metrics().borrow_watched(), self.election);
        if let Some(images) = self.images.upgrade() {
            for follower in &mut replication.followers {
                follower.expected =
                    follower.matched.max(images.sent_to(follower.id).map_or(0, |id| id.index));
            }
        }
        replication.plan_purge(LogBounds { purged, for_room, durable })
    }

    fn request_purge(&self, end: u64) -> impl Future<Output = ()> + use<> {
        self.purge_requested.fetch_max(end, Ordering::Relaxed);
        purge(self.core().clone(), self.metrics().clone(), end)
    }
}

fn index(id: Option<&RaftLogId>) -> u64 {
    id.map_or(0, |id| id.index)
}

/// Purges the log up to `end`, once openraft's snapshot covers that index.
async fn purge(raft: RunningRaft, mut metrics: Metrics, end: u64) {
    let is_covered = |metrics: &RaftMetrics<TypeConfig>| {
        metrics.running_state.is_err() || index(metrics.snapshot.as_ref()) >= end
    };
    while !is_covered(&metrics.borrow_and_update()) {
        if metrics.changed().await.is_err() {
            return;
        }
    }
    let _ = raft.trigger().purge_log(end).await;
}
