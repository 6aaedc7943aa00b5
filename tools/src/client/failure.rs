//! The errors of etcdctl's commands, with etcdctl's messages and exit codes.
use crate::cli::report::Failure;
use std::fmt;

use tonic::{Code, Status};

/// The error of a member that is behind with its work. It shares its gRPC code with a full database.
const BUSY: &str = "etcdserver: too many requests";
/// The errors for a token that has expired, that predates a change of users, or that is missing.
const NO_LOGIN: [&str; 3] =
    ["etcdserver: invalid auth token", "etcdserver: revision of auth store is old", NO_USER];
const NO_USER: &str = "etcdserver: user name is empty";
/// The error for a revision that is no longer in the history.
pub(crate) const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";

/// Why a command failed.
#[derive(Debug)]
pub struct CallFailure {
    /// The exit code.
    pub code: u8,
    /// The message to print after `Error: `, or `None` if the error was already printed.
    pub text: Option<String>,
}

impl CallFailure {
    /// The request failed.
    pub const ERROR: u8 = 1;
    /// No connection could be made, or the login failed.
    pub const CONNECTION: u8 = 2;
    /// The input of a transaction or an interactive watch is invalid.
    pub const INPUT: u8 = 3;
    /// A flag has an unsupported value.
    pub const FEATURE: u8 = 4;
    /// The command was interrupted.
    pub const INTERRUPTED: u8 = 5;
    /// The output could not be written.
    pub const OUTPUT: u8 = 6;
    /// Arguments are missing, superfluous or invalid.
    pub const ARGUMENTS: u8 = 128;

    /// Creates a failure with the given exit code and message.
    pub fn new(code: u8, text: impl fmt::Display) -> CallFailure {
        CallFailure { code, text: Some(text.to_string()) }
    }

    /// Returns a failure for invalid arguments.
    pub fn arguments(text: impl fmt::Display) -> CallFailure {
        CallFailure::new(CallFailure::ARGUMENTS, text)
    }

    /// Adds context to the message: the operation that failed.
    pub fn inside(self, what: &str) -> CallFailure {
        let text = self
            .text
            .map(|text| if self.code == CallFailure::ERROR { format!("{what} ({text})") } else { text });
        CallFailure { code: self.code, text }
    }

    /// Returns the error message for an endpoint-specific failure, after which the command continues with the next
    /// endpoint.
    ///
    /// # Errors
    /// Returns the failure itself if every endpoint would fail in the same way.
    pub fn why(self) -> Result<String, CallFailure> {
        match self {
            CallFailure { code: CallFailure::ERROR, text: Some(text) } => Ok(text),
            other => Err(other),
        }
    }

    /// Returns a failure whose message was printed already.
    pub fn silent(code: u8) -> CallFailure {
        CallFailure { code, text: None }
    }
}

/// Why a request failed. The error messages match those of etcd's Go client.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names of the fields suffice")]
pub enum RequestError {
    /// The request timed out, or no endpoint could be reached in time.
    Deadline,
    /// The member returned an error.
    Refused { code: Code, text: String },
}

impl RequestError {
    /// Returns the error to report when the server closes a stream without an error status.
    pub fn ended() -> RequestError {
        RequestError::Refused { code: Code::Unavailable, text: "the server ended the stream".into() }
    }

    /// Returns whether the member rejected the request with exactly this message.
    pub fn has_text(&self, words: &str) -> bool {
        matches!(self, RequestError::Refused { text, .. } if text == words)
    }

    /// Returns whether the member or the connection has failed, so that a retry may succeed, possibly on another member.
    pub fn is_transient(&self) -> bool {
        use Code::{Cancelled, DeadlineExceeded, Internal, Unavailable, Unknown};
        match self {
            RequestError::Deadline => true,
            RequestError::Refused { code, text } => {
                matches!(code, Unavailable | Internal | Unknown | Cancelled | DeadlineExceeded)
                    || text == BUSY
            }
        }
    }

    /// Returns whether the request lacked a valid login.
    pub fn needs_login(&self) -> bool {
        NO_LOGIN.iter().any(|words| self.has_text(words))
    }

    /// Returns what Bramble's own commands add to the error. Those of etcdctl print it as it is.
    pub(crate) fn advice(&self) -> &'static str {
        if self.has_text(NO_USER) { "; authentication is enabled, so log in with --user NAME" } else { "" }
    }
}

impl From<Status> for RequestError {
    fn from(status: Status) -> RequestError {
        RequestError::Refused { code: status.code(), text: crate::client::reason(&status) }
    }
}

/// A failed request makes the command exit with code 1.
impl From<RequestError> for CallFailure {
    fn from(error: RequestError) -> CallFailure {
        CallFailure::new(CallFailure::ERROR, error)
    }
}

impl fmt::Display for RequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RequestError::Deadline => f.write_str("context deadline exceeded"),
            // etcd's Go client prints server errors without the gRPC code.
            RequestError::Refused { text, .. } if text.starts_with("etcdserver: ") => f.write_str(text),
            RequestError::Refused { code, text } => {
                write!(f, "rpc error: code = {} desc = {text}", name(*code))
            }
        }
    }
}

fn name(code: Code) -> String {
    match code {
        Code::Ok => "OK".into(),
        Code::Cancelled => "Canceled".into(),
        other => format!("{other:?}"),
    }
}

/// Preserves the exit code and error message of an etcdctl-compatible command.
impl From<CallFailure> for Failure {
    fn from(failure: CallFailure) -> Failure {
        Failure { code: failure.code, text: failure.text.unwrap_or_default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_servers_own_errors_are_said_alone() {
        let own = RequestError::from(Status::out_of_range(
            "etcdserver: mvcc: required revision is a future revision",
        ));
        assert_eq!(own.to_string(), "etcdserver: mvcc: required revision is a future revision");
        let other = RequestError::from(Status::cancelled("gone"));
        assert_eq!(other.to_string(), "rpc error: code = Canceled desc = gone");
    }
}
