//! Sends a frequent request to one member on a stream, which costs much less than a call for each.
//!
//! Heartbeats and read index requests confirm reads, so a response must never be taken for that of a later request. A
//! stream therefore carries one request at a time, and is dropped unless that one has been answered on it.
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryFutureExt, stream};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::hedged::hedged;
use crate::peer::{Address, Answer, Answers, PeerError, PeerNet, Question};

pub(super) struct StreamedCalls {
    net: Arc<dyn PeerNet>,
    to: Address,
    /// A request without a response is repeated after this time.
    interval: Duration,
    /// Whether a response shows that the member serves such requests on a stream.
    is_accepted: fn(&Answer) -> bool,
    /// Present while the member accepts the requests and none is in flight.
    idle_stream: Mutex<Option<CallStream>>,
}

struct CallStream {
    requests: mpsc::Sender<Question>,
    responses: Answers,
}

impl StreamedCalls {
    pub(super) fn new(
        net: Arc<dyn PeerNet>,
        to: Address,
        interval: Duration,
        is_accepted: fn(&Answer) -> bool,
    ) -> StreamedCalls {
        StreamedCalls { net, to, interval, is_accepted, idle_stream: Mutex::default() }
    }

    pub(super) fn address(&self) -> &Address {
        &self.to
    }

    pub(super) async fn send(&self, request: Question, within: Duration) -> Result<Answer, PeerError> {
        let mut streamed = std::pin::pin!(self.send_on_stream(request.clone()));
        match timeout(self.interval, &mut streamed).await {
            Ok(Some(answer)) => Ok(answer),
            Ok(None) => self.send_in_calls(&request, within).await,
            Err(_) => tokio::select! {
                biased;
                Some(answer) = streamed => Ok(answer),
                result = self.send_in_calls(&request, within) => result,
            },
        }
    }

    async fn send_on_stream(&self, request: Question) -> Option<Answer> {
        let mut stream = self.idle_stream.lock().take()?;
        stream.requests.try_send(request).ok()?;

        let answer = stream.responses.next().await?.ok().filter(self.is_accepted)?;
        *self.idle_stream.lock() = Some(stream);
        Some(answer)
    }

    /// Repeats the request until it is answered. The caller sends the next one only then, so on a slow or lossy link the
    /// member would otherwise receive too few.
    async fn send_in_calls(&self, request: &Question, within: Duration) -> Result<Answer, PeerError> {
        let answer = hedged(self.interval, || self.net.ask(&self.to, request.clone(), within)).await?;
        if (self.is_accepted)(&answer) {
            *self.idle_stream.lock() = Some(self.new_stream());
        }
        Ok(answer)
    }

    /// The stream connects with its first request.
    fn new_stream(&self) -> CallStream {
        let (requests, mut queued) = mpsc::channel(1);
        let call = self.net.talk(&self.to, stream::poll_fn(move |context| queued.poll_recv(context)).boxed());
        CallStream { requests, responses: call.try_flatten_stream().boxed() }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use futures_util::future::BoxFuture;

    use super::*;
    use crate::peer::{Greeting, Inbox, PeerResponse, Questions, proto};

    const INTERVAL: Duration = Duration::from_millis(100);

    /// Records how each request arrives. On a stream, it answers the fourth one late.
    #[derive(Default)]
    struct Follower(Arc<Mutex<String>>);

    fn accepted() -> Result<Answer, PeerError> {
        Ok(Answer { say: Some(PeerResponse::Appended(proto::Appended::default())) })
    }

    fn numbered(from: u64) -> Question {
        Question { greeting: Some(Greeting { from, ..Greeting::default() }), ask: None }
    }

    impl PeerNet for Follower {
        fn listen(&self, _: Inbox) {}

        fn ask(
            &self,
            _: &Address,
            _: Question,
            _: Duration,
        ) -> BoxFuture<'static, Result<Answer, PeerError>> {
            *self.0.lock() += "call ";
            async { accepted() }.boxed()
        }

        fn talk(&self, _: &Address, questions: Questions) -> BoxFuture<'static, Result<Answers, PeerError>> {
            let record = self.0.clone();
            let answers = questions.enumerate().then(move |(position, question)| {
                *record.lock() += &format!("{position} ");
                tokio::time::sleep(INTERVAL * 2 * u32::from(question == numbered(4))).map(|()| accepted())
            });
            std::future::ready(Ok(answers.boxed())).boxed()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_is_reused_only_if_it_owes_no_response() {
        let follower = Arc::new(Follower::default());
        let calls = StreamedCalls::new(follower.clone(), Address::default(), INTERVAL, |_| true);
        for number in 1..=6 {
            calls.send(numbered(number), INTERVAL * 10).await.expect("answered");
        }
        assert_eq!(*follower.0.lock(), "call 0 1 2 call 0 1 ");
    }
}
