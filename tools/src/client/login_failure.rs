//! Explains a login that has failed. A member without a quorum lets it time out, just as one that hangs does.
use std::time::Duration;

use bramble_proto::etcdserverpb::StatusRequest;
use tokio::time::timeout;
use tonic::Code;

use super::failure::{CallFailure, RequestError};
use super::session::Session;

pub(crate) const NO_QUORUM: &str = "the member has no leader, and a login needs a quorum; start the other members, or repair \
                                    the network between them";
/// The error for a request that requires a leader while the member has none.
const NO_LEADER: &str = "etcdserver: no leader";
/// A member that runs answers that without waiting for anything.
const NO_LEADER_WITHIN: Duration = Duration::from_secs(1);

/// Why a connection has no login.
#[derive(Debug)]
pub(crate) enum LoginFailure {
    /// The password or the token cannot be read.
    Credentials(CallFailure),
    /// The member has refused the login, or has not answered.
    Request(RequestError),
    NoQuorum(RequestError),
}

impl LoginFailure {
    pub(super) async fn of(session: &Session, error: RequestError) -> LoginFailure {
        if !error.is_transient() || !reports_no_leader(session).await {
            return LoginFailure::Request(error);
        }

        match error {
            // The connection's own timeout would claim that the member has stopped responding.
            RequestError::Refused { code: Code::Cancelled, .. } => {
                LoginFailure::NoQuorum(RequestError::Deadline)
            }
            other => LoginFailure::NoQuorum(other),
        }
    }

    pub(crate) fn code(&self) -> Code {
        match self {
            LoginFailure::Request(error) | LoginFailure::NoQuorum(error) if error.is_transient() => {
                Code::Unavailable
            }
            _ => Code::Unauthenticated,
        }
    }
}

/// The text begins with etcdctl's message, because scripts match on it.
impl From<LoginFailure> for CallFailure {
    fn from(failure: LoginFailure) -> CallFailure {
        match failure {
            LoginFailure::Credentials(failure) => failure,
            LoginFailure::Request(error) => CallFailure::new(CallFailure::CONNECTION, error),
            LoginFailure::NoQuorum(error) => {
                CallFailure::new(CallFailure::CONNECTION, format!("{error}: {NO_QUORUM}"))
            }
        }
    }
}

pub(crate) async fn reports_no_leader(session: &Session) -> bool {
    let request = session.request_for_leader(StatusRequest {});
    let answer = timeout(NO_LEADER_WITHIN, session.maintenance().status(request)).await;
    matches!(answer, Ok(Err(status)) if status.message() == NO_LEADER)
}
