//! The reports in which members tell each other whom they can reach, and at which URLs.
use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::{AddressBook, ProbeResult, Process};
use crate::cluster::state::connectivity::Connectivity;
use crate::peer::proto as pb;

impl AddressBook {
    /// Merges the addresses and reachability reports from a hello request or response.
    pub(crate) fn record_reports(&mut self, hello: &pb::Hello, now: Instant) {
        let Some(sender) = hello.sender.as_ref().filter(|sender| self.contacts.contains_key(&sender.id))
        else {
            return;
        };
        let process = Process::of(sender);
        let routed_process = self.route(sender.id).and_then(|route| route.process);
        let is_other_process = routed_process.is_some_and(|routed| routed != process);
        if let Some(contact) = self.contacts.get_mut(&sender.id).filter(|_| !is_other_process) {
            contact.stranded_at = Some(hello.stranded_at.clone()).filter(|addresses| !addresses.is_empty());
        }

        for row in hello.reach.iter().flat_map(|reach| &reach.reached).chain([sender]) {
            if row.id != self.own_id && !row.peer_urls.is_empty() && row.peer_urls != self.recorded(row.id) {
                self.hints.insert(&row.peer_urls, now);
            }
        }

        // Without the time in transit, two members that relay a report to each other would keep it young.
        let transit = self.route(sender.id).map_or(Duration::ZERO, |route| route.round_trip);
        for reach in hello.reach.iter().filter(|_| !is_other_process) {
            let delay = if reach.member == sender.id { Duration::ZERO } else { transit };
            let at = now.checked_sub(Duration::from_millis(reach.age_ms).saturating_add(delay));
            if let Some((contact, at)) = self.contacts.get_mut(&reach.member).zip(at)
                && contact.reach.as_ref().is_none_or(|(_, known)| *known <= at)
            {
                contact.reach = Some((reach.clone(), at));
                contact.heard_at = contact.heard_at.max(Some(at));
            }
        }
    }

    /// Returns whether some peer reaches this process at `urls`, and no peer reaches it at the recorded URLs.
    pub(crate) fn is_reached_only_at(&self, start: u64, urls: &[String]) -> bool {
        let rows = || self.reached(self.own_id).filter(|row| row.start == start);
        rows().any(|row| row.peer_urls == urls) && rows().all(|row| !row.peer_urls.is_empty())
    }

    /// Returns the URLs at which other members reach this one, according to the reports made after `since`.
    pub(crate) fn reached_at(&self, since: Instant) -> impl Iterator<Item = &String> {
        let reports = self.contacts.values().filter_map(|contact| contact.reach.as_ref());
        let rows = reports.filter(move |(_, at)| *at > since).flat_map(|(reach, _)| &reach.reached);
        rows.filter(|row| row.id == self.own_id).flat_map(|row| {
            if row.peer_urls.is_empty() { self.recorded(self.own_id) } else { &row.peer_urls }
        })
    }

    /// Returns the entries for member `id` in the reachability reports of other members.
    pub(super) fn reached(&self, id: u64) -> impl Iterator<Item = &pb::PeerRow> {
        let others = self.contacts.values().filter_map(|contact| contact.reach.as_ref());
        others.flat_map(|(reach, _)| &reach.reached).filter(move |row| row.id == id)
    }

    fn own_reach(&self) -> pb::Reach {
        let row = |(id, route): (u64, &ProbeResult)| pb::PeerRow {
            id,
            start: route.process.map_or(0, |process| process.start),
            peer_urls: if route.urls == self.recorded(id) { Vec::new() } else { route.urls.clone() },
            ..pb::PeerRow::default()
        };
        let unreached = self.contacts.keys().copied().filter(|id| self.route(*id).is_none()).collect();
        pb::Reach { member: self.own_id, reached: self.routes().map(row).collect(), age_ms: 0, unreached }
    }

    /// Returns the reachability reports to send to member `to`: this member's own report, and the reports of the
    /// members that `to` cannot reach.
    pub(crate) fn reach_for(&self, to: u64, now: Instant) -> Vec<pb::Reach> {
        let theirs = self.contacts.get(&to).and_then(|contact| contact.reach.as_ref());
        let lacks = |id: u64| id != to && theirs.is_none_or(|(reach, _)| reach.unreached.contains(&id));
        let relayed = self.contacts.iter().filter(|(id, _)| lacks(**id)).filter_map(|(_, contact)| {
            let (reach, at) = contact.reach.as_ref()?;
            // Rounded up, so that relaying a report never makes it look more recent.
            let age_ms = now.saturating_duration_since(*at).as_millis() as u64 + 1;
            Some(pb::Reach { age_ms, ..reach.clone() })
        });
        [self.own_reach()].into_iter().chain(relayed).collect()
    }

    /// Returns which members can dial which other members.
    pub(crate) fn connectivity(&self) -> Connectivity {
        let own_reach = self.own_reach();
        let mut dials = BTreeMap::new();
        let others = self.contacts.values().filter_map(|contact| Some(&contact.reach.as_ref()?.0));
        for reach in others.chain([&own_reach]) {
            dials.extend(reach.reached.iter().map(|row| ((reach.member, row.id), true)));
            dials.extend(reach.unreached.iter().map(|id| ((reach.member, *id), false)));
        }
        Connectivity(dials)
    }

    /// Like [`AddressBook::connectivity`], but only from what was learnt lately, and after `since`. A member that has not
    /// been heard in that time counts as stopped, although peers with longer timeouts still report that they reach it.
    pub(crate) fn connectivity_since(&self, since: Instant, now: Instant) -> Connectivity {
        let is_fresh = |at: Instant| at > since && now < at + self.unreachable_after;
        let mut connectivity = self.connectivity();

        for (id, contact) in &self.contacts {
            if !contact.reach.as_ref().is_some_and(|(_, at)| is_fresh(*at)) {
                connectivity.forget_report_of(*id);
            }
            if !contact.heard_at.is_some_and(is_fresh) {
                connectivity.mark_stopped(*id);
            }
        }
        connectivity
    }
}
