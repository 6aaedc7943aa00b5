//! Schedules the periodic tasks that monitor or contact other members.
//!
//! Each task has its own [`Rounds`], so that one that waits for a dead peer does not delay the others.
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::ReplicaState;

/// The schedule of one task. In a single-member cluster the task sleeps until a member is added, unless it asks for
/// [`Rounds::when_single`].
pub(crate) struct Rounds<'a> {
    replica: &'a ReplicaState,
    interval: Duration,
    when_single: Duration,
    is_due: bool,
}

impl<'a> Rounds<'a> {
    /// Returns a schedule that pauses for `interval` before each round.
    pub(crate) fn every(interval: Duration, replica: &'a ReplicaState) -> Self {
        Rounds { replica, interval, when_single: Duration::from_secs(24 * 3600), is_due: false }
    }

    /// Leaves out the pause before the first round.
    pub(crate) fn starting_now(self) -> Self {
        Rounds { is_due: true, ..self }
    }

    /// Sets the pause in a single-member cluster.
    pub(crate) fn when_single(self, interval: Duration) -> Self {
        Rounds { when_single: interval, ..self }
    }

    /// Waits until the next round is due. Returns `false` if the member has stopped.
    pub(crate) async fn next(&mut self) -> bool {
        if !std::mem::take(&mut self.is_due) && self.replica.alive().is_ok() {
            let has_peers = timeout(self.when_single, self.replica.raft.until_replicated()).await.is_ok();
            if has_peers {
                sleep(self.interval).await;
            }
        }

        self.replica.alive().is_ok()
    }
}
