//! Ranks the voters by what a write would cost their clients under each possible leader. Every leadership transfer that a
//! member decides on, and the search for a sick member, use this ranking.
//!
//! A write travels to the leader, and then waits until a majority has flushed it. Its cost under a leader is the time within
//! which the clients of a majority get their answers. So a sick follower counts against no leader, and a fault that all
//! members share counts against all alike. A witness counts as a voter that cannot lead.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::facts::MemberReport;
use crate::observations::{Delays, Observations};

/// One time is much longer than another if it is this many times as long, and longer by [`GAIN_MIN`].
const GAIN_FACTOR: u32 = 3;
/// A smaller gain is not worth an election.
const GAIN_MIN: Duration = Duration::from_millis(100);
/// How long TCP waits at least before it repeats a packet, if no later one shows that it was lost.
const RETRANSMISSION: Duration = Duration::from_millis(200);
/// The packets of a request with a typical Kubernetes object, and of its answer.
const PACKETS_PER_ROUND_TRIP: i32 = 6;
/// The time that stands for no answer. It is finite, so that times can be added.
const NO_ANSWER: Duration = Duration::from_secs(3600);
/// How long a stall counts against a voter. As a follower it may notice nothing, until its log is full.
const STALL_REMEMBERED_S: u64 = 600;
/// Stands for the witness among the IDs of members.
const WITNESS: u64 = 0;

/// The state of a voter's storage. Raft cannot tell it, because a member whose store hangs still acknowledges entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Storage {
    /// Nothing is wrong with it.
    Sound,
    /// It has stalled recently, or the voter has sent no report.
    #[default]
    Doubtful,
    /// It takes no writes, or is far behind.
    Stalled,
}

/// What the ranking needs to know about one voter.
#[derive(Clone, Debug, Default)]
pub struct Voter {
    /// Its own measurements.
    pub delays: Delays,
    /// How long a write to its log takes.
    pub flush: Duration,
    /// The state of its storage.
    pub storage: Storage,
    /// The number of the leader's entries that it has stored.
    pub entries: u64,
    /// Whether it has failed to store them in time.
    pub is_lagging: bool,
    /// The voters of a connected majority that have no connection with it.
    pub unserved: BTreeSet<u64>,
}

impl Voter {
    /// Reads a member's report.
    pub fn reported(report: &MemberReport, seen: Option<&Observations>) -> Voter {
        let flush_s = report.resources.device.flush_recent_s.unwrap_or(0.0).max(report.log_wait_s);
        Voter {
            delays: seen.and_then(|seen| seen.delays.clone()).unwrap_or_default(),
            flush: Duration::try_from_secs_f64(flush_s).unwrap_or(NO_ANSWER).min(NO_ANSWER),
            storage: seen.map_or(Storage::Sound, storage),
            ..Voter::default()
        }
    }

    fn round_trip(&self, to: u64) -> Option<Duration> {
        let round_trip_ms = match to {
            WITNESS => self.delays.witness_round_trip_ms,
            member => self.delays.round_trips_ms.get(&member).copied(),
        };
        Some(Duration::from_millis(round_trip_ms?).min(NO_ANSWER))
    }

    pub(crate) fn pause(&self) -> Duration {
        Duration::from_millis(self.delays.pause_ms).min(NO_ANSWER)
    }
}

fn storage(seen: &Observations) -> Storage {
    let is_behind = seen.is_withdrawn || seen.is_left_behind || seen.has_lost_data || seen.copy.is_some();
    match seen.storage_stalled_ago_s {
        _ if is_behind => Storage::Stalled,
        Some(0) => Storage::Stalled,
        Some(1..=STALL_REMEMBERED_S) => Storage::Doubtful,
        Some(_) | None => Storage::Sound,
    }
}

/// What another leader could improve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gain {
    /// The leader's storage has stalled, and the other voter keeps up.
    Storage,
    /// More voters could serve clients.
    Connections,
    /// The same, without counting sick voters, whose connections come and go under any leader.
    HealthyConnections,
    /// Writes would be much faster.
    Speed,
}

/// How suitable a voter is as the leader. The lesser one is better, and each field outweighs those after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaderScore {
    is_stalled: bool,
    unserved: usize,
    /// Such a voter would be slow to win the election.
    is_lagging: bool,
    /// Zero unless it is much slower than the fastest voter, so that noise decides nothing.
    slowness: Duration,
    is_doubtful: bool,
}

/// The estimated write latency with this voter as leader.
#[derive(Clone, Debug)]
struct Estimate {
    voter: Voter,
    /// The time within which a majority answers it.
    round_trip: Duration,
    /// The loss on the links to a majority.
    loss_percent: u64,
    /// The time within which a write through the members of a majority is answered.
    write: Duration,
}

impl Estimate {
    /// A leader commits without its own disk, but nobody should be chosen whose disk is the slowest part.
    fn cost(&self) -> Duration {
        self.write.max(self.voter.flush)
    }
}

/// The result of [`rank`].
#[derive(Clone, Debug)]
pub struct Ranking(BTreeMap<u64, Estimate>);

/// Ranks these voters, by ID. `has_witness` says whether a witness votes too.
pub fn rank(voters: &BTreeMap<u64, Voter>, has_witness: bool) -> Ranking {
    let links =
        Links { voters, ends: voters.keys().copied().chain(has_witness.then_some(WITNESS)).collect() };
    let flush = |id: u64| match voters.get(&id) {
        Some(voter) if voter.storage == Storage::Stalled => NO_ANSWER,
        Some(voter) => voter.flush,
        None => Duration::ZERO,
    };

    let estimate = |(&leader, voter): (&u64, &Voter)| {
        let mut round_trips = Vec::new();
        let mut commits = Vec::new();
        let mut losses = Vec::new();
        for &other in &links.ends {
            let round_trip = links.round_trip(leader, other);
            round_trips.push(round_trip);
            commits.push(round_trip + flush(other));
            losses.push(links.loss_percent(leader, other));
        }

        let round_trip = for_majority(round_trips);
        let commit = for_majority(commits);
        let loss_percent = for_majority(losses);
        (leader, Estimate { voter: voter.clone(), round_trip, loss_percent, write: round_trip + commit })
    };
    Ranking(voters.iter().map(estimate).collect())
}

/// Returns the cost within which a majority stays, given that of each voter.
fn for_majority<T: Copy + Ord>(mut costs: Vec<T>) -> T {
    costs.sort_unstable();
    costs[costs.len() / 2]
}

struct Links<'a> {
    voters: &'a BTreeMap<u64, Voter>,
    /// The voters and the witness.
    ends: Vec<u64>,
}

impl Links<'_> {
    fn round_trip(&self, one: u64, other: u64) -> Duration {
        if one == other {
            return Duration::ZERO;
        }
        let Some(mut round_trip) = self.measured(one, other) else { return NO_ANSWER };

        for (end, opposite) in [(one, other), (other, one)] {
            // The queue that a busy leader causes would move with the leadership. Its peer's other links are free of it.
            if self.voters.get(&end).is_some_and(|voter| voter.delays.is_busy) {
                let unloaded = self.ends.iter().filter_map(|third| self.measured(opposite, *third));
                round_trip = unloaded.fold(round_trip, Duration::min);
            }
        }

        // A process that is often frozen measures only while it runs, and finds its links fast.
        let pauses = [one, other].into_iter().filter_map(|end| self.voters.get(&end)).map(Voter::pause);
        pauses.fold(round_trip, Duration::max)
    }

    /// Returns the mean of what the two ends have measured, or the mean wait for retransmissions if that is longer.
    fn measured(&self, one: u64, other: u64) -> Option<Duration> {
        let measured_by = |from: u64, to: u64| self.voters.get(&from)?.round_trip(to);
        let mean = match (measured_by(one, other), measured_by(other, one)) {
            (Some(there), Some(back)) => (there + back) / 2,
            (there, back) => there.or(back)?,
        };
        Some(mean.max(retransmission_wait(self.loss_percent(one, other))))
    }

    /// Returns the loss in the worse direction.
    fn loss_percent(&self, one: u64, other: u64) -> u64 {
        let lost = |from: u64, to: u64| self.voters.get(&from)?.delays.loss_percent.get(&to).copied();
        lost(one, other).max(lost(other, one)).unwrap_or(0).min(100)
    }
}

fn retransmission_wait(loss_percent: u64) -> Duration {
    let all_arrive = (1.0 - loss_percent as f64 / 100.0).powi(PACKETS_PER_ROUND_TRIP);
    RETRANSMISSION.mul_f64(1.0 - all_arrive)
}

/// Returns whether this delay of each round trip is worth an election. A write takes two round trips.
fn is_costly(delay: Duration) -> bool {
    delay * 2 >= GAIN_MIN
}

fn is_much_longer(time: Duration, other: Duration) -> bool {
    time >= other * GAIN_FACTOR && time >= other + GAIN_MIN
}

impl Ranking {
    /// Returns the place of a voter; `None` for any other ID.
    pub fn score(&self, id: u64) -> Option<LeaderScore> {
        let estimate = self.0.get(&id)?;
        let voter = &estimate.voter;
        let is_slow = self.0.values().any(|other| is_much_longer(estimate.cost(), other.cost()));
        Some(LeaderScore {
            is_stalled: voter.storage == Storage::Stalled,
            unserved: voter.unserved.len(),
            is_lagging: voter.is_lagging,
            slowness: if is_slow { estimate.cost() } else { Duration::ZERO },
            is_doubtful: voter.storage == Storage::Doubtful,
        })
    }

    /// Returns the best of these voters. Of equal ones, that with the most entries takes over soonest.
    pub fn best(&self, among: impl IntoIterator<Item = u64>) -> Option<u64> {
        let key = |id: u64| Some((self.score(id)?, std::cmp::Reverse(self.0[&id].voter.entries), id));
        among.into_iter().filter_map(key).min().map(|(.., id)| id)
    }

    /// Returns the voters that would be a better leader than `leader`, in this respect.
    pub fn better_than(&self, leader: u64, gain: Gain) -> BTreeSet<u64> {
        let Some(present) = self.0.get(&leader) else { return BTreeSet::new() };
        let unserved = |estimate: &Estimate| estimate.voter.unserved.len();
        let healthy_unserved =
            |estimate: &Estimate| estimate.voter.unserved.iter().filter(|id| !self.is_sick(**id)).count();

        let is_better = |other: &Estimate| match gain {
            Gain::Storage => present.voter.storage == Storage::Stalled && !other.voter.is_lagging,
            Gain::Connections => unserved(other) < unserved(present),
            Gain::HealthyConnections => healthy_unserved(other) < healthy_unserved(present),
            Gain::Speed => {
                unserved(other) <= unserved(present) && is_much_longer(present.write, other.cost())
            }
        };
        let working = self.0.iter().filter(|(_, other)| other.voter.storage != Storage::Stalled);
        working.filter(|(_, other)| is_better(other)).map(|(id, _)| *id).collect()
    }

    /// Returns the time within which a majority answers this voter; `None` if no majority does.
    pub fn round_trip(&self, id: u64) -> Option<Duration> {
        Some(self.0.get(&id)?.round_trip).filter(|round_trip| *round_trip < NO_ANSWER)
    }

    /// Returns the loss on a voter's links, if that alone makes writes under it slow.
    pub fn costly_loss_percent(&self, id: u64) -> Option<u64> {
        let loss_percent = self.0.get(&id)?.loss_percent;
        is_costly(retransmission_wait(loss_percent)).then_some(loss_percent)
    }

    /// Returns whether a voter's waits for a CPU alone make writes under it slow.
    pub fn has_costly_pauses(&self, id: u64) -> bool {
        self.0.get(&id).is_some_and(|estimate| is_costly(estimate.voter.pause()))
    }

    /// Returns whether a voter's links are so slow that another leader could be worth an election.
    pub fn has_costly_links(&self, id: u64) -> bool {
        self.round_trip(id).is_none_or(is_costly)
    }

    /// Returns whether a voter's own link or CPU makes it much slower than another. A write takes two round trips.
    pub fn is_sick(&self, id: u64) -> bool {
        let Some(round_trip) = self.round_trip(id) else { return false };
        self.0.values().any(|other| is_much_longer(round_trip * 2, other.round_trip * 2))
    }
}
