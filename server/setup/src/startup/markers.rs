//! The marker files of a data directory on which the decision to start depends.
use std::path::Path;

use bramble_store::data_dir::peers::{FORMER, PEERS, PeerNote};
use bramble_store::data_dir::start::START;
use bramble_store::data_dir::{DataDirError, create_directory, note};
use bramble_store::disk::Disk;
use bramble_store::members::RosterMember;

/// What a directory's markers say about its past. Unless stated otherwise, a damaged file counts as missing.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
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
    /// `JOINED`: the store was copied from a leader, or a blank directory waits for one. A damaged file counts.
    pub has_joined: bool,
    /// `START`: the store has run with a peer listener.
    pub has_listened: bool,
    /// `FORCED`: the last start had `--force-new-cluster`.
    pub was_forced: bool,
}

/// The content of `BELONGS`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Belongs {
    /// The instance ID of a store that the cluster has found stale.
    pub stale_instance: Option<u64>,
    /// The other members, without their client URLs.
    pub members: Vec<RosterMember>,
}

impl Markers {
    /// Reads the markers in `dir`, which need not exist.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Markers {
        let read = |name| note::read(disk, dir, name).ok().flatten();
        let exists = |name| disk.exists(&dir.join(name)).unwrap_or(false);

        Markers {
            cluster: PeerNote::read(disk, dir, PEERS).unwrap_or_default(),
            former: PeerNote::read(disk, dir, FORMER).unwrap_or_default(),
            replaced: note::replaced_incarnation(disk, dir),
            origin: read(note::ORIGIN).map(|urls| urls.lines().map(str::to_owned).collect()),
            belongs: read(note::BELONGS).map(|body| Belongs::parse(&body)),
            has_joined: exists(note::JOINED),
            has_listened: exists(START),
            was_forced: read(note::FORCED).is_some(),
        }
    }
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
    note::write(disk, dir, note::JOINED, "")
}
