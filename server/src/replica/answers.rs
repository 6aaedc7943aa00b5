//! The request and response types of the in-process client. They map one to one to etcd's messages, in plain Rust.
use std::sync::Arc;

use bramble_core::types::{Event, KeyRange, LeaseId};
use bytes::Bytes;

use crate::limits::budget::BudgetPermit;

/// The response header: which member responded, and at which revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// The cluster's id.
    pub cluster_id: u64,
    /// The id of the responding member.
    pub member_id: u64,
    /// For a write, the revision of that write. For a read, the store's revision at the time of the read.
    pub revision: i64,
    /// The member's current Raft term.
    pub raft_term: u64,
}

/// A response with its header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer<T> {
    /// Which member responded, and at which revision.
    pub header: Header,
    /// The content.
    pub body: T,
}

/// How fresh a read must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// The result reflects every write that was acknowledged before the read began.
    #[default]
    Linearizable,
    /// Reads this member's local state, which may be stale. Does not require a leader.
    Serializable,
}

/// The identity and the requirements of a caller; one per request, or per stream.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    /// The caller's identity. It is ignored while auth is off.
    pub identity: Identity,
    /// The `hasleader` metadata of etcd's clients: reject the request immediately if this member has no leader.
    pub require_leader: bool,
    /// The permit to which the caller's memory is charged; `None` for callers in this process.
    pub(crate) place: Option<Arc<BudgetPermit>>,
}

/// The identity of a caller, before any user or token is looked up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Identity {
    /// The caller has not identified itself.
    #[default]
    Nobody,
    /// A user who is already authenticated, by a client certificate or by the program that embeds the member.
    User(String),
    /// The caller is identified by this auth token.
    Token(String),
    /// The member itself, for example for its health checks. Its permissions are not checked, and only this crate can
    /// create this identity.
    Member(Myself),
}

/// Proof that the member itself is the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Myself(());

impl Caller {
    /// Charges the caller's memory to a permit, as for a caller on the network.
    #[cfg(feature = "testing")]
    pub fn with_permit(self, place: Option<Arc<BudgetPermit>>) -> Caller {
        Caller { place, ..self }
    }

    /// Returns a caller with the identity of this user.
    pub fn user(name: impl Into<String>) -> Caller {
        Caller { identity: Identity::User(name.into()), ..Caller::default() }
    }

    /// Returns a caller with the identity of the user to whom this token was issued.
    pub fn token(token: impl Into<String>) -> Caller {
        Caller { identity: Identity::Token(token.into()), ..Caller::default() }
    }

    /// Returns a copy of this caller for one step of a multi-step operation. The step's memory is released when the
    /// step finishes.
    pub(crate) fn for_a_step(&self) -> Caller {
        Caller { place: self.place.as_ref().map(|place| place.part()), ..self.clone() }
    }

    /// Returns the member itself as a caller.
    pub(crate) fn member() -> Caller {
        Caller { identity: Identity::Member(Myself(())), ..Caller::default() }
    }
}

/// A granted lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Granted {
    /// The id; chosen by the server if 0 was requested.
    pub id: LeaseId,
    /// The granted time to live in seconds.
    pub ttl_s: i64,
}

/// The remaining time of a lease.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Remaining {
    /// Remaining seconds, rounded down; -1 if the lease is unknown.
    pub ttl_s: i64,
    /// Granted seconds; 0 if the lease is unknown.
    pub granted_ttl_s: i64,
    /// The attached keys, if they were requested.
    pub keys: Vec<Bytes>,
}

/// A member of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// The member's id; never 0.
    pub id: u64,
    /// The member's name; empty until the member has started.
    pub name: String,
    /// The URLs for other members.
    pub peer_urls: Vec<String>,
    /// The URLs for clients.
    pub client_urls: Vec<String>,
    /// Whether the member is a learner, which cannot vote.
    pub learner: bool,
}

/// A member's own view of its status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The leader's member id, 0 = none known.
    pub leader: u64,
    /// Index of the newest entry that is known to be committed.
    pub committed_index: u64,
    /// Index of the newest applied entry.
    pub applied_index: u64,
    /// Size of the data in bytes, including data that has not been flushed to disk yet.
    pub db_bytes: u64,
    /// The part of `db_bytes` that is in use.
    pub db_in_use_bytes: u64,
    /// The effective quota in bytes; negative = none.
    pub quota_bytes: i64,
    /// Whether this member is a learner.
    pub learner: bool,
    /// The version to which the cluster is being downgraded.
    pub downgrade: Option<String>,
    /// The member's problems, one line each.
    pub errors: Vec<String>,
}

/// The response to HashKV.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    /// CRC-32C of the history in etcd's encoding.
    pub hash: u32,
    /// The compaction revision; -1 if never compacted.
    pub compact_revision: i64,
    /// The revision up to which the history was hashed.
    pub hash_revision: i64,
}

/// The parameters of a new watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchCreate {
    /// The keys to watch. An empty start key stands for the smallest key, `\0`.
    pub range: KeyRange,
    /// The first revision to send; 0 = from now on. A negative revision is rejected as compacted.
    pub start_revision: i64,
    /// Send progress responses while there are no events.
    pub progress_notify: bool,
    /// Filter out put events.
    pub no_put: bool,
    /// Filter out delete events.
    pub no_delete: bool,
    /// Include the previous key-value pair in each event.
    pub prev_kv: bool,
    /// The id of the watcher; 0 = the server chooses one.
    pub watch_id: i64,
    /// Whether a large response may be split.
    pub fragment: bool,
}

impl WatchCreate {
    /// Returns parameters that watch all future changes in `range`, with no options set.
    pub fn new(range: KeyRange) -> WatchCreate {
        WatchCreate {
            range,
            start_revision: 0,
            progress_notify: false,
            no_put: false,
            no_delete: false,
            prev_kv: false,
            watch_id: 0,
            fragment: false,
        }
    }
}

/// A response of a watch stream. It maps one to one to etcd's WatchResponse.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchResponse {
    /// The header. Its revision is the event's revision for live events, the newest revision for historical events, and
    /// 0 if a compaction canceled the watcher.
    pub header: Header,
    /// The watcher's id; -1 for rejected create requests and for stream-wide progress responses.
    pub watch_id: i64,
    /// Set in the response to a create request. If `canceled` is also set, the request was rejected.
    pub created: bool,
    /// The watcher was canceled.
    pub canceled: bool,
    /// The compaction revision if a compaction canceled the watcher; otherwise 0.
    pub compact_revision: i64,
    /// Why the watcher was refused.
    pub cancel_reason: String,
    /// Whether more fragments of this response follow.
    pub fragment: bool,
    /// The events, in revision order.
    pub events: Vec<Event>,
}
