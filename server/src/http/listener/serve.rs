//! Accepting and serving connections: gRPC and HTTP/1.1 on one port, with and without TLS.
//!
//! ```text
//! accept ─► connection limits ─► worker ─► TLS ─► write coalescing ─► client stream ─► h2 or hyper ─► dispatch
//! ```
//!
//! Every wait has a timeout. A connection must complete its TLS handshake within [`FIRST_BYTES`], and then send its
//! first bytes within the same time. [`ConnectionLimits`] limits how many connections are in that phase, and hyper
//! times out slow headers. Only `stop` ends the accept loop; if file descriptors are exhausted, the loop backs off and
//! retries.
//!
//! A client listener at its connection limit still accepts a few extra connections. Each may send one HTTP/1.1 request,
//! which is served only if it is a health probe. Otherwise an excess of clients would make a supervisor restart a
//! healthy member. A few more are for [`bramblectl` on this machine](bramble_setup::administrator).
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::Body;
use bramble_health::FailureKind;
use bramble_setup::administrator;
use bramble_tls::HandshakeFailure;
use http::{Request, StatusCode};
use hyper::body::Incoming;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, UnixListener};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, warn};

use super::browser_help;
use super::client_socket::{AcceptedSocket, BoxedStream};
use super::dispatch::{App, HttpConnection};
use super::service_state::ServiceState;
use super::socket::Socket;
use super::workers::Workers;
use super::write_coalescing::coalescing;
use crate::http::connection_limits::{Connection, ConnectionLimits, GRACE, OpenConnection, SilentConnection};
use crate::http::http2::client_stream::ClientStream;
use crate::http::http2::connection::{self as http2, Http2Settings};
use crate::http::http2::flood_guard::FloodGuard;
use crate::limits::refusals::Exceeded;
use crate::rpc::Remote;
use crate::tls::pki::{ClientAddress, ClientSession};
use crate::tls::{Identity, PeerName};

/// Timeout for the TLS handshake, and again for the first bytes after it.
const FIRST_BYTES: Duration = Duration::from_secs(10);
/// How long to wait for a refused client to close its connection, and how much it may send meanwhile.
const LINGER: Duration = Duration::from_secs(2);
const LINGER_BYTES: u64 = 128 << 10;
/// With more unsent bytes in the kernel, writes to a slow link block for so long that its client looks stalled.
const UNSENT_BYTES_MAX: u32 = 64 << 10;

/// The first byte of a TLS handshake. No HTTP request begins with it.
const TLS_HANDSHAKE: u8 = 0x16;
/// Timeouts for a connection that exceeds the listener's connection limit: one for its request header, and one for the
/// whole connection.
const PROBE_HEADER: Duration = Duration::from_secs(1);
const PROBE: Duration = Duration::from_secs(10);
/// Timeout for the header of an HTTP/1.1 request, and for the idle time between two requests. As in etcd, it
/// outlasts the 90 s for which Go's client keeps an idle connection.
const HEADER: Duration = Duration::from_secs(300);

/// Returns a router without routes, which responds with the same 404 as Go's server.
pub(super) fn not_found() -> Router {
    Router::new()
        .fallback(|| async { crate::http::plain_text::text(StatusCode::NOT_FOUND, "404 page not found\n") })
}

/// The state that all connections share.
struct Server {
    limits: Http2Settings,
    stop: CancellationToken,
    connections: TaskTracker,
    state: ServiceState,
}

/// A socket, and how its connections are served.
pub(super) struct Listener {
    pub socket: Socket,
    pub context: ConnectionContext,
}

/// The services, limits and TLS identity for the connections of a listener.
#[derive(Clone)]
pub(super) struct ConnectionContext {
    pub app: App,
    pub limits: Arc<ConnectionLimits>,
    /// Counts the connections that exceed `limits`. Such connections may only send health probes. If `None`, they are
    /// closed instead.
    pub overflow: Option<Arc<ConnectionLimits>>,
    /// With TLS.
    pub identity: Option<Arc<Identity>>,
    /// Whether a client that does not begin with a TLS handshake is served without TLS.
    pub tls_optional: bool,
    /// Whether the listener needs TLS, but the starting member has no certificate yet.
    pub lacks_certificate: bool,
}

/// A connection that was accepted.
struct Admitted {
    connection: Connection,
    silent: SilentConnection,
    /// Whether the connection exceeds its listener's connection limit.
    is_overflow: bool,
}

impl ConnectionContext {
    /// Counts a new connection. Returns `None` if the connection must be closed.
    fn admit(&self, address: Option<IpAddr>) -> Option<Admitted> {
        let regular = self.limits.admit(address);
        let is_overflow = regular.is_none();
        let (connection, silent) = regular.or_else(|| self.overflow.as_ref()?.admit(address))?;
        Some(Admitted { connection, silent, is_overflow })
    }

    /// Like [`ConnectionContext::admit`], but the administrator passes the limits.
    fn admit_tcp(&self, socket: &AcceptedSocket, remote: SocketAddr) -> Option<Admitted> {
        let address = Some(remote.ip());
        let is_administrator = administrator::SOURCE_PORTS.contains(&remote.port()) && socket.is_local();
        if is_administrator
            && self.overflow.is_some()
            && let Some((connection, silent)) = self.limits.admit_administrator(address)
        {
            return Some(Admitted { connection, silent, is_overflow: false });
        }
        self.admit(address)
    }
}

/// Serves all sockets until `stop` is cancelled, then waits for their connections to close.
pub(super) async fn run(
    listeners: Vec<Listener>,
    limits: Http2Settings,
    workers: Workers,
    state: ServiceState,
    stop: CancellationToken,
) {
    let server = Arc::new(Server { limits, stop, state, connections: TaskTracker::new() });
    // The accept loops own the workers. A connection must not hold a reference to the workers, because the connection
    // is itself owned by a worker.
    let workers = Arc::new(workers);
    let loops = TaskTracker::new();
    for Listener { socket, context } in listeners {
        loops.spawn(accept(server.clone(), workers.clone(), socket, context));
    }

    server.stop.run_until_cancelled(server.state.follow()).await;
    loops.close();
    loops.wait().await;
    server.connections.close();
    server.connections.wait().await;
}

async fn accept(server: Arc<Server>, workers: Arc<Workers>, socket: Socket, context: ConnectionContext) {
    // A unix socket's file is removed when this loop exits.
    let (tcp, unix, _file) = match socket {
        Socket::Tcp(listener) => (TcpListener::from_std(listener).ok(), None, None),
        Socket::Unix(listener, file) => (None, UnixListener::from_std(listener).ok(), Some(file)),
    };
    let mut warned: Option<Instant> = None;

    loop {
        let accepted = tokio::select! {
            // After the start, the next connection on this socket belongs to the member's own loop.
            biased;
            () = server.stop.cancelled() => return,
            accepted = accept_one(&server, &workers, tcp.as_ref(), unix.as_ref(), &context) => accepted,
        };
        let Err(error) = accepted else { continue };
        if is_about_one_connection(&error) {
            continue;
        }
        if warned.is_none_or(|when| when.elapsed() > Duration::from_secs(10)) {
            warned = Some(Instant::now());
            warn!(%error, "cannot accept connections; waiting for others to close");
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn accept_one(
    server: &Arc<Server>,
    workers: &Workers,
    tcp: Option<&TcpListener>,
    unix: Option<&UnixListener>,
    context: &ConnectionContext,
) -> io::Result<()> {
    let mut context = context.clone();
    if let Some(listener) = tcp {
        let (stream, remote) = listener.accept().await?;
        context.app.remote = Some(Remote(remote.to_string().into()));
        stream.set_nodelay(true)?;
        // Emulators lack this option.
        let _ = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
        let socket = AcceptedSocket::Tcp(stream.into_std()?);
        let Some(counted) = context.admit_tcp(&socket, remote) else { return Ok(()) };
        workers.spawn(&server.connections, serve_socket(server.clone(), socket, counted, context));
    } else if let Some(listener) = unix {
        let (stream, _) = listener.accept().await?;
        let Some(counted) = context.admit(None) else { return Ok(()) };
        let socket = AcceptedSocket::Unix(stream.into_std()?);
        workers.spawn(&server.connections, serve_socket(server.clone(), socket, counted, context));
    } else {
        std::future::pending::<()>().await;
    }
    Ok(())
}

fn is_about_one_connection(error: &io::Error) -> bool {
    use io::ErrorKind::{
        ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted, InvalidInput, NotConnected,
    };
    matches!(
        error.kind(),
        ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted | InvalidInput | NotConnected
    )
}

/// Serves a connection on the current worker.
async fn serve_socket(
    server: Arc<Server>,
    socket: AcceptedSocket,
    counted: Admitted,
    mut context: ConnectionContext,
) {
    let is_local = context.identity.is_some() && socket.is_local();
    let stream = match socket.register() {
        Ok(stream) => stream,
        Err(error) => return debug!(%error, "connection lost"),
    };
    let evicted = counted.silent.evicted();
    let has_own_authority = context.identity.as_ref().is_some_and(|identity| identity.has_own_authority());
    if context.tls_optional || has_own_authority || context.lacks_certificate {
        let mut first = [0; 64];
        let peeked = tokio::select! {
            () = evicted.cancelled() => return,
            () = server.stop.cancelled() => return,
            peeked = tokio::time::timeout(FIRST_BYTES, stream.peek(&mut first)) => peeked,
        };
        if peeked.is_err() {
            counted.connection.share().refuse(Exceeded::Idle, format_args!("{FIRST_BYTES:?}"));
        }
        if !matches!(peeked, Ok(Ok(1..))) {
            return debug!("the client sent nothing");
        }

        if context.tls_optional && first[0] != TLS_HANDSHAKE {
            context.identity = None;
            context.app.transport.is_encrypted = false;
        } else if browser_help::is_wanted(&first) {
            let help =
                if context.lacks_certificate { browser_help::NO_CERTIFICATE } else { browser_help::RESPONSE };
            return evicted.run_until_cancelled(Box::pin(refuse(stream.boxed(), help))).await.unwrap_or(());
        } else if context.lacks_certificate {
            // The client then tries its other endpoints at once, instead of waiting for a handshake.
            return debug!("closing a connection, because the member has no certificate yet");
        }
    }

    tokio::select! {
        () = evicted.cancelled() => {}
        () = shake_hands(server, stream.boxed(), counted, context, is_local) => {}
    }
}

/// Performs the TLS handshake if the listener uses TLS, then serves the connection.
async fn shake_hands(
    server: Arc<Server>,
    stream: BoxedStream,
    counted: Admitted,
    context: ConnectionContext,
    is_local: bool,
) {
    let ConnectionContext { app, identity, .. } = context;
    let Some(identity) = identity else {
        return serve_http(server, stream, counted, app, None, None).await;
    };
    let remote: Option<SocketAddr> = app.remote.as_ref().and_then(|remote| remote.0.parse().ok());
    // Boxed, because this task lasts as long as the connection, and an API server has hundreds of them.
    let accepted = Box::pin(accept_tls(&server, stream, &counted, &app, &identity, remote));
    let Some(stream) = accepted.await else { return };

    let peer = identity.peer_name(stream.get_ref().1);
    let address = ClientAddress { ip: remote.map(|remote| remote.ip()), is_local };
    let session = identity.session(stream.get_ref().1, address);
    let revoked = session.as_ref().map(|session| session.closed.clone()).unwrap_or_default();
    let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).cloned();
    tokio::select! {
        biased;
        () = identity.until_revoked(certificate) => debug!("closing a connection whose certificate is in the revocation list"),
        () = revoked.cancelled() => debug!("closing a connection whose certificate was revoked"),
        () = serve_http(server, stream, counted, app, peer, session) => {}
    }
}

/// Performs the TLS handshake. Returns `None` if that fails, or if the server stops.
async fn accept_tls(
    server: &Server,
    stream: BoxedStream,
    counted: &Admitted,
    app: &App,
    identity: &Identity,
    remote: Option<SocketAddr>,
) -> Option<Box<TlsStream<BoxedStream>>> {
    let mut config = identity.config();
    if counted.is_overflow {
        // Offering only HTTP/1.1 makes a gRPC client fail before the expensive part of the handshake.
        Arc::make_mut(&mut config).alpn_protocols = vec![b"http/1.1".to_vec()];
    } else if server.state.refusal().is_some() {
        // Browsers and probes offer both protocols, and the server's order decides.
        Arc::make_mut(&mut config).alpn_protocols = vec![b"http/1.1".to_vec(), b"h2".to_vec()];
    }

    let handshake =
        tokio::time::timeout(FIRST_BYTES, TlsAcceptor::from(config).accept(stream).into_fallible());
    match server.stop.run_until_cancelled(handshake).await? {
        Ok(Ok(stream)) => return Some(Box::new(stream)),
        // One side rejected the other's TLS handshake. This case excludes plain TCP port checks, which are not logged as
        // rejections.
        Ok(Err((error, stream))) if error.kind() == io::ErrorKind::InvalidData && !counted.is_overflow => {
            let reason = bramble_tls::explain_refusal(&error);
            identity.log_refusal("a client", remote, &reason);
            app.record_failure(handshake_failure_kind(&error), &reason);
            server.stop.run_until_cancelled(linger(stream)).await;
        }
        Ok(Err((error, _))) => debug!(%error, "TLS handshake failed"),
        Err(_) => counted.connection.share().refuse(Exceeded::Idle, format_args!("{FIRST_BYTES:?} for TLS")),
    }
    None
}

async fn refuse(mut stream: impl AsyncRead + AsyncWrite + Unpin, response: &str) {
    if stream.write_all(response.as_bytes()).await.is_ok() {
        linger(stream).await;
    }
}

/// Returns whether a certificate was at fault. A load balancer's check has none, and may not even speak TLS.
fn handshake_failure_kind(error: &io::Error) -> FailureKind {
    use HandshakeFailure::{
        Alert, Expired, InvalidCertificate, NotYetValid, Revoked, UnknownAuthority, WrongName,
    };

    match error.get_ref().and_then(|error| error.downcast_ref()).map(HandshakeFailure::of) {
        Some(
            Alert(_)
            | UnknownAuthority
            | Expired(_)
            | NotYetValid(_)
            | WrongName(_)
            | Revoked
            | InvalidCertificate(_),
        ) => FailureKind::Handshake,
        _ => FailureKind::AnonymousHandshake,
    }
}

/// Keeps the connection open so that a rejected client can read the TLS alert. With TLS 1.3, the client has already
/// sent its first request. Closing a socket with unread data resets the connection, so the client would see a write
/// error instead of the alert.
async fn linger(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    let drained = async {
        stream.shutdown().await?;
        tokio::io::copy(&mut stream.take(LINGER_BYTES), &mut tokio::io::sink()).await
    };
    let _ = tokio::time::timeout(LINGER, drained).await;
}

async fn serve_http(
    server: Arc<Server>,
    stream: BoxedStream,
    Admitted { connection, silent, is_overflow }: Admitted,
    app: App,
    peer: Option<PeerName>,
    session: Option<Arc<ClientSession>>,
) {
    let share = connection.share().clone();
    let end = server.state.connection_end();
    let open = OpenConnection::new(connection, end.clone(), session, server.connections.token());
    let http = Arc::new(HttpConnection { app, open: Arc::new(open), peer });
    if is_overflow {
        // Boxed, to keep the future small for other connections.
        return server
            .stop
            .run_until_cancelled(Box::pin(serve_probe(stream, http, silent)))
            .await
            .unwrap_or(());
    }

    let (stream, coalescer) = coalescing(stream);
    let guard = FloodGuard::new(server.limits.client_ping_interval_min);
    let mut stream = ClientStream::new(stream, guard, share, FIRST_BYTES, silent);
    let connection = pin!(async {
        match end.run_until_cancelled(stream.is_http2()).await {
            Some(Ok(true)) => match server.state.refusal() {
                None => Box::pin(http2::serve(stream, server.limits, http, &end)).await,
                Some(refusal) => Box::pin(refuse(stream, &refusal)).await,
            },
            Some(Ok(false)) => Box::pin(serve_http1(stream, http, &end)).await,
            Some(Err(error)) if error.kind() == io::ErrorKind::TimedOut => {
                http.open.share().refuse(Exceeded::Idle, format_args!("{FIRST_BYTES:?}"));
            }
            Some(Err(error)) => debug!(%error, "connection ended"),
            None => {}
        }
    });

    let grace_period = async {
        end.cancelled().await;
        tokio::time::sleep(GRACE).await;
    };
    tokio::select! {
        biased;
        () = coalescer.run(connection) => {}
        () = grace_period => {}
    }
}

async fn serve_http1<S>(stream: S, http: Arc<HttpConnection>, stop: &CancellationToken)
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let service = hyper::service::service_fn(|request: Request<Incoming>| {
        let http = http.clone();
        async move { Ok::<_, !>(http.answer_http(request.map(Body::new), None).await.response) }
    });
    let mut builder = hyper::server::conn::http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEADER);

    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service).with_upgrades());
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = stop.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    match ended {
        Err(error) if error.is_timeout() => {
            http.open.share().refuse(Exceeded::Idle, format_args!("{HEADER:?} for a header"))
        }
        Err(error) if error.is_parse() => {
            http.app.record_failure(FailureKind::Refused, "the client does not speak HTTP, or expects TLS")
        }
        Err(error) => debug!(%error, "connection ended"),
        Ok(()) => {}
    }
}

/// Serves a connection that exceeds the listener's limit. HTTP/2 is disabled, so a gRPC client sees a connection
/// failure, sends no request, and tries another member.
async fn serve_probe(stream: BoxedStream, http: Arc<HttpConnection>, silent: SilentConnection) {
    let silent = Mutex::new(Some(silent));
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        drop(silent.lock().take());
        let http = http.clone();
        async move {
            let response = match request.uri().path().split('/').nth(1) {
                Some("health" | "livez" | "readyz") => {
                    http.answer_http(request.map(Body::new), None).await.response
                }
                _ => crate::http::plain_text::text(StatusCode::SERVICE_UNAVAILABLE, "too many connections\n"),
            };
            Ok::<_, !>(response)
        }
    });

    let mut builder = hyper::server::conn::http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(PROBE_HEADER).keep_alive(false);
    let _ = tokio::time::timeout(PROBE, builder.serve_connection(TokioIo::new(stream), service)).await;
}
