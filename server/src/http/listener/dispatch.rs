//! Admits the requests of a connection, and passes them to the gRPC services or the HTTP routes.
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use bramble_health::FailureKind;
use http::{HeaderMap, Request, Response, header};
use tower::Service;

use crate::http::access::{Access, Transport};
use crate::http::connection_limits::OpenConnection;
use crate::http::http2::inbound::{InboundBody, StreamWindow};
use crate::http::http2::stream::{CallResponse, Handler, is_grpc};
use crate::http::json_error;
use crate::http::response_permit::PermitBody;
use crate::limits::budget::Share;
use crate::rpc::{Call, Front, Remote, status};
use crate::tls::PeerName;

/// The services of one listener. gRPC requests are recognised by their content type; all other requests are served as
/// HTTP.
#[derive(Clone)]
pub(super) struct App {
    /// The gRPC services, if this listener serves gRPC.
    pub rpc: Option<Front>,
    /// The routes for all non-gRPC requests.
    pub http: Router,
    /// The remote end of this connection.
    pub remote: Option<Remote>,
    /// Access control for HTTP requests. `None` while the member starts, and refuses every request anyway.
    pub access: Option<Arc<Access>>,
    pub transport: Transport,
}

impl App {
    /// Records a failure that no RPC counts.
    pub(super) fn record_failure(&self, kind: FailureKind, reason: &str) {
        let Some(front) = &self.rpc else { return };
        let remote = self.remote.as_ref().and_then(|remote| remote.0.parse::<SocketAddr>().ok());
        let from =
            remote.map_or("the unix socket".to_owned(), |remote| remote.ip().to_canonical().to_string());
        front.record_failure(kind, || format!("from {from}, where {reason}"));
    }
}

/// How much of a refused request is read before the response, and for how long.
const REFUSED_BODY_BYTES_MAX: usize = 4096;
const REFUSED_BODY_TIMEOUT: Duration = Duration::from_secs(2);

/// A connection that is being served.
pub(super) struct HttpConnection {
    pub app: App,
    pub open: Arc<OpenConnection>,
    /// The name in the client's certificate.
    pub peer: Option<PeerName>,
}

/// Only HTTP/2 requests are gRPC calls. HTTP/1.1 requests must pass the HTTP access checks, because a web page can send
/// gRPC's content type, too.
impl Handler for HttpConnection {
    fn share(&self) -> &Arc<Share> {
        self.open.share()
    }

    async fn answer(&self, request: Request<InboundBody>) -> CallResponse {
        let window = request.body().window();
        let Some(rpc) = self.app.rpc.as_ref().filter(|_| is_grpc(request.headers())) else {
            return Box::pin(self.answer_http(request.map(Body::new), Some(window))).await;
        };

        let path = request.uri().path();
        let call = Call::read(path, request.headers()).checked(self.check_role(path));
        let permit = match call.admitted(self.share(), || header_bytes(request.headers())).await {
            Ok(permit) => permit,
            Err(refusal) => return CallResponse { response: refusal.into_http(), permit: None },
        };

        window.follow(&permit);
        let call = call.with_source(self.app.remote.clone(), self.peer.as_ref()).with_permit(permit.clone());
        // Boxed, so that a call that waits for admission is small.
        let response = Box::pin(rpc.answer(call, request)).await;
        let response = response.map(|body| Body::new(PermitBody::new(body, permit.clone())));
        CallResponse { response, permit: Some(permit) }
    }
}

/// Returns the path of the RPC that an HTTP request for `path` calls through the gateway.
fn rpc_behind(path: &str) -> Option<&'static str> {
    cfg_select! {
        feature = "program" => crate::http::gateway::grpc_path(path),
        _ => None,
    }
}

impl HttpConnection {
    fn check_role(&self, path: &str) -> Result<(), tonic::Status> {
        self.open.session.as_ref().map_or(Ok(()), |session| crate::rpc::check_role(session, path))
    }

    pub(super) async fn answer_http(
        &self,
        mut request: Request<Body>,
        window: Option<StreamWindow>,
    ) -> CallResponse {
        let rpc = rpc_behind(request.uri().path());
        let class = crate::rpc::class_of(rpc.unwrap_or_default());
        let headers = request.headers();
        let permit = match self.share().admit(class, || header_bytes(headers)).await {
            Ok(permit) => permit,
            // Without a permit, there is no memory for reading the request.
            Err(refusal) => {
                return CallResponse { response: json_error::alone(&status::of(refusal)), permit: None };
            }
        };

        if let Some(window) = window {
            window.follow(&permit);
        }

        if let Err(refusal) = self.check_role(rpc.unwrap_or(request.uri().path())) {
            self.app.record_failure(FailureKind::Refused, refusal.message());
            return refuse(request, json_error::alone(&refusal)).await;
        }

        let is_upgrade = request.headers().contains_key(header::UPGRADE);
        let extensions = request.extensions_mut();
        extensions.insert(permit.clone());
        if is_upgrade {
            extensions.insert(self.open.clone());
        }
        if let Some(session) = &self.open.session {
            extensions.insert(session.role);
        }
        if let Some(peer) = &self.peer {
            extensions.insert(peer.clone());
        }
        if let Some(remote) = &self.app.remote {
            extensions.insert(remote.clone());
        }

        // These checks read the extensions.
        let cors = match self.app.access.as_ref().map(|access| access.admit(&request, self.app.transport)) {
            Some(Ok(cors)) => Some(cors),
            Some(Err(refusal)) => {
                // A browser's preflight request ends here too.
                if refusal.status().is_client_error() {
                    self.app.record_failure(
                        FailureKind::Refused,
                        &format!("HTTP requests get {}", refusal.status()),
                    );
                }
                return refuse(request, *refusal).await;
            }
            None => None,
        };
        let Ok(response) = self.app.http.clone().call(request).await;
        let mut response = response.map(|body| Body::new(PermitBody::new(body, permit.clone())));
        if let Some(cors) = cors {
            cors.add_to(&mut response);
        }
        CallResponse { response, permit: Some(permit) }
    }
}

/// Responds to an admitted request that will not be served. A response before the end of the request would reset the
/// HTTP/2 stream, and curl would then report only the reset.
async fn refuse(request: Request<Body>, response: Response<Body>) -> CallResponse {
    let body = axum::body::to_bytes(request.into_body(), REFUSED_BODY_BYTES_MAX);
    let _ = tokio::time::timeout(REFUSED_BODY_TIMEOUT, body).await;
    CallResponse { response, permit: None }
}

/// Estimates the memory of a request's headers.
fn header_bytes(headers: &HeaderMap) -> usize {
    const ENTRY_BYTES: usize = 128;
    headers.iter().map(|(name, value)| ENTRY_BYTES + name.as_str().len() + value.len()).sum()
}
