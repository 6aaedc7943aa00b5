//! Leases: renewal, remaining time and expiry.
//!
//! Only the leader decides when a lease expires, by its [lease time](lease_time). Followers forward renewals and TTL
//! queries to the leader.
mod clock;
mod expiry;
mod lease_time;
mod piggyback;
mod renewals;
mod service;

use std::sync::Arc;
use std::time::Duration;

use bramble_core::auth::Need;
use bramble_core::error::ReadError;
use bramble_core::store::AnswerBudget;
use bramble_core::types::LeaseId;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use self::clock::ExpiryOrder;
use crate::config::Config;
use crate::environment::Environment;
use crate::error::Error;
use crate::metrics::Metrics;
use crate::peer::proto as pb;
use crate::peer::{PeerRequest, PeerResponse};
use crate::replica::{CheckedUser, Replica, View};
pub(crate) use clock::LeaseClock;
pub(crate) use piggyback::LeasePiggyback;
pub(crate) use renewals::{RENEWAL_BATCH_MAX, RENEWAL_BATCHES_MAX};

/// Creates the lease clock and the queue of lease expiries that piggyback on other proposals. The replica needs both to
/// start.
pub(crate) fn new_clock(
    environment: &Environment,
    config: &Config,
    metrics: &Metrics,
) -> (Arc<LeaseClock>, Arc<LeasePiggyback>) {
    let clock = Arc::new(LeaseClock::new(environment.clock.clone(), config.lease_checkpoints));
    let expired = metrics.raft.leases_expired.clone();
    (clock.clone(), Arc::new(LeasePiggyback::new(clock, expired)))
}

/// The leases of a running member.
pub(crate) struct Leases {
    clock: Arc<LeaseClock>,
    piggyback: Arc<LeasePiggyback>,
    replica: Arc<Replica>,
    environment: Environment,
    /// The progress at the last confirmation of the service; `None` until clients are admitted.
    progress: Mutex<Option<service::ServiceProgress>>,
}

/// The time until a lease expires.
#[derive(PartialEq)]
pub(crate) enum TimeLeft {
    Known(Duration),
    NoLease,
    NoLeader,
}

impl Leases {
    pub(crate) fn new(
        clock: Arc<LeaseClock>,
        piggyback: Arc<LeasePiggyback>,
        replica: Arc<Replica>,
        environment: Environment,
    ) -> Leases {
        Leases { clock, piggyback, replica, environment, progress: Mutex::default() }
    }

    /// Expires leases for as long as the node runs.
    pub(crate) async fn expire(self: Arc<Leases>) {
        expiry::run(self).await;
    }

    /// Waits up to 100 ms for the leases to change or for this member to become the leader.
    pub(crate) async fn changed(&self) {
        self.clock.changed().await;
    }

    /// Returns whether this member is the leader and knows every lease whose grant was acknowledged.
    ///
    /// This check needs the read barrier for two reasons. Another member may have become the leader without this member
    /// knowing. Also, a follower that forwarded a grant may have applied and acknowledged the grant before the leader
    /// applied it.
    async fn knows_leases(&self) -> Result<bool, Error> {
        if self.clock.leading_term().is_none() {
            return Ok(false);
        }
        self.replica.barrier.pass().await?;
        Ok(self.replica.leads())
    }

    /// Returns the remaining time of a lease, if this member is the leader.
    async fn remaining(&self, id: LeaseId) -> Result<TimeLeft, Error> {
        if !self.knows_leases().await? {
            return Ok(TimeLeft::NoLeader);
        }

        let (is_leader, left) = self.clock.remaining(id);
        Ok(if is_leader { left.map_or(TimeLeft::NoLease, TimeLeft::Known) } else { TimeLeft::NoLeader })
    }

    /// Returns the remaining time of a lease according to the leader's clock.
    ///
    /// On return, this member's state is at least as recent as the leader's response.
    pub(crate) async fn remaining_anywhere(&self, id: LeaseId, deadline: Instant) -> Result<TimeLeft, Error> {
        let local = self.remaining(id).await?;
        if local != TimeLeft::NoLeader {
            return Ok(local);
        }

        let within = deadline.saturating_duration_since(Instant::now());
        let response =
            self.replica.ask_leader(PeerRequest::Remaining(pb::Remaining { lease: id.0 }), within).await;
        let Some(PeerResponse::Remaining(pb::Left { leads: true, left_ms })) = response else {
            return Ok(TimeLeft::NoLeader);
        };

        self.replica.barrier.pass().await?;
        Ok(u64::try_from(left_ms).map(Duration::from_millis).map_or(TimeLeft::NoLease, TimeLeft::Known))
    }

    /// Handles a TTL query forwarded by another member.
    pub(crate) async fn remaining_for_another(&self, id: LeaseId) -> pb::Left {
        match self.remaining(id).await {
            Ok(TimeLeft::Known(left)) => pb::Left { leads: true, left_ms: left.as_millis() as i64 },
            Ok(TimeLeft::NoLease) => pb::Left { leads: true, left_ms: -1 },
            Ok(TimeLeft::NoLeader) | Err(_) => pb::Left { leads: false, left_ms: -1 },
        }
    }

    /// Returns the ids of all leases, or `None` if the list exceeds the memory budget `room`. On the leader, the ids
    /// are ordered by expiry. Fails unless `user` may read the keys of every lease.
    pub(crate) fn list(
        &self,
        view: &View,
        user: &CheckedUser,
        room: AnswerBudget<'_>,
    ) -> Result<Option<Vec<LeaseId>>, ReadError> {
        let ordered = match self.clock.by_expiry(room) {
            ExpiryOrder::OverBudget => return Ok(None),
            ExpiryOrder::Listed(ids) => Some(ids),
            ExpiryOrder::NotLeader => None,
        };
        if user.is_none() && ordered.is_some() {
            return Ok(ordered);
        }

        let Some(leases) = view.leases_within(room)? else { return Ok(None) };
        if let Some(origin) = user {
            leases.iter().try_for_each(|lease| view.permit(origin, &Need::ReadLease(lease.id)))?;
        }
        Ok(ordered.or_else(|| Some(leases.iter().map(|lease| lease.id).collect())))
    }
}

/// Returns the keys attached to a lease, or `None` if they exceed the memory budget `room`.
pub(crate) fn read_keys(
    view: &View,
    user: &CheckedUser,
    id: LeaseId,
    room: AnswerBudget<'_>,
) -> Result<Option<Vec<Bytes>>, ReadError> {
    if let Some(origin) = user {
        view.permit(origin, &Need::ReadLease(id))?;
    }
    Ok(view.lease_keys_within(id, room)?)
}

/// Returns the minimum TTL in seconds: one and a half election timeouts, rounded up.
pub(crate) fn ttl_min_s(election: Duration) -> i64 {
    (election * 3 / 2).as_secs_f64().ceil() as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shortest_ttl_is_etcds() {
        assert_eq!(ttl_min_s(Duration::from_millis(1000)), 2);
        assert_eq!(ttl_min_s(Duration::from_millis(2000)), 3);
        assert_eq!(ttl_min_s(Duration::from_millis(5000)), 8);
    }
}
