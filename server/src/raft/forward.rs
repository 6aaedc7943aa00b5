//! Forwards requests that only the leader can serve.
use std::time::Duration;

use crate::peer::proto as pb;
use crate::peer::proto::declined::Reason;
use bramble_core::types::LogId;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use openraft::async_runtime::WatchReceiver;
use tokio::time::sleep;

use super::consensus::Consensus;
use super::proposal_forwarder::{Callback, ForwardTarget, Proposal, ProposalForwarder};
use super::standing::{ConsensusError, Standing};
use super::{messages, types};
use crate::peer::greeting::greeting;
use crate::peer::{Address, PeerError, PeerRequest, PeerResponse, Question};
use bramble_core::members::{Incarnation, Members, Peer};

impl Consensus {
    /// Forwards a command to the leader in `standing`, which must be another member. The leader appends the command
    /// only if its term is still the term in `standing`. `on_done` is called once: with an error if the command will
    /// not be applied from now on, or with `None` if the outcome must be read from the applied state.
    pub(crate) async fn propose(
        &self,
        standing: Standing,
        command: Bytes,
        within: Duration,
        on_done: impl FnOnce(Option<ConsensusError>) + Send + 'static,
    ) {
        match standing.leader {
            None => on_done(Some(ConsensusError::NotLeader)),
            Some(leader) => {
                debug_assert_ne!(leader, self.ids().member);
                let propose = pb::Propose { term: standing.term, command };
                self.forward(leader, Proposal { propose, callback: Callback::new(on_done) }, within);
            }
        }
    }

    /// Forwards a command to `leader`, on the stream shared by all commands for that leader.
    fn forward(&self, leader: u64, mut proposal: Proposal, within: Duration) {
        let term = proposal.propose.term;
        let mut forwarder = self.forwarder.lock();
        if let Some(known) = forwarder.as_ref().filter(|known| known.targets(leader, term)) {
            match known.send(proposal) {
                Ok(()) => return,
                Err(unsent) => proposal = unsent,
            }
        }

        // If the leader is unknown, the proposal is dropped, and its callback tells the caller to try again.
        let Some(peer) = self.peer(leader) else { return };
        let target = ForwardTarget {
            net: self.net().clone(),
            to: Address { id: leader, urls: peer.peer_urls, pin: None },
            greeting: greeting(self.ids(), leader, peer.instance),
            term,
            applied: self.applied.clone(),
            request_timeout: within,
        };
        let (started, work) = ProposalForwarder::start(target, proposal, self.after_term(term));
        self.spawn(work);
        *forwarder = Some(started);
    }

    /// Completes once a term is over, and its leader has had time to answer what it was sent.
    fn after_term(&self, term: u64) -> impl Future<Output = ()> + use<> {
        let metrics = self.metrics().clone();
        let election = self.election;
        async move {
            while metrics.borrow_watched().current_term <= term {
                sleep(election).await;
            }
            sleep(election).await;
        }
    }

    /// Sends a request to the leader. Returns `None` if there is no leader, if this member is the leader, or if no
    /// response arrives before the timeout or a leader change.
    pub(crate) async fn ask_leader(&self, request: PeerRequest, within: Duration) -> Option<PeerResponse> {
        let standing = self.status();
        let leader = standing.leader.filter(|leader| *leader != self.ids().member)?;
        // Membership changes are not idempotent: a retry would be rejected. So keep waiting across a leader change.
        let may_cancel = !matches!(request, PeerRequest::Change(_));
        tokio::select! {
            biased;
            response = self.ask(leader, request, within) => response.ok(),
            _ = self.standing_change(standing), if may_cancel => None,
        }
    }

    /// Sends requests to the leader on one stream, and returns its responses in order. Returns `None` if there is no
    /// other leader, or it does not respond in time.
    pub(crate) async fn stream_to_leader(
        &self,
        requests: Vec<PeerRequest>,
        within: Duration,
    ) -> Option<Vec<PeerResponse>> {
        let standing = self.status();
        let leader = standing.leader.filter(|leader| *leader != self.ids().member)?;
        let peer = self.peer(leader)?;
        let greeting = Some(greeting(self.ids(), leader, peer.instance));
        let to = Address { id: leader, urls: peer.peer_urls, pin: None };

        let count = requests.len();
        let questions =
            stream::iter(requests).map(move |request| Question { greeting, ask: Some(request) }).boxed();
        let exchange = async {
            let mut answers = self.net().talk(&to, questions).await.ok()?;
            let mut responses = Vec::with_capacity(count);
            while let Some(answer) = answers.next().await {
                responses.push(answer.ok()?.say?);
            }
            Some(responses)
        };
        tokio::select! {
            biased;
            responses = tokio::time::timeout(within, exchange) => responses.ok()?,
            _ = self.standing_change(standing) => None,
        }
    }

    /// Sends a request to a member of the cluster and returns its response.
    ///
    /// # Errors
    /// Returns [`PeerError`] on failure. An unknown member is reported as unreachable.
    pub(crate) async fn ask(
        &self,
        member: u64,
        request: PeerRequest,
        within: Duration,
    ) -> Result<PeerResponse, PeerError> {
        let peer = self.peer(member).ok_or_else(|| PeerError::Unreachable("member not found".into()))?;
        self.ask_at(&Address { id: member, urls: peer.peer_urls, pin: None }, peer.instance, request, within)
            .await
    }

    /// Sends a request to the member at an address. An id or `instance` of 0 means unknown.
    ///
    /// # Errors
    /// [`PeerError`].
    pub(crate) async fn ask_at(
        &self,
        to: &Address,
        instance: u64,
        request: PeerRequest,
        within: Duration,
    ) -> Result<PeerResponse, PeerError> {
        let question = Question { greeting: Some(greeting(self.ids(), to.id, instance)), ask: Some(request) };
        let answer = self.net().ask(to, question, within).await?;
        match answer.say {
            Some(PeerResponse::Declined(declined))
                if matches!(declined.reason(), Reason::NotNow | Reason::DiskFull) =>
            {
                Err(PeerError::Unreachable(declined.text))
            }
            Some(response) => Ok(response),
            None => Err(PeerError::Unreachable("the peer's response type is unknown to this version".into())),
        }
    }

    /// Returns the newest membership in the log, committed or not.
    pub(crate) fn members(&self) -> Members {
        types::to_members(self.metrics().borrow_watched().membership_config.membership())
    }

    /// Returns the newest membership in the log and its log id.
    pub(crate) fn membership(&self) -> (Members, Option<LogId>) {
        let metrics = self.metrics().borrow_watched();
        let config = &metrics.membership_config;
        (types::to_members(config.membership()), config.log_id().as_ref().map(types::log_id))
    }

    /// Returns the cluster's incarnation, from the newest membership in the log.
    pub(crate) fn incarnation(&self) -> Incarnation {
        self.members().incarnation()
    }

    /// Returns whether the candidate is a voter in a membership newer than this member's latest membership.
    pub(crate) fn is_outdated_for(&self, ballot: &pb::Ballot) -> bool {
        let metrics = self.metrics().borrow_watched();
        let known = metrics.membership_config.log_id();
        // A member without any membership has either lost its vote history or never been a voter.
        known.is_some() && ballot.voter_by.map(messages::id_from_proto) > *known
    }

    /// Returns whether this member is a voter.
    pub(crate) fn has_vote(&self) -> bool {
        types::is_voter(self.metrics().borrow_watched().membership_config.membership(), self.ids().member)
    }

    /// Returns whether this instance of the member is a voter. A member that has lost its data receives the log again,
    /// with the memberships in which its former instance voted.
    pub(crate) fn instance_has_vote(&self) -> bool {
        let ids = self.ids();
        let metrics = self.metrics().borrow_watched();
        let membership = metrics.membership_config.membership();

        // A learner may be promoted before its instance is recorded.
        let own = types::peer_in(membership, ids.member);
        types::is_voter(membership, ids.member)
            && own.is_some_and(|own| [0, ids.instance].contains(&own.instance))
    }

    /// Returns the record of a member, from the newest membership in the log.
    pub(crate) fn peer(&self, id: u64) -> Option<Peer> {
        types::peer_in(self.metrics().borrow_watched().membership_config.membership(), id).cloned()
    }
}
