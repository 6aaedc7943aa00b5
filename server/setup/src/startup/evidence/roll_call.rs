//! The answer with which a machine says what it holds, and its meaning.
use bramble_core::members::{Incarnation, Roster, RosterMember};
use bramble_proto::peerpb as pb;
use bramble_proto::peerpb::answer::Say;

use crate::startup::{Listed, PeerAnswer, PeerDetails, PeerPhase, shares_url};

/// The part of [`PeerDetails`] that describes the member rather than its start.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct MemberNotes {
    /// Whether its store was restored onto new cards, to take the place of the backup's cluster. The key keeps the name
    /// that members of 0.2.0 read.
    #[serde(rename = "is_successor")]
    pub is_continuation: bool,
    /// The peer URLs that it advertises.
    pub own_urls: Vec<String>,
    /// The text of the roster that its backups get.
    pub roster: String,
    /// The URL of its scheduled backups, without options; empty if it has none.
    pub backup_place: Option<String>,
    /// Whether it runs, and has applied no client's write.
    pub is_unwritten: bool,
    /// The instance IDs of the unwritten stores that its data outranks.
    pub outranked: Vec<u64>,
}

/// The answer of one machine.
pub struct Sighting {
    /// The peer URLs at which it was asked.
    pub urls: Vec<String>,
    /// Its view of its cluster.
    pub identity: pb::Identity,
    /// What it says about its data and its start.
    pub details: PeerDetails,
}

/// Returns the answer to a roll call.
pub fn answer(identity: pb::Identity, details: &PeerDetails) -> Say {
    let details_json = serde_json::to_vec(details).unwrap_or_default().into();
    Say::RollCall(pb::RollCallAnswer { identity: Some(identity), details_json })
}

/// Returns the peer URLs of each voter in a running member's identity.
pub fn voter_urls(identity: &pb::Identity) -> Vec<Vec<String>> {
    let rows = identity.members.iter().flat_map(|members| &members.members);
    rows.filter(|row| row.votes).map(|row| row.peer_urls.clone()).collect()
}

impl Sighting {
    /// Reads the response of the machine at `urls`; `None` if it is no answer to a roll call.
    pub fn read(urls: Vec<String>, response: Say) -> Option<Sighting> {
        let Say::RollCall(answer) = response else { return None };
        let details = serde_json::from_slice(&answer.details_json).ok()?;
        Some(Sighting { urls, identity: answer.identity.unwrap_or_default(), details })
    }

    /// Returns the machines of its cluster.
    pub fn roster(&self) -> Roster {
        let mut roster = Roster::decode(&self.details.notes.roster);
        let rows = self.identity.members.iter().flat_map(|members| &members.members);
        roster.add(rows.map(|row| RosterMember::new(&row.name, &row.peer_urls, &row.client_urls)));
        roster
    }

    /// Interprets the answer for the machine with these peer URLs and this data directory.
    pub fn seen_by(&self, own_urls: &[String], own_instance: Option<u64>) -> PeerAnswer {
        let theirs = &self.identity;
        let rows = theirs.members.as_ref().map_or(&[][..], |members| &members.members);
        let row_at = |urls: &[String]| rows.iter().find(|row| shares_url(&row.peer_urls, urls));

        let mut answer = PeerAnswer::at(&self.urls);
        answer.details = self.details.clone();
        answer.voter_urls = voter_urls(theirs);
        answer.instances = rows.iter().map(|row| row.instance).filter(|instance| *instance != 0).collect();
        answer.instance = row_at(&self.urls).map(|row| row.instance);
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
        if row_at(&self.urls).is_none_or(|row| row.votes) {
            answer.voters = answer.voter_urls.len();
        }

        answer.listing = match row_at(own_urls) {
            _ if rows.iter().any(|row| Some(row.instance) == own_instance) => Listed::WithThisData,
            Some(row) if row.instance == 0 => Listed::Awaited,
            Some(_) => Listed::WithOtherData,
            None => Listed::No,
        };
        answer
    }
}
