//! etcd's API as JSON over plain HTTP, under `/v3`: used by Patroni, APISIX and curl.
//!
//! ```text
//! POST /v3/kv/range {"key":"Zm9v"}
//!   routes ─► JSON to protobuf ─► call (the front of gRPC, in this process) ─► protobuf to JSON ─► HTTP
//! ```
//! A request takes the same path as a gRPC request, so it is authenticated, limited and counted in the same way. A
//! streaming RPC responds with one JSON object per line, each sent immediately, until either side closes the stream. A
//! websocket (`Upgrade: websocket`) carries the same lines as text messages.
//!
//! Memory: `Gateway::body_bytes_max` limits a single request body, and [`Sizes::bodies_bytes`] limits the total size
//! of all bodies being read; a request beyond the total waits. A stream holds one message at a
//! time.
mod call;
mod json_codec;
mod json_objects;
mod json_parts;
mod metadata;
mod routes;
mod websocket;

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use axum::routing::any;
use bytes::Bytes;
use futures_util::{Stream, stream};
use http::{HeaderMap, HeaderValue, Method, header};
use tokio::time::Instant;
use tonic::Status;

use super::json_error;
use crate::limits::blocking_pool::BlockingPool;
use crate::limits::budget::{BudgetPermit, Kind, Loan};
use crate::rpc::framing::take_message;
use crate::rpc::{Front, ResponseForm, elements, status, timeout};
use call::Answers;
pub(crate) use json_codec::Malformed;
use json_objects::{BodyMemory, End, JsonObject, JsonObjects};
use json_parts::JoinedObject;
use metadata::Context;
use routes::{ROUTES, Route};

/// The maximum size of a request body, as a multiple of the message size limit. It allows for base64, which adds a
/// third, and for the field names.
const JSON_PER_MESSAGE: usize = 2;
/// Messages and bodies larger than this are converted on the blocking pool instead of the async threads.
const LARGE_BYTES: usize = 64 << 10;
/// Read timeout for the body of a unary request. Streaming requests have no read timeout.
const BODY_SILENCE: Duration = Duration::from_secs(30);

/// The gateway's path prefix, and the legacy prefix that etcd 3.3 clients use.
const ROOTS: [&str; 2] = ["/v3/", "/v3beta/"];

/// Converts a request in JSON to its protobuf message, for tests of the gateway's decoders.
///
/// Returns `None` if the path is not a gateway route.
pub fn parse(path: &str, json: &[u8]) -> Option<Result<Bytes, Malformed>> {
    let route = ROUTES.iter().find(|route| route.paths.contains(&path))?;
    let message = |wire: Bytes| take_message(&mut wire.into()).expect("a whole message");
    Some((route.request)(json).map(message))
}

/// Returns the path of the RPC behind a route of the gateway.
pub(super) fn grpc_path(path: &str) -> Option<&'static str> {
    let path = of_today(path);
    ROUTES.iter().find(|route| route.paths.contains(&path.as_ref())).map(|route| route.rpc)
}

/// Replaces the legacy path prefix of etcd 3.3 clients with the current prefix.
fn of_today(path: &str) -> Cow<'_, str> {
    path.strip_prefix("/v3beta/").map_or(Cow::from(path), |rest| format!("/v3/{rest}").into())
}

/// Bounds on requests.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// The maximum size of one message.
    pub message_bytes_max: usize,
    /// The maximum total size of all bodies being read. It is always enough for one body of the maximum size.
    pub bodies_bytes: usize,
}

/// Returns the routes under `/v3`, implemented on top of gRPC. Large messages are decoded and encoded on `pool`.
pub fn routes(rpc: Front, sizes: Sizes, pool: BlockingPool) -> Router {
    let by_path = ROUTES
        .iter()
        .filter_map(|route| Some((route, route.method()?)))
        .flat_map(|(route, method)| {
            let streams =
                Streams { of_requests: method.client_streaming, of_answers: method.server_streaming };
            route.paths.iter().map(move |path| (*path, Target { route, streams }))
        })
        .collect();

    let message_bytes_max = sizes.message_bytes_max;
    let body_bytes_max = message_bytes_max.saturating_mul(JSON_PER_MESSAGE);
    let memory = BodyMemory::new(sizes.bodies_bytes.max(body_bytes_max) / 1024);
    let gateway = Arc::new(Gateway { rpc, by_path, message_bytes_max, body_bytes_max, memory, pool });
    let serve = any(move |request: Request| {
        let gateway = gateway.clone();
        async move { gateway.serve(request).await }
    });
    let paths = ROOTS.into_iter().flat_map(|root| [root.to_owned(), format!("{root}{{*path}}")]);
    paths.fold(Router::new(), |router, path| router.route(&path, serve.clone()))
}

/// Returns the part of a path that names the RPC, such as `kv/range`; `None` if the path is not a gateway path.
pub(super) fn rpc_of(path: &str) -> Option<&str> {
    ROOTS.into_iter().find_map(|root| path.strip_prefix(root))
}

/// The RPC that a path maps to.
#[derive(Clone, Copy)]
struct Target {
    route: &'static Route,
    streams: Streams,
}

/// Whether the client, the server or both stream messages.
#[derive(Clone, Copy)]
struct Streams {
    of_requests: bool,
    of_answers: bool,
}

struct Gateway {
    rpc: Front,
    by_path: HashMap<&'static str, Target>,
    message_bytes_max: usize,
    body_bytes_max: usize,
    memory: BodyMemory,
    pool: BlockingPool,
}

impl Gateway {
    async fn serve(self: Arc<Self>, request: Request) -> Response {
        if websocket::asked(request.headers()) {
            websocket::upgrade(self, request).await
        } else {
            self.answer(request, ResponseForm::Json).await
        }
    }

    async fn answer(&self, request: Request, form: ResponseForm) -> Response {
        let Some(target) = self.by_path.get(of_today(request.uri().path()).as_ref()) else {
            return json_error::alone(&Status::not_found("Not Found"));
        };
        if request.method() != Method::POST {
            return json_error::alone(&Status::unimplemented("Method Not Allowed"));
        }
        self.begin(*target, request, form).await.unwrap_or_else(|status| json_error::alone(&status))
    }

    /// The deadline covers everything up to the first byte of the response, including reading the request body.
    async fn begin(&self, target: Target, request: Request, form: ResponseForm) -> Result<Response, Status> {
        let (parts, body) = request.into_parts();
        let context = Context::of(&parts, form)?;
        let deadline = context.deadline;
        if target.streams.of_answers {
            until(deadline, self.stream(target, context, body)).await
        } else {
            until(deadline, self.unary(target.route, context, body)).await
        }
    }

    /// Handles a unary RPC.
    async fn unary(&self, route: &'static Route, context: Context, body: Body) -> Result<Response, Status> {
        let message = self.message(route, &context, body).await?;
        let permit = context.permit.clone();
        let mut answers = self.call(route, context, stream::iter([Ok(message)])).await?;
        if answers.is_in_parts {
            let parts = ResponseParts {
                route,
                answers,
                permit,
                pool: self.pool.clone(),
                object: JoinedObject::default(),
            };
            return Ok(json_response(Body::from_stream(parts.into_stream())));
        }

        let message = answers.next().await?.ok_or_else(|| Status::internal("empty response"))?;
        answers.next().await?;

        // Dropping the response stream releases the message's memory.
        drop(answers);
        let message_bytes = message.len();
        let json = to_json(route, message, &self.pool).await?;
        if let Some(permit) = permit {
            // The protobuf message is already charged to the budget, so charge only the additional size of the JSON.
            permit.take_anyway(Kind::AnswerBytes, json.len().saturating_sub(message_bytes));
        }
        Ok(json_response(Body::from(json)))
    }

    /// Handles a server-streaming or bidirectional RPC.
    async fn stream(&self, target: Target, context: Context, body: Body) -> Result<Response, Status> {
        let route = target.route;
        let deadline = context.deadline;
        let answers = if target.streams.of_requests {
            let requests = self.requests(route, &context, body).await?;
            self.call(route, context, requests).await?
        } else {
            let message = self.message(route, &context, body).await?;
            self.call(route, context, stream::iter([Ok(message)])).await?
        };

        let mut lines = Lines { route, answers, deadline, pool: self.pool.clone() };
        // Wait for the first message before sending the HTTP status, because only then is it known whether the RPC
        // failed.
        Ok(match lines.next().await {
            Err(status) => json_error::first_of_stream(&status),
            Ok(None) => json_response(Body::empty()),
            Ok(Some(first)) => {
                let first = stream::iter([Ok::<_, !>(first)]);
                json_response(Body::from_stream(futures_util::StreamExt::chain(first, lines.into_stream())))
            }
        })
    }

    async fn call<S>(&self, route: &'static Route, context: Context, messages: S) -> Result<Answers, Status>
    where
        S: Stream<Item = Result<Bytes, Status>> + Send + 'static,
    {
        call::begin(&self.rpc, route.rpc, context.into_call(route.rpc), messages).await
    }

    /// Reads the single request of an RPC, which is the first object in the body. As in etcd, an empty body means a
    /// request with no fields set, and any data after the object is ignored.
    async fn message(&self, route: &'static Route, context: &Context, body: Body) -> Result<Bytes, Status> {
        let mut objects = JsonObjects::new(
            body,
            self.body_bytes_max,
            Some(BODY_SILENCE),
            self.memory.of_call(context.permit.clone()),
        );
        let json = objects.first().await.map_err(|end| end.status(self.message_bytes_max))?;
        self.parser(route, context).parse(json.unwrap_or_default()).await?.map_err(refused)
    }

    fn parser(&self, route: &'static Route, context: &Context) -> Parser {
        Parser { route, permit: context.permit.clone(), pool: self.pool.clone() }
    }

    /// Returns the request stream of an RPC. If the first request is malformed, the RPC fails. A later malformed
    /// request only ends the request stream, and responses continue, as in etcd.
    async fn requests(
        &self,
        route: &'static Route,
        context: &Context,
        body: Body,
    ) -> Result<impl Stream<Item = Result<Bytes, Status>> + Send + 'static, Status> {
        let bytes_max = self.message_bytes_max;
        let mut objects =
            JsonObjects::new(body, self.body_bytes_max, None, self.memory.of_call(context.permit.clone()));
        let parser = self.parser(route, context);
        let first = match objects.first().await.map_err(|end| end.status(bytes_max))? {
            Some(json) => Some(parser.parse(json).await?.map_err(refused)?),
            None => None,
        };

        let rest = stream::unfold(Some(objects), move |objects| {
            let parser = parser.clone();
            async move {
                let mut objects = objects?;
                match objects.next().await {
                    Ok(Some(json)) => match parser.parse(json).await {
                        Ok(message) => message.ok().map(|message| (Ok(message), Some(objects))),
                        Err(stopped) => Some((Err(stopped), None)),
                    },
                    Ok(None) | Err(End::Malformed(_)) => None,
                    Err(end) => Some((Err(end.status(bytes_max)), None)),
                }
            }
        });
        Ok(futures_util::StreamExt::chain(stream::iter(first.map(Ok)), rest))
    }
}

/// The responses of a streaming RPC, as JSON lines.
struct Lines {
    route: &'static Route,
    answers: Answers,
    deadline: Option<Instant>,
    pool: BlockingPool,
}

impl Lines {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let Some(message) = until(self.deadline, self.answers.next()).await? else { return Ok(None) };
        let json = to_json(self.route, message, &self.pool).await?;
        Ok(Some([br#"{"result":"#, &json[..], b"}\n"].concat().into()))
    }

    fn into_stream(self) -> impl Stream<Item = Result<Bytes, !>> + Send + 'static {
        stream::unfold(Some(self), |lines| async move {
            let mut lines = lines?;
            match lines.next().await {
                Ok(line) => line.map(|line| (Ok(line), Some(lines))),
                Err(status) => Some((Ok(json_error::line(&status).into()), None)),
            }
        })
    }
}

async fn to_json(route: &'static Route, message: Bytes, pool: &BlockingPool) -> Result<Bytes, Status> {
    if message.len() <= LARGE_BYTES {
        (route.answer)(message)
    } else {
        aside(pool, move || (route.answer)(message)).await?
    }
}

/// The parts of one response.
struct ResponseParts {
    route: &'static Route,
    answers: Answers,
    permit: Option<Arc<BudgetPermit>>,
    pool: BlockingPool,
    object: JoinedObject,
}

impl ResponseParts {
    /// An error cuts the response off, because its status has been sent.
    fn into_stream(self) -> impl Stream<Item = Result<Bytes, Status>> + Send + 'static {
        stream::try_unfold(Some(self), |parts| async move {
            let Some(mut parts) = parts else { return Ok(None) };
            let Some(message) = parts.answers.next().await? else {
                return Ok(Some((Bytes::from_static(parts.object.end()), None)));
            };

            // The message has left the budget. It and its JSON count until that is sent.
            let memory =
                parts.permit.as_ref().map(|permit| permit.borrow_anyway(JSON_PER_MESSAGE * message.len()));
            let json = parts.object.add(&to_json(parts.route, message, &parts.pool).await?);
            Ok(Some((Loan::attach(memory, json.into()), Some(parts))))
        })
    }
}

/// Converts the requests of one call.
#[derive(Clone)]
struct Parser {
    route: &'static Route,
    permit: Option<Arc<BudgetPermit>>,
    pool: BlockingPool,
}

impl Parser {
    /// The outer error is a server failure or a limit; the inner error means that the request is malformed.
    async fn parse(
        &self,
        JsonObject { text, elements }: JsonObject,
    ) -> Result<Result<Bytes, Malformed>, Status> {
        let convert = self.route.request;
        let memory = elements::reserve(self.permit.as_ref(), self.route.rpc, elements).await?;
        if text.len() <= LARGE_BYTES {
            return Ok(convert(&text));
        }

        let work = move || {
            let _memory = memory;
            convert(&text)
        };
        aside(&self.pool, work).await
    }
}

fn refused(malformed: Malformed) -> Status {
    Status::invalid_argument(malformed.to_string())
}

/// Runs long-running work on the blocking pool instead of the async threads.
async fn aside<T: Send + 'static>(
    pool: &BlockingPool,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    let thread = pool.one().await.map_err(status::of)?;
    thread.work(work).await.map_err(status::of)
}

async fn until<T>(
    deadline: Option<Instant>,
    work: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let Some(deadline) = deadline else { return work.await };
    // Check the deadline again, because an RPC may finish after its deadline but before the timer fires.
    match tokio::time::timeout_at(deadline, work).await {
        Ok(done) if Instant::now() < deadline => done,
        _ => Err(timeout::exceeded()),
    }
}

fn json_response(body: Body) -> Response {
    let mut response = Response::new(body);
    let headers: &mut HeaderMap = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert("grpc-metadata-content-type", HeaderValue::from_static("application/grpc"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_take_the_places_of_streams_under_either_root() {
        for root in ["/v3", "/v3beta"] {
            let kind = |path: &str| {
                crate::rpc::class_of(grpc_path(&format!("{root}{path}")).unwrap_or_default()).kind
            };
            assert_eq!(kind("/watch"), Kind::WatchStreams);
            for stream in ["/lease/keepalive", "/election/observe", "/maintenance/snapshot"] {
                assert_eq!(kind(stream), Kind::OtherStreams, "{stream}");
            }
            for request in ["/kv/range", "/lease/grant", "/kv/lease/revoke", "/watch/", "/nothing", ""] {
                assert_eq!(kind(request), Kind::Requests, "{request}");
            }
        }
        assert_eq!(grpc_path("/health"), None);
    }
}
