//! Handles Raft messages from other members.
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use super::backlog::AppendWindow;
use crate::peer::proto as pb;
use crate::peer::proto::declined::Reason;
use bramble_core::snapshot::replica::Position;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use openraft::raft::{AppendEntriesRequest, AppendResult};
use openraft::storage::{Snapshot, SnapshotMeta};
use openraft::{RaftState, ServerState};
use tokio::task::unconstrained;
use tokio::time::Instant;

use super::consensus::Consensus;
use super::machine::RunningRaft;
use super::stored::Arrived;
use super::timers::{HUNG_AFTER, NO_MEMBER};
use super::types::{self, RaftVote, TypeConfig};
use super::{held_answers, messages};
use crate::peer::greeting::decline;
use crate::peer::{Answer, PeerRequest, PeerResponse};

/// The messages of a stream that may wait for their flush. [`AppendWindow`] bounds their bytes.
const UNFLUSHED_MESSAGES_MAX: usize = 4096;

impl Consensus {
    /// Stops or resumes accepting entries and campaigning.
    pub(crate) fn set_withdrawn(&self, is_withdrawn: bool) {
        self.eligibility.is_withdrawn.store(is_withdrawn, Ordering::Relaxed);
    }

    pub(crate) fn set_shrinking(&self, is_shrinking: bool) {
        self.eligibility.is_shrinking.store(is_shrinking, Ordering::Relaxed);
    }

    pub(crate) fn replicates(&self) -> bool {
        self.eligibility.replicates()
    }

    pub(crate) fn is_withdrawn(&self) -> bool {
        self.eligibility.is_withdrawn.load(Ordering::Relaxed)
    }

    /// Handles a unary request. Requests that are not Raft messages are rejected.
    pub(crate) async fn answer(&self, request: PeerRequest) -> Answer {
        let result = match request {
            PeerRequest::Append(append) => {
                self.elections.leader_contact.record();
                self.note_commit(&append);
                let appended = append_one(self.core(), append).await;
                return self.disk_report()(answer(appended));
            }
            PeerRequest::Ballot(ballot) => {
                self.elections.record_vote_request(&ballot);
                if let Err(reason) = self.elections.commit.check(&ballot) {
                    return decline(Reason::NotNow, reason);
                }
                self.vote(ballot).await
            }
            PeerRequest::Handover(handover) => {
                let term = handover.vote.map_or(0, |vote| vote.term);
                self.elections.record_transfer(term, &handover.reason);
                transfer_leader(self.core(), handover).await
            }
            _ => return decline(Reason::Unknown, "not a Raft request"),
        };
        answer(result)
    }

    async fn vote(&self, ballot: pb::Ballot) -> io::Result<PeerResponse> {
        let raft = self.core();
        let own_vote = raft.with_raft_state(|state| *state.vote_ref()).await.map_err(io_error)?;
        let request = messages::vote_request_from_proto(ballot, own_vote)?;

        if ballot.trial && self.elections.votes.expects_winner() {
            return Err(io_error("it has just voted, and that election may still succeed"));
        }

        let begun = Instant::now();
        let requested = request.vote;
        let candidate_last = request.last_log_id;
        let response = if ballot.trial { raft.pre_vote(request).await } else { raft.vote(request).await };
        let response = response.map_err(io_error)?;

        // A candidate copies the vote from a refusal. This one would keep it from voting for any other member in that term.
        let has_stepped_down = response.vote == RaftVote::new(requested.leader_id.term, NO_MEMBER);
        if has_stepped_down && candidate_last < response.last_log_id {
            return Err(io_error("it has a longer log"));
        }

        if !ballot.trial {
            self.elections.record_answer(requested);
            if response.vote_granted {
                self.elections.votes.granted(begun.elapsed(), self.election);
            }
        }
        Ok(PeerResponse::Balloted(messages::vote_response_to_proto(&response)))
    }

    /// Records the commit position in a leader's message: see `known_commit`.
    pub(crate) fn note_commit(&self, append: &pb::Append) {
        self.elections.commit.note(append);
    }

    /// Returns the highest index that a leader has reported as committed. This member's log may end before it.
    pub(crate) fn leader_commit_index(&self) -> u64 {
        self.elections.commit.index()
    }

    /// Returns a function that adds the state of the disk to the response to a heartbeat, which openraft gives without
    /// the disk. While the disk hangs, the heartbeat is refused, or the leader would count this member as healthy.
    fn disk_report(&self) -> impl Fn(Answer) -> Answer + use<> {
        let log = self.log.clone();
        let clock = self.clock.clone();
        let limit = self.election * HUNG_AFTER;
        move |mut response| {
            if log.wait_time(&*clock) >= limit {
                return decline(Reason::NotNow, "the member's log disk does not respond");
            }

            if let Some(PeerResponse::Appended(appended)) = &mut response.say {
                appended.is_writing = log.visible(|visible| visible.tail.has_unflushed());
                appended.flush_us = log.flush_time().as_micros() as u64;
            }
            response
        }
    }

    /// Handles a stream of AppendEntries requests, responding to each once its entries are durable. A request that only
    /// announces a commit gets no response if it follows entries. A malformed request is rejected and ends the stream.
    pub(crate) fn append(&self, appends: BoxStream<'static, pb::Append>) -> BoxStream<'static, Answer> {
        let elections = self.elections.clone();
        let decode_error = Arc::new(OnceLock::new());
        let rejection = decode_error.clone();
        let window = AppendWindow::new(self.log.clone());
        let eligibility = self.eligibility.clone();
        let appends = appends.take_while(move |_| std::future::ready(eligibility.replicates()));
        let admitted = appends.then({
            let window = window.clone();
            move |append| window.clone().admit(append)
        });

        let decoded = admitted.scan((), move |(), append| {
            elections.leader_contact.record();
            elections.commit.note(&append);
            let read =
                messages::append_from_proto(append).map_err(|error| decode_error.set(error.to_string()));
            std::future::ready(read.ok())
        });

        let report_disk = self.disk_report();
        let mut acknowledged = None;
        let appended = append_all(self.core().clone(), decoded.boxed()).filter_map(move |appended| {
            window.answered();
            let matching = appended.as_ref().ok().and_then(|result| *result.as_ref().ok()?);
            let is_repeated = matching.is_some() && matching == acknowledged;
            acknowledged = matching;

            let response =
                answer(appended.map(messages::append_response_to_proto).map(PeerResponse::Appended));
            std::future::ready(if !window.has_carried_entries() {
                // This may be the stream of heartbeats, each of which waits for its response.
                Some(report_disk(response))
            } else if is_repeated {
                // openraft would take neither progress nor a later time of contact from it.
                None
            } else {
                Some(response)
            })
        });
        let declined =
            stream::once(async move { rejection.get().map(|reason| decline(Reason::NotNow, reason)) });
        appended.chain(declined.filter_map(std::future::ready)).boxed()
    }

    /// Gives a follower's stream of proposals a number, by which the follower can fence it.
    pub(crate) fn open_proposal_stream(
        &self,
        answers: BoxStream<'static, Answer>,
    ) -> BoxStream<'static, Answer> {
        self.proposal_streams.lock().open(held_answers::in_groups(answers))
    }

    /// Ends a stream of proposals, and returns the highest index that any of them can have in the log.
    pub(crate) async fn fence_proposal_stream(&self, fence: pb::FenceProposals) -> pb::ProposalsFenced {
        self.proposal_streams.lock().fence(fence.stream);
        // This fails only if Raft has stopped, and then the next call does too.
        let _ = self.batches.release().await;

        // Raft's metrics would lack the proposals that are still in its queue. A former leader's log may be truncated.
        let last_index = self.core().with_raft_state(move |state| {
            if leads_term(state, fence.term) { state.log_ids.last().map(|id| id.index) } else { None }
        });
        pb::ProposalsFenced { last_index: last_index.await.ok().flatten() }
    }

    /// Installs a snapshot image from a leader, unless that leader has been superseded, and returns this member's vote.
    ///
    /// # Errors
    /// Fails if the vote or the membership cannot be decoded, or if Raft has stopped.
    pub(crate) async fn install(
        &self,
        vote: pb::Vote,
        position: &Position,
        image: Arrived,
    ) -> io::Result<pb::Vote> {
        let last_membership = types::stored_membership(position.membership.as_ref())?;
        let meta = SnapshotMeta { last_log_id: Some(types::raft_log_id(position.applied)), last_membership };
        let snapshot = Snapshot { meta, snapshot: Some(Box::new(image)) };
        let vote = messages::vote_from_proto(Some(vote))?;
        let installed = self.core().install_full_snapshot(vote, snapshot).await;
        let installed = installed.map_err(|fatal| io::Error::other(fatal.to_string()))?;
        Ok(messages::vote_to_proto(&installed.vote))
    }
}

fn leads_term(state: &RaftState<TypeConfig>, term: u64) -> bool {
    state.server_state == ServerState::Leader && state.vote_ref().leader_id.term == term
}

fn answer(result: io::Result<PeerResponse>) -> Answer {
    match result {
        Ok(response) => Answer { say: Some(response) },
        Err(error) => decline(Reason::NotNow, error.to_string()),
    }
}

fn io_error(error: impl std::fmt::Display) -> io::Error {
    io::Error::other(error.to_string())
}

/// Passes requests to Raft in order, and returns the results up to the first failure.
///
/// openraft's `stream_append` does that with 64 requests for each flush. A member on a worn card would then fall behind a
/// few dozen writes per second, and its clients would wait.
fn append_all(
    raft: RunningRaft,
    requests: BoxStream<'static, AppendEntriesRequest<TypeConfig>>,
) -> BoxStream<'static, io::Result<AppendResult<TypeConfig>>> {
    let calls = requests.map(move |request| {
        let raft = raft.clone();
        // If tokio made a call yield before it has queued its request, the next one could pass it.
        unconstrained(async move { raft.append_entries(request).await.map_err(io_error) })
    });

    let results = stream::unfold(Some(calls.buffered(UNFLUSHED_MESSAGES_MAX)), |results| async move {
        let mut results = results?;
        let result = results.next().await?;
        let has_succeeded = matches!(result, Ok(Ok(_)));
        Some((result, has_succeeded.then_some(results)))
    });
    results.boxed()
}

async fn append_one(raft: &RunningRaft, append: pb::Append) -> io::Result<PeerResponse> {
    let appended = raft.append_entries(messages::append_from_proto(append)?).await.map_err(io_error)?;
    Ok(PeerResponse::Appended(messages::append_response_to_proto(appended)))
}

async fn transfer_leader(raft: &RunningRaft, handover: pb::Handover) -> io::Result<PeerResponse> {
    let done =
        raft.handle_transfer_leader(messages::transfer_from_proto(handover)?).await.map_err(io_error)?;
    Ok(PeerResponse::HandedOver(pb::HandedOver {
        refused: done.err().map(|error| error.to_string()).unwrap_or_default(),
    }))
}
