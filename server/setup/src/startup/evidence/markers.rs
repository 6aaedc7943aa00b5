//! The marker files of a data directory on which the decision to start depends.
use std::path::Path;

use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::peers::PeerNote;
use bramble_core::data_dir::unusable_file::UnusableFile;
use bramble_core::data_dir::{DataDirError, create_directory, note};
use bramble_core::disk::Disk;
use bramble_core::members::RosterMember;

use crate::credentials::ClusterCredentials;
use crate::printed;
use crate::rollback::RollbackRecord;
use crate::startup::new_card::card_plan::CardPlan;

/// What a directory's markers say about its past.
#[derive(Clone, Debug, Default)]
pub struct Markers {
    /// `PEERS`: the store's cluster.
    pub cluster: PeerNote,
    /// `FORMER`: the cluster of the store that was in the directory before.
    pub former: PeerNote,
    /// `RESTORED`: the incarnation that a restored store replaces.
    pub replaced: Option<u64>,
    /// `ORIGIN`: the peer URLs at which a restored or recovered store was first opened; empty until then.
    pub origin: Option<Vec<String>>,
    /// `BELONGS`: the cluster that has told this machine to be its member.
    pub belongs: Option<Belongs>,
    /// `JOINED`: the store was copied from a leader, or a blank directory waits for one.
    pub has_joined: bool,
    /// `FORCED`: the last start had `--force-new-cluster`.
    pub was_forced: bool,
}

/// The content of `BELONGS`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Belongs {
    /// The instance ID of a store that the cluster has found stale.
    pub stale_instance: Option<u64>,
    /// The other members, without their client URLs.
    pub members: Vec<RosterMember>,
}

impl Markers {
    /// Reads the markers in `dir`, which need not exist.
    ///
    /// # Errors
    /// A marker is unusable and matters.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Markers, DataDirError> {
        let urls = |text: String| text.lines().map(str::to_owned).collect();

        Ok(Markers {
            cluster: PeerNote::read(disk, dir, Marker::Peers)?.unwrap_or_default(),
            former: PeerNote::read(disk, dir, Marker::Former)?.unwrap_or_default(),
            replaced: note::replaced_incarnation(disk, dir)?,
            origin: Marker::Origin.read(disk, dir)?.map(urls),
            belongs: Marker::Belongs.read(disk, dir)?.as_deref().map(Belongs::parse),
            has_joined: Marker::Joined.exists(disk, dir),
            was_forced: Marker::Forced.exists(disk, dir),
        })
    }
}

/// Inspects the store's files, and reads and parses every marker for which a member waits.
///
/// # Errors
/// One of them is unusable and matters, or the directory cannot be read.
pub fn check_markers(disk: &dyn Disk, dir: &Path) -> Result<(), DataDirError> {
    UnusableFile::check_all(dir)?;
    Marker::check_all(disk, dir)?;
    Markers::read(disk, dir)?;
    CardPlan::read(disk, dir)?;
    RollbackRecord::read(disk, dir)?;
    Marker::Trust.read_as(disk, dir, ClusterCredentials::parse).map(drop)
}

/// Returns the message of the waiting member in `dir`, if the error is about an unusable file or marker.
pub fn reason_to_wait(error: &DataDirError, dir: &Path) -> Option<String> {
    let sudo = printed::sudo(dir);
    let description = match error {
        DataDirError::UnusableFile { source, .. } => source.describe(sudo),
        DataDirError::UnusableMarker { source, .. } => source.describe(sudo),
        _ => return None,
    };
    Some(format!("{description}. A waiting member continues as soon as the file can be used"))
}

impl Belongs {
    fn parse(body: &str) -> Belongs {
        let mut belongs = Belongs::default();
        for line in body.lines() {
            if let Some(instance) = line.strip_prefix("data ") {
                belongs.stale_instance = u64::from_str_radix(instance, 16).ok();
            } else if let Some((name, urls)) =
                line.strip_prefix("member ").and_then(|rest| rest.split_once(' '))
            {
                let peer_urls: Vec<_> = urls.split(',').map(str::to_owned).collect();
                belongs.members.push(RosterMember::new(name, &peer_urls, &[]));
            }
        }
        belongs
    }
}

/// Records that the machine of a blank directory was told to join a cluster. Creates the directory if necessary.
///
/// # Errors
/// The file cannot be written.
pub fn record_join(disk: &dyn Disk, dir: &Path) -> Result<(), DataDirError> {
    create_directory(disk, dir)?;
    Marker::Joined.create(disk, dir)
}
