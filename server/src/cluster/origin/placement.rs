//! The cluster and member ids of a data directory.
use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::peers::PeerNote;
use bramble_core::data_dir::{DataDirError, Ids, note};
use bramble_core::disk::Disk;
use bramble_setup::startup::shares_url;

use super::etcd_cluster::EtcdCluster;
use super::ids;
use super::restored::Restoration;
use crate::config::{Config, InitialMember};

/// The cluster and member ids for a data directory, and how they were determined.
#[derive(Clone, Debug)]
pub(crate) struct Placement {
    pub(crate) cluster: u64,
    pub(crate) member: u64,
    /// The restored data that the founding members agreed on, if the cluster was bootstrapped from restored data.
    pub(crate) restoration: Option<Restoration>,
    /// Whether the ids came from other members rather than from the flags.
    pub(crate) is_from_peers: bool,
    /// Whether the ids are from a cluster that this machine joins.
    pub(crate) is_joined: bool,
    /// Whether the other founders serve already, so that this one creates no store.
    pub(crate) is_late_founder: bool,
    /// Whether these ids were stored in the directory by an earlier run.
    pub(crate) is_stored: bool,
    /// The etcd cluster whose ids and members this cluster inherits.
    pub(crate) etcd: Option<EtcdCluster>,
}

impl Placement {
    pub(crate) fn new(cluster: u64, member: u64) -> Placement {
        Placement {
            cluster,
            member,
            restoration: None,
            is_from_peers: false,
            is_joined: false,
            is_late_founder: false,
            is_stored: false,
            etcd: None,
        }
    }

    /// Returns the marker files to create with the data directory. Without them, a later start would treat this member
    /// as an ordinary founding member.
    pub(crate) fn notes(
        &self,
        config: &Config,
        disk: &dyn Disk,
    ) -> Result<Vec<(&'static str, String)>, DataDirError> {
        let told = self.is_from_peers.then(|| (note::BELONGS, member_lines(config, &config.cluster.initial)));
        let restored = self.restoration.as_ref().map(|agreed| agreed.note(disk, &config.data_dir));
        Ok(told.into_iter().chain(restored.transpose()?).collect())
    }
}

/// Returns the ids derived from the flags, as for a new cluster.
pub(crate) fn placement_from_flags(config: &Config) -> Placement {
    let token = &config.initial_cluster_token;
    let member = ids::member_id(&config.advertise_peer, token);
    let all: Vec<u64> =
        config.cluster.initial.iter().map(|member| ids::member_id(&member.peer_urls, token)).collect();
    let cluster = ids::cluster_id(if all.is_empty() { std::slice::from_ref(&member) } else { &all });
    Placement::new(cluster, member)
}

/// Returns the cluster of a store without `PEERS`, as earlier versions have left some, if its IDs show that this member
/// has founded it alone. A cluster's ID is derived from those of its founders, and a member's from its peer URLs.
pub(crate) fn cluster_by_ids(stored: Ids, config: &Config, disk: &dyn Disk) -> Option<PeerNote> {
    if stored.cluster != ids::cluster_id(&[stored.member]) {
        return None;
    }

    let was_founded_here =
        stored.member == ids::member_id(&config.advertise_peer, &config.initial_cluster_token);
    let has_had_peer_listener = Marker::Start.exists(disk, &config.data_dir);
    let own_urls =
        if was_founded_here || has_had_peer_listener { config.advertise_peer.clone() } else { Vec::new() };
    Some(PeerNote { own_urls, voters: 1, ..PeerNote::default() })
}

/// Returns the lines of the BELONGS file that list the other members.
pub(crate) fn member_lines(config: &Config, members: &[InitialMember]) -> String {
    let is_other = |member: &&InitialMember| !shares_url(&member.peer_urls, &config.advertise_peer);
    let line = |other: &InitialMember| {
        format!("member {} {}\n", other.name.replace(' ', "-"), other.peer_urls.join(","))
    };
    members.iter().filter(is_other).map(line).collect()
}
