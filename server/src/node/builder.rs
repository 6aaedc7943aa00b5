//! Collects the settings of a node and starts it.
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use bramble_store::data_dir::DataDirError;
use bramble_store::disk::Disk;
use bramble_store::disk::real::RealDisk;
use bramble_store::engine::mem::Mem;
use bramble_store::error::Fatal;
use bramble_store::log::LogOptions;
use bramble_store::log_place::PlaceError;
use bramble_store::seams::{Clock, Entropy};
use bramble_store::snapshot::etcd_wal::AdoptError;
use bramble_store::watch::HubOptions;

use super::seams::{Calendar, SystemCalendar, SystemClock, SystemEntropy, Threads};
pub use crate::auth::jwt_keys::KeyError;
use crate::backups::FolderError;
pub use crate::cluster::bootstrap::join_error::JoinError;
use crate::cluster::bootstrap::starting_member::BootstrapError;
use crate::config::invitation::without_client_tls;
use crate::config::{self, Config, ConfigError, Invocation, ListenAddr, ListenUrl, urls};
use crate::http::listener::listen::ListenError;
pub use crate::limits::descriptors::TooFewDescriptors;
use crate::media::Kernel;
use crate::peer::PeerNet;
use crate::threads::SystemThreads;
use crate::tls::TlsError;

/// The reason why a node cannot start. Each message explains how to fix the problem.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// etcd's data in the directory cannot be imported.
    #[error(transparent)]
    EtcdData(AdoptError),
    /// The data cannot be read, or the disk failed.
    #[error(transparent)]
    Fatal(#[from] Fatal),
    /// Files are damaged.
    #[error("{what}; {}", crate::failure::advice(data_dir, log_partition.as_deref()))]
    Damaged {
        /** Which, and how. */
        what: String,
        /** The data directory. */
        data_dir: PathBuf,
        /** The partition with its log, if that is not in it. */
        log_partition: Option<PathBuf>,
    },
    /// The log is not in its expected location.
    #[error(transparent)]
    LogPlace(#[from] PlaceError),
    /// Backups cannot be written to their directory.
    #[error(transparent)]
    Backups(#[from] FolderError),
    /// Raft cannot start from the contents of the log and the engine.
    #[error(transparent)]
    Raft(#[from] crate::raft::StartError),
    /// The keys for signed tokens are unusable.
    #[error(transparent)]
    Tokens(#[from] KeyError),
    /// The node cannot listen on an address.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// An address is not `ip:port` or `localhost:port`.
    #[error("{0}: invalid listen address; use ip:port, such as 127.0.0.1:2379")]
    Address(String),
    /// The peer certificates are unusable.
    #[error(transparent)]
    PeerTls(#[from] TlsError),
    /// The member cannot join the cluster.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The invitation or the peer address is invalid.
    #[error(transparent)]
    Settings(#[from] ConfigError),
    /// A thread could not be spawned.
    #[error("cannot start a thread: {0}{advice}", advice = thread_advice(.0))]
    Thread(std::io::Error),
    /// The open file limit is too low.
    #[error(transparent)]
    Descriptors(#[from] TooFewDescriptors),
}

fn thread_advice(error: &std::io::Error) -> &'static str {
    match error.kind() {
        std::io::ErrorKind::WouldBlock => {
            "; raise the thread limit: TasksMax= and LimitNPROC= in the systemd unit, `ulimit -u` in a shell, or \
             `--pids-limit` for a container"
        }
        _ => "",
    }
}

impl From<AdoptError> for StartError {
    fn from(error: AdoptError) -> StartError {
        match error {
            AdoptError::DataDir(error) => error.into(),
            other => StartError::EtcdData(other),
        }
    }
}

impl From<BootstrapError> for StartError {
    fn from(error: BootstrapError) -> StartError {
        match error {
            BootstrapError::Fatal(fatal) => fatal.into(),
            BootstrapError::DataDir(error) => error.into(),
        }
    }
}

impl StartError {
    /// Adds repair advice if the error is about damaged files.
    pub(super) fn advised(self, config: &Config) -> StartError {
        let damaged = match &self {
            StartError::Fatal(fatal) => fatal.is_damage(),
            StartError::DataDir(error) => matches!(error, DataDirError::Damaged { .. }),
            _ => false,
        };
        if damaged {
            StartError::Damaged {
                what: self.to_string(),
                data_dir: config.data_dir.clone(),
                log_partition: config.log_partition.clone(),
            }
        } else {
            self
        }
    }
}

/// Where the log and the state are stored.
pub(super) enum Storage {
    /// In the data directory, with RocksDB as the engine.
    Directory,
    /// The log is on a disk that the caller provides, and the state is in an in-memory engine.
    Given { disk: Arc<dyn Disk>, engine: Mem },
}

/// Collects the settings of a node, then starts it. The defaults are etcd's.
pub struct Builder {
    pub(super) config: Config,
    pub(super) storage: Storage,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) calendar: Arc<dyn Calendar>,
    pub(super) entropy: Arc<dyn Entropy>,
    pub(super) threads: Arc<dyn Threads>,
    /// `None` = TCP.
    pub(super) net: Option<Arc<dyn PeerNet>>,
    /// `None` = detected.
    pub(super) device_folder: Option<PathBuf>,
    /// `None` = derived from the kind of storage device.
    pub(super) log: Option<LogOptions>,
    pub(super) watch: Option<HubOptions>,
    pub(super) kernel: Kernel,
    pub(super) etcd_wal_dir: Option<PathBuf>,
    /// The settings to save for later restarts, if they have changed.
    pub(super) settings_to_save: Option<String>,
    /// Addresses as text, checked when the node is built.
    client_addrs: Vec<String>,
    peer_addr: Option<String>,
    invitation: Option<String>,
}

impl Default for Builder {
    fn default() -> Self {
        Builder {
            config: Config::default(),
            storage: Storage::Directory,
            clock: Arc::new(SystemClock::start()),
            calendar: Arc::new(SystemCalendar),
            entropy: Arc::new(SystemEntropy),
            threads: Arc::new(SystemThreads),
            net: None,
            device_folder: None,
            log: None,
            watch: None,
            kernel: Kernel::default(),
            etcd_wal_dir: None,
            settings_to_save: None,
            client_addrs: Vec::new(),
            peer_addr: None,
            invitation: None,
        }
    }
}

impl Builder {
    /// Replaces all settings. Later builder calls override individual settings.
    pub fn config(mut self, config: Config) -> Self {
        self.config = config;
        self
    }

    /// Sets the data directory.
    pub fn data_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.config.data_dir = dir.into();
        self
    }

    /// Sets etcd's `--wal-dir`, for importing etcd's data directory. The directory is only read.
    pub fn etcd_wal_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.etcd_wal_dir = Some(dir.into());
        self
    }

    /// Saves the settings of `bramble init` or `bramble join` for later restarts.
    #[doc(hidden)]
    pub fn secure_setup(mut self, setup: &config::SecureSetup) -> Self {
        self.settings_to_save.clone_from(&setup.to_save);
        self
    }

    /// Like [`Node::problems`](super::Node::problems), but checks the settings of this builder.
    pub fn problems(&self) -> Vec<String> {
        super::check::problems(&self.config, self.etcd_wal_dir.as_deref())
    }

    /// Keeps the log on this partition instead of in the data directory.
    pub fn log_partition(mut self, device: impl Into<PathBuf>) -> Self {
        self.config.log_partition = Some(device.into());
        self
    }

    /// Sets the member's name.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.config.name = name.into();
        self
    }

    /// Serves clients at `ip:port` instead of the address in the settings; port 0 lets the system choose. Call it once
    /// per address. The addresses that were actually bound are advertised to clients.
    pub fn client_addr(mut self, addr: impl Into<String>) -> Self {
        self.client_addrs.push(addr.into());
        self
    }

    /// Listens for peers at `ip:port` or `name:port`, and advertises this address to them. Connections use TLS unless
    /// an invitation specifies an `http://` address. For TLS, the first member of a cluster creates the cluster's
    /// certificate authority, and each invited member receives a certificate. With a host name and TLS, the member
    /// listens on all addresses.
    pub fn peer_addr(mut self, addr: impl Into<String>) -> Self {
        self.peer_addr = Some(addr.into());
        self
    }

    /// Joins a cluster using an invitation created by [`Node::invite`](super::Node::invite) or `bramblectl member
    /// invite`. Ignored once the node has data.
    pub fn join(mut self, invitation: impl Into<String>) -> Self {
        self.invitation = Some(invitation.into());
        self
    }

    /// Disables all listeners, so that only clients in this process can use the node.
    pub fn in_process_only(mut self) -> Self {
        self.config.listen_client.clear();
        self.config.listen_client_http.clear();
        self.config.listen_metrics.clear();
        self.config.advertise_client.clear();
        self.config.cluster.listen.clear();
        self
    }

    /// Keeps the log on `disk` and the state in `engine` instead of in files, for simulations. To restart the node,
    /// build it again with the same disk and engine.
    #[doc(hidden)]
    pub fn storage(mut self, disk: Arc<dyn Disk>, engine: Mem) -> Self {
        self.storage = Storage::Given { disk, engine };
        self
    }

    /// Replaces the clock.
    #[doc(hidden)]
    pub fn clock(mut self, clock: Arc<dyn Clock>) -> Self {
        self.clock = clock;
        self
    }

    /// Replaces the wall clock, which determines the day boundaries for wear accounting.
    #[doc(hidden)]
    pub fn calendar(mut self, calendar: Arc<dyn Calendar>) -> Self {
        self.calendar = calendar;
        self
    }

    /// Sets the sysfs directory of the data device, instead of detecting it. A container may mount sysfs elsewhere.
    pub fn device_folder(mut self, folder: impl Into<PathBuf>) -> Self {
        self.device_folder = Some(folder.into());
        self
    }

    /// Replaces the source of random numbers.
    #[doc(hidden)]
    pub fn entropy(mut self, entropy: Arc<dyn Entropy>) -> Self {
        self.entropy = entropy;
        self
    }

    /// Replaces the implementation that spawns threads.
    #[doc(hidden)]
    pub fn threads(mut self, threads: Arc<dyn Threads>) -> Self {
        self.threads = threads;
        self
    }

    /// Replaces the TCP transport between members.
    #[doc(hidden)]
    pub fn net(mut self, net: Arc<dyn PeerNet>) -> Self {
        self.net = Some(net);
        self
    }

    /// Sets the log's sizes instead of deriving them from the storage device. A small ring buffer wraps around sooner.
    #[doc(hidden)]
    pub fn log(mut self, options: LogOptions) -> Self {
        self.log = Some(options);
        self
    }

    /// Overrides the profile's limits for the watch queues. With small limits, watchers fall behind sooner.
    #[doc(hidden)]
    pub fn watch(mut self, options: HubOptions) -> Self {
        self.watch = Some(options);
        self
    }

    /// Sets the location of the kernel's device and mount information, instead of `/sys` and `/proc`.
    #[doc(hidden)]
    pub fn kernel(mut self, kernel: Kernel) -> Self {
        self.kernel = kernel;
        self
    }

    /// Moves the addresses and the invitation into the settings.
    pub(super) fn settled(mut self) -> Result<Builder, StartError> {
        if !self.client_addrs.is_empty() {
            let urls = std::mem::take(&mut self.client_addrs);
            self.config.listen_client = urls.iter().map(|addr| listen_url(addr)).collect::<Result<_, _>>()?;
            self.config.advertise_client.clear();
        }
        if self.peer_addr.is_some() || self.invitation.is_some() {
            self.belong()?;
        }
        Ok(self)
    }

    /// Derives the settings of the cluster as if they had been given on the command line.
    fn belong(&mut self) -> Result<(), StartError> {
        let invitation = self.invitation.take().unwrap_or_default();
        let words = invitation.split_whitespace().skip_while(|word| ["bramble", "join"].contains(word));
        // The embedding program decides whether clients need TLS.
        let mut line: Vec<String> = words.map(without_client_tls).collect();
        let scheme = if invitation.contains("http://") { "http" } else { "https" };
        let joins = !line.is_empty();
        if joins {
            line.insert(0, "join".to_owned());
        }
        line.insert(0, "bramble".to_owned());
        line.push(format!("--data-dir={}", self.config.data_dir.display()));
        if self.config.name != Config::default().name {
            line.push(format!("--name={}", self.config.name));
        }
        if let Some(addr) = self.peer_addr.take() {
            let url = format!("{scheme}://{addr}");
            // When joining, the listen URL is derived automatically.
            if !joins {
                let named = urls::host_and_port_of(&url).filter(|_| url.parse::<ListenUrl>().is_err());
                let listen = named.map_or(url.clone(), |(_, port)| format!("{scheme}://0.0.0.0:{port}"));
                line.push(format!("--listen-peer-urls={listen}"));
            }
            line.push(format!("--initial-advertise-peer-urls={url}"));
        }
        if let Invocation::Run(read, _) = config::read(&line, std::iter::empty())? {
            self.config.cluster = read.cluster;
            self.config.peer_address_is_derived = read.peer_address_is_derived;
            self.config.initial_cluster_is_hint = read.initial_cluster_is_hint;
            (self.config.name, self.config.advertise_peer) = (read.name, read.advertise_peer);
        }
        Ok(())
    }

    /// Returns whether other members can reach this one.
    pub(super) fn has_peers(&self) -> bool {
        self.net.is_some() || !self.config.cluster.listen.is_empty()
    }

    pub(super) fn disk(&self) -> Arc<dyn Disk> {
        match &self.storage {
            Storage::Directory => Arc::new(RealDisk),
            Storage::Given { disk, .. } => disk.clone(),
        }
    }
}

fn listen_url(addr: &str) -> Result<ListenUrl, StartError> {
    if let Some(port) = addr.strip_prefix("localhost:").and_then(|port| port.parse().ok()) {
        return Ok(ListenUrl { addr: ListenAddr::Localhost(port), tls: false });
    }
    addr.parse::<SocketAddr>().map(ListenUrl::tcp).map_err(|_| StartError::Address(addr.into()))
}
