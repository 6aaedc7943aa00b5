//! Handles join requests: adds a machine to the cluster if it presents a valid invitation.
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::changes;
use crate::cluster::call;
use crate::cluster::identity::exchange;
use crate::cluster::state::Cluster;
use crate::cluster::state::invitations::InvitationUse;
use crate::error::{Error, MembersError};
use crate::peer::PeerResponse;
use crate::peer::proto as pb;
use crate::peer::tls::PeerTls;

/// How long to retry adding the machine. Must be less than `join::JOIN_TIMEOUT`, after which the machine gives up.
const ADD_TIMEOUT: Duration = Duration::from_secs(15);
/// Pause between two attempts to add the machine.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Why a join request was refused. The joining machine prints the message.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinRefusal {
    #[error(
        "this invitation was used, has expired, or was issued by another member or before this member restarted; \
         create a new one with `bramblectl member invite`"
    )]
    InvalidInvitation,
    #[error(transparent)]
    MemberAdd(Error),
    #[error("the cluster has no leader; run the command again")]
    NoLeader,
}

/// Adds the machine that presents an invitation, and returns all members.
///
/// # Errors
/// [`JoinRefusal`]: the machine was not added, or the membership cannot be read.
pub(crate) async fn answer(cluster: &Cluster, join: pb::Join) -> Result<PeerResponse, JoinRefusal> {
    if let Some((secret, call::CHECK_ONLY)) = join.secret.split_first_chunk() {
        if !cluster.invitations.is_unused(
            u128::from_be_bytes(*secret),
            &join.peer_urls,
            cluster.environment.clock.now(),
        ) {
            return Err(JoinRefusal::InvalidInvitation);
        }
        return Ok(PeerResponse::Identity(exchange::prompt_identity(cluster).await));
    }

    let secret = <[u8; 16]>::try_from(&join.secret[..]).map_or(0, u128::from_be_bytes);
    let Some(found) = cluster.invitations.redeem(secret, &join.peer_urls, cluster.environment.clock.now())
    else {
        return Err(JoinRefusal::InvalidInvitation);
    };

    // A member that lost its data, including its certificate, rejoins by invitation. Its URLs are already in the
    // membership.
    if found == InvitationUse::Unused
        && let Err(error) = add_with_retry(cluster, join.peer_urls.clone()).await
        && error != Error::Members(MembersError::UrlsExist)
    {
        cluster.invitations.release(secret, &join.peer_urls);
        return Err(JoinRefusal::MemberAdd(error));
    }

    let members = changes::linearizable_members(cluster).await;
    let members = members.ok_or(JoinRefusal::NoLeader)?;
    let authority = cluster.config.cluster.tls.as_ref().and_then(PeerTls::authority).unwrap_or_default();
    Ok(PeerResponse::Join(pb::Members { authority: authority.into(), ..members }))
}

/// Adds the machine as a member. A leader of version 0.1.0 refuses that until earlier ones have started.
async fn add_with_retry(cluster: &Cluster, peer_urls: Vec<String>) -> Result<u64, Error> {
    let deadline = Instant::now() + ADD_TIMEOUT;
    loop {
        match changes::add_invited(cluster, peer_urls.clone()).await {
            Err(Error::Members(MembersError::NotEnoughStarted | MembersError::Unhealthy))
                if Instant::now() < deadline =>
            {
                sleep(RETRY_PAUSE).await;
            }
            done => return done,
        }
    }
}
