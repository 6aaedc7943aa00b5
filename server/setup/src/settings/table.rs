//! The table of flags, with the name, kind, default value, policy and description of each.
//!
//! Parsing, `--help`, the environment, the YAML keys and the table in `server/docs/flags.md` all use this table, so they
//! cannot disagree. A flag has one of three policies:
//!
//! - **honoured**: the flag works as etcd documents it, subject to any limitations in its description;
//! - **accepted**: the flag has no effect, which is logged if it is set to a non-default value;
//! - **refused**: the member does not start, because it cannot provide the requested behaviour.
use Group::{Cluster, Disk, Legacy, Log, Member, Monitor, Other, Raft, Security};
use Policy::{Accepted, Honoured, Refused};
use ValueKind::{Bool, Bytes, Choice, Count, Duration, Ignored, Integer, List, Text, Urls};

/// One flag.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// The name without leading dashes. The environment variable is `ETCD_` plus the name in upper snake case.
    pub name: &'static str,
    /// The type of the flag's value.
    pub kind: ValueKind,
    /// The default value as text; empty = unset.
    pub default: &'static str,
    /// The heading under which `--help` lists the flag.
    pub group: Group,
    /// How the member handles the flag.
    pub policy: Policy,
    /// What the flag does, why it has no effect, or what to use instead.
    pub note: &'static str,
}

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueKind {
    /// Arbitrary text, such as a path or an address.
    Text,
    /// A boolean in Go's syntax. Specifying the flag without a value sets it to true.
    Bool,
    /// A non-negative integer.
    Count,
    /// A signed integer.
    Integer,
    /// A Go duration such as `1h30m`. The config file also accepts an integer number of nanoseconds.
    Duration,
    /// A number of bytes with its unit, such as `10TB` or `64GiB`.
    Bytes,
    /// Comma-separated URLs. The config file also accepts a list.
    Urls,
    /// Comma-separated strings. The config file also accepts a list.
    List,
    /// One of these.
    Choice(&'static [&'static str]),
    /// Ignored, with or without a value.
    Ignored,
}

/// How the member handles a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// The flag works as documented.
    Honoured,
    /// The flag has no effect, which is reported in the log.
    Accepted,
    /// Prevents the start.
    Refused,
}

/// A heading of `--help`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Group {
    Member,
    Cluster,
    Raft,
    Disk,
    Security,
    Log,
    Monitor,
    Other,
    Legacy,
}

impl Group {
    /// All groups, in the order in which `--help` lists them.
    pub const ALL: [Group; 9] = [Member, Cluster, Raft, Disk, Security, Log, Monitor, Other, Legacy];

    /// The heading.
    pub fn title(self) -> &'static str {
        match self {
            Member => "Member and listeners",
            Cluster => "Cluster",
            Raft => "Timing and limits",
            Disk => "Space and memory",
            Security => "Security",
            Log => "Logging",
            Monitor => "Monitoring",
            Other => "Configuration",
            Legacy => "Legacy etcd flags",
        }
    }
}

impl Policy {
    /// Returns the policy's name as shown in the flag table.
    pub fn word(self) -> &'static str {
        match self {
            Honoured => "honoured",
            Accepted => "accepted",
            Refused => "refused",
        }
    }
}

const fn flag(
    group: Group,
    name: &'static str,
    kind: ValueKind,
    default: &'static str,
    policy: Policy,
    note: &'static str,
) -> Flag {
    Flag { name, kind, default, group, policy, note }
}

const ONE_DISK_FORMAT: &str = "applies to etcd's bbolt database, which Bramble does not use";
const NO_DISCOVERY: &str =
    "Bramble has no discovery service; list the members in --initial-cluster, or use --discovery-srv";
const NO_TRACING: &str = "Bramble does not export traces";
const NO_V2: &str = "etcd's v2 API has been removed";

/// The table.
#[rustfmt::skip] // one flag, one line
pub const FLAGS: &[Flag] = &[
    flag(Member, "name", Text, "default", Honoured, "Name of this member."),
    flag(Member, "data-dir", Text, "${name}.bramble", Honoured, "Data directory. The default is `${name}.etcd` if only that has a store of Bramble, or if the program is invoked as `etcd`."),
    flag(Member, "allow-overlay-in-ram", Bool, "false", Honoured, "Bramble only. Serves although the data directory is on an overlay that keeps all changes in RAM, so that a reboot loses them."),
    flag(Member, "listen-client-urls", Urls, "http://localhost:2379", Honoured, "URLs to listen on for clients: gRPC, and HTTP unless --listen-client-http-urls is set. http, https, unix or unixs, with an IP address or localhost."),
    flag(Member, "listen-client-http-urls", Urls, "", Honoured, "URLs to listen on for HTTP (health, version). --listen-client-urls then serves gRPC only."),
    flag(Member, "listen-metrics-urls", Urls, "", Honoured, "URLs that serve only /metrics, /health, /livez, /readyz, /debug/wear, /debug/backups and the status page, for Prometheus, probes and browsers. They do not require authentication."),
    flag(Member, "listen-peer-urls", Urls, "http://localhost:2380", Honoured, "URLs to listen on for peer traffic: http, https, unix or unixs. Without this flag and --initial-cluster, the member runs standalone and has no peer listener. With `https` and no certificate, the cluster creates its own CA; invited members receive it, and all other peers are rejected."),
    flag(Member, "socket-reuse-port", Bool, "false", Honoured, "Sets SO_REUSEPORT on TCP listeners."),
    flag(Member, "socket-reuse-address", Bool, "false", Accepted, "SO_REUSEADDR is always set"),
    flag(Cluster, "advertise-client-urls", Urls, "http://localhost:2379", Honoured, "URLs advertised to clients. Required with --listen-client-urls."),
    flag(Cluster, "initial-advertise-peer-urls", Urls, "http://localhost:2380", Honoured, "URLs advertised to the other members."),
    flag(Cluster, "initial-cluster", List, "${name}=${initial-advertise-peer-urls}", Honoured, "All members of a new cluster, or of the cluster that this member joins. Once the member has data, the addresses are only used as hints to locate members."),
    flag(Cluster, "initial-cluster-state", Choice(&["new", "existing"]), "new", Honoured, "`existing`: join a cluster to which this member was added with `member add`. Ignored once the member has data."),
    flag(Cluster, "initial-cluster-token", Text, "etcd-cluster", Honoured, "Used to derive the cluster id."),
    flag(Cluster, "wait-for-all-members", Bool, "true", Honoured, "Bramble only. A member without data creates a cluster only after every member in --initial-cluster has answered, because a silent one may have the data. With `false`, it waits for five election timeouts, and then needs only a majority."),
    flag(Cluster, "force-new-cluster", Bool, "false", Honoured, "Starts a one-member cluster from the existing data, after permanent loss of quorum. It is ignored if the last start had it too."),
    flag(Cluster, "strict-reconfig-check", Bool, "true", Honoured, "Rejects membership changes that would cause a loss of quorum."),
    flag(Cluster, "max-learners", Count, "1", Honoured, "Maximum number of learners."),
    flag(Cluster, "voters", Count, "0", Honoured, "Target number of voters; must be odd. Additional members stay learners and are promoted when a voter is unreachable. 0: every added member becomes a voter. Set the same value on all members."),
    flag(Cluster, "relieve-voter-after", Duration, "10m", Honoured, "A voter that is unreachable for this long is replaced by a caught-up learner, if there is one. 0s: never."),
    flag(Cluster, "peer-mdns", Bool, "true", Honoured, "Bramble only. In a cluster with its own certificate authority, members that have no leader or cannot reach a member discover each other on the local network via mDNS."),
    flag(Cluster, "discovery-srv", Text, "", Honoured, "Domain whose SRV records `_etcd-server-ssl._tcp` and `_etcd-server._tcp` list the members, in place of --initial-cluster. A member with data also starts if the lookup fails."),
    flag(Cluster, "discovery-srv-name", Text, "", Honoured, "Suffix for the names of those records, as in `_etcd-server-ssl-NAME._tcp`."),
    flag(Cluster, "discovery-token", Text, "", Refused, NO_DISCOVERY),
    flag(Cluster, "discovery-endpoints", List, "", Refused, NO_DISCOVERY),
    flag(Cluster, "discovery-dial-timeout", Duration, "2s", Accepted, NO_DISCOVERY),
    flag(Cluster, "discovery-request-timeout", Duration, "5s", Accepted, NO_DISCOVERY),
    flag(Cluster, "discovery-keepalive-time", Duration, "2s", Accepted, NO_DISCOVERY),
    flag(Cluster, "discovery-keepalive-timeout", Duration, "6s", Accepted, NO_DISCOVERY),
    flag(Cluster, "discovery-insecure-transport", Bool, "true", Accepted, NO_DISCOVERY),
    flag(Cluster, "discovery-insecure-skip-tls-verify", Bool, "false", Accepted, NO_DISCOVERY),
    flag(Cluster, "discovery-cert", Text, "", Accepted, NO_DISCOVERY),
    flag(Cluster, "discovery-key", Text, "", Accepted, NO_DISCOVERY),
    flag(Cluster, "discovery-cacert", Text, "", Accepted, NO_DISCOVERY),
    flag(Cluster, "discovery-user", Text, "", Accepted, NO_DISCOVERY),
    flag(Cluster, "discovery-password", Text, "", Accepted, NO_DISCOVERY),
    flag(Raft, "heartbeat-interval", Count, "100", Honoured, "Time between heartbeats, in milliseconds. The default depends on --media or on the measured device."),
    flag(Raft, "election-timeout", Count, "1000", Honoured, "Election timeout, in milliseconds: at least five heartbeats, at most 50000. The default depends on --media or on the measured device."),
    flag(Raft, "initial-election-tick-advance", Bool, "true", Accepted, "a single member elects itself immediately"),
    flag(Raft, "pre-vote", Bool, "true", Accepted, "pre-vote is always enabled"),
    flag(Raft, "raft-read-timeout", Duration, "5s", Accepted, "members check their connections with pings"),
    flag(Raft, "raft-write-timeout", Duration, "5s", Accepted, "members check their connections with pings"),
    flag(Raft, "max-txn-ops", Count, "128", Honoured, "Maximum number of operations in a transaction."),
    flag(Raft, "max-request-bytes", Count, "1572864", Honoured, "Maximum size of a request. It must also fit into a Raft log segment (16 MiB on most devices) and within the per-connection memory limit; a warning at startup gives the effective limit if it is lower."),
    flag(Raft, "max-concurrent-streams", Count, "4294967295", Honoured, "Maximum number of open HTTP/2 streams on a connection."),
    flag(Raft, "grpc-keepalive-min-time", Duration, "5s", Honoured, "Minimum time between a client's pings while it has an open stream; without one, 2 h. After two violations, the connection is closed with GOAWAY `too_many_pings`. 0: gRPC's default, 5 m."),
    flag(Raft, "grpc-keepalive-interval", Duration, "2h", Honoured, "Time between the server's pings on a connection. 0: no pings."),
    flag(Raft, "grpc-keepalive-timeout", Duration, "20s", Honoured, "Time to wait for a ping response before closing the connection."),
    flag(Raft, "watch-progress-notify-interval", Duration, "10m", Honoured, "Time between progress notifications for idle watchers that ask for them."),
    flag(Raft, "warning-apply-duration", Duration, "100ms", Honoured, "Logs a warning when a batch of writes takes longer than this to apply."),
    flag(Raft, "warning-unary-request-duration", Duration, "300ms", Honoured, "Logs unary requests that take longer than this, with the request and the duration of each step. 0: never."),
    flag(Disk, "profile", Choice(&["default", "pi"]), "default", Honoured, "Bramble only. `pi` uses smaller caches and one background job, and compacts history older than 1h unless you set another retention. A Kubernetes API server compacts it sooner."),
    flag(Disk, "memory-max", Bytes, "", Honoured, "Bramble only. Memory limit for the member and its clients, at least `80MiB`. Cache sizes, queue sizes and client limits are derived from it. Default: three quarters of the cgroup's memory limit, if that is below the profile's limit."),
    flag(Disk, "media", Choice(&["auto", "ssd", "emmc", "sd-a1", "sd-basic"]), "auto", Honoured, "Bramble only. Device profile for the data directory. It sets the Raft log layout, the background I/O rate, and the heartbeat interval and election timeout (ssd and emmc 100/1000 ms, sd-a1 250/2000, sd-basic 500/5000). `auto` measures the device at the first start."),
    flag(Disk, "log-partition", Text, "", Honoured, "Bramble only. A block device, or a file of sufficient length, that holds the Raft log without a file system. It must be empty or belong to this member. An existing log is moved there. See devices.md in the manual."),
    flag(Disk, "auto-compaction-mode", Choice(&["periodic", "revision"]), "periodic", Honoured, "Whether --auto-compaction-retention is a duration or a number of revisions."),
    flag(Disk, "auto-compaction-retention", Text, "0", Honoured, "History to keep: `30m`, `1h` or a number of hours; in mode `revision`, a number of revisions. 0: no automatic compaction."),
    flag(Disk, "compaction-batch-limit", Count, "1000", Honoured, "Maximum number of revisions deleted in one compaction batch."),
    flag(Disk, "compaction-sleep-interval", Duration, "10ms", Honoured, "Pause between compaction batches."),
    flag(Disk, "scrub-interval", Duration, "168h0m0s", Honoured, "Bramble only. Interval between scrubs, which read all files at 4 MiB/s to detect corruption. The first scrub starts after an hour. 0: never."),
    flag(Disk, "card-endurance", Bytes, "", Honoured, "Bramble only. Write endurance of the device (TBW), from its data sheet: `10TB`, `117TB`, `64GiB`. Used to project the device's lifetime. Default: estimated from its type and size."),
    flag(Disk, "backup-schedule", Text, "@hourly", Honoured, "Bramble only. Backup schedule for --backup-dir and --backup-to: a five-field cron expression in UTC, such as `0 */12 * * *`, optionally after `CRON_TZ=Europe/Berlin`; or `@hourly`, `@daily`, `@weekly`, `@monthly`, `@every 6h`. A missed run is made up for. `off`: no backups."),
    flag(Disk, "backup-dir", Text, "", Honoured, "Bramble only. Directory for scheduled backups, preferably on another device. Created if its parent exists."),
    flag(Disk, "backup-to", Text, "", Honoured, "Bramble only. URL to upload scheduled backups to, using bramblectl: s3://BUCKET/PATH, gs://, azblob://, webdavs://HOST/PATH, sftp://HOST/PATH or file:///PATH. In a cluster, one member uploads them."),
    flag(Disk, "backup-encrypt-to", List, "", Honoured, "Bramble only. Encrypts the backups at --backup-to. Takes age public keys (age1…), a file that lists them, `passphrase` to use BRAMBLE_BACKUP_PASSPHRASE, or `none`. Default: that passphrase, if it is set."),
    flag(Disk, "backup-rate", Bytes, "", Honoured, "Bramble only. Upload limit for --backup-to in bytes per second, such as 500KB. Default: no limit."),
    flag(Disk, "backup-changes-every", Duration, "1m", Honoured, "Bramble only. Ships the changes since the last backup to --backup-to this often, so that any moment of the last day can be restored. 0: never."),
    flag(Disk, "backup-check-every", Duration, "7d", Honoured, "Bramble only. Interval between test restores of the newest backup. 0: never, which is the default without --backup-to."),
    flag(Disk, "backup-keep", List, "", Honoured, "Bramble only. Scheduled backups to keep: a number, or numbers for last, hourly, daily, weekly, monthly and yearly. Others are removed after a new one is written and verified. Default: last=24,daily=7,weekly=4,monthly=6 at --backup-to, and 5 in --backup-dir."),
    flag(Disk, "if-blank", Choice(&["warn", "refuse", "restore", "new", "once"]), "refuse", Honoured, "Bramble only. What a member without data does before it creates a cluster, if --backup-dir or --backup-to holds backups. `warn`: start empty and report them; `refuse`: exit; `restore`: restore the newest; `new`: start empty; `once`: start empty if the last start without this value has exited for that reason."),
    flag(Disk, "quota-backend-bytes", Integer, "0", Honoured, "Database size, excluding the Raft log, at which the member raises the NOSPACE alarm and rejects puts. 0: 2 GiB; negative: no limit. The alarm clears when 5 % of the quota is free again."),
    flag(Disk, "wal-dir", Text, "", Accepted, "Bramble keeps its Raft log in the data directory and reads this directory only to import etcd's data; put --data-dir on the desired device, or see --log-partition"),
    flag(Disk, "snapshot-count", Count, "10000", Accepted, "the Raft log has a fixed size and discards old entries automatically"),
    flag(Disk, "snapshot-catchup-entries", Count, "5000", Accepted, "the Raft log has a fixed size and discards old entries automatically"),
    flag(Disk, "max-snapshots", Count, "5", Accepted, "there are no snapshot files"),
    flag(Disk, "max-wals", Count, "5", Accepted, "the Raft log has a fixed size"),
    flag(Disk, "backend-batch-interval", Duration, "", Accepted, "write batching adapts to disk latency"),
    flag(Disk, "backend-batch-limit", Count, "0", Accepted, "write batching adapts to disk latency"),
    flag(Disk, "backend-bbolt-freelist-type", Text, "map", Accepted, ONE_DISK_FORMAT),
    flag(Disk, "bootstrap-defrag-threshold-megabytes", Count, "0", Accepted, "unused space is reclaimed in the background"),
    flag(Disk, "memory-mlock", Bool, "false", Accepted, ONE_DISK_FORMAT),
    flag(Disk, "corrupt-check-time", Duration, "1h", Honoured, "Interval between data consistency checks across members. A member whose data differs from the majority's stops. 0s: never."),
    flag(Disk, "compact-hash-check-time", Duration, "1m", Accepted, "see --corrupt-check-time"),
    flag(Disk, "downgrade-check-time", Duration, "5s", Accepted, "members do not check the progress of a downgrade"),
    flag(Disk, "unsafe-no-fsync", Bool, "false", Accepted, "Bramble always syncs a write before acknowledging it; for tests, put the data directory on a tmpfs"),
    flag(Security, "cert-file", Text, "", Honoured, "Certificate chain for client listeners, PEM. Reloaded when it changes."),
    flag(Security, "key-file", Text, "", Honoured, "Private key of that certificate, PEM."),
    flag(Security, "trusted-ca-file", Text, "", Honoured, "Trusted CAs for client certificates, PEM. As in etcd, this flag makes client certificates mandatory."),
    flag(Security, "client-cert-auth", Bool, "false", Honoured, "Clients must present a certificate signed by --trusted-ca-file. If auth is enabled, its common name is the user name for requests without a token."),
    flag(Security, "client-crl-file", Text, "", Honoured, "Revocation list for client certificates, PEM or DER."),
    flag(Security, "client-cert-allowed-hostname", List, "", Honoured, "Accepts only client certificates for one of these host names or addresses."),
    flag(Security, "client-cert-allowed-cn", List, "", Honoured, "Accepts only client certificates with one of these common names. `allowed-cn` in etcd's config file."),
    flag(Security, "client-cert-file", Text, "", Accepted, "the server does not connect to itself"),
    flag(Security, "client-key-file", Text, "", Accepted, "the server does not connect to itself"),
    flag(Security, "auto-tls", Bool, "false", Honoured, "The server generates and renews a self-signed certificate for https listeners: `fixtures/client/cert.pem` in the data directory."),
    flag(Security, "peer-cert-file", Text, "", Honoured, "Certificate for peer connections."),
    flag(Security, "peer-key-file", Text, "", Honoured, "Private key of that certificate."),
    flag(Security, "peer-trusted-ca-file", Text, "", Honoured, "Trusted CA for peer certificates."),
    flag(Security, "peer-client-cert-auth", Bool, "false", Honoured, "Peers must present a certificate signed by --peer-trusted-ca-file."),
    flag(Security, "peer-client-cert-file", Text, "", Honoured, "Separate certificate for outgoing peer connections."),
    flag(Security, "peer-client-key-file", Text, "", Honoured, "Private key of that certificate."),
    flag(Security, "peer-crl-file", Text, "", Honoured, "Revocation list for peer certificates."),
    flag(Security, "peer-cert-allowed-cn", List, "", Honoured, "Accepts only peer certificates with one of these common names."),
    flag(Security, "peer-cert-allowed-hostname", List, "", Honoured, "Accepts only peer certificates for one of these host names."),
    flag(Security, "peer-skip-client-san-verification", Bool, "false", Accepted, "members do not check the addresses in certificates"),
    flag(Security, "peer-auto-tls", Bool, "false", Honoured, "Each member generates a self-signed certificate. This encrypts connections but does not authenticate peers; use CA-signed certificates on untrusted networks."),
    flag(Security, "self-signed-cert-validity", Count, "1", Honoured, "Validity of self-signed certificates, in years."),
    flag(Security, "cipher-suites", List, "", Honoured, "Allowed cipher suites for TLS 1.2, by their IANA names. Suites that rustls does not support (CBC, RSA key exchange) are skipped with a warning."),
    flag(Security, "tls-min-version", Choice(&["TLS1.2", "TLS1.3"]), "TLS1.2", Honoured, "Minimum TLS version."),
    flag(Security, "tls-max-version", Choice(&["", "TLS1.2", "TLS1.3"]), "", Honoured, "Maximum TLS version. Default: 1.3."),
    flag(Security, "host-whitelist", List, "", Honoured, "The only host names accepted in HTTP requests without TLS, or `*` for all; others get 421. Without it, loopback listeners and web pages may not use a public DNS name other than this machine's. Does not apply to gRPC."),
    flag(Security, "cors", List, "", Honoured, "Origins of web pages that may send requests, such as `https://a.example`, with the port if it is not the default, or `*` for all. Other pages get 403."),
    flag(Security, "auth-token", Text, "simple", Honoured, "`simple`, or signed tokens: `jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=5m`. Methods: HS, RS and PS with 256, 384 or 512; ES256, ES384, EdDSA. Empty: no tokens, users need certificates."),
    flag(Security, "auth-token-ttl", Count, "300", Honoured, "Seconds after which an unused simple token expires."),
    flag(Security, "bcrypt-cost", Count, "10", Honoured, "bcrypt cost for new passwords, 4 to 31. Each step doubles the time."),
    flag(Log, "logger", Choice(&["zap"]), "zap", Honoured, "Key names in JSON log lines. `zap` is the only value."),
    flag(Log, "log-level", Choice(&["debug", "info", "warn", "error", "dpanic", "panic", "fatal", ""]), "info", Honoured, "Minimum log level."),
    flag(Log, "log-format", Choice(&["json", "console"]), "", Honoured, "Log format. Default: console on a terminal, json elsewhere and under the name `etcd`. `json` also suppresses the startup banner."),
    flag(Log, "log-outputs", List, "default", Honoured, "`stderr`, `stdout` or files, to which the log is appended. `default` is stderr."),
    flag(Log, "enable-log-rotation", Bool, "false", Honoured, "Rotates the log file. --log-outputs must name one file."),
    flag(Log, "log-rotation-config-json", Text, r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#, Honoured, "`maxsize`: MiB at which the file is rotated. `maxage`, `maxbackups`: maximum age in days and maximum number of rotated files, 0: unlimited. `localtime`: use local time in their names. `compress`: gzip them."),
    flag(Monitor, "metrics", Choice(&["basic", "extensive"]), "basic", Honoured, "gRPC latency histograms in /metrics: `basic` for methods that were called, `extensive` for all."),
    flag(Monitor, "status-page", Bool, "true", Honoured, "Bramble only. Serves a status page at / on the client and metrics listeners, showing cluster health and problems. On client listeners, it requires the root role if auth is enabled."),
    flag(Monitor, "enable-pprof", Bool, "false", Accepted, "there is no Go runtime to profile; use perf"),
    flag(Monitor, "enable-distributed-tracing", Bool, "false", Accepted, NO_TRACING),
    flag(Monitor, "distributed-tracing-address", Text, "localhost:4317", Accepted, NO_TRACING),
    flag(Monitor, "distributed-tracing-service-name", Text, "etcd", Accepted, NO_TRACING),
    flag(Monitor, "distributed-tracing-instance-id", Text, "", Accepted, NO_TRACING),
    flag(Monitor, "distributed-tracing-sampling-rate", Count, "0", Accepted, NO_TRACING),
    flag(Member, "enable-grpc-gateway", Bool, "true", Honoured, "Also serves etcd's API as JSON under /v3."),
    flag(Other, "config-file", Text, "", Honoured, "YAML or JSON. Environment variables and flags override its keys; in etcd, they would be ignored."),
    flag(Other, "feature-gates", List, "", Honoured, "`Name=true,Other=false`. LeaseCheckpoint: every 5m, the leader checkpoints the remaining TTL of long leases, so that a restart does not reset it. LeaseCheckpointPersist is implied. Other etcd gates have no effect; unknown ones cause a warning."),
    flag(Legacy, "experimental-initial-corrupt-check", Bool, "false", Accepted, "the whole Raft log is verified at every start"),
    flag(Legacy, "experimental-compact-hash-check-enabled", Bool, "false", Accepted, "see --corrupt-check-time"),
    flag(Legacy, "experimental-enable-lease-checkpoint", Bool, "false", Honoured, "The same as --feature-gates=LeaseCheckpoint=true."),
    flag(Legacy, "experimental-enable-lease-checkpoint-persist", Bool, "false", Honoured, "The same as --feature-gates=LeaseCheckpointPersist=true."),
    flag(Legacy, "experimental-txn-mode-write-with-shared-buffer", Bool, "true", Accepted, ONE_DISK_FORMAT),
    flag(Legacy, "experimental-stop-grpc-service-on-defrag", Bool, "false", Accepted, "defragmentation does not block requests"),
    flag(Legacy, "experimental-enable-v2v3", Text, "", Refused, NO_V2),
    flag(Legacy, "enable-v2", Bool, "false", Accepted, NO_V2),
    flag(Legacy, "v2-deprecation", Text, "", Accepted, NO_V2),
    flag(Legacy, "discovery", Text, "", Refused, NO_DISCOVERY),
    flag(Legacy, "discovery-proxy", Text, "", Accepted, NO_DISCOVERY),
    flag(Legacy, "discovery-fallback", Text, "exit", Accepted, NO_DISCOVERY),
    flag(Legacy, "proxy", Choice(&["off", "readonly", "on"]), "off", Refused, "etcd's v2 proxy has been removed; connect clients directly to the member"),
    flag(Legacy, "proxy-failure-wait", Count, "5000", Accepted, NO_V2),
    flag(Legacy, "proxy-refresh-interval", Count, "30000", Accepted, NO_V2),
    flag(Legacy, "proxy-dial-timeout", Count, "1000", Accepted, NO_V2),
    flag(Legacy, "proxy-write-timeout", Count, "5000", Accepted, NO_V2),
    flag(Legacy, "proxy-read-timeout", Count, "0", Accepted, NO_V2),
    flag(Legacy, "debug", Bool, "false", Honoured, "The same as --log-level=debug."),
    flag(Legacy, "log-package-levels", List, "", Accepted, "--log-level applies to the whole program"),
    flag(Legacy, "discovery-config", List, "", Refused, NO_DISCOVERY),
    flag(Legacy, "cluster-active-size", Ignored, "", Accepted, "ignored since etcd 2"),
    flag(Legacy, "cluster-remove-delay", Ignored, "", Accepted, "ignored since etcd 2"),
    flag(Legacy, "cluster-sync-interval", Ignored, "", Accepted, "ignored since etcd 2"),
    flag(Legacy, "config", Ignored, "", Accepted, "ignored since etcd 2; use --config-file"),
    flag(Legacy, "force", Ignored, "", Accepted, "ignored since etcd 2"),
    flag(Legacy, "max-result-buffer", Ignored, "", Accepted, "ignored since etcd 2"),
    flag(Legacy, "max-retry-attempts", Ignored, "", Accepted, "ignored since etcd 2"),
    flag(Legacy, "peer-heartbeat-interval", Ignored, "", Accepted, "ignored since etcd 2"),
    flag(Legacy, "peer-election-timeout", Ignored, "", Accepted, "ignored since etcd 2"),
    flag(Legacy, "retry-interval", Ignored, "", Accepted, "ignored since etcd 2"),
    flag(Legacy, "snapshot", Ignored, "", Accepted, "ignored since etcd 2"),
    flag(Legacy, "v", Ignored, "", Accepted, "a log level until etcd 2; `-v` alone prints the version"),
    flag(Legacy, "vv", Ignored, "", Accepted, "ignored since etcd 2"),
];

/// Former names of flags that etcd has since renamed.
pub const ALIASES: &[(&str, &str)] = &[
    ("ca-file", "trusted-ca-file"),
    ("peer-ca-file", "peer-trusted-ca-file"),
    ("log-output", "log-outputs"),
    ("experimental-corrupt-check-time", "corrupt-check-time"),
    ("experimental-compact-hash-check-time", "compact-hash-check-time"),
    ("experimental-compaction-batch-limit", "compaction-batch-limit"),
    ("experimental-compaction-sleep-interval", "compaction-sleep-interval"),
    ("experimental-peer-skip-client-san-verification", "peer-skip-client-san-verification"),
    ("experimental-watch-progress-notify-interval", "watch-progress-notify-interval"),
    ("experimental-downgrade-check-time", "downgrade-check-time"),
    ("experimental-memory-mlock", "memory-mlock"),
    ("experimental-warning-apply-duration", "warning-apply-duration"),
    ("experimental-warning-unary-request-duration", "warning-unary-request-duration"),
    ("experimental-bootstrap-defrag-threshold-megabytes", "bootstrap-defrag-threshold-megabytes"),
    ("experimental-max-learners", "max-learners"),
    ("experimental-snapshot-catchup-entries", "snapshot-catchup-entries"),
    ("experimental-enable-distributed-tracing", "enable-distributed-tracing"),
    ("experimental-distributed-tracing-address", "distributed-tracing-address"),
    ("experimental-distributed-tracing-service-name", "distributed-tracing-service-name"),
    ("experimental-distributed-tracing-instance-id", "distributed-tracing-instance-id"),
    ("experimental-distributed-tracing-sampling-rate", "distributed-tracing-sampling-rate"),
];

/// Looks up a flag by its current or former name.
pub fn find(name: &str) -> Option<&'static Flag> {
    let name = ALIASES.iter().find(|(old, _)| *old == name).map_or(name, |(_, new)| new);
    FLAGS.iter().find(|flag| flag.name == name)
}

/// The flag's environment variable.
pub fn env_name(name: &str) -> String {
    format!("ETCD_{}", name.replace('-', "_").to_ascii_uppercase())
}

/// Looks up a flag by its environment variable.
pub fn find_env(variable: &str) -> Option<&'static Flag> {
    let name = variable.strip_prefix("ETCD_")?;
    let spelled_so =
        name.bytes().all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit() || byte == b'_');
    if spelled_so { find(&name.replace('_', "-").to_ascii_lowercase()) } else { None }
}

/// Returns the known name that is closest to a misspelt name, if any is close enough.
pub fn nearest<'a>(wrong: &str, names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let far = 2.max(wrong.len() / 4);
    names
        .map(|name| (strsim::levenshtein(wrong, name), name))
        .filter(|(d, _)| *d <= far)
        .min()
        .map(|(_, name)| name)
}
