//! What has happened to a member, as it reports that. The rules for JSON are those of `facts`.
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::text::size;

use crate::setting_facts::SettingsFacts;

/// What has happened to a member.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Observations {
    /// Damage that was found in its store and has not been repaired.
    pub damage: Option<String>,
    /// The peer URLs of former peers that serve another cluster.
    pub rivals: Vec<String>,
    /// The peer URLs of former peers that run with other CAs, and may serve another cluster.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unverifiable_peers: Vec<String>,
    /// The addresses from which members of a cluster with other CAs keep calling it, if it is alone.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub foreign_callers: Vec<String>,
    /// The incarnation of its store. Cluster IDs are derived from flags, and do not tell stores apart.
    pub incarnation: Option<u64>,
    /// The present and former peers that wait instead of starting.
    pub waiting: Vec<WaitingPeer>,
    /// Whether authentication is disabled although its settings have a root password.
    pub lacks_authentication: bool,
    /// The variables and volumes of its container that it does not use as intended.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub container_problems: Vec<ContainerProblem>,
    /// The command that stops the witness of a replaced store from voting. It is set while this member cannot reach that
    /// witness to do so itself.
    pub unfenced_witness: Option<String>,
    /// Whether it runs without the data directory that the membership records, and therefore cannot vote.
    pub has_lost_data: bool,
    /// Set if its store was created empty although there were backups: their dates and restore commands.
    pub unrestored_backups: Option<String>,
    /// Set if its store was restored as a copy: describes the backup.
    pub copy_of: Option<String>,
    /// Whether a restore has left it without backup settings, and the operator has not declined backups.
    pub needs_backups: bool,
    /// `None` for a member of version 0.2.0 or earlier.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settings: Option<SettingsFacts>,
    /// Why its pings to the owner's monitor keep failing.
    pub ping_error: Option<String>,
    /// Whether it runs in the container image, where variables schedule the backups.
    pub is_in_image: bool,
    /// Whether that container is in a pod.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_in_pod: bool,
    /// Set if its store was found older than its own backup, until the operator restores that or accepts the loss.
    pub rollback: Option<Rollback>,
    /// Whether it has stopped replicating because its disk is full.
    pub is_withdrawn: bool,
    /// The disk space that it keeps free.
    pub disk_reserve: DiskReserve,
    /// The free space that it needs for the snapshot that it has declined.
    pub snapshot_needs_bytes: Option<u64>,
    /// The sizes of the replaced stores in its data directory, by name, if space is short.
    pub replaced_stores: BTreeMap<String, u64>,
    /// For how long it has led a store with Kubernetes' data without a sign of an API server.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kubernetes_idle_s: Option<u64>,
    /// `None` if the file system has no limit.
    pub free_inodes: Option<u64>,
    /// The newest backup and the schedule of each [destination](crate::BackupTarget), by its `place`.
    pub backups: BTreeMap<String, BackupDetails>,
    /// The rotation of the CAs that was begun and not finished.
    pub rotation: Option<RotationFacts>,
    /// The failures of its clients that have lasted, and have not ended.
    pub client_failures: Vec<ClientFailure>,
    /// Why its attempts to connect to peers fail, by member ID.
    pub link_causes: BTreeMap<u64, LinkCause>,
    /// Why the witness could not vote in time, although it answers.
    pub witness_obstacle: Option<WitnessObstacle>,
    /// Its starts after a crash or power loss in the last ten minutes.
    pub unclean_starts: usize,
    /// The changes of its address in the last ten minutes.
    pub address_changes: usize,
    /// The undervoltage events of the last hour; `None` without a sensor.
    pub undervoltages: Option<usize>,
    /// For each name that the cluster has issued a certificate to, the last expiry in Unix time.
    pub issued_until_s: BTreeMap<String, u64>,
    /// For how long its writes have made no progress; 0 if nothing is in their way.
    pub write_wait_ms: u64,
    /// Set if that is longer than its request timeout.
    pub write_stall: Option<WriteStall>,
    /// Seconds since its own storage last caused such a stall.
    pub storage_stalled_ago_s: Option<u64>,
    /// The latest period in which writes through it were more than could be committed.
    pub saturation: Option<Saturation>,
    /// The bytes that its log has lately written, divided by the time of their flushes.
    pub log_bytes_per_s: Option<u64>,
    /// The quickest of those flushes, rounded up to a bound of their histogram.
    pub quickest_flush_s: Option<f64>,
    /// Whether its engine will soon stall writes, because flushes or compactions are behind.
    pub is_engine_behind: bool,
    /// Whether it sends clients to the other members, because it applies entries too long after the leader.
    pub is_left_behind: bool,
    /// Set while it copies the cluster's data from the leader.
    pub copy: Option<DataCopy>,
    /// The members that cannot keep up with it as their leader, by ID.
    pub outrun: BTreeMap<u64, WastedSnapshots>,
    /// What has lately delayed it; `None` from etcd.
    pub delays: Option<Delays>,
}

/// The snapshots that were sent to a member in vain, because it needed another one before it had caught up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WastedSnapshots {
    /// Their number.
    pub count: u32,
    /// The longest time until the next one; `None` unless it is delayed.
    pub next_in_s: Option<u64>,
}

/// The newest backup at a destination, and its schedule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupDetails {
    /// The age of the newest backup that the member remembers, also from before its start or from another member.
    pub known_age_s: Option<u64>,
    /// The size of its file, or of its data before compression.
    pub bytes: u64,
    /// Whether it is encrypted.
    pub is_encrypted: bool,
    /// Whether it has the cluster's CAs.
    pub has_authorities: bool,
    /// The longest time between two backups.
    pub period_s: Option<u64>,
    /// Seconds since the member has started.
    pub scheduled_for_s: u64,
    /// Whether the last check only compared checksums, because the member has no decryption key.
    pub is_check_partial: bool,
    /// Whether the last backup has failed because the destination refused the login.
    pub is_login_refused: bool,
    /// Whether the destination is in RAM, so that a reboot loses the backups.
    pub is_in_memory: bool,
    /// The URL with the options that a restore needs.
    pub url: Option<String>,
    /// A short hash of each passphrase and key that opens the member's backups; `None` if they are unknown.
    pub key_tags: Option<BTreeSet<u16>>,
    /// `None` without `--backup-changes-every`.
    pub changes: Option<ChangeFacts>,
}

/// A rotation of the CAs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RotationFacts {
    /// Seconds since it began.
    pub open_for_s: u64,
    /// Whether a card that has the new CAs has left the cluster.
    pub is_exposed: bool,
    /// Whether the old CAs are withdrawn.
    pub is_finished: bool,
    /// Describes the connections to this member that finishing the rotation would close.
    pub old_connections: Vec<String>,
}

/// A machine that does not start until the operator acts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WaitingPeer {
    /// Its peer URLs, separated by commas.
    pub urls: String,
    /// Its reason in the first sentence, followed by the ways out.
    pub reason: String,
}

impl WaitingPeer {
    /// Describes the machine at these URLs.
    pub fn new(urls: &str, reason: &str) -> WaitingPeer {
        WaitingPeer { urls: urls.to_owned(), reason: reason.to_owned() }
    }
}

/// The disk space that a member keeps free.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskReserve {
    /// With less, it refuses puts.
    pub bytes: u64,
    /// With this much, it accepts them again.
    pub resume_bytes: u64,
}

impl Default for DiskReserve {
    /// That of a member with few keys on a large disk.
    fn default() -> DiskReserve {
        DiskReserve { bytes: 64 << 20, resume_bytes: 80 << 20 }
    }
}

/// A series of failures of one kind.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientFailure {
    /// What the clients got.
    pub kind: FailureKind,
    /// The number of requests or connections.
    pub count: u64,
    /// Seconds since the first.
    pub for_s: u64,
    /// Describes a recent one.
    pub example: String,
}

/// How a client's request or connection failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FailureKind {
    /// Either side refused the TLS handshake.
    Handshake,
    /// The login failed, or the user lacks the permission.
    Denied,
    /// The token is not valid, and nobody has logged in since.
    InvalidToken,
    /// The client gave up waiting.
    Timeout,
    /// The member returned an error that is not the client's fault.
    #[default]
    Error,
    /// The TLS handshake failed before a certificate was judged, as with a load balancer's check.
    AnonymousHandshake,
    /// A limit refused a call, or closed the connection.
    OverLimit,
    /// The member has no room for another connection, stream or watcher.
    TurnedAway,
    /// The request is malformed, unsupported or not allowed.
    #[serde(other)]
    Refused,
}

/// Why a member cannot connect to a peer, most specific first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LinkCause {
    /// The peer's certificate is from a CA that has replaced this member's.
    MissedRotation,
    /// The peer's certificate is from another CA.
    UnknownAuthority,
    /// One side refused the other's certificate for another reason.
    Certificate,
    /// The network, or the peer is down.
    #[serde(other)]
    Other,
}

/// What keeps a running witness from voting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WitnessObstacle {
    /// Its last write took longer than an election waits.
    SlowDisk,
    /// Its disk is full or read-only.
    #[serde(other)]
    CannotWrite,
}

/// A store that is older than its own backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rollback {
    /// The store's revision when this was found.
    pub own_revision: i64,
    /// The backup's revision.
    pub backup_revision: i64,
    /// The command that restores the backup.
    pub restore: String,
    /// The command that accepts the rollback.
    pub accept: String,
}

impl Rollback {
    /// Returns the operator's two choices.
    pub fn advice(&self) -> String {
        format!(
            "To get those writes back, stop all members and run `{}`; the writes since the rollback are then lost. To \
             accept the rollback, run `{}`. Until then, no old backup is removed.",
            self.restore, self.accept
        )
    }
}

/// Completes a sentence whose subject is the store.
impl fmt::Display for Rollback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "is older than its own backup: it was at revision {}, and the backup has revision {}",
            self.own_revision, self.backup_revision
        )
    }
}

/// What a member with `--backup-changes-every` knows about its changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ChangeFacts {
    /// The setting.
    pub every_s: u64,
    /// The age of the oldest change that is not stored; `None` unless the member leads.
    pub unsaved_s: Option<u64>,
    /// Whether the member has no backup to add changes to. It then does not know what was stored before `unsaved_s`.
    pub is_starting: bool,
    /// Why the last upload failed, or that the current one hangs.
    pub error: Option<String>,
    /// Whether the last upload has failed because the destination refused the login.
    pub is_login_refused: bool,
    /// Describes the last changes within a day that were never shipped.
    pub gap: Option<String>,
}

/// The progress of a snapshot from the leader. It is displayed as the end of a sentence that begins with "it is".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DataCopy {
    /// What the member is doing.
    pub stage: CopyStage,
    /// The bytes that have arrived.
    pub received_bytes: u64,
    /// The leader's estimate of the size; 0 if it gave none.
    pub expected_bytes: u64,
}

/// A stage of a [`DataCopy`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CopyStage {
    /// The member has no data, and the leader has contacted it.
    Waiting,
    /// The member verifies the snapshot, and builds its store from it.
    Installing,
    /// The snapshot arrives.
    #[default]
    #[serde(other)]
    Receiving,
}

impl DataCopy {
    /// Describes a copy.
    pub fn new(stage: CopyStage, received_bytes: u64, expected_bytes: u64) -> DataCopy {
        DataCopy { stage, received_bytes, expected_bytes }
    }
}

impl fmt::Display for DataCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let received = size(self.received_bytes);
        match self.stage {
            CopyStage::Waiting => write!(f, "waiting for the leader to send the data"),
            CopyStage::Receiving if self.received_bytes < self.expected_bytes => {
                write!(
                    f,
                    "copying the data from the leader ({received} of about {})",
                    size(self.expected_bytes)
                )
            }
            CopyStage::Receiving => write!(f, "copying the data from the leader ({received} so far)"),
            CopyStage::Installing => write!(f, "installing its copy of the data ({received})"),
        }
    }
}

/// What has delayed a member in the last few seconds. The figures are means, so they count losses and pauses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Delays {
    /// The round trip to each member that has answered, by ID. An unanswered request counts with its timeout.
    pub round_trips_ms: BTreeMap<u64, u64>,
    /// The share of its packets to each of those members that were lost, as TCP has counted them.
    pub loss_percent: BTreeMap<u64, u64>,
    /// The round trip to the witness, if that answers.
    pub witness_round_trip_ms: Option<u64>,
    /// How long its process has waited for a CPU.
    pub pause_ms: u64,
    /// Whether it is the leader, and replicates so much that this may be what slows its links.
    pub is_busy: bool,
    /// Seconds since it gave up the leadership as too slow, unless it was still slow as a follower.
    pub unexplained_transfer_ago_s: Option<u64>,
}

/// A period in which writes through a member waited for their turn, while others were committed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Saturation {
    /// Its length in seconds.
    pub for_s: u64,
    /// Seconds since its end; `None` while it lasts.
    pub ended_ago_s: Option<u64>,
    /// The rate at which these writes were committed.
    pub bytes_per_s: u64,
    /// The key prefix that has lately received the most bytes; empty for keys without a slash.
    pub prefix: Option<String>,
}

/// A variable or a volume of a container that does not work as it does with another image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerProblem {
    /// What is wrong, as a clause without a full stop. It contains no secret.
    pub cause: String,
    /// What to change, without the last full stop.
    pub advice: String,
}

impl ContainerProblem {
    /// Describes a problem.
    pub fn new(cause: impl Into<String>, advice: impl Into<String>) -> ContainerProblem {
        ContainerProblem { cause: cause.into(), advice: advice.into() }
    }
}

impl fmt::Display for ContainerProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}. {}", self.cause, self.advice)
    }
}

/// A member's writes have made no progress for longer than the request timeout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WriteStall {
    /// What they wait for.
    pub cause: StallCause,
    /// Seconds without progress.
    pub for_s: u64,
    /// Whether the member is the leader, and the writes of the other members wait too.
    pub stops_cluster: bool,
}

/// What a member's writes wait for. Causes come before their consequences.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StallCause {
    /// A write to its log does not finish.
    Disk,
    /// Committed entries are not applied.
    Apply,
    /// Its log is full.
    LogFull,
    /// It is the leader, and no majority acknowledges its entries.
    Quorum,
    /// It is a follower, and gets no committed entries.
    Leader,
    /// A cause that this version does not know.
    #[default]
    #[serde(other)]
    Other,
}

impl StallCause {
    /// Returns whether the cause is in the member's own storage.
    pub fn is_storage(self) -> bool {
        matches!(self, StallCause::Disk | StallCause::Apply | StallCause::LogFull)
    }

    /// Describes the cause, as the end of a sentence about the member.
    pub fn reason(self) -> &'static str {
        match self {
            StallCause::Disk => "a write to its disk hangs",
            StallCause::Apply => "applying committed entries to its store hangs",
            StallCause::LogFull => "its log is full, and cannot be purged",
            StallCause::Quorum => "no majority of the voters acknowledges its entries",
            StallCause::Leader => "it gets no committed entries from the leader",
            StallCause::Other => "its writes make no progress",
        }
    }
}
