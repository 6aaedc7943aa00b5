//! The requests of a machine that has or had a store, and may have to join another cluster.
use std::time::Duration;

use bramble_core::data_dir::DirectoryState;
use bramble_core::members::Incarnation;
use bramble_setup::startup::{Situation, TokenState, shares_url};
use futures_util::StreamExt;

use crate::cluster::call::{self, PeerCallError};
use crate::cluster::identity::roll_call::{self, ANSWER_TIMEOUT, Sighting};
use crate::cluster::identity::rules::{by_url, initial_members};
use crate::cluster::origin::ids::added_member_id;
use crate::cluster::origin::placement::member_lines;
use crate::config::Settings;
use crate::peer::greeting::SUPPORTED_VERSION;
use crate::peer::proto::change::Change as MemberChange;
use crate::peer::proto::changed::Outcome;
use crate::peer::{
    Address, Authenticated, Greeting, PeerNet, PeerRequest, PeerResponse, Question, proto as pb,
};

const ADD_TIMEOUT: Duration = Duration::from_secs(10);

/// Asks the inviting member about the token, without redeeming it.
pub(crate) async fn check_token(config: &Settings, own: &Situation, net: &dyn PeerNet) -> TokenState {
    let Some(invitation) = &config.invitation else { return TokenState::Unneeded };
    let to =
        Address { urls: vec![invitation.address.clone()], pin: invitation.token.pin, ..Address::default() };
    let secret = [&invitation.token.secret.to_be_bytes(), call::CHECK_ONLY].concat().into();

    let check = PeerRequest::Join(pb::Join { secret, peer_urls: config.advertise_peer.clone() });
    let Ok(PeerResponse::Identity(theirs)) = call::request(&to, check, ANSWER_TIMEOUT, net).await else {
        return TokenState::Spent;
    };

    let members = theirs.members.unwrap_or_default();
    let is_predecessor =
        own.incarnation.descends_from(Incarnation { id: theirs.incarnation, replaces: theirs.replaces });
    let is_other_incarnation = own.incarnation.agreed().is_some_and(|id| id != theirs.incarnation);

    if !is_predecessor
        && let DirectoryState::Member(ids) = own.state
        && let Some(row) = members.members.iter().find(|row| row.instance == ids.instance)
    {
        let is_inviter = members.members.len() == 1
            || shares_url(&row.peer_urls, std::slice::from_ref(&invitation.address));
        return check_clone(row, is_inviter, config, net).await;
    }

    match own.state {
        _ if is_predecessor => TokenState::Related,
        // The member is still joining, or was removed and is invited again.
        DirectoryState::Member(ids) if ids.cluster == members.cluster && !is_other_incarnation => {
            TokenState::Related
        }
        _ if theirs.replaces != 0 || by_url(&config.advertise_peer, &members).is_some() => {
            TokenState::Related
        }
        _ => TokenState::Unrelated,
    }
}

/// `row` is the member that has this machine's store. It is this machine, perhaps at a former address, unless it runs.
async fn check_clone(
    row: &pb::PeerRow,
    is_inviter: bool,
    config: &Settings,
    net: &dyn PeerNet,
) -> TokenState {
    if shares_url(&row.peer_urls, &config.advertise_peer) {
        return if is_inviter { TokenState::CloneAtSameAddress } else { TokenState::Unneeded };
    }

    let runs_there = async || {
        let seen = roll_call::ask(vec![row.peer_urls.clone()], net).next().await;
        seen.is_some_and(|seen| seen.identity.at.is_some())
    };
    if is_inviter || runs_there().await { TokenState::Clone } else { TokenState::Unneeded }
}

/// Adds this machine to a peer's cluster, unless it is listed there. Returns the content of its BELONGS file.
pub(crate) async fn enlist(
    config: &Settings,
    peer: &Authenticated<Sighting>,
    now_s: u64,
    net: &dyn PeerNet,
) -> Result<String, PeerCallError> {
    let members = peer.identity.members.clone().unwrap_or_default();
    let belongs = member_lines(config, &initial_members(config, members.clone()));
    if by_url(&config.advertise_peer, &members).is_some() {
        return Ok(belongs);
    }

    let id = added_member_id(&config.advertise_peer, &config.initial_cluster_token, now_s);
    // As for an invitation, a member that is missing must not prevent the addition: see `add_invited`.
    let row = pb::PeerRow {
        id,
        peer_urls: config.advertise_peer.clone(),
        is_invited: true,
        ..pb::PeerRow::default()
    };
    let question = Question {
        greeting: Some(Greeting {
            cluster: members.cluster,
            from: id,
            format: SUPPORTED_VERSION,
            ..Greeting::default()
        }),
        ask: Some(PeerRequest::Change(pb::Change { change: Some(MemberChange::Add(row)) })),
    };

    // Only the leader accepts the change.
    let mut refusal = Outcome::NotLeader;
    for member in members.members {
        let to = Address { urls: member.peer_urls, ..Address::default() };
        let answer = net.ask(&to, question.clone(), ADD_TIMEOUT).await.ok().and_then(|answer| answer.say);
        let Some(PeerResponse::Changed(changed)) = answer else { continue };
        match changed.outcome() {
            Outcome::Done | Outcome::UrlsExist => return Ok(belongs),
            Outcome::NotLeader => {}
            other => refusal = other,
        }
    }
    Err(PeerCallError::Declined(format!("it accepts no new member now ({})", refusal.as_str_name())))
}
