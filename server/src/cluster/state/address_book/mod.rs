//! The routes to this member's peers: the URLs at which each one responds, and its last error.
//!
//! A member is identified by its id, instance and start id, not by its address. A member's route is the set of URLs at
//! which it last responded, and is used to dial it. The route switches to the URLs recorded in the membership whenever
//! the member responds at them. The route switches to any other URLs only if the member has become unreachable and no
//! peer reaches a different process with that id. This prevents a clone from displacing the original.
//!
//! This module neither reads the clock nor performs I/O; the `hello` module does both.
mod hello_times;
mod hints;
mod links;
mod reports;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use bramble_core::data_dir::start::may_follow;
use bramble_core::members::Members;
use tokio::time::Instant;

use crate::peer::proto as pb;
use crate::peer::{Address, Trust};
use hello_times::HelloTimes;
use hints::AddressHints;

/// Identifies one run of a member's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Process {
    pub(crate) instance: u64,
    pub(crate) start: u64,
}

impl Process {
    pub(crate) fn of(row: &pb::PeerRow) -> Process {
        Process { instance: row.instance, start: row.start }
    }
}

/// A successful hello exchange with a member.
#[derive(Clone, Debug)]
pub(crate) struct ProbeResult {
    pub(crate) urls: Vec<String>,
    /// `None` if the response does not identify the process, like that of an earlier version.
    pub(crate) process: Option<Process>,
    pub(crate) asked_at: Instant,
    pub(crate) round_trip: Duration,
}

#[derive(Debug, Default)]
struct PeerState {
    /// The latest response; `None` once the member is unreachable.
    route: Option<ProbeResult>,
    /// When the oldest unanswered request was sent.
    unanswered_since: Option<Instant>,
    /// The error of the last request.
    error: Option<String>,
    /// The process that sent the most recent hello, or the response to one.
    last_sender: Option<Process>,
    /// When a new process was first heard, unless the member has responded since.
    restarted_at: Option<Instant>,
    /// The most recent process that sent a hello but is not the process at `route`, and the arrival time of its first
    /// hello.
    suspected_clone: Option<(Process, Instant)>,
    /// The member's report of which peers it can reach, and when that report was made.
    reach: Option<(pb::Reach, Instant)>,
    /// The last time at which the member is known to have been running.
    heard_at: Option<Instant>,
    /// See [`bramble_health::Link::stranded_at`].
    stranded_at: Option<String>,
    times: HelloTimes,
}

impl PeerState {
    /// Returns since when requests to the member's present process have failed; `None` unless that is worth reporting. A
    /// new process gets a whole timeout, because errors that concern the earlier one may still arrive.
    fn failing_since(&self, timeout: Duration, now: Instant) -> Option<Instant> {
        let since = self.restarted_at.or(self.unanswered_since)?;
        let has_error = self.error.is_some() && self.restarted_at.is_none();
        (has_error || now >= since + timeout).then_some(since)
    }
}

/// Whether the process that sends a hello has been heard before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HelloSender {
    Known,
    /// No process of that member has been heard before.
    First,
    Restarted,
}

/// Routes, errors and reachability reports for all other members.
pub(crate) struct AddressBook {
    own_id: u64,
    /// A member counts as unreachable after this long without a response.
    unreachable_after: Duration,
    members: Members,
    contacts: BTreeMap<u64, PeerState>,
    hints: AddressHints,
}

impl AddressBook {
    pub(crate) fn new(own_id: u64, unreachable_after: Duration) -> AddressBook {
        let members = Members::default();
        let contacts = BTreeMap::new();
        let hints = AddressHints::default();
        AddressBook { own_id, unreachable_after, members, contacts, hints }
    }

    /// Updates the membership, and expires stale routes, reports and hints.
    pub(crate) fn update(&mut self, members: Members, now: Instant) {
        self.contacts.retain(|id, _| members.peers.contains_key(id));
        for id in members.peers.keys().filter(|id| **id != self.own_id) {
            let contact = self.contacts.entry(*id).or_default();
            contact.route.take_if(|_| {
                contact.unanswered_since.is_some_and(|since| now >= since + self.unreachable_after)
            });
            contact.reach.take_if(|(_, at)| now >= *at + self.unreachable_after * 2);
        }
        self.hints.expire(now);
        self.members = members;
    }

    fn recorded(&self, id: u64) -> &[String] {
        self.members.peers.get(&id).map_or(&[], |peer| &peer.peer_urls)
    }

    /// Returns the latest response of a member; `None` if it is unreachable.
    pub(crate) fn route(&self, id: u64) -> Option<&ProbeResult> {
        self.contacts.get(&id)?.route.as_ref()
    }

    /// Returns the latest response of every reachable member.
    pub(crate) fn routes(&self) -> impl Iterator<Item = (u64, &ProbeResult)> {
        self.contacts.iter().filter_map(|(id, contact)| Some((*id, contact.route.as_ref()?)))
    }

    /// Returns each unreachable member with the time of its first unanswered request and its last error.
    pub(crate) fn unreachable(&self, now: Instant) -> impl Iterator<Item = (u64, Instant, &str)> {
        self.contacts.iter().filter_map(move |(id, contact)| {
            let since = contact.unanswered_since.filter(|since| now >= *since + self.unreachable_after)?;
            Some((*id, since, contact.error.as_deref().unwrap_or("did not answer")))
        })
    }

    /// Returns the last error of an unreachable member, unless it may concern an earlier process.
    pub(crate) fn known_failure(&self, id: u64, now: Instant) -> Option<&str> {
        self.contacts.get(&id)?.failing_since(self.unreachable_after, now)?;
        self.unreachable(now).find(|(unreachable, ..)| *unreachable == id).map(|(.., why)| why)
    }

    /// Returns the address to dial for a member.
    pub(crate) fn address(&self, id: u64) -> Address {
        let urls = self.route(id).map_or(self.recorded(id), |route| &route.urls).to_vec();
        Address { id, urls, pin: None }
    }

    /// Records that a hello is being sent to every member, and returns their addresses.
    pub(crate) fn start_round(&mut self, now: Instant) -> Vec<Address> {
        for contact in self.contacts.values_mut() {
            contact.unanswered_since.get_or_insert(now);
        }
        self.contacts.keys().map(|id| self.address(*id)).collect()
    }

    /// Returns additional addresses to probe. These are the recorded URLs of members that currently respond at other
    /// URLs, plus the address hints if any member is unreachable.
    pub(crate) fn alternatives(&self, now: Instant) -> Vec<Address> {
        let elsewhere = self.routes().filter(|(id, route)| route.urls != self.recorded(*id));
        let recorded = elsewhere.map(|(id, _)| Address { id, urls: self.recorded(id).to_vec(), pin: None });
        let any_unreachable = self.unreachable(now).next().is_some();
        let is_untried =
            |urls: &&Vec<String>| any_unreachable && self.routes().all(|(_, route)| route.urls != **urls);
        let hints = self.hints.urls().filter(is_untried);
        recorded.chain(hints.map(|urls| Address { urls: urls.clone(), ..Address::default() })).collect()
    }

    /// Adds a hint from the flags or from mDNS, unless any host could pose as a member there.
    pub(crate) fn hint(&mut self, urls: &[String], now: Instant) {
        if Trust::of_cluster(self.members.peers.values().flat_map(|peer| &peer.peer_urls)).covers(urls) {
            self.hints.insert(urls, now);
        }
    }

    /// Records the error of a hello that was sent to a member's route.
    pub(crate) fn record_failure(&mut self, id: u64, error: String, asked_at: Instant, now: Instant) {
        if let Some(contact) = self.contacts.get_mut(&id) {
            contact.error = Some(error);
            contact.times.record_failure(asked_at, now);
        }
    }

    /// Records a response, and makes its URLs the member's route if the rules in the module documentation allow it.
    pub(crate) fn record_response(&mut self, id: u64, probe: ProbeResult, now: Instant) {
        let route = self.route(id);
        let is_newest = route.is_none_or(|route| route.asked_at <= probe.asked_at);
        let is_accepted = match route {
            _ if probe.urls == self.recorded(id) => true,
            Some(route) if route.urls == probe.urls && route.process == probe.process => true,
            _ => probe.process.is_some_and(|process| self.has_moved(id, process, now)),
        };

        let Some(contact) = self.contacts.get_mut(&id).filter(|_| is_accepted) else { return };
        if contact.route.is_none() {
            contact.times.end_outage(probe.asked_at);
        }
        contact.times.record_answer(probe.asked_at, probe.round_trip, now);

        if is_newest {
            if contact.times.shortest_round_trip().is_none() {
                // Entry points of etcd's container images wait for these words.
                tracing::info!(
                    "remote-peer-id" = format!("{id:x}"),
                    "established TCP streaming connection with remote peer"
                );
            }

            contact.times.record_round_trip(probe.round_trip);
            contact.heard_at = Some(now);
            contact.route = Some(probe);
            contact.unanswered_since = None;
            contact.restarted_at = None;
            contact.error = None;
        }
    }

    /// Returns whether a process that responds at an unrecorded address is the member itself rather than a clone or a
    /// stale copy.
    pub(crate) fn has_moved(&self, id: u64, process: Process, now: Instant) -> bool {
        let has_current_data = self.members.peers.get(&id).is_some_and(|peer| {
            peer.instance == 0 || peer.instance == process.instance && may_follow(process.start, peer.start)
        });
        has_current_data
            && self.unreachable(now).any(|(unreachable, ..)| unreachable == id)
            && self.reached(id).all(|row| row.start == process.start)
    }

    /// Checks whether the sender of a hello is a clone, and if so returns the URLs of the original. The sender is a
    /// clone if a different process with the same instance has responded at the recorded URLs. Only responses to
    /// requests sent after the sender's first hello count.
    pub(crate) fn original_of(&mut self, sender: &pb::PeerRow, now: Instant) -> Option<Vec<String>> {
        let process = Process::of(sender);
        let recorded = self.recorded(sender.id).to_vec();
        let PeerState { route, suspected_clone, .. } = self.contacts.get_mut(&sender.id)?;
        let route = route.as_ref()?;
        let other = route.process.filter(|other| *other != process)?;
        suspected_clone.take_if(|(known, _)| *known != process);
        let (_, since) = *suspected_clone.get_or_insert((process, now));
        (other.instance == process.instance && route.urls == recorded && route.asked_at > since)
            .then_some(recorded)
    }

    /// Records which process has sent a hello or its response. Call it before the rest of that message is recorded.
    pub(crate) fn record_sender(&mut self, sender: &pb::PeerRow, now: Instant) -> HelloSender {
        let process = Process::of(sender);
        let Some(contact) = self.contacts.get_mut(&sender.id) else { return HelloSender::Known };
        let before = contact.last_sender.replace(process);
        if before == Some(process) {
            return HelloSender::Known;
        }

        contact.times.restart(now);

        // Otherwise a member and its clone, which take turns, would hide a failure for ever.
        let was_silent = contact.heard_at.is_none_or(|at| now >= at + self.unreachable_after);
        if contact.restarted_at.is_none() || was_silent {
            contact.restarted_at = Some(now);
            contact.error = None;
        }
        if before.is_some() { HelloSender::Restarted } else { HelloSender::First }
    }

    pub(crate) fn has_others(&self) -> bool {
        !self.contacts.is_empty()
    }
}
