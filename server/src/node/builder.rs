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
use crate::config::{self, Config, ConfigError, ListenAddr, ListenUrl, Notice, Overrides, Settings};
use crate::http::listener::listen::ListenError;
pub use crate::limits::descriptors::TooFewDescriptors;
use crate::media::Kernel;
use crate::peer::PeerNet;
use crate::threads::SystemThreads;
use crate::tls::TlsError;

/// The reason why a node cannot start. Each message explains how to fix the problem.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the names of the fields suffice")]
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
        what: String,
        data_dir: PathBuf,
        /// The partition with its log, if that is not in it.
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
    /// A flag, the invitation or the peer address is invalid.
    #[error(transparent)]
    Settings(#[from] ConfigError),
    /// A thread could not be spawned.
    #[error("cannot start a thread: {0}{advice}", advice = thread_advice(.0))]
    Thread(std::io::Error),
    /// The open file limit is too low.
    #[error(transparent)]
    Descriptors(#[from] TooFewDescriptors),
    /// Starting would serve the wrong store.
    #[error("{0}")]
    Refused(String),
    /// The cluster was recovered without this member. Starting it again does not help.
    #[error("{0}")]
    Excluded(String),
    /// `--if-blank=restore` has restored a cluster from `bramble init`, which needs other settings.
    #[error("restored the backup of a cluster that requires TLS; start the member again")]
    RestoredWithTls,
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
    pub(super) settings: Settings,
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
    /// Addresses as text, checked when the node is built.
    client_addrs: Vec<String>,
    overrides: Overrides,
}

impl Default for Builder {
    fn default() -> Self {
        Builder {
            settings: Settings::default(),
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
            client_addrs: Vec::new(),
            overrides: Overrides::default(),
        }
    }
}

impl Builder {
    /// Sets typed values. Call it first: [`build`](Builder::build) fails if it has undone an earlier call.
    pub fn config(mut self, config: Config) -> Self {
        let own = &self.settings;
        let kept = [
            ("name", own.name == config.name),
            ("data-dir", own.data_dir == config.data_dir),
            ("log-partition", own.log_partition == config.log_partition),
            ("listen-client-urls", config.listen_client.is_empty() || !self.client_addrs.is_empty()),
        ];
        let undone = kept
            .iter()
            .filter(|(_, is_kept)| !is_kept)
            .find_map(|(flag, _)| self.overrides.methods.get(flag));
        if let Some(method) = undone {
            self.overrides.conflict = Some(format!("`config` would undo `{method}`; call `config` first"));
        }

        *self.settings = config;
        self.settings.is_resolved = false;
        self
    }

    /// Records that a method has set what a flag also sets.
    fn called(mut self, method: &'static str, flag: &'static str) -> Self {
        self.overrides.methods.insert(flag, method);
        self
    }

    /// Replaces all settings with those of a command line.
    #[doc(hidden)]
    pub fn settings(mut self, settings: Settings) -> Self {
        self.settings = settings;
        self
    }

    /// Sets any flag of the `bramble` program, as in `.flag("memory-max", "128MiB")` or `.flag("max-txn-ops", 512)`.
    ///
    /// A flag takes precedence over the [`Config`]. The environment is not read. [`build`](Builder::build) fails if the
    /// name is unknown, the value is invalid or empty, or another method sets the same. It also fails if both flags and
    /// the `Config` describe TLS, tokens, backups or the initial members.
    pub fn flag(mut self, name: impl Into<String>, value: impl ToString) -> Self {
        self.overrides.flags.push((name.into(), value.to_string()));
        self
    }

    /// Sets the data directory.
    pub fn data_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.settings.data_dir = dir.into();
        self.called("data_dir", "data-dir")
    }

    /// Sets etcd's `--wal-dir`, for importing etcd's data directory. The directory is only read.
    pub fn etcd_wal_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.settings.etcd_wal_dir = Some(dir.into());
        self.called("etcd_wal_dir", "wal-dir")
    }

    /// Saves the settings of `bramble init` or `bramble join` for later restarts.
    #[doc(hidden)]
    pub fn secure_setup(mut self, setup: &config::SecureSetup) -> Self {
        self.settings.secure = Some(setup.clone());
        self
    }

    /// Like [`Node::problems`](super::Node::problems), but checks the settings of this builder.
    pub fn problems(&self) -> Vec<String> {
        match self.resolve() {
            Ok(settings) => super::check::problems(&settings),
            Err(error) => vec![error.to_string()],
        }
    }

    /// Returns what a start would do as far as the data directory and the backups tell. No peer is asked.
    ///
    /// # Errors
    /// The settings are invalid, or the directory cannot be read.
    #[doc(hidden)]
    pub async fn verdict(&self) -> Result<bramble_machine::startup::StartVerdict, StartError> {
        super::check::verdict(&self.resolve()?, &*self.threads).await
    }

    /// Keeps the log on this partition instead of in the data directory.
    pub fn log_partition(mut self, device: impl Into<PathBuf>) -> Self {
        self.settings.log_partition = Some(device.into());
        self.called("log_partition", "log-partition")
    }

    /// Sets the member's name.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.settings.name = name.into();
        self.called("name", "name")
    }

    /// Serves clients at `ip:port` instead of the address in the settings; port 0 lets the system choose. Call it once
    /// per address. The addresses that were actually bound are advertised to clients. With a certificate, write
    /// `https://ip:port`.
    pub fn client_addr(mut self, addr: impl Into<String>) -> Self {
        self.client_addrs.push(addr.into());
        self.called("client_addr", "listen-client-urls")
    }

    /// Listens for peers at `ip:port` or `name:port`, and advertises this address to them. Connections use TLS unless
    /// the invitation or the initial members have `http://` addresses. For TLS, the first member of a cluster creates the
    /// cluster's certificate authority, and each invited member receives a certificate. With a host name and TLS, the
    /// member listens on all addresses.
    pub fn peer_addr(mut self, addr: impl Into<String>) -> Self {
        self.overrides.peer_addr = Some(addr.into());
        self.called("peer_addr", "initial-advertise-peer-urls")
    }

    /// Joins a cluster using an invitation created by [`Node::invite`](super::Node::invite) or `bramblectl member
    /// invite`. Once the node has joined, the same text may be passed at every start.
    pub fn join(mut self, invitation: impl Into<String>) -> Self {
        self.overrides.invitation = Some(invitation.into());
        self
    }

    /// Disables the listeners of the [`Config`], so that only clients in this process can use the node. With
    /// [`peer_addr`](Builder::peer_addr), it can still be a member of a cluster.
    pub fn in_process_only(mut self) -> Self {
        if !self.client_addrs.is_empty() {
            self.overrides.conflict =
                Some("`client_addr` and `in_process_only` contradict each other; omit one".to_owned());
        }

        self.settings.listen_client.clear();
        self.settings.listen_client_http.clear();
        self.settings.listen_metrics.clear();
        self.settings.advertise_client.clear();
        self.settings.cluster.listen.clear();
        self.called("in_process_only", "listen-client-urls")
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
        self.overrides.has_own_transport = true;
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

    /// Moves the addresses, the invitation and the flags into the settings.
    pub(super) fn settled(mut self) -> Result<Builder, StartError> {
        self.settings = self.resolve()?;
        self.settings.take_notices().iter().for_each(Notice::log);
        Ok(self)
    }

    fn resolve(&self) -> Result<Settings, StartError> {
        let mut settings = self.settings.clone();
        if !self.client_addrs.is_empty() {
            settings.listen_client =
                self.client_addrs.iter().map(|addr| listen_url(addr)).collect::<Result<_, _>>()?;
            settings.advertise_client.clear();
        }
        let settings = self.overrides.apply(settings)?;

        match self.client_addrs.iter().find(|addr| !addr.contains("://")) {
            Some(addr) if settings.client_tls.is_some() => {
                let why = format!(
                    "`client_addr` would ignore the certificate: write https://{addr}, or http://{addr}"
                );
                Err(ConfigError::Contradiction(why).into())
            }
            _ => Ok(settings),
        }
    }

    /// Returns whether other members can reach this one.
    pub(super) fn has_peers(&self) -> bool {
        self.net.is_some() || !self.settings.cluster.listen.is_empty()
    }

    pub(super) fn disk(&self) -> Arc<dyn Disk> {
        match &self.storage {
            Storage::Directory => Arc::new(RealDisk),
            Storage::Given { disk, .. } => disk.clone(),
        }
    }
}

fn listen_url(addr: &str) -> Result<ListenUrl, StartError> {
    if addr.contains("://") {
        return addr.parse().map_err(|_| StartError::Address(addr.into()));
    }
    if let Some(port) = addr.strip_prefix("localhost:").and_then(|port| port.parse().ok()) {
        return Ok(ListenUrl { addr: ListenAddr::Localhost(port), tls: false });
    }
    addr.parse::<SocketAddr>().map(ListenUrl::tcp).map_err(|_| StartError::Address(addr.into()))
}
