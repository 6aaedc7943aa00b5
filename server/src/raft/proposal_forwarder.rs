//! Forwards proposals to the leader. They share one stream, so that they are sent in batches.
//!
//! ```text
//!   proposals ─► queue ══════ stream ══════► the leader's log
//!   callbacks ◄─ sent proposals ◄ answers ◄─ when they are committed, in their order
//! ```
//! A proposal keeps its slot in `replica::write_queue` until its outcome is known, which bounds this queue.
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::StreamExt;
use futures_util::stream;
use parking_lot::Mutex;
use tokio::sync::mpsc::error::SendError;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::standing::ConsensusError;
use crate::peer::proto::{self as pb, declined::Reason, proposed::Outcome};
use crate::peer::{Address, Answers, Greeting, PeerError, PeerNet, PeerRequest, PeerResponse, Question};

/// Reports the result of a forwarded proposal, exactly once.
pub(super) struct Callback {
    report: Option<Box<dyn FnOnce(Option<ConsensusError>) + Send>>,
    /// The result that is reported if the callback is dropped before it was called.
    on_drop: ConsensusError,
}

impl Callback {
    pub(super) fn new(report: impl FnOnce(Option<ConsensusError>) + Send + 'static) -> Callback {
        Callback { report: Some(Box::new(report)), on_drop: ConsensusError::NotLeader }
    }

    pub(super) fn call(mut self, error: Option<ConsensusError>) {
        if let Some(report) = self.report.take() {
            report(error);
        }
    }
}

impl Drop for Callback {
    fn drop(&mut self) {
        if let Some(report) = self.report.take() {
            report(Some(self.on_drop));
        }
    }
}

/// A command for the leader.
pub(super) struct Proposal {
    pub(super) propose: pb::Propose,
    pub(super) callback: Callback,
}

/// The reason why a proposal was not forwarded, with the proposal itself.
pub(super) enum ForwardError {
    /// The leader does not support proposal streams.
    Unsupported(Proposal),
    /// The stream has ended.
    Closed(Proposal),
}

/// Forwards proposals to the leader of one term, until the stream to it ends.
pub(super) struct ProposalForwarder {
    leader: u64,
    term: u64,
    proposals: UnboundedSender<Proposal>,
    /// Set if the leader runs an earlier version that does not support proposal streams.
    unsupported: Arc<AtomicBool>,
}

impl ProposalForwarder {
    /// Starts forwarding to a leader, beginning with `first`. The returned future drives the stream until it ends or
    /// `deposed` completes, and must be spawned.
    pub(super) fn start(
        net: Arc<dyn PeerNet>,
        to: Address,
        term: u64,
        greeting: Greeting,
        first: Proposal,
        deposed: impl Future<Output = ()> + Send,
    ) -> (ProposalForwarder, impl Future<Output = ()> + Send) {
        let (proposals, queue) = unbounded_channel();
        let _ = proposals.send(first);
        let unsupported = Arc::new(AtomicBool::new(false));
        let forwarder =
            ProposalForwarder { leader: to.id, term, proposals, unsupported: unsupported.clone() };
        (forwarder, forward_all(net, to, greeting, queue, unsupported, deposed))
    }

    /// Returns whether this forwarder targets `leader` in `term`.
    pub(super) fn targets(&self, leader: u64, term: u64) -> bool {
        (self.leader, self.term) == (leader, term)
    }

    /// Forwards a proposal.
    ///
    /// # Errors
    /// [`ForwardError`].
    pub(super) fn send(&self, proposal: Proposal) -> Result<(), ForwardError> {
        if self.unsupported.load(Ordering::Relaxed) {
            return Err(ForwardError::Unsupported(proposal));
        }
        self.proposals.send(proposal).map_err(|SendError(unsent)| ForwardError::Closed(unsent))
    }
}

/// The callbacks of the proposals in flight, in the order of their responses. `None` = no more responses will arrive.
#[derive(Clone)]
struct SentProposals(Arc<Mutex<Option<VecDeque<Callback>>>>);

impl SentProposals {
    /// Registers the callback of a proposal and returns the message to send; `None` if responses are no longer read.
    fn register(&self, Proposal { propose, mut callback }: Proposal) -> Option<PeerRequest> {
        let mut in_flight = self.0.lock();
        let in_flight = in_flight.as_mut()?;
        callback.on_drop = ConsensusError::Lost;
        in_flight.push_back(callback);
        Some(PeerRequest::Forward(propose))
    }

    fn answered(&self, proposed: &pb::Proposed) {
        let callback = self.0.lock().as_mut().and_then(VecDeque::pop_front);
        if let Some(callback) = callback {
            callback.call(outcome(proposed));
        }
    }
}

async fn forward_all(
    net: Arc<dyn PeerNet>,
    to: Address,
    greeting: Greeting,
    proposals: UnboundedReceiver<Proposal>,
    unsupported: Arc<AtomicBool>,
    deposed: impl Future<Output = ()>,
) {
    let in_flight = SentProposals(Arc::new(Mutex::new(Some(VecDeque::new()))));
    let registry = in_flight.clone();
    let questions = stream::unfold((proposals, registry), move |(mut proposals, registry)| async move {
        let request = registry.register(proposals.recv().await?)?;
        Some((Question { greeting: Some(greeting), ask: Some(request) }, (proposals, registry)))
    });
    let exchange = async {
        match net.talk(&to, questions.boxed()).await {
            Ok(answers) => read_responses(answers, &in_flight, &unsupported).await,
            Err(PeerError::Unreachable(_)) => Some(ConsensusError::NotLeader),
            Err(PeerError::Unanswered(_)) => None,
        }
    };
    // A former leader whose disk hangs keeps the stream open, and its proposals would keep all others from being sent.
    let result = tokio::select! {
        biased;
        result = exchange => result,
        () = deposed => None,
    };

    let unanswered = in_flight.0.lock().take();
    for callback in unanswered.into_iter().flatten() {
        callback.call(result);
    }
}

/// Handles responses until the stream ends. Returns the result for the proposals that got no response.
async fn read_responses(
    mut answers: Answers,
    in_flight: &SentProposals,
    unsupported: &AtomicBool,
) -> Option<ConsensusError> {
    while let Some(Ok(answer)) = answers.next().await {
        match answer.say {
            Some(PeerResponse::Proposed(proposed)) => in_flight.answered(&proposed),
            // The leader rejected the stream before reading any proposal.
            Some(PeerResponse::Declined(declined)) => {
                unsupported.store(declined.reason() == Reason::Unknown, Ordering::Relaxed);
                return Some(ConsensusError::NotLeader);
            }
            _ => break,
        }
    }

    // The leader may have received the proposals. If it did not, the loss is detected from the applied state after the
    // next leader change.
    None
}

/// Returns the result for a callback. `None` = the caller learns the outcome from the applied state.
pub(super) fn outcome(proposed: &pb::Proposed) -> Option<ConsensusError> {
    match proposed.outcome() {
        Outcome::Taken => None,
        Outcome::NotLeader => Some(ConsensusError::NotLeader),
        Outcome::Busy => Some(ConsensusError::Busy),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use futures_util::FutureExt;
    use futures_util::future::BoxFuture;

    use super::*;
    use crate::peer::greeting::decline;
    use crate::peer::{Answer, Inbox, Questions};

    type StreamResult = Result<Answers, PeerError>;

    /// A leader that answers as the test says.
    struct Leader<T>(T);

    impl<T: Fn(Questions) -> StreamResult + Send + Sync + 'static> PeerNet for Leader<T> {
        fn listen(&self, _: Inbox) {}

        fn ask(
            &self,
            _: &Address,
            _: Question,
            _: Duration,
        ) -> BoxFuture<'static, Result<Answer, PeerError>> {
            unreachable!("a forwarder only uses streams")
        }

        fn talk(&self, _: &Address, questions: Questions) -> BoxFuture<'static, StreamResult> {
            std::future::ready((self.0)(questions)).boxed()
        }
    }

    /// Forwards the commands 0, 1, 2, … to a leader that responds with `handler`. Returns their results in the order in
    /// which they were reported, and whether the leader supports proposal streams.
    async fn forward_commands(
        commands: u8,
        handler: impl Fn(Questions) -> StreamResult + Send + Sync + 'static,
    ) -> (Vec<(u8, Option<ConsensusError>)>, bool) {
        let (proposals, queue) = unbounded_channel();
        let (sender, results) = mpsc::channel();
        for command in 0..commands {
            let sender = sender.clone();
            let callback = Callback::new(move |error| {
                let _ = sender.send((command, error));
            });
            let propose = pb::Propose { term: 7, command: vec![command].into() };
            assert!(proposals.send(Proposal { propose, callback }).is_ok());
        }

        drop((proposals, sender));
        let unsupported = Arc::new(AtomicBool::new(false));
        let net = Arc::new(Leader(handler));
        let deposed = tokio::time::sleep(Duration::from_millis(100));
        forward_all(net, Address::default(), Greeting::default(), queue, unsupported.clone(), deposed).await;
        (results.iter().collect(), !unsupported.load(Ordering::Relaxed))
    }

    fn answer(outcome: Outcome) -> Result<Answer, PeerError> {
        Ok(Answer { say: Some(PeerResponse::Proposed(pb::Proposed { outcome: outcome.into() })) })
    }

    fn command(question: &Question) -> u8 {
        match &question.ask {
            Some(PeerRequest::Forward(propose)) => propose.command[0],
            other => panic!("{other:?} is no command"),
        }
    }

    #[tokio::test]
    async fn each_callback_gets_the_outcome_of_its_command() {
        let outcomes = [Outcome::Taken, Outcome::Busy, Outcome::NotLeader];
        let handler = move |questions: Questions| -> StreamResult {
            Ok(questions.map(move |question| answer(outcomes[command(&question) as usize])).boxed())
        };
        let expected = vec![(0, None), (1, Some(ConsensusError::Busy)), (2, Some(ConsensusError::NotLeader))];
        assert_eq!(forward_commands(3, handler).await, (expected, true));
    }

    #[tokio::test]
    async fn a_former_leader_that_never_answers_holds_no_command() {
        let hangs = |questions: Questions| -> StreamResult {
            Ok(questions.filter_map(|_| std::future::ready(None)).chain(stream::pending()).boxed())
        };
        assert_eq!(forward_commands(2, hangs).await, (vec![(0, None), (1, None)], true));
    }

    #[tokio::test]
    async fn a_command_that_may_have_been_received_is_not_retried() {
        let fails_midway = |questions: Questions| -> StreamResult {
            let responses = questions.take(2).map(|question| match command(&question) {
                0 => answer(Outcome::Taken),
                _ => Err(PeerError::Unanswered("it was killed".into())),
            });
            Ok(responses.boxed())
        };

        let retry = Some(ConsensusError::NotLeader);
        assert_eq!(
            forward_commands(4, fails_midway).await,
            (vec![(0, None), (2, retry), (3, retry), (1, None)], true)
        );

        let is_unreachable =
            |_: Questions| -> StreamResult { Err(PeerError::Unreachable("nobody listens".into())) };
        assert_eq!(forward_commands(2, is_unreachable).await, (vec![(0, retry), (1, retry)], true));
    }

    #[tokio::test]
    async fn a_leader_without_proposal_streams_is_detected() {
        let declines = |questions: Questions| -> StreamResult {
            let responses = questions.take(1).map(|_| Ok(decline(Reason::Unknown, "what is that?")));
            Ok(responses.boxed())
        };
        assert_eq!(forward_commands(1, declines).await, (vec![(0, Some(ConsensusError::NotLeader))], false));
    }
}
