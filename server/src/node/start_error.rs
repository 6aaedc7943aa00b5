//! Why a node cannot start.
use std::path::PathBuf;
use std::time::Duration;

use bramble_core::data_dir::DataDirError;
use bramble_core::error::Fatal;
use bramble_core::log_place::PlaceError;
use bramble_core::snapshot::etcd_wal::AdoptError;

pub use crate::auth::jwt_keys::KeyError;
use crate::backups::FolderError;
pub(super) use crate::cluster::bootstrap::join_error::JoinError;
use crate::cluster::bootstrap::starting_member::BootstrapError;
use crate::config::{ConfigError, Settings};
use crate::error::{Error, NotNow};
use crate::failure;
use crate::http::listener::listen::ListenError;
pub use crate::limits::descriptors::TooFewDescriptors;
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
    #[error("{what}; {advice}")]
    #[non_exhaustive]
    Damaged {
        what: String,
        advice: String,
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
    /// The store requires other settings than the member has. It was restored or imported after they were read, or a
    /// marker that they depend on was unusable.
    #[error(
        "the store or its disk has changed since the member read its settings, and may need other ones; start \
        the member again"
    )]
    IncompleteSettings,
    /// The time of [`Builder::start_timeout`](crate::Builder::start_timeout) has passed.
    #[error("not started after {timeout:?}: {waits_for}")]
    TimedOut { timeout: Duration, waits_for: String },
}

/// Why a node that has started does not serve or vote.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the member is not ready: {waits_for}")]
#[non_exhaustive]
pub struct NotReady {
    /// The error that a request would get.
    pub reason: NotNow,
    /// What the member waits for, or why it has stopped.
    pub waits_for: String,
}

impl From<NotReady> for Error {
    fn from(not_ready: NotReady) -> Error {
        not_ready.reason.into()
    }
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
    pub(super) fn advised(self, config: &Settings) -> StartError {
        let damaged = match &self {
            StartError::Fatal(fatal) => fatal.is_damage(),
            StartError::DataDir(error) => matches!(error, DataDirError::Damaged { .. }),
            _ => false,
        };

        if damaged {
            StartError::Damaged {
                what: self.to_string(),
                advice: failure::advice(config.operator, &config.data_dir, config.log_partition.as_deref()),
                data_dir: config.data_dir.clone(),
                log_partition: config.log_partition.clone(),
            }
        } else {
            self
        }
    }
}
