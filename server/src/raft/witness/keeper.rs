//! Takes and returns the witness's promise, and reads the record regularly so that a lost witness is reported early.
use std::collections::BTreeMap;
use std::mem::discriminant;
use std::sync::Arc;
use std::time::Duration;

use bramble_core::members::Witness;
use bramble_witness::{LogPosition, Reply, WitnessAction, WitnessError};
use openraft::async_runtime::WatchReceiver;
use openraft::type_config::alias::InstantOf;
use openraft::{RaftMetrics, ServerState};
use tokio::time::{Instant, sleep};

use super::followers::{FollowerSample, Followers, PromiseNeed};
use super::{WitnessState, position};
use crate::raft::elections::Elections;
use crate::raft::hedged::hedged;
use crate::raft::machine::RunningRaft;
use crate::raft::role::RoleWatch;
use crate::raft::slow_votes::vote_timeout;
use crate::raft::types::{self, TypeConfig};

/// The interval between two reads of the record. Their round trips must show a slow link before the promise is due.
const READ_INTERVAL: Duration = Duration::from_secs(1);
const UNEVEN_READ_INTERVAL: Duration = Duration::from_millis(250);
/// The timeout of a read. It is long enough to open the connection on a slow link, which later requests then use.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// For this many election timeouts, a member that has announced its stop counts as missing although it answers.
const STOPPING_ELECTIONS: u32 = 2;

pub(in crate::raft) struct Keeper {
    pub(in crate::raft) raft: RunningRaft,
    pub(in crate::raft) role: RoleWatch,
    pub(in crate::raft) state: Arc<WitnessState>,
    pub(in crate::raft) elections: Arc<Elections>,
    pub(in crate::raft) heartbeat: Duration,
    pub(in crate::raft) election: Duration,
}

/// A leader's dealings with the witness in one term.
struct Tenure {
    term: u64,
    changes: RecordChanges,
    /// Whether a request for the promise was sent since the last confirmed release. It may still be on its way.
    may_be_out: bool,
    /// Covers all that the stand-in has acknowledged in this term.
    acknowledged: LogPosition,
    followers: Followers,
    /// The time at which the last heartbeat that each follower has answered was sent.
    answered: BTreeMap<u64, InstantOf<TypeConfig>>,
    observed_at: Instant,
}

/// Numbers the promises and releases of one term. A member never resumes a term after a restart.
#[derive(Default)]
struct RecordChanges {
    counter: u64,
    /// The last request, until the witness has answered it.
    unanswered: Option<WitnessAction>,
}

/// What a leader knows at one moment.
struct LeaderView {
    leader: u64,
    need: PromiseNeed,
    is_witness_a_voter: bool,
    committed: LogPosition,
    /// The entry of the newest membership.
    membership: LogPosition,
}

impl Keeper {
    /// Runs until Raft stops. Sleeps while the cluster has no witness.
    pub(in crate::raft) async fn run(self) {
        let mut role = self.role.clone();
        let mut current = async |other_than: Option<&Witness>| loop {
            let found = types::witness_in(role.borrow_and_update().membership_config.membership()).cloned();
            if found.as_ref() != other_than {
                return Some(found);
            }
            role.changed().await.ok()?;
        };

        let mut witness = None;
        loop {
            let kept = async {
                if let Some(witness) = &witness {
                    tokio::join!(biased; self.follow_flushes(), self.lead(witness), self.read_regularly(witness));
                }
                std::future::pending().await
            };
            let next = tokio::select! {
                biased;
                next = current(witness.as_ref()) => next,
                next = kept => next,
            };

            self.state.stand_in.turn_off();
            let Some(next) = next else { return };
            witness = next;
        }
    }

    async fn follow_flushes(&self) {
        let mut progress = self.raft.watch_log_progress();
        loop {
            let last = progress.get().and_then(|point| point.last_log_id);
            self.state.stand_in.set_flushed(position(last.as_ref()));
            if progress.changed().await.is_err() {
                return;
            }
        }
    }

    async fn read_regularly(&self, witness: &Witness) {
        loop {
            // The client records the result.
            let _ = self.state.client.ask(witness, WitnessAction::Read, READ_TIMEOUT).await;
            self.state.client.save_generation(witness.id).await;
            let is_uneven = self.state.client.has_uneven_round_trips(witness.id);
            sleep(if is_uneven { UNEVEN_READ_INTERVAL } else { READ_INTERVAL }).await;
        }
    }

    async fn lead(&self, witness: &Witness) {
        let metrics = self.raft.metrics();
        let mut role = self.role.clone();
        let mut tenure: Option<Tenure> = None;
        loop {
            let leads_in = {
                let now = role.borrow_and_update();
                (now.state == ServerState::Leader).then_some(now.vote.leader_id.term)
            };
            if tenure.take_if(|tenure| Some(tenure.term) != leads_in).is_some() {
                self.state.stand_in.turn_off();
            }

            let Some(term) = leads_in else {
                if role.changed().await.is_err() {
                    return;
                }
                continue;
            };
            let tenure = tenure.get_or_insert_with(|| Tenure::new(term, self.election));
            let view = self.observe(witness, tenure, &metrics.borrow_watched());
            let has_failed = match view {
                Some(view) => !self.act(witness, tenure, &view).await,
                None => false,
            };
            sleep(if has_failed { self.election / 2 } else { self.heartbeat }).await;
        }
    }

    /// Returns `None` if the metrics are of another term.
    fn observe(
        &self,
        witness: &Witness,
        tenure: &mut Tenure,
        now: &RaftMetrics<TypeConfig>,
    ) -> Option<LeaderView> {
        let (replication, heartbeats) = now
            .replication
            .as_ref()
            .zip(now.heartbeat.as_ref())
            .filter(|_| now.current_term == tenure.term)?;

        // A pause of this process says nothing about the followers.
        let step =
            std::mem::replace(&mut tenure.observed_at, Instant::now()).elapsed().min(self.heartbeat * 2);
        let grace = self.heartbeat * 2 + self.elections.round_trip() * 2;
        let length = now.last_log_index.map_or(0, |index| index + 1);

        for (id, matching) in replication.iter().filter(|(id, _)| ![now.id, witness.id].contains(id)) {
            let sent_at = heartbeats.get(id).copied().flatten().map(|at| at.into_inner());
            let has_answered = sent_at.is_some_and(|at| tenure.answered.insert(*id, at) != Some(at));
            let sample = FollowerSample { has_answered, matched: matching.map_or(0, |id| id.index + 1) };
            tenure.followers.observe(*id, sample, length, step, grace);
        }

        let stopping =
            self.state.stopping.lock().filter(|(_, at)| at.elapsed() < self.election * STOPPING_ELECTIONS);
        let voters = now.membership_config.membership().get_joint_config();
        Some(LeaderView {
            leader: now.id,
            need: tenure.followers.need(now.id, voters, stopping.map(|(member, _)| member)),
            is_witness_a_voter: voters.iter().any(|set| set.contains(&witness.id)),
            committed: position(now.local_committed.as_ref()),
            membership: position(now.membership_config.log_id().as_ref()),
        })
    }

    /// Sends the request that is due, if any. Returns false if it fails.
    async fn act(&self, witness: &Witness, tenure: &mut Tenure, view: &LeaderView) -> bool {
        let stand_in = &self.state.stand_in;
        // A floor must be of this term, to cover all that earlier leaders have committed.
        match view.need {
            PromiseNeed::Take if view.is_witness_a_voter && stand_in.flushed().term == tenure.term => {
                stand_in.is_on(witness.id, tenure.term) || self.take(witness, tenure, view).await
            }
            PromiseNeed::Release if view.committed.term == tenure.term => {
                // The floor follows the membership, which records each start of a member. So the witness does not elect
                // a copy of a disk from before its last start, nor a member that has been removed.
                let is_due = self.state.client.record(witness.id).is_some_and(|record| {
                    record.promise.is_some()
                        || record.floor < view.membership && view.membership <= view.committed
                });
                !(is_due || tenure.may_be_out) || self.release(witness, tenure, view).await
            }
            _ => true,
        }
    }

    async fn take(&self, witness: &Witness, tenure: &mut Tenure, view: &LeaderView) -> bool {
        // A leader that can send but not receive must not get the promise: it could not use it, and the witness would
        // refuse the other member.
        if self.send(witness, WitnessAction::Read).await.is_err() {
            return false;
        }

        // The other member lags only because of this one, and is about to take over.
        if self.elections.handover.gives_way() {
            return false;
        }

        // Another leader may have truncated the log during that request.
        let floor = self.state.stand_in.flushed();
        if floor.term != tenure.term {
            return false;
        }

        tenure.may_be_out = true;
        let term = tenure.term;
        let now_s = self.state.client.environment.calendar.now_s();
        let promise = |counter| WitnessAction::Promise { term, leader: view.leader, counter, floor, now_s };
        let granted = self.change(witness, &mut tenure.changes, promise).await;

        if granted {
            self.state.stand_in.turn_on(witness.id, term);
            tracing::warn!(term, "continuing without the other member: new writes have only one copy");
            // Renews the leader lease, which writes are waiting for.
            let _ = self.raft.trigger().heartbeat().await;
        }
        granted
    }

    async fn release(&self, witness: &Witness, tenure: &mut Tenure, view: &LeaderView) -> bool {
        if let Some(acknowledged) = self.state.stand_in.turn_off() {
            tenure.acknowledged = acknowledged;
            tracing::info!(
                term = tenure.term,
                "returning the witness's promise, which writes no longer need"
            );
        }

        let term = tenure.term;
        let floor = tenure.acknowledged.max(view.committed);
        debug_assert!(!self.state.stand_in.is_on(witness.id, term), "the floor covers every acknowledgement");
        let release = |counter| WitnessAction::Release { term, leader: view.leader, counter, floor };
        let granted = self.change(witness, &mut tenure.changes, release).await;
        tenure.may_be_out &= !granted;
        granted
    }

    /// Sends a promise or a release, and returns whether it was granted.
    async fn change(
        &self,
        witness: &Witness,
        changes: &mut RecordChanges,
        with_counter: impl FnOnce(u64) -> WitnessAction,
    ) -> bool {
        let Ok(reply) = self.send(witness, changes.next(with_counter)).await else { return false };
        changes.note_answer();
        reply.granted
    }

    async fn send(&self, witness: &Witness, action: WitnessAction) -> Result<Reply, WitnessError> {
        let ask = || self.state.client.ask(witness, action, vote_timeout(self.election));
        hedged(self.election / 2, ask).await
    }
}

impl RecordChanges {
    /// Returns the request to send. A retry repeats the unanswered request unchanged, which costs the witness no write.
    /// If each retry were a new write, a slow witness would fall further behind with every timeout.
    ///
    /// The floor of a repeated release still covers all acknowledgements, because further ones need a promise first.
    fn next(&mut self, with_counter: impl FnOnce(u64) -> WitnessAction) -> WitnessAction {
        let new = with_counter(self.counter + 1);
        if let Some(unanswered) = self.unanswered
            && discriminant(&unanswered) == discriminant(&new)
        {
            return unanswered;
        }

        self.counter += 1;
        self.unanswered = Some(new);
        new
    }

    fn note_answer(&mut self) {
        self.unanswered = None;
    }
}

impl Tenure {
    fn new(term: u64, election: Duration) -> Tenure {
        Tenure {
            term,
            changes: RecordChanges::default(),
            may_be_out: false,
            acknowledged: LogPosition::default(),
            followers: Followers::new(election),
            answered: BTreeMap::new(),
            observed_at: Instant::now(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn promise(index: u64) -> impl Fn(u64) -> WitnessAction {
        let floor = LogPosition { term: 2, index };
        move |counter| WitnessAction::Promise { term: 2, leader: 1, counter, floor, now_s: index }
    }

    fn release(index: u64) -> impl Fn(u64) -> WitnessAction {
        let floor = LogPosition { term: 2, index };
        move |counter| WitnessAction::Release { term: 2, leader: 1, counter, floor }
    }

    #[test]
    fn a_request_is_repeated_until_it_is_answered_or_reversed() {
        let mut changes = RecordChanges::default();
        assert_eq!(changes.next(promise(10)), promise(10)(1));
        assert_eq!(changes.next(promise(11)), promise(10)(1), "a retry");

        assert_eq!(changes.next(release(12)), release(12)(2), "it must overtake the promise");
        assert_eq!(changes.next(release(13)), release(12)(2), "a retry");

        changes.note_answer();
        assert_eq!(changes.next(release(14)), release(14)(3), "a higher floor");

        assert_eq!(changes.next(promise(15)), promise(15)(4));
        assert_eq!(changes.next(release(16)), release(16)(5), "the stand-in may have acknowledged more");
    }
}
