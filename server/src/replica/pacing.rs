//! Slows writes down before background work stalls them. It sets the [`Brakes`] of the write queue.
//!
//! The log and the engine's flushes share one disk. If the log takes it, the memtables and the log's ring fill up, and then
//! all writes stop until the flush has ended. So the rate of writes falls as that room shrinks, which leaves the disk to
//! the flush and the rest of the room to small writes.
//!
//! A quorum commits without the voter that is flushing, but that voter's clients wait until it has caught up. A leader
//! that is saturated therefore also slows large writes for a voter that is a little behind. It does not wait for one that
//! is silent or far behind, so a sick member is left behind as a stopped one is.
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bramble_health::FullReport;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::admission::log_room_bytes;
use super::state::ReplicaState;
use super::write_queue::{Brakes, RoomShortage, WriteQueue};
use super::{Replica, Rounds};
use crate::peer::proto as pb;
use crate::peer::{PeerRequest, PeerResponse};

const REVIEW_INTERVAL: Duration = Duration::from_millis(50);
/// How often a saturated leader asks the voters about their engines.
const ASK_INTERVAL: Duration = Duration::from_millis(500);
/// At the start of a shortage, the room may be used up at a rate at which it would last this long.
const FIRST_HORIZON: Duration = Duration::from_millis(100);
/// A voter is behind if it lacks an entry that was committed this long ago.
const LAG_MIN: Duration = Duration::from_millis(300);

/// The last entry that each voter with a full engine has applied, by member ID.
type FullEngines = Mutex<BTreeMap<u64, u64>>;

impl Replica {
    /// Runs until the member stops.
    pub(crate) async fn pace_writes(self: Arc<Self>) {
        let queue = &self.proposer.queue;
        let full_engines = FullEngines::default();
        tokio::select! {
            biased;
            () = self.stopped() => {}
            () = review_brakes(&self, queue, &full_engines) => {}
            () = ask_voters(&self, queue, &full_engines) => {}
        }
    }
}

async fn review_brakes(replica: &ReplicaState, queue: &WriteQueue, full_engines: &FullEngines) {
    let mut short_since = None;
    let mut commits = RecentCommits::new(replica.request_timeout() / 2);
    loop {
        queue.review_is_due().await;

        let usage = queue.usage();
        let shortage = match free_bytes(replica, usage.in_flight_bytes as u64) {
            Some(free_bytes) => {
                let short_for = short_since.get_or_insert_with(Instant::now).elapsed();
                let bytes_per_s = sustainable_rate(free_bytes, short_for);
                Some(RoomShortage { bytes_per_s, admitted_bytes_max: usage.admitted_bytes + free_bytes })
            }
            None => {
                short_since = None;
                None
            }
        };

        commits.record(replica.raft.status().committed.map_or(0, |id| id.index));
        let spares_a_voter = is_saturated_leader(replica, queue) && {
            let matched = replica.raft.matched_by_voters(replica.timing.election / 2);
            matched.into_iter().any(|index| commits.is_behind(index))
                || full_engines.lock().values().any(|applied| commits.is_within_reach(*applied))
        };

        replica.raft.set_disk_needed(shortage.is_some());
        queue.review(Brakes { shortage, spares_a_voter });
        sleep(REVIEW_INTERVAL).await;
    }
}

/// Returns the room that the writes in flight leave in the log and the engine; `None` while both have plenty.
fn free_bytes(replica: &ReplicaState, in_flight_bytes: u64) -> Option<u64> {
    let log_bytes = log_room_bytes(&replica.raft.log_counts().usage);
    let log_bytes = log_bytes.map(|room_bytes| room_bytes.saturating_sub(in_flight_bytes));
    log_bytes.into_iter().chain(replica.engine_room_bytes(in_flight_bytes)).min()
}

/// Returns the bytes per second at which the room outlasts the shortage. Nothing tells how long that will take, so the
/// estimate is twice as long again as it has taken. A fast disk is thus hardly slowed, and a slow one more and more.
fn sustainable_rate(room_bytes: u64, short_for: Duration) -> f64 {
    room_bytes as f64 / (FIRST_HORIZON + 2 * short_for).as_secs_f64()
}

fn is_saturated_leader(replica: &ReplicaState, queue: &WriteQueue) -> bool {
    queue.saturation().is_some_and(|episode| episode.ended_ago.is_none()) && replica.leads()
}

async fn ask_voters(replica: &ReplicaState, queue: &WriteQueue, full_engines: &FullEngines) {
    let mut rounds = Rounds::every(ASK_INTERVAL, replica);
    loop {
        queue.until_saturated().await;

        while rounds.next().await && is_saturated_leader(replica, queue) {
            let members = replica.raft.members();
            let heard = replica.raft.heard_of(replica.timing.election.as_millis() as u64 / 2);
            let voters = heard.into_iter().filter(|id| *id != replica.ids.member && members.is_voter(*id));
            let answers = join_all(voters.map(|id| applied_by_full_engine(replica, id))).await;
            *full_engines.lock() = answers.into_iter().flatten().collect();
        }
        full_engines.lock().clear();
    }
}

/// Returns the member's ID and its last applied entry, if its engine is running out of room.
async fn applied_by_full_engine(replica: &ReplicaState, id: u64) -> Option<(u64, u64)> {
    let request = PeerRequest::Report(pb::GetReport {});
    let Ok(PeerResponse::Report(report)) = replica.raft.ask(id, request, replica.timing.election).await
    else {
        return None;
    };

    let full = FullReport::from_json(&report.json)?;
    full.observations?.is_engine_behind.then_some((id, full.report.applied))
}

/// The commit index at recent times, which tells for how long a voter has been behind.
struct RecentCommits {
    /// A voter that is behind by more is left behind.
    lag_max: Duration,
    /// Oldest first.
    marks: VecDeque<CommitMark>,
}

struct CommitMark {
    at: Instant,
    index: u64,
}

impl RecentCommits {
    fn new(lag_max: Duration) -> RecentCommits {
        RecentCommits { lag_max, marks: VecDeque::new() }
    }

    fn record(&mut self, index: u64) {
        self.marks.push_back(CommitMark { at: Instant::now(), index });
        while self.marks.front().is_some_and(|mark| mark.at.elapsed() > self.lag_max) {
            self.marks.pop_front();
        }
    }

    fn is_within_reach(&self, index: u64) -> bool {
        self.marks.front().is_some_and(|oldest| index >= oldest.index)
    }

    fn is_behind(&self, index: u64) -> bool {
        let first_missing = self.marks.iter().find(|mark| mark.index > index);
        self.is_within_reach(index) && first_missing.is_some_and(|mark| mark.at.elapsed() >= LAG_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_voter_that_is_a_little_behind_is_waited_for() {
        let mut commits = RecentCommits::new(Duration::from_secs(4));
        for tenth in 1..=100 {
            sleep(Duration::from_millis(100)).await;
            commits.record(tenth);
        }

        for (matched, is_behind) in
            [(100, false), (97, false), (96, true), (60, true), (59, false), (0, false)]
        {
            assert_eq!(commits.is_behind(matched), is_behind, "{matched} of 100");
        }
    }

    #[test]
    fn the_room_outlasts_a_long_flush_and_hardly_slows_a_short_one() {
        let used_share = |seconds: f64| {
            let step = Duration::from_millis(1);
            let mut room_bytes = 5e6;
            for count in 0..(seconds * 1e3) as u32 {
                room_bytes -= sustainable_rate(room_bytes as u64, step * count) * step.as_secs_f64();
            }
            1.0 - room_bytes / 5e6
        };

        assert!(used_share(0.15) > 0.45, "{}", used_share(0.15));
        assert!(used_share(60.0) < 0.98, "{}", used_share(60.0));
    }
}
