//! Asks a machine for its identity together with [`PeerDetails`].
//!
//! The types of the peer protocol are frozen. So the question is an identity that is `current` without having members,
//! and the answer travels in a report. Earlier versions answer with their identity alone.
use bramble_setup::startup::PeerDetails;
use prost::Message;

use super::{PeerResponse, proto as pb};

#[derive(Message)]
struct DetailedAnswer {
    #[prost(message, required, tag = "1")]
    identity: pb::Identity,
    #[prost(bytes = "vec", tag = "2")]
    details_json: Vec<u8>,
}

pub(crate) fn question() -> pb::Identity {
    pb::Identity { current: true, ..pb::Identity::default() }
}

/// Returns whether the sender of this identity expects an [`answer`].
pub(crate) fn is_question(theirs: &pb::Identity) -> bool {
    *theirs == question()
}

pub(crate) fn answer(identity: pb::Identity, details: &PeerDetails) -> PeerResponse {
    let answer = DetailedAnswer { identity, details_json: serde_json::to_vec(details).unwrap_or_default() };
    PeerResponse::Report(pb::Report { json: answer.encode_to_vec().into() })
}

pub(crate) fn read(response: PeerResponse) -> Option<(pb::Identity, Option<PeerDetails>)> {
    match response {
        PeerResponse::Identity(identity) => Some((identity, None)),
        PeerResponse::Report(report) => {
            let answer = DetailedAnswer::decode(report.json).ok()?;
            Some((answer.identity, serde_json::from_slice(&answer.details_json).ok()))
        }
        _ => None,
    }
}
