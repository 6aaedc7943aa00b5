//! The parts of this member's health report that are collected in the background.
use std::collections::VecDeque;
use std::time::Duration;

use bramble_health::{Observations, Resources};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::raft::Standing;

/// The maximum number of leader changes that are remembered.
const LEADER_CHANGES_MAX: usize = 100;

/// How long a report waits for a fresh measurement before falling back to the previous one, because the disk may be
/// stalled.
const MEASURE_TIMEOUT: Duration = Duration::from_millis(300);

/// Triggers the task that measures this member's resources, and waits for its result.
#[derive(Default)]
pub(crate) struct Measuring {
    pub(crate) wanted: Notify,
    pub(crate) done: Notify,
}

impl Measuring {
    pub(crate) async fn refresh(&self) {
        let done = self.done.notified();
        self.wanted.notify_one();
        let _ = timeout(MEASURE_TIMEOUT, done).await;
    }
}

/// The parts of this member's report that are collected in the background rather than per request.
#[derive(Default)]
pub(crate) struct OwnHealth {
    /// See [`Measuring`].
    pub(crate) resources: Resources,
    pub(crate) observations: Observations,
    pub(crate) leaderless_since: Option<Instant>,
    /// The term of each new leader, and when it was first seen.
    pub(crate) leaders: VecDeque<(u64, Instant)>,
}

impl OwnHealth {
    pub(crate) fn note_standing(&mut self, standing: Standing) {
        let now = Instant::now();
        self.leaderless_since = standing.leader.is_none().then(|| self.leaderless_since.unwrap_or(now));
        if standing.leader.is_some() && self.leaders.back().is_none_or(|(term, _)| *term < standing.term) {
            self.leaders.push_back((standing.term, now));
        }
        if self.leaders.len() > LEADER_CHANGES_MAX {
            self.leaders.pop_front();
        }
    }
}
