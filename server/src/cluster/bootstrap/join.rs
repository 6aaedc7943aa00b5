//! Decides whether a new data directory belongs to a new cluster or to an existing one.
use std::time::Duration;

use bramble_core::data_dir::{Ids, is_unopened, member_ids};
use bramble_core::disk::Disk;
use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::founding::Patience;
use super::join_error::JoinError;
use super::{etcd_election, founding};
use crate::cluster::call::{PeerCallError, address, request, send};
use crate::cluster::identity::rules::{by_url, initial_members};
use crate::cluster::origin::etcd_cluster::EtcdCluster;
use crate::cluster::origin::placement::{Placement, placement_from_flags};
use crate::cluster::origin::restored::Restoration;
use crate::cluster::startup_inbox::StartupInbox;
use crate::config::{InitialMember, Settings};
use crate::peer::greeting::SUPPORTED_VERSION;
use crate::peer::proto as pb;
use crate::peer::tls::PeerTls;
use crate::peer::{Address, JoinRequest, PeerNet, PeerRequest, PeerResponse};

/// How long a new machine keeps trying to reach the cluster.
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for a request to one member.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause before the machine queries all members again.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Determines this member's ids from its data directory, from its peers, or from its flags. `etcd` describes the etcd
/// cluster from which the member's data was imported.
pub(crate) async fn resolve_placement(
    config: &mut Settings,
    etcd: Option<EtcdCluster>,
    disk: &dyn Disk,
    net: &dyn PeerNet,
    startup: Option<&StartupInbox>,
    patience: Patience,
) -> Result<Placement, JoinError> {
    let election = patience.election;
    let stored = member_ids(disk, &config.data_dir);
    if let Some(etcd) = etcd.as_ref().filter(|etcd| stored.is_none() && etcd_membership_applies(config, etcd))
    {
        return etcd_election::resolve_placement(etcd.clone(), config, disk, net, startup, election).await;
    }

    match (stored, startup) {
        (Some(Ids { cluster, member, .. }), _) => {
            let restoration = Restoration::noted(disk, &config.data_dir).map_err(JoinError::DataDir)?;
            let etcd = etcd.filter(|etcd| (etcd.cluster, etcd.member) == (cluster, member));
            let has_won = restoration.as_ref().is_some_and(|agreed| agreed.without_data.is_empty());
            if let Some(etcd) = etcd.as_ref().filter(|_| has_won && !config.cluster.forced) {
                etcd_election::check_founder(etcd, config, net, election).await?;
            }
            Ok(Placement { restoration, etcd, is_stored: true, ..Placement::new(cluster, member) })
        }
        // As in etcd, restored data bootstraps a cluster regardless of `--initial-cluster-state`.
        (None, _) if config.cluster.joining && !is_unopened(disk, &config.data_dir) => {
            fetch_placement(config, net, startup).await
        }
        (None, Some(startup)) => founding::resolve_placement(config, disk, net, startup, patience).await,
        (None, None) => Ok(placement_from_flags(config)),
    }
}

/// Returns whether etcd's membership overrides the flags. The flags take precedence if they list several members but
/// the snapshot was restored as a single member. The same restore may have been run on each machine, and each machine
/// would otherwise become a separate cluster.
pub(crate) fn etcd_membership_applies(config: &Settings, etcd: &EtcdCluster) -> bool {
    let is_one_of_several = etcd.is_restored && !etcd.has_others() && config.others().next().is_some();
    config.invitation.is_none() && !is_one_of_several
}

/// Redeems the invitation, if there is one and the member has no data yet. Returns the members of the cluster,
/// including this member, and the CA that signs their peer certificates (empty if the cluster sent none).
pub(crate) async fn redeem_invitation(
    config: &Settings,
    disk: &dyn Disk,
    net: &dyn PeerNet,
    startup: Option<&StartupInbox>,
) -> Result<Option<(Vec<InitialMember>, Bytes)>, JoinError> {
    let new = member_ids(disk, &config.data_dir).is_none();
    let Some(invitation) = config.invitation.as_ref().filter(|_| new) else { return Ok(None) };
    let to =
        Address { urls: vec![invitation.address.clone()], pin: invitation.token.pin, ..Address::default() };
    let secret = invitation.token.secret;
    let retry_secret = config.cluster.tls.as_ref().and_then(|files| PeerTls::retry_secret(files, secret));
    let join = JoinRequest {
        join: pb::Join {
            secret: secret.to_be_bytes().to_vec().into(),
            peer_urls: config.advertise_peer.clone(),
        },
        format: SUPPORTED_VERSION,
        retry_secret: retry_secret.unwrap_or(0),
    };

    let reason = match send(&to, join.into_question(), JOIN_TIMEOUT, net).await {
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
             valid; create a new one with `bramblectl member invite` or `Handle::invite`"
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
                startup.wait_for_identity(REQUEST_TIMEOUT).await.and_then(|theirs| theirs.members.clone())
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
fn warn_on_duplicate_name(config: &Settings, members: &[InitialMember]) {
    if members.iter().filter(|member| member.name == config.name).count() > 1 {
        tracing::warn!(
            name = config.name,
            "another member has the same name, which happens with cloned machines: set --name to tell them apart"
        );
    }
}

async fn fetch_placement(
    config: &mut Settings,
    net: &dyn PeerNet,
    startup: Option<&StartupInbox>,
) -> Result<Placement, JoinError> {
    let started = Instant::now();
    let mut reasons = Vec::new();
    if config.others().next().is_none() {
        return Err(JoinError::Nobody { reasons: "the flag lists no other member".into() });
    }

    while started.elapsed() < JOIN_TIMEOUT {
        reasons.clear();
        for other in config.others() {
            match fetch_members(other, net).await {
                Ok(found) => return find_own_placement(config, &found),
                Err(reason) => {
                    reasons.push(format!("{} at {}: {reason}", other.name, other.peer_urls.join(",")))
                }
            }
        }
        if let Some(startup) = startup.filter(|_| started.elapsed() >= REQUEST_TIMEOUT) {
            startup.report_wait(&reason_to_wait(config));
        }
        sleep(RETRY_PAUSE).await;

        // A member that was just restarted with another peer URL needs some seconds to announce it.
        if let Some(invitation) = &config.invitation {
            let inviter = InitialMember { name: String::new(), peer_urls: vec![invitation.address.clone()] };
            if let Ok(current) = fetch_members(&inviter, net).await {
                config.cluster.initial = initial_members(config, current);
            }
        }
    }

    let reasons = reasons.join("; ");
    Err(match &config.invitation {
        Some(invitation) => JoinError::AdvertisedUnreachable { address: invitation.address.clone(), reasons },
        None => JoinError::Nobody { reasons },
    })
}

/// Omits the members' answers. A member that waits too quotes this text in its answer, so the text would keep growing.
pub(crate) fn reason_to_wait(config: &Settings) -> String {
    let urls: Vec<_> = config.others().map(|other| other.peer_urls.join(",")).collect();
    format!(
        "this member has no data, and no member of the cluster that it joins answers. Start one of them, or check their \
         URLs: {}",
        urls.join(", ")
    )
}

fn find_own_placement(config: &Settings, found: &pb::Members) -> Result<Placement, JoinError> {
    match by_url(&config.advertise_peer, found) {
        Some(row) => Ok(Placement { is_joined: true, ..Placement::new(found.cluster, row.id) }),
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
