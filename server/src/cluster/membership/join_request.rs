//! Handles join requests: adds a machine to the cluster if it presents a valid invitation.
use super::changes;
use crate::cluster::call;
use crate::cluster::identity::exchange;
use crate::cluster::identity::rules::by_url;
use crate::cluster::state::Cluster;
use crate::cluster::state::invitations::{InvitationUse, Receipt};
use crate::error::{Error, MembersError};
use crate::peer::proto as pb;
use crate::peer::tls::PeerTls;
use crate::peer::{JoinRequest, PeerResponse};

/// Why a join request was refused. The joining machine prints the message.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinRefusal {
    #[error(
        "this invitation was used, has expired, or was issued by another member or before this member restarted; \
         create a new one with `bramblectl member invite` or `Handle::invite`"
    )]
    InvalidInvitation,
    #[error(transparent)]
    MemberAdd(Error),
    #[error("the cluster has no leader; run the command again")]
    NoLeader,
}

/// A request whose token this member has issued.
pub(crate) struct Invited {
    request: JoinRequest,
    secret: u128,
    /// Whether the machine only asks whether the token is valid, and for which cluster.
    is_check: bool,
}

impl Invited {
    /// Returns the highest state version that the machine supports.
    pub(crate) fn format(&self) -> u32 {
        self.request.format
    }
}

/// Checks the token of a request.
///
/// # Errors
/// [`JoinRefusal::InvalidInvitation`].
pub(crate) fn authenticate(cluster: &Cluster, request: JoinRequest) -> Result<Invited, JoinRefusal> {
    let (secret, is_check) = match request.join.secret.split_first_chunk() {
        Some((secret, [])) => (u128::from_be_bytes(*secret), false),
        Some((secret, call::CHECK_ONLY)) => (u128::from_be_bytes(*secret), true),
        _ => return Err(JoinRefusal::InvalidInvitation),
    };

    let now = cluster.environment.clock.now();
    match cluster.invitations.state(secret, &request.join.peer_urls, now) {
        Some(InvitationUse::Unused) => Ok(Invited { request, secret, is_check }),
        Some(InvitationUse::Used) if !is_check => Ok(Invited { request, secret, is_check }),
        _ => Err(JoinRefusal::InvalidInvitation),
    }
}

/// Adds the invited machine, and returns all members.
///
/// # Errors
/// [`JoinRefusal`]: the machine was not added, or the membership cannot be read.
pub(crate) async fn answer(cluster: &Cluster, invited: Invited) -> Result<PeerResponse, JoinRefusal> {
    let Invited { request: JoinRequest { join, retry_secret, .. }, secret, is_check } = invited;
    if is_check {
        return Ok(PeerResponse::Identity(exchange::prompt_identity(cluster).await));
    }

    let invitations = &cluster.invitations;
    let found = invitations.reserve(secret, &join.peer_urls, cluster.environment.clock.now());
    // A member that lost its data, including its certificate, rejoins by invitation. Its URLs are already in the
    // membership.
    if found.ok_or(JoinRefusal::InvalidInvitation)? == InvitationUse::Unused
        && let Err(error) = changes::add_invited(cluster, join.peer_urls.clone()).await
        && error != Error::Members(MembersError::UrlsExist)
    {
        invitations.release(secret, &join.peer_urls);
        return Err(JoinRefusal::MemberAdd(error));
    }

    let members = changes::linearizable_members(cluster).await.ok_or(JoinRefusal::NoLeader)?;
    let row = by_url(&join.peer_urls, &members).ok_or(JoinRefusal::InvalidInvitation)?;
    let authority = cluster.config.cluster.tls.as_ref().and_then(PeerTls::authority).unwrap_or_default();

    // The keys go only to a machine that can show that it has begun the join.
    let may_retry = retry_secret != 0 || authority.is_empty();
    let receipt = Receipt { retry_secret, member: row.id, instance: row.instance, may_retry };
    if !invitations.redeem(secret, &join.peer_urls, receipt) {
        return Err(JoinRefusal::InvalidInvitation);
    }
    Ok(PeerResponse::Join(pb::Members { authority: authority.into(), ..members }))
}
