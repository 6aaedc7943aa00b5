//! The timers of Raft: heartbeats, elections, and the step-down of a leader without a quorum.
//!
//! openraft's own timers are off. It uses its heartbeat interval and its shortest election timeout as the timeouts of
//! its requests too, so a link with a longer round trip would carry no heartbeat and no vote. With the timers here,
//! those two settings are only timeouts, and can be almost as long as the election timeout.
use std::sync::Arc;
use std::time::Duration;

use bramble_store::seams::Entropy;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::VoteRequest;
use openraft::{Instant as _, Raft, RaftMetrics, ServerState};
use tokio::time::{Instant, sleep};

use super::elections::Elections;
use super::eligibility::Eligibility;
use super::machine::Machine;
use super::single_member::SingleMember;
use super::types::{RaftLogId, RaftVote, Types};

/// Election timeouts after which a leader steps down once it has lost its quorum. Its heartbeats keep the members that it
/// still reaches from voting, and the others may need their votes.
const STEP_DOWN_AFTER: u32 = 2;
/// The most election timeouts that a candidate waits longer after losing again and again.
const BACKOFF_MAX: u32 = 3;
/// No member has this id.
const NOBODY: u64 = 0;

/// Returns how long an acknowledged heartbeat lets a leader take writes, and keeps its follower from voting. It ends
/// before the first follower starts an election.
pub(super) fn leader_lease(election: Duration) -> Duration {
    election * 9 / 10
}

/// Returns whether this member is the only voter.
pub(super) fn is_sole_voter(metrics: &RaftMetrics<Types>) -> bool {
    let config = metrics.membership_config.membership().get_joint_config();
    matches!(&config[..], [voters] if voters.len() == 1 && voters.contains(&metrics.id))
}

/// Returns whether a quorum has acknowledged a message that this leader sent in the last `within`.
pub(super) fn has_quorum(metrics: &RaftMetrics<Types>, within: Duration) -> bool {
    is_sole_voter(metrics) || metrics.last_quorum_acked.as_ref().is_some_and(|at| at.elapsed() < within)
}

/// See the module.
pub(super) struct Timers {
    pub(super) raft: Raft<Types, Machine>,
    pub(super) elections: Arc<Elections>,
    pub(super) eligibility: Arc<Eligibility>,
    pub(super) single: Arc<SingleMember>,
    pub(super) entropy: Arc<dyn Entropy>,
    pub(super) heartbeat: Duration,
    pub(super) election: Duration,
}

impl Timers {
    /// Runs until it is dropped.
    pub(super) async fn run(self) {
        loop {
            self.follow().await;
            self.lead().await;
        }
    }

    fn look<T>(&self, look: impl FnOnce(&RaftMetrics<Types>) -> T) -> T {
        look(&self.raft.metrics().borrow_watched())
    }

    /// Sends heartbeats for as long as this member is the leader.
    async fn lead(&self) {
        // Counted in heartbeats, so that a pause of this process does not count against the others.
        let mut without_quorum = Duration::ZERO;
        while let Some(has_quorum) =
            self.look(|now| (now.state == ServerState::Leader).then(|| has_quorum(now, self.election)))
        {
            without_quorum = if has_quorum { Duration::ZERO } else { without_quorum + self.heartbeat };
            if without_quorum >= self.election * STEP_DOWN_AFTER {
                self.step_down().await;
            }
            let _ = self.raft.trigger().heartbeat().await;
            self.single.others().await;
            sleep(self.heartbeat).await;
        }
    }

    /// openraft has no call for this, so the leader gives its vote of the next term to nobody.
    async fn step_down(&self) {
        let term = self.look(|now| now.current_term) + 1;
        let last_log_id = Some(RaftLogId::new_term_index(term, 0));
        let ballot =
            VoteRequest { vote: RaftVote::new(term, NOBODY), last_log_id, leadership_transfer: false };
        let _ = self.raft.vote(ballot).await;
    }

    /// Starts elections whenever no leader is heard, until this member is the leader.
    async fn follow(&self) {
        let (mut vote, mut retry_at) = (self.look(|now| now.vote), self.retry_at());
        let mut timeout = self.election + self.jitter();
        // The terms in a row in which this member was a candidate, and when they began.
        let (mut candidacies, mut first_at) = (0, Instant::now());
        loop {
            let (state, voted, is_alone) = self.look(|now| (now.state, now.vote, is_sole_voter(now)));
            if state == ServerState::Leader {
                return;
            }
            let contact = &self.elections.leader_contact;
            if voted != vote {
                if candidacies == 0 || contact.elapsed() < first_at.elapsed() {
                    (candidacies, first_at) = (0, Instant::now());
                }
                let is_candidate = state == ServerState::Candidate;
                candidacies += u32::from(is_candidate);
                // An election is in progress, and needs its time.
                retry_at = self.next_term_at() + self.backoff(if is_candidate { candidacies } else { 0 });
                (vote, timeout) = (voted, self.election + self.jitter());
            }
            let silence = if contact.was_recorded() { contact.elapsed() } else { timeout };
            let due = timeout.saturating_sub(silence).max(retry_at.saturating_duration_since(Instant::now()));
            if !due.is_zero() {
                sleep(due.min(self.heartbeat)).await;
                continue;
            }
            // The only voter wins as soon as its disk has the vote.
            if self.eligibility.is_given() && !(is_alone && state == ServerState::Candidate) {
                let _ = self.raft.trigger().elect(true).await;
            }
            (retry_at, timeout) = (self.retry_at(), self.election + self.jitter());
        }
    }

    /// Returns when to try the next term if the election that has just begun has no winner. Voters take turns in the order
    /// of their ids, a round trip apart. Random times would split the votes again and again on a slow link.
    fn next_term_at(&self) -> Instant {
        let before = self.look(|now| now.membership_config.voter_ids().filter(|id| *id < now.id).count());
        let turn = self.elections.round_trip() * 5 / 4 + self.election / 10;
        Instant::now()
            + self.election / 3
            + self.elections.round_trip()
            + turn * before as u32
            + self.jitter() / 8
    }

    /// Returns how much longer a member waits that is a candidate for so many terms in a row. If its link is just too slow
    /// to win, its requests would otherwise keep restarting the timers of those who can.
    fn backoff(&self, candidacies: u32) -> Duration {
        if candidacies < 2 { Duration::ZERO } else { self.election * candidacies.min(BACKOFF_MAX) }
    }

    /// Returns when to ask again if the voters do not agree to an election now.
    fn retry_at(&self) -> Instant {
        Instant::now() + self.election / 3 + self.jitter() + self.elections.round_trip()
    }

    /// Returns up to a third of the election timeout, so that members do not all become candidates at once.
    fn jitter(&self) -> Duration {
        self.election / 3 * (self.entropy.next_u64() % 1000) as u32 / 1000
    }
}
