//! The client-facing interface of a watch stream.
use std::sync::Arc;

use bramble_store::auth::Need;
use bramble_store::types::RangeEnd;
use bramble_store::watch::StreamId;
use bytes::Bytes;

use super::Watches;
use super::outbox::Outbox;
use super::pump::StreamRequest;
use super::responses::WatchResponses;
use crate::error::{Error, NotNow, Refusal};
use crate::limits::budget::{BudgetPermit, Kind, watch_cost};
use crate::replica::Replica;
use crate::replica::answers::{Caller, WatchCreate, WatchResponse};

const TOO_MANY: &str = "etcdserver: too many requests";
// etcd sends these cancel reasons, unlike its others, as complete gRPC status strings.
const INVALID_TOKEN: &str = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";
const USER_EMPTY: &str = "rpc error: code = InvalidArgument desc = etcdserver: user name is empty";
const REVISION_OLD: &str =
    "rpc error: code = InvalidArgument desc = etcdserver: revision of auth store is old";
const PERMISSION_DENIED: &str = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";

/// One watch stream: many watchers, one ordered sequence of responses.
pub struct WatchStream {
    requests: WatchRequests,
    responses: WatchResponses,
}

/// The half of a watch stream that sends requests.
#[derive(Clone)]
pub struct WatchRequests {
    replica: Arc<Replica>,
    watches: Arc<Watches>,
    caller: Caller,
    stream: StreamId,
    outbox: Arc<Outbox>,
    permit: Arc<BudgetPermit>,
}

impl WatchStream {
    pub(super) fn open(
        replica: &Arc<Replica>,
        watches: &Arc<Watches>,
        caller: &Caller,
        stream: StreamId,
        permit: Arc<BudgetPermit>,
    ) -> Result<WatchStream, NotNow> {
        let outbox = Arc::new(Outbox::new(watches.backlog.clone()));
        if !watches.pump.ask(StreamRequest::Open(stream, outbox.clone(), permit.clone())) {
            return Err(NotNow::Stopped);
        }

        let replica = replica.clone();
        let watches = watches.clone();
        let caller = caller.clone();
        let responses =
            WatchResponses::new(replica.clone(), watches.clone(), stream, outbox.clone(), permit.part());
        let requests = WatchRequests { replica, watches, caller, stream, outbox, permit };
        Ok(WatchStream { requests, responses })
    }

    /// Requests a new watcher. The response arrives in order through `next`. The request may be rejected, for example
    /// if there are already too many watchers.
    ///
    /// # Errors
    /// `NotNow::Stopped`.
    pub async fn create(&self, create: WatchCreate) -> Result<(), Error> {
        self.requests.create(create).await
    }

    /// Cancels a watcher; an unknown id is ignored.
    ///
    /// # Errors
    /// `NotNow::Stopped`.
    pub async fn cancel(&self, watch_id: i64) -> Result<(), Error> {
        self.requests.cancel(watch_id).await
    }

    /// Requests a progress notification for the whole stream. The request is dropped while a watcher is lagging or many
    /// responses are unread.
    ///
    /// # Errors
    /// `NotNow::Stopped`.
    pub async fn progress(&self) -> Result<(), Error> {
        self.requests.progress().await
    }

    /// Waits for the next response; `None` when the node stops.
    pub async fn next(&mut self) -> Option<Result<WatchResponse, Error>> {
        self.responses.next().await
    }

    /// Splits the stream into its two halves, for the two directions of a gRPC stream.
    pub fn split(self) -> (WatchRequests, WatchResponses) {
        (self.requests, self.responses)
    }
}

impl WatchRequests {
    /// See [`WatchStream::create`].
    ///
    /// # Errors
    /// `NotNow::Stopped`.
    pub async fn create(&self, mut create: WatchCreate) -> Result<(), Error> {
        if let Some(reason) = self.refusal(&create).await? {
            return self.ask(StreamRequest::Refuse(self.stream, reason)).await;
        }

        // A key may be a slice of a much larger buffer, which a long-lived watcher would keep in memory.
        let mut key_bytes = own(&mut create.range.start);
        if let RangeEnd::Before(end) = &mut create.range.end {
            key_bytes += own(end);
        }

        // Count the watcher toward the limit before its request is queued, because its keys already use memory while in
        // the queue.
        let cost = watch_cost(key_bytes);
        if self.permit.take(Kind::Watches, cost) {
            return self.ask(StreamRequest::Create(self.stream, create, cost)).await;
        }
        self.permit.count_refusal(Kind::Watches);
        self.ask(StreamRequest::Refuse(self.stream, TOO_MANY)).await
    }

    /// Returns etcd's error message if the caller may not watch these keys, otherwise `None`. Permissions are checked
    /// only once: as in etcd, a running watcher continues after its permission is revoked.
    async fn refusal(&self, create: &WatchCreate) -> Result<Option<&'static str>, Error> {
        // The delivery thread rejects a negative revision, and that error takes precedence over a permission error.
        if create.start_revision < 0 {
            return Ok(None);
        }

        let mut range = create.range.clone();
        if range.start.is_empty() {
            range.start = Bytes::from_static(b"\0");
        }

        let access = &self.replica.access;
        let permitted =
            async { access.permit(&access.look(&self.caller).await?, || vec![Need::Read(range)]).await };
        match permitted.await {
            Ok(()) => Ok(None),
            Err(Error::NotNow(NotNow::InvalidToken)) => Ok(Some(INVALID_TOKEN)),
            Err(Error::Refused(Refusal::UserEmpty)) => Ok(Some(USER_EMPTY)),
            Err(Error::Refused(Refusal::AuthRevisionOld)) => Ok(Some(REVISION_OLD)),
            Err(Error::Refused(_)) => Ok(Some(PERMISSION_DENIED)),
            Err(other) => Err(other),
        }
    }

    /// See [`WatchStream::cancel`].
    ///
    /// # Errors
    /// `NotNow::Stopped`.
    pub async fn cancel(&self, watch_id: i64) -> Result<(), Error> {
        self.ask(StreamRequest::Cancel(self.stream, watch_id)).await
    }

    /// See [`WatchStream::progress`].
    ///
    /// # Errors
    /// `NotNow::Stopped`.
    pub async fn progress(&self) -> Result<(), Error> {
        self.ask(StreamRequest::Progress(self.stream)).await
    }

    async fn ask(&self, ask: StreamRequest) -> Result<(), Error> {
        if self.outbox.may_ask().await && self.watches.pump.ask(ask) {
            Ok(())
        } else {
            Err(NotNow::Stopped.into())
        }
    }
}

/// Replaces `bytes` with a copy in its own allocation, and returns its length.
fn own(bytes: &mut Bytes) -> usize {
    *bytes = Bytes::copy_from_slice(bytes);
    bytes.len()
}

/// Returns why the member has canceled a watcher, which was to continue at the revision `wanted`.
pub(crate) fn cancel_cause(response: &WatchResponse, wanted: i64) -> Error {
    match response.cancel_reason.as_str() {
        TOO_MANY => NotNow::TooManyRequests.into(),
        INVALID_TOKEN => NotNow::InvalidToken.into(),
        USER_EMPTY => Refusal::UserEmpty.into(),
        REVISION_OLD => Refusal::AuthRevisionOld.into(),
        PERMISSION_DENIED => Refusal::PermissionDenied.into(),
        _ => Refusal::Compacted { wanted, compacted: response.compact_revision }.into(),
    }
}
