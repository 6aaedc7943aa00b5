//! The in-process client handle, and the helpers shared by all its methods.
use std::sync::Arc;

use bramble_core::auth::Need;
use bramble_core::error::Fatal;
use bramble_core::store::Reply;
use tokio::time::{Instant, timeout_at};

use super::services::Services;
use crate::error::{Error, NotNow};
use crate::limits::blocking_pool::BlockingPool;
use crate::metrics::Metrics;
use crate::replica::answers::{Answer, Caller, Consistency, Header, Identity};
use crate::replica::{Replica, UserView};
use crate::trace;
use crate::watch::WatchStream;

/// All of etcd's API, in this process. Cheap to clone. Most programs need only a [`Handle`](crate::Handle).
#[derive(Clone)]
pub struct Client {
    pub(super) services: Arc<Services>,
}

impl Client {
    pub(crate) fn new(services: Arc<Services>) -> Client {
        Client { services }
    }

    pub(super) fn replica(&self) -> &Arc<Replica> {
        &self.services.replica
    }

    /// Returns the metrics of this member.
    pub(crate) fn metrics(&self) -> &Arc<Metrics> {
        &self.replica().metrics
    }

    /// Returns the report on disk wear.
    pub(crate) fn wear(&self) -> crate::wear::Report {
        self.services.wear()
    }

    /// Returns the status of scheduled backups: see `Services::backups_json`.
    pub(crate) fn backups(&self) -> serde_json::Value {
        self.services.backups_json()
    }

    /// Returns cluster id, member id, term and current revision, for responses that carry only a header.
    pub fn header(&self) -> Header {
        self.replica().header(self.replica().view().map_or(0, |view| view.revision()))
    }

    /// Opens a watch stream.
    ///
    /// # Errors
    /// [`NotNow`].
    pub async fn watch(&self, caller: &Caller) -> Result<WatchStream, Error> {
        Ok(self.services.watches.open(self.replica(), caller).await?)
    }

    /// Waits until the member begins to stop. Used to close streams that the watch delivery thread does not close, such as
    /// lease keep-alive streams.
    pub async fn stopped(&self) {
        self.replica().stopping().await;
    }

    /// Waits until the member has had no leader for three election timeouts, or has stopped. Used for streams with the
    /// `hasleader` metadata.
    pub async fn leader_lost(&self) {
        let mut seen = self.replica().raft.status();
        loop {
            let given_up = match seen.leader {
                Some(_) => None,
                None => Some(Instant::now() + self.replica().timing.election * 3),
            };
            seen = loop {
                let change = self.replica().raft.standing_change(seen);
                let changed = match given_up {
                    None => change.await,
                    Some(deadline) => timeout_at(deadline, change).await.ok().flatten(),
                };

                match changed {
                    None => return,
                    // A new term without a leader does not extend the deadline.
                    Some(now) if now.leader.is_none() && given_up.is_some() => seen = now,
                    Some(now) => break now,
                }
            };
        }
    }

    /// Checks that the caller has the permissions for an RPC. The gRPC services call this before they inspect the
    /// request.
    pub(crate) async fn admits(&self, caller: &Caller, needs: &[Need]) -> Result<(), Error> {
        self.replica().access.permitted_for_status(caller, needs).await.map(drop)
    }

    /// Like [`Client::admits`], for an RPC whose result must not depend on whether this member lags.
    pub(crate) async fn admits_change(&self, caller: &Caller, need: Need) -> Result<(), Error> {
        self.replica().permit_change(caller, || vec![need.clone()]).await.map(drop)
    }

    /// Checks that this member is a voter. A learner serves only requests that need no consensus, as in etcd.
    pub(crate) fn serves_as_voter(&self) -> Result<(), Error> {
        if !self.replica().raft.instance_has_vote() {
            Err(NotNow::Learner.into())
        } else if self.replica().raft.is_withdrawn() || self.services.cluster.awaited_from_etcd().is_some() {
            Err(NotNow::NoLeader.into())
        } else {
            Ok(())
        }
    }

    /// Returns whether this member is still joining, in which case it refuses clients until it becomes a voter.
    pub(crate) fn is_joining(&self) -> bool {
        crate::cluster::membership::reconcile::is_joining(&self.services.cluster)
    }

    /// Returns whether this member is joining, and has not been promoted yet.
    pub(crate) fn awaits_vote(&self) -> bool {
        crate::cluster::out_of_service::awaits_vote(&self.services.cluster)
    }

    /// Returns whether it was Bramble, and not the owner, that made this member a learner.
    pub(crate) fn is_unplanned_learner(&self) -> bool {
        crate::cluster::membership::reconcile::is_unplanned_learner(&self.services.cluster)
    }

    pub(crate) fn is_out_of_service(&self) -> bool {
        !self.services.cluster.out_of_service.borrow().is_empty()
    }

    /// Returns whether auth is enabled, as far as this member knows.
    pub(crate) fn auth_is_on(&self) -> Result<bool, Error> {
        Ok(self.replica().view()?.auth().enabled)
    }

    /// Checks that this member is serving, and that it has a leader if the caller requires one.
    pub(crate) fn has_leader(&self, caller: &Caller) -> Result<(), Error> {
        Ok(self.replica().admit(caller)?)
    }

    /// Returns this member's latest view, after checking the caller's permissions against that view. If the read is
    /// linearizable, the view includes every write that was acknowledged before the call.
    pub(crate) async fn fresh(
        &self,
        caller: &Caller,
        consistency: Consistency,
        needs: impl FnOnce() -> Vec<Need>,
    ) -> Result<UserView, Error> {
        self.replica().admit(caller)?;
        match consistency {
            Consistency::Linearizable => {
                if !matches!(caller.identity, Identity::Member(_)) {
                    self.serves_as_voter()?;
                }
                self.replica().until_identified().await?;
                self.replica().barrier.pass().await?;
                trace::step("agreement among raft nodes before linearized reading");

                // A member that rejoins may have learned only now that it has no vote.
                if !matches!(caller.identity, Identity::Member(_)) {
                    self.serves_as_voter()?;
                }
            }
            // A member that waits for its first leader is alive, and its own probes must say so.
            Consistency::Serializable if matches!(caller.identity, Identity::Member(_)) => {}
            Consistency::Serializable => self.replica().until_identified().await?,
        }

        let seen = self.replica().access.look(caller).await?;
        self.replica().access.permit(&seen, needs).await?;
        Ok(seen)
    }

    /// Returns the thread pool for large requests and responses.
    pub(crate) fn blocking_pool(&self) -> BlockingPool {
        self.replica().reads.pool.clone()
    }

    pub(crate) fn answer<T>(&self, revision: i64, body: T) -> Answer<T> {
        Answer { header: self.replica().header(revision), body }
    }

    /// Reports that the store returned the wrong reply type for a command. This error stops the member.
    pub(crate) fn mismatch(&self, reply: &Reply) -> Error {
        let what = format!("unexpected reply to a command: {reply:?}");
        self.replica().failed(&Fatal::Inconsistent(what)).into()
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("member", &self.services.config.name).finish_non_exhaustive()
    }
}
