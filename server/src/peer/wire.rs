//! The production peer transport: gRPC over TCP or unix sockets, with TLS for `https` and `unixs` addresses.
//!
//! ```text
//!   ask, talk ─► connections ─► dial ─► dns          listener ─► the inbox
//!                                 └─► socket ══ TCP ══ socket ┘   └─ incoming
//! ```
//! A member keeps separate connections to each peer for Raft messages, for snapshots and for everything else, so that
//! neither snapshots nor client requests delay Raft. A peer that sends nothing on a connection is considered down. This
//! detects a stopped process, but not a process with a hung disk, which still responds to pings.
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::os::unix::net::UnixListener;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bramble_core::members::Witness;
use bramble_witness::{Request, WitnessDialer, WitnessError};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::tls::PeerTls;
use super::{
    Address, Answer, Answers, Inbox, PeerError, PeerNet, PeerRequest, Question, Questions, WitnessCall,
};

mod channel;
mod connections;
mod dial;
mod dns;
mod error;
mod incoming;
mod listener;
mod packet_loss;
mod services;
mod socket;

use connections::Destinations;
use incoming::IncomingConnections;
use listener::{PeerListener, PeerSocket};

/// HTTP/2 flow-control window of a connection, in bytes.
const WINDOW_BYTES: u32 = 4 << 20;
/// Timeout for the TLS handshake, and for the first HTTP/2 frame after it.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// hyper's ping timeout. It is long because a saturated link delays the reply. Dead peers are detected by the `socket`
/// module instead.
const PING_TIMEOUT: Duration = Duration::from_secs(300);

/// The timeouts of connections between members.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Interval between pings while a call waits on a silent connection.
    pub ping: Duration,
    /// How long to wait for any data after a ping before closing the connection. The round-trip time is added to this
    /// value. It is also the connect timeout for a stream.
    pub silence: Duration,
}

impl Timing {
    /// Returns the interval at which the accepting side pings a silent connection. Hellos are more frequent.
    fn idle_ping(self) -> Duration {
        self.ping * 4
    }
}

/// The network of one member. Clones share its connections.
#[derive(Clone)]
pub struct Wire(Arc<WireState>);

struct WireState {
    settings: Arc<WireSettings>,
    listeners: Mutex<Vec<(TcpListener, bool)>>,
    addrs: Vec<SocketAddr>,
    /// Set by `listen`.
    inbox: watch::Sender<Option<Inbox>>,
    incoming: Arc<IncomingConnections>,
    destinations: Arc<Destinations>,
    witness: Arc<WitnessDialer>,
    _stop: DropGuard,
}

/// Settings shared by all connections of a network.
struct WireSettings {
    tasks: Handle,
    stop: CancellationToken,
    timing: Timing,
    message_bytes_max: usize,
    tls: Option<PeerTls>,
}

impl WireSettings {
    /// Spawns a task on the network's runtime. The task outlives its caller and is cancelled when the network is
    /// dropped.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(self.stop.clone().run_until_cancelled_owned(task.boxed()));
    }
}

/// Selects one of the connections to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum ConnectionKind {
    Raft,
    Image,
    Other,
}

impl ConnectionKind {
    fn of(question: &Question) -> ConnectionKind {
        match question.ask {
            Some(
                PeerRequest::Append(_)
                | PeerRequest::Ballot(_)
                | PeerRequest::Handover(_)
                | PeerRequest::Hello(_),
            ) => ConnectionKind::Raft,
            Some(PeerRequest::Image(_)) => ConnectionKind::Image,
            _ => ConnectionKind::Other,
        }
    }
}

impl Wire {
    /// Creates a network whose tasks run on `tasks`. The `listeners` are already bound; `true` marks a TLS listener.
    pub fn new(
        tasks: Handle,
        listeners: Vec<(TcpListener, bool)>,
        tls: Option<PeerTls>,
        timing: Timing,
        message_bytes_max: usize,
    ) -> Wire {
        let stop = CancellationToken::new();
        let settings = Arc::new(WireSettings { tasks, stop: stop.clone(), timing, message_bytes_max, tls });
        Wire(Arc::new(WireState {
            addrs: listeners.iter().filter_map(|(listener, _)| listener.local_addr().ok()).collect(),
            listeners: Mutex::new(listeners),
            inbox: watch::Sender::new(None),
            incoming: Arc::default(),
            destinations: Arc::new(Destinations::new(settings.clone())),
            witness: Arc::default(),
            settings,
            _stop: stop.drop_guard(),
        }))
    }

    /// Returns the addresses of the listeners, including any ports assigned by the operating system.
    pub fn addrs(&self) -> &[SocketAddr] {
        &self.0.addrs
    }

    /// Returns why the last attempt to connect to these URLs failed, if it did.
    pub(crate) fn dial_failure(&self, urls: Vec<String>) -> Option<bramble_health::LinkCause> {
        self.0.destinations.dial_failure(urls)
    }

    /// Returns how many of the recent packets with Raft's messages were lost on the way to a peer.
    pub(crate) fn loss_percent(&self, peer: &Address) -> Option<u64> {
        self.0.destinations.loss_percent(peer)
    }

    /// Returns the addresses at which a peer can probably reach this member; none before this member has connected to it.
    pub(crate) fn addresses_for(&self, peer: &Address) -> Vec<IpAddr> {
        let Some(local) = self.0.destinations.local_address(peer) else { return Vec::new() };
        let bound = self.0.addrs.iter().map(SocketAddr::ip);
        let addresses = bound.map(|address| if address.is_unspecified() { local } else { address });
        addresses.filter(|address| local.is_loopback() || !address.is_loopback()).collect()
    }

    /// Tries these addresses for the names in a peer's URLs, besides those from DNS.
    pub(crate) fn set_announced(&self, peer: &Address, addresses: Vec<IpAddr>) {
        self.0.destinations.set_announced(peer, addresses);
    }

    pub(crate) fn witness_readiness(&self) -> bramble_witness::Readiness {
        self.0.witness.readiness()
    }

    /// Serves an additional listener, as soon as `listen` has provided the inbox.
    pub(crate) fn add_listener(&self, listener: TcpListener, tls: bool) {
        self.serve(tls, move || PeerSocket::tcp(listener));
    }

    /// Adds unix socket listeners. Each has a guard for its socket file, which is dropped when the listener stops.
    pub(crate) fn with_unix_listeners(
        self,
        listeners: Vec<(UnixListener, impl Send + 'static, bool)>,
    ) -> Wire {
        for (listener, file, tls) in listeners {
            self.serve(tls, move || PeerSocket::unix(listener, Box::new(file)));
        }
        self
    }

    /// `open` runs on the network's runtime, so that the socket is registered with that runtime.
    fn serve(&self, tls: bool, open: impl FnOnce() -> std::io::Result<PeerSocket> + Send + 'static) {
        let settings = self.0.settings.clone();
        let incoming = self.0.incoming.clone();
        let mut inbox = self.0.inbox.subscribe();
        self.0.settings.spawn(async move {
            let inbox = inbox.wait_for(Option::is_some).await.ok().and_then(|inbox| inbox.clone());
            if let Some(inbox) = inbox {
                PeerListener { settings, incoming, inbox, is_tls: tls }.accept(open()).await;
            }
        });
    }
}

impl PeerNet for Wire {
    fn listen(&self, inbox: Inbox) {
        self.0.inbox.send_replace(Some(inbox));
        for (listener, tls) in std::mem::take(&mut *self.0.listeners.lock()) {
            self.add_listener(listener, tls);
        }
    }

    fn ask(
        &self,
        to: &Address,
        question: Question,
        within: Duration,
    ) -> BoxFuture<'static, Result<Answer, PeerError>> {
        let net = self.0.clone();
        let to = to.clone();
        async move { net.ask(&to, question, within).await }.boxed()
    }

    fn talk(&self, to: &Address, mut questions: Questions) -> BoxFuture<'static, Result<Answers, PeerError>> {
        let net = self.0.clone();
        let to = to.clone();
        async move {
            let Some(first) = questions.next().await else { return Ok(stream::empty().boxed()) };
            net.talk(&to, first, questions).await
        }
        .boxed()
    }

    fn ask_witness(&self, witness: &Witness, request: Request, within: Duration) -> WitnessCall {
        let link = self.0.witness.clone();
        let address = witness.address.clone();
        let pin = witness.pin;
        // The connection is kept, so it must belong to the network's runtime.
        let asked =
            self.0.settings.tasks.spawn(async move { link.ask(&address, pin, request, within).await });
        asked
            .map(|done| done.unwrap_or_else(|stopped| Err(WitnessError::Unreachable(stopped.to_string()))))
            .boxed()
    }
}

impl WireState {
    async fn ask(&self, to: &Address, question: Question, within: Duration) -> Result<Answer, PeerError> {
        let started = Instant::now();
        let route = self.destinations.route(to, ConnectionKind::of(&question), within).await?;
        let response = timeout(within.saturating_sub(started.elapsed()), route.client().ask(question)).await;
        let response = response.map_err(|_| PeerError::Unanswered(format!("no answer within {within:?}")))?;
        route.observe(response.map(tonic::Response::into_inner))
    }

    /// The first request determines which connection the stream uses.
    async fn talk(&self, to: &Address, first: Question, questions: Questions) -> Result<Answers, PeerError> {
        let within = self.settings.timing.silence;
        let route = self.destinations.route(to, ConnectionKind::of(&first), within).await?;
        let questions = questions.take_until(route.until_retired()).boxed();
        let call = route.client().talk(RequestStream { first: Some(first), questions }).await;
        let answers = call.map_err(|status| route.discard(&status))?.into_inner();
        Ok(answers.map(move |answer| route.observe(answer)).boxed())
    }
}

/// A request stream whose first item has been read and pushed back. It is a named type because passing a boxed stream
/// to the generated client does not compile.
struct RequestStream {
    first: Option<Question>,
    questions: Questions,
}

impl Stream for RequestStream {
    type Item = Question;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Question>> {
        match self.first.take() {
            Some(first) => Poll::Ready(Some(first)),
            None => self.questions.poll_next_unpin(context),
        }
    }
}
