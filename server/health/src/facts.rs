//! The input of the health model: raw measurements that have not been evaluated.
//!
//! Members of different versions and `bramblectl` exchange these types as JSON. Fields may be added but never renamed.
//! A field that the sender omits gets its default value, which must not produce a finding.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::observations::{DiskReserve, Observations};

/// What is known about a cluster at one moment.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Facts {
    /// The id of the cluster.
    pub cluster: u64,
    /// The member that queried its peers over the peer connections. `None` if a client queried each member at its
    /// client URL, as it must with etcd. When a client collects the facts, a missing response does not prove that a
    /// member is down.
    pub observer: Option<u64>,
    /// All members, sorted by name.
    pub members: Vec<MemberFacts>,
    /// The raised alarms.
    pub alarms: Vec<AlarmFacts>,
    /// How long the observer has seen each problem, in seconds, keyed by [`Finding::key`](crate::Finding::key).
    pub ongoing_s: BTreeMap<String, u64>,
    /// What has happened to each member, by id.
    pub observations: BTreeMap<u64, Observations>,
}

impl Facts {
    /// Returns the member with this id.
    pub fn member(&self, id: u64) -> Option<&MemberFacts> {
        self.members.iter().find(|member| member.id == id)
    }

    /// Returns the name of a member, or the id if it is not a member.
    pub fn name(&self, id: u64) -> String {
        self.member(id).map_or_else(|| format!("{id:x}"), |member| member.name.clone())
    }

    /// Returns the voting members.
    pub fn voters(&self) -> impl Iterator<Item = &MemberFacts> {
        self.members.iter().filter(|member| member.seat == Seat::Voter)
    }

    pub(crate) fn disk_reserve(&self, member: u64) -> DiskReserve {
        self.observations.get(&member).map(|seen| seen.disk_reserve).unwrap_or_default()
    }

    /// Returns whether two reports are about one store, as far as their versions tell.
    pub fn is_same_store(&self, other: &Facts) -> bool {
        let incarnation = |report: &Facts| report.observations.get(&report.observer?)?.incarnation;
        let incarnations = incarnation(self).zip(incarnation(other));
        self.cluster == other.cluster && incarnations.is_none_or(|(own, theirs)| own == theirs)
    }
}

/// What is known about one member.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberFacts {
    /// Its id.
    pub id: u64,
    /// The member's name, unique within the cluster.
    pub name: String,
    /// The member's role in the cluster configuration.
    pub seat: Seat,
    /// Whether the member has ever started.
    pub has_started: bool,
    /// The member's peer URLs, as recorded in the membership.
    pub peer_urls: Vec<String>,
    /// The member's client URLs.
    pub client_urls: Vec<String>,
    /// The member's own health report.
    pub report: Option<MemberReport>,
    /// Why the observer received no report.
    pub error: Option<String>,
    /// A lower bound, in seconds, on how far the member's clock is ahead of the observer's, allowing for the round
    /// trip.
    pub clock_offset_s: Option<i64>,
}

/// A member's role in the cluster configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Seat {
    /// It votes.
    #[default]
    Voter,
    /// A member that becomes a voter once it has caught up.
    Joining,
    /// A non-voting member.
    #[serde(other)]
    Learner,
}

/// A raised alarm.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AlarmFacts {
    /// The member for which the alarm is raised.
    pub member: u64,
    /// CORRUPT; otherwise NOSPACE.
    pub is_corrupt: bool,
    /// Whether the member raised the alarm itself and will clear it once space is available.
    pub clears_itself: bool,
}

/// A member's own health report. etcd and earlier versions of Bramble fill in only some of the fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberReport {
    /// The member's version; empty if not reported.
    pub version: String,
    /// The member's view of the current leader.
    pub election: Option<ElectionFacts>,
    /// The index of the last applied entry.
    pub applied: u64,
    /// The member's connections to its peers.
    pub links: Vec<Link>,
    /// The machine's current IP addresses. Set only if the machine no longer has the advertised address and the member
    /// cannot advertise a different one.
    pub stranded_at: Option<String>,
    /// The error from a linearizable read that just failed although the member has a leader.
    pub read_error: Option<String>,
    /// The member's wall clock, in Unix time.
    pub clock_s: Option<u64>,
    /// The member's election timeout; 0 if not reported.
    pub election_timeout_s: f64,
    /// The longest delay in firing a timer during the last one to two minutes.
    pub timer_delay_s: f64,
    /// How long the current write to the Raft log has been in progress.
    pub log_wait_s: f64,
    /// The state of the member's device, machine, certificates and backups.
    pub resources: Resources,
    /// Set if the cluster has a witness.
    pub witness: Option<WitnessFacts>,
    /// Set only on the way to the observer, which moves them to [`Facts::observations`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observations: Option<Observations>,
}

impl MemberReport {
    /// Returns the report as members exchange it.
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Reads the report of a member of any version. Returns `None` if `json` is not a report.
    pub fn from_json(json: &[u8]) -> Option<MemberReport> {
        serde_json::from_slice(json).ok()
    }
}

/// What a member knows about the witness.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct WitnessFacts {
    /// `HOST:PORT`.
    pub address: String,
    /// Whether the witness is a voter, which it is while exactly two members are.
    pub is_voter: bool,
    /// Whether the member has read the witness's record since it started.
    pub has_answered: bool,
    /// Set while the member's requests to the witness fail.
    pub failure: Option<LinkFailure>,
    /// Whether they fail because the witness has lost its record, or its record is stale.
    pub is_lost: bool,
    /// The member that may commit writes alone, because the witness has promised to vote for no other.
    pub holder: Option<u64>,
    /// For how many seconds it has held it.
    pub held_s: Option<u64>,
    /// Whether the member is the leader, and commits writes without the other member.
    pub is_alone: bool,
    /// Whether the witness would refuse to elect the member, because it may lack committed writes.
    pub is_refused: bool,
}

/// What a member knows about the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ElectionFacts {
    /// The newest term.
    pub term: u64,
    /// The current leader, if known.
    pub leader: Option<u64>,
    /// How long the member has been without a leader, in seconds.
    pub leaderless_s: Option<u64>,
    /// The number of leader changes seen in the last hour.
    pub leaders_last_hour: usize,
}

/// A member's connection to a peer.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Link {
    /// The other member.
    pub to: u64,
    /// The minimum of the most recent round-trip times.
    pub round_trip_s: Option<f64>,
    /// Set while the peer is not responding.
    pub failure: Option<LinkFailure>,
    /// Seconds since the peer was last known to be running, from direct contact in either direction or from another
    /// member's report.
    pub heard_s: Option<f64>,
    /// Whether the peer reports that it can connect back to this member.
    pub connects_back: Option<bool>,
    /// The URLs at which the peer responds, if they differ from the URLs in the membership.
    pub answers_at: Vec<String>,
    /// The peer's [`MemberReport::stranded_at`], from its last hello message.
    pub stranded_at: Option<String>,
    /// Why the peer rejected the last vote request.
    pub vote_refusal: Option<String>,
}

/// Why one member cannot connect to another.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LinkFailure {
    /// The last error.
    pub reason: String,
    /// Seconds since the first unanswered request.
    pub for_s: f64,
}

/// The measurements that a member obtains by reading files.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Resources {
    /// Its storage device.
    pub device: DeviceFacts,
    /// The data size and the storage quota; a limit of 0 means no quota.
    pub data: Usage,
    /// The free space on the member's file system.
    pub free_bytes: Option<u64>,
    /// The resident memory and the memory limit.
    pub memory: Usage,
    /// The number of open file descriptors and the descriptor limit.
    pub descriptors: Usage,
    /// The causes of recent CPU throttling.
    pub throttled: Vec<String>,
    /// The highest temperature reading on the machine.
    pub celsius: Option<f64>,
    /// The certificates that the operator has to renew.
    pub certificates: Vec<CertificateFacts>,
    /// The status of scheduled backups; `None` if not reported.
    pub backups: Option<BackupFacts>,
}

/// The usage of a resource, and its limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Usage {
    /// The amount.
    pub used: u64,
    /// The limit; 0 if there is none or it is unknown.
    pub limit: u64,
}

impl Usage {
    pub(crate) fn share(self) -> Option<f64> {
        (self.limit > 0).then(|| self.used as f64 / self.limit as f64)
    }
}

/// A storage device.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeviceFacts {
    /// The kernel's name for the device.
    pub name: Option<String>,
    /// The device profile, as a `--media` value; empty if nothing is known about the device.
    pub media: String,
    /// The number of log flushes in the last ten minutes.
    pub flushes: u64,
    /// Their p99 latency.
    pub flush_p99_s: f64,
    /// The mean latency of the last few flushes, if there were several in the last 20 s.
    pub flush_recent_s: Option<f64>,
    /// The mount and partition settings that were checked.
    pub settings: Vec<DeviceSetting>,
    /// The bytes written to the device today.
    pub written: Option<WrittenToday>,
    /// Remaining device life in days, at the write rate of the last 30 days. Available once the member has run for a
    /// week.
    pub life_left_days: Option<u64>,
    /// The eMMC's own wear estimate, in tenths of its lifetime, rounded up; 11 means end of life.
    pub emmc_tenths: Option<u8>,
}

/// A setting of a mount or a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeviceSetting {
    /// `barriers`, `journal` or `alignment`.
    pub name: String,
    /// The problem with the setting, followed by a semicolon and the remedy.
    pub problem: Option<String>,
}

/// The bytes written to a device today while the member was running.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WrittenToday {
    /// By the member.
    pub own_bytes: u64,
    /// By other programs.
    pub other_bytes: u64,
    /// How long the member has been running today.
    pub running_s: u64,
}

/// A certificate file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CertificateFacts {
    /// Its path.
    pub file: String,
    /// The start of the validity period, in Unix time.
    pub not_before_s: u64,
    /// The end of the validity period.
    pub not_after_s: u64,
}

/// A member's scheduled backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupFacts {
    /// Those in `--backup-dir`.
    pub folder: Option<BackupTarget>,
    /// Those at `--backup-to`.
    pub url: Option<BackupTarget>,
    /// Whether the backup directory is on the device that holds the data.
    pub is_beside_data: bool,
}

/// A backup destination.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupTarget {
    /// The backup destination: a directory or a URL.
    pub place: String,
    /// Seconds since the newest backup at this destination was last up to date.
    pub age_s: Option<u64>,
    /// The longest time between two scheduled backups.
    pub period_s: u64,
    /// Seconds until the next scheduled backup.
    pub next_in_s: Option<u64>,
    /// Why the last attempt failed.
    pub error: Option<String>,
    /// Other problems with this destination.
    pub warnings: Vec<String>,
    /// Seconds since the newest backup was checked.
    pub checked_s: Option<u64>,
    /// Why the last backup check failed.
    pub check_error: Option<String>,
}
