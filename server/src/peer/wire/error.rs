//! The errors of outgoing connection attempts.
use bramble_health::LinkCause;
use bramble_tls::HandshakeFailure;

use super::dns::LookupError;
use crate::peer::tls::{ClientConfigError, PeerRejection};
use crate::tls::MissedRotation;

/// The reason why a connection to a peer could not be established. It is `Clone` because all callers share one
/// connection attempt.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum DialError {
    #[error("invalid URL")]
    InvalidUrl,
    #[error("the host in the URL is not a valid TLS server name")]
    InvalidServerName,
    #[error(
        "a cluster from `bramble init` needs https:// peer URLs: run `bramblectl member update ID --peer-urls=URL`"
    )]
    Plaintext,
    #[error("no address to connect to")]
    NoAddress,
    #[error("this member is already connecting to {0} other addresses")]
    TooManyDestinations(usize),
    #[error("not connected yet")]
    NotConnectedYet,
    #[error(transparent)]
    Lookup(#[from] LookupError),
    /// The argument is the step that timed out.
    #[error("{0} timed out")]
    TimedOut(&'static str),
    #[error("{text}")]
    Handshake { cause: LinkCause, text: String },
    /// A socket or HTTP/2 error.
    #[error("{0}")]
    Transport(String),
    #[error(transparent)]
    TlsConfig(#[from] ClientConfigError),
    #[error("the peer presented no certificate")]
    NoCertificate,
    #[error(transparent)]
    Rejected(#[from] PeerRejection),
    #[error("a different member is listening at {address}: {reason}")]
    WrongMember { address: String, reason: String },
    /// The state of the attempt to each URL and address.
    #[error("{}", states.join("; "))]
    Attempts { cause: LinkCause, states: Vec<String> },
}

impl DialError {
    pub(super) fn of_handshake(error: &std::io::Error) -> DialError {
        let cause = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(rustls::Error::Other(other)) if other.0.is::<MissedRotation>() => {
                return DialError::Handshake {
                    cause: LinkCause::MissedRotation,
                    text: MissedRotation.to_string(),
                };
            }
            Some(error) if matches!(HandshakeFailure::of(error), HandshakeFailure::UnknownAuthority) => {
                LinkCause::UnknownAuthority
            }
            Some(rustls::Error::InvalidCertificate(_) | rustls::Error::AlertReceived(_)) => {
                LinkCause::Certificate
            }
            _ => LinkCause::Other,
        };
        DialError::Handshake { cause, text: super::socket::explain(error) }
    }

    pub(super) fn cause(&self) -> LinkCause {
        match self {
            DialError::Handshake { cause, .. } | DialError::Attempts { cause, .. } => *cause,
            DialError::NoCertificate | DialError::Rejected(_) | DialError::TlsConfig(_) => {
                LinkCause::Certificate
            }
            _ => LinkCause::Other,
        }
    }
}
