//! Forwards proposals to the leader. They share one stream, so that they are sent in batches.
//!
//! ```text
//!   proposals ─► queue ══════ stream ══════► the leader's log
//!   callbacks ◄─ sent proposals ◄ answers ◄─ after their commit, in their order: see `held_answers`
//! ```
//! A proposal keeps its slot in `replica::write_queue` until its outcome is known, which bounds this queue.
//!
//! If the stream breaks, the proposals without an answer are resent by the rule in `proposal_streams`.
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt, StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::mpsc::error::SendError;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::applied::AppliedState;
use super::hedged::hedged;
use super::standing::ConsensusError;
use crate::peer::proto::{self as pb, proposed::Outcome};
use crate::peer::{Address, Answers, Greeting, PeerNet, PeerRequest, PeerResponse, Question, Questions};

/// How often a fence is repeated while it has no response.
const FENCE_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a fence has failed, and between two checks of the applied index.
const RECOVERY_PAUSE: Duration = Duration::from_millis(20);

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

/// The leader of one term, and what a stream to it needs.
pub(super) struct ForwardTarget {
    pub(super) net: Arc<dyn PeerNet>,
    pub(super) to: Address,
    pub(super) greeting: Greeting,
    pub(super) term: u64,
    pub(super) applied: Arc<AppliedState>,
    /// After this time, no caller waits for the proposals of a broken stream.
    pub(super) request_timeout: Duration,
}

/// Forwards proposals to the leader of one term, until the stream to it ends.
pub(super) struct ProposalForwarder {
    leader: u64,
    term: u64,
    proposals: UnboundedSender<Proposal>,
}

impl ProposalForwarder {
    /// Starts forwarding to a leader, beginning with `first`. The returned future drives the stream until it ends or
    /// `deposed` completes, and must be spawned.
    pub(super) fn start(
        target: ForwardTarget,
        first: Proposal,
        deposed: impl Future<Output = ()> + Send,
    ) -> (ProposalForwarder, impl Future<Output = ()> + Send) {
        let (proposals, queue) = unbounded_channel();
        let _ = proposals.send(first);
        let forwarder = ProposalForwarder { leader: target.to.id, term: target.term, proposals };
        (forwarder, forward_all(target, queue, deposed))
    }

    /// Returns whether this forwarder targets `leader` in `term`.
    pub(super) fn targets(&self, leader: u64, term: u64) -> bool {
        (self.leader, self.term) == (leader, term)
    }

    /// Forwards a proposal.
    ///
    /// # Errors
    /// Returns the proposal if the stream has ended.
    pub(super) fn send(&self, proposal: Proposal) -> Result<(), Proposal> {
        self.proposals.send(proposal).map_err(|SendError(unsent)| unsent)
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

/// Why a stream has no further responses.
enum StreamEnd {
    /// The leader has read none of the proposals that it did not answer.
    Unread,
    /// The leader may have received them.
    Broken { stream: u64 },
    /// Its term is over. The applied state shows what became of them.
    Deposed,
}

async fn forward_all(
    target: ForwardTarget,
    proposals: UnboundedReceiver<Proposal>,
    deposed: impl Future<Output = ()>,
) {
    let in_flight = SentProposals(Arc::new(Mutex::new(Some(VecDeque::new()))));
    let registry = in_flight.clone();
    let commands = stream::unfold((proposals, registry), move |(mut proposals, registry)| async move {
        let request = registry.register(proposals.recv().await?)?;
        // The opening of the stream has carried the greeting.
        Some((Question { greeting: None, ask: Some(request) }, (proposals, registry)))
    });

    // A former leader whose disk hangs keeps the stream open, and its proposals would keep all others from being sent.
    let mut deposed = std::pin::pin!(deposed);
    let end = tokio::select! {
        biased;
        end = target.exchange(commands.boxed(), &in_flight) => end,
        () = &mut deposed => StreamEnd::Deposed,
    };
    let unanswered = in_flight.0.lock().take().unwrap_or_default();

    // A retry is safe only for a proposal that can no longer be applied.
    let may_retry = match end {
        StreamEnd::Unread => true,
        StreamEnd::Broken { stream } if !unanswered.is_empty() => tokio::select! {
            biased;
            is_settled = timeout(target.request_timeout, target.settle(stream)) => is_settled.unwrap_or(false),
            () = deposed => false,
        },
        StreamEnd::Broken { .. } | StreamEnd::Deposed => false,
    };
    for callback in unanswered {
        callback.call(may_retry.then_some(ConsensusError::NotLeader));
    }
}

impl ForwardTarget {
    fn question(&self, request: PeerRequest) -> Question {
        Question { greeting: Some(self.greeting), ask: Some(request) }
    }

    /// Opens a stream, sends `commands` on it, and handles the responses until it ends.
    async fn exchange(&self, commands: Questions, in_flight: &SentProposals) -> StreamEnd {
        // The transport gets the commands only once the opening is answered, so that a fence can name their stream.
        let (release, released) = oneshot::channel::<Questions>();
        let after_opening = released.map(|commands| stream::iter(commands).flatten()).flatten_stream();
        let opening = self.question(PeerRequest::OpenProposals(pb::OpenProposals {}));
        let questions = stream::iter([opening]).chain(after_opening);
        let Ok(mut answers) = self.net.talk(&self.to, questions.boxed()).await else {
            return StreamEnd::Unread;
        };

        let Some(PeerResponse::ProposalsOpened(pb::ProposalsOpened { stream })) =
            next_response(&mut answers).await
        else {
            return StreamEnd::Unread;
        };
        drop(release.send(commands));

        loop {
            match next_response(&mut answers).await {
                Some(PeerResponse::Proposed(proposed)) => in_flight.answered(&proposed),
                // The leader is stopping, and declines all further proposals too.
                Some(PeerResponse::Declined(_)) => return StreamEnd::Unread,
                _ => return StreamEnd::Broken { stream },
            }
        }
    }

    /// Fences a stream, and waits until all that the leader has appended from it is applied here. Returns `false` if the
    /// leader's term is over.
    async fn settle(&self, stream: u64) -> bool {
        let fence =
            self.question(PeerRequest::FenceProposals(pb::FenceProposals { term: self.term, stream }));
        let ask = || self.net.ask(&self.to, fence.clone(), self.request_timeout);
        let last_index = loop {
            match hedged(FENCE_INTERVAL, ask).await.map(|answer| answer.say) {
                Ok(Some(PeerResponse::ProposalsFenced(fenced))) => match fenced.last_index {
                    Some(index) => break index,
                    None => return false,
                },
                _ => sleep(RECOVERY_PAUSE).await,
            }
        };

        // Unlike the replica's position, this index advances only after the callers have got their results.
        while self.applied.next_index() <= last_index {
            sleep(RECOVERY_PAUSE).await;
        }
        true
    }
}

async fn next_response(answers: &mut Answers) -> Option<PeerResponse> {
    answers.next().await?.ok()?.say
}

/// Returns the result for a callback. `None` = the caller learns the outcome from the applied state.
fn outcome(proposed: &pb::Proposed) -> Option<ConsensusError> {
    match proposed.outcome() {
        Outcome::Taken => None,
        Outcome::NotLeader => Some(ConsensusError::NotLeader),
        Outcome::Busy => Some(ConsensusError::Busy),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::future::BoxFuture;

    use super::*;
    use crate::peer::{Answer, Inbox, PeerError};

    type StreamResult = Result<Answers, PeerError>;

    /// A leader that answers streams as the test says, and no fence.
    struct Leader<T>(T);

    impl<T: Fn(Questions) -> StreamResult + Send + Sync + 'static> PeerNet for Leader<T> {
        fn listen(&self, _: Inbox) {}

        fn ask(
            &self,
            _: &Address,
            _: Question,
            _: Duration,
        ) -> BoxFuture<'static, Result<Answer, PeerError>> {
            std::future::pending().boxed()
        }

        fn talk(&self, _: &Address, questions: Questions) -> BoxFuture<'static, StreamResult> {
            std::future::ready((self.0)(questions)).boxed()
        }
    }

    /// Forwards the commands 0, 1, 2, … to a leader that responds with `handler`. Returns their results in the order in
    /// which they were reported.
    async fn forward_commands(
        commands: u8,
        handler: impl Fn(Questions) -> StreamResult + Send + Sync + 'static,
    ) -> Vec<(u8, Option<ConsensusError>)> {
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
        let target = ForwardTarget {
            net: Arc::new(Leader(handler)),
            to: Address::default(),
            greeting: Greeting::default(),
            term: 7,
            applied: Arc::new(AppliedState::new(None, Default::default())),
            request_timeout: Duration::from_secs(7),
        };
        let deposed = sleep(Duration::from_millis(100));
        forward_all(target, queue, deposed).await;
        results.iter().collect()
    }

    fn answer(outcome: Outcome) -> Result<Answer, PeerError> {
        Ok(Answer { say: Some(PeerResponse::Proposed(pb::Proposed { outcome: outcome.into() })) })
    }

    /// Accepts the opening of a stream, and passes its commands to `handler`.
    fn after_opening(questions: Questions, handler: impl FnOnce(Questions) -> Answers) -> StreamResult {
        let opened = Answer { say: Some(PeerResponse::ProposalsOpened(pb::ProposalsOpened { stream: 1 })) };
        Ok(stream::iter([Ok(opened)]).chain(handler(questions.skip(1).boxed())).boxed())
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
            after_opening(questions, |commands| {
                commands.map(move |question| answer(outcomes[command(&question) as usize])).boxed()
            })
        };
        let expected = vec![(0, None), (1, Some(ConsensusError::Busy)), (2, Some(ConsensusError::NotLeader))];
        assert_eq!(forward_commands(3, handler).await, expected);
    }

    #[tokio::test]
    async fn a_former_leader_that_never_answers_holds_no_command() {
        let hangs = |questions: Questions| -> StreamResult {
            after_opening(questions, |commands| {
                commands.filter_map(|_| std::future::ready(None)).chain(stream::pending()).boxed()
            })
        };
        assert_eq!(forward_commands(2, hangs).await, vec![(0, None), (1, None)]);
    }

    #[tokio::test]
    async fn a_command_that_may_have_been_received_is_not_retried() {
        let fails_midway = |questions: Questions| -> StreamResult {
            after_opening(questions, |commands| {
                let responses = commands.take(2).map(|question| match command(&question) {
                    0 => answer(Outcome::Taken),
                    _ => Err(PeerError::Unanswered("it was killed".into())),
                });
                responses.boxed()
            })
        };

        let retry = Some(ConsensusError::NotLeader);
        assert_eq!(
            forward_commands(4, fails_midway).await,
            vec![(0, None), (2, retry), (3, retry), (1, None)]
        );

        let is_unreachable =
            |_: Questions| -> StreamResult { Err(PeerError::Unreachable("nobody listens".into())) };
        assert_eq!(forward_commands(2, is_unreachable).await, vec![(0, retry), (1, retry)]);
    }
}
