//! Renews leases in batches. A batch shares one confirmation of the leadership, and one exchange with the leader.
//!
//! ```text
//!   batch ─► leadership confirmed ─┬─► lease is known and not being revoked: renewed
//!                                  └─► any other: decided once the committed entries are applied
//! ```
//! The usual renewal does not wait for the apply thread. etcd's client gives up a lease if it gets no response for one TTL,
//! so a slow disk would lose the lease even though it never expired.
//!
//! A confirmation shows that no later leader was elected before the request began. A follower sends its term with the
//! batch. Where that confirms the leader (see `raft::pair_quorum`), a renewal takes one round trip.
use bramble_core::types::LeaseId;
use tokio::time::{Instant, timeout_at};

use super::clock::Renewal;
use super::{Leases, expiry};
use crate::error::{Error, NotNow, Refusal};
use crate::peer::proto as pb;
use crate::peer::proto::renewed::Outcome;
use crate::peer::{PeerRequest, PeerResponse};
use crate::raft::FollowerTerm;

/// Maximum number of renewals in a batch.
pub(crate) const RENEWAL_BATCH_MAX: usize = 1000;
/// Maximum number of batches of one stream that are in progress.
pub(crate) const RENEWAL_BATCHES_MAX: usize = 4;

/// The TTL in seconds of each lease of a batch; `None` for a lease that does not exist.
type Ttls = Vec<Option<i64>>;

impl Leases {
    /// Renews leases here or at the leader. Returns `None` if no leader has answered.
    pub(crate) async fn renew_anywhere(
        &self,
        ids: &[LeaseId],
        deadline: Instant,
    ) -> Result<Option<Ttls>, Error> {
        match self.renew_as_leader(ids, None, deadline).await? {
            Some(ttls) => Ok(Some(ttls)),
            None => Ok(Box::pin(self.forward(ids, deadline)).await),
        }
    }

    /// Handles renewals that another member has forwarded, and returns one response for each.
    pub(crate) async fn renew_for_another(
        &self,
        ids: &[LeaseId],
        follower: Option<FollowerTerm>,
    ) -> Vec<pb::Renewed> {
        let response = |outcome: Outcome, ttl_s| pb::Renewed { outcome: outcome.into(), ttl_s };
        let Ok(Some(ttls)) = self.renew_as_leader(ids, follower, self.replica.deadline()).await else {
            return vec![response(Outcome::NotLeader, 0); ids.len()];
        };
        let of_ttl = |ttl_s| match ttl_s {
            Some(ttl_s) => response(Outcome::Renewed, ttl_s),
            None => response(Outcome::Unknown, 0),
        };
        ttls.into_iter().map(of_ttl).collect()
    }

    /// Returns `None` if this member is not the leader.
    async fn renew_as_leader(
        &self,
        ids: &[LeaseId],
        follower: Option<FollowerTerm>,
        deadline: Instant,
    ) -> Result<Option<Ttls>, Error> {
        let Some(term) = self.clock.leading_term() else { return Ok(None) };
        // A lease must not expire while its renewal waits for a slow quorum. Extending it is safe even if this member
        // is no longer the leader.
        for id in ids {
            self.clock.renew(*id);
        }

        // Only successful renewals take the short way, because the others may have to wait for the apply thread.
        if let Some(follower) = follower
            && follower.term == term
            && self.replica.raft.read_index_with(follower).await.is_some()
        {
            let ttls: Ttls = ids.iter().map(|id| self.renew_at_once(*id).ttl_s()).collect();
            if ttls.iter().all(Option::is_some) {
                return Ok(Some(ttls));
            }
        }

        let index = self.replica.barrier.index_unless_current(deadline).await?;
        if !self.replica.leads() || self.replica.raft.status().term != term {
            return Ok(None);
        }

        let mut renewals: Vec<Renewal> = ids.iter().map(|id| self.renew_at_once(*id)).collect();
        if renewals.iter().any(|renewal| renewal.ttl_s().is_none()) {
            // A follower may have applied and acknowledged a grant or a revocation before this member.
            if let Some(index) = index {
                self.replica.applied_to(index, deadline).await?;
            }
            Box::pin(self.decide_the_rest(ids, &mut renewals, deadline)).await?;
        }

        let leads = !renewals.contains(&Renewal::NotLeading);
        Ok(leads.then(|| renewals.into_iter().map(Renewal::ttl_s).collect()))
    }

    /// Renews a lease without waiting for the apply thread.
    fn renew_at_once(&self, id: LeaseId) -> Renewal {
        if self.replica.is_revoking(id) { Renewal::Ending } else { self.clock.renew(id) }
    }

    /// Repeats the unsuccessful renewals until each is `Renewed`, `Unknown` or `NotLeading`.
    async fn decide_the_rest(
        &self,
        ids: &[LeaseId],
        renewals: &mut [Renewal],
        deadline: Instant,
    ) -> Result<(), Error> {
        loop {
            let mut checkpointed = Vec::new();
            for (id, renewal) in ids.iter().zip(&mut *renewals) {
                if renewal.ttl_s().is_none() {
                    *renewal = self.clock.renew(*id);
                }
                if *renewal == Renewal::Checkpointed {
                    checkpointed.push(*id);
                }
            }

            if !checkpointed.is_empty() {
                match expiry::take_back_checkpoints(&self.replica, checkpointed).await {
                    // If leadership has changed, the next iteration detects the change.
                    Ok(()) | Err(Error::Refused(Refusal::Overtaken)) => continue,
                    Err(error) => return Err(error),
                }
            }
            if !renewals.contains(&Renewal::Ending) && !renewals.contains(&Renewal::Checkpointing) {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(NotNow::ReadTimedOut.into());
            }
            self.clock.changed().await;
        }
    }

    async fn forward(&self, ids: &[LeaseId], deadline: Instant) -> Option<Ttls> {
        let term = timeout_at(deadline, self.replica.raft.term_as_voter()).await.ok()?;
        let within = deadline.saturating_duration_since(Instant::now());
        let request = |id: &LeaseId| PeerRequest::Renew(pb::Renew { lease: id.0 });

        let last = term.map(|term| PeerRequest::FollowerTerm(pb::FollowerTerm { term }));
        let responses = match (ids, &last) {
            ([id], None) => vec![self.replica.ask_leader(request(id), within).await?],
            _ => {
                self.replica
                    .raft
                    .stream_to_leader(ids.iter().map(request).chain(last).collect(), within)
                    .await?
            }
        };

        let mut ttls = Vec::with_capacity(ids.len());
        for response in responses {
            let PeerResponse::Renewed(renewed) = response else { return None };
            ttls.push(match renewed.outcome() {
                Outcome::Renewed => Some(renewed.ttl_s),
                Outcome::Unknown => None,
                Outcome::NotLeader => return None,
            });
        }
        (ttls.len() == ids.len()).then_some(ttls)
    }
}
