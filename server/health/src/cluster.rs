//! Checks the cluster as a whole: leader, quorum, alarms, lag, versions and elections.
use std::collections::BTreeSet;

use crate::facts::{AlarmFacts, Facts, MemberFacts, MemberReport, Seat};
use crate::finding::{Finding, Severity};
use crate::network::Network;
use crate::sickness::PAUSE_ADVICE;
use crate::storage::{self, DELETE_KEYS};
use crate::text::{count, device, list, size, tolerance};
use crate::witness::{self, WitnessViews};
use crate::{backups, machine};

/// A healthy member under load lags by fewer entries than this.
const LAG_ENTRIES: u64 = 5000;
/// Thresholds for leader changes per hour. A rolling restart of five members causes up to five changes.
const LEADERS_AN_HOUR: [f64; 2] = [12.0, 60.0];

pub(crate) fn check(network: &Network<'_>) -> Vec<Finding> {
    let facts = network.facts;
    let mut found: Vec<_> = facts.alarms.iter().map(|raised| alarm(facts, raised)).collect();
    if found.is_empty() {
        found.push(Finding::ok("alarms", "none"));
    }

    let witness = WitnessViews::of(network);
    found.extend(lost_quorum(network));
    found.extend(leader(network));
    found.extend(WitnessViews::voting(network).map_or_else(|| quorum(network), |witness| witness.quorum()));
    found.extend(witness.as_ref().map(WitnessViews::reachability));
    found.extend(lags(network));
    found.extend(versions(facts));
    found.extend(elections(facts));
    found.extend(backups::of_cluster(network));
    found
}

fn reports(facts: &Facts) -> impl Iterator<Item = (&MemberFacts, &MemberReport)> {
    facts.members.iter().filter_map(|member| Some((member, member.report.as_ref()?)))
}

fn leader(network: &Network<'_>) -> Vec<Finding> {
    let facts = network.facts;
    let elections = || reports(facts).filter_map(|(_, report)| report.election.as_ref());
    let Some(leader) = network.leader else {
        // A member learns the membership, and so the leader's name, only from the data.
        if facts.voters().count() == 0 && facts.members.iter().any(|member| network.copy(member).is_some()) {
            return Vec::new();
        }

        let (text, advice) = if facts.voters().count() == 0 {
            (
                "No leader has contacted this member",
                "Check that the other members are running and can connect to it. If a majority has lost its data, the \
                 quorum is lost: stop a member that has its data, and run `bramblectl recover --data-dir DIR` there.",
            )
        } else if network.electors() < network.majority() {
            (
                "No leader: writes and linearizable reads fail",
                "A leader is elected as soon as there is a quorum.",
            )
        } else {
            (
                "No leader: writes and linearizable reads fail",
                "An election takes a few seconds. If it takes longer, search the members' logs for \"still no \
                 leader\".",
            )
        };
        let since_s = elections().filter_map(|known| known.leaderless_s).min();
        return vec![Finding::new(Severity::Outage, "leader", text, advice).since(since_s)];
    };

    let term = elections().map(|known| known.term).max().unwrap_or(0);
    let unserved = facts
        .voters()
        .filter(|voter| network.is_running(voter) && !network.serves(voter) && !network.is_held_up(voter));
    let unserved = unserved.map(|voter| {
        let name = &voter.name;
        let report = voter.report.as_ref();
        let text = match report.and_then(|report| report.read_error.as_ref()) {
            Some(error) => format!("{name} cannot serve clients: {error}"),
            None if voter.id == leader.id => {
                format!(
                    "{name} cannot serve clients: it has lost the leadership, and no successor is elected yet"
                )
            }
            None => format!(
                "{name} cannot serve clients: it has no two-way connection with the leader {}",
                leader.name
            ),
        };

        let advice = format!("Give clients the endpoints of all members. The log of {name} has details.");
        let since_s = report.and_then(|report| report.election.as_ref()?.leaderless_s);
        Finding::new(Severity::Outage, "leader", text, advice).about(voter.id).since(since_s)
    });

    let unserved: Vec<_> = unserved.collect();
    if unserved.is_empty() {
        vec![Finding::ok("leader", format!("{} in term {term}", leader.name))]
    } else {
        unserved
    }
}

/// Reports that no leader can ever be elected, because too many voters have lost their data.
fn lost_quorum(network: &Network<'_>) -> Option<Finding> {
    let blank: Vec<_> = network
        .facts
        .voters()
        .filter(|voter| network.has_lost_data(voter))
        .map(|voter| &voter.name)
        .collect();
    let voters = network.facts.voters().count() + usize::from(WitnessViews::voting(network).is_some());
    if network.leader.is_some() || blank.is_empty() || 2 * blank.len() < voters {
        return None;
    }

    let text = format!(
        "The quorum is lost: the data of {} is gone, and a member cannot vote without it",
        list(blank)
    );
    let advice = "Put the old data directories back if they exist. Otherwise stop a member that has its data, and run \
                  `bramblectl recover --data-dir DIR` there.";
    Some(Finding::new(Severity::Outage, "quorum", text, advice))
}

fn quorum(network: &Network<'_>) -> Option<Finding> {
    let facts = network.facts;
    let voters = Some(facts.voters().count()).filter(|voters| *voters > 0)?;
    let up = network.electors();
    let majority = network.majority();

    if network.leader.is_none() {
        let with_data =
            if facts.voters().any(|voter| network.has_lost_data(voter)) { " with their data" } else { "" };
        let text = format!(
            "No quorum: {up} of {voters} voters can be reached{with_data}, and {majority} are needed"
        );
        let advice = "Bring the other voters back. They may still be running on the other side of a network partition, so \
             check each machine before you follow \"When a board dies\" in the manual.";
        return (up < majority && lost_quorum(network).is_none())
            .then(|| Finding::new(Severity::Outage, "quorum", text, advice));
    }

    let tolerated = witness::tolerated_failures(network)?;
    let serving = network.serving_voters();
    let verb = if voters == 1 { "voter serves" } else { "voters serve" };
    let value = format!("{serving} of {voters} {verb}; the cluster {}", tolerance(tolerated));
    Some(match tolerated {
        0 if voters > 2 => Finding::new(
            Severity::Fault,
            "quorum",
            value,
            "The loss of one more member can stop writes. Do not restart or remove a working member until this is fixed.",
        ),
        0 if voters == 2 => Finding::new(
            Severity::Warning,
            "quorum",
            "A cluster of two voters tolerates no failure: the loss of either one stops writes",
            "Add a third member, for which `bramblectl member invite` prints the command, or a witness (`bramble-witness`).",
        ),
        _ => Finding::ok("quorum", value),
    })
}

fn alarm(facts: &Facts, alarm: &AlarmFacts) -> Finding {
    let name = facts.name(alarm.member);
    let resources = facts.member(alarm.member).and_then(|member| Some(&member.report.as_ref()?.resources));
    let resumes_at = facts.disk_reserve(alarm.member).resume_bytes;
    let (text, advice) = match resources {
        _ if alarm.is_corrupt => (
            format!("Alarm CORRUPT on {name}: data is inconsistent between members, and writes are refused"),
            "Keep all data directories. The leader's log names the members that differ: stop such a member, move \
             its directory aside and start it, so that it copies the data from the other members. Then run \
             `bramblectl alarm disarm`."
                .to_owned(),
        ),
        _ if !alarm.clears_itself => (
            format!("Alarm NOSPACE on {name}: puts are refused"),
            "This alarm does not clear automatically. Make sure that there is space (`bramblectl du` shows what \
             takes it), then run `bramblectl alarm disarm`.".to_owned(),
        ),
        Some(resources) if resources.free_bytes.is_some_and(|free| free < resumes_at) => (
            format!("The disk of {name} is full, so puts are refused (alarm NOSPACE)"),
            format!(
                "No data is lost, and reads and deletes still work. Free up disk space. {DELETE_KEYS} The alarm clears \
                 automatically once {} is free.",
                size(resumes_at)
            ),
        ),
        _ if let Some(data) = storage::full_quota(facts, alarm) => (
            format!(
                "The data of {name} has reached its quota of {}, so puts are refused (alarm NOSPACE)",
                size(data.limit)
            ),
            format!(
                "No data is lost, and reads and deletes still work. {} The alarm clears automatically once 5 % of the \
                 quota is free.",
                storage::quota_advice(facts, alarm.member, data)
            ),
        ),
        _ => (
            format!("{name} has run out of space, so puts are refused (alarm NOSPACE)"),
            "Check its disk and --quota-backend-bytes; `bramblectl du` shows what fills the store. The alarm clears \
             automatically once there is space.".to_owned(),
        ),
    };
    // This marks the member, which still counts as serving: the alarm affects all members alike.
    Finding::new(Severity::Outage, "alarm", text, advice).about(alarm.member)
}

fn lags(network: &Network<'_>) -> Vec<Finding> {
    let is_copying = |member: &MemberFacts| {
        member.seat == Seat::Joining
            || network.copy(member).is_some()
            || network.wasted_snapshots(member).is_some()
    };
    let lagging = reports(network.facts).filter_map(|(member, report)| {
        let name = &member.name;
        let lag = network.lag(member)?;
        let is_stalled = storage::is_stalled(network, report);
        if lag <= LAG_ENTRIES && !(is_stalled && lag > 0) || is_copying(member) {
            return None;
        }

        let text = format!("{name} is {} behind", count(lag, "entry"));
        let found = if is_stalled || storage::is_slow(&report.resources.device) {
            let text = format!("{text}: its {} is slow", device(&report.resources.device.media));
            Finding::new(Severity::Fault, "lag", text, storage::SLOW_DEVICE)
        } else if machine::has_paused(report) {
            Finding::new(Severity::Fault, "lag", format!("{text}: it did not run for a while"), PAUSE_ADVICE)
        } else if !report.resources.throttled.is_empty() {
            Finding::new(
                Severity::Fault,
                "lag",
                format!("{text}: its CPU is throttled"),
                machine::THROTTLING_ADVICE,
            )
        } else {
            Finding::new(
                Severity::Warning,
                "lag",
                text,
                "It should catch up automatically. If it does not, check its network.",
            )
        };
        Some(found.about(member.id))
    });

    let found: Vec<_> = lagging.collect();
    if found.is_empty() && reports(network.facts).count() > 1 && !network.facts.members.iter().any(is_copying)
    {
        vec![Finding::ok("lag", "none")]
    } else {
        found
    }
}

fn versions(facts: &Facts) -> Option<Finding> {
    let known = || reports(facts).filter(|(_, report)| !report.version.is_empty());
    let versions: BTreeSet<_> = known().map(|(_, report)| &report.version).collect();
    if versions.len() < 2 {
        return Some(Finding::ok("version", *versions.first()?));
    }
    let each: Vec<_> =
        known().map(|(member, report)| format!("{} {}", member.name, report.version)).collect();
    let text = format!("The members run different versions: {}", list(&each));
    Some(Finding::new(Severity::Warning, "version", text, "Upgrade the remaining members, one at a time."))
}

fn elections(facts: &Facts) -> Option<Finding> {
    let counts = reports(facts).filter_map(|(_, report)| Some(report.election.as_ref()?.leaders_last_hour));
    let count = counts.max().filter(|_| facts.members.len() > 1 && facts.observer.is_some())?;
    Some(Finding::graded(
        Severity::of(count as f64, LEADERS_AN_HOUR),
        "elections",
        format!("{count} in the last hour"),
        "Elections are frequent".to_owned(),
        "Each member's log gives the cause of each leader change: a slow disk, network or CPU.",
    ))
}
