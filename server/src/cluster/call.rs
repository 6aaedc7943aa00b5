//! Requests to other members before this one has ids, and the error of any request to a member.
use std::time::Duration;

use crate::config::InitialMember;
use crate::peer::greeting::SUPPORTED_VERSION;
use crate::peer::{Address, Greeting, PeerError, PeerNet, PeerRequest, PeerResponse, Question};

/// Follows the secret of a join request that only asks whether the token is valid, and for which cluster.
pub(crate) const CHECK_ONLY: &[u8] = b"?";

/// Why a request to another member produced no usable response. Callers print the message after that member's name or
/// URL.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerCallError {
    #[error(transparent)]
    Transport(#[from] PeerError),
    /// The member refused the request, with this message.
    #[error("{0}")]
    Declined(String),
    /// The request was not sent because the member is known to be unreachable. Holds the last error.
    #[error("{0}")]
    KnownUnreachable(String),
    #[error("sent a response that this version of Bramble does not support")]
    UnsupportedResponse,
    #[error("runs a version of Bramble that does not support the request")]
    UnsupportedRequest,
    #[error("sent an unexpected response type")]
    UnexpectedResponse,
    #[error("answered without TLS, which the other members use")]
    Unauthenticated,
    #[error("has other CAs than this member")]
    OtherAuthorities,
    #[error("cannot get new keys until a leader confirms that it is a member")]
    MembershipUnconfirmed,
    #[error("has no CA for client certificates")]
    NoClientAuthority,
}

/// Returns the address of a member whose id is not known.
pub(crate) fn address(member: &InitialMember) -> Address {
    Address { urls: member.peer_urls.clone(), ..Address::default() }
}

/// Sends a request without cluster or member ids, for use before this machine has any.
pub(crate) async fn request(
    to: &Address,
    ask: PeerRequest,
    within: Duration,
    net: &dyn PeerNet,
) -> Result<PeerResponse, PeerCallError> {
    let greeting = Greeting { format: SUPPORTED_VERSION, ..Greeting::default() };
    send(to, Question { greeting: Some(greeting), ask: Some(ask) }, within, net).await
}

/// Like [`request`], for a request that has its greeting.
pub(crate) async fn send(
    to: &Address,
    question: Question,
    within: Duration,
    net: &dyn PeerNet,
) -> Result<PeerResponse, PeerCallError> {
    net.ask(to, question, within).await?.say.ok_or(PeerCallError::UnsupportedResponse)
}
