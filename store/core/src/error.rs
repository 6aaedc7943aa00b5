//! Error types, grouped by cause: an invalid request, a request that the current state does not allow, or a failure of
//! this node's disk. The server adds two more kinds (`NotNow`, `Unknown`), which depend on the node's current
//! condition.
use std::path::PathBuf;

/// The request is invalid. It is rejected before anything is proposed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the names of the fields suffice")]
#[non_exhaustive]
pub enum Invalid {
    /// A key is empty.
    #[error("key is not provided")]
    EmptyKey,
    /// A value was given together with `ignore_value`.
    #[error("value is provided")]
    ValueProvided,
    /// A lease was given together with `ignore_lease`.
    #[error("lease is provided")]
    LeaseProvided,
    /// An operation of a transaction is not set.
    #[error("operation is not set")]
    EmptyOp,
    /// More comparisons or operations than allowed. Nested transactions count towards the limit of their parent.
    #[error("too many operations in txn request: {count}, the limit is {max}")]
    TooManyOps { count: usize, max: usize },
    /// Transactions are nested more deeply than allowed.
    #[error("txn nested too deeply: at most {max} levels")]
    TooDeep { max: usize },
    /// A key is written twice, or both put and deleted, in a way that etcd rejects.
    #[error("duplicate key given in txn request")]
    DuplicateKey,
    /// The sort order or sort target is invalid.
    #[error("invalid sort option")]
    SortOption,
    /// A paginated range request specifies a sort order, but pages are always in key order.
    #[error("a paginated range does not support a custom sort order")]
    SortedPages,
    /// A paginated range request specifies a filter, which is not supported.
    #[error("a paginated range does not support revision filters")]
    FilteredPages,
    /// The time to live is above 9,000,000,000 s.
    #[error("too large lease TTL: {ttl_s} s")]
    TtlTooLarge {
        /// The requested time in seconds.
        ttl_s: i64,
    },
    /// The password is longer than the 72 bytes that bcrypt uses.
    #[error("password length exceeds 72 bytes")]
    PasswordTooLong,
    /// The target of a downgrade is not a version.
    #[error("wrong downgrade target version format")]
    DowngradeFormat,
    /// The downgrade target is not the version immediately below the current one.
    #[error("invalid downgrade target version")]
    DowngradeTarget,
}

/// The current state does not allow the request. Every replica rejects it in the same way, and nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the names of the fields suffice")]
#[non_exhaustive]
pub enum Refusal {
    /// `ignore_value` or `ignore_lease` was set for a key that does not exist.
    #[error("key not found")]
    KeyNotFound,
    /// The requested revision is below the compaction revision.
    #[error("revision {wanted} has been compacted: the compaction revision is {compacted}")]
    Compacted {
        wanted: i64,
        /// The compaction floor.
        compacted: i64,
    },
    /// The requested revision does not exist yet.
    #[error("revision {wanted} is a future revision: current is {current}")]
    Future {
        wanted: i64,
        /// The newest revision.
        current: i64,
    },
    /// The lease does not exist.
    #[error("requested lease not found")]
    LeaseNotFound,
    /// The lease id is in use.
    #[error("lease already exists")]
    LeaseExists,
    /// A command from a previous leader arrived after a command from a newer leader.
    #[error("proposed by a previous leader")]
    Overtaken,
    /// Auth cannot be enabled without a user `root`.
    #[error("root user does not exist")]
    RootUserNotFound,
    /// Auth cannot be enabled before user `root` has role `root`.
    #[error("root user does not have root role")]
    RootRoleNotGranted,
    /// The user name is in use.
    #[error("user name already exists")]
    UserExists,
    /// The name of the user is empty, or auth is on and the request has no user.
    #[error("user name is empty")]
    UserEmpty,
    /// The user does not exist.
    #[error("user name not found")]
    UserNotFound,
    /// The role name is in use.
    #[error("role name already exists")]
    RoleExists,
    /// The name of the role is empty.
    #[error("role name is empty")]
    RoleEmpty,
    /// The role does not exist.
    #[error("role name not found")]
    RoleNotFound,
    /// The user does not exist, or the password is wrong.
    #[error("authentication failed, invalid user ID or password")]
    AuthFailed,
    /// A password was given for a user that has none.
    #[error("authentication failed, password was given for no password user")]
    NoPasswordUser,
    /// The grant request does not specify a permission.
    #[error("permission not given")]
    PermissionNotGiven,
    /// The user lacks the permission.
    #[error("permission denied")]
    PermissionDenied,
    /// The user does not have the role.
    #[error("role is not granted to the user")]
    RoleNotGranted,
    /// The role has no permission that matches the request exactly.
    #[error("permission is not granted to the role")]
    PermissionNotGranted,
    /// Authentication is impossible while auth is off.
    #[error("authentication is not enabled")]
    AuthNotEnabled,
    /// The change would lock out `root`, or the range of the permission is empty.
    #[error("invalid auth management")]
    InvalidAuthManagement,
    /// Users or roles have changed since the request was checked.
    #[error("revision of auth store is old")]
    AuthRevisionOld,
    /// A member's NOSPACE alarm is active, so requests that consume space are rejected.
    #[error("database space exceeded; delete keys or free disk space, and call `compact`")]
    NoSpace,
    /// A member's CORRUPT alarm is active, so changes to keys and leases are rejected.
    #[error("corrupt cluster")]
    Corrupt,
    /// A downgrade is in progress.
    #[error("cluster has a downgrade job in progress")]
    DowngradeInProgress,
    /// No downgrade is in progress.
    #[error("no inflight downgrade job")]
    NoDowngrade,
}

/// What the start and the examination say about a log that was lost.
pub(crate) const LOST_LOG: &str = "log files are missing or empty, although this store has had a log (if that is on a \
    partition, pass --log-partition)";

/// This node's disk failed or its data is damaged. The node stops; nothing is retried.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the names of the fields suffice")]
#[non_exhaustive]
pub enum Fatal {
    /// A file system operation failed.
    #[error("{call} on {path}: {source}")]
    Io { call: &'static str, path: PathBuf, source: std::io::Error },
    /// The bytes of a file differ from what was written.
    #[error("{path} is damaged at {offset}..{end}: {what}")]
    Damaged {
        path: PathBuf,
        /// First byte of the damaged range.
        offset: u64,
        /// End of the damaged range.
        end: u64,
        what: String,
    },
    /// An engine file is missing, or its contents differ from what was written.
    #[error("the engine is damaged: {0}")]
    EngineDamaged(String),
    /// The engine failed.
    #[error("engine: {0}")]
    Engine(String),
    /// A command or record has a kind or format that this version does not know.
    #[error("{what}: unknown to this version; start a newer bramble on this data")]
    Unknown { what: String },
    /// The state is inconsistent: no sequence of log entries could have produced it.
    #[error("inconsistent state: {0}")]
    Inconsistent(String),
    /// The store has had a log, but there is none in `path`.
    #[error("inconsistent state: {path}: {}", LOST_LOG)]
    LostLog { path: PathBuf },
}

impl Fatal {
    /// Returns whether the data is damaged, so that recovering requires a repair or a backup.
    pub fn is_damage(&self) -> bool {
        match self {
            Fatal::Damaged { .. }
            | Fatal::EngineDamaged(_)
            | Fatal::Inconsistent(_)
            | Fatal::LostLog { .. } => true,
            Fatal::Io { .. } | Fatal::Engine(_) | Fatal::Unknown { .. } => false,
        }
    }
}

/// The reason why a read failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The state does not allow the read; every replica rejects it in the same way.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// This node cannot read its own data.
    #[error(transparent)]
    Fatal(#[from] Fatal),
}
