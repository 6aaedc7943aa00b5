//! openraft's network layer: sends its messages to other members as peer requests.
use std::future::Future;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::peer::proto as pb;
use bramble_core::data_dir::Ids;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::OptionalSend;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::elections::Elections;
use super::flush_times::FlushTimes;
use super::handover::MissingEntries;
use super::hedged::hedged;
use super::image::{self, ImageTarget, Images, SendImageError};
use super::lagging::Lagging;
use super::machine::SnapshotImage;
use super::messages::{self, malformed};
use super::read_ahead::read_ahead;
use super::role::RoleWatch;
use super::slow_votes::vote_timeout;
use super::standing::Metrics;
use super::streamed_calls::StreamedCalls;
use super::types::{self, RaftLogId, RaftNode, RaftVote, TypeConfig};
use super::witness::{WitnessLink, WitnessState};
use crate::peer::greeting::greeting;
use crate::peer::{
    Address, Answer, Answers, Greeting, PeerError, PeerNet, PeerRequest, PeerResponse, Question,
};
use bramble_core::members::{Peer, Witness};

/// Creates a [`PeerLink`] for each member.
pub(super) struct PeerLinks {
    pub(super) ids: Ids,
    pub(super) net: Arc<dyn PeerNet>,
    pub(super) images: Arc<Images>,
    pub(super) lagging: Arc<Lagging>,
    pub(super) flushes: Arc<FlushTimes>,
    /// openraft's metrics, available once openraft is running.
    pub(super) metrics: Arc<OnceLock<Metrics>>,
    pub(super) role: Arc<OnceLock<RoleWatch>>,
    pub(super) elections: Arc<Elections>,
    /// Time between heartbeats.
    pub(super) heartbeat: Duration,
    pub(super) election: Duration,
    pub(super) witness: Arc<WitnessState>,
}

/// openraft's connection to one member.
pub(super) struct PeerLink {
    net: Arc<dyn PeerNet>,
    images: Arc<Images>,
    lagging: Arc<Lagging>,
    flushes: Arc<FlushTimes>,
    elections: Arc<Elections>,
    metrics: Arc<OnceLock<Metrics>>,
    role: Arc<OnceLock<RoleWatch>>,
    remote: LinkTarget,
    election: Duration,
    /// Set if this link carries the heartbeats.
    heartbeat: Option<StreamedCalls>,
    /// Set if the other end is the witness, which then handles all messages.
    witness: Option<WitnessLink>,
}

/// The member at the other end of a link. openraft creates a new link when the member's record changes.
struct LinkTarget {
    ids: Ids,
    id: u64,
    peer: Peer,
}

impl RaftNetworkFactory<TypeConfig> for PeerLinks {
    type Network = PeerLink;

    async fn new_client(&mut self, target: u64, node: &RaftNode) -> PeerLink {
        let (peer, witness) = match node {
            RaftNode::Member(peer) => (Peer::clone(peer), None),
            RaftNode::Witness(witness) => {
                let witness = Witness::clone(witness);
                (Peer::default(), Some(WitnessLink { state: self.witness.clone(), witness }))
            }
        };
        let net = self.net.clone();
        let images = self.images.clone();
        let metrics = self.metrics.clone();
        let elections = self.elections.clone();

        PeerLink {
            net,
            images,
            lagging: self.lagging.clone(),
            flushes: self.flushes.clone(),
            elections,
            role: self.role.clone(),
            metrics,
            remote: LinkTarget { ids: self.ids, id: target, peer },
            election: self.election,
            heartbeat: None,
            witness,
        }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &RaftNode) -> PeerLink {
        let link = self.new_client(target, node).await;
        let is_accepted = |answer: &Answer| matches!(answer.say, Some(PeerResponse::Appended(_)));
        let heartbeats =
            StreamedCalls::new(self.net.clone(), link.remote.address(), self.heartbeat, is_accepted);
        PeerLink { heartbeat: Some(heartbeats), ..link }
    }
}

impl LinkTarget {
    fn address(&self) -> Address {
        Address { id: self.id, urls: self.peer.peer_urls.clone(), pin: None }
    }

    fn greeting(&self) -> Greeting {
        Greeting {
            to_start: self.peer.start,
            incarnation: self.peer.incarnation.id,
            ..greeting(self.ids, self.id, self.peer.instance)
        }
    }

    fn question(&self, request: PeerRequest) -> Question {
        Question { greeting: Some(self.greeting()), ask: Some(request) }
    }
}

impl PeerLink {
    async fn ask(
        &self,
        request: PeerRequest,
        option: &RPCOption,
    ) -> Result<PeerResponse, RPCError<TypeConfig>> {
        let to = self.remote.address();
        let question = self.remote.question(request);
        payload(self.net.ask(&to, question, option.hard_ttl()).await)
    }
}

/// Extracts the payload of a response. A rejection is reported as unreachable, so that openraft backs off.
fn payload(answer: Result<Answer, PeerError>) -> Result<PeerResponse, RPCError<TypeConfig>> {
    match answer.map(|answer| answer.say) {
        Ok(Some(PeerResponse::Declined(declined))) => Err(Unreachable::from_string(declined.text).into()),
        Ok(Some(response)) => Ok(response),
        Ok(None) => Err(unexpected()),
        Err(PeerError::Unreachable(reason) | PeerError::Unanswered(reason)) => {
            Err(Unreachable::from_string(reason).into())
        }
    }
}

fn appended(answer: Result<Answer, PeerError>) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
    match payload(answer)? {
        PeerResponse::Appended(appended) => {
            messages::append_response_from_proto(appended).map_err(|error| network_error(&error))
        }
        _ => Err(unexpected()),
    }
}

/// Ends the responses with an error once the member is left behind. openraft would resume a stream that merely ends.
fn fail_when(
    left_behind: CancellationToken,
    answers: Answers,
) -> impl Stream<Item = Result<Answer, PeerError>> {
    let failure = stream::iter([left_behind.clone()])
        .filter_map(|token| std::future::ready(token.is_cancelled().then(|| Err(log_needs_room()))));
    answers.take_until(left_behind.cancelled_owned()).chain(failure)
}

fn log_needs_room() -> PeerError {
    PeerError::Unanswered("the log needs the room of the entries that the member lacks".into())
}

fn unexpected() -> RPCError<TypeConfig> {
    network_error(&malformed("unexpected response type from the peer"))
}

fn network_error(error: &io::Error) -> RPCError<TypeConfig> {
    NetworkError::new(error).into()
}

impl RaftNetworkV2<TypeConfig> for PeerLink {
    type SnapshotData = SnapshotImage;

    async fn append_entries(
        &mut self,
        append: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let question = self.remote.question(PeerRequest::Append(messages::append_to_proto(append)));
        appended(self.net.ask(&self.remote.address(), question, option.hard_ttl()).await)
    }

    /// Pipelines the requests. Otherwise each request would wait for the network round trip and follower flush of the
    /// previous request.
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>, RPCError<TypeConfig>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        if let Some(link) = self.witness.clone() {
            if self.heartbeat.is_none() {
                return async move { link.append(input).await.map(|answers| answers as BoxStream<'s, _>) }
                    .boxed();
            }
            let answers = input.then(move |heartbeat| link.clone().heartbeat(heartbeat));
            return std::future::ready(Ok(answers.boxed())).boxed();
        }

        if let Some(heartbeats) = &self.heartbeat {
            let requests = input
                .map(|append| self.remote.question(PeerRequest::Append(messages::append_to_proto(append))));
            let answers = requests.then(move |request| heartbeats.send(request, option.hard_ttl()));
            let answers = answers.inspect(|answer| self.note_disk_report(answer));
            return std::future::ready(Ok(answers.map(appended).boxed())).boxed();
        }

        // Only the first request of a stream needs the greeting.
        let mut greeting = Some(self.remote.greeting());
        let (input, reader) = read_ahead(input);
        let questions = input.map(move |append| Question {
            greeting: greeting.take(),
            ask: Some(PeerRequest::Append(messages::append_to_proto(append))),
        });
        let call = self.net.talk(&self.remote.address(), questions.boxed());
        let next_term = self.next_term();
        let left_behind = self.lagging.stream_token(self.remote.id);

        async move {
            let opened = left_behind.run_until_cancelled(call).await.unwrap_or_else(|| Err(log_needs_room()));
            let answers = opened.map_err(|error| Unreachable::from_string(error.to_string()))?;
            let answers = fail_when(left_behind, answers).map(move |answer| {
                let _keep_reading = &reader;
                appended(answer)
            });
            // openraft waits for all responses on a stream that it has closed, and a hung follower sends none.
            Ok(answers.take_until(next_term).boxed())
        }
        .boxed()
    }

    async fn vote(
        &mut self,
        ballot: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = || self.request_vote(&ballot, false, vote_timeout(self.election));
        self.elections.votes.awaiting(self.remote.id, hedged(self.election / 2, request)).await
    }

    async fn pre_vote(
        &mut self,
        ballot: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let response = self.request_vote(&ballot, true, option.hard_ttl()).await?;
        if response.vote_granted && !self.elections.votes.counts_pre_vote_of(self.remote.id) {
            return Err(Unreachable::from_string("the current election may still succeed").into());
        }
        Ok(response)
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: SnapshotOf<TypeConfig, SnapshotImage>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        if let Some(link) = &self.witness {
            return tokio::select! {
                biased;
                closed = cancel => Err(closed.into()),
                taken = link.snapshot(&vote, snapshot.meta.last_log_id.as_ref()) => {
                    taken.map(|()| SnapshotResponse::new(vote)).map_err(Into::into)
                }
            };
        }

        let to = self.remote.address();
        let greeting = self.remote.greeting();
        let min_last = snapshot.meta.last_log_id.as_ref().map(types::log_id);
        let target = ImageTarget { net: &*self.net, to: &to, greeting, lagging: &self.lagging };
        match image::send(target, &vote, min_last, &self.images, cancel).await {
            Ok(vote) => Ok(SnapshotResponse::new(vote)),
            Err(SendImageError::Closed(closed)) => Err(closed.into()),
            Err(SendImageError::Peer(error)) => Err(Unreachable::from_string(error.to_string()).into()),
            Err(SendImageError::Malformed(error)) => Err(NetworkError::new(&error).into()),
        }
    }

    async fn transfer_leader(
        &mut self,
        handover: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        if self.witness.is_some() {
            return Ok(Ok(()));
        }

        let mut message = messages::transfer_to_proto(&handover, self.elections.reason());
        let transfer = self.elections.handover.transfer_in(handover.from_leader().leader_id.term);
        if transfer.is_some_and(|transfer| transfer.entries == MissingEntries::Abandoned) {
            message.last = None;
        }

        // Writes have stopped, and a lost request would leave the cluster waiting for an election.
        let request = PeerRequest::Handover(message);
        match hedged(self.election / 2, || self.ask(request.clone(), &option)).await? {
            PeerResponse::HandedOver(pb::HandedOver { refused }) if refused.is_empty() => Ok(Ok(())),
            PeerResponse::HandedOver(pb::HandedOver { refused }) => {
                Err(Unreachable::from_string(refused).into())
            }
            _ => Err(unexpected()),
        }
    }

    /// The witness's link waits for the promise before it fails, so a backoff would only delay its first answer.
    fn backoff(&self) -> Option<Backoff> {
        self.witness.as_ref().map(|_| Backoff::new(std::iter::repeat(Duration::from_millis(1))))
    }
}

/// Returns a human-readable reason why a voter did not grant its vote.
fn refusal(ballot: &pb::Ballot, response: &PeerResponse) -> Option<String> {
    let position = |id: Option<pb::LogId>| id.map(|id| (id.term, id.index));
    Some(match response {
        PeerResponse::Declined(declined) => declined.text.clone(),
        PeerResponse::Balloted(pb::Balloted { granted: false, vote, last }) => {
            match vote.filter(|vote| vote.committed) {
                _ if position(*last) > position(ballot.last) => "it has a longer log".to_owned(),
                Some(vote) => format!("its leader is member {:x}", vote.node),
                None => "it has voted for another candidate".to_owned(),
            }
        }
        _ => return None,
    })
}

impl PeerLink {
    /// Records what the response to a heartbeat says about the member's disk.
    fn note_disk_report(&self, answer: &Result<Answer, PeerError>) {
        let report = match answer {
            Ok(Answer { say: Some(PeerResponse::Appended(appended)) }) => *appended,
            _ => pb::Appended::default(),
        };
        self.lagging.note_writing(self.remote.id, report.is_writing);

        if report.flush_us > 0 && self.leads_to_voter() {
            self.flushes.note_report(self.remote.id, Duration::from_micros(report.flush_us));
        }
    }

    fn leads_to_voter(&self) -> bool {
        self.metrics.get().is_some_and(|metrics| {
            types::is_voter(metrics.borrow_watched().membership_config.membership(), self.remote.id)
        })
    }

    /// Completes when this member is in a later term than now.
    fn next_term(&self) -> impl Future<Output = ()> + use<> {
        let role = self.role.get().cloned();
        let term = self.metrics.get().map(|metrics| metrics.borrow_watched().current_term);
        async move {
            if let Some((mut role, term)) = role.zip(term) {
                drop(role.wait_for(|now| now.vote.leader_id.term > term).await);
            }
        }
    }

    /// Returns the log id of the latest local membership, if this member's instance is a voter in it.
    fn voter_by(&self) -> Option<RaftLogId> {
        let metrics = self.metrics.get()?.borrow_watched();
        let members = types::to_members(metrics.membership_config.membership());
        let Ids { member, instance, .. } = self.remote.ids;
        let is_this_instance = members.peers.get(&member)?.instance == instance;
        (is_this_instance && members.is_voter(member)).then(|| *metrics.membership_config.log_id())?
    }

    async fn request_vote(
        &self,
        request: &VoteRequest<TypeConfig>,
        is_pre_vote: bool,
        within: Duration,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let ballot = messages::vote_request_to_proto(request, is_pre_vote, self.voter_by());
        self.elections.record_vote_request(&ballot);
        self.elections.commit.check(&ballot).map_err(Unreachable::from_string)?;
        if let Some(link) = &self.witness {
            return link.vote(request, is_pre_vote, within).await;
        }

        let to = self.remote.address();
        let question = self.remote.question(PeerRequest::Ballot(ballot));
        let sent_at = Instant::now();
        let answer = self.net.ask(&to, question, within).await;
        if let Ok(Answer { say: Some(response) }) = &answer {
            self.elections.record_vote_response(to.id, sent_at.elapsed(), refusal(&ballot, response));
        }

        match payload(answer)? {
            PeerResponse::Balloted(balloted) => {
                messages::vote_response_from_proto(balloted).map_err(|error| network_error(&error))
            }
            _ => Err(unexpected()),
        }
    }
}
