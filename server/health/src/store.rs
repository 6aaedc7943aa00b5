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
            format!("Two clusters accept writes: that of {name}, and another on its former peers at {}", list(&seen.rivals)),
            "Their data differs more with each write. Choose the cluster to keep. Stop all members of the other one, and \
             run `bramblectl set-aside --data-dir DIR` on each. If one of them was never a member of the kept cluster, add \
             it with `bramblectl member add NAME --peer-urls=URL`. Then start them, and they join the kept cluster.",
        ));
    }

    if !seen.unverifiable_peers.is_empty() {
        found.push(Finding::new(
            Severity::Warning,
            "former peer",
            format!(
                "A second cluster may serve at {}: {name} was restored to replace the cluster that ran there, and \
                 cannot ask that machine, because it has other CAs",
                list(&seen.unverifiable_peers)
            ),
            "Run `sudo bramblectl status` on that machine. If it has a new card and waits, run `sudo bramblectl member \
             invite` on this member, and the printed `join` command on that machine. If it serves, choose the cluster to \
             keep. On each member of the other cluster, stop Bramble, and run `sudo bramblectl set-aside --data-dir DIR`. \
             Then invite it to the kept cluster in the same way.",
        ));
    }

    if !seen.foreign_callers.is_empty() {
        found.push(Finding::new(
            Severity::Fault,
            "former peer",
            format!(
                "A second cluster may serve at {}: machines with other CAs keep calling {name}, because their \
                 cluster has a member at its address",
                list(&seen.foreign_callers)
            ),
            "Run `sudo bramblectl status` on one of those machines. If this member should belong to their cluster, stop \
             Bramble here, and run `sudo bramblectl set-aside --data-dir DIR`. Then run `sudo bramblectl member invite` \
             on that machine, and the printed `join` command here. Otherwise run `sudo bramblectl member remove ID` on \
             that machine, with the ID that its cluster lists for this address.",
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
                "Start the witness, or run {command}. If the witness is lost for good, this finding ends after a \
                 day, or when you add a new witness."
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
                 --data-dir DIR`. The member uploads no backup until a client writes to the empty store."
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
