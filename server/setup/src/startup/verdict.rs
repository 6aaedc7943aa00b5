//! The result of the start decision.
use std::fmt;

use super::records::YieldRecord;

/// The exit status of `--check-config` if the settings are right, but the member waits, or is not part of its cluster.
pub const HELD_UP_STATUS: u8 = 3;

/// A verdict, and what must be on disk before the member acts on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// What the member does.
    pub verdict: StartVerdict,
    /// What happens to its records.
    pub record: Option<RecordChange>,
}

impl From<StartVerdict> for Decision {
    fn from(verdict: StartVerdict) -> Decision {
        Decision { verdict, record: None }
    }
}

/// A change to what a member has on record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordChange {
    /// The member yields.
    Write(YieldRecord),
    /// The member is released.
    Clear,
    /// A blank directory begins to join: see [`record_join`](super::record_join).
    RecordJoin,
    /// The operator has withdrawn the order to join.
    ForgetJoin,
}

/// What a starting member does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartVerdict {
    /// It opens its store, or creates one.
    Serve,
    /// It sets its store aside, and joins the cluster of the peer with this index.
    Join(usize),
    /// It sets its store aside, and joins with its token.
    JoinByToken,
    /// It restores the backup at this file or URL.
    Restore(String),
    /// It decides again soon. The text gives the reason, and the command that ends the wait.
    Wait(String),
    /// It exits with this message.
    Refuse(String),
    /// It exits with this message, and must not be restarted automatically.
    Excluded(String),
    /// It sets its store aside, and decides again.
    SetAside,
}

impl fmt::Display for StartVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StartVerdict::Serve => f.write_str("serve"),
            StartVerdict::Join(_) | StartVerdict::JoinByToken | StartVerdict::SetAside => {
                f.write_str("set its data aside and join")
            }
            StartVerdict::Restore(source) => write!(f, "restore {source}"),
            StartVerdict::Wait(why) => write!(f, "wait: {why}"),
            StartVerdict::Refuse(why) | StartVerdict::Excluded(why) => write!(f, "refuse to start: {why}"),
        }
    }
}
