//! Checks for members that are down, and for connection problems between running members.
use std::time::Duration;

use crate::facts::{Facts, LinkFailure, MemberFacts, MemberReport, Seat};
use crate::finding::{Finding, Severity};
use crate::network::{Network, link};
use crate::observations::LinkCause;
use crate::sickness::{PAUSE_ADVICE, ROUND_TRIP_SHARES};
use crate::text::{latency, list};
use crate::{machine, pod, store, witness};

/// How long a slow link may take to replace a lost connection. Its round trip is still reported for this time.
pub const RECONNECT_TIME: Duration = Duration::from_secs(10);
/// Removing a member is recommended only if the cluster has a quorum and the member has been unreachable for this long.
const REMOVAL_AFTER_S: u64 = 3600;
const RECONNECTING: &str = "The link is slow, so a new connection takes some seconds. If this recurs, raise --election-timeout on all members.";
/// For a member whose cluster may have been replaced by a restore. The restored member reports the old cluster too, but
/// only if that still has the addresses in its backup.
const REPLACED: &str = "If `sudo bramblectl status` on that machine shows that it serves, it has another store, such as a \
     restored backup, and this board's data may be newer. To keep the other store anyway, stop Bramble here, and run \
     `sudo bramblectl set-aside --data-dir DIR`. Then run `sudo bramblectl member invite` on that machine, and the \
     printed `join` command here.";

pub(crate) fn check(network: &Network<'_>) -> Vec<Finding> {
    let of_member = |member: &MemberFacts| {
        let found = if network.is_running(member) {
            stranded(network, member).or_else(|| blocked(network, member)).or_else(|| moved(network, member))
        } else {
            Some(missing(network, member))
        };
        Some(found?.about(member.id))
    };
    network.facts.members.iter().filter_map(of_member).collect()
}

/// Returns the peers that cannot connect to `member`, each with the reason.
fn failures_to<'a>(network: &Network<'a>, member: &MemberFacts) -> Vec<(&'a MemberFacts, LinkFailure)> {
    network.facts.members.iter().filter_map(|from| Some((from, network.failure(from, member)?))).collect()
}

/// A short pause ends the connections of a slow link. Nothing points to another cause until they have had time to return.
fn is_reconnecting(network: &Network<'_>, member: &MemberFacts) -> bool {
    let is_slow = |from: &MemberFacts, to: &MemberFacts| {
        let timeout_s = from.report.as_ref().map_or(0.0, |report| report.election_timeout_s);
        let round_trip_s = link(from, to).and_then(|link| link.round_trip_s);
        round_trip_s.is_some_and(|trip_s| trip_s >= timeout_s * ROUND_TRIP_SHARES[0])
    };

    let failures = failures_to(network, member);
    let is_recent = failures.iter().all(|(_, failure)| failure.for_s < RECONNECT_TIME.as_secs_f64());
    is_recent && failures.iter().any(|(from, _)| is_slow(from, member) || is_slow(member, from))
}

/// Shortens an error message for use in a sentence that already lists the member's URLs and says that the member is
/// unreachable.
fn without_urls(reason: &str, member: &MemberFacts) -> String {
    let reason =
        reason.trim_start_matches("cannot be reached: ").trim_start_matches("did not answer: ").to_owned();
    member.peer_urls.iter().fold(reason, |reason, url| reason.replace(&format!("{url}: "), ""))
}

/// Returns the most specific cause of the failed connections to `member`.
fn cause(network: &Network<'_>, member: &MemberFacts) -> LinkCause {
    let reported_by =
        |from: &MemberFacts| network.observations.get(&from.id)?.link_causes.get(&member.id).copied();
    let causes = failures_to(network, member).into_iter().filter_map(|(from, _)| reported_by(from));
    causes.min().unwrap_or(LinkCause::Other)
}

fn missing(network: &Network<'_>, member: &MemberFacts) -> Finding {
    let name = &member.name;
    let urls = member.peer_urls.join(",");
    // If the first election needs a voter that has never started, treat that voter like any other unreachable voter:
    // report an outage and its reason.
    let is_needed = member.seat == Seat::Voter && network.leader.is_none();
    let severity = if is_needed { Severity::Outage } else { Severity::Fault };
    if let Some(waiting) = store::waiting_member(network, member, severity) {
        return waiting;
    }

    if !member.has_started && !is_needed {
        let text = format!("{name} ({urls}) was added to the cluster and has not started");
        let advice =
            "Start it. If it was added by mistake, remove it; `bramblectl member list` shows its id.";
        return Finding::new(Severity::Warning, "missing", text, advice);
    }

    if network.facts.observer.is_none() {
        let advice = "It may still be running: these members do not report peer connectivity. Check it on its own machine.";
        return match &member.error {
            Some(error) => Finding::new(
                Severity::Fault,
                "missing",
                format!("{name} does not respond to this client: {error}"),
                advice,
            ),
            None => {
                let text = format!(
                    "{name} cannot be checked: none of its client URLs is reachable from this machine"
                );
                Finding::new(Severity::Warning, "address", text, advice)
            }
        };
    }

    let failures = failures_to(network, member);
    let since_s = failures.iter().map(|(_, failure)| failure.for_s as u64).max();
    let reason =
        failures.first().map_or_else(|| "no answer".to_owned(), |(_, it)| without_urls(&it.reason, member));
    let cause = cause(network, member);

    let is_transient = cause == LinkCause::Other && is_reconnecting(network, member);
    let mut advice = if is_transient { RECONNECTING } else { advice_for_missing(network, cause) }.to_owned();
    if network.leader.is_none() && cause == LinkCause::UnknownAuthority {
        advice = format!("{advice} {REPLACED}");
    }
    if network.leader.is_some() && since_s >= Some(REMOVAL_AFTER_S) {
        advice += &format!(" If it will not return, run `bramblectl member remove {:x}`.", member.id);
    }

    // A member that has lost its data presents a certificate from a newly generated CA.
    let text = if cause == LinkCause::UnknownAuthority {
        format!(
            "{name} ({urls}) may be waiting for an invitation, or serve a second store: its certificate is not signed \
             by this cluster's CA"
        )
    } else {
        format!("{name} ({urls}) is unreachable: {reason}")
    };
    Finding::new(severity, "missing", text, advice).since(since_s)
}

fn advice_for_missing(network: &Network<'_>, cause: LinkCause) -> &'static str {
    match cause {
        LinkCause::MissedRotation => {
            "The other members have rotated their CAs without this member, so it can no longer connect to them. If \
             this member was removed on purpose, stop it."
        }
        LinkCause::UnknownAuthority | LinkCause::Certificate => {
            "The process at that address has no valid certificate for this cluster. If the member has lost its \
             data or missed a CA rotation, it is waiting for an invitation: run `bramblectl member invite`, and \
             start it with the printed command. Otherwise check its peer certificate and both clocks."
        }
        LinkCause::Other if network.is_in_pods() => pod::MISSING,
        LinkCause::Other => {
            "Check that its machine is on and Bramble is running; if it waits, its log says why. Then check the \
             network and the firewalls. If it has moved to another address, start it with the new \
             --initial-advertise-peer-urls. If its card or disk is dead, run `sudo bramblectl snapshot restore \
             URL` on a new one: see \"When a board dies\" (lost-board.md) in the manual."
        }
    }
}

/// Describes a member whose advertised address is no longer assigned to its machine.
fn stranded(network: &Network<'_>, member: &MemberFacts) -> Option<Finding> {
    let mut links = network.facts.members.iter().filter_map(|from| link(from, member));
    let addresses = match &member.report {
        Some(report) => report.stranded_at.as_ref(),
        None => links.find_map(|link| link.stranded_at.as_ref()),
    }?;
    let name = &member.name;
    let urls = member.peer_urls.join(",");
    let text = format!(
        "The address of {name} has changed: its machine has {addresses}, and it is unreachable at {urls}"
    );
    let advice = "Restart it with the new address in --listen-peer-urls and --initial-advertise-peer-urls, or give the \
                  machine its old address again.";
    let severity = if member.seat == Seat::Voter { Severity::Outage } else { Severity::Fault };
    Some(Finding::new(severity, "address", text, advice))
}

/// Describes a running member that its peers cannot connect to.
fn blocked(network: &Network<'_>, member: &MemberFacts) -> Option<Finding> {
    // A sick member also fails to reach healthy ones.
    let mut failures = failures_to(network, member);
    failures.retain(|(from, _)| network.sickness(from).is_none());

    let (_, oldest) = failures.iter().max_by(|a, b| a.1.for_s.total_cmp(&b.1.for_s))?;
    let name = &member.name;
    let reason = without_urls(&oldest.reason, member);
    let sources = list(failures.iter().map(|(from, _)| &from.name));
    let text = format!(
        "{sources} cannot connect to {name} ({}), which is running: {reason}",
        member.peer_urls.join(",")
    );

    let mut involved = failures.iter().map(|(from, _)| *from).chain([member]);
    let advice = if cause(network, member) != LinkCause::Other {
        "Check the peer certificates and the clocks of these members.".to_owned()
    } else if is_reconnecting(network, member) {
        RECONNECTING.to_owned()
    } else if let Some(paused) =
        involved.clone().find(|it| it.report.as_ref().is_some_and(machine::has_paused))
    {
        format!("{} did not run for a while, so its connections have timed out. {PAUSE_ADVICE}", paused.name)
    } else if let Some(cut_off) = involved.clone().find(|member| is_cut_off(network, member)) {
        format!(
            "Check the firewall and the network of {}, which has no connection to or from any peer.",
            cut_off.name
        )
    } else {
        format!("Check the firewall of {name} and of {sources}, and that {name} listens at that address.")
    };

    let is_outage = involved.any(|member| member.seat == Seat::Voter && !network.serves(member));
    let severity = if is_outage { Severity::Outage } else { Severity::Fault };
    Some(
        Finding::new(severity, "no way to", text, advice).since(Some(oldest.for_s as u64).filter(|s| *s > 0)),
    )
}

/// Returns whether all links of a member fail in both directions, while the others have a leader.
fn is_cut_off(network: &Network<'_>, member: &MemberFacts) -> bool {
    let mut others = network.facts.members.iter().filter(|other| other.id != member.id);
    network.leader.is_some_and(|leader| leader.id != member.id)
        && others.all(|other| network.failure(member, other).and(network.failure(other, member)).is_some())
}

fn moved(network: &Network<'_>, member: &MemberFacts) -> Option<Finding> {
    let mut links = network.facts.members.iter().filter_map(|from| link(from, member));
    let urls = links.find(|link| !link.answers_at.is_empty())?.answers_at.join(",");
    let text =
        format!("{} answers at {urls}, but the membership lists {}", member.name, member.peer_urls.join(","));
    // A shell would expand the brackets of an IPv6 address. A URL has no quotes.
    let urls = if urls.contains('[') { format!("'{urls}'") } else { urls };
    let advice = format!(
        "The membership is normally updated within seconds of an address change. Otherwise run `bramblectl member \
         update {:x} --peer-urls={urls}`.",
        member.id
    );
    Some(Finding::new(Severity::Warning, "address", text, advice))
}

pub(crate) fn round_trips(
    network: &Network<'_>,
    member: &MemberFacts,
    report: &MemberReport,
) -> Vec<Finding> {
    let facts = network.facts;
    let working = report.links.iter().filter(|link| link.failure.is_none());
    let trips: Vec<_> = working.filter_map(|link| Some((link.to, link.round_trip_s?))).collect();
    if trips.is_empty() {
        return Vec::new();
    }

    // The round trip to a sick member says nothing about this one.
    let is_sick = |id: u64| facts.member(id).is_some_and(|other| network.sickness(other).is_some());
    let slowest_s =
        trips.iter().filter(|(to, _)| !is_sick(*to)).map(|(_, trip_s)| *trip_s).fold(0.0, f64::max);
    let each: Vec<_> =
        trips.iter().map(|(to, trip_s)| format!("{} to {}", latency(*trip_s), facts.name(*to))).collect();
    let advice = format!(
        "Writes take at least one round trip. Check the link's signal and load. If this latency is normal there, set \
         --election-timeout={:.0} on all members.",
        (slowest_s * 5.0).ceil() * 1000.0
    );

    let severity = Severity::of(slowest_s / report.election_timeout_s, ROUND_TRIP_SHARES);
    let problem = format!("{} has a slow link, with high round-trip latency", member.name);
    vec![Finding::graded(severity, "round trips", each.join(", "), problem, &advice)]
}

/// Explains why the observer has no usable leader; `None` if it has one. Uses only the observer's own report.
pub fn why_no_leader(facts: &Facts) -> Option<String> {
    let own = facts.member(facts.observer?)?;
    let network = Network::of(facts);
    let cause = |other: &MemberFacts| {
        let why = match (network.failure(own, other), network.failure(other, own)) {
            (Some(failure), _) => format!("cannot be reached: {}", without_urls(&failure.reason, other)),
            (None, Some(_)) if is_reconnecting(&network, own) => {
                "is reconnecting over a slow link".to_owned()
            }
            (None, Some(_)) => format!(
                "answers, but cannot connect to this member at {}: check the firewall, the address and the \
                 certificate of this member",
                own.peer_urls.join(",")
            ),
            (None, None) => {
                format!("did not vote for this member: {}", link(own, other)?.vote_refusal.as_ref()?)
            }
        };
        Some(format!("{} ({}): {why}", other.name, other.peer_urls.join(",")))
    };

    if let Some(leader) = own.report.as_ref()?.election.as_ref()?.leader {
        let leader = facts.member(leader).filter(|leader| network.failure(own, leader).is_some())?;
        return Some(format!(
            "this member receives heartbeats from the leader, but cannot connect to it: {}",
            cause(leader)?
        ));
    }

    let causes: Vec<_> = facts.voters().filter_map(cause).chain(witness::obstacle(own)).collect();
    Some(match own.seat {
        _ if !causes.is_empty() => causes.join("; "),
        Seat::Voter => "all voters can reach each other, and an election is in progress".to_owned(),
        Seat::Joining | Seat::Learner => {
            "this member is not a voter and is waiting for the voters to elect a leader".to_owned()
        }
    })
}
