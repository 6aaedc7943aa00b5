//! The membership with which a new cluster starts, and which members may write it.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bramble_core::codec::STATE_VERSION;
use bramble_core::data_dir::Ids;
use bramble_core::data_dir::start::Starts;
use bramble_core::members::{Incarnation, Members, Peer};
use futures_util::future::join_all;

use crate::cluster::origin::ids;
use crate::cluster::origin::placement::placement_from_flags;
use crate::config::{Config, InitialMember};
use crate::peer::greeting::greeting;
use crate::peer::proto as pb;
use crate::peer::proto::declined::Reason;
use crate::peer::{Address, Answer, PeerNet, PeerRequest, PeerResponse, Question};

/// Returns `first` if a member with an empty log should bootstrap with that membership. Returns `None` if the member
/// belongs to an existing cluster, whose leader will send the membership.
pub(crate) async fn bootstrap_membership(
    config: &Config,
    own: Ids,
    first: Members,
    net: &dyn PeerNet,
    within: Duration,
) -> Option<Members> {
    if !is_founding_member(config, own) {
        return None;
    }

    let others = first.peers.iter().filter(|(id, _)| **id != own.member);
    let checks = others.map(|(_, peer)| has_other_instance(&peer.peer_urls, own, net, within));
    if !join_all(checks).await.contains(&true) {
        return Some(first);
    }

    tracing::warn!(
        "this member lost the data that its peers have recorded for it; waiting for a quorum to re-admit it. If \
         quorum is permanently lost, run `bramblectl recover --data-dir DIR` on the member with the newest data"
    );
    None
}

/// Returns whether a peer has recorded a different instance for this member. If so, this member has lost its votes and
/// the writes that it acknowledged, and must not vote as a founding member. Otherwise two wiped members out of three
/// could bootstrap a cluster without any of the third member's data.
async fn has_other_instance(urls: &[String], own: Ids, net: &dyn PeerNet, within: Duration) -> bool {
    let to = Address { urls: urls.to_vec(), ..Address::default() };
    // Any request type works, because the peer validates the sender's ids first.
    let ask = PeerRequest::ReadIndex(pb::ReadIndex::default());
    let question = Question { greeting: Some(greeting(own, 0, 0)), ask: Some(ask) };
    let answer = net.ask(&to, question, within).await;
    matches!(answer, Ok(Answer { say: Some(PeerResponse::Declined(declined)) }) if declined.reason() == Reason::Lost)
}

/// Returns whether this member is a founding member. If a joining member bootstrapped on its own, there would be two
/// clusters with the same id.
fn is_founding_member(config: &Config, own: Ids) -> bool {
    let derived = placement_from_flags(config);
    // If the address has changed since the directory was created, the flags yield different ids for the same member.
    let is_alone = config.cluster.initial.len() < 2 && own.cluster == ids::cluster_id(&[own.member]);
    let founds = is_alone || (derived.cluster, derived.member) == (own.cluster, own.member);
    founds && !config.cluster.joining
}

/// Returns the initial membership of a new cluster: this member alone, or all founding members. All founding members
/// must write the same membership, so fields that only one of them knows are omitted. A founding member that lacks the
/// restored data becomes a voter only after it has received that data.
pub(crate) fn first_members(config: &Config, alone: Members, without_data: &[String]) -> Members {
    if config.cluster.initial.len() < 2 {
        return alone;
    }

    let peer = |member: &InitialMember| {
        let id = ids::member_id(&member.peer_urls, &config.initial_cluster_token);
        let joining = without_data.contains(&member.name);
        (id, Peer { peer_urls: member.peer_urls.clone(), joining, ..Peer::default() })
    };
    let peers: BTreeMap<u64, Peer> = config.cluster.initial.iter().map(peer).collect();
    let voters = peers.iter().filter(|(_, peer)| !peer.joining).map(|(id, _)| *id);
    Members { voters: vec![voters.collect::<BTreeSet<u64>>()], peers }
}

/// Returns a membership that contains only this member.
pub(crate) fn sole_membership(
    config: &Config,
    own: Ids,
    starts: &Starts,
    client_urls: &[String],
    incarnation: Incarnation,
) -> Members {
    let peer = Peer {
        instance: own.instance,
        name: config.name.clone(),
        peer_urls: config.advertise_peer.clone(),
        client_urls: client_urls.to_vec(),
        joining: false,
        version: STATE_VERSION,
        incarnation,
        start: starts.now(),
    };
    Members::sole(own.member, peer)
}
