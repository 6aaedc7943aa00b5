//! What a start is decided from.
use std::path::{Path, PathBuf};

use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::peers::PeerNote;
use bramble_core::data_dir::{DataDirError, DirectoryState};
use bramble_core::disk::Disk;
use bramble_core::members::Incarnation;

use super::evidence::markers::Markers;
use super::evidence::roll_call::MemberNotes;
use super::evidence::start_facts::PeerAccess;
use super::new_card::card_plan::CardPlan;
use super::new_store::Surroundings;
use super::records::{self, YieldRecord};
use super::summary::StoreSummary;
use crate::operator::Operator;
use crate::rollback::RollbackRecord;

/// Everything that [`decide`](super::decide) considers.
#[derive(Clone, Debug, Default)]
pub struct Situation {
    /// The data directory.
    pub dir: PathBuf,
    /// Who follows the advice.
    pub operator: Operator,
    /// What it holds.
    pub state: DirectoryState,
    /// What the machine shows around it.
    pub surroundings: Surroundings,
    /// The incarnation of the store. A restored store has no ID yet.
    pub incarnation: Incarnation,
    /// Whether the store was set aside, and the member has not found its new cluster yet.
    pub is_set_aside: bool,
    /// The hash of the backup that a restored store was made from.
    pub backup: Option<u32>,
    /// Whether `--force-new-cluster` is set.
    pub is_forced: bool,
    /// Whether it was set at the last start too.
    pub was_forced: bool,
    /// The peer URLs that this machine advertises.
    pub own_urls: Vec<String>,
    /// The store's cluster. For a restored store, `others` are its cofounders.
    pub cluster: PeerNote,
    /// The cluster of the store that was in the directory before.
    pub former: PeerNote,
    /// The peer URLs at which a restored or recovered store was first opened.
    pub made_at: Option<Vec<String>>,
    /// Whether `bramblectl recover` has made the store, and no member has opened it since.
    pub is_just_recovered: bool,
    /// Whether the store was copied from a leader, or a blank directory has begun to join.
    pub has_joined: bool,
    /// The size and age of the store, if the member has read it for a message.
    pub summary: Option<StoreSummary>,
    /// The peer URLs of the machines that the settings tell this one to join.
    pub joins: Vec<Vec<String>>,
    /// The rival to which the store has yielded.
    pub yielded: Option<YieldRecord>,
    /// Whether the operator has run `set-aside --if-superseded`.
    pub may_set_aside: bool,
    /// Whether the member would found its cluster together with others.
    pub has_cofounders: bool,
    /// What became of the token of `join`.
    pub token: TokenState,
    /// The answers of the machines that are or were in a cluster with this one.
    pub peers: Vec<PeerAnswer>,
    /// Answers that came without the TLS that this member's cluster uses. They can only make the member wait.
    pub unverified: Vec<PeerAnswer>,
    /// `--if-blank`.
    pub if_blank: IfBlank,
    /// What the backup destinations hold, or why one does not answer; `None` if they were not asked.
    pub backups: Option<Result<Vec<Lineage>, String>>,
    /// The peer URLs of the replaced cluster's machines that accept connections, and do not answer.
    pub(crate) unasked: Vec<Vec<String>>,
    /// The record that the store is older than its own backup.
    pub(crate) rollback: Option<RollbackRecord>,
    /// What the restore of this store has announced.
    pub(crate) plan: Option<CardPlan>,
    /// Whether the store was restored without the CAs that its cluster had.
    pub(crate) lacks_authorities: bool,
    /// How the member is connected to other machines.
    pub(crate) transport: PeerAccess,
    /// Whether clients have written to the store.
    pub(crate) writes: ClientWrites,
    /// The instance IDs of the unwritten stores that this one has outranked since the member was started.
    pub(crate) outranked: Vec<u64>,
}

/// Whether clients have written to a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ClientWrites {
    /// The store has not been read, or could not be.
    #[default]
    Unknown,
    Absent,
    Present,
}

impl Situation {
    /// Returns the situation as far as the data directory tells it.
    ///
    /// # Errors
    /// As for [`DirectoryState::inspect`]. Also, a marker file that matters is damaged or unreadable.
    pub fn of_directory(disk: &dyn Disk, dir: &Path) -> Result<Situation, DataDirError> {
        let state = DirectoryState::inspect(disk, dir)?;
        let markers = Markers::read(disk, dir)?;
        let Markers { cluster, former, replaced, origin, .. } = markers;

        let restored = Incarnation { id: 0, ..Incarnation::restored(0, replaced) };
        let incarnation = match state {
            DirectoryState::Restored => restored,
            DirectoryState::Blank => former.incarnation,
            // Earlier versions record where a store is from only in RESTORED, until it has its incarnation.
            _ if cluster.incarnation == Incarnation::default() && replaced.is_some() => restored,
            _ => cluster.incarnation,
        };

        // Earlier versions did not record a forced start.
        let may_have_been_forced = origin.is_none() && incarnation.was_recovered_from(former.incarnation);

        Ok(Situation {
            dir: dir.to_owned(),
            incarnation,
            is_set_aside: state == DirectoryState::Blank
                && !former.others.is_empty()
                && markers.belongs.is_none(),
            was_forced: markers.was_forced || may_have_been_forced,
            is_just_recovered: origin.as_ref().is_some_and(Vec::is_empty),
            made_at: origin.filter(|urls| !urls.is_empty()),
            has_joined: markers.has_joined,
            yielded: if state.has_store() { YieldRecord::read(disk, dir, incarnation)? } else { None },
            may_set_aside: records::may_set_aside(disk, dir, incarnation),
            plan: CardPlan::read(disk, dir)?.filter(|_| state.has_store()),
            rollback: RollbackRecord::read(disk, dir).ok().flatten().filter(|_| state.has_run()),
            lacks_authorities: Marker::Secure.exists(disk, dir),
            state,
            cluster,
            former,
            ..Situation::default()
        })
    }
}

/// What the inviting member says about a token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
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
    /// It is valid, and the store is a copy of that of a member which runs on another machine.
    Clone,
    /// The same, but this machine also advertises that member's peer URL.
    CloneAtSameAddress,
}

/// What another machine says about its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerAnswer {
    /// Its peer URLs.
    pub peer_urls: Vec<String>,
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
    /// The peer URLs of each voter of its cluster, once it runs.
    pub voter_urls: Vec<Vec<String>>,
    /// What it says about its data and its start.
    pub details: PeerDetails,
    /// The instance IDs that its cluster has recorded, once it runs.
    pub(super) instances: Vec<u64>,
    /// The one of them that is recorded for its address.
    pub(super) instance: Option<u64>,
}

impl PeerAnswer {
    pub(crate) fn at(peer_urls: &[String]) -> PeerAnswer {
        PeerAnswer { peer_urls: peer_urls.to_vec(), ..PeerAnswer::default() }
    }

    /// Returns its peer URLs for a message.
    pub fn urls(&self) -> String {
        self.peer_urls.join(",")
    }

    /// Returns whether the peer has one of these URLs.
    pub fn is_at<'a>(&self, urls: impl IntoIterator<Item = &'a String>) -> bool {
        urls.into_iter().any(|url| self.peer_urls.contains(url))
    }

    pub(crate) fn has_yielded(&self) -> bool {
        self.details.has_yielded
    }
}

/// What a machine tells the others about its store: see [`Situation::details`].
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct PeerDetails {
    /// The peer URLs of its store's members, and of a store that it has replaced in place. The key keeps the name that
    /// members of 0.2.0 read.
    #[serde(rename = "claims")]
    pub store_addresses: Vec<String>,
    /// Whether its store was restored or recovered at its present address.
    pub is_made_here: bool,
    /// Whether its store has yielded.
    pub has_yielded: bool,
    /// Whether it is about to open a new store as the only member.
    pub starts_alone: bool,
    /// Whether a witness may vote for it.
    pub has_witness: bool,
    /// The hash of the backup, if its store is restored and has never been opened.
    pub backup: Option<u32>,
    /// The peer URLs of the other machines in its `--initial-cluster`.
    pub configured: Vec<String>,
    /// Why it does not start; empty if it does.
    pub waits_for: String,
    /// The size and age of its store, if it knows them.
    pub summary: Option<StoreSummary>,
    /// What describes the member rather than its start.
    pub notes: MemberNotes,
}

/// How far a member has started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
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
pub enum IfBlank {
    /// Starts empty, and reports the backups.
    Warn,
    /// Starts empty.
    New,
    /// Stops.
    #[default]
    Refuse,
    /// Restores the newest backup.
    Restore,
}

/// The newest of the backups that hold successive states of one store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage {
    /// The file or URL to restore from.
    pub source: String,
    /// The time of the backup, in RFC 3339.
    pub made_at: String,
    /// Its revision.
    pub revision: i64,
    /// Whether it is encrypted. Only such backups bring back the CAs and the settings.
    pub is_encrypted: bool,
    /// Its number of keys; `None` if it cannot be read.
    pub keys: Option<u64>,
    /// Whether it is encrypted to a key that the service does not have.
    pub needs_identity: bool,
    /// Whether the store had no other member.
    pub is_of_single_member: bool,
    /// Set if the newest state cannot be restored. The member then restores nothing by itself.
    pub damage: Option<LineageDamage>,
}

/// Why the newest state of a [`Lineage`] cannot be restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LineageDamage {
    /// The newest backup, in this file, is damaged. The lineage describes the newest intact one.
    NewestFile(String),
    /// No backup can be restored. The text says why, in whole sentences.
    Unrestorable(String),
}
