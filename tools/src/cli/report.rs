//! The output of Bramble's own commands, as text or JSON. etcdctl's commands use `etcd::print` instead.
use std::error::Error;
use std::fmt;
use std::sync::Arc;

use bramble_setup::backups::backup_call::{RefusedLogin, WorkerFailure};

use serde_json::Value;

use super::format::Format;

/// The output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    /// For people.
    Text,
    /// For programs: one line per item.
    Json,
}

/// The result of a command, ready to print.
pub trait Report {
    /// Returns the result as text, in complete lines.
    fn text(&self) -> String;

    /// Returns the result as one line of JSON. Other programs parse it, so field names must remain stable.
    fn json(&self) -> Value;

    /// Returns the result in the `-w table` or `-w fields` format of etcd's tools, if they have an equivalent command.
    fn as_in_etcd(&self, _format: Format) -> Option<String> {
        None
    }

    /// Returns the exit code.
    fn code(&self) -> u8 {
        0
    }
}

/// Why a command failed.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The exit code.
    pub code: u8,
    /// The message: what is wrong, and what to do. It is empty if the command has printed it already.
    pub text: String,
    pub(crate) kind: FailureKind,
    /// The error that the message describes, if there is one.
    pub(crate) source: Option<Arc<dyn Error + Send + Sync>>,
}

/// The failures to which a caller reacts. An error that has one among its sources becomes a [`Failure`] of that kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, thiserror::Error)]
pub enum FailureKind {
    /// Any other.
    #[default]
    #[error("the operation failed")]
    Other,
    /// The message advises a flag, which not every command has.
    #[error("a flag is needed")]
    NeedsFlag,
    /// No backup has the revision, but a running member may.
    #[error("no backup has the revision")]
    NoSuchRevision,
    /// The variables with a storage's login are missing or wrong.
    #[error("the storage's login is missing or wrong")]
    StorageLogin,
    /// An SSH server does not know the key.
    #[error("the SSH server does not know the key")]
    SshKey,
    /// The disk with the temporary files is full, and the message names their directory.
    #[error("there is no space for temporary files")]
    ScratchFull,
}

impl<E: Error + Send + Sync + 'static> From<E> for Failure {
    fn from(error: E) -> Failure {
        let text = error.to_string();
        let mut failure = Failure { source: Some(Arc::new(error)), ..Failure::new(text) };
        failure.kind = failure.find_source::<FailureKind>().copied().unwrap_or_default();
        failure
    }
}

/// The exit codes are etcdctl's.
impl Failure {
    /// The request failed.
    pub(crate) const ERROR: u8 = 1;
    /// No connection could be made, or the login failed.
    pub(crate) const CONNECTION: u8 = 2;
    /// The input of a transaction or an interactive watch is invalid.
    pub(crate) const INPUT: u8 = 3;
    /// A flag has an unsupported value.
    pub(crate) const FEATURE: u8 = 4;
    /// The command was interrupted.
    pub(crate) const INTERRUPTED: u8 = 5;
    /// The output could not be written.
    pub(crate) const OUTPUT: u8 = 6;
    /// Arguments are missing, superfluous or invalid.
    pub(crate) const ARGUMENTS: u8 = 128;

    /// Returns a failure with exit code 1.
    pub(crate) fn new(text: impl Into<String>) -> Failure {
        Failure::of_kind(FailureKind::Other, text)
    }

    pub(crate) fn of_kind(kind: FailureKind, text: impl Into<String>) -> Failure {
        Failure { code: Failure::ERROR, text: text.into(), kind, source: None }
    }

    /// Returns the failure that a worker has reported.
    pub(crate) fn of_worker(failure: WorkerFailure) -> Failure {
        let kind = match failure.refused {
            Some(RefusedLogin::Variables) => FailureKind::StorageLogin,
            Some(RefusedLogin::SshKey) => FailureKind::SshKey,
            None => FailureKind::Other,
        };
        Failure::of_kind(kind, failure.text)
    }

    /// Returns the failure as a worker reports it.
    pub(crate) fn for_member(&self) -> WorkerFailure {
        let refused = match self.kind {
            FailureKind::StorageLogin => Some(RefusedLogin::Variables),
            FailureKind::SshKey => Some(RefusedLogin::SshKey),
            _ => None,
        };
        WorkerFailure { text: bramble_setup::redact::without_secrets(&self.text), refused }
    }

    pub(crate) fn with_code(code: u8, text: impl fmt::Display) -> Failure {
        Failure { code, ..Failure::new(text.to_string()) }
    }

    pub(crate) fn arguments(text: impl fmt::Display) -> Failure {
        Failure::with_code(Failure::ARGUMENTS, text)
    }

    /// Returns a failure whose message was printed already.
    pub(crate) fn silent(code: u8) -> Failure {
        Failure::with_code(code, "")
    }

    /// Changes the message, and keeps the exit code, the kind and the source.
    pub(crate) fn reworded(self, reword: impl FnOnce(&str) -> String) -> Failure {
        Failure { text: reword(&self.text), ..self }
    }

    /// Returns the outermost error of type `E` in the chain of sources.
    pub(crate) fn find_source<E: Error + 'static>(&self) -> Option<&E> {
        let outermost: &(dyn Error + 'static) = &**self.source.as_ref()?;
        let mut chain = std::iter::successors(Some(outermost), |&error| error.source());
        chain.find_map(|error| error.downcast_ref::<E>())
    }

    /// Names the operation in which a request has failed.
    pub(crate) fn inside(mut self, what: &str) -> Failure {
        if self.code == Failure::ERROR {
            self.text = format!("{what} ({})", self.text);
        }
        self
    }

    /// Returns the message of a failure at one endpoint, after which the command continues with the next.
    ///
    /// # Errors
    /// Returns the failure itself if every endpoint would fail in the same way.
    pub(crate) fn why(self) -> Result<String, Failure> {
        if self.code == Failure::ERROR && !self.text.is_empty() { Ok(self.text) } else { Err(self) }
    }
}

/// The result of a command; `None` if the command has already printed its output.
pub(crate) type CommandResult = Result<Option<Box<dyn Report>>, Failure>;

/// Wraps a report as the successful result of a command.
pub(crate) fn done(report: impl Report + 'static) -> CommandResult {
    Ok(Some(Box::new(report)))
}

/// Returns a key as printable text; control characters and bytes that are not UTF-8 are escaped.
pub(crate) fn printable(key: &[u8]) -> String {
    let reorders_text = |letter: char| matches!(letter, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    match std::str::from_utf8(key) {
        Ok(text) if !text.chars().any(|letter| letter.is_control() || reorders_text(letter)) => {
            text.to_owned()
        }
        Ok(_) | Err(_) => format!("\"{}\"", key.escape_ascii()),
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("the login was refused")]
    struct RefusedLogin(#[source] FailureKind);

    #[derive(Debug, thiserror::Error)]
    #[error("cannot write")]
    struct FailedWrite(#[source] io::Error);

    #[test]
    fn a_failure_finds_the_source_of_its_error() {
        let failure = Failure::from(FailedWrite(io::ErrorKind::StorageFull.into()));

        assert_eq!(failure.text, "cannot write");
        assert_eq!(failure.kind, FailureKind::Other);
        assert_eq!(failure.find_source::<io::Error>().map(io::Error::kind), Some(io::ErrorKind::StorageFull));
        assert!(failure.find_source::<RefusedLogin>().is_none());
    }

    #[test]
    fn rewording_keeps_the_code_the_kind_and_the_source() {
        let mut failure = Failure::from(RefusedLogin(FailureKind::StorageLogin));
        failure.code = Failure::CONNECTION;

        let reworded = failure.reworded(|text| format!("{text}; try again"));

        assert_eq!(reworded.text, "the login was refused; try again");
        assert_eq!(reworded.code, Failure::CONNECTION);
        assert_eq!(reworded.kind, FailureKind::StorageLogin);
        assert!(reworded.find_source::<RefusedLogin>().is_some());
    }
}
