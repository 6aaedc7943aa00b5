//! Decides which log entries can be purged, and which are retained for other members.
//!
//! ```text
//!   half of the ring is free ─► nothing
//!   the log has room         ─► what the engine has flushed, and every other member has or gets with a snapshot
//!   the log has no room      ─► what the engine has flushed: members that lag behind get a snapshot
//! ```
//! Sending a snapshot takes time. If the entries written during the transfer were purged, the member would need another
//! snapshot, and this would repeat for as long as clients write. A single-member cluster purges all flushed entries
//! immediately, which speeds up the next startup.
use std::time::Duration;

use bramble_store::log::Usage;
use bramble_store::types::LogId;
use openraft::async_runtime::WatchReceiver;
use openraft::{Raft, RaftMetrics};
use tokio::time::timeout;

use super::consensus::Consensus;
use super::log_thread::LogOp;
use super::machine::StateMachine;
use super::standing::Metrics;
use super::types::{self, RaftLogId, TypeConfig};

impl Consensus {
    /// Records that the engine has flushed everything up to `durable`, so that the log may purge it.
    pub fn note_durable(&self, durable: LogId) {
        self.applied.note_durable(durable);
        self.log.submit(LogOp::Durable(durable), |_| {});
        let raft = self.core().clone();
        // openraft's snapshot ends at the durable entry; openraft purges only what its snapshot covers.
        drop(self.spawn(async move { drop(raft.trigger().snapshot().await) }));
        self.trim();
    }

    /// Purges the entries that no member needs, if the log is full enough.
    pub fn trim(&self) {
        let Some(durable) = self.applied.durable() else { return };
        let purged = self.log.visible(|visible| visible.purged).map_or(0, |id| id.index);
        let end = match (self.sole_leader(), self.log.counts().usage) {
            (Some(_), _) => durable.index,
            (None, usage) if usage.used_bytes * 2 < usage.ring_bytes => return,
            (None, usage) if has_room(&usage) => durable.index.min(self.min_match_index(purged)),
            (None, _) => durable.index,
        };

        if end > purged {
            drop(self.spawn(purge(self.core().clone(), self.metrics().clone(), end)));
        }
    }

    /// Purges everything that the engine has flushed, even if other members need it. Returns whether the purge
    /// completed before the timeout.
    pub async fn forget_flushed(&self, within: Duration) -> bool {
        let Some(end) = self.applied.durable().map(|durable| durable.index) else { return false };
        let mut metrics = self.metrics().clone();
        let purged_all = async {
            purge(self.core().clone(), metrics.clone(), end).await;
            while index(metrics.borrow_and_update().purged.as_ref()) < end {
                metrics.changed().await.ok()?;
            }
            Some(())
        };
        matches!(timeout(within, purged_all).await, Ok(Some(())))
    }

    /// Returns the highest index that every other member has, or will have once its snapshot is installed. Members that
    /// lack purged entries are ignored: they need a snapshot in any case.
    fn min_match_index(&self, purged: u64) -> u64 {
        let images = self.images.upgrade();
        let metrics = self.metrics().borrow_watched();
        let is_other = |id: u64| {
            id != metrics.id && types::peer_in(metrics.membership_config.membership(), id).is_some()
        };
        let others = metrics.replication.iter().flatten().filter(|(id, _)| is_other(**id));
        let matched = others.map(|(id, matching)| {
            let sent = images.as_ref().and_then(|images| images.sent_to(*id));
            index(matching.as_ref()).max(sent.map_or(0, |id| id.index))
        });
        matched.filter(|index| *index >= purged).min().unwrap_or(u64::MAX)
    }
}

/// Returns whether the log has room to keep entries for other members. Half of the ring buffer is reserved for entries
/// written before the next engine flush.
fn has_room(usage: &Usage) -> bool {
    !usage.disk_full && usage.used_bytes + usage.ring_bytes / 2 <= usage.most_bytes
}

fn index(id: Option<&RaftLogId>) -> u64 {
    id.map_or(0, |id| id.index)
}

/// Purges the log up to `end`, once openraft's snapshot covers that index.
async fn purge(raft: Raft<TypeConfig, StateMachine>, mut metrics: Metrics, end: u64) {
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
