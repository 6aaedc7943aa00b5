//! The output of Bramble's own commands, as text or JSON. etcdctl's commands use `etcd::print` instead.
use bytes::Bytes;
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
#[derive(Debug)]
pub struct Failure {
    /// The exit code.
    pub code: u8,
    /// The message: what is wrong, and what to do.
    pub text: String,
}

impl<E: std::error::Error> From<E> for Failure {
    fn from(error: E) -> Failure {
        Failure { code: 1, text: error.to_string() }
    }
}

impl Failure {
    /// Returns a failure with exit code 1.
    pub fn new(text: impl Into<String>) -> Failure {
        Failure { code: 1, text: text.into() }
    }
}

/// The result of a command; `None` if the command has already printed its output.
pub type CommandResult = Result<Option<Box<dyn Report>>, Failure>;

/// Wraps a report as the successful result of a command.
pub fn done(report: impl Report + 'static) -> CommandResult {
    Ok(Some(Box::new(report)))
}

/// Returns a key as printable text; control characters and bytes that are not UTF-8 are escaped.
pub fn printable(key: &Bytes) -> String {
    match std::str::from_utf8(key) {
        Ok(text) if !text.chars().any(char::is_control) => text.to_owned(),
        Ok(_) | Err(_) => format!("\"{}\"", key.escape_ascii()),
    }
}
