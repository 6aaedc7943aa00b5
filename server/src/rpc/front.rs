//! The front end. Every RPC takes this path from a connection or the JSON gateway to its handler and back:
//!
//! ```text
//! header ─► Call ─► authorization   ─► RequestBody ─► decoder ─► handler
//!             └─► refused        └─► refused                       │
//!           counted, logged if slow ◄─ ResponseBody ◄─ encoder ◄───┘ or its deadline is over
//! ```
//!
//! Nearly all RPCs are KV requests. These are dispatched directly to their service; other RPCs go through tonic and its
//! router.
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::{BoxError, Router};
use bramble_core::error::Refusal;
use bramble_health::FailureKind;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use http::{Request, Response};
use http_body_util::{BodyExt, BodyStream, Full, StreamBody};
use tokio::time::{Instant, timeout_at};
use tonic::body::Body;
use tonic::{Code, Status};
use tower::Service;

use super::call::Call;
use super::kv::{self, HealthProbe, KvService};
use super::large_range::InParts;
use super::messages::Handled;
use super::request_body::{RequestBody, Terms};
use super::response_body::{CallCount, ResponseBody};
use super::slow_log::{self, SlowCallReport};
use super::{RpcLimits, elements, framing, messages, others, status, timeout, watch};
use crate::client::Client;
use crate::error::NotNow;
use crate::limits::blocking_pool::BlockingPool;
use crate::limits::budget::{BudgetPermit, ElementMemory, Kind};

/// If at least this many bytes are charged to the memory budget for a response, its source data is released as soon as
/// the response is encoded.
const HEAVY_BYTES: usize = 512 << 10;
/// Responses of at least this size are encoded outside the async threads. For a smaller response, such as one page of a
/// Kubernetes list request, switching threads would cost more than the encoding.
const ASIDE_BYTES: usize = 2 << 20;

/// All services of the client port.
#[derive(Clone)]
pub struct Front(Services);

#[derive(Clone)]
enum Services {
    Member(Arc<Member>),
    Routes(Router),
}

/// The services of a member.
struct Member {
    client: Client,
    limits: RpcLimits,
    keys: KvService,
    others: Router,
}

/// Serves arbitrary routes in place of etcd's API, without authorization, limits or metrics.
impl From<Router> for Front {
    fn from(routes: Router) -> Front {
        Front(Services::Routes(routes))
    }
}

impl Front {
    /// Creates a front end that serves `client` and records RPCs in that client's metrics.
    pub fn new(client: Client, limits: RpcLimits) -> Front {
        let keys = KvService::new(client.clone(), limits.txn_ops_max);
        let others = others(&client);
        Front(Services::Member(Arc::new(Member { client, limits, keys, others })))
    }

    /// Records that a client has failed before it could make a call.
    pub(crate) fn record_failure(&self, kind: FailureKind, describe: impl FnOnce() -> String) {
        if let Services::Member(member) = &self.0 {
            member.client.metrics().calls.failures.record(kind, describe);
        }
    }

    /// Handles an RPC whose headers have been parsed.
    pub(crate) async fn answer<B>(&self, call: Call, request: Request<B>) -> Response<ResponseBody>
    where
        B: http_body::Body<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<BoxError> + Send,
    {
        match &self.0 {
            Services::Member(member) => member.answer(call, request).await,
            Services::Routes(routes) => {
                let response = Box::pin(routed(routes, request)).await;
                response.map(|body| ResponseBody::new(body, None, None, None))
            }
        }
    }
}

/// Used by in-process callers.
impl<B> Service<Request<B>> for Front
where
    B: http_body::Body<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Into<BoxError> + Send,
{
    type Response = Response<ResponseBody>;
    type Error = !;
    type Future = BoxFuture<'static, Result<Response<ResponseBody>, !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let front = self.clone();
        let call = Call::read(request.uri().path(), request.headers());
        Box::pin(async move { Ok(front.answer(call, request).await) })
    }
}

impl Member {
    async fn answer<B>(&self, mut call: Call, request: Request<B>) -> Response<ResponseBody>
    where
        B: http_body::Body<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<BoxError> + Send,
    {
        let count = call.rpc.map(|rpc| {
            let meter = self.client.metrics().calls.clone();
            CallCount::begin(meter, rpc.id, call.client_version(), call.deadline)
        });
        if let Some(refusal) = call.refusal.take() {
            return counted(refusal.into_http(), None, count, None);
        }

        let is_stream = call.kind() != Kind::Requests;
        let path = call.rpc.map_or("", |rpc| rpc.method.path);
        let remote = call.remote.take();

        // Pin the future here. If it were passed by value, each function that received it would reserve space for
        // another copy.
        let serving = pin!(self.serve(&call, request));
        let ((response, deadline), report) = if is_stream {
            // Streams are open-ended, so they are never logged as slow.
            (serving.await, None)
        } else {
            slow_log::observe(serving, path, remote, self.limits.slow).await
        };
        counted(response, deadline, count, report)
    }

    /// Serves an RPC until its response begins. Also returns the deadline by which the response body must be complete.
    async fn serve<B>(&self, call: &Call, request: Request<B>) -> (Response<Body>, Option<Instant>)
    where
        B: http_body::Body<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<BoxError> + Send,
    {
        let response = until(call.deadline, pin!(self.handle(call, request))).await;
        let is_in_parts = response.extensions().get::<InParts>().is_some();
        match &call.caller.place {
            _ if is_in_parts || call.kind() != Kind::Requests => (response, call.deadline),
            Some(permit) if is_heavy(&response, permit) => {
                let pool = self.client.blocking_pool();
                (until(call.deadline, Box::pin(encoded_aside(response, permit, &pool))).await, None)
            }
            Some(_) | None => (response, None),
        }
    }

    /// Authorizes the call and runs its handler.
    async fn handle<B>(&self, call: &Call, request: Request<B>) -> Response<Body>
    where
        B: http_body::Body<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<BoxError> + Send,
    {
        if let Err(refusal) = self.authorize(call).await {
            return self.refuse(call, refusal);
        }

        let terms = Terms {
            message_bytes_max: self.limits.message_bytes_max(),
            is_gzip: call.is_gzip,
            is_stream: call.rpc.is_some_and(|rpc| rpc.method.client_streaming),
            permit: call.caller.place.clone(),
            meter: call.rpc.map(|rpc| (self.client.metrics().calls.clone(), rpc.id)),
        };

        let mut request = request.map(|body| RequestBody::new(body, terms));
        let handled = match call.rpc {
            Some(rpc) if rpc.method.service == watch::SERVICE => {
                Box::pin(watch::answer(&self.client, call, Body::new(request.into_body()))).await
            }
            Some(rpc) if rpc.method.service == kv::SERVICE => {
                match read_message(call, request.body_mut()).await {
                    Ok((message, _elements)) => {
                        drop(request);
                        self.keys.answer(rpc.method.method, call, message).await
                    }
                    Err(refusal) => Err(refusal),
                }
            }
            Some(rpc) if rpc.shape.is_some() => Box::pin(self.route_counted(call, request)).await,
            Some(_) | None => Ok(Box::pin(self.route(call, request)).await),
        };
        handled.unwrap_or_else(|refusal| self.refuse(call, refusal))
    }

    /// Returns the response for an error. A learner that the owner did not ask for sends its clients to another member.
    fn refuse(&self, call: &Call, refusal: Status) -> Response<Body> {
        let is_as_learner = refusal.message() == status::of(NotNow::Learner).message();
        if !is_as_learner || !self.client.is_unplanned_learner() {
            refusal.into_http()
        } else if call.is_from_go_client() {
            status::no_connection().into_http()
        } else {
            Status::unavailable(refusal.message()).into_http()
        }
    }

    /// Routes a unary call once the elements of its message have their memory.
    async fn route_counted<B>(&self, call: &Call, mut request: Request<B>) -> Handled
    where
        B: http_body::Body<Data = Bytes, Error = Status> + Unpin,
    {
        let (message, _elements) = read_message(call, request.body_mut()).await?;
        Ok(self.route(call, request.map(|_| Full::new(framing::framed(&message)))).await)
    }

    async fn route<B>(&self, call: &Call, mut request: Request<B>) -> Response<Body>
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        if call.is_gzip {
            // Messages are decompressed before they reach tonic.
            request.headers_mut().remove("grpc-encoding");
        }
        request.extensions_mut().insert(call.caller.clone());
        routed(&self.others, request).await
    }

    async fn authorize(&self, call: &Call) -> Result<(), Status> {
        // The router reports unknown RPCs.
        let Some(rpc) = call.rpc else { return Ok(()) };
        if !rpc.is_for_learners {
            self.client.serves_as_voter().map_err(status::of)?;
        } else if rpc.is_for_store() && self.client.awaits_vote() {
            // Even a serializable read must not see the store before it has been copied.
            return Err(status::of(NotNow::Learner));
        }
        let admitted = match rpc.need() {
            None => Ok(()),
            Some(need) if rpc.is_for_store() => self.client.admits_change(&call.caller, need).await,
            Some(need) => self.client.admits(&call.caller, &[need]).await,
        };
        admitted.map_err(status::of)
    }
}

/// Reads the message of a unary call, and waits for the memory to decode it.
async fn read_message<B>(call: &Call, body: &mut B) -> Result<(Bytes, Option<ElementMemory>), Status>
where
    B: http_body::Body<Data = Bytes, Error = Status> + Unpin,
{
    let message = messages::read_one(body).await?;
    let memory = elements::reserve_for(call.rpc, call.caller.place.as_ref(), &message).await?;
    Ok((message, memory))
}

/// Wraps the response in a body that records metrics, enforces the deadline and logs a slow call.
fn counted(
    mut response: Response<Body>,
    deadline: Option<Instant>,
    mut count: Option<CallCount>,
    report: Option<Box<SlowCallReport>>,
) -> Response<ResponseBody> {
    // A rejected RPC carries its status in the response headers.
    if let Some(status) = Status::from_header_map(response.headers()) {
        let known = in_known_words(&status);
        let code = known.as_ref().unwrap_or(&status).code();
        if let Some(known) = known {
            response = known.into_http();
        }

        if let Some(count) = &mut count {
            count.is_expected =
                response.extensions().get::<HealthProbe>().is_some() || is_due_to_alarm(&status);
            count.end(code);
            if status.message() == status::of(Refusal::UserEmpty).message() {
                count.lacked_user();
            }
        }
    }
    response.map(|body| ResponseBody::new(body, deadline, count, report))
}

fn is_due_to_alarm(status: &Status) -> bool {
    [Refusal::NoSpace, Refusal::Corrupt]
        .into_iter()
        .any(|refusal| status.message() == status::of(refusal).message())
}

async fn routed<B>(router: &Router, request: Request<B>) -> Response<Body>
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    let Ok(response) = router.clone().call(request).await;
    response.map(Body::new)
}

/// Returns the response, or `DeadlineExceeded`. Work in progress may continue after the deadline. In that case, a large
/// read on another thread releases its memory reservation itself.
async fn until(deadline: Option<Instant>, response: impl Future<Output = Response<Body>>) -> Response<Body> {
    match deadline {
        None => response.await,
        Some(deadline) => {
            let response = timeout_at(deadline, response).await;
            response.unwrap_or_else(|_| timeout::exceeded().into_http())
        }
    }
}

/// Translates prost's decoding errors to etcd's error messages. Only transactions can be nested, and a transaction that
/// is nested too deeply exceeds any limit on the number of operations.
fn in_known_words(status: &Status) -> Option<Status> {
    if status.message().contains("recursion limit") {
        return Some(Status::invalid_argument("etcdserver: too many operations in txn request"));
    }
    let why = status.message().strip_prefix("failed to decode Protobuf message: ")?;
    let text = format!("grpc: error unmarshalling request: {why}");
    (status.code() == Code::Internal).then(|| Status::internal(text))
}

/// Returns whether a large amount of memory is charged to the budget for a response. Returns false for an error, which
/// has no message to encode. A read that outlives its deadline releases its memory reservation itself.
fn is_heavy(response: &Response<Body>, permit: &BudgetPermit) -> bool {
    permit.taken(Kind::AnswerBytes) >= HEAVY_BYTES && !http_body::Body::is_end_stream(response.body())
}

/// Encodes a large unary response early, so that its source data no longer counts against the memory budget. The
/// message is encoded when the body is first polled, so this function polls the body. The largest responses are polled
/// outside the async threads.
async fn encoded_aside(
    response: Response<Body>,
    permit: &Arc<BudgetPermit>,
    pool: &BlockingPool,
) -> Response<Body> {
    let (parts, mut body) = response.into_parts();
    let encode = move || (body.frame().now_or_never().flatten(), body);
    let encoded = if permit.taken(Kind::AnswerBytes) < ASIDE_BYTES {
        Ok(encode())
    } else {
        async { pool.one().await?.work(encode).await }.await
    };

    let (first, rest) = match encoded {
        Ok(encoded) => encoded,
        Err(why) => return status::of(why).into_http(),
    };
    let message_bytes = match &first {
        Some(Ok(frame)) => frame.data_ref().map_or(0, Bytes::len),
        Some(Err(_)) | None => 0,
    };

    let spare = permit.taken(Kind::AnswerBytes).saturating_sub(message_bytes);
    permit.give(Kind::AnswerBytes, spare);
    let frames = stream::iter(first).chain(BodyStream::new(rest));
    Response::from_parts(parts, Body::new(StreamBody::new(frames)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Profile;
    use crate::limits::budget::Budget;
    use crate::limits::memory::Memory;

    #[tokio::test(start_paused = true)]
    async fn a_read_that_outlives_its_call_keeps_its_memory() {
        let budget = Budget::new(Memory::of(Profile::Pi).clients);
        let permit = budget.in_process().permit(Kind::Requests).expect("a permit");
        let reads_on = async {
            assert!(permit.take(Kind::AnswerBytes, 2 * HEAVY_BYTES));
            std::future::pending().await
        };
        let response = until(Some(timeout::deadline(std::time::Duration::from_secs(1))), reads_on).await;
        let status = Status::from_header_map(response.headers()).expect("a status");
        assert_eq!(status.code(), Code::DeadlineExceeded);
        assert_eq!(permit.taken(Kind::AnswerBytes), 2 * HEAVY_BYTES, "it gives it back itself");
    }

    #[test]
    fn the_decoders_words_become_etcds() {
        let said =
            |text: &str| in_known_words(&Status::internal(text)).map(|status| status.message().to_owned());
        let nested = "failed to decode Protobuf message: TxnRequest.success: recursion limit reached";
        assert_eq!(said(nested).as_deref(), Some("etcdserver: too many operations in txn request"));
        let malformed = said("failed to decode Protobuf message: invalid varint");
        assert_eq!(malformed.as_deref(), Some("grpc: error unmarshalling request: invalid varint"));
        assert_eq!(said("etcdserver: no leader"), None);
    }
}
