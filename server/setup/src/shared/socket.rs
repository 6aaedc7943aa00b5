//! How `bramblectl` asks the member on its machine for its settings, and changes the cluster's.
//!
//! The member listens on an abstract Unix socket that is named after its data directory, and serves only root and its own
//! account. So no client of the store can redirect the backups, and no secret passes a client port. A request and its answer
//! are one line of JSON each.

use std::collections::BTreeSet;
use std::fs::Metadata;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::record::{RecordChange, SettingsRecord};
use crate::backups::backup_call::WorkerRequest;
use crate::settings::Variables;

/// The maximum size of a request or an answer, in bytes.
pub const LINE_BYTES_MAX: u64 = 4 << 20;

/// What `bramblectl` wants.
#[derive(Serialize, Deserialize)]
pub enum SettingsRequest {
    /// The answer is a [`MemberSettings`].
    Show,
    /// Like `Show`, once the member has made sure that its record is the newest. The answer is a `Result`.
    ShowNewest,
    /// Like `ShowNewest`, but fails unless the cluster could take a change now.
    PrepareChange,
    /// The answer is a `Result` with a [`ChangeOutcome`].
    Change(RecordChange),
    /// Runs a job with the member's rights. The answer is that of the worker.
    Work(Box<WorkerRequest>),
}

/// A running member's settings.
#[derive(Serialize, Deserialize)]
pub struct MemberSettings {
    /// Its own portable flags, `--backup-dir`, and the variables for backups.
    pub own: Variables,
    /// The directory from which their relative paths begin.
    pub working_dir: PathBuf,
    /// The names of all its variables.
    pub variable_names: BTreeSet<String>,
    /// Where it serves clients without TLS, if it does not listen on etcd's port.
    pub other_endpoint: Option<String>,
    /// Its copy of the cluster's record.
    pub record: SettingsRecord,
    /// Whether the other members get the secrets. They do not if peers are not authenticated.
    pub shares_secrets: bool,
}

/// A change that a majority has stored.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ChangeOutcome {
    /// The names of the members that get it when they return.
    pub unconfirmed: Vec<String>,
}

/// Returns the socket's name. Every path to the directory gives the same one.
pub fn name_for(dir: &Metadata) -> String {
    format!("bramble-settings-{:x}-{:x}", dir.dev(), dir.ino())
}

/// Asks the member that runs in a data directory.
///
/// # Errors
/// No member listens, it does not serve this account, or it has not answered `within` that time.
pub fn ask<T: DeserializeOwned>(dir: &Path, request: &SettingsRequest, within: Duration) -> io::Result<T> {
    let metadata = dir.metadata()?;
    let mut stream = UnixStream::connect_addr(&SocketAddr::from_abstract_name(name_for(&metadata))?)?;

    // Any account can bind the name, and the request may contain secrets.
    let user = rustix::net::sockopt::socket_peercred(&stream)?.uid.as_raw();
    if user != 0 && user != metadata.uid() {
        return Err(ErrorKind::ConnectionRefused.into());
    }

    stream.set_read_timeout(Some(within))?;
    stream.set_write_timeout(Some(within))?;
    stream.write_all((serde_json::to_string(request)? + "\n").as_bytes())?;

    let mut line = String::new();
    BufReader::new(stream.take(LINE_BYTES_MAX)).read_line(&mut line)?;
    // The parser's message might quote a secret.
    serde_json::from_str(&line).map_err(|_| ErrorKind::UnexpectedEof.into())
}
