//! The network in the product: gRPC over TCP, with TLS for `https` addresses.
//!
//! A member has separate connections to another one for Raft's messages, for snapshots and for everything else, so that
//! neither snapshots nor client requests delay Raft. A member that is silent on a connection for longer than
//! [`Timing::silence`] counts as gone. A stopped process answers no ping, but one whose disk hangs does.
use std::collections::HashMap;
use std::net::{SocketAddr, TcpListener};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use bramble_proto::peerpb::declined::Reason;
use bramble_proto::peerpb::peer_client::PeerClient;
use bramble_proto::peerpb::peer_server::{Peer, PeerServer};
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, Stream, StreamExt};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status, Streaming};
use tracing::{debug, warn};

use super::greeting::decline;
use super::tls::{Guest, PeerTls};
use super::{Address, Answer, Answers, Ask, Inbox, PeerNet, Question, Questions, Trouble};

/// Bytes that can be on their way on a connection before the receiver has read them.
const WINDOW_BYTES: u32 = 4 << 20;
/// How long a TLS handshake may take.
const HANDSHAKE: Duration = Duration::from_secs(5);
/// Pause after an error of `accept`, such as a full file table.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The timeouts of connections between members.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Interval between pings on a quiet connection.
    pub ping: Duration,
    /// How long a connection may show no sign of life before it is closed. Making a connection has the same limit.
    pub silence: Duration,
}

/// The network of one member. Clones share its connections.
#[derive(Clone)]
pub struct Wire(Arc<WireState>);

struct WireState {
    tasks: Handle,
    timing: Timing,
    message_bytes_max: usize,
    listeners: Mutex<Vec<(TcpListener, bool)>>,
    /// Set by `listen`.
    inbox: watch::Sender<Option<Inbox>>,
    addrs: Vec<SocketAddr>,
    tls: Option<PeerTls>,
    connections: Mutex<HashMap<(u64, ConnectionKind), PeerConnection>>,
    stop: CancellationToken,
}

/// A connection, and the address for which it was made. A connection with a pinned certificate serves only questions
/// with the same pin, because this side may not have shown a certificate there.
struct PeerConnection {
    urls: Vec<String>,
    pin: Option<super::Pin>,
    client: PeerClient<Channel>,
}

/// A client, and its connection if that is a new one.
type FoundConnection = (PeerClient<Channel>, Option<PeerConnection>);

/// The connection that a question takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum ConnectionKind {
    Raft,
    Image,
    Rest,
}

impl ConnectionKind {
    fn of(question: &Question) -> ConnectionKind {
        match question.ask {
            Some(Ask::Append(_) | Ask::Ballot(_) | Ask::Handover(_) | Ask::Hello(_)) => ConnectionKind::Raft,
            Some(Ask::Image(_)) => ConnectionKind::Image,
            _ => ConnectionKind::Rest,
        }
    }
}

impl Wire {
    /// Creates a network whose tasks run on `tasks`. The `listeners` are bound already; `true` marks those that use
    /// TLS.
    pub fn new(
        tasks: Handle,
        listeners: Vec<(TcpListener, bool)>,
        tls: Option<PeerTls>,
        timing: Timing,
        message_bytes_max: usize,
    ) -> Wire {
        let addrs = listeners.iter().filter_map(|(listener, _)| listener.local_addr().ok()).collect();
        let (connections, stop) = (Mutex::new(HashMap::new()), CancellationToken::new());
        let listeners = Mutex::new(listeners);
        Wire(Arc::new(WireState {
            tasks,
            timing,
            message_bytes_max,
            listeners,
            inbox: watch::Sender::new(None),
            addrs,
            tls,
            connections,
            stop,
        }))
    }

    /// Returns the addresses of the listeners, with the ports that the system chose.
    pub fn addrs(&self) -> &[SocketAddr] {
        &self.0.addrs
    }

    /// Serves one more listener, with the inbox that `listen` was or will be given.
    pub(crate) fn add_listener(&self, listener: TcpListener, tls: bool) {
        let net = &self.0;
        let (tls, timing, bytes_max) = (net.tls.clone().filter(|_| tls), net.timing, net.message_bytes_max);
        let mut inbox = net.inbox.subscribe();
        net.tasks.spawn(net.stop.clone().run_until_cancelled_owned(async move {
            let inbox = inbox.wait_for(Option::is_some).await.ok().and_then(|inbox| inbox.clone());
            if let Some(inbox) = inbox {
                accept(listener, PeerListener { tls, inbox, timing, bytes_max }).await;
            }
        }));
    }
}

impl WireState {
    /// Returns the open connection, or makes a new one. The network's own runtime makes it, because it may outlive the
    /// caller.
    fn connection(
        &self,
        to: &Address,
        kind: ConnectionKind,
    ) -> BoxFuture<'static, Result<FoundConnection, Trouble>> {
        let connections = self.connections.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(connection) = connections
            .get(&(to.id, kind))
            .filter(|connection| connection.urls == to.urls && connection.pin == to.pin)
        {
            let client = connection.client.clone();
            return async move { Ok((client, None)) }.boxed();
        }
        drop(connections);
        let (urls, pin, timing, tls, bytes_max) =
            (to.urls.clone(), to.pin, self.timing, self.tls.clone(), self.message_bytes_max);
        let connecting = self.tasks.spawn(async move {
            let mut reasons = Vec::new();
            for url in &urls {
                match connect(url, pin, timing, tls.as_ref()).await {
                    Ok(channel) => {
                        let client = PeerClient::new(channel)
                            .max_decoding_message_size(bytes_max)
                            .max_encoding_message_size(usize::MAX);
                        return Ok(PeerConnection { urls, pin, client });
                    }
                    Err(reason) => reasons.push(format!("{url}: {reason}")),
                }
            }
            Err(Trouble::Unreachable(reasons.join("; ")))
        });
        async move {
            let connection =
                connecting.await.map_err(|_| Trouble::Unreachable("this member stops".into()))??;
            Ok((connection.client.clone(), Some(connection)))
        }
        .boxed()
    }
}

async fn connect(
    url: &str,
    pin: Option<super::Pin>,
    timing: Timing,
    tls: Option<&PeerTls>,
) -> Result<Channel, String> {
    let endpoint = Endpoint::from_shared(url.to_owned()).map_err(|error| innermost(&error))?;
    let endpoint = endpoint
        .connect_timeout(timing.silence)
        .http2_keep_alive_interval(timing.ping)
        .keep_alive_timeout(timing.silence)
        .keep_alive_while_idle(true)
        .initial_connection_window_size(WINDOW_BYTES)
        .initial_stream_window_size(WINDOW_BYTES / 2)
        .tcp_nodelay(true);
    let endpoint = match (url.starts_with("https://"), tls) {
        (false, _) => endpoint,
        (true, Some(tls)) => tls.client(endpoint, pin)?,
        (true, None) => super::tls::without_certificate(endpoint)?,
    };
    timeout(timing.silence, endpoint.connect())
        .await
        .map_err(|_| "nobody answers".to_owned())?
        .map_err(|error| bramble_tls::explain(&error))
}

/// Returns the innermost cause of an error, which is what a person needs to know.
pub(super) fn innermost(error: &dyn std::error::Error) -> String {
    match error.source() {
        Some(source) => innermost(source),
        None => error.to_string(),
    }
}

impl PeerNet for Wire {
    fn listen(&self, inbox: Inbox) {
        let net = &self.0;
        let listeners = std::mem::take(&mut *net.listeners.lock().unwrap_or_else(PoisonError::into_inner));
        net.inbox.send_replace(Some(inbox));
        for (listener, tls) in listeners {
            self.add_listener(listener, tls);
        }
    }

    fn ask(
        &self,
        to: &Address,
        question: Question,
        within: Duration,
    ) -> BoxFuture<'static, Result<Answer, Trouble>> {
        let (kind, id, state) = (ConnectionKind::of(&question), to.id, self.0.clone());
        let connection = state.connection(to, kind);
        async move {
            let asked = async {
                let mut client = state.keep(id, kind, connection.await?);
                client.ask(question).await.map_err(|status| state.lost(id, kind, &status))
            };
            match timeout(within, asked).await {
                Ok(answered) => answered.map(Response::into_inner),
                Err(_) => Err(Trouble::Unanswered(format!("no answer within {within:?}"))),
            }
        }
        .boxed()
    }

    fn talk(&self, to: &Address, questions: Questions) -> BoxFuture<'static, Result<Answers, Trouble>> {
        self.0.clone().begin(to.clone(), questions).boxed()
    }
}

impl WireState {
    async fn begin(self: Arc<WireState>, to: Address, mut questions: Questions) -> Result<Answers, Trouble> {
        // The first question decides which connection the stream takes.
        let Some(first) = questions.next().await else { return Ok(stream::empty().boxed()) };
        let kind = ConnectionKind::of(&first);
        let connection = self.connection(&to, kind).await?;
        let mut client = self.keep(to.id, kind, connection);
        let talk = client
            .talk(Spoken { first: Some(first), questions })
            .await
            .map_err(|status| self.lost(to.id, kind, &status))?;
        let answers = talk.into_inner();
        Ok(answers.map(move |answer| answer.map_err(|status| self.lost(to.id, kind, &status))).boxed())
    }

    fn keep(&self, id: u64, kind: ConnectionKind, (client, new): FoundConnection) -> PeerClient<Channel> {
        if let Some(connection) = new {
            self.connections.lock().unwrap_or_else(PoisonError::into_inner).insert((id, kind), connection);
        }
        client
    }

    /// Drops the connection after any error, so that the next question makes a new one. If it cannot connect, it was
    /// certainly not received.
    fn lost(&self, id: u64, kind: ConnectionKind, status: &Status) -> Trouble {
        self.connections.lock().unwrap_or_else(PoisonError::into_inner).remove(&(id, kind));
        Trouble::Unanswered(innermost(status))
    }
}

impl Drop for WireState {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// A stream of questions, with the first one put back in front. It has a type of its own because the compiler cannot
/// follow a boxed stream into the generated client.
struct Spoken {
    first: Option<Question>,
    questions: Questions,
}

impl Stream for Spoken {
    type Item = Question;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Question>> {
        match self.first.take() {
            Some(first) => Poll::Ready(Some(first)),
            None => self.questions.poll_next_unpin(context),
        }
    }
}

/// What a listener needs to accept connections.
#[derive(Clone)]
struct PeerListener {
    tls: Option<PeerTls>,
    inbox: Inbox,
    timing: Timing,
    bytes_max: usize,
}

async fn accept(listener: TcpListener, door: PeerListener) {
    let listener = listener.set_nonblocking(true).and_then(|()| tokio::net::TcpListener::from_std(listener));
    let listener = match listener {
        Ok(listener) => listener,
        Err(error) => return warn!(%error, "the listener for peers cannot be served"),
    };
    loop {
        match listener.accept().await {
            Ok((socket, remote)) => {
                let _ = socket.set_nodelay(true);
                let door = door.clone();
                tokio::spawn(async move {
                    if let Err(error) = door.welcome(socket, remote).await {
                        debug!(%remote, %error, "a peer's connection has ended");
                    }
                });
            }
            Err(error) => {
                warn!(%error, "a peer's connection cannot be accepted");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

type Failed = Box<dyn std::error::Error + Send + Sync>;

impl PeerListener {
    async fn welcome(self, socket: tokio::net::TcpStream, remote: SocketAddr) -> Result<(), Failed> {
        let Some(tls) = &self.tls else { return self.serve(socket, Guest::Member).await };
        let acceptor = TlsAcceptor::from(tls.server.config());
        let stream = match timeout(HANDSHAKE, acceptor.accept(socket)).await? {
            Ok(stream) => stream,
            Err(error) => {
                // One side does not know the other's certificate. An empty question tells the inbox: see
                // `cluster::startup_inbox`.
                if error.kind() == std::io::ErrorKind::InvalidData {
                    let reason = bramble_tls::explain_refusal(&error);
                    tls.server.log_refusal("another member", Some(remote), &reason);
                    self.inbox.ask(Question::default()).await;
                }
                return Err(error.into());
            }
        };
        match tls.guest(stream.get_ref().1) {
            Some(guest) => self.serve(stream, guest).await,
            None => {
                let reason = "its certificate has none of the names in --peer-cert-allowed-cn";
                tls.server.log_refusal("another member", Some(remote), reason);
                Err(reason.into())
            }
        }
    }

    async fn serve(
        self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        guest: Guest,
    ) -> Result<(), Failed> {
        let service = PeerServer::new(PeerService { inbox: self.inbox, guest })
            .max_decoding_message_size(self.bytes_max)
            .max_encoding_message_size(usize::MAX);
        hyper::server::conn::http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .keep_alive_interval(self.timing.ping)
            .keep_alive_timeout(self.timing.silence)
            .initial_connection_window_size(WINDOW_BYTES)
            .initial_stream_window_size(WINDOW_BYTES / 2)
            .serve_connection(TokioIo::new(stream), TowerToHyperService::new(service))
            .await?;
        Ok(())
    }
}

/// Serves the inbox through the generated server.
struct PeerService {
    inbox: Inbox,
    guest: Guest,
}

#[tonic::async_trait]
impl Peer for PeerService {
    async fn ask(&self, question: Request<Question>) -> Result<Response<Answer>, Status> {
        let question = question.into_inner();
        let for_strangers = matches!(question.ask, Some(Ask::Join(_) | Ask::Directory(_) | Ask::Identify(_)));
        if self.guest == Guest::Stranger && !for_strangers {
            return Ok(Response::new(decline(Reason::Unknown, "it shows no certificate of this cluster")));
        }
        Ok(Response::new(self.inbox.ask(question).await))
    }

    type TalkStream = BoxStream<'static, Result<Answer, Status>>;

    async fn talk(
        &self,
        questions: Request<Streaming<Question>>,
    ) -> Result<Response<Self::TalkStream>, Status> {
        if self.guest == Guest::Stranger {
            return Err(Status::permission_denied("it shows no certificate of this cluster"));
        }
        // A broken stream ends here like a complete one. The speaker begins another.
        let questions = questions.into_inner().take_while(|question| std::future::ready(question.is_ok()));
        let questions = questions.filter_map(|question| std::future::ready(question.ok()));
        Ok(Response::new(self.inbox.talk(questions.boxed()).map(Ok).boxed()))
    }
}
