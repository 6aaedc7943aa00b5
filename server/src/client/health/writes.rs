//! Decides whether this member can commit writes, for the probes.
use std::fmt;
use std::time::Duration;

use bramble_health::StallCause;
use tokio::time::Instant;

use crate::client::Client;
use crate::cluster::reachability::health;

/// The leader is asked at most this often, so that probes cannot amplify the traffic between members.
const ASK_INTERVAL_MIN: Duration = Duration::from_millis(500);

/// Why writes have not been committed for longer than the request timeout.
#[derive(Clone, Copy, Debug)]
pub(crate) enum StalledWrites {
    Here(StallCause),
    AtLeader(StallCause),
}

impl fmt::Display for StalledWrites {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StalledWrites::Here(cause) => write!(f, "this member cannot commit writes: {}", cause.reason()),
            StalledWrites::AtLeader(cause) => {
                write!(f, "the leader cannot commit writes: {}", cause.reason())
            }
        }
    }
}

/// What the leader has said about its writes.
pub(super) struct LeaderAnswer {
    leader: u64,
    cause: Option<StallCause>,
    valid_until: Instant,
}

impl Client {
    /// Returns why a write through this member would not be committed. It writes nothing.
    pub(crate) async fn stalled_writes(&self) -> Option<StalledWrites> {
        match health::own_writes(&self.services.cluster).stall.map(|stall| stall.cause) {
            Some(cause) if cause != StallCause::Leader => Some(StalledWrites::Here(cause)),
            // A follower without clients does not notice that the leader holds all proposals.
            own => self.stall_at_leader().await.map(StalledWrites::AtLeader).or(own.map(StalledWrites::Here)),
        }
    }

    async fn stall_at_leader(&self) -> Option<StallCause> {
        let replica = self.replica();
        let leader = replica.raft.status().leader.filter(|leader| *leader != replica.ids.member)?;
        let mut latest = self.services.diagnosis.leader_answer.lock().await;
        if let Some(answer) = latest.as_ref()
            && answer.leader == leader
            && Instant::now() < answer.valid_until
        {
            return answer.cause;
        }

        let asked_at = Instant::now();
        let report = health::request_report(&self.services.cluster, leader).await;
        let seen = report.ok().and_then(|report| report.observations).unwrap_or_default();
        let cause = seen.write_stall.filter(|stall| stall.stops_cluster).map(|stall| stall.cause);

        // No stall can begin until the leader's writes have waited for the rest of the request timeout.
        let rest = replica.request_timeout().saturating_sub(Duration::from_millis(seen.write_wait_ms));
        let valid_until = (asked_at + rest).max(Instant::now() + ASK_INTERVAL_MIN);
        *latest = Some(LeaderAnswer { leader, cause, valid_until });
        cause
    }
}
