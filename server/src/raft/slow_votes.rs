//! Gives an election the time that its flushes need.
//!
//! A vote is flushed before it is sent, and a pre-vote is not. So with slow disks, a pre-vote for the next term would
//! succeed before the current election ends, every time. A voter's pre-vote is therefore ignored while its vote is on
//! its way. A member neither grants nor counts pre-votes while the candidate that it has voted for may be waiting for other
//! voters. Both waits are bounded, and a dead voter delays no other.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Returns how long a member waits for a vote, or for the witness's promise.
pub(crate) fn vote_timeout(election: Duration) -> Duration {
    election * 3
}

/// See the module documentation.
#[derive(Default)]
pub(super) struct SlowVotes(Mutex<Votes>);

#[derive(Default)]
struct Votes {
    /// Each request that waits for a voter holds a clone.
    awaited: BTreeMap<u64, Arc<()>>,
    latency: Duration,
    winner_due_at: Option<Instant>,
}

impl SlowVotes {
    /// Runs a request for a vote.
    pub(super) async fn awaiting<T, E>(
        &self,
        voter: u64,
        request: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let sent_at = Instant::now();
        let _awaited = self.0.lock().awaited.entry(voter).or_default().clone();

        let response = request.await?;
        self.0.lock().latency = sent_at.elapsed();
        Ok(response)
    }

    /// Records that this member has given its vote, which took `flush`. The candidate's disk is probably similar.
    pub(super) fn granted(&self, flush: Duration, election: Duration) {
        let due_at = Instant::now() + (flush * 2).min(vote_timeout(election));
        let mut votes = self.0.lock();
        votes.winner_due_at = votes.winner_due_at.max(Some(due_at));
    }

    pub(super) fn expects_winner(&self) -> bool {
        self.0.lock().winner_due_at.is_some_and(|at| at > Instant::now())
    }

    /// Returns whether a pre-vote of this voter may start the next term.
    pub(super) fn counts_pre_vote_of(&self, voter: u64) -> bool {
        let is_awaited =
            self.0.lock().awaited.get(&voter).is_some_and(|requests| Arc::strong_count(requests) > 1);
        !is_awaited && !self.expects_winner()
    }

    /// Returns how long the last vote took to arrive.
    pub(super) fn latency(&self) -> Duration {
        self.0.lock().latency
    }
}
