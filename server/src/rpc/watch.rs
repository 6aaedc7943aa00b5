//! Watch: one stream, many watchers. The node implements the protocol (ids, ordering, rejections, progress). This
//! service connects both directions of the node's watch stream to the gRPC stream, and sets the stream's final status.
//!
//! The front end calls this service directly, because tonic would need each complete message in memory: see
//! `watch::large`.
use std::sync::Arc;

use bramble_proto::etcdserverpb as pb;
use bramble_proto::etcdserverpb::watch_request::RequestUnion;
use bytes::{Buf, BufMut, Bytes};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt, stream};
use prost::Message;
use tonic::body::Body;
use tonic::codec::{BufferSettings, DecodeBuf, Decoder};
use tonic::{Status, Streaming};

use super::call::{Call, ResponseForm};
use super::framing::{PREFIX_BYTES, Prefix};
use super::large_range::MESSAGE_BYTES_MAX;
use super::messages::{self, Handled};
use super::methods::Rpc;
use super::{convert, elements, leaderless, next_of, status};
use crate::client::{Client, Piece, WatchRequests, WatchResponses};
use crate::error::{Error, NotNow};
use crate::limits::budget::BudgetPermit;

/// The name of the service.
pub(super) const SERVICE: &str = "etcdserverpb.Watch";
/// Responses that are ready are sent together, up to about this many bytes.
const GATHERED_BYTES: usize = 32 << 10;

/// Serves an RPC whose requests arrive in `body`.
pub(super) async fn answer(client: &Client, call: &Call, body: Body) -> Handled {
    // `request_body` limits the size of messages, with gRPC's code and text.
    let asked = Streaming::new_request(Undecoded, body, None, Some(usize::MAX));
    let (requests, mut responses) = client.watch(&call.caller).await.map_err(status::of)?.split();
    responses.for_network(call.form != ResponseForm::Grpc);

    let reading = pass_on(asked, requests, client.clone(), call.rpc, call.caller.place.clone()).boxed();
    let leaderless = leaderless(client, &call.caller).map(|()| Err(status::no_leader())).boxed();
    let session = Session {
        beside: [reading, leaderless].into_iter().collect(),
        responses,
        burst: 0,
        permit: call.caller.place.clone(),
    };

    Ok(messages::streamed(stream::unfold(session, |mut session| async {
        Some((session.gather().await, session))
    })))
}

/// Number of responses sent before the client's requests are polled again.
const BURST: u32 = 64;

/// One watch stream. Dropping it, when the client disconnects, cancels its watchers.
struct Session {
    /// The futures that read requests and wait for loss of the leader. An error from either future ends the stream. If
    /// the client only half-closes the stream, its watchers continue, as in etcd. Each future is polled only when it is
    /// woken, not for every event.
    beside: FuturesUnordered<BoxFuture<'static, Result<(), Status>>>,
    responses: WatchResponses,
    /// Responses sent since the requests were last polled.
    burst: u32,
    permit: Option<Arc<BudgetPermit>>,
}

impl Session {
    /// Waits for the next response, and returns it together with any others that are ready.
    async fn gather(&mut self) -> Result<Bytes, Status> {
        let mut wire = Vec::new();
        let first = self.next().await?;
        encode(first, &mut wire, self.permit_to_charge()).await?;
        while wire.len() < GATHERED_BYTES
            && let Some(piece) = self.next_in_burst()
        {
            encode(piece, &mut wire, self.permit_to_charge()).await?;
        }
        Ok(wire.into())
    }

    fn permit_to_charge(&self) -> Option<&Arc<BudgetPermit>> {
        self.permit.as_ref().filter(|_| !self.responses.was_from_history)
    }

    fn next_in_burst(&mut self) -> Option<Piece> {
        let piece = (self.burst < BURST).then(|| self.responses.piece_if_any())??;
        self.burst += 1;
        Some(piece)
    }

    /// Returns the next response or response chunk, or the status that ends the stream.
    ///
    /// A busy watch must not delay a cancellation, so requests are polled regularly, and `select!` chooses branches
    /// fairly.
    async fn next(&mut self) -> Result<Piece, Status> {
        if let Some(piece) = self.next_in_burst() {
            return Ok(piece);
        }
        self.burst = 0;
        loop {
            tokio::select! {
                piece = self.responses.next_piece() => return piece.ok_or_else(status::stopped)?.map_err(end_of_stream),
                Some(end) = self.beside.next() => end?,
            }
        }
    }
}

/// Encodes a response or response chunk and appends it to `wire`. Protobuf merges concatenated messages, so events can
/// be appended after the response that they belong to.
async fn encode(piece: Piece, wire: &mut Vec<u8>, permit: Option<&Arc<BudgetPermit>>) -> Result<(), Status> {
    let (message, to_follow) = match piece {
        Piece::Whole(response) => (convert::watch_response(response), Some(0)),
        Piece::Head(response, bytes) => (convert::watch_response(response), Some(bytes)),
        Piece::Events(events) => (
            pb::WatchResponse {
                events: events.into_iter().map(convert::event).collect(),
                ..Default::default()
            },
            None,
        ),
    };

    let own_bytes = message.encoded_len();
    // Watchers share an event until it is encoded, so a large one waits for its memory here. The response body charges
    // the encoded bytes.
    let _reserved = match permit {
        Some(permit) if own_bytes > GATHERED_BYTES => Some(Box::pin(permit.borrow_answer(own_bytes)).await),
        _ => None,
    };

    wire.reserve(PREFIX_BYTES + own_bytes);
    match to_follow.map(|more| own_bytes + more) {
        Some(bytes) if bytes > MESSAGE_BYTES_MAX => {
            return Err(status::of(NotNow::AnswerTooLarge { bytes, max: MESSAGE_BYTES_MAX }));
        }
        Some(bytes) => wire.put_slice(&Prefix::plain(bytes).bytes()),
        None => {}
    }
    // `encode` would compute the message length again.
    message.encode_raw(wire);
    Ok(())
}

/// Returns `Unavailable` if a compaction interrupted a response. The client then reopens the stream, and only the
/// watcher whose revision was compacted receives a compaction error.
fn end_of_stream(why: Error) -> Status {
    match why {
        Error::Refused(_) => {
            Status::unavailable("a revision was compacted while its events were being sent; retry the watch")
        }
        other => status::of(other),
    }
}

/// Yields the bytes of each request.
struct Undecoded;

impl Decoder for Undecoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(message.copy_to_bytes(message.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(256, GATHERED_BYTES)
    }
}

/// Forwards the client's requests until the client stops sending.
async fn pass_on(
    mut asked: Streaming<Bytes>,
    requests: WatchRequests,
    client: Client,
    rpc: Option<&'static Rpc>,
    permit: Option<Arc<BudgetPermit>>,
) -> Result<(), Status> {
    while let Some(message) = next_of(&mut asked, &client, "watch").await? {
        // A client that does not read its responses must not keep the memory of the elements.
        let request: pb::WatchRequest = {
            let _elements = elements::reserve_for(rpc, permit.as_ref(), &message).await?;
            messages::decode(message).inspect_err(|_| client.metrics().calls.stream_failed("watch"))?
        };
        let sent = match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => requests.create(convert::watch_create(create)).await,
            Some(RequestUnion::CancelRequest(cancel)) => requests.cancel(cancel.watch_id).await,
            Some(RequestUnion::ProgressRequest(_)) => requests.progress().await,
            // etcd ignores unknown request types.
            None => Ok(()),
        };
        sent.map_err(status::of)?;
    }
    Ok(())
}
