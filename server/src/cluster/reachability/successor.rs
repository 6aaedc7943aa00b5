//! Chooses the voter to which a leader transfers leadership, whatever the reason for the transfer.
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::health;
use crate::cluster::state::Cluster;
use crate::replica::Replica;

/// How often a leader that resigns asks the voters whether they still run.
const ROLL_CALL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a member may take for its report. If its disk hangs, it first waits in vain for a measurement.
const REPORT_WITHIN: Duration = Duration::from_millis(500);
/// How long a stall counts against a voter. As a follower it may notice nothing, until its log is full.
const STALL_REMEMBERED: Duration = Duration::from_secs(600);

/// The state of a voter's storage, the worst first. Raft cannot tell it, because a member whose store hangs still
/// acknowledges entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StorageState {
    Stalled,
    /// It has not stored the leader's entries in time.
    Lagging,
    /// It has stalled recently, or the voter has sent no report.
    Doubtful,
    Sound,
}

impl StorageState {
    fn after_stall(ago: Option<Duration>) -> StorageState {
        match ago {
            Some(Duration::ZERO) => StorageState::Stalled,
            Some(ago) if ago <= STALL_REMEMBERED => StorageState::Doubtful,
            Some(_) | None => StorageState::Sound,
        }
    }
}

/// How suitable a voter is as the next leader. The greater one is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Fitness {
    pub(super) storage: StorageState,
    replicated_entries: u64,
}

impl Fitness {
    fn has_caught_up(self, last_index: u64) -> bool {
        self.replicated_entries > last_index
    }

    /// A voter that has failed to catch up would be slow to win the election, however sound its storage is.
    fn after_waiting_for(self, last_index: u64) -> Fitness {
        if self.has_caught_up(last_index) {
            self
        } else {
            Fitness { storage: self.storage.min(StorageState::Lagging), ..self }
        }
    }

    /// Returns whether further answers of the `candidates`, which include this voter, cannot change the choice.
    fn ends_roll_call(self, candidates: &[Fitness], last_index: u64) -> bool {
        let is_fittest = candidates.iter().all(|other| *other <= self);
        let is_storage_alike = candidates.iter().all(|other| other.storage == self.storage);
        is_fittest && (is_storage_alike || self.has_caught_up(last_index))
    }
}

/// What the active voters have reported about their storage.
pub(super) struct StorageReports(BTreeMap<u64, StorageState>);

impl StorageReports {
    pub(super) async fn request(cluster: &Cluster) -> StorageReports {
        let replica = &cluster.replica;
        let election = replica.timing.election;
        let patience = cluster.contacts.plus_round_trips(REPORT_WITHIN, 2).min(election);
        let ask = async |id: u64| {
            let report = timeout(patience, health::request_report(cluster, id)).await.ok()?.ok()?;
            let ago_s = report.observations.and_then(|observations| observations.storage_stalled_ago_s);
            Some((id, StorageState::after_stall(ago_s.map(Duration::from_secs))))
        };

        let voters = voters_heard_within(replica, election * 2);
        StorageReports(join_all(voters.into_iter().map(ask)).await.into_iter().flatten().collect())
    }

    pub(super) fn fitness(&self, replica: &Replica, id: u64) -> Fitness {
        Fitness {
            storage: self.0.get(&id).copied().unwrap_or(StorageState::Doubtful),
            replicated_entries: replica.raft.progress(id).map_or(0, |(matched, _)| matched),
        }
    }
}

fn voters_heard_within(replica: &Replica, time: Duration) -> Vec<u64> {
    let members = replica.raft.members();
    let heard = replica.raft.last_heard().into_iter().filter(|(_, ago)| ago.is_some_and(|ago| ago <= time));
    heard.map(|(id, _)| id).filter(|id| members.is_voter(*id)).collect()
}

/// Returns the fittest eligible voter that answers a new heartbeat within `patience`. One that has just stopped, as in a
/// rolling restart, is as up to date as any other, and a transfer to it would leave the cluster without a leader until the
/// next election.
pub(crate) async fn choose(
    cluster: &Cluster,
    patience: Duration,
    is_eligible: impl Fn(&u64) -> bool,
) -> Option<u64> {
    let replica = &cluster.replica;
    let reports = StorageReports::request(cluster).await;
    let begun = Instant::now();
    let last_index = replica.raft.last_index();

    let heard_within = |time| voters_heard_within(replica, time).into_iter().filter(&is_eligible);
    let fitness = |id| reports.fitness(replica, id);
    let present_choice =
        || heard_within(begun.elapsed()).max_by_key(|id| fitness(*id).after_waiting_for(last_index));
    let is_decided = || {
        let candidates: Vec<_> = heard_within(replica.timing.election + patience).map(fitness).collect();
        match present_choice() {
            Some(choice) => fitness(choice).ends_roll_call(&candidates, last_index),
            None => candidates.is_empty(),
        }
    };

    let roll_call = async {
        while !is_decided() {
            replica.raft.send_heartbeat().await;
            sleep(ROLL_CALL_INTERVAL).await;
        }
    };
    let _ = timeout(patience, roll_call).await;
    present_choice()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAST_INDEX: u64 = 99;

    fn voter(stalled_ago_s: Option<u64>, replicated_entries: u64) -> Fitness {
        let storage = StorageState::after_stall(stalled_ago_s.map(Duration::from_secs));
        Fitness { storage, replicated_entries }
    }

    #[test]
    fn a_stall_counts_against_a_voter_for_a_while_unless_the_others_lag() {
        let cases = [
            ("more entries", voter(None, 101), voter(None, 100)),
            ("a present stall", voter(None, 100), voter(Some(0), 101)),
            ("a recent stall", voter(None, 100), voter(Some(600), 101)),
            ("a recent and a present stall", voter(Some(5), 100), voter(Some(0), 101)),
            ("a stall long ago", voter(Some(601), 101), voter(None, 100)),
            ("the sound voter lags", voter(Some(5), 100), voter(None, 99)),
            ("both lag", voter(Some(5), 90), voter(None, 80)),
            ("a lag and a present stall", voter(None, 80), voter(Some(0), 101)),
        ];
        for (case, better, worse) in cases {
            assert!(better.after_waiting_for(LAST_INDEX) > worse.after_waiting_for(LAST_INDEX), "{case}");
        }
    }

    #[test]
    fn the_roll_call_waits_only_for_a_voter_that_could_be_better() {
        let cases = [
            ("the fittest has answered", voter(None, 100), voter(Some(5), 101), true),
            ("it lags, but the other has stalled", voter(None, 10), voter(Some(5), 101), false),
            ("it lags, and the other lags more", voter(None, 20), voter(None, 10), true),
            ("the other has more entries", voter(None, 100), voter(None, 101), false),
            ("the other is sound", voter(Some(5), 101), voter(None, 10), false),
        ];
        for (case, answered, silent, is_ended) in cases {
            assert_eq!(answered.ends_roll_call(&[answered, silent], LAST_INDEX), is_ended, "{case}");
        }
    }
}
