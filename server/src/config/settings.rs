//! The settings of a member: plain values, parsed and checked.
//!
//! `Config::default()` describes a single member with etcd's defaults. Programs that embed a member set the fields
//! directly; `check` builds a `Config` from the flags, the environment and the YAML file.
use std::path::{Path, PathBuf};
use std::time::Duration;

#[doc(inline)]
pub use bramble_setup::initial_cluster::InitialMember;
use bramble_setup::startup::shares_url;

use super::auth::AuthSettings;
use super::urls::ListenUrl;
use super::{BackupPeriods, BackupSettings, RemoteBackupSettings};
use bramble_machine::media::{Media, Timing};

/// The settings of a member, as plain values.
///
/// Programs write it as a literal, so it gets no further fields. [`Builder::flag`](crate::Builder::flag) reaches every
/// setting, including those that have no field here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Human-readable name of the member.
    pub name: String,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The partition or file that holds the Raft log; `None` = the data directory.
    pub log_partition: Option<PathBuf>,
    /// Where clients connect: gRPC, and HTTP if `listen_client_http` is empty.
    pub listen_client: Vec<ListenUrl>,
    /// If not empty, HTTP (health, version) is served only on these listeners, and no longer on the gRPC listeners.
    pub listen_client_http: Vec<ListenUrl>,
    /// Listeners that serve `/metrics` and health endpoints only; often plain HTTP on the loopback.
    pub listen_metrics: Vec<ListenUrl>,
    /// Whether TCP listeners set SO_REUSEPORT.
    pub reuse_port: bool,
    /// URLs at which clients reach this member.
    pub advertise_client: Vec<String>,
    /// URLs at which peers reach this member.
    pub advertise_peer: Vec<String>,
    /// The other members, and how to reach them.
    pub cluster: ClusterSettings,
    /// Whether members that have lost contact discover each other on the local network via mDNS. Requires the cluster's
    /// own CA.
    pub peer_mdns: bool,
    /// Whether `init` or `join` chose the peer address automatically. If so, the member follows changes of the
    /// machine's address.
    pub peer_address_is_derived: bool,
    /// Whether `cluster.initial` only provides address hints: the member has data, and the list does not match this
    /// member.
    pub initial_cluster_is_hint: bool,
    /// A token from which the cluster id is derived in part, which keeps members of other clusters from joining.
    pub initial_cluster_token: String,
    /// Whether etcd's API is served as JSON under `/v3`.
    pub gateway: bool,
    /// Whether the status page is served.
    pub status_page: bool,
    /// The origins of other web pages that may send requests; `*` = all.
    pub cors: Vec<String>,
    /// Host names accepted in HTTP requests without TLS; `*` = all, empty = those that no web page can control.
    pub host_whitelist: Vec<String>,
    /// Client TLS settings, required by listeners whose scheme is `https` or `unixs`.
    pub client_tls: Option<ClientTls>,
    /// Tokens and password hashing.
    pub auth: AuthSettings,
    /// The memory profile, which sets the memtable and cache sizes.
    pub profile: Profile,
    /// Memory limit in bytes, including memory used for clients; at least [`MEMORY_MIN_BYTES`]. `None` = the profile's
    /// limit.
    pub memory_max_bytes: Option<u64>,
    /// The device profile, which sets log geometry, limits and default timing; `None` = detected.
    pub media: Option<Media>,
    /// Time between heartbeats, 1 ms or more; `None` = the default for the device type.
    pub heartbeat: Option<Duration>,
    /// Election timeout, at least five heartbeats, at most 50 s; `None` = the default for the device type.
    pub election: Option<Duration>,
    /// Operations allowed in one transaction.
    pub txn_ops_max: usize,
    /// Bytes allowed in one request (its encoded command).
    pub request_bytes_max: usize,
    /// HTTP/2 streams that one connection may have open at once.
    pub streams_max: u32,
    /// The minimum interval between a client's pings; zero = gRPC's default of five minutes.
    pub keepalive_min: Duration,
    /// How often the server pings an idle connection; zero = never.
    pub keepalive_interval: Duration,
    /// How long the server waits for a ping response before closing the connection.
    pub keepalive_timeout: Duration,
    /// The retention policy for automatic compaction; `None` = the profile's. A retention of zero disables it.
    pub auto_compaction: Option<AutoCompaction>,
    /// Revisions per batch of physical compaction.
    pub compaction_batch: usize,
    /// Pause between compaction batches.
    pub compaction_pause: Duration,
    /// How often the member reads all files to detect corruption; zero = never.
    pub scrub_interval: Duration,
    /// The device's write endurance in bytes, from its data sheet; `None` = estimated.
    pub card_endurance_bytes: Option<u64>,
    /// Scheduled backups to a directory; `None` = none.
    pub backup: Option<BackupSettings>,
    /// How many daily, weekly and other periodic backups are kept, in addition to the newest ones.
    pub backup_periods: BackupPeriods,
    /// Scheduled backups to a URL; `None` = none.
    pub remote_backup: Option<RemoteBackupSettings>,
    /// Interval between test restores of the newest backup; zero = never. Test restores require the `bramblectl`
    /// program.
    pub backup_check_every: Duration,
    /// Interval of progress notifications for idle watchers that request them.
    pub watch_progress: Duration,
    /// Which gRPC methods have latency histograms in `/metrics`.
    pub metrics: MetricsDetail,
    /// A batch of entries that takes longer than this to apply is logged.
    pub warn_apply: Duration,
    /// A unary request that takes longer than this is logged; zero = never.
    pub warn_request: Duration,
    /// Data size in bytes above which the member raises the NOSPACE alarm and rejects writes; 0 = the default,
    /// negative = no limit.
    pub quota_bytes: i64,
    /// Whether the leader periodically checkpoints the remaining TTL of long leases.
    pub lease_checkpoints: bool,
    /// Log destinations and verbosity (used only by the `bramble` program).
    pub log: LogSettings,
}

/// The cluster configuration that a member has before it connects to its peers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterSettings {
    /// Peer listeners; empty for a standalone member.
    pub listen: Vec<ListenUrl>,
    /// The initial members, including this member, or the members of the cluster to join; empty for a standalone
    /// member.
    pub initial: Vec<InitialMember>,
    /// Whether the cluster already exists and this member has been added to it.
    pub joining: bool,
    /// Whether to form a one-member cluster from the existing data, after permanent loss of quorum.
    pub forced: bool,
    /// Whether to reject membership changes that would leave less than a quorum of started voters.
    pub strict: bool,
    /// Maximum number of learners.
    pub learners_max: usize,
    /// Target number of voters. Additional members remain learners until the cluster has too few voters; zero = every
    /// added member is a voter.
    pub voters: usize,
    /// How long a voter must be unreachable before a learner replaces it; zero = never.
    pub relieve_after: Duration,
    /// How often the members compare their data; zero = never.
    pub compare_every: Duration,
    /// TLS between members.
    pub tls: Option<PeerFiles>,
}

/// The client TLS files. The server reloads them when they change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientTls {
    /// Certificate chain, PEM, leaf first.
    pub cert_file: PathBuf,
    /// Private key, PEM (PKCS#8, PKCS#1 or SEC1).
    pub key_file: PathBuf,
    /// Trusted CAs for client certificates, PEM.
    pub trusted_ca_file: Option<PathBuf>,
    /// Revoked client certificates, PEM or DER.
    pub crl_file: Option<PathBuf>,
    /// Whether a client must present a certificate that `trusted_ca_file` has signed.
    pub client_auth: bool,
    /// Whether the client certificate's common name is used as the user name for requests without a token.
    pub names_users: bool,
    /// Host names or addresses. A client's certificate must be valid for one of them; empty = any certificate.
    pub allowed_hostnames: Vec<String>,
    /// Common names. A client's certificate must have one of them; empty = any certificate.
    pub allowed_names: Vec<String>,
    /// Cipher suites allowed for TLS 1.2, by IANA name; empty = all that rustls supports.
    pub cipher_suites: Vec<String>,
    /// Oldest protocol version.
    pub version_min: TlsVersion,
    /// Newest protocol version.
    pub version_max: TlsVersion,
    /// Set if the server generates its own certificate and key.
    pub self_signed: Option<SelfSigned>,
}

/// The peer TLS files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerFiles {
    /// The listener's certificate, and which clients it accepts.
    pub server: ClientTls,
    /// Certificate and key for outgoing peer connections; defaults to the listener's certificate and key.
    pub client: (PathBuf, PathBuf),
    /// Common names. A member's certificate must have one of them; empty = any.
    pub allowed_names: Vec<String>,
}

impl ClientTls {
    /// The cluster's own CA, if it has one.
    pub fn authority(&self) -> Option<&Path> {
        self.self_signed.as_ref()?.authority.as_deref()
    }
}

/// A certificate that the server generates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SelfSigned {
    /// Host names and addresses for which the certificate is valid.
    pub hosts: Vec<String>,
    /// The validity period in years.
    pub years: u32,
    /// The file with the key and certificate of the cluster's CA, which signs the certificates of all members. If
    /// `None`, the certificate is self-signed and does not authenticate the server.
    pub authority: Option<PathBuf>,
}

/// A supported TLS version. Earlier versions are not supported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    /// TLS 1.2.
    V1_2,
    /// TLS 1.3.
    V1_3,
}

/// A memory usage profile.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Profile {
    /// Small machines: 16 MiB memtables, one background job, automatic compaction on.
    Pi,
    /// All other machines: 32 MiB of read caches, two background jobs, automatic compaction off (as in etcd).
    #[default]
    Default,
}

/// Which gRPC methods have latency histograms in `/metrics`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MetricsDetail {
    /// Only the methods that have been called.
    #[default]
    Basic,
    /// All methods, even before their first call.
    Extensive,
}

/// The retention policy for automatic compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Keeps history for this duration.
    Periodic(Duration),
    /// Keeps this many of the latest revisions; checked every five minutes.
    Revision(i64),
}

/// Logging settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSettings {
    /// Minimum level to log.
    pub level: LogLevel,
    /// `None`: console format on a terminal, JSON elsewhere.
    pub format: Option<LogFormat>,
    /// Destinations; each line goes to all of them.
    pub outputs: Vec<LogOutput>,
    /// Rotation settings for the single file in `outputs`; `None` = the file is never rotated.
    pub rotation: Option<LogRotation>,
}

/// When the log file is rotated, and which rotated files are kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogRotation {
    /// File size in bytes that triggers a rotation, 1 or more.
    pub bytes_max: u64,
    /// Days for which a rotated file is kept; 0 = forever.
    pub days_max: u32,
    /// Number of rotated files to keep; 0 = all.
    pub backups_max: usize,
    /// Whether rotated file names use local time instead of UTC.
    pub local_time: bool,
    /// Whether rotated files are compressed with gzip.
    pub compress: bool,
}

/// Level of a log line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum LogLevel {
    Debug,
    #[default]
    Info,
    Warn,
    Error,
}

/// Format of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// One JSON object per line, with zap's keys (level, ts, caller, msg) and the event's fields.
    Json,
    /// Human-readable text.
    Console,
}

/// Destination of log lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogOutput {
    /// Standard error.
    Stderr,
    /// Standard output.
    Stdout,
    /// Appended to a file.
    File(PathBuf),
}

/// As in etcd, a quota above this size causes a warning.
pub(crate) const QUOTA_BYTES_SUGGESTED_MAX: i64 = 8 * 1024 * 1024 * 1024;

/// etcd's default quota, used when the setting is 0.
pub(crate) const QUOTA_BYTES_DEFAULT: i64 = 2 * 1024 * 1024 * 1024;

/// The minimum memory limit: below it, no memory is left for clients.
pub const MEMORY_MIN_BYTES: u64 = 80 << 20;

/// The default interval between data comparisons. It is long because every member has to read its entire history.
const COMPARE_EVERY: Duration = Duration::from_secs(3600);
/// The default delay before an unreachable voter is replaced. It is longer than the time needed to replace an SD card.
const RELIEVE_AFTER: Duration = Duration::from_secs(600);

impl Default for Config {
    fn default() -> Config {
        Config {
            name: "default".into(),
            data_dir: PathBuf::from("default.bramble"),
            log_partition: None,
            listen_client: vec![ListenUrl::localhost(2379)],
            listen_client_http: Vec::new(),
            listen_metrics: Vec::new(),
            reuse_port: false,
            advertise_client: vec!["http://localhost:2379".into()],
            advertise_peer: vec!["http://localhost:2380".into()],
            cluster: ClusterSettings::default(),
            peer_mdns: cfg!(feature = "program"),
            peer_address_is_derived: false,
            initial_cluster_is_hint: false,
            initial_cluster_token: "etcd-cluster".into(),
            gateway: cfg!(feature = "program"),
            status_page: cfg!(feature = "program"),
            cors: Vec::new(),
            host_whitelist: Vec::new(),
            client_tls: None,
            auth: AuthSettings::default(),
            profile: Profile::default(),
            memory_max_bytes: None,
            media: None,
            heartbeat: None,
            election: None,
            txn_ops_max: 128,
            request_bytes_max: 1_572_864,
            streams_max: u32::MAX,
            keepalive_min: Duration::from_secs(5),
            keepalive_interval: Duration::from_secs(2 * 3600),
            keepalive_timeout: Duration::from_secs(20),
            auto_compaction: None,
            compaction_batch: 1000,
            compaction_pause: Duration::from_millis(10),
            scrub_interval: Duration::from_secs(7 * 24 * 3600),
            card_endurance_bytes: None,
            backup: None,
            backup_periods: BackupPeriods::default(),
            remote_backup: None,
            backup_check_every: Duration::ZERO,
            watch_progress: Duration::from_secs(600),
            metrics: MetricsDetail::default(),
            warn_apply: Duration::from_millis(100),
            warn_request: Duration::from_millis(300),
            quota_bytes: QUOTA_BYTES_DEFAULT,
            lease_checkpoints: false,
            log: LogSettings::default(),
        }
    }
}

impl Config {
    /// Returns the heartbeat interval and election timeout for a device profile. Explicit settings take precedence. If
    /// only one of the two is set and the profile was auto-detected, the other uses etcd's default. This prevents a
    /// probe result from conflicting with the explicit setting.
    pub(crate) fn timing(&self, media: Media) -> Timing {
        let one_is_set = self.heartbeat.or(self.election).is_some();
        let kind = if self.media.is_none() && one_is_set { Media::Ssd } else { media };
        let Timing { heartbeat, election } = kind.settings().timing;
        Timing { heartbeat: self.heartbeat.unwrap_or(heartbeat), election: self.election.unwrap_or(election) }
    }

    /// Returns the other members in `--initial-cluster`. Members are compared by address, because cloned machines have
    /// the same name.
    pub(crate) fn others(&self) -> impl Iterator<Item = &InitialMember> {
        self.cluster.initial.iter().filter(|member| !shares_url(&member.peer_urls, &self.advertise_peer))
    }
}

impl Default for ClientTls {
    fn default() -> ClientTls {
        ClientTls {
            cert_file: PathBuf::new(),
            key_file: PathBuf::new(),
            trusted_ca_file: None,
            crl_file: None,
            client_auth: false,
            names_users: false,
            allowed_hostnames: Vec::new(),
            allowed_names: Vec::new(),
            cipher_suites: Vec::new(),
            version_min: TlsVersion::V1_2,
            version_max: TlsVersion::V1_3,
            self_signed: None,
        }
    }
}

impl Default for LogSettings {
    fn default() -> LogSettings {
        LogSettings { level: LogLevel::Info, format: None, outputs: vec![LogOutput::Stderr], rotation: None }
    }
}

impl Default for ClusterSettings {
    fn default() -> ClusterSettings {
        ClusterSettings {
            listen: Vec::new(),
            initial: Vec::new(),
            joining: false,
            forced: false,
            strict: true,
            learners_max: 1,
            voters: 0,
            relieve_after: RELIEVE_AFTER,
            compare_every: COMPARE_EVERY,
            tls: None,
        }
    }
}
