//! Raft's timers: heartbeats, elections, and the step-down of a leader without a quorum.
//!
//! openraft's own timers are disabled. They know nothing of members that must not campaign, of the witness, or of slow
//! links, and they would wake a single member.
use std::sync::Arc;
use std::time::Duration;

use bramble_core::seams::{Clock, Entropy};
use openraft::async_runtime::WatchReceiver;
use openraft::raft::VoteRequest;
use openraft::{Instant as _, RaftMetrics, ServerState};
use tokio::time::{Instant, sleep, sleep_until};

use super::elections::Elections;
use super::eligibility::Eligibility;
use super::flush_times::FlushTimes;
use super::handover::MissingEntries;
use super::lagging::{Lagging, replication};
use super::log_thread::SharedLog;
use super::machine::RunningRaft;
use super::single_member::SingleMember;
use super::slow_votes::vote_timeout;
use super::types::{RaftLogId, RaftVote, TypeConfig, peer_in, witness_in};
use super::witness::WitnessState;

/// Number of election timeouts without a quorum after which a leader steps down. If it remained leader, its heartbeats
/// would stop the followers that it can still reach from voting, and the other members may need those votes to elect a
/// new leader.
const STEP_DOWN_AFTER: u32 = 2;
/// Number of election timeouts without a commit after which a leader that is not needed for a quorum steps down. Its
/// link may pass heartbeats and drop entries.
const STUCK_AFTER: u32 = 5;
/// Number of election timeouts within which the others elect a leader, if nothing is wrong with them.
const OTHERS_ELECT_WITHIN: u32 = 2;
/// Number of election timeouts after which a write to the log counts as hung, rather than as slow.
pub(super) const HUNG_AFTER: u32 = 15;
/// A write that begins a new segment of the log takes up to this many flushes.
const FLUSHES_PER_WRITE_MAX: u32 = 4;
/// Maximum backoff of a slow candidate, in election timeouts.
const BACKOFF_MAX: u32 = 3;
/// Round trips until a successor is known: a pre-vote that learns the term, another one, the vote and a heartbeat.
const ELECTION_ROUND_TRIPS: u32 = 4;
/// Flushes until a successor is known: for a new term, the candidate's vote, a voter's, and one to spare.
const ELECTION_FLUSHES: u32 = 4;
/// No member has this id. A leader votes for it to step down.
pub(super) const NO_MEMBER: u64 = 0;

/// Returns the duration of the leader lease. For this long after an acknowledged heartbeat, the leader accepts writes
/// and the follower grants no votes. The lease expires before any follower starts an election.
pub(super) fn leader_lease(election: Duration) -> Duration {
    election * 9 / 10
}

/// Returns how late the timers of Raft's thread may fire. An idle member has dozens of unrelated timers per second, for
/// pings and checks, and waking up for each costs more CPU time than the heartbeats do.
pub(super) fn timer_slack(heartbeat: Duration) -> Duration {
    (heartbeat / 4).min(Duration::from_millis(25))
}

/// Returns whether this member is the only voter.
pub(super) fn is_sole_voter(metrics: &RaftMetrics<TypeConfig>) -> bool {
    let config = metrics.membership_config.membership().get_joint_config();
    matches!(&config[..], [voters] if voters.len() == 1 && voters.contains(&metrics.id))
}

/// Returns whether a quorum has acknowledged a message that this leader sent in the last `within`.
pub(super) fn has_quorum(metrics: &RaftMetrics<TypeConfig>, within: Duration) -> bool {
    is_sole_voter(metrics) || metrics.last_quorum_acked.as_ref().is_some_and(|at| at.elapsed() < within)
}

pub(super) fn has_acknowledged(metrics: &RaftMetrics<TypeConfig>, member: u64, within: Duration) -> bool {
    let sent_at = metrics.heartbeat.as_ref().and_then(|members| *members.get(&member)?);
    sent_at.is_some_and(|at| at.elapsed() < within)
}

fn awaits_commit(metrics: &RaftMetrics<TypeConfig>) -> bool {
    metrics.last_log_index > metrics.local_committed.map(|id| id.index)
}

/// Returns whether the other voters that respond within `within` are a quorum.
pub(super) fn is_replaceable(metrics: &RaftMetrics<TypeConfig>, within: Duration) -> bool {
    let responds = |id: &&u64| **id != metrics.id && has_acknowledged(metrics, **id, within);
    let voters = metrics.membership_config.membership().get_joint_config();
    voters.iter().all(|set| 2 * set.iter().filter(responds).count() > set.len())
}

fn last_stored(metrics: &RaftMetrics<TypeConfig>, member: u64) -> Option<u64> {
    metrics.replication.as_ref().and_then(|members| *members.get(&member)?).map(|id| id.index)
}

fn lacks_entries(metrics: &RaftMetrics<TypeConfig>, member: u64) -> bool {
    last_stored(metrics, member) < metrics.last_log_index
}

/// Returns the responding voter with the longest log, which the others would elect.
fn best_supplied_peer(metrics: &RaftMetrics<TypeConfig>, within: Duration) -> Option<u64> {
    let membership = metrics.membership_config.membership();
    let peers = membership.voter_ids().filter(|id| *id != metrics.id && peer_in(membership, *id).is_some());
    peers.filter(|id| has_acknowledged(metrics, *id, within)).max_by_key(|id| last_stored(metrics, *id))
}

/// A witness is no peer.
fn has_two_voting_peers(metrics: &RaftMetrics<TypeConfig>) -> bool {
    let membership = metrics.membership_config.membership();
    membership.voter_ids().filter(|id| *id != metrics.id && peer_in(membership, *id).is_some()).count() >= 2
}

/// Drives heartbeats and elections. See the module documentation.
pub(super) struct Timers {
    pub(super) raft: RunningRaft,
    pub(super) elections: Arc<Elections>,
    pub(super) eligibility: Arc<Eligibility>,
    pub(super) single: Arc<SingleMember>,
    pub(super) witness: Arc<WitnessState>,
    pub(super) log: Arc<SharedLog>,
    pub(super) lagging: Arc<Lagging>,
    pub(super) flushes: Arc<FlushTimes>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) entropy: Arc<dyn Entropy>,
    pub(super) heartbeat: Duration,
    /// How late a timer may fire.
    pub(super) slack: Duration,
    pub(super) election: Duration,
}

impl Timers {
    /// Runs until the future is dropped.
    pub(super) async fn run(self) {
        loop {
            self.run_as_follower().await;
            self.run_as_leader().await;
        }
    }

    fn with_metrics<T>(&self, read: impl FnOnce(&RaftMetrics<TypeConfig>) -> T) -> T {
        read(&self.raft.metrics().borrow_watched())
    }

    /// Sends heartbeats for as long as this member is the leader.
    async fn run_as_leader(&self) {
        // The time without a quorum is counted in heartbeat intervals, so that a process pause is not mistaken for a
        // lost quorum.
        let mut without_quorum = Duration::ZERO;
        let mut without_commit = Duration::ZERO;
        let mut committed = None;
        let mut matched = 0;
        let mut due = Instant::now();
        let term = self.with_metrics(|now| now.vote.leader_id.term);

        while let Some(has_quorum) = self
            .with_metrics(|now| (now.state == ServerState::Leader).then(|| has_quorum(now, self.election)))
        {
            without_quorum = if has_quorum { Duration::ZERO } else { without_quorum + self.heartbeat };
            if without_quorum >= self.time_for_quorum() {
                // Its link may pass votes, and fail again with the entries.
                let lately = without_quorum + self.election * 2;
                let had_quorum_beside = self.with_metrics(|now| is_replaceable(now, lately));
                self.step_down().await;
                if had_quorum_beside {
                    return self.make_way(OTHERS_ELECT_WITHIN).await;
                }
            }

            let before = std::mem::replace(&mut committed, self.with_metrics(|now| now.local_committed));
            // Only progress resets the count. Otherwise a follower on a flapping link would keep this leader for ever.
            if before != committed
                || !self.with_metrics(awaits_commit)
                || self.quorum_catches_up(&mut matched)
            {
                without_commit = Duration::ZERO;
            } else if self.could_another_leader_help() {
                without_commit += self.heartbeat;
            }

            // A follower says when it flushes entries, but not when it flushes the vote for a new leader.
            let is_new = committed.is_none_or(|id| id.leader_id.term < term);
            let for_votes = if is_new { self.time_for_write() } else { Duration::ZERO };
            if without_commit >= self.election * STUCK_AFTER + for_votes {
                return self.leave_as_stuck(term).await;
            }

            // The entries that still trickle to the followers would keep them from electing a leader.
            if self.has_stalled_transfer(term) && self.head_start_of_others().is_some() {
                tracing::warn!("the successor has not received the log in time; stepping down");
                let _ = tokio::time::timeout(self.election, self.step_down()).await;
                break;
            }

            let _ = self.raft.trigger().heartbeat().await;
            self.single.until_replicated().await;
            // The slack does not add up, and a longer delay causes no burst.
            due = (due + self.heartbeat).max(Instant::now() + self.heartbeat - self.slack);
            sleep_until(due).await;
        }

        // A transfer fails if the entries or the request do not reach the successor.
        if self.elections.handover.transfer_in(term).is_some()
            && let Some(elections) = self.head_start_of_others()
        {
            self.make_way(elections).await;
        }
    }

    /// Steps down, and lets a follower campaign at once, without the entries that do not reach it.
    async fn leave_as_stuck(&self, term: u64) {
        tracing::warn!("the followers respond, but do not acknowledge entries; stepping down");
        if let Some(successor) = self.with_metrics(|now| best_supplied_peer(now, self.election)) {
            let reason = "its entries did not reach the other members";
            self.elections.begin_transfer(term, successor, MissingEntries::Abandoned, reason);
            let _ = self.raft.trigger().transfer_leader(successor).await;
        }

        // The vote is never durable on a disk that hangs.
        let _ = tokio::time::timeout(self.election, self.step_down()).await;
        // Winning again would cost another STUCK_AFTER, so the others get that long.
        self.make_way(STUCK_AFTER).await;
    }

    /// Returns whether the successor still lacks entries, although it no longer waits for them.
    fn has_stalled_transfer(&self, term: u64) -> bool {
        let Some(transfer) = self.elections.handover.transfer_in(term) else { return false };
        let is_behind =
            self.with_metrics(|now| now.state == ServerState::Leader && lacks_entries(now, transfer.to));
        is_behind && transfer.begun_at.elapsed() >= self.election
    }

    /// Returns the number of election timeouts that the others get to elect a leader; `None` if they need this member.
    fn head_start_of_others(&self) -> Option<u32> {
        self.with_metrics(|now| match witness_in(now.membership_config.membership()) {
            _ if has_two_voting_peers(now) => Some(STUCK_AFTER),
            Some(witness) if self.witness.elects_either_member(witness.id) => Some(OTHERS_ELECT_WITHIN),
            _ => None,
        })
    }

    /// Returns whether the members that the quorum needs get further, in the log or in a snapshot. Stepping down would cancel
    /// that, and the next leader would begin again. `matched` is the furthest entry that a quorum has had so far.
    fn quorum_catches_up(&self, matched: &mut u64) -> bool {
        self.with_metrics(|now| {
            let replication = replication(now, self.election);
            let committed = now.local_committed.map_or(0, |id| id.index);

            let before = *matched;
            *matched = before.max(replication.matched_by_quorum());
            *matched > before
                || self.lagging.awaits_copy(&replication, committed, self.election * STUCK_AFTER)
        })
    }

    /// Returns whether the other voters are a quorum, and one of them is not receiving the entries that it lacks. A voter
    /// that is flushing entries would be no faster under another leader. It either finishes, or refuses heartbeats after
    /// [`HUNG_AFTER`].
    fn could_another_leader_help(&self) -> bool {
        let lately = self.election * 2;
        self.with_metrics(|now| {
            let awaits_entries = |member: u64| {
                has_acknowledged(now, member, lately)
                    && lacks_entries(now, member)
                    && !self.lagging.is_writing(member)
            };
            let mut others = now.membership_config.voter_ids().filter(|id| *id != now.id);
            is_replaceable(now, lately) && others.any(awaits_entries)
        })
    }

    /// Returns how long a write may take on a follower whose disk is as slow as this member's. Another leader would not
    /// make it faster.
    fn time_for_write(&self) -> Duration {
        (self.log.write_time(&*self.clock) * FLUSHES_PER_WRITE_MAX).min(self.election * HUNG_AFTER)
    }

    /// Returns how long a leader may be without a quorum.
    fn time_for_quorum(&self) -> Duration {
        // The first acknowledgement in a term follows a flush by the leader and one by the voter.
        let is_new = self.with_metrics(|now| now.last_quorum_acked.is_none());
        let flushes = if is_new {
            self.time_for_write().max(self.elections.votes.latency() * 2)
        } else {
            Duration::ZERO
        };

        self.election * STEP_DOWN_AFTER + flushes.max(self.witness.time_for_promise())
    }

    /// Lets the others campaign first, because this member's longer log would win again.
    /// They may be unable to reach each other, so they get this many election timeouts, and the time for one election.
    async fn make_way(&self, elections: u32) {
        let begun = Instant::now();
        let flush = self.flushes.of_slowest_follower().min(vote_timeout(self.election));
        let head_start = self.election * elections
            + self.elections.round_trip() * ELECTION_ROUND_TRIPS
            + flush * ELECTION_FLUSHES;
        let contact = &self.elections.leader_contact;
        while begun.elapsed() < head_start && contact.silence().is_none_or(|silence| silence >= self.election)
        {
            sleep(self.heartbeat).await;
        }
    }

    /// openraft has no step-down API, so the leader votes for a nonexistent member in the next term.
    async fn step_down(&self) {
        let own_vote = self.with_metrics(|now| now.vote);
        let term = own_vote.leader_id.term + 1;
        let last_log_id = Some(RaftLogId::new_term_index(term, 0));
        let ballot = VoteRequest {
            vote: RaftVote::new(term, NO_MEMBER),
            last_log_id,
            leadership_transfer_from: Some(own_vote),
        };
        let _ = self.raft.vote(ballot).await;
    }

    /// Starts an election whenever the election timeout expires, until this member is the leader.
    async fn run_as_follower(&self) {
        let mut vote = self.with_metrics(|now| now.vote);
        let mut retry_at = self.retry_at() + self.backoff(0);
        let mut timeout = self.election + self.jitter();

        // The number of consecutive terms in which this member was a candidate, and the start time of the first such
        // term.
        let mut candidacies = 0;
        let mut first_at = Instant::now();

        loop {
            let (state, voted, is_alone) = self.with_metrics(|now| (now.state, now.vote, is_sole_voter(now)));
            if state == ServerState::Leader {
                return;
            }

            let contact = &self.elections.leader_contact;
            if voted != vote {
                if candidacies == 0 || contact.elapsed() < first_at.elapsed() {
                    candidacies = 0;
                    first_at = Instant::now();
                }
                let is_candidate = state == ServerState::Candidate;
                candidacies += u32::from(is_candidate);
                // An election is in progress, unless a leader has only stepped down: give it time to finish.
                retry_at = self.next_term_at(voted);
                if voted.leader_id.voted_for != NO_MEMBER {
                    retry_at += self.backoff(if is_candidate { candidacies } else { 0 });
                }
                vote = voted;
                timeout = self.election + self.jitter();
            }

            // A sick member would win as often as a healthy one, and with a witness even against a running leader.
            let patience =
                if self.elections.handover.gives_way() { timeout + self.election } else { timeout };
            let silence = contact.silence().unwrap_or(patience);
            let due =
                patience.saturating_sub(silence).max(retry_at.saturating_duration_since(Instant::now()));
            if !due.is_zero() {
                sleep(due.min(self.heartbeat)).await;
                continue;
            }

            // openraft publishes no metrics while it flushes a vote, and would start the next election right after that.
            if self
                .raft
                .with_raft_state(|state| *state.vote_ref())
                .await
                .is_ok_and(|newest| newest.leader_id != vote.leader_id)
            {
                sleep(self.heartbeat).await;
                continue;
            }

            // A sole voter wins as soon as its vote is durable, so do not restart its election.
            if self.eligibility.may_campaign() && !(is_alone && state == ServerState::Candidate) {
                let _ = self.raft.trigger().elect(true).await;
            }
            retry_at = self.retry_at();
            timeout = self.election + self.jitter();
        }
    }

    /// Returns when to start the next term if the current election has no winner. Voters take turns in id order, one
    /// round trip apart, because random timeouts would cause repeated split votes on a slow link.
    fn next_term_at(&self, current: RaftVote) -> Instant {
        // A member that rejected the candidate while it had a leader adopts the term only much later.
        let begun = self.elections.answered_at(current).unwrap_or_else(Instant::now);
        let before =
            self.with_metrics(|now| now.membership_config.voter_ids().filter(|id| *id < now.id).count());
        let turn = self.elections.round_trip() * 5 / 4 + self.election / 10;
        begun + self.election / 3 + self.elections.round_trip() + turn * before as u32 + self.jitter() / 8
    }

    /// Returns the extra delay after a change of term, given the number of consecutive candidacies. Without it, a member
    /// with a slow link or disk would keep resetting the election timers of the members that can win sooner.
    fn backoff(&self, candidacies: u32) -> Duration {
        let for_losing = if candidacies < 2 { Duration::ZERO } else { self.election * candidacies };
        let for_disk =
            if self.with_metrics(has_two_voting_peers) { self.time_for_write() } else { Duration::ZERO };

        for_losing.max(for_disk).min(self.election * BACKOFF_MAX)
    }

    /// Returns when to retry if the pre-vote fails.
    fn retry_at(&self) -> Instant {
        Instant::now() + self.election / 3 + self.jitter() + self.elections.round_trip()
    }

    /// Returns a random delay of up to a third of the election timeout, so that members do not all become candidates at
    /// once.
    fn jitter(&self) -> Duration {
        self.election / 3 * (self.entropy.next_u64() % 1000) as u32 / 1000
    }
}
