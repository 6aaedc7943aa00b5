//! Storage backends, which perform single requests. Retries, temporary names and verification are in
//! [`super::Storage`], so they are the same for every kind of storage.
mod local;
mod location;
#[cfg(feature = "remote")]
mod objects;
pub(crate) mod ping;
mod selection;
#[cfg(feature = "remote")]
mod sftp;
#[cfg(feature = "remote")]
mod web;
#[cfg(feature = "remote")]
mod webdav;
#[cfg(feature = "remote")]
mod xml;

use std::fmt::Debug;
use std::time::{Duration, SystemTime};

use bytes::Bytes;

use crate::cli::report::FailureKind;
pub(super) use selection::open;

/// The time without progress after which a request fails.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of progress checks per stall timeout. Counting checks instead of measuring elapsed time keeps periods
/// when this process was busy from counting as a stall.
const STALL_CHECKS: u32 = 30;
/// The advice given when the storage is full.
const FREE_SPACE_ADVICE: &str =
    "free up space, for example with `bramblectl snapshot prune URL --keep N --grace 0s`";

/// A storage backend. Paths are relative to the URL; directory paths are empty or end with a slash. Each operation
/// makes one attempt, and fails if it stalls. A failed operation may have taken effect, or may still do so.
#[tonic::async_trait]
pub trait Backend: Debug + Send + Sync {
    /// Returns whether files can be renamed. If not, this is an object store, where an object becomes visible when its
    /// upload completes.
    fn renames(&self) -> bool;

    /// Writes a new file that only its owner can read, creating parent directories as needed. Flushes the file if the
    /// storage supports it.
    async fn put(&self, path: &str, bytes: Bytes) -> Result<(), BackendError>;

    /// Like [`Backend::put`]. Returns the MD5 of what was stored, if the storage reports it like [`Entry::md5`].
    async fn put_with_receipt(&self, path: &str, bytes: Bytes) -> Result<Option<[u8; 16]>, BackendError> {
        self.put(path, bytes).await.map(|()| None)
    }

    /// Renames a file within its directory, and flushes the rename if the storage supports it.
    async fn rename(&self, from: &str, to: &str) -> Result<(), BackendError>;

    /// Reads a file.
    async fn get(&self, path: &str) -> Result<Bytes, BackendError>;

    /// Returns the length of a file in bytes.
    async fn length(&self, path: &str) -> Result<u64, BackendError>;

    /// Returns all files and directories in a directory; none if the directory does not exist.
    async fn list(&self, folder: &str) -> Result<Vec<Entry>, BackendError>;

    /// Removes a file. Succeeds if the file does not exist.
    async fn remove(&self, path: &str) -> Result<(), BackendError>;
}

/// A file or directory in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The name within the directory. A directory's name ends with a slash.
    pub name: String,
    /// The length of a file.
    pub bytes: u64,
    /// The modification time, according to the storage's clock.
    pub modified: Option<SystemTime>,
    /// The MD5 of the contents, as reported by an object store. The value may not be a real MD5 (for example, the ETag
    /// of an object with server-side encryption), so a mismatch does not prove corruption.
    pub md5: Option<[u8; 16]>,
}

impl Entry {
    fn folder(name: &str) -> Entry {
        Entry { name: format!("{}/", name.trim_end_matches('/')), bytes: 0, modified: None, md5: None }
    }
}

/// Why a request failed.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
pub struct BackendError {
    /// The error class, which determines how the caller should react.
    pub kind: BackendErrorKind,
    /// A one-line description of the cause and the remedy, without the URL or the path.
    pub text: String,
    /// What a command may add to the remedy. As the source, it becomes the kind of a `Failure`.
    #[source]
    pub cause: FailureKind,
}

impl BackendError {
    /// Returns an error with no particular cause.
    pub fn new(kind: BackendErrorKind, text: impl Into<String>) -> BackendError {
        BackendError { kind, text: text.into(), cause: FailureKind::Other }
    }

    fn denied(cause: FailureKind, text: impl Into<String>) -> BackendError {
        BackendError { cause, ..BackendError::permanent(text) }
    }

    fn not_found() -> BackendError {
        BackendError::new(BackendErrorKind::NotFound, "not found")
    }

    fn transient(text: impl Into<String>) -> BackendError {
        BackendError::new(BackendErrorKind::Transient, text)
    }

    fn permanent(text: impl Into<String>) -> BackendError {
        BackendError::new(BackendErrorKind::Permanent, text)
    }

    fn no_space() -> BackendError {
        BackendError::permanent(format!(
            "there is no space left, or a quota is exceeded; {FREE_SPACE_ADVICE}"
        ))
    }

    fn stalled(stall: Duration) -> BackendError {
        BackendError::transient(format!(
            "timed out: no progress for {stall:?}; check the server and the network"
        ))
    }
}

/// Turns [`BackendErrorKind::NotFound`] into `None`.
fn found<T>(result: Result<T, BackendError>) -> Result<Option<T>, BackendError> {
    match result {
        Err(error) if error.kind == BackendErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Returns the parent directory of a path, with a trailing slash; empty if the path has no parent.
pub(super) fn parent(path: &str) -> &str {
    path.trim_end_matches('/').rfind('/').map_or("", |slash| &path[..=slash])
}

/// The classes of [`BackendError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackendErrorKind {
    /// The file does not exist. A missing bucket or container is [`BackendErrorKind::Permanent`].
    NotFound,
    /// Another attempt may succeed: a lost connection, a timeout, an overloaded server.
    Transient,
    /// User action is required: invalid credentials, no space, a certificate problem, or a missing bucket.
    Permanent,
}

#[cfg(test)]
mod tests;
