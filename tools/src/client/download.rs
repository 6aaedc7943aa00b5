//! Downloads a snapshot of a running member into a temporary file.
use std::path::Path;
use std::time::Duration;

use bramble_proto::etcdserverpb::auth_client::AuthClient;
use bramble_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use bramble_proto::etcdserverpb::{AuthenticateRequest, SnapshotRequest, SnapshotResponse};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::session::credentials;
use crate::cli::progress::Progress;
use crate::client::{ConnectError, Connection, answered, reason};
use crate::files::scratch_file::{ScratchFile, ScratchFileError};

/// The maximum message size accepted; servers send much smaller chunks.
const PART_BYTES_MAX: usize = 64 << 20;
/// The download is aborted if the server sends nothing for this long.
pub const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The error that the server returns for a login while authentication is disabled.
const AUTH_IS_OFF: &str = "etcdserver: authentication is not enabled";

/// Why the download failed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the names of the fields suffice")]
pub enum DownloadError {
    /// The member cannot be reached.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The member rejected the request, or the connection was lost.
    #[error("cannot download a snapshot from {endpoint}: {}{}", reason(status), advice(status))]
    Refused { endpoint: String, status: Box<Status> },
    /// The member stopped sending data.
    #[error("{endpoint} has sent nothing for {} s, after {got} bytes of the snapshot; try again", SILENCE_MAX.as_secs())]
    Silent {
        endpoint: String,
        /// Bytes received before that.
        got: u64,
    },
    /// The file cannot be written.
    #[error(transparent)]
    File(#[from] ScratchFileError),
}

/// etcd's error message for a request without a user. This error has no dedicated gRPC status code.
const NOBODY: &str = "user name is empty";

fn advice(status: &Status) -> &'static str {
    let denied = matches!(status.code(), tonic::Code::PermissionDenied | tonic::Code::Unauthenticated);
    if denied || status.message().contains(NOBODY) {
        "; with authentication enabled, a snapshot requires the root role: --user root:PASSWORD"
    } else {
        ""
    }
}

/// Downloads a snapshot from the member at `endpoint` into a file next to `dir`, and shows progress on standard error.
///
/// # Errors
/// [`DownloadError`]; the file is removed on error.
pub async fn fetch(
    connection: &Connection,
    endpoint: &str,
    dir: &Path,
) -> Result<ScratchFile, DownloadError> {
    let channel = connection.dial(endpoint).await?;
    let refused = |status| DownloadError::Refused { endpoint: endpoint.into(), status: Box::new(status) };
    let token = log_in(connection, &channel).await.map_err(refused)?;
    let mut request = Request::new(SnapshotRequest {});
    if let Some(token) = token {
        request.metadata_mut().insert("token", token);
    }

    let mut client = MaintenanceClient::new(channel).max_decoding_message_size(PART_BYTES_MAX);
    let mut parts = answered(SILENCE_MAX, client.snapshot(request)).await.map_err(refused)?.into_inner();
    let fetched = ScratchFile::beside(dir, ".importing")?;
    let mut progress = None;
    let mut got = 0;

    loop {
        let part = tokio::time::timeout(SILENCE_MAX, parts.message()).await;
        let part = part.map_err(|_| DownloadError::Silent { endpoint: endpoint.into(), got })?;
        let Some(SnapshotResponse { blob, remaining_bytes, .. }) = part.map_err(refused)? else { break };
        let bytes = blob.len() as u64;
        let progress = progress.get_or_insert_with(|| {
            Progress::with_length(format!("saving {endpoint}"), remaining_bytes.saturating_add(bytes))
        });
        fetched.write(&blob)?;
        got += bytes;
        progress.add(bytes);
    }
    Ok(fetched)
}

/// Authenticates and returns the token; `None` if no user was given or authentication is disabled on the server.
async fn log_in(connection: &Connection, channel: &Channel) -> Result<Option<MetadataValue<Ascii>>, Status> {
    let asked = credentials(connection)
        .map_err(|failure| Status::unauthenticated(failure.text.unwrap_or_default()))?;
    let Some((name, password)) = asked else { return Ok(None) };
    let mut client = AuthClient::new(channel.clone());
    match answered(connection.command_timeout, client.authenticate(AuthenticateRequest { name, password }))
        .await
    {
        Ok(answer) => {
            let token = answer.into_inner().token.parse();
            token
                .map(Some)
                .map_err(|_| Status::internal("the server returned an auth token that is not valid ASCII"))
        }
        Err(status) if status.message() == AUTH_IS_OFF => Ok(None),
        Err(status) => Err(status),
    }
}
