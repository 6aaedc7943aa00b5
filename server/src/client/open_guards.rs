//! The leases, locks and leaderships that this member holds, so that it can release them before it stops.
use std::time::{Duration, Instant};

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Without a quorum nothing can be released, and the leases expire instead.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

#[derive(Default)]
pub(crate) struct OpenGuards {
    /// Marks all guards as lost, before any is revoked.
    pub(super) closing: CancellationToken,
    pub(super) renewers: TaskTracker,
}

impl OpenGuards {
    pub(crate) async fn release_all(&self) {
        self.closing.cancel();
        self.renewers.close();
        if tokio::time::timeout(RELEASE_TIMEOUT, self.renewers.wait()).await.is_err() {
            tracing::warn!("cannot release {} leases or locks; they expire instead", self.renewers.len());
        }
    }

    /// The renewers run on the member's own runtime, so any other thread may block on them.
    pub(crate) fn release_all_blocking(&self) {
        self.closing.cancel();
        let begun = Instant::now();
        while !self.renewers.is_empty() && begun.elapsed() < RELEASE_TIMEOUT {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}
