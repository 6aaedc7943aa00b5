//! Combines the members' reports: liveness, connectivity, the leader, and which members can serve clients.
use std::collections::{BTreeMap, BTreeSet};

use crate::facts::{Facts, Link, LinkFailure, MemberFacts, Seat};
use crate::finding::{Finding, Severity};
use crate::observations::{DataCopy, Observations, WastedSnapshots, WriteStall};
use crate::sickness::{self, Sickness};

/// An unreachable member still counts as running if it was heard from within this time.
const HEARD_WITHIN_S: f64 = 5.0;
/// When a member stops, its last contact roughly coincides with the first failed connection to it. A member therefore
/// counts as running only if it was heard from at least this long after the first connection failure.
const HEARD_AFTER_FAILURE_S: f64 = 1.5;
/// For this many election timeouts after the observer has lost a member, other reports may still show that member as
/// running. Each peer needs up to one timeout to notice the stop, and its report may be as old again.
const NOTICED_WITHIN_TIMEOUTS: f64 = 3.0;
/// The maximum number of voters for which the quorum search tries every subset. With more voters, the search assumes
/// that all voters can reach each other.
const VOTERS_SEARCHED_MAX: usize = 9;
/// These outages name a member that may serve its own clients: the target of a blocked link, and one of two clusters.
const OUTAGES_ELSEWHERE: [&str; 2] = ["no way to", "second cluster"];

pub(crate) struct Network<'a> {
    pub(crate) facts: &'a Facts,
    pub(crate) observations: &'a BTreeMap<u64, Observations>,
    pub(crate) leader: Option<&'a MemberFacts>,
    /// The members whose clients fail for a reason that Raft may not notice, such as an expired certificate.
    with_own_outage: BTreeSet<u64>,
    sick: BTreeMap<u64, Sickness>,
}

/// Returns what `from` reports about its connection to `to`.
pub(crate) fn link<'a>(from: &'a MemberFacts, to: &MemberFacts) -> Option<&'a Link> {
    from.report.as_ref()?.links.iter().find(|link| link.to == to.id)
}

impl<'a> Network<'a> {
    pub(crate) fn of(facts: &'a Facts) -> Network<'a> {
        let election = |member: &'a MemberFacts| member.report.as_ref()?.election.as_ref();
        let reported_leaders = facts.members.iter().filter_map(|member| {
            let known = election(member)?;
            Some((known.term, facts.member(known.leader?)?))
        });
        let sick = sickness::diagnose(facts);
        let observations = &facts.observations;
        let network = Network { facts, observations, leader: None, with_own_outage: BTreeSet::new(), sick };

        // Followers briefly keep reporting a leader that has stopped or stepped down. A client that cannot query the
        // leader has to rely on their reports.
        let leader = reported_leaders.max_by_key(|(term, _)| *term).filter(|(term, leader)| {
            let denies =
                election(leader).is_some_and(|own| own.term >= *term && own.leader != Some(leader.id));
            !denies && (network.is_running(leader) || facts.observer.is_none())
        });
        Network { leader: leader.map(|(_, leader)| leader), ..network }
    }

    fn links_to(&self, member: &'a MemberFacts) -> impl Iterator<Item = (&'a MemberFacts, &'a Link)> {
        self.facts.members.iter().filter_map(move |from| Some((from, link(from, member)?)))
    }

    pub(crate) fn is_running(&self, member: &MemberFacts) -> bool {
        let shows_life = |(from, link): (&MemberFacts, &Link)| match self.own_failure(from, member) {
            None => link.round_trip_s.is_some() && !self.has_just_failed(member),
            Some(failure) => link.heard_s.is_some_and(|heard_s| {
                heard_s < HEARD_WITHIN_S && heard_s + HEARD_AFTER_FAILURE_S < failure.for_s
            }),
        };
        let links = self.facts.members.iter().filter_map(|from| Some((from, link(from, member)?)));
        member.report.is_some() || { links }.any(shows_life)
    }

    /// Returns whether the observer has lost `member` so recently that the others' links to it prove nothing.
    fn has_just_failed(&self, member: &MemberFacts) -> bool {
        let Some(observer) = self.facts.observer.and_then(|id| self.facts.member(id)) else { return false };
        let timeout_s = observer.report.as_ref().map_or(0.0, |report| report.election_timeout_s);
        let noticed_within_s = HEARD_WITHIN_S.max(NOTICED_WITHIN_TIMEOUTS * timeout_s);
        self.own_failure(observer, member).is_some_and(|failure| failure.for_s < noticed_within_s)
    }

    /// Returns why a running voter is much slower than the others, if it is.
    pub(crate) fn sickness(&self, member: &MemberFacts) -> Option<Sickness> {
        if self.is_running(member) { self.sick.get(&member.id).copied() } else { None }
    }

    pub(crate) fn has_lost_data(&self, member: &MemberFacts) -> bool {
        self.observations.get(&member.id).is_some_and(|seen| seen.has_lost_data)
    }

    pub(crate) fn stall(&self, member: &MemberFacts) -> Option<WriteStall> {
        self.observations.get(&member.id)?.write_stall
    }

    /// Returns whether the leader commits no member's writes.
    pub(crate) fn has_stalled_leader(&self) -> bool {
        self.leader.and_then(|leader| self.stall(leader)).is_some_and(|stall| stall.stops_cluster)
    }

    pub(crate) fn copy(&self, member: &MemberFacts) -> Option<DataCopy> {
        self.observations.get(&member.id)?.copy
    }

    /// Returns the snapshots that the leader has sent in vain to a member that cannot keep up.
    pub(crate) fn wasted_snapshots(&self, member: &MemberFacts) -> Option<WastedSnapshots> {
        self.observations.get(&self.leader?.id)?.outrun.get(&member.id).copied()
    }

    /// Returns whether a stall or a copy keeps a member from serving. These have findings of their own.
    pub(crate) fn is_held_up(&self, member: &MemberFacts) -> bool {
        self.has_stalled_leader() || self.stall(member).is_some() || self.copy(member).is_some()
    }

    /// Returns the number of voters that can take part in an election.
    pub(crate) fn electors(&self) -> usize {
        self.facts.voters().filter(|voter| self.is_running(voter) && !self.has_lost_data(voter)).count()
    }

    /// Returns the seconds since any peer last heard from `member`.
    pub(crate) fn seen_s(&self, member: &'a MemberFacts) -> Option<f64> {
        let heard = self.links_to(member).filter_map(|(_, link)| link.heard_s);
        member.report.iter().map(|_| 0.0).chain(heard).reduce(f64::min)
    }

    /// Returns the failure that `from` itself reports for its connection to `to`.
    fn own_failure(&self, from: &MemberFacts, to: &MemberFacts) -> Option<LinkFailure> {
        let reported = link(from, to).and_then(|link| link.failure.clone());
        // The observer's request for a health report may have failed after its last hello message, so use that error as
        // a fallback.
        let asked = to.error.as_ref().filter(|_| self.facts.observer == Some(from.id));
        reported.or_else(|| Some(LinkFailure { reason: asked?.clone(), for_s: 0.0 }))
    }

    /// Returns why `from` cannot connect to `to`; `None` if it can connect or its connectivity is unknown.
    pub(crate) fn failure(&self, from: &MemberFacts, to: &MemberFacts) -> Option<LinkFailure> {
        let told_to_target = from.report.is_none()
            && link(to, from).is_some_and(|back| back.connects_back == Some(false))
            && self.is_running(from);
        let unexplained = || LinkFailure { reason: "no answer".to_owned(), for_s: 0.0 };
        self.own_failure(from, to).or_else(|| told_to_target.then(unexplained))
    }

    /// Returns whether both members are running and can connect to each other, as a follower and its leader must.
    fn are_linked(&self, a: &MemberFacts, b: &MemberFacts) -> bool {
        self.is_running(a)
            && self.is_running(b)
            && self.failure(a, b).is_none()
            && self.failure(b, a).is_none()
    }

    /// Returns whether a member can serve linearizable requests.
    pub(crate) fn serves(&self, member: &MemberFacts) -> bool {
        let Some(leader) = self.leader else { return false };
        let objects = member.report.as_ref().is_some_and(|report| {
            report.read_error.is_some()
                || report.election.as_ref().is_some_and(|known| known.leader.is_none())
        });
        let is_linked = match self.facts.observer {
            Some(_) => self.are_linked(member, leader),
            None => member.report.is_some(),
        };
        is_linked && !objects && !self.is_held_up(member)
    }

    pub(crate) fn note_outages<'f>(&mut self, findings: impl Iterator<Item = &'f Finding>) {
        let outages = findings.filter(|found| found.severity == Severity::Outage);
        let own = outages.filter(|found| !OUTAGES_ELSEWHERE.contains(&found.check));
        self.with_own_outage.extend(own.filter_map(|found| found.member));
    }

    /// Returns whether a member's clients fail. Its state, the count of serving voters and the headline all use this rule.
    pub(crate) fn fails_clients(&self, member: &MemberFacts) -> bool {
        self.with_own_outage.contains(&member.id) || member.seat == Seat::Voter && !self.serves(member)
    }

    pub(crate) fn serving_voters(&self) -> usize {
        self.facts.voters().filter(|voter| !self.fails_clients(voter)).count()
    }

    pub(crate) fn majority(&self) -> usize {
        self.facts.voters().count() / 2 + 1
    }

    /// Returns how many voters can fail, in the worst case, while still leaving a fully connected majority of
    /// members.
    pub(crate) fn tolerated_without_witness(&self) -> Option<usize> {
        let replicates =
            |voter: &MemberFacts| voter.report.as_ref().is_none_or(|report| report.read_error.is_none());
        let up: Vec<_> =
            self.facts.voters().filter(|voter| self.is_running(voter) && replicates(voter)).collect();
        if self.facts.observer.is_none() && up.len() < self.facts.voters().count() {
            return None;
        }
        if up.len() > VOTERS_SEARCHED_MAX {
            return Some(up.len().saturating_sub(self.majority()));
        }

        let bits = |set: u32| (0..up.len()).filter(move |at| set >> at & 1 == 1);
        let linked_with = |voter| {
            let linked = up.iter().enumerate().filter(|(_, other)| self.are_linked(voter, other));
            linked.fold(0_u32, |set, (at, _)| set | 1 << at)
        };
        let linked: Vec<u32> = up.iter().copied().map(linked_with).collect();
        let sets = || 0..1_u32 << up.len();
        let is_quorum = |set: &u32| {
            set.count_ones() as usize == self.majority() && bits(*set).all(|at| linked[at] & set == *set)
        };
        let quorums: Vec<u32> = sets().filter(is_quorum).collect();
        let fatal = sets().filter(|failed| quorums.iter().all(|quorum| quorum & failed != 0));
        Some(fatal.map(u32::count_ones).min().unwrap_or(0).saturating_sub(1) as usize)
    }

    pub(crate) fn lag(&self, member: &MemberFacts) -> Option<u64> {
        let applied = |member: &MemberFacts| member.report.as_ref().map(|report| report.applied);
        let own = applied(member).filter(|applied| *applied > 0)?;
        Some(self.facts.members.iter().filter_map(applied).max()? - own)
    }
}
