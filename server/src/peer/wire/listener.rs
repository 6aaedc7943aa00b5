//! Accepts peer connections and passes their requests to the inbox. Also serves `GET /version`, which operators and
//! probes use to check that the port is reachable.
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bramble_proto::peerpb::peer_server::{Peer, PeerServer};
use futures_util::future::Either;
use http::{HeaderValue, Method, StatusCode, Version, header};
use hyper::body::Incoming;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use rustls::pki_types::CertificateDer;
use rustls::server::Acceptor;
use tokio::net::{TcpListener, UnixListener};
use tokio::time::timeout;
use tokio_rustls::LazyConfigAcceptor;
use tonic::body::Body;
use tower::util::BoxCloneService;
use tracing::{debug, warn};

use super::incoming::{IncomingConnection, IncomingConnections};
use super::services::{MemberService, StrangerService};
use super::socket::{self, PeerStream, WatchedSocket};
use super::{HANDSHAKE_TIMEOUT, PING_TIMEOUT, WINDOW_BYTES, WireSettings};
use crate::peer::tls::{PeerCaller, has_other_peer_authority, is_starting};
use crate::peer::{Inbox, StrangerRequest};
use crate::version;

/// Pause after `accept` fails, for example because the file table is full.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of streams that the peer has reset before this side accepted them. After a network stall, all
/// timed-out heartbeats arrive at once, and the HTTP/2 library's default of 20 would close the connection.
const PENDING_RESETS_MAX: usize = 256;
/// Maximum size of an HTTP/1.1 request, in bytes.
const PROBE_BYTES_MAX: usize = 16 << 10;
/// hyper's default.
const MEMBER_STREAMS_MAX: u32 = 200;
/// A request to join has a token and a few URLs.
const STRANGER_LIMITS: ConnectionLimits =
    ConnectionLimits { message_bytes: 16 << 10, window_bytes: 64 << 10, streams: 4 };

/// What the other end of one connection may make this member buffer.
struct ConnectionLimits {
    message_bytes: usize,
    window_bytes: u32,
    streams: u32,
}

impl ConnectionLimits {
    fn grpc(&self, service: impl Peer) -> GrpcService {
        let server = PeerServer::new(service)
            .max_decoding_message_size(self.message_bytes)
            .max_encoding_message_size(usize::MAX);
        BoxCloneService::new(server)
    }
}

/// One type for the services of members and strangers, so that hyper is compiled only once.
type GrpcService = BoxCloneService<http::Request<Incoming>, http::Response<Body>, !>;
type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The state that a listener needs to accept connections.
#[derive(Clone)]
pub(super) struct PeerListener {
    pub(super) settings: Arc<WireSettings>,
    pub(super) incoming: Arc<IncomingConnections>,
    pub(super) inbox: Inbox,
    pub(super) is_tls: bool,
}

/// A listening socket.
pub(super) enum PeerSocket {
    Tcp(TcpListener),
    /// The socket file exists until `_file` is dropped.
    Unix {
        listener: UnixListener,
        _file: Box<dyn Send>,
    },
}

impl PeerSocket {
    pub(super) fn tcp(listener: std::net::TcpListener) -> io::Result<PeerSocket> {
        listener.set_nonblocking(true)?;
        TcpListener::from_std(listener).map(PeerSocket::Tcp)
    }

    pub(super) fn unix(
        listener: std::os::unix::net::UnixListener,
        file: Box<dyn Send>,
    ) -> io::Result<PeerSocket> {
        listener.set_nonblocking(true)?;
        Ok(PeerSocket::Unix { listener: UnixListener::from_std(listener)?, _file: file })
    }

    /// Returns the socket's URL with a non-TLS scheme.
    fn plain_url(&self) -> Option<String> {
        Some(match self {
            PeerSocket::Tcp(listener) => format!("http://{}", listener.local_addr().ok()?),
            PeerSocket::Unix { listener, .. } => {
                format!("unix://{}", listener.local_addr().ok()?.as_pathname()?.display())
            }
        })
    }

    async fn accept(&mut self) -> io::Result<(Box<dyn PeerStream>, Option<SocketAddr>)> {
        match self {
            PeerSocket::Tcp(listener) => {
                let (stream, remote) = listener.accept().await?;
                Ok((socket::configured(stream), Some(remote)))
            }
            PeerSocket::Unix { listener, .. } => Ok((Box::new(listener.accept().await?.0), None)),
        }
    }
}

impl PeerListener {
    pub(super) async fn accept(self, listener: io::Result<PeerSocket>) {
        let mut listener = match listener {
            Ok(listener) => listener,
            Err(error) => return warn!(%error, "failed to start the peer listener"),
        };
        if let (Some(tls), false, Some(url)) = (&self.settings.tls, self.is_tls, listener.plain_url()) {
            tls.warn_if_unchecked(&[url]);
        }

        loop {
            match listener.accept().await {
                Ok((socket, remote)) => {
                    let ip = remote.map_or(Ipv4Addr::UNSPECIFIED.into(), |remote| remote.ip());
                    let listener = self.clone();
                    let connection = self.incoming.admit(ip);
                    tokio::spawn(connection.evicted.clone().run_until_cancelled_owned(async move {
                        if let Err(error) = listener.handshake_and_serve(socket, remote, connection).await {
                            debug!(?remote, %error, "peer connection closed");
                        }
                    }));

                    // Lets an evicted connection release its file descriptor, and lets Raft run during a connection
                    // flood.
                    tokio::task::yield_now().await;
                }
                Err(error) => {
                    warn!(%error, "failed to accept a peer connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    async fn handshake_and_serve(
        &self,
        socket: Box<dyn PeerStream>,
        remote: Option<SocketAddr>,
        connection: Arc<IncomingConnection>,
    ) -> Result<(), BoxError> {
        let Some(tls) = self.settings.tls.as_ref().filter(|_| self.is_tls) else {
            // Members that require TLS never connect without it.
            let requires_tls = self.settings.tls.as_ref().is_some_and(|tls| tls.is_required);
            let caller = if requires_tls { PeerCaller::Stranger } else { PeerCaller::Member };
            return self.serve_as(caller, socket, None, connection).await;
        };
        let rotated = tls.until_rotated(|| {});
        let mut is_caller_starting = false;
        let handshake = async {
            let begun = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
            is_caller_starting = is_starting(&begun.client_hello());
            begun.into_stream(tls.server.config()).await
        };

        let stream = match timeout(HANDSHAKE_TIMEOUT, handshake).await? {
            Ok(stream) => stream,
            Err(error) => {
                if error.kind() == io::ErrorKind::InvalidData {
                    tls.log_refusal(remote, &bramble_tls::explain_refusal(&error));
                    let is_foreign_member = has_other_peer_authority(&error) && !is_caller_starting;
                    let foreign_member =
                        if is_foreign_member { remote.map(|remote| remote.ip()) } else { None };
                    (self.inbox.strangers)(StrangerRequest::RefusedHandshake { foreign_member }).await;
                }
                return Err(error.into());
            }
        };

        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).cloned();
        let caller =
            tls.caller(certificate.as_ref()).inspect_err(|reason| tls.log_refusal(remote, reason))?;
        let Some(certificate) = certificate else {
            return self.serve_as(caller, Box::new(stream), None, connection).await;
        };
        connection.set_member();
        tokio::select! {
            served = self.serve_as(caller, Box::new(stream), Some(certificate.clone()), connection) => served,
            reason = rotated => Err(reason.into()),
            reason = tls.until_revoked(&certificate, remote) => Err(reason.into()),
        }
    }

    async fn serve_as(
        &self,
        caller: PeerCaller,
        stream: Box<dyn PeerStream>,
        certificate: Option<CertificateDer<'static>>,
        connection: Arc<IncomingConnection>,
    ) -> Result<(), BoxError> {
        match caller {
            PeerCaller::Member => {
                let tls = self.settings.tls.clone();
                let service = MemberService { inbox: self.inbox.clone(), tls, certificate, connection };
                let limits = ConnectionLimits {
                    message_bytes: self.settings.message_bytes_max,
                    window_bytes: WINDOW_BYTES,
                    streams: MEMBER_STREAMS_MAX,
                };
                self.serve(stream, limits.grpc(service), limits).await
            }
            PeerCaller::Stranger => {
                let service =
                    StrangerService { inbox: self.inbox.strangers.clone(), _connection: connection };
                self.serve(stream, STRANGER_LIMITS.grpc(service), STRANGER_LIMITS).await
            }
        }
    }

    async fn serve(
        &self,
        stream: Box<dyn PeerStream>,
        service: GrpcService,
        limits: ConnectionLimits,
    ) -> Result<(), BoxError> {
        let socket = WatchedSocket::accepted(stream, self.settings.timing);
        let service = TowerToHyperService::new(service);
        let service = service_fn(move |request: http::Request<Incoming>| match probe(&request) {
            Some(response) => Either::Left(std::future::ready(Ok(response))),
            None => Either::Right(service.call(request)),
        });

        let mut builder = auto::Builder::new(TokioExecutor::new());
        builder
            .http1()
            .timer(TokioTimer::new())
            .header_read_timeout(HANDSHAKE_TIMEOUT)
            .max_buf_size(PROBE_BYTES_MAX)
            .keep_alive(false);

        builder
            .http2()
            .timer(TokioTimer::new())
            .keep_alive_interval(self.settings.timing.idle_ping())
            .keep_alive_timeout(PING_TIMEOUT)
            .max_pending_accept_reset_streams(PENDING_RESETS_MAX)
            .max_concurrent_streams(limits.streams)
            .initial_connection_window_size(limits.window_bytes)
            .initial_stream_window_size(limits.window_bytes / 2);
        builder.serve_connection(TokioIo::new(socket), service).await
    }
}

/// Handles a plain HTTP request. Returns `None` if the request may be gRPC.
fn probe(request: &http::Request<Incoming>) -> Option<http::Response<Body>> {
    let (status, content_type, text) = match (request.method(), request.uri().path()) {
        (&Method::POST, _) if request.version() == Version::HTTP_2 => return None,
        (&Method::GET, "/version") => (StatusCode::OK, "application/json", version::json()),
        (_, "/version") => (StatusCode::METHOD_NOT_ALLOWED, "text/plain", "Method Not Allowed\n".to_owned()),
        _ => (StatusCode::NOT_FOUND, "text/plain", "404 page not found\n".to_owned()),
    };
    let mut response = http::Response::new(Body::new(text));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    Some(response)
}
