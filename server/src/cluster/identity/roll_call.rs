//! Asks other machines which cluster they belong to. The question reveals nothing, so it cannot disturb them.
//!
//! A member that is still starting answers with an identity that has no log position. Earlier versions read that as
//! "has data, and is still starting".
use std::time::Duration;

use bramble_setup::startup::{Listed, PeerAnswer, PeerDetails, PeerPhase, Situation};
use bramble_store::members::Incarnation;
use futures_util::stream::{FuturesUnordered, Stream, StreamExt};

use super::rules::by_url;
use crate::cluster::call;
use crate::config::Config;
use crate::peer::{Address, Authenticated, PeerNet, PeerRequest, Trust, details, proto as pb};

/// Covers a TLS handshake, and the read with which the other member confirms that it has a leader.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The answer of one machine.
pub(crate) struct Sighting {
    pub(crate) urls: Vec<String>,
    pub(crate) identity: pb::Identity,
    /// `None` from earlier versions.
    pub(crate) details: Option<PeerDetails>,
}

pub(crate) fn own_details(situation: &Situation, config: &Config) -> PeerDetails {
    let mut details = situation.details();
    details.configured = config.others().flat_map(|other| other.peer_urls.clone()).collect();
    details
}

/// Returns the peer URLs of each voter in a running member's identity.
pub(crate) fn voter_urls(identity: &pb::Identity) -> Vec<Vec<String>> {
    let rows = identity.members.iter().flat_map(|members| &members.members);
    rows.filter(|row| row.votes).map(|row| row.peer_urls.clone()).collect()
}

/// Asks all machines at once, and yields the answers as they arrive.
pub(crate) fn ask(machines: Vec<Vec<String>>, net: &dyn PeerNet) -> impl Stream<Item = Sighting> + Unpin {
    let requests: FuturesUnordered<_> = machines.into_iter().map(|urls| ask_one(urls, net)).collect();
    requests.filter_map(std::future::ready)
}

async fn ask_one(urls: Vec<String>, net: &dyn PeerNet) -> Option<Sighting> {
    let to = Address { urls, ..Address::default() };
    let response = call::request(&to, PeerRequest::Identify(details::question()), ANSWER_TIMEOUT, net).await;
    let (identity, details) = details::read(response.ok()?)?;
    Some(Sighting { urls: to.urls, identity, details })
}

/// Returns the identity of a member that has a store and does not run yet.
pub(crate) fn starting(incarnation: Incarnation, voters: usize, phase: PeerPhase) -> pb::Identity {
    let voter = pb::PeerRow { votes: true, ..pb::PeerRow::default() };
    pb::Identity {
        members: Some(pb::Members { members: vec![voter; voters], ..pb::Members::default() }),
        incarnation: incarnation.id,
        replaces: incarnation.replaces,
        current: phase == PeerPhase::Starting,
        has_data: true,
        ..pb::Identity::default()
    }
}

impl Sighting {
    /// Authenticates the answer for a member in this situation, or gives it back.
    pub(crate) fn authenticate(self, own: &Situation) -> Result<Authenticated<Sighting>, Box<Sighting>> {
        let trust = Trust::of_cluster(own.cluster.others.iter().flatten().chain(&own.own_urls));
        trust.authenticate(&self.urls.clone(), self).map_err(Box::new)
    }

    /// Interprets the answer for the machine with these peer URLs and this data directory.
    pub(crate) fn seen_by(&self, own_urls: &[String], own_instance: Option<u64>) -> PeerAnswer {
        let theirs = &self.identity;
        let members = theirs.members.clone().unwrap_or_default();

        let mut answer = PeerAnswer::default();
        answer.urls = self.urls.join(",");
        answer.details = self.details.clone();
        answer.voter_urls = voter_urls(theirs);
        answer.backup = theirs.restored.map(|data| data.history);
        answer.incarnation = Incarnation { id: theirs.incarnation, replaces: theirs.replaces };
        if answer.incarnation == Incarnation::default() && theirs.restored.is_some() {
            // The founders of a restored cluster agree on an incarnation only after their first election.
            answer.incarnation.replaces = Incarnation::UNKNOWN;
        }

        answer.phase = match (theirs.at, theirs.current) {
            (None, false) => PeerPhase::Waiting,
            (None, true) => PeerPhase::Starting,
            (Some(_), false) => PeerPhase::Running,
            (Some(_), true) => PeerPhase::Serving,
        };
        if by_url(&self.urls, &members).is_none_or(|row| row.votes) {
            answer.voters = members.members.iter().filter(|row| row.votes).count();
        }

        answer.listing = match by_url(own_urls, &members) {
            _ if members.members.iter().any(|row| Some(row.instance) == own_instance) => Listed::WithThisData,
            Some(row) if row.instance == 0 => Listed::Awaited,
            Some(_) => Listed::WithOtherData,
            None => Listed::No,
        };
        answer
    }
}
