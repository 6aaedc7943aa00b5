//! What a start is decided from.
use std::path::{Path, PathBuf};

use bramble_store::data_dir::peers::{FORMER, PEERS, PeerNote};
use bramble_store::data_dir::{DataDirError, DirectoryState, note};
use bramble_store::disk::Disk;
use bramble_store::members::Incarnation;

/// Everything that [`decide`](super::decide) considers.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Situation {
    /// The data directory.
    pub dir: PathBuf,
    /// What it holds.
    pub state: DirectoryState,
    /// The incarnation of the store. A restored store has no ID yet.
    pub incarnation: Incarnation,
    /// Whether the store was set aside, and the member has not found its new cluster yet.
    pub is_set_aside: bool,
    /// The hash of the backup that a restored store was made from.
    pub backup: Option<u32>,
    /// Whether `--force-new-cluster` is set.
    pub is_forced: bool,
    /// Whether the member would found its cluster together with others.
    pub has_cofounders: bool,
    /// What became of the token of `join`.
    pub token: TokenState,
    /// The answers of the machines that are or were in a cluster with this one.
    pub peers: Vec<PeerAnswer>,
    /// `--if-blank`.
    pub if_blank: IfBlank,
    /// What the backup destinations hold, or why one does not answer; `None` if they were not asked.
    pub backups: Option<Result<Vec<Lineage>, String>>,
}

impl Situation {
    /// Returns the situation as far as the data directory tells it.
    ///
    /// # Errors
    /// As for [`DirectoryState::inspect`].
    pub fn of_directory(disk: &dyn Disk, dir: &Path) -> Result<Situation, DataDirError> {
        let state = DirectoryState::inspect(disk, dir)?;
        let noted = |name| PeerNote::read(disk, dir, name).unwrap_or_default();

        let incarnation = match state {
            DirectoryState::Restored => {
                Incarnation { id: 0, ..Incarnation::restored(0, note::replaced_incarnation(disk, dir)) }
            }
            DirectoryState::Blank => noted(FORMER).incarnation,
            _ => noted(PEERS).incarnation,
        };
        let has_cluster = || matches!(note::read(disk, dir, note::BELONGS), Ok(Some(_)));
        let is_set_aside =
            state == DirectoryState::Blank && !noted(FORMER).others.is_empty() && !has_cluster();

        Ok(Situation { dir: dir.to_owned(), state, incarnation, is_set_aside, ..Situation::default() })
    }
}

/// What the inviting member says about a token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum TokenState {
    /// There is no token, or it is for the cluster that the store belongs to.
    #[default]
    Unneeded,
    /// It was used or has expired, or its member does not answer. Unit files keep such tokens for years.
    Spent,
    /// It is valid, for a cluster that continues or precedes the store's.
    Related,
    /// It is valid, for an unrelated cluster.
    Unrelated,
}

/// What another machine says about its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerAnswer {
    /// Its peer URLs, for messages.
    pub urls: String,
    /// The incarnation of its store.
    pub incarnation: Incarnation,
    /// How far it has started.
    pub phase: PeerPhase,
    /// The number of voting members in its cluster; 0 if it is not one of them.
    pub voters: usize,
    /// How its cluster lists this machine.
    pub listing: Listed,
    /// The hash of the backup that its cluster was restored from.
    pub backup: Option<u32>,
    /// Whether this member's flags name it as a founder.
    pub is_cofounder: bool,
}

/// How far a member has started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum PeerPhase {
    /// It will ask again before it serves.
    #[default]
    Waiting,
    /// It may serve without asking again.
    Starting,
    /// It runs, but has no leader.
    Running,
    /// It has a leader.
    Serving,
}

/// How a cluster lists this machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Listed {
    /// Not at all.
    #[default]
    No,
    /// As a member that has never started.
    Awaited,
    /// With another data directory.
    WithOtherData,
    /// With this data directory.
    WithThisData,
}

/// What a member without data does if its backup destination holds backups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum IfBlank {
    /// Starts empty, and reports the backups.
    #[default]
    Warn,
    /// Starts empty.
    New,
    /// Stops.
    Refuse,
    /// Restores the newest backup.
    Restore,
}

/// The newest of the backups that hold successive states of one store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lineage {
    /// The file or URL to restore from.
    pub source: String,
    /// The time of the backup, in RFC 3339.
    pub made_at: String,
    /// Its number of keys; `None` if it cannot be read.
    pub keys: Option<u64>,
    /// Whether the store had no other member.
    pub is_of_single_member: bool,
}
