//! Converts JSON to the bytes of a gRPC message, and back.
//!
//! The JSON parser allows 128 nesting levels, and each nested transaction uses three. A request that is nested more
//! deeply fails with etcd's "too many operations" error, since only transactions can be nested.
use bytes::Bytes;
use prost::Message;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::error::Category;
use tonic::Status;

use crate::rpc::framing::encoded;

/// The approximate size of a small JSON response.
const SMALL_BYTES: usize = 256;

/// Why a request cannot be parsed, as a message for the client.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Malformed(String);

impl Malformed {
    /// Creates an error with this message.
    pub(super) fn new(text: impl Into<String>) -> Malformed {
        Malformed(text.into())
    }

    /// Returns Go's error for a truncated message.
    pub(super) fn cut_off() -> Malformed {
        Malformed::new("unexpected EOF")
    }

    fn of(error: &serde_json::Error) -> Malformed {
        // serde_json has no error code for exceeding the recursion limit.
        if error.to_string().starts_with("recursion limit exceeded") {
            return Malformed::new("etcdserver: too many operations in txn request");
        }

        let at = format!(" at line {} column {}", error.line(), error.column());
        let text = error.to_string();
        let what = text.strip_suffix(&at).unwrap_or(&text);
        let line = error.line();
        let column = error.column();
        match error.classify() {
            Category::Eof => Malformed::cut_off(),
            Category::Syntax => Malformed::new(format!("proto: syntax error (line {line}:{column}): {what}")),
            Category::Data | Category::Io => Malformed::new(format!("proto: (line {line}:{column}): {what}")),
        }
    }
}

/// Converts a JSON request to a length-prefixed message. Empty input is treated as a request with no fields set.
///
/// # Errors
/// Returns a description of the problem and its position.
pub(super) fn request<T: Message + Default + DeserializeOwned>(json: &[u8]) -> Result<Bytes, Malformed> {
    if json.iter().all(u8::is_ascii_whitespace) {
        return Ok(encoded(&T::default()));
    }
    let mut reader = serde_json::Deserializer::from_slice(json);
    let request: T = serde::Deserialize::deserialize(&mut reader).map_err(|error| Malformed::of(&error))?;
    Ok(encoded(&request))
}

/// Converts an encoded response to JSON with minimal memory use. `wire` is not copied. Spare capacity is released,
/// because the response may stay buffered until the client reads it.
///
/// # Errors
/// Fails if the bytes are not a valid message of this type, which indicates a server bug.
pub(super) fn answer<T: Message + Default + Serialize>(wire: Bytes) -> Result<Bytes, Status> {
    // Base64 increases the size by a third.
    let mut json = Vec::with_capacity(wire.len() / 3 * 4 + SMALL_BYTES);
    let answer = T::decode(wire).map_err(|error| Status::internal(error.to_string()))?;
    serde_json::to_writer(&mut json, &answer).map_err(|error| Status::internal(error.to_string()))?;
    json.shrink_to_fit();
    Ok(json.into())
}

#[cfg(test)]
mod tests {
    use bramble_proto::etcdserverpb as pb;

    use super::*;

    fn words(json: &str) -> String {
        request::<pb::TxnRequest>(json.as_bytes()).expect_err(json).to_string()
    }

    #[test]
    fn a_request_is_framed() {
        let wire = request::<pb::CompactionRequest>(br#" {"revision":"300"} and more"#).expect("a request");
        assert_eq!(wire, &[0, 0, 0, 0, 3, 8, 0xac, 2][..]);
        for nothing in ["", " \n\t", "{}"] {
            let wire = request::<pb::CompactionRequest>(nothing.as_bytes()).expect("an empty request");
            assert_eq!(wire, &[0; 5][..], "{nothing:?}");
        }
    }

    #[test]
    fn what_is_wrong_is_told() {
        for (json, text) in [
            ("{\"compare\":", "unexpected EOF"),
            ("{\"compare\":[]", "unexpected EOF"),
            ("{,}", "proto: syntax error (line 1:2): key must be a string"),
            ("[]", "proto: (line 1:2): invalid type: sequence, expected struct etcdserverpb.TxnRequest"),
            ("{\n \"success\":7}", "proto: (line 2:12): invalid type: integer `7`, expected a sequence"),
        ] {
            assert_eq!(words(json), text);
        }

        let deep = format!("{}{}", r#"{"success":[{"request_txn":"#.repeat(60), "}]}".repeat(60));
        assert_eq!(words(&deep), "etcdserver: too many operations in txn request");
        let depth = |count| {
            format!("{}{}", r#"{"success":[{"request_txn":"#.repeat(count) + "{}", "}]}".repeat(count))
        };
        assert!(request::<pb::TxnRequest>(depth(42).as_bytes()).is_ok(), "docs/internals/budgets.md says so");
        assert_eq!(words(&depth(43)), "etcdserver: too many operations in txn request");
        let endless = r#"{"success":[{"request_txn":"#.repeat(100_000);
        assert_eq!(words(&endless), "etcdserver: too many operations in txn request");
    }
}
