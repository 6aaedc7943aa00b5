//! How long the voters need for a flush, without the time for its bytes. Followers say so in their responses to heartbeats.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::log_thread::SharedLog;

/// See the module documentation.
pub(super) struct FlushTimes {
    log: Arc<SharedLog>,
    /// A follower that has been silent for this long is not part of the quorum.
    election: Duration,
    reports: Mutex<BTreeMap<u64, FlushReport>>,
}

struct FlushReport {
    flush: Duration,
    at: Instant,
}

impl FlushTimes {
    pub(super) fn new(log: Arc<SharedLog>, election: Duration) -> Arc<FlushTimes> {
        Arc::new(FlushTimes { log, election, reports: Mutex::default() })
    }

    pub(super) fn note_report(&self, voter: u64, flush: Duration) {
        let mut reports = self.reports.lock();
        reports.retain(|_, report| report.at.elapsed() < self.election);
        reports.insert(voter, FlushReport { flush, at: Instant::now() });
    }

    /// Returns the time in which most of the running voters have flushed.
    pub(super) fn of_quorum(&self) -> Duration {
        let reports = self.reports.lock();
        let recent = reports.values().filter(|report| report.at.elapsed() < self.election);
        let mut flushes: Vec<Duration> = recent.map(|report| report.flush).collect();
        drop(reports);

        flushes.push(self.log.flush_time());
        flushes.sort_unstable();
        flushes[flushes.len() / 2]
    }

    /// Returns how long the slowest follower took when it was last heard. That outlasts this member's term.
    pub(super) fn of_slowest_follower(&self) -> Duration {
        self.reports.lock().values().map(|report| report.flush).max().unwrap_or_default()
    }
}
