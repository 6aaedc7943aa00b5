//! Sends the heartbeats for one follower on a stream, which costs much less than a call for each.
//!
//! Heartbeats confirm reads, so a response must never be taken for that of a later heartbeat. A stream therefore carries
//! one heartbeat at a time, and is dropped unless that one has been answered on it.
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryFutureExt, stream};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::hedged::hedged;
use crate::peer::{Address, Answer, Answers, PeerError, PeerNet, PeerResponse, Question};

pub(super) struct Heartbeats {
    net: Arc<dyn PeerNet>,
    to: Address,
    interval: Duration,
    /// Present while the follower answers and no heartbeat is in flight.
    idle_stream: Mutex<Option<HeartbeatStream>>,
}

struct HeartbeatStream {
    requests: mpsc::Sender<Question>,
    responses: Answers,
}

impl Heartbeats {
    pub(super) fn new(net: Arc<dyn PeerNet>, to: Address, interval: Duration) -> Heartbeats {
        Heartbeats { net, to, interval, idle_stream: Mutex::default() }
    }

    pub(super) async fn send(&self, heartbeat: Question, within: Duration) -> Result<Answer, PeerError> {
        let mut streamed = std::pin::pin!(self.send_on_stream(heartbeat.clone()));
        match timeout(self.interval, &mut streamed).await {
            Ok(Some(answer)) => Ok(answer),
            Ok(None) => self.send_in_calls(&heartbeat, within).await,
            Err(_) => tokio::select! {
                biased;
                Some(answer) = streamed => Ok(answer),
                result = self.send_in_calls(&heartbeat, within) => result,
            },
        }
    }

    async fn send_on_stream(&self, heartbeat: Question) -> Option<Answer> {
        let mut stream = self.idle_stream.lock().take()?;
        stream.requests.try_send(heartbeat).ok()?;

        let answer = stream.responses.next().await?.ok().filter(is_accepted)?;
        *self.idle_stream.lock() = Some(stream);
        Some(answer)
    }

    /// Repeats the heartbeat until it is answered. openraft sends the next one only then, so on a slow or lossy link the
    /// follower would otherwise receive too few.
    async fn send_in_calls(&self, heartbeat: &Question, within: Duration) -> Result<Answer, PeerError> {
        let answer = hedged(self.interval, || self.net.ask(&self.to, heartbeat.clone(), within)).await?;
        if is_accepted(&answer) {
            *self.idle_stream.lock() = Some(self.new_stream());
        }
        Ok(answer)
    }

    /// The stream connects with its first heartbeat.
    fn new_stream(&self) -> HeartbeatStream {
        let (requests, mut queued) = mpsc::channel(1);
        let call = self.net.talk(&self.to, stream::poll_fn(move |context| queued.poll_recv(context)).boxed());
        HeartbeatStream { requests, responses: call.try_flatten_stream().boxed() }
    }
}

fn is_accepted(answer: &Answer) -> bool {
    matches!(answer.say, Some(PeerResponse::Appended(_)))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use futures_util::future::BoxFuture;

    use super::*;
    use crate::peer::{Greeting, Inbox, Questions, proto};

    const INTERVAL: Duration = Duration::from_millis(100);

    /// Records how each heartbeat arrives. On a stream, it answers the fourth one late.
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
        let heartbeats = Heartbeats::new(follower.clone(), Address::default(), INTERVAL);
        for number in 1..=6 {
            heartbeats.send(numbered(number), INTERVAL * 10).await.expect("answered");
        }
        assert_eq!(*follower.0.lock(), "call 0 1 2 call 0 1 ");
    }
}
