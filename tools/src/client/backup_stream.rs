//! The bytes of a backup, as a member sends them. Every command that downloads a backup opens it here.
use std::io::Write;

use bramble_proto::HISTORY_KEY;
use bramble_proto::bramblepb::{ImageRequest, ImageResponse};
use bramble_proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use bramble_retention::History;
use bytes::Bytes;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status, Streaming};

use super::session::Session;
use crate::cli::progress::Progress;
use crate::cli::report::Failure;
use crate::files::atomic_file::AtomicFile;

/// The maximum message size accepted; servers send much smaller chunks.
const PART_BYTES_MAX: usize = 64 << 20;

/// A backup whose first message has arrived. Only that shows that the member serves the call: over TLS, etcd sends its
/// response headers before it refuses.
pub(crate) struct BackupStream<'a> {
    session: &'a Session,
    head: StreamHead,
    first: Option<Bytes>,
    rest: Messages,
}

/// What a member says about a backup before its bytes.
#[derive(Clone, Debug)]
pub(crate) enum StreamHead {
    Image {
        cluster: u64,
        incarnation: u64,
        /// Members of older versions do not send their timeline history.
        history: Option<History>,
    },
    Snapshot {
        bytes: u64,
        /// The storage version; etcd reports none before 3.6.
        version: String,
    },
}

enum Messages {
    Image(Streaming<ImageResponse>),
    Snapshot(Streaming<SnapshotResponse>),
}

impl<'a> BackupStream<'a> {
    /// Opens an image, or an etcd snapshot if the server has no images.
    pub(crate) async fn image_or_snapshot(session: &'a Session) -> Result<BackupStream<'a>, Status> {
        match BackupStream::image(session).await {
            Err(status) if status.code() == Code::Unimplemented => BackupStream::snapshot(session).await,
            opened => opened,
        }
    }

    pub(crate) async fn image(session: &'a Session) -> Result<BackupStream<'a>, Status> {
        let mut request = session.request(ImageRequest {});
        request.metadata_mut().insert(HISTORY_KEY, MetadataValue::from_static("wanted"));
        let answer = session.step(session.backup().image(request)).await?;
        let history = answer.metadata().get(HISTORY_KEY).and_then(|value| value.to_str().ok()?.parse().ok());

        let mut rest = answer.into_inner();
        let first = session.step(rest.message()).await?.ok_or_else(empty)?;
        let head = StreamHead::Image { cluster: first.cluster, incarnation: first.incarnation, history };
        Ok(BackupStream { session, head, first: Some(first.blob), rest: Messages::Image(rest) })
    }

    pub(crate) async fn snapshot(session: &'a Session) -> Result<BackupStream<'a>, Status> {
        let mut client = session.maintenance().max_decoding_message_size(PART_BYTES_MAX);
        let answer = session.step(client.snapshot(session.request(SnapshotRequest {}))).await?;

        let mut rest = answer.into_inner();
        let first = session.step(rest.message()).await?.ok_or_else(empty)?;
        let bytes = first.remaining_bytes.saturating_add(first.blob.len() as u64);
        let head = StreamHead::Snapshot { bytes, version: first.version };
        Ok(BackupStream { session, head, first: Some(first.blob), rest: Messages::Snapshot(rest) })
    }

    pub(crate) fn head(&self) -> &StreamHead {
        &self.head
    }

    pub(crate) fn endpoint(&self) -> &'a str {
        self.session.endpoint()
    }

    /// Starts a progress display for the download.
    pub(crate) fn progress(&self) -> Progress {
        let what = format!("saving {}", self.endpoint());
        match self.head {
            StreamHead::Image { .. } => Progress::without_length(what),
            StreamHead::Snapshot { bytes, .. } => Progress::with_length(what, bytes),
        }
    }

    /// Writes the stream to `target`, and returns its length in bytes.
    pub(crate) async fn write_to(mut self, target: &mut AtomicFile) -> Result<u64, Failure> {
        let endpoint = self.endpoint();
        let mut progress = self.progress();
        let mut bytes = 0;
        while let Some(part) = self.next_part().await.map_err(|status| refused(endpoint, &status))? {
            target.write_all(&part).map_err(|error| target.failed(error))?;
            bytes += part.len() as u64;
            progress.add(part.len() as u64);
        }
        Ok(bytes)
    }

    /// Returns the next bytes; `None` at the end.
    pub(crate) async fn next_part(&mut self) -> Result<Option<Bytes>, Status> {
        if let Some(first) = self.first.take() {
            return Ok(Some(first));
        }
        Ok(match &mut self.rest {
            Messages::Image(rest) => self.session.step(rest.message()).await?.map(|part| part.blob),
            Messages::Snapshot(rest) => self.session.step(rest.message()).await?.map(|part| part.blob),
        })
    }
}

/// Returns whether an error means that the caller lacks a login or a role. etcd has no dedicated status codes for a request
/// without a user, and for a certificate whose name is no user's.
pub(crate) fn is_denial(code: Code, message: &str) -> bool {
    matches!(code, Code::Unauthenticated | Code::PermissionDenied)
        || message.contains("user name is empty")
        || message.contains("user name not found")
}

pub(crate) fn refused(endpoint: &str, status: &Status) -> Failure {
    let next = if is_denial(status.code(), status.message()) {
        "; a backup needs a user with the role root (--user)"
    } else {
        ""
    };
    Failure::new(format!("{endpoint}: {}{next}", status.message()))
}

fn empty() -> Status {
    Status::data_loss("the member sent an empty backup; check its log")
}
