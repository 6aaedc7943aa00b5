//! Checks that a member serves the right store, and that the store is intact.
use std::collections::BTreeMap;

use crate::facts::MemberFacts;
use crate::finding::{Finding, Severity};
use crate::network::Network;
use crate::observations::{Observations, WaitingPeer};
use crate::text::list;

pub(crate) fn check(name: &str, seen: &Observations) -> Vec<Finding> {
    let mut found: Vec<_> = seen.damage.iter().map(|what| damage(name, what)).collect();

    if !seen.rivals.is_empty() {
        found.push(Finding::new(
            Severity::Outage,
            "second cluster",
            format!("Two clusters accept writes: that of {name}, and another on its peers at {}", list(&seen.rivals)),
            "Choose the one to keep. Stop all members of the other, run `bramblectl set-aside --data-dir DIR` on each, \
             and start them. Add those that were never in the kept cluster with `bramblectl member add NAME --peer-urls=URL` first.",
        ));
    }

    if !seen.unverifiable_peers.is_empty() {
        found.push(Finding::new(
            Severity::Warning,
            "former peer",
            format!(
                "A second cluster may serve at {}: {name} was restored in its place, and cannot ask it, because it has \
                 other CAs",
                list(&seen.unverifiable_peers)
            ),
            "Run `sudo bramblectl status` there. If that board is a new card that waits, run `sudo bramblectl member \
             invite` here, and the printed `join` there. Otherwise choose the cluster to keep. On each member of the \
             other, stop Bramble, run `sudo bramblectl set-aside --data-dir DIR`, and then the `join` of an invitation \
             from the kept one.",
        ));
    }

    if !seen.foreign_callers.is_empty() {
        found.push(Finding::new(
            Severity::Fault,
            "former peer",
            format!(
                "A second cluster may serve at {}: its members expect one of theirs at the address of {name}, and have \
                 other CAs",
                list(&seen.foreign_callers)
            ),
            "Run `sudo bramblectl status` there. If this machine belongs to that cluster, stop Bramble here, run `sudo \
             bramblectl set-aside --data-dir DIR`, and then the `join` of an invitation from there. Otherwise run `sudo \
             bramblectl member remove ID` there.",
        ));
    }

    found.extend(seen.copy_of.iter().map(|backup| {
        Finding::new(
            Severity::Warning,
            "copy",
            format!("{name} serves a copy of {backup}, separately from the cluster that made that backup"),
            "After a drill, stop this member and remove its data. If this store is to serve real clients, run \
             `bramblectl keep --data-dir DIR`, and set up its backups.",
        )
    }));

    found.extend(seen.unfenced_witness.iter().map(|command| {
        Finding::new(
            Severity::Warning,
            "former witness",
            format!(
                "{name} cannot reach its former witness, which could still elect a member of the old cluster"
            ),
            format!(
                "Start the witness, or run {command}. If it is lost, this finding ends after a day, or with a \
                 new witness."
            ),
        )
    }));

    found.extend(seen.unrestored_backups.iter().map(|commands| {
        Finding::new(
            Severity::Warning,
            "unrestored backups",
            format!(
                "{name} started with an empty store, but there are earlier backups that it did not restore"
            ),
            format!(
                "{commands} while the member is stopped. If the empty store is intended, run `bramblectl keep \
                 --data-dir DIR`. Until its first write, it uploads no backup."
            ),
        )
    }));
    found
}

/// Explains why a member does not start, if it has told a peer.
pub(crate) fn waiting_member(
    network: &Network<'_>,
    member: &MemberFacts,
    severity: Severity,
) -> Option<Finding> {
    let peer = waiting_peers(network).find(|peer| is_at(peer, member))?;
    Some(waiting(&format!("{} ({})", member.name, peer.urls), peer, severity, "missing"))
}

/// Reports the waiting machines that are not members.
pub(crate) fn waiting_outsiders(network: &Network<'_>) -> Vec<Finding> {
    let outsiders =
        waiting_peers(network).filter(|peer| !network.facts.members.iter().any(|member| is_at(peer, member)));
    outsiders
        .map(|peer| waiting(&format!("The former peer at {}", peer.urls), peer, Severity::Warning, "waiting"))
        .collect()
}

fn waiting_peers<'a>(network: &Network<'a>) -> impl Iterator<Item = &'a WaitingPeer> {
    let reported = network.observations.values().flat_map(|seen| &seen.waiting);
    reported.map(|peer| (&peer.urls, peer)).collect::<BTreeMap<_, _>>().into_values()
}

fn is_at(peer: &WaitingPeer, member: &MemberFacts) -> bool {
    peer.urls.split(',').any(|url| member.peer_urls.iter().any(|own| own == url))
}

fn waiting(who: &str, peer: &WaitingPeer, severity: Severity, check: &'static str) -> Finding {
    let (reason, ways_out) = peer.reason.split_once(". ").unwrap_or((&peer.reason, "Read its log"));
    Finding::new(severity, check, format!("{who} waits: {reason}"), format!("On that machine: {ways_out}."))
}

/// Reports the damage that is on record for the machine `name`.
pub fn damage(name: &str, what: &str) -> Finding {
    Finding::new(
        Severity::Fault,
        "damage",
        format!("The data of {name} is damaged: {what}"),
        "If other members serve, they have all the data: run `sudo bramblectl rebuild` on the damaged board. Otherwise stop \
         the member, and `bramblectl repair --data-dir DIR` shows how to restore or repair it.",
    )
}
