//! Describes the links to the other members, for health reports and the choice of a leader.
use std::collections::BTreeMap;
use std::time::Duration;

use bramble_health::{Link, LinkFailure, RECONNECT_TIME};
use tokio::time::Instant;

use super::{AddressBook, PeerState};

impl AddressBook {
    /// Returns the state of the connection to each other member, for this member's health report.
    pub(crate) fn links(&self, now: Instant) -> Vec<Link> {
        let connectivity = self.connectivity();
        let ago_s = |at: Instant| now.saturating_duration_since(at).as_secs_f64();
        let link = |(&to, contact): (&u64, &PeerState)| {
            let reason = || contact.error.clone().unwrap_or_else(|| "did not answer".to_owned());
            let elsewhere = contact.route.as_ref().filter(|route| route.urls != self.recorded(to));

            let awaited_since = contact.restarted_at.or(contact.unanswered_since);
            let is_current =
                contact.route.is_some() || awaited_since.is_some_and(|since| now < since + RECONNECT_TIME);
            let round_trip = if is_current { contact.times.shortest_round_trip() } else { None };
            Link {
                to,
                round_trip_s: round_trip.as_ref().map(Duration::as_secs_f64),
                failure: contact
                    .failing_since(self.unreachable_after, now)
                    .map(|since| LinkFailure { reason: reason(), for_s: ago_s(since) }),
                heard_s: contact.heard_at.map(ago_s),
                connects_back: connectivity.dials(to, self.own_id),
                answers_at: elsewhere.map(|route| route.urls.clone()).unwrap_or_default(),
                stranded_at: contact.stranded_at.clone(),
                vote_refusal: None,
            }
        };
        self.contacts.iter().map(link).collect()
    }

    /// Returns the mean time that a hello to each member has taken.
    pub(crate) fn mean_round_trips_ms(&self, now: Instant) -> BTreeMap<u64, u64> {
        self.contacts
            .iter()
            .filter_map(|(id, contact)| Some((*id, contact.times.mean_wait_ms(now)?)))
            .collect()
    }

    /// Returns whether every member responds at an even pace, and none reports an unreachable peer.
    pub(crate) fn is_calm(&self, now: Instant) -> bool {
        self.contacts.values().all(|contact| {
            let reaches_all = contact.reach.as_ref().is_none_or(|(reach, _)| reach.unreached.is_empty());
            contact.unanswered_since.is_none()
                && contact.route.is_some()
                && reaches_all
                && !contact.times.is_uneven(now)
        })
    }
}
