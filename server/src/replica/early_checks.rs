//! Keeps a change out of the log if applying it would refuse it, so that a refused request causes no disk write.
//!
//! These checks read this member's state, which may lag: the cluster may have cleared the alarm or granted the
//! permission since. So a refusal stands only if the check repeats it behind the read barrier. On a member that cannot
//! pass the barrier, the request times out as `Unavailable`, and clients try another member.
use std::sync::atomic::Ordering;

use bramble_core::auth::{Need, needs_of};
use bramble_core::command::{Action, Origin};
use bramble_core::error::Refusal;
use bramble_core::types::Op;

use super::Replica;
use super::access::CheckedUser;
use super::answers::Caller;
use super::state::has_space_alarm;
use crate::error::Error;

/// kube-apiserver writes this key before each of its compactions, so it cannot compact while puts are refused.
pub(crate) const API_SERVER_KEY: &str = "compact_rev_key";

/// Returns whether this is the transaction with which an API server begins a compaction.
pub(super) fn begins_compaction(action: &Action) -> bool {
    let Action::Txn(txn) = action else { return false };
    matches!(&txn.success[..], [Op::Put(put)] if put.key == API_SERVER_KEY)
}

/// Whether a change fits.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Room {
    Enough,
    AlarmIsActive,
    /// This member's quota or disk would be exceeded.
    Exhausted,
}

impl Replica {
    /// Checks the permissions for `action` and returns the proposing user. They are checked again when the entry is
    /// applied.
    pub(super) async fn proposing_user(&self, caller: &Caller, action: &Action) -> Result<Origin, Error> {
        Ok(self.permit_change(caller, || needs_of(action)).await?.unwrap_or_default())
    }

    /// Identifies the caller of a change, and checks that it has all the permissions in `needs`.
    pub(crate) async fn permit_change(
        &self,
        caller: &Caller,
        needs: impl Fn() -> Vec<Need>,
    ) -> Result<CheckedUser, Error> {
        self.admit(caller)?;
        self.until_identified().await?;
        let check = || async {
            let seen = self.access.look(caller).await?;
            self.access.permit(&seen, &needs).await?;
            Ok(seen.user)
        };

        match check().await {
            Err(Error::Refused(_)) => self.catch_up().await?,
            checked => return checked,
        }
        check().await
    }

    /// Rejects a change that needs `cost` bytes if there is no space, and raises the alarm if it is not already active.
    pub(super) async fn admit_space(&self, cost: u64) -> Result<(), Error> {
        if cost == 0 || self.room_for(cost)? == Room::Enough {
            return Ok(());
        }

        self.catch_up().await?;
        match self.room_for(cost)? {
            Room::Enough => return Ok(()),
            Room::AlarmIsActive => {}
            Room::Exhausted => self.gate.raise_alarm(self).await,
        }
        Err(Refusal::NoSpace.into())
    }

    /// Like [`Replica::admit_space`], for the transaction that [`begins_compaction`].
    pub(super) async fn admit_compactor(&self, cost: u64) -> Result<(), Error> {
        let admitted = self.admit_space(cost).await;
        let is_refused = matches!(admitted, Err(Error::Refused(Refusal::NoSpace)));
        self.has_refused_compactor.store(is_refused, Ordering::Relaxed);
        admitted
    }

    fn room_for(&self, cost: u64) -> Result<Room, Error> {
        if has_space_alarm(&self.view()?) {
            Ok(Room::AlarmIsActive)
        } else if self.gate.admits(cost, &|| self.db_bytes()) {
            Ok(Room::Enough)
        } else {
            Ok(Room::Exhausted)
        }
    }

    async fn catch_up(&self) -> Result<(), Error> {
        // Boxed, because every layer above copies the future of each write.
        Box::pin(self.barrier.pass()).await
    }
}
