//! Decides whether a new data directory belongs to a new cluster or to an existing one.
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use crate::peer::greeting::SUPPORTED_VERSION;
use crate::peer::proto as pb;
use crate::peer::proto::declined::Reason;
use bramble_store::codec::STATE_VERSION;
use bramble_store::data_dir::start::Starts;
use bramble_store::data_dir::{DataDirError, Ids, is_unclaimed, member_ids, note};
use bramble_store::disk::Disk;
use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::call_error::PeerCallError;
use super::etcd_cluster::EtcdCluster;
use super::identity::{by_url, is_at};
use super::restored::Restoration;
use super::startup_inbox::StartupInbox;
use super::{etcd_election, founding, ids, outdated};
use crate::config::{Config, InitialMember};
use crate::peer::greeting::greeting;
use crate::peer::{Address, Answer, Greeting, PeerNet, PeerRequest, PeerResponse, Question};
use bramble_store::members::{Incarnation, Members, Peer};

/// How long a new machine keeps trying to reach the cluster.
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for a request to one member.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause before the machine queries all members again.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Why a machine cannot join a cluster.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// No member of the cluster responded.
    #[error(
        "--initial-cluster-state=existing: cannot fetch the membership from any member in --initial-cluster \
         ({reasons}); start one of them, or check their URLs"
    )]
    Nobody {
        /// The response or error from each member.
        reasons: String,
    },
    /// The invitation was refused, or the inviting member did not respond.
    #[error("cannot join the cluster through {address}: {reason}")]
    NotInvited {
        /// The address of the member that was contacted.
        address: String,
        /// The reason for the refusal, or why the member did not respond.
        reason: String,
    },
    /// The machine was added, but did not receive the CA for client certificates.
    #[error(
        "cannot fetch the CA for client certificates from any member ({reasons}); run the same command again"
    )]
    NoClientAuthority {
        /// The response or error from each member.
        reasons: String,
    },
    /// The cluster does not know this member.
    #[error(
        "the cluster has no member at {urls}; add it first with `etcdctl member add {name} --peer-urls={urls}`"
    )]
    Unknown {
        /// This member's name.
        name: String,
        /// This member's peer URLs.
        urls: String,
    },
    /// The flags describe a new cluster, but one of its initial members already belongs to a cluster that does not list
    /// this machine.
    #[error(
        "{who} belongs to a cluster that has no member at {urls}; this machine has no data and will not bootstrap a \
         second cluster. To join, run `bramblectl member add {name} --peer-urls={urls}` on that cluster, then start \
         this member again"
    )]
    Stranger {
        /// The member that reported the conflict.
        who: String,
        /// This member's name.
        name: String,
        /// This member's peer URLs.
        urls: String,
    },
    /// The machine holds restored data for seeding a cluster, but the other members bootstrapped without that data.
    #[error(
        "{who} belongs to a cluster that was bootstrapped without the data restored into {}; stop all its members, \
         restore into the data directory of each, and start them together",
        dir.display()
    )]
    HasData {
        /// The data directory.
        dir: PathBuf,
        /// The member that reported the conflict.
        who: String,
    },
    /// The machine and another founder were restored from different backups.
    #[error(
        "{} and the data directory of {who} were restored from different backups: choose one, run `bramblectl snapshot \
         restore FILE --data-dir DIR` with it on both machines, and start them again",
        dir.display()
    )]
    OtherData {
        /// The data directory.
        dir: PathBuf,
        /// The other founder.
        who: String,
    },
    /// The data belongs to one member of a multi-member etcd cluster, and this machine does not serve that member's
    /// peer URLs.
    #[error(
        "{} holds the data of one of several etcd members, and its peers expect it at {urls}: start it with \
         --initial-advertise-peer-urls={urls} and --listen-peer-urls. To continue as a single member from this \
         data, which may lack the newest writes, start once with --force-new-cluster",
        dir.display()
    )]
    EtcdPeerUrls {
        /// The data directory.
        dir: PathBuf,
        /// The member's peer URLs in etcd's cluster.
        urls: String,
    },
    /// The data belongs to an etcd member that is not listed in its own copy of the membership.
    #[error(
        "{} holds the data of an etcd member that was removed from its cluster or had not finished joining it: \
         start with an empty data directory to join. To continue as a single member from this data, start once with \
         --force-new-cluster",
        dir.display()
    )]
    NoEtcdMember {
        /// The data directory.
        dir: PathBuf,
    },
    /// The machine has imported etcd's data, but the running cluster was not bootstrapped from it.
    #[error(
        "{who} belongs to a cluster that was bootstrapped without the etcd data in {}/member: to restore a \
         snapshot, stop all members, restore the same one on each, and start them; to join the cluster as it is, \
         start with an empty data directory",
        dir.display()
    )]
    BegunWithoutEtcdData {
        /// The data directory.
        dir: PathBuf,
        /// The member that reported the conflict.
        who: String,
    },
    /// etcd accepted writes after the other members imported its data.
    #[error(
        "{who} belongs to a cluster that was bootstrapped from etcd's data at revision {theirs}, but {}/member has \
         reached revision {own}: etcd has run since, so each may have writes that the other lacks. To continue with \
         etcd's data, stop all members, move each one's member/ into an empty data directory, and start them there; \
         to join the cluster as it is, start with an empty data directory",
        dir.display()
    )]
    NewerEtcdData {
        /// The data directory.
        dir: PathBuf,
        /// The member that reported the conflict.
        who: String,
        /// The revision that etcd has committed on this member.
        own: i64,
        /// The revision that the cluster was bootstrapped with.
        theirs: i64,
    },
    /// This member's vote for another member's imported data cannot be persisted.
    #[error(transparent)]
    Vote {
        /// The disk error.
        source: DataDirError,
    },
}

/// The cluster and member ids for a data directory, and how they were determined.
#[derive(Clone, Debug)]
pub(crate) struct Placement {
    pub(crate) cluster: u64,
    pub(crate) member: u64,
    /// The restored data that the founding members agreed on, if the cluster was bootstrapped from restored data.
    pub(crate) restoration: Option<Restoration>,
    /// Whether the ids came from other members rather than from the flags.
    pub(crate) is_from_peers: bool,
    /// Whether these ids were stored in the directory by an earlier run.
    pub(crate) is_stored: bool,
    /// The etcd cluster whose ids and members this cluster inherits.
    pub(crate) etcd: Option<EtcdCluster>,
}

impl Placement {
    pub(crate) fn new(cluster: u64, member: u64) -> Placement {
        Placement { cluster, member, restoration: None, is_from_peers: false, is_stored: false, etcd: None }
    }

    /// Returns the marker files to create with the data directory. Without them, a later start would treat this member
    /// as an ordinary founding member.
    pub(crate) fn notes(&self, config: &Config, disk: &dyn Disk) -> Vec<(&'static str, String)> {
        let told = self
            .is_from_peers
            .then(|| (note::BELONGS, outdated::member_lines(config, &config.cluster.initial)));
        told.into_iter()
            .chain(self.restoration.as_ref().map(|agreed| agreed.note(disk, &config.data_dir)))
            .collect()
    }
}

/// Determines this member's ids from its data directory, from its peers, or from its flags. `etcd` describes the etcd
/// cluster from which the member's data was imported.
pub(crate) async fn resolve_placement(
    config: &mut Config,
    etcd: Option<EtcdCluster>,
    disk: &dyn Disk,
    net: &dyn PeerNet,
    startup: Option<&StartupInbox>,
    election: Duration,
) -> Result<Placement, JoinError> {
    let stored = member_ids(disk, &config.data_dir);
    if let Some(etcd) = etcd.as_ref().filter(|etcd| stored.is_none() && etcd_membership_applies(config, etcd))
    {
        return etcd_election::resolve_placement(etcd.clone(), config, disk, net, startup, election).await;
    }
    match (stored, startup) {
        (Some(Ids { cluster, member, .. }), _) => {
            let restoration = Restoration::noted(disk, &config.data_dir);
            let etcd = etcd.filter(|etcd| (etcd.cluster, etcd.member) == (cluster, member));
            let has_won = restoration.as_ref().is_some_and(|agreed| agreed.without_data.is_empty());
            if let Some(etcd) = etcd.as_ref().filter(|_| has_won && !config.cluster.forced) {
                etcd_election::check_founder(etcd, config, net, election).await?;
            }
            Ok(Placement { restoration, etcd, is_stored: true, ..Placement::new(cluster, member) })
        }
        // As in etcd, restored data bootstraps a cluster regardless of `--initial-cluster-state`.
        (None, _) if config.cluster.joining && !is_unclaimed(disk, &config.data_dir) => {
            fetch_placement(config, net).await
        }
        (None, Some(startup)) => founding::resolve_placement(config, net, startup, election).await,
        (None, None) => Ok(placement_from_flags(config)),
    }
}

/// Returns whether etcd's membership overrides the flags. The flags take precedence if they list several members but
/// the snapshot was restored as a single member. The same restore may have been run on each machine, and each machine
/// would otherwise become a separate cluster.
fn etcd_membership_applies(config: &Config, etcd: &EtcdCluster) -> bool {
    let is_one_of_several = etcd.is_restored && !etcd.has_others() && config.others().next().is_some();
    config.cluster.invitation.is_none() && !is_one_of_several
}

/// Redeems the invitation, if there is one and the member has no data yet. Returns the members of the cluster,
/// including this member, and the CA that signs their peer certificates (empty if the cluster sent none).
pub(crate) async fn redeem_invitation(
    config: &Config,
    disk: &dyn Disk,
    net: &dyn PeerNet,
    startup: Option<&StartupInbox>,
) -> Result<Option<(Vec<InitialMember>, Bytes)>, JoinError> {
    let new = member_ids(disk, &config.data_dir).is_none();
    let Some(invitation) = config.cluster.invitation.as_ref().filter(|_| new) else { return Ok(None) };
    let to =
        Address { urls: vec![invitation.address.clone()], pin: invitation.token.pin, ..Address::default() };
    let secret = invitation.token.secret.to_be_bytes().to_vec().into();
    let ask = PeerRequest::Join(pb::Join { secret, peer_urls: config.advertise_peer.clone() });
    let reason = match request(&to, ask, JOIN_TIMEOUT, net).await {
        Ok(PeerResponse::Join(mut members)) => {
            let authority = std::mem::take(&mut members.authority);
            let initial = initial_members(config, members);
            warn_on_duplicate_name(config, &initial);
            return Ok(Some((initial, authority)));
        }
        Ok(PeerResponse::Declined(declined)) => declined.text,
        Ok(_) => PeerCallError::UnexpectedResponse.to_string(),
        Err(reason) => format!(
            "{reason}. Check the address. If that member was restored or lost its data, its tokens are no longer \
             valid; create a new one with `bramblectl member invite`"
        ),
    };
    if let Some(startup) = startup {
        net.listen(startup.inbox());
    }
    // Restarting the inviting member invalidates its invitations, but a machine that is already a member does not need
    // one. Retry with this machine's own certificate. If the cluster's CA did not sign that certificate, no member
    // would accept it later anyway.
    let to = Address { pin: None, ..to };
    let known = match request(&to, PeerRequest::Directory(pb::Directory {}), REQUEST_TIMEOUT, net).await {
        Ok(PeerResponse::Directory(members)) => Some(members),
        // The inviting member is unavailable. If this machine is a member that lost its data, its peers will contact
        // it.
        _ => match startup {
            Some(startup) => {
                startup.wait_for_identity(REQUEST_TIMEOUT).await.and_then(|theirs| theirs.members)
            }
            None => None,
        },
    };
    match known.filter(|members| find_own_placement(config, members).is_ok()) {
        Some(members) => Ok(Some((initial_members(config, members), Bytes::new()))),
        None => Err(JoinError::NotInvited { address: invitation.address.clone(), reason }),
    }
}

/// Two members may have the same name, but duplicate names make the logs confusing.
fn warn_on_duplicate_name(config: &Config, members: &[InitialMember]) {
    if members.iter().filter(|member| member.name == config.name).count() > 1 {
        tracing::warn!(
            name = config.name,
            "another member has the same name, which happens with cloned machines: set --name to tell them apart"
        );
    }
}

pub(crate) fn initial_members(config: &Config, members: pb::Members) -> Vec<InitialMember> {
    let member = |row: pb::PeerRow| {
        let own = is_at(&row, &config.advertise_peer);
        InitialMember { name: if own { config.name.clone() } else { row.name }, peer_urls: row.peer_urls }
    };
    members.members.into_iter().map(member).collect()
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

async fn fetch_placement(config: &Config, net: &dyn PeerNet) -> Result<Placement, JoinError> {
    let (started, mut reasons) = (Instant::now(), Vec::new());
    if config.others().next().is_none() {
        return Err(JoinError::Nobody { reasons: "the flag lists no other member".into() });
    }
    while started.elapsed() < JOIN_TIMEOUT {
        reasons.clear();
        for other in config.others() {
            match fetch_members(other, net).await {
                Ok(found) => return find_own_placement(config, &found),
                Err(reason) => reasons.push(format!("{}: {reason}", other.name)),
            }
        }
        sleep(RETRY_PAUSE).await;
    }
    Err(JoinError::Nobody { reasons: reasons.join("; ") })
}

fn find_own_placement(config: &Config, found: &pb::Members) -> Result<Placement, JoinError> {
    match by_url(&config.advertise_peer, found) {
        Some(row) => Ok(Placement::new(found.cluster, row.id)),
        None => Err(JoinError::Unknown { name: config.name.clone(), urls: config.advertise_peer.join(",") }),
    }
}

async fn fetch_members(member: &InitialMember, net: &dyn PeerNet) -> Result<pb::Members, PeerCallError> {
    match request(&address(member), PeerRequest::Directory(pb::Directory {}), REQUEST_TIMEOUT, net).await? {
        PeerResponse::Directory(members) => Ok(members),
        PeerResponse::Declined(declined) => Err(PeerCallError::Declined(declined.text)),
        _ => Err(PeerCallError::UnexpectedResponse),
    }
}

/// Returns the address of a member whose id is not known.
pub(crate) fn address(member: &InitialMember) -> Address {
    Address { urls: member.peer_urls.clone(), ..Address::default() }
}

/// Sends a request without cluster or member ids, for use before this machine has any.
pub(crate) async fn request(
    to: &Address,
    ask: PeerRequest,
    within: Duration,
    net: &dyn PeerNet,
) -> Result<PeerResponse, PeerCallError> {
    let greeting = Greeting { format: SUPPORTED_VERSION, ..Greeting::default() };
    let question = Question { greeting: Some(greeting), ask: Some(ask) };
    net.ask(to, question, within).await?.say.ok_or(PeerCallError::UnsupportedResponse)
}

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
         quorum is permanently lost, run `bramblectl recover` on the member with the newest data"
    );
    None
}

/// Returns whether a peer has recorded a different instance for this member. If so, this member has lost its votes and
/// the writes that it acknowledged, and must not vote as a founding member. Otherwise two wiped members out of three
/// could bootstrap a cluster without any of the third member's data.
async fn has_other_instance(urls: &[String], own: Ids, net: &dyn PeerNet, within: Duration) -> bool {
    let to = Address { urls: urls.to_vec(), ..Address::default() };
    // Any request type works, because the peer validates the sender's ids first.
    let ask = PeerRequest::ReadIndex(pb::ReadIndex {});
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
