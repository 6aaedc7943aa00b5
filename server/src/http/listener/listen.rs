//! Binds all configured listen addresses before the member starts serving.
//!
//! Binding and serving are separate steps. As a result, an "address in use" error aborts startup before any data is
//! touched, and clients wait in the accept queue during an ordinary start. If the start waits for something, or takes long,
//! the listeners answer with the reason. The listeners for probes answer from the beginning.
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::os::unix::net::UnixListener;
use std::sync::Arc;
use std::time::Duration;

use bramble_core::disk::held::HeldDir;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::dispatch::App;
use super::serve::{self, ConnectionContext, Listener};
use super::service_state::ServiceState;
use super::socket::{self, Socket, SocketFile};
use super::workers::{WorkerThreads, Workers};
use super::{in_use, unavailable};
use crate::config::{Config, ListenAddr, ListenUrl, Profile};
use crate::http::access::{Access, Transport};
use crate::http::connection_limits::ConnectionLimits;
use crate::http::http2::connection::Http2Settings;
use crate::http::http2::stream_limit::StreamLimits;
use crate::limits::budget::{Budget, Kind};
use crate::limits::descriptors::{self, Descriptors};
use crate::limits::memory::Memory;
use crate::rpc::Front;
use crate::tls::{Identity, TlsError};

/// How long clients stay in the accept queue during a step of the start that reports no wait.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Why a listener cannot be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the names of the fields suffice")]
pub enum ListenError {
    /// The address cannot be bound.
    #[error("cannot listen on {url}: {source}{}", hint(.source))]
    Bind { url: String, source: io::Error },
    /// The TLS files cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// An `https` or `unixs` address without certificate files.
    #[error("{url} uses TLS, but no certificate is configured")]
    NoCertificate { url: String },
}

impl ListenError {
    /// If an address is in use, adds the others that are, and their flags.
    fn with_all_in_use(self, config: &Config) -> ListenError {
        match self {
            ListenError::Bind { url, source } if source.kind() == io::ErrorKind::AddrInUse => {
                let text = format!("{source}; {}", in_use::describe(config));
                ListenError::Bind { url, source: io::Error::new(source.kind(), text) }
            }
            other => other,
        }
    }
}

fn hint(error: &io::Error) -> String {
    let has_own_text = error.get_ref().is_some();
    match error.kind() {
        io::ErrorKind::AddrInUse if !has_own_text => {
            "; another process is listening on this address: stop it or choose another port".into()
        }
        io::ErrorKind::PermissionDenied => {
            "; choose a port above 1023, or a socket directory that this user can write to".into()
        }
        io::ErrorKind::AddrNotAvailable => format!(
            "; this machine does not have this address (it has {}). If its address has changed, restart the member \
             with the new address in the flags",
            bramble_machine::addresses::listed()
        ),
        _ => String::new(),
    }
}

/// What the listeners serve.
#[derive(Clone)]
pub struct Apps {
    /// gRPC.
    pub rpc: Front,
    /// The HTTP routes of the client listeners.
    pub http: axum::Router,
    /// The HTTP routes of the probe listeners.
    pub metrics: axum::Router,
    /// The memory budget for clients.
    pub budget: Arc<Budget>,
    /// Access control for HTTP requests.
    pub access: Access,
}

/// The purpose of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Client,
    ClientHttp,
    Metrics,
}

/// Sockets that are bound but not yet served.
pub struct Listeners {
    bound: Vec<Bound>,
    identity: Option<Arc<Identity>>,
    limits: Http2Settings,
    http_apart: bool,
    descriptors: Descriptors,
}

struct Bound {
    socket: Socket,
    tls: bool,
    /// Whether the listener also serves clients without TLS.
    tls_optional: bool,
    role: Role,
}

impl Bound {
    fn transport(&self) -> Transport {
        let is_loopback = match &self.socket {
            Socket::Tcp(listener) => {
                listener.local_addr().is_ok_and(|addr| addr.ip().to_canonical().is_loopback())
            }
            Socket::Unix(..) => false,
        };
        Transport { is_encrypted: self.tls, is_loopback }
    }
}

impl Listeners {
    /// Binds every listener of the configuration and reads the TLS files.
    ///
    /// # Errors
    /// Fails if an address is in use or not permitted, or if the TLS files are unreadable or mismatched.
    pub fn bind(config: &Config) -> Result<Listeners, ListenError> {
        let identity = config.client_tls.as_ref().map(Identity::open).transpose()?;
        Ok(Listeners::bind_despite(config, &[])?.with_identity(identity))
    }

    /// Like [`Listeners::bind`], but generates no certificate, because the disk for it is not mounted.
    pub(crate) fn bind_without_writing(config: &Config) -> Result<Listeners, ListenError> {
        let files = config.client_tls.as_ref().filter(|files| files.self_signed.is_none());
        let identity = files.and_then(|files| Identity::open(files).ok());
        Ok(Listeners::bind_despite(config, &[])?.with_identity(identity))
    }

    /// Sets the certificates for the TLS listeners, if any.
    pub(crate) fn with_identity(self, identity: Option<Identity>) -> Listeners {
        Listeners { identity: identity.map(Arc::new).or(self.identity), ..self }
    }

    /// See [`Identity::keep_in`].
    pub(crate) fn keep_certificates_in(&self, dir: HeldDir) {
        if let Some(identity) = &self.identity {
            identity.keep_in(dir);
        }
    }

    /// Binds the listeners, even if the addresses in `absent` are not assigned to this machine. The listeners have no
    /// certificates yet, because a joining machine receives its certificates from the cluster.
    fn bind_despite(config: &Config, absent: &[IpAddr]) -> Result<Listeners, ListenError> {
        let roles = [
            (Role::Client, &config.listen_client),
            (Role::ClientHttp, &config.listen_client_http),
            (Role::Metrics, &config.listen_metrics),
        ];
        let mut bound = Vec::new();

        for (role, (url, tls_optional)) in
            roles.into_iter().flat_map(|(role, urls)| merged(urls).map(move |url| (role, url)))
        {
            if url.tls && config.client_tls.is_none() {
                return Err(ListenError::NoCertificate { url: url.to_string() });
            }

            let sockets = socket::open(url, config.reuse_port, absent)
                .map_err(|source| ListenError::Bind { url: url.to_string(), source })?;
            bound.extend(sockets.into_iter().map(|socket| Bound {
                socket,
                tls: url.tls,
                tls_optional,
                role,
            }));
        }

        let memory = Memory::within(config.profile, config.memory_max_bytes);
        let limits = Http2Settings {
            streams: StreamLimits {
                calls: memory.streams_max() as u32,
                total: config.streams_max.min(memory.streams_total() as u32),
            },
            ping_interval: config.keepalive_interval,
            ping_timeout: config.keepalive_timeout,
            client_ping_interval_min: config.keepalive_min,
            stream_window: memory.stream_window(),
        };

        let http_apart = !config.listen_client_http.is_empty();
        Ok(Listeners {
            bound,
            identity: None,
            limits,
            http_apart,
            descriptors: Descriptors::of_process(config),
        })
    }

    /// Returns how many connections the open file limit allows.
    pub(crate) fn descriptors(&self) -> Descriptors {
        self.descriptors
    }

    /// Returns the TCP addresses of the client listeners, including any ports that the kernel assigned.
    pub fn addrs(&self) -> Vec<SocketAddr> {
        self.tcp(Role::Client)
    }

    /// Returns the TCP addresses of the HTTP-only client listeners.
    pub fn http_addrs(&self) -> Vec<SocketAddr> {
        self.tcp(Role::ClientHttp)
    }

    /// Returns the TCP addresses of the probe listeners.
    pub fn metrics_addrs(&self) -> Vec<SocketAddr> {
        self.tcp(Role::Metrics)
    }

    fn tcp(&self, role: Role) -> Vec<SocketAddr> {
        let of_role = self.bound.iter().filter(|bound| bound.role == role);
        let addr = |bound: &Bound| match &bound.socket {
            Socket::Tcp(listener) => listener.local_addr().ok(),
            Socket::Unix(..) => None,
        };
        of_role.filter_map(addr).collect()
    }

    /// Runs a step of the start. As soon as `reason` says why it waits, or it has lasted for [`SILENCE_MAX`], all listeners
    /// reject their requests with the reason until the step completes.
    pub(crate) async fn answering_during<T>(
        &self,
        step: impl Future<Output = T>,
        mut reason: watch::Receiver<String>,
    ) -> T {
        if self.bound.is_empty() {
            return step.await;
        }

        let mut step = std::pin::pin!(step);
        tokio::select! {
            biased;
            done = &mut step => return done,
            Ok(_) = reason.wait_for(|why| !why.is_empty()) => {}
            () = tokio::time::sleep(SILENCE_MAX) => {}
        }
        let _refusing = self
            .refuse(self.bound.iter(), reason)
            .inspect_err(|error| tracing::warn!(%error, "cannot start the temporary listeners that tell clients why startup is blocked"));
        step.await
    }

    /// Answers on the listeners for probes until the guard is dropped. An import, a long log or a wait for other members
    /// may outlast any liveness probe.
    ///
    /// # Errors
    /// A thread cannot be started.
    pub(crate) fn answer_probes(&self, reason: watch::Receiver<String>) -> io::Result<Option<DropGuard>> {
        let mut for_probes = self.bound.iter().filter(|bound| bound.role == Role::Metrics).peekable();
        if for_probes.peek().is_none() {
            return Ok(None);
        }
        self.refuse(for_probes, reason).map(Some)
    }

    /// Refuses the requests on these listeners until the guard is dropped.
    fn refuse<'a>(
        &self,
        on: impl Iterator<Item = &'a Bound>,
        reason: watch::Receiver<String>,
    ) -> io::Result<DropGuard> {
        let budget =
            Budget::new(descriptors::capped(Memory::of(Profile::Pi).clients, self.descriptors.clients));
        let limits = ConnectionLimits::new(budget, None);
        let http = unavailable::routes(reason.clone());
        let mut listeners = Vec::new();

        for bound in on {
            let context = ConnectionContext {
                app: App {
                    rpc: None,
                    http: http.clone(),
                    remote: None,
                    access: None,
                    transport: bound.transport(),
                },
                limits: limits.clone(),
                overflow: None,
                identity: self.identity.clone().filter(|_| bound.tls),
                tls_optional: bound.tls_optional,
                lacks_certificate: bound.tls && self.identity.is_none(),
            };
            listeners.push(Listener { socket: bound.socket.share()?, context });
        }

        let stop = CancellationToken::new();
        let workers = Workers::start(&mut WorkerThreads::default())?;
        let state = ServiceState::starting(reason, stop.clone());
        workers.acceptor().spawn(serve::run(listeners, self.limits, workers, state, stop.clone()));
        Ok(stop.drop_guard())
    }

    /// Serves until `stop` is cancelled, then lets in-flight requests finish, and closes the remaining streams
    /// (watches) after `GRACE`. Must be called inside a tokio runtime; await the
    /// handle after `stop`.
    ///
    /// # Errors
    /// Fails if the worker threads cannot be spawned.
    pub fn serve(self, apps: Apps, stop: CancellationToken) -> io::Result<tokio::task::JoinHandle<()>> {
        self.serve_on(&mut WorkerThreads::default(), apps, watch::Sender::default().subscribe(), stop)
    }

    pub(crate) fn serve_on(
        self,
        threads: &mut WorkerThreads,
        apps: Apps,
        out_of_service: watch::Receiver<String>,
        stop: CancellationToken,
    ) -> io::Result<tokio::task::JoinHandle<()>> {
        if self.identity.is_none() && self.bound.iter().any(|bound| bound.tls) {
            return Err(io::Error::other("a TLS listener has no certificate"));
        }

        let workers = if self.bound.is_empty() { Workers::none() } else { Workers::start(threads)? };
        let limits = |budget: Arc<Budget>, descriptors| {
            let advice = if budget.limit(Kind::Connections).all < descriptors {
                "to allow more, raise --memory-max or remove --profile=pi".to_owned()
            } else {
                self.descriptors.advice()
            };
            ConnectionLimits::new(budget, Some(advice))
        };

        let clients = limits(apps.budget, self.descriptors.clients);
        // Probes have their own budget, so clients cannot starve them.
        let own_budget = |most| Budget::new(descriptors::capped(Memory::of(Profile::Pi).clients, most));
        let probes = limits(own_budget(self.descriptors.metrics), self.descriptors.metrics);
        let overflow =
            ConnectionLimits::new(own_budget(descriptors::PROBES - descriptors::ADMINISTRATORS), None);
        let mut listeners = Vec::new();
        let probe_access = Arc::new(apps.access.for_probes());
        let client_access = Arc::new(apps.access);

        for bound in self.bound {
            let (rpc, http) = match bound.role {
                Role::Client if self.http_apart => (Some(apps.rpc.clone()), serve::not_found()),
                Role::Client => (Some(apps.rpc.clone()), apps.http.clone()),
                Role::ClientHttp => (None, apps.http.clone()),
                Role::Metrics => (None, apps.metrics.clone()),
            };
            let limits = if bound.role == Role::Metrics { probes.clone() } else { clients.clone() };
            let overflow = (bound.role != Role::Metrics).then(|| overflow.clone());
            let access =
                if bound.role == Role::Metrics { probe_access.clone() } else { client_access.clone() };
            let app = App { rpc, http, remote: None, access: Some(access), transport: bound.transport() };
            let identity = self.identity.clone().filter(|_| bound.tls);
            let context = ConnectionContext {
                app,
                limits,
                overflow,
                identity,
                tls_optional: bound.tls_optional,
                lacks_certificate: false,
            };
            listeners.push(Listener { socket: bound.socket, context });
        }

        let state = ServiceState::new(out_of_service, stop.clone());
        Ok(workers.acceptor().spawn(serve::run(listeners, self.limits, workers, state, stop)))
    }
}

/// Returns one URL per socket. An address that is listed both with and without TLS yields the TLS URL and `true`.
fn merged(urls: &[ListenUrl]) -> impl Iterator<Item = (&ListenUrl, bool)> {
    urls.iter().filter_map(|url| {
        // Each URL with port 0 gets a port of its own.
        let is_fixed = match url.addr {
            ListenAddr::Tcp(addr) => addr.port() != 0,
            ListenAddr::Localhost(port) => port != 0,
            ListenAddr::Unix(_) => true,
        };
        let twin = ListenUrl { tls: !url.tls, ..url.clone() };
        let has_twin = is_fixed && urls.iter().any(|other| other.is_as(&twin));
        (url.tls || !has_twin).then_some((url, has_twin))
    })
}

/// Checks that all listen addresses are assigned to this machine, without listening on them.
pub(crate) fn check(config: &Config) -> Vec<ListenError> {
    let lists =
        [&config.listen_client, &config.listen_client_http, &config.listen_metrics, &config.cluster.listen];
    let has = |url: &ListenUrl| match &url.addr {
        // Test the address by binding a UDP socket to an arbitrary port. Unlike a TCP listener, it cannot receive
        // connections.
        ListenAddr::Tcp(addr) => UdpSocket::bind((addr.ip(), 0)).map(drop),
        ListenAddr::Localhost(_) => Ok(()),
        // systemd creates that directory when it starts the service.
        ListenAddr::Unix(path) if path.starts_with(bramble_setup::host::socket::DIRECTORY) => Ok(()),
        ListenAddr::Unix(path) => match path.parent().filter(|folder| !folder.as_os_str().is_empty()) {
            Some(folder) => std::fs::metadata(folder).map(drop),
            None => Ok(()),
        },
    };

    let failed = |url: &ListenUrl| {
        let source = has(url).err()?;
        Some(ListenError::Bind { url: url.to_string(), source })
    };
    lists.into_iter().flatten().filter_map(failed).collect()
}

/// The bound peer listeners, each with a flag that is `true` if it uses TLS.
#[derive(Default)]
pub(crate) struct PeerSockets {
    pub(crate) tcp: Vec<(TcpListener, bool)>,
    pub(crate) unix: Vec<(UnixListener, SocketFile, bool)>,
}

/// Binds all listeners of a member, including those on the addresses in `absent`.
///
/// # Errors
/// Fails if an address is in use or not permitted.
pub(crate) fn bind_all(config: &Config, absent: &[IpAddr]) -> Result<(Listeners, PeerSockets), ListenError> {
    let bound = Listeners::bind_despite(config, absent)
        .and_then(|clients| Ok((clients, bind_peers(config, absent)?)));
    bound.map_err(|error| error.with_all_in_use(config))
}

fn bind_peers(config: &Config, absent: &[IpAddr]) -> Result<PeerSockets, ListenError> {
    let mut bound = PeerSockets::default();
    for url in &config.cluster.listen {
        let failed = |source| ListenError::Bind { url: url.to_string(), source };
        for socket in socket::open(url, config.reuse_port, absent).map_err(failed)? {
            match socket {
                Socket::Tcp(listener) => bound.tcp.push((listener, url.tls)),
                Socket::Unix(listener, file) => bound.unix.push((listener, file, url.tls)),
            }
        }
    }
    Ok(bound)
}

/// Binds an additional peer listener.
///
/// # Errors
/// Fails if an address is in use or not permitted.
pub(crate) fn bind_sibling(config: &Config, addr: SocketAddr) -> io::Result<TcpListener> {
    socket::open_tcp(addr, config.reuse_port, &[])
}
