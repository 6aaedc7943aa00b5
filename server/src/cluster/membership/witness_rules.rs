//! When a cluster can have a witness, and why a change of its witness fails.
use bramble_core::members::{Members, Witness};
use bramble_witness::{BadAddress, BadToken};

use crate::error::Error;
use crate::peer::proto as pb;

/// Why a witness was not added or removed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WitnessChangeError {
    /// The address or the token is malformed.
    #[error("{0}")]
    Invalid(String),
    /// The cluster has this many voting members.
    #[error("a witness serves a cluster of exactly two voting members, and this cluster has {0}")]
    NotTwoMembers(usize),
    /// The cluster has no witness.
    #[error("this cluster has no witness")]
    NoWitness,
    /// A member is still joining, or the store has no incarnation yet.
    #[error("a member is still joining, or an upgrade is in progress; try again once it has finished")]
    Unsettled,
    /// A member did not respond.
    #[error("{member} {reason}; all members must be running to change the witness")]
    MemberDown {
        /// The member's name.
        member: String,
        /// The error.
        reason: String,
    },
    /// The witness refused the token, or a member cannot reach it.
    #[error("{member} cannot use the witness at {address}: {reason}")]
    Unusable {
        /// The member's name.
        member: String,
        /// The witness's address.
        address: String,
        /// The error, and the remedy.
        reason: String,
    },
    /// The request failed like any other membership change.
    #[error(transparent)]
    Request(#[from] Error),
}

impl From<BadAddress> for WitnessChangeError {
    fn from(error: BadAddress) -> Self {
        WitnessChangeError::Invalid(error.to_string())
    }
}

impl From<BadToken> for WitnessChangeError {
    fn from(error: BadToken) -> Self {
        WitnessChangeError::Invalid(error.to_string())
    }
}

/// Checks that the cluster can have a witness, and returns its incarnation.
pub(crate) fn check_fit(members: &Members) -> Result<u64, WitnessChangeError> {
    let voting: Vec<u64> = members.peers.keys().copied().filter(|id| members.votes(*id)).collect();
    if voting.len() != 2 {
        return Err(WitnessChangeError::NotTwoMembers(voting.len()));
    }
    let is_settled = voting.iter().all(|id| members.is_voter(*id));
    members.incarnation().agreed().filter(|_| is_settled).ok_or(WitnessChangeError::Unsettled)
}

pub(crate) fn from_row(row: &pb::WitnessRow) -> Option<Witness> {
    let pin = row.pin[..].try_into().ok()?;
    let secret = row.secret[..].try_into().ok()?;
    Some(Witness { id: row.id, address: row.address.clone(), pin, secret })
}
