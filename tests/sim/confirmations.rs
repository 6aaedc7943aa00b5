//! Checks the read barrier from outside: a linearizable read or a renewal is answered only after a quorum has
//! acknowledged messages that one leader sent after the request began. That needs no election and no stale value. A
//! follower states its term with a read or a renewal, so an answer that rests on it counts as its acknowledgement.
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use bramble_proto::peerpb::appended::Outcome;
use bramble_proto::peerpb::renewed::Outcome as Renewal;
use bramble_server::testing::peer::{Answer, PeerResponse};
use tokio::time::Instant;

#[derive(Default)]
pub struct Confirmations(Mutex<Seen>);

#[derive(Default)]
struct Seen {
    /// When the newest acknowledged message was sent, by the machines of the leader and the follower.
    sent_at: BTreeMap<usize, BTreeMap<usize, Instant>>,
    /// When the promise of each witness came back; `None` while it is out.
    promise_returned_at: BTreeMap<u64, Option<Instant>>,
}

pub fn is_read_confirmed_by_term(answer: &Answer) -> bool {
    matches!(answer.say, Some(PeerResponse::ReadIndex(index)) if index.is_confirmed_by_term)
}

impl Confirmations {
    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.0.lock().expect("one thread runs at a time")
    }

    /// Notes that the answer to a request has reached its sender.
    pub fn answered(&self, sender: usize, receiver: usize, sent_at: Instant, answer: &Answer) {
        let (leader, follower) = match &answer.say {
            Some(PeerResponse::Appended(appended))
                if !matches!(appended.outcome, Some(Outcome::Higher(_))) =>
            {
                (sender, receiver)
            }
            Some(PeerResponse::Image(taken)) if taken.vote.is_some() => (sender, receiver),
            Some(PeerResponse::Renewed(renewed)) if renewed.outcome() == Renewal::Renewed => {
                (receiver, sender)
            }
            _ if is_read_confirmed_by_term(answer) => (receiver, sender),
            _ => return,
        };

        let mut seen = self.seen();
        let newest = seen.sent_at.entry(leader).or_default().entry(follower).or_insert(sent_at);
        *newest = sent_at.max(*newest);
    }

    /// Notes that a witness has given its promise, which counts as its acknowledgement, or has got it back.
    pub fn promise_changed(&self, witness: u64, is_out: bool) {
        self.seen().promise_returned_at.insert(witness, (!is_out).then(Instant::now));
    }

    /// Returns the largest number of voters that have confirmed one leader since `began`, including the leader.
    pub fn since(&self, began: Instant) -> usize {
        let seen = self.seen();
        let followers = seen.sent_at.values().map(|all| all.values().filter(|at| **at >= began).count());
        let has_promise = seen.promise_returned_at.values().any(|at| at.is_none_or(|at| at >= began));

        1 + followers.max().unwrap_or(0) + usize::from(has_promise)
    }
}
