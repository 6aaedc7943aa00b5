//! Gets read indexes from the leader, which may be this member.
//!
//! A follower that is a quorum with the leader states its term with each request. While that
//! [confirms the leader](super::pair_quorum), the requests share a stream.
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::consensus::Consensus;
use super::hedged::hedged;
use super::standing::ConsensusError;
use super::streamed_calls::StreamedCalls;
use crate::peer::greeting::greeting;
use crate::peer::proto as pb;
use crate::peer::{Address, Answer, PeerRequest, PeerResponse, Question};

/// Number of copies of a read index request that a follower sends within one timeout. The request is repeated because
/// all reads on the follower wait for the response.
const ATTEMPTS: u32 = 6;

/// Makes one request at a time.
pub(crate) struct ReadIndexClient {
    raft: Arc<Consensus>,
    /// The timeout of a request to another member.
    within: Duration,
    to_leader: Option<StreamedCalls>,
}

impl ReadIndexClient {
    pub(crate) fn new(raft: Arc<Consensus>, within: Duration) -> ReadIndexClient {
        ReadIndexClient { raft, within, to_leader: None }
    }

    /// Returns the index up to which entries must be applied before a linearizable read that began before this call.
    ///
    /// # Errors
    /// Returns `NotLeader` (the caller should retry) or `Stopped`.
    pub(crate) async fn read_index(&mut self) -> Result<u64, ConsensusError> {
        let raft = self.raft.clone();
        let standing = raft.status();
        let Some(leader) = standing.leader.filter(|leader| *leader != raft.ids().member) else {
            self.close_stream();
            return raft.read_index_here().await;
        };

        let response = if raft.may_confirm(leader) {
            tokio::select! {
                biased;
                response = self.ask_with_term(leader) => response,
                _ = raft.standing_change(standing) => None,
            }
        } else {
            self.close_stream();
            let ask = || raft.ask_leader(PeerRequest::ReadIndex(pb::ReadIndex::default()), self.within);
            hedged(self.within / ATTEMPTS, ask).await
        };

        match response {
            Some(PeerResponse::ReadIndex(pb::Index { leads: true, index, .. })) => Ok(index),
            _ => Err(ConsensusError::NotLeader),
        }
    }

    /// Ends the stream to the leader, whose connection is pinged for as long as it is open.
    pub(crate) fn close_stream(&mut self) {
        self.to_leader = None;
    }

    async fn ask_with_term(&mut self, leader: u64) -> Option<PeerResponse> {
        let interval = self.within / ATTEMPTS;
        // Raft may be waiting for this member's disk. Without a term, the leader sends heartbeats.
        let follower_term = timeout(interval, self.raft.term_as_voter()).await.ok().flatten();

        let peer = self.raft.peer(leader)?;
        let question = Question {
            greeting: Some(greeting(self.raft.ids(), leader, peer.instance)),
            ask: Some(PeerRequest::ReadIndex(pb::ReadIndex { follower_term })),
        };
        let to = Address { id: leader, urls: peer.peer_urls, pin: None };
        self.to_leader.take_if(|calls| *calls.address() != to);
        let calls = self.to_leader.get_or_insert_with(|| {
            StreamedCalls::new(self.raft.net().clone(), to, interval, is_confirmed_by_term)
        });

        calls.send(question, self.within).await.ok()?.say
    }
}

fn is_confirmed_by_term(answer: &Answer) -> bool {
    matches!(answer.say, Some(PeerResponse::ReadIndex(pb::Index { is_confirmed_by_term: true, .. })))
}
