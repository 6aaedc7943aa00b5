//! What a member asks of `bramblectl backup worker`, and the replies.
//!
//! The request is one line of JSON on standard input, so that no secret is in the process list. An image or a file of changes
//! follows it. The reply is one line of JSON on standard output: a [`WorkerReply`].

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::backups::abandoned::AbandonedStore;
use crate::settings::Variables;

/// The variable with the URL that is requested after each successful run.
pub const PING: &str = "BRAMBLE_BACKUP_PING";
/// A file beside the results of the scheduled checks. It asks the member to repeat them, because a check by hand has
/// had another outcome.
pub const CHECK_AGAIN: &str = "backup-check/again";

/// A job, and all settings that it may use.
#[derive(Serialize, Deserialize)]
pub struct WorkerRequest {
    /// The storage's login, the passphrase, and the member's portable flags.
    pub variables: Variables,
    /// The files for `sftp://`, by their paths in the service's home directory. The worker adds those that are missing.
    #[serde(default)]
    pub ssh_files: BTreeMap<String, String>,
    /// What to do.
    pub job: Job,
}

impl WorkerRequest {
    /// Returns the request as a line of JSON.
    pub fn line(&self) -> String {
        serde_json::to_string(self).expect("it has only text and numbers") + "\n"
    }
}

/// What a worker does.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "the names of the fields suffice")]
pub enum Job {
    /// Saves the image that follows. The reply is a [`SaveReply`], or `null` if the job has yielded to another save.
    Save(Box<SaveRequest>),
    /// Stores the file of changes that follows. The reply is a [`ShipReply`].
    Ship { url: String, file: ShipRequest },
    /// Finds the backups of a store above a revision. The reply is a [`NewerReply`].
    FindNewer {
        url: String,
        store: SavedStore,
        revision: i64,
        history: Option<String>,
        encrypt_to: Vec<String>,
    },
    /// Describes the newest backup of each lineage, except those of a store.
    Survey { url: String, except: SavedStore },
    /// Restores the newest backup into a scratch directory. The reply is a [`CheckReply`].
    Check { place: PathBuf, scratch_dir: PathBuf },
    /// Restores a backup into a data directory that has no store.
    Restore { source: String, data_dir: PathBuf },
    /// Writes, reads and removes a file.
    Probe { url: String },
    /// Requests the URL in [`PING`].
    Ping,
}

/// The result of a job.
pub type WorkerReply<T> = Result<T, WorkerFailure>;

/// Why a job has failed.
#[derive(Clone, Debug, Serialize, Deserialize, thiserror::Error)]
#[error("{text}")]
pub struct WorkerFailure {
    /// What is wrong, and what to do.
    pub text: String,
    /// Set if it is the login that was refused.
    pub refused: Option<RefusedLogin>,
}

/// The credentials that a storage has not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RefusedLogin {
    /// The variables with its login are missing or wrong.
    Variables,
    /// An SSH server does not know the key.
    SshKey,
}

/// The store that backups are taken from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedStore {
    /// The cluster's ID.
    pub cluster: u64,
    /// The ID of the store's incarnation.
    pub incarnation: u64,
}

/// Why a member saves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SaveReason {
    /// A scheduled time has passed.
    Scheduled {
        /// A backup from this Unix time or later is enough.
        since_s: u64,
    },
    /// A chain of changes needs a backup of the present state.
    #[default]
    BeginChain,
    /// Only the attachments, such as the CAs or the settings, have changed. Any existing backup is enough, because a
    /// new one could displace a backup that the retention rules keep.
    AttachmentsChanged,
}

impl SaveReason {
    /// Returns the Unix time from which an existing backup is enough; `None` if none is.
    pub fn enough_since_s(self) -> Option<u64> {
        match self {
            SaveReason::Scheduled { since_s } => Some(since_s),
            SaveReason::BeginChain => None,
            SaveReason::AttachmentsChanged => Some(0),
        }
    }
}

/// A member's part in the uploads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SaverRole {
    /// The member leads, or stands in for a leader that does not save to this URL.
    #[default]
    InCharge,
    /// The member only adds what the member in charge has not saved.
    Follower {
        /// Whether it does nothing while another member uploads.
        may_yield: bool,
    },
}

/// A scheduled save.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SaveRequest {
    /// The destination.
    pub url: String,
    /// Public keys, their files, or `passphrase`.
    pub encrypt_to: Vec<String>,
    /// The retention rules. Without them, no backup is removed.
    pub keep: Option<String>,
    /// Whether the prune spares the backups from before the first save that had this field set.
    pub keeps_earlier: bool,
    /// The limit of the upload.
    pub bytes_per_s: Option<u64>,
    /// The store that the image is from.
    pub store: SavedStore,
    /// Why the image is saved.
    pub reason: SaveReason,
    /// The role of the member that saves the image.
    pub role: SaverRole,
    /// Whether the member will add changes to the backup, and so needs [`SaveReply::chain`].
    pub begins_chain: bool,
    /// The member's timelines.
    pub history: Option<String>,
    /// The encoded list of members.
    pub roster: String,
    /// The member's data directory, with the cluster's settings and k3s's files.
    pub data_dir: PathBuf,
    /// Whether that directory has the cluster's CAs.
    pub has_authorities: bool,
    /// The incarnation of the store that this one replaces.
    pub continuation_of: Option<u64>,
    /// The store that this member has left.
    pub abandoned: Option<AbandonedStore>,
    /// A peer URL of this member, if the ping among its settings is its own.
    pub ping_of: Option<String>,
}

/// The keys of `snapshot save URL -o json` that the callers read.
#[derive(Serialize, Deserialize)]
pub struct SaveReply {
    /// This cluster's directory under the URL.
    pub cluster: String,
    /// The name of the backup's history within that directory.
    pub history: String,
    /// When the backup was made, in UTC.
    pub made_at: String,
    /// The same, as Unix time.
    pub made_at_s: u64,
    /// The backup's newest revision.
    pub revision: i64,
    /// The size of the upload.
    pub bytes_sent: u64,
    /// The size of the data before compression.
    #[serde(default)]
    pub bytes: u64,
    /// Whether the backup is encrypted.
    #[serde(default)]
    pub encrypted: bool,
    /// Whether a backup of this state already existed.
    pub unchanged: bool,
    /// False if an existing backup was recent enough. It was then not compared with the current state, and nothing was
    /// pruned.
    pub current: bool,
    /// Whether the source had no quorum.
    #[serde(default)]
    pub may_be_stale: bool,
    /// Whether the backup before this one has another passphrase or key.
    #[serde(default)]
    pub follows_other_key: bool,
    /// Why old backups were not removed.
    pub prune_error: Option<String>,
    /// Problems that did not prevent the backup.
    pub warnings: Vec<String>,
    /// The shortest URL that restores this backup, quoted for a shell.
    #[serde(default, rename = "quoted_restore_url")]
    pub restore_url: String,
    /// The commands that restore etcd.
    pub etcd_restore: Option<String>,
    /// The backup with the highest revision in the cluster's directory, if that is not this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub newer: Option<NewerBackup>,
    /// The peer URLs of the members of other stores that have replaced the same one. The key keeps its name from 0.2.0.
    #[serde(default, rename = "successors", skip_serializing_if = "Vec::is_empty")]
    pub continuations: Vec<Vec<String>>,
    /// The ticket with which changes are added to this backup. It is a secret, and only `bramblectl` reads it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chain: Option<String>,
}

/// Where a file of changes belongs.
#[derive(Clone, Serialize, Deserialize)]
pub struct ShipRequest {
    /// See [`SaveReply::chain`].
    pub ticket: String,
    /// The place of the file in its chain, from 1. A repeated number must come with the same file.
    pub number: u64,
    /// The seconds since this leader's previous file in any chain, by a clock that does not jump.
    pub span_s: u64,
}

/// The result of [`Job::Ship`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ShipReply {
    /// The file is stored and verified.
    Stored,
    /// The chain cannot continue, because its backup or an earlier file is missing or damaged.
    BackupIsGone,
}

/// A backup that is ahead of a member.
#[derive(Serialize, Deserialize)]
#[allow(missing_docs, reason = "the fields are those of `SaveReply`")]
pub struct NewerBackup {
    pub revision: i64,
    pub made_at_s: u64,
    pub history: String,
}

/// A store's backups above a revision.
#[derive(Default, Serialize, Deserialize)]
pub struct NewerReply {
    /// The store's directory under the URL.
    pub cluster: String,
    /// The backup that reaches furthest in each timeline, highest revision first.
    pub backups: Vec<NewerBackup>,
    /// Whether the first of these backups can be believed. An encrypted backup must have the store's signature for
    /// that.
    pub is_trusted: bool,
}

/// A check that has passed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CheckReply {
    /// False if there was no key for the backup, so that only its checksums were compared.
    pub restored: bool,
    /// The backup's newest revision.
    pub revision: i64,
    /// The number of its keys.
    pub keys: u64,
    /// Its size.
    pub bytes: u64,
    /// Problems that did not fail the check.
    #[serde(default, skip_serializing)]
    pub warnings: Vec<String>,
}

/// The content of [`BACKUP_CHECKS`](crate::layout::BACKUP_CHECKS), under the keys `folder` and `url`.
pub type CheckResults = BTreeMap<String, Option<CheckResult>>;

/// The latest scheduled check of a destination.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CheckResult {
    /// The directory, or the URL without its secrets. Versions up to 0.1.5 did not record it.
    #[serde(default)]
    pub destination: String,
    /// The time of the check, in seconds since 1970.
    pub at_s: u64,
    /// The reply or the error message.
    pub outcome: Result<CheckReply, String>,
}
