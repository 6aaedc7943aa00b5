//! The in-process client's membership methods: etcd's Cluster service, and leadership transfer.
use bramble_core::auth::Need;

use super::base::Client;
use crate::cluster::membership::witness::WitnessChange;
use crate::cluster::membership::witness_rules::WitnessChangeError;
use crate::cluster::membership::{changes, settings_exchange, witness};
use crate::cluster::reachability::leadership;
use crate::cluster::state::members;
use crate::error::{Error, MembersError, NotNow, Unknown};
use crate::peer::proto as pb;
use crate::peer::proto::change::Change as MemberChange;
use crate::replica::UserView;
use crate::replica::answers::{Answer, Caller, Consistency, Member};

/// A member that is down must not delay its removal for long.
const LAST_EXCHANGE_WITHIN: std::time::Duration = std::time::Duration::from_millis(500);

impl Client {
    /// Returns the members, ordered by id. The header has no revision, as in etcd.
    ///
    /// # Errors
    /// [`NotNow`].
    pub async fn members(
        &self,
        caller: &Caller,
        consistency: Consistency,
    ) -> Result<Answer<Vec<Member>>, Error> {
        let UserView { view, .. } = self.fresh(caller, consistency, || vec![Need::User]).await?;
        Ok(self.answer(0, members::list(&self.services.cluster, &view)?))
    }

    /// Adds a member with the given `peer_urls`; the member must then be started at those URLs. Returns the new member
    /// and the full member list.
    ///
    /// # Errors
    /// [`MembersError`]; [`NotNow`]; `Unknown::TimedOut`.
    pub async fn add_member(
        &self,
        caller: &Caller,
        peer_urls: Vec<String>,
        learner: bool,
    ) -> Result<Answer<(Member, Vec<Member>)>, Error> {
        drop(self.replica().access.permitted(caller, &[Need::Root]).await?);
        let id = changes::add(&self.services.cluster, peer_urls, learner).await?;
        self.added_member(id).await
    }

    /// Like [`Client::add_member`], for one of several voters that are all added before they start.
    pub(crate) async fn add_later_member(
        &self,
        caller: &Caller,
        peer_urls: Vec<String>,
    ) -> Result<Answer<(Member, Vec<Member>)>, Error> {
        drop(self.replica().access.permitted(caller, &[Need::Root]).await?);
        let id = changes::add_invited(&self.services.cluster, peer_urls).await?;
        self.added_member(id).await
    }

    async fn added_member(&self, id: u64) -> Result<Answer<(Member, Vec<Member>)>, Error> {
        let all = self.members_after_a_change().await?;
        let new = all.body.iter().find(|member| member.id == id).cloned().ok_or(MembersError::NotFound)?;
        Ok(Answer { header: all.header, body: (new, all.body) })
    }

    /// Permanently removes a member. Returns the remaining members.
    ///
    /// # Errors
    /// As [`Client::add_member`].
    pub async fn remove_member(&self, caller: &Caller, id: u64) -> Result<Answer<Vec<Member>>, Error> {
        drop(self.replica().access.permitted(caller, &[Need::Root]).await?);
        // The member that leaves may be the only one with the cluster's newest settings.
        let _ =
            tokio::time::timeout(LAST_EXCHANGE_WITHIN, settings_exchange::with_all(&self.services.cluster))
                .await;

        if id == self.replica().ids.member {
            self.leave().await
        } else {
            self.changed_members(MemberChange::Remove(id)).await
        }
    }

    /// Removes this member. Reads the member list first, because a removed member receives no further updates.
    async fn leave(&self) -> Result<Answer<Vec<Member>>, Error> {
        let mut all = self.members(&Caller::member(), Consistency::Linearizable).await?;
        // Transfers leadership first, so that the remaining members need not elect a leader.
        leadership::resign(&self.services.cluster, "it is being removed").await;
        changes::change(&self.services.cluster, MemberChange::Remove(self.replica().ids.member)).await?;
        all.body.retain(|member| member.id != self.replica().ids.member);
        Ok(all)
    }

    /// Changes a member's peer URLs.
    ///
    /// # Errors
    /// As [`Client::add_member`].
    pub async fn update_member(
        &self,
        caller: &Caller,
        id: u64,
        peer_urls: Vec<String>,
    ) -> Result<Answer<Vec<Member>>, Error> {
        drop(self.replica().access.permitted(caller, &[Need::Root]).await?);
        // etcd reports an unknown member as not found, even if the URLs are also invalid.
        if self.replica().raft.members().peers.contains_key(&id) {
            changes::check_urls(&self.services.cluster, &peer_urls)?;
        }
        let row = pb::PeerRow { id, peer_urls, ..pb::PeerRow::default() };
        self.changed_members(MemberChange::Readdress(row)).await
    }

    /// Promotes a learner to voter, provided that it has nearly caught up with the leader's log.
    ///
    /// # Errors
    /// As [`Client::add_member`].
    pub async fn promote_member(&self, caller: &Caller, id: u64) -> Result<Answer<Vec<Member>>, Error> {
        drop(self.replica().access.permitted(caller, &[Need::Root]).await?);
        self.changed_members(MemberChange::Promote(id)).await
    }

    /// Adds a witness to a cluster of two members, or replaces its witness. `address` and `token` are printed by
    /// `bramble-witness invite`. The witness never appears among the [members](Client::members).
    ///
    /// # Errors
    /// [`WitnessChangeError`].
    pub async fn add_witness(
        &self,
        caller: &Caller,
        address: &str,
        token: &str,
    ) -> Result<WitnessChange, WitnessChangeError> {
        drop(self.replica().access.permitted(caller, &[Need::Root]).await?);
        witness::add(&self.services.cluster, address, token).await
    }

    /// Removes the witness, which need not be reachable.
    ///
    /// # Errors
    /// [`WitnessChangeError`].
    pub async fn remove_witness(&self, caller: &Caller) -> Result<WitnessChange, WitnessChangeError> {
        drop(self.replica().access.permitted(caller, &[Need::Root]).await?);
        witness::remove(&self.services.cluster).await
    }

    /// Applies the change and returns the resulting member list.
    async fn changed_members(&self, change: MemberChange) -> Result<Answer<Vec<Member>>, Error> {
        changes::change(&self.services.cluster, change).await?;
        self.members_after_a_change().await
    }

    async fn members_after_a_change(&self) -> Result<Answer<Vec<Member>>, Error> {
        let all = self.members(&Caller::member(), Consistency::Linearizable).await;
        // The change has been applied even if the members cannot be listed now, so the error must not suggest that the
        // change was rejected.
        all.map_err(|error| match error {
            Error::NotNow(_) => Unknown::TimedOut.into(),
            error => error,
        })
    }

    /// Transfers leadership to the voter `target` and waits until it is the leader. Does nothing if `target` is already
    /// the leader.
    ///
    /// # Errors
    /// `NotNow::NotLeading` if this member is not the leader; `NotNow::BadTransferee` if `target` is not a voter, is
    /// unreachable or lags behind;
    /// [`NotNow`].
    pub async fn move_leader(&self, caller: &Caller, target: u64) -> Result<(), Error> {
        drop(self.replica().access.permitted(caller, &[Need::Root]).await?);
        if !self.replica().leads() {
            return Err(NotNow::NotLeading.into());
        }
        if !self.replica().raft.members().is_voter(target) {
            return Err(NotNow::BadTransferee.into());
        }

        if target == self.replica().ids.member {
            Ok(())
        } else {
            leadership::transfer_if_fit(self.replica(), target, "an operator moved the leadership").await
        }
    }
}
