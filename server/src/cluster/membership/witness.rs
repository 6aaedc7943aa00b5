//! Adds, replaces and removes the witness. `raft::witness` uses it.
//!
//! ```text
//!   this member ─ creates a record ─► witness
//!               ─ can you read it? ─► every other member
//!               ─ change ───────────► leader
//! ```
//! Each addition creates a new record with a new id, and the membership change needs both members. So a witness that has
//! lost its record cannot vote until both have admitted it again.
use std::time::Duration;

use bramble_core::members::{Members, Witness};
use bramble_witness::{
    Denial, Reply, Request, Secret, WitnessAction, WitnessError, WitnessToken, parse_address,
};
use futures_util::future::join_all;

use super::changes;
use super::witness_rules::{WitnessChangeError, check_fit, from_row};
use crate::cluster::call::PeerCallError;
use crate::cluster::state::Cluster;
use crate::error::Error;
use crate::peer::proto as pb;
use crate::peer::proto::change::Change as MemberChange;
use crate::peer::{PeerNet, PeerRequest, PeerResponse};
use crate::replica::Replica;

/// The timeout of a request to the witness. With one such request by each member, an addition still fails before
/// `bramblectl` gives up.
const WITNESS_TIMEOUT: Duration = Duration::from_secs(4);
/// The time for which a change waits for the deletion of a record that is no longer used.
const FORGET_TIMEOUT: Duration = Duration::from_secs(2);

/// The addresses of the witnesses that a change has added and removed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WitnessChange {
    /// The new witness.
    pub added: Option<String>,
    /// The witness that was removed or replaced.
    pub removed: Option<String>,
}

/// Adds a witness, replacing the current one if there is one.
pub(crate) async fn add(
    cluster: &Cluster,
    address: &str,
    token: &str,
) -> Result<WitnessChange, WitnessChangeError> {
    let address = parse_address(address)?;
    let token = token.parse::<WitnessToken>()?;
    wait_until_settled(cluster).await?;
    let (members, replaced) = current(cluster).await?;
    let incarnation = check_fit(&members)?;
    let random = || cluster.environment.entropy.next_u64();
    let secret = (u128::from(random()) << 64 | u128::from(random())).to_be_bytes();
    let witness = Witness { id: random().max(1), address, pin: token.pin, secret };
    let admit = WitnessAction::Admit {
        invitation: token.invitation,
        cluster: cluster.replica.ids.cluster,
        incarnation,
    };

    if let Err(error) = ask(net(cluster), &witness, admit, WITNESS_TIMEOUT).await {
        let member = cluster.config.name.clone();
        let reason = with_remedy(&error);
        return Err(WitnessChangeError::Unusable { member, address: witness.address, reason });
    }

    if let Err(error) = check_members(cluster, &members, Some(&witness)).await {
        forget(net(cluster), Some(witness)).await;
        return Err(error);
    }
    changes::change(cluster, MemberChange::Witness(row(Some(&witness)))).await?;
    Ok(WitnessChange { added: Some(witness.address), removed: forget(net(cluster), replaced).await })
}

pub(crate) async fn remove(cluster: &Cluster) -> Result<WitnessChange, WitnessChangeError> {
    let (members, witness) = current(cluster).await?;
    if members.is_voter(witness.as_ref().ok_or(WitnessChangeError::NoWitness)?.id) {
        // Without the witness, a cluster that is missing a member would have no quorum.
        check_members(cluster, &members, None).await?;
    }
    changes::change(cluster, MemberChange::Witness(row(None))).await?;
    Ok(WitnessChange { added: None, removed: forget(net(cluster), witness).await })
}

/// Gives a cluster that has just started, or gained its second member, time to finish that.
async fn wait_until_settled(cluster: &Cluster) -> Result<(), Error> {
    let deadline = cluster.replica.deadline();
    while check_fit(&current(cluster).await?.0) == Err(WitnessChangeError::Unsettled)
        && tokio::time::Instant::now() < deadline
    {
        tokio::time::sleep(cluster.replica.timing.heartbeat).await;
    }
    Ok(())
}

/// Returns the membership and the witness, no older than the leader's commit index.
async fn current(cluster: &Cluster) -> Result<(Members, Option<Witness>), Error> {
    cluster.replica.barrier.pass().await?;
    Ok((cluster.replica.raft.members(), cluster.replica.raft.witness()))
}

/// Checks that the other members are running, and that they support and reach the `new` witness.
async fn check_members(
    cluster: &Cluster,
    members: &Members,
    new: Option<&Witness>,
) -> Result<(), WitnessChangeError> {
    let others = members.peers.iter().filter(|(id, _)| **id != cluster.replica.ids.member);
    let checks = others.filter(|(id, _)| new.is_some() || members.is_voter(**id)).map(async |(id, peer)| {
        let member = if peer.name.is_empty() { format!("member {id:x}") } else { peer.name.clone() };
        let within = cluster.contacts.plus_round_trips(WITNESS_TIMEOUT + cluster.replica.timing.heartbeat, 2);
        match cluster.replica.raft.ask(*id, PeerRequest::TryWitness(row(new)), within).await {
            Ok(PeerResponse::TriedWitness(pb::TriedWitness { error })) if error.is_empty() => Ok(()),
            Ok(PeerResponse::TriedWitness(pb::TriedWitness { error })) => {
                Err(WitnessChangeError::Unusable { member, address: row(new).address, reason: error })
            }
            Ok(PeerResponse::Declined(declined)) => Err(WitnessChangeError::MemberDown {
                member,
                reason: format!("is not ready: {}", declined.text),
            }),
            Ok(_) => Err(WitnessChangeError::MemberDown {
                member,
                reason: PeerCallError::UnexpectedResponse.to_string(),
            }),
            Err(error) => Err(WitnessChangeError::MemberDown { member, reason: error.to_string() }),
        }
    });
    join_all(checks).await.into_iter().collect()
}

/// Handles another member's request to read the record of a witness that is about to be added.
pub(crate) async fn try_for_another(cluster: &Cluster, new: &pb::WitnessRow) -> pb::TriedWitness {
    let Some(witness) = from_row(new) else { return pb::TriedWitness::default() };
    let read = ask(net(cluster), &witness, WitnessAction::Read, WITNESS_TIMEOUT).await;
    pb::TriedWitness { error: read.err().as_ref().map(with_remedy).unwrap_or_default() }
}

/// Tells the leader that this member is about to stop, so that it takes the promise before writes pause.
pub(crate) async fn announce_stop(replica: &Replica) {
    let needs_promise =
        |witness: Witness| replica.raft.has_vote() && replica.raft.members().is_voter(witness.id);
    if replica.raft.witness().is_some_and(needs_promise) && !replica.failure.tripped() {
        replica.ask_leader(PeerRequest::Stopping(pb::Stopping {}), replica.timing.election).await;
    }
}

/// Deletes the record of a witness that is no longer in the membership. Returns its address.
async fn forget(net: &dyn PeerNet, unused: Option<Witness>) -> Option<String> {
    let unused = unused?;
    fence(net, &unused).await;
    Some(unused.address)
}

/// Deletes the record at a witness, so that it cannot elect a member of a former cluster. Returns whether it is gone.
pub(crate) async fn fence(net: &dyn PeerNet, witness: &Witness) -> bool {
    match delete_record(net, witness).await {
        Ok(()) => true,
        Err(error) => {
            tracing::warn!(
                %error,
                "cannot delete the record at the former witness; if it still exists, run `bramble-witness forget {:016x}` at {}",
                witness.id,
                witness.address
            );
            false
        }
    }
}

pub(crate) async fn delete_record(net: &dyn PeerNet, witness: &Witness) -> Result<(), WitnessError> {
    match ask(net, witness, WitnessAction::Forget, FORGET_TIMEOUT).await {
        Ok(_) | Err(WitnessError::Denied(Denial::NoRecord)) => Ok(()),
        Err(error) => Err(error),
    }
}

async fn ask(
    net: &dyn PeerNet,
    witness: &Witness,
    action: WitnessAction,
    within: Duration,
) -> Result<Reply, WitnessError> {
    let request = Request { id: witness.id, secret: Secret(witness.secret), seen: 0, action };
    net.ask_witness(witness, request, within).await
}

fn net(cluster: &Cluster) -> &dyn PeerNet {
    &**cluster.replica.raft.net()
}

fn with_remedy(error: &WitnessError) -> String {
    match error {
        WitnessError::Unreachable(_) => {
            format!("{error}; check the address, that bramble-witness is running, and the firewalls")
        }
        WitnessError::OtherCertificate => {
            "the token is from another witness; run `bramble-witness invite` at that address".to_owned()
        }
        WitnessError::Denied(Denial::Invitation) => format!("{error}; run `bramble-witness invite` again"),
        WitnessError::Denied(_) => error.to_string(),
    }
}

fn row(witness: Option<&Witness>) -> pb::WitnessRow {
    witness.map_or_else(pb::WitnessRow::default, |witness| pb::WitnessRow {
        id: witness.id,
        address: witness.address.clone(),
        pin: witness.pin.to_vec().into(),
        secret: witness.secret.to_vec().into(),
    })
}
