//! Reads the TLS files, and defines their errors.
use std::path::{Path, PathBuf};

use bramble_tls::{Authorities, Revoked};

/// The phrase that error messages use for the content of `--trusted-ca-file`.
pub(super) const TRUSTED: &str = "the trusted CA";

/// Why TLS cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the names of the fields suffice")]
pub enum TlsError {
    /// A file cannot be read.
    #[error("cannot read {what} {path}: {source}")]
    Unreadable {
        /// Which of the files.
        what: &'static str,
        path: PathBuf,
        source: std::io::Error,
    },
    /// A file has no usable content.
    #[error("{what} {path}: {why}")]
    Malformed {
        /// Which of the files.
        what: &'static str,
        path: PathBuf,
        why: String,
    },
    /// The key does not match the certificate.
    #[error("the key {key} does not match the certificate {cert}; specify a matching pair")]
    Mismatch { cert: PathBuf, key: PathBuf },
    /// A certificate cannot be generated.
    #[error("cannot generate a certificate: {0}")]
    Made(String),
    /// A generated certificate cannot be saved.
    #[error("cannot write {path}: {source}")]
    Unwritable { path: PathBuf, source: std::io::Error },
    /// No cipher suite is allowed.
    #[error("--cipher-suites: {0}")]
    Suites(String),
    /// A malformed host name.
    #[error("--client-cert-allowed-hostname: {0:?} is neither a host name nor an address")]
    Hostname(String),
    /// A malformed peer host name.
    #[error("--peer-cert-allowed-hostname: {0:?} is neither a host name nor an address")]
    PeerHostname(String),
}

/// Loads the CA certificates from a file.
pub(super) fn authorities(path: &Path) -> Result<Authorities, TlsError> {
    Authorities::of_pem(&read(TRUSTED, path)?).map_err(|why| malformed(TRUSTED, path, why))
}

/// Loads the revocation list from a file.
pub(super) fn revoked(path: &Path) -> Result<Revoked, TlsError> {
    const LIST: &str = "the revocation list";
    Revoked::of_pem(&read(LIST, path)?).map_err(|why| malformed(LIST, path, why))
}

pub(super) fn read(what: &'static str, path: &Path) -> Result<Vec<u8>, TlsError> {
    std::fs::read(path).map_err(|source| TlsError::Unreadable { what, path: path.to_owned(), source })
}

pub(super) fn malformed(what: &'static str, path: &Path, why: impl ToString) -> TlsError {
    TlsError::Malformed { what, path: path.to_owned(), why: why.to_string() }
}
