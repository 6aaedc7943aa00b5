//! Collects the facts about the cluster, from which [`Facts::assess`] derives findings.
mod api_servers;
mod names;
mod resources;
mod writes;

use std::collections::BTreeMap;
use std::time::Duration;

use bramble_core::types::AlarmKind;
use bramble_health::{AlarmFacts, Facts, MemberFacts, Seat};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::base::Client;
use super::services::Services;
use crate::cluster::reachability::health;
use crate::cluster::state::rows;
use crate::error::{Error, NotNow};
use crate::replica::View;
use crate::upkeep::revision_clock::RecentTimes;
pub(crate) use names::Names;
pub(crate) use resources::Sensors;
use writes::LeaderAnswer;
pub(crate) use writes::StalledWrites;

/// How long a linearizable read may take on a fast link before the member counts as not serving.
const READ_WITHIN: Duration = Duration::from_secs(3);
/// On a slow link, it may take this many round trips. A follower's read needs up to three, and so does the batch of reads
/// before it.
const READ_ROUND_TRIPS: f64 = 10.0;
/// How long a request for the facts waits for that read. Shorter than `bramblectl`'s timeout.
const FACTS_WITHIN: Duration = Duration::from_millis(3100);

/// State that is kept between two collections of health facts.
#[derive(Default)]
pub(crate) struct Diagnosis {
    latest: tokio::sync::Mutex<Option<(Instant, Facts)>>,
    /// When each ongoing problem was first detected, keyed by the finding's key.
    first_found: Mutex<BTreeMap<String, Instant>>,
    leader_answer: tokio::sync::Mutex<Option<LeaderAnswer>>,
}

impl Client {
    /// See [`Services::facts`].
    pub(crate) async fn facts(&self) -> Result<Facts, Error> {
        Ok(self.services.facts().await?)
    }

    pub(crate) fn revision_times(&self) -> RecentTimes {
        let replica = &self.services.replica;
        let status = replica.raft.status();
        self.services.revision_clock.times((status.leader == Some(replica.ids.member)).then_some(status.term))
    }
}

impl Services {
    /// Requests reports from all members, and attempts a linearizable read, as `/health` does.
    pub(crate) async fn facts(&self) -> Result<Facts, NotNow> {
        // Requests that arrive while facts are being collected share the result, so that clients cannot amplify the
        // traffic between members.
        let arrived = Instant::now();
        let mut latest = self.diagnosis.latest.lock().await;
        if let Some((_, facts)) = latest.as_ref().filter(|(ended, _)| *ended > arrived) {
            return Ok(facts.clone());
        }

        self.replica.alive()?;
        let own = self.replica.ids.member;
        let others = self.replica.raft.members().peers.into_keys().filter(|id| *id != own);
        let asked = others.map(async |id| {
            let sent_s = self.environment.calendar.now_s();
            let report = health::request_report(&self.cluster, id).await;
            (id, report, [sent_s, self.environment.calendar.now_s()])
        });
        // If the read is still within its limit then, the result of the last one stands.
        let read = timeout(FACTS_WITHIN, self.probe_read());
        let (answers, _, ()) = tokio::join!(join_all(asked), read, self.cluster.measuring.refresh());

        let mut facts = self.own_facts();
        facts.observations.insert(own, health::own_observations(&self.cluster));
        for (id, mut report, between_s) in answers {
            if let Some(seen) = report.as_mut().ok().and_then(|report| report.observations.take()) {
                facts.observations.insert(id, seen);
            }
            let Some(member) = facts.members.iter_mut().find(|member| member.id == id) else { continue };
            let clock_s = report.as_ref().ok().and_then(|report| report.clock_s);
            member.clock_offset_s = clock_s.map(|clock_s| certain_offset_s(clock_s, between_s));
            member.has_started |= report.is_ok();
            member.error = report.as_ref().err().map(ToString::to_string);
            member.report = report.ok();
        }

        if let Some(backups) = self.remote_backups() {
            backups.learn_from(&facts);
        }

        facts.ongoing_s = self.diagnosis.ongoing_s(&facts);
        *latest = Some((Instant::now(), facts.clone()));
        Ok(facts)
    }

    /// Attempts a linearizable read, and keeps the result for this member's reports.
    pub(crate) async fn probe_read(&self) {
        let error = self.try_read().await;
        self.cluster.health.lock().read_error = error;
    }

    /// Returns whether [`Services::facts`] may return before its read has succeeded or failed.
    pub(crate) fn has_slow_reads(&self) -> bool {
        self.read_limit() > READ_WITHIN
    }

    fn read_limit(&self) -> Duration {
        let links = self.cluster.contacts.book().links(Instant::now());
        let slowest_s = links.iter().filter_map(|link| link.round_trip_s).fold(0.0, f64::max);
        READ_WITHIN.max(Duration::from_secs_f64(READ_ROUND_TRIPS * slowest_s))
    }

    /// Attempts a linearizable read if this member is a voter and has a leader, and returns the reason if the read
    /// fails.
    async fn try_read(&self) -> Option<String> {
        let raft = &self.replica.raft;
        raft.status().leader.filter(|_| raft.has_vote())?;

        let limit = self.read_limit();
        let error = match timeout(limit, self.replica.barrier.pass()).await {
            Ok(passed) => format!("a linearizable read failed: {}", passed.err()?),
            Err(_) => format!("a linearizable read took more than {} s", limit.as_secs()),
        };
        raft.status().leader.map(|_| error)
    }

    /// Returns the facts that this member knows without querying its peers.
    pub(crate) fn own_facts(&self) -> Facts {
        let Services { replica, cluster, config, .. } = self;
        let own = replica.ids.member;
        let view = replica.view().ok();
        // Until a leader commits the first entry, the membership exists only in the log. The membership has no name for
        // a member that has never started, so that name is taken from the flags.
        let mut agreed = view.as_ref().and_then(rows::committed).unwrap_or_else(|| replica.raft.members());
        for peer in agreed.peers.values_mut().filter(|peer| peer.name.is_empty()) {
            if let Some(listed) = config.others().find(|other| other.peer_urls == peer.peer_urls) {
                peer.name.clone_from(&listed.name);
            }
        }

        let names = Names::of(&agreed, (own, &config.name));
        let members = agreed.peers.iter().map(|(&id, peer)| MemberFacts {
            id,
            name: names.get(id),
            seat: match (agreed.is_voter(id), peer.joining) {
                (true, _) => Seat::Voter,
                (false, true) => Seat::Joining,
                (false, false) => Seat::Learner,
            },
            has_started: peer.instance != 0 || id == own,
            peer_urls: peer.peer_urls.clone(),
            client_urls: peer.client_urls.clone(),
            ..MemberFacts::default()
        });

        let (mut itself, mut members): (Vec<_>, Vec<_>) = members.partition(|member| member.id == own);
        // A member that has just joined does not appear in its own copy of the membership yet.
        let unlisted = || MemberFacts {
            id: own,
            name: config.name.clone(),
            seat: Seat::Joining,
            ..MemberFacts::default()
        };

        members.push(MemberFacts {
            client_urls: cluster.advertised_client_urls(),
            report: Some(health::own_report(cluster)),
            clock_offset_s: Some(0),
            ..itself.pop().unwrap_or_else(unlisted)
        });
        members.sort_by(|one, other| one.name.cmp(&other.name));

        let alarms = view.as_ref().map(alarms).unwrap_or_default();
        Facts {
            cluster: replica.ids.cluster,
            observer: Some(own),
            members,
            alarms,
            ongoing_s: BTreeMap::new(),
            observations: BTreeMap::new(),
        }
    }
}

impl Diagnosis {
    /// Records the current problems, and returns the age of each problem that was already known.
    fn ongoing_s(&self, facts: &Facts) -> BTreeMap<String, u64> {
        let mut first_found = self.first_found.lock();
        let dated = |key: String| (key.clone(), first_found.get(&key).copied().unwrap_or_else(Instant::now));
        let current = facts.assess().problems().iter().map(|problem| dated(problem.key())).collect();
        *first_found = current;
        first_found.iter().map(|(key, at)| (key.clone(), at.elapsed().as_secs())).collect()
    }
}

/// Returns the raised alarms.
pub(crate) fn alarms(view: &View) -> Vec<AlarmFacts> {
    let alarm = |&(member, kind): &(u64, _)| AlarmFacts {
        member,
        is_corrupt: kind == AlarmKind::Corrupt,
        clears_itself: view.over_quota(member),
    };
    view.alarms().iter().map(alarm).collect()
}

/// Returns how far another member's clock reading lies outside the interval from sending the request to receiving the
/// response. All three times are in whole seconds.
fn certain_offset_s(clock_s: u64, [sent_s, received_s]: [u64; 2]) -> i64 {
    clock_s as i64 - clock_s.clamp(sent_s.min(received_s), received_s) as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_answer_is_no_clock_skew() {
        assert_eq!([100, 102, 103].map(|clock_s| certain_offset_s(clock_s, [100, 103])), [0; 3]);
        assert_eq!([90, 110].map(|clock_s| certain_offset_s(clock_s, [100, 103])), [-10, 7]);
    }
}
