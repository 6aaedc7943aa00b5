//! Streams of requests and answers: messages keep their order, and a link that is cut for too long ends the
//! stream.
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bramble_proto::peerpb::appended::Outcome;
use bramble_proto::peerpb::{Appended, LogId};
use bramble_server::testing::peer::{
    Answer, Answers, PeerError, PeerRequest, PeerResponse, Question, Questions,
};
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use tokio::sync::mpsc::{self, Receiver, Sender, UnboundedReceiver};
use tokio::time::{Instant, sleep, timeout};

use super::net::{Direction, End, Net};
use super::setup::ELECTION;
use crate::confirmations::is_read_confirmed_by_term;

/// The most messages in flight, in each direction.
const UNDER_WAY_MAX: usize = 64;
/// How often a stream checks whether its cut link is open again.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// The real transport's ping interval and timeout, rounded up.
const SILENCE_MAX: Duration = ELECTION.saturating_mul(2);

/// A message, and when it arrives.
type Sent<T> = (Instant, T);

struct SentRequest {
    at: Instant,
    /// The entry that a follower acknowledges for it.
    last: Option<LogId>,
}

impl SentRequest {
    fn now(question: &Question) -> SentRequest {
        let last = match &question.ask {
            Some(PeerRequest::Append(append)) => {
                append.entries.last().map_or(append.previous, |entry| entry.id)
            }
            _ => None,
        };
        SentRequest { at: Instant::now(), last }
    }
}

/// Returns the earliest request that an answer can belong to. One that only announces a commit may have got none.
fn request_of(answer: &Answer, unanswered: &mut UnboundedReceiver<SentRequest>) -> Option<SentRequest> {
    let mut requests = std::iter::from_fn(|| unanswered.try_recv().ok());
    match answer.say {
        Some(PeerResponse::Appended(Appended { outcome: Some(Outcome::Matching(position)), .. })) => {
            requests.find(|request| request.last == position.id)
        }
        _ => requests.next(),
    }
}

/// Opens a stream.
pub async fn begin(net: Arc<Net>, from: End, to: usize, questions: Questions) -> Result<Answers, PeerError> {
    let Some(delay) = way(&net, (from, to, Direction::Out)).await else {
        return Err(PeerError::Unreachable(format!("no way to m{to}")));
    };
    sleep(delay).await;

    let Some((inbox, there)) = net.inbox(to) else {
        return Err(PeerError::Unreachable("no member listens there".into()));
    };
    let (ask, asked) = mpsc::channel(UNDER_WAY_MAX);
    let (say, said) = mpsc::channel(UNDER_WAY_MAX);
    let checked = net.clone();
    let (note_sent, mut unanswered) = mpsc::unbounded_channel();
    let questions = questions.inspect(move |question| {
        checked.check(from, question);
        let _ = note_sent.send(SentRequest::now(question));
    });
    let narrow = net.clone();
    let timed_out = say.clone();
    let mut greeting = None;
    let questions = questions
        .then(move |question| {
            greeting = greeting.or(question.greeting);
            let addressee = greeting.map_or(0, |greeting| greeting.to);
            squeeze(narrow.clone(), from, to, addressee, question, timed_out.clone())
        })
        .boxed();
    let asked = arriving(net.clone(), to, asked);
    let invariants = net.invariants.clone();
    let said = arriving(net.clone(), from.at, said).inspect(move |answer| {
        if let Ok(answer) = answer
            && let Some(request) = request_of(answer, &mut unanswered)
        {
            invariants.confirmations.answered(from.at, to, request.at, answer);
            if is_read_confirmed_by_term(answer) {
                invariants.hit("a follower's term confirmed a read on a stream");
            }
        }
    });

    let back = net.clone();
    let broken = say.clone();
    tokio::spawn(async move {
        if carry(&net, (from, to, Direction::Out), questions, &ask, |question| question).await.is_err() {
            breaks(&broken).await;
        }
    });

    let answers = inbox.talk(asked.boxed());
    tokio::spawn(async move {
        if carry(&back, (there, from.at, Direction::Back), answers, &say, Ok).await.is_err() {
            breaks(&say).await;
        }
    });
    Ok(said.boxed())
}

/// Holds a request while its link is too narrow for it.
///
/// The real transport closes such a connection as silent. Here a stream to the right member stays open, which is the
/// harder case. One that a stale address led to another machine has nothing but that timeout to end it.
async fn squeeze(
    net: Arc<Net>,
    from: End,
    to: usize,
    addressee: u64,
    question: Question,
    say: Sender<Sent<Result<Answer, PeerError>>>,
) -> Question {
    let mut passed = pin!(net.clone().squeeze([from.at, to], question));
    if let Ok(question) = timeout(SILENCE_MAX, &mut passed).await {
        return question;
    }

    let machine = net.raft.memberships().last().and_then(|newest| net.machine_of_member(newest, addressee));
    if machine.is_some_and(|machine| machine != to) {
        net.invariants.note(format_args!("a stream to the wrong machine times out"));
        breaks(&say).await;
    }
    passed.await
}

struct Broken;

async fn breaks<T>(say: &Sender<Sent<Result<T, PeerError>>>) {
    // The send fails only if nobody reads the stream any more.
    let _ = say.send((Instant::now(), Err(PeerError::Unanswered("the stream broke off".into())))).await;
}

/// Carries messages until they end, their reader is gone, or the link breaks.
async fn carry<T, S>(
    net: &Net,
    link @ (from, to, _): (End, usize, Direction),
    mut words: BoxStream<'static, T>,
    into: &Sender<Sent<S>>,
    sent: impl Fn(T) -> S,
) -> Result<(), Broken> {
    let mut last = Instant::now();
    loop {
        let word = tokio::select! {
            biased;
            () = into.closed() => return Ok(()),
            word = words.next() => word,
        };
        let Some(word) = word else { return Ok(()) };
        if net.happens((from, to), |conditions| conditions.break_permille) {
            net.invariants.hit("stream broke off");
            return Err(Broken);
        }

        let delay = way(net, link).await.ok_or(Broken)?;
        last = last.max(Instant::now() + delay);
        if into.send((last, sent(word))).await.is_err() {
            return Ok(());
        }
    }
}

/// Returns the delay of a message as soon as the link is open, or `None` if it stays cut for too long.
async fn way(net: &Net, (from, to, direction): (End, usize, Direction)) -> Option<Duration> {
    net.until_awake(from.at).await;
    let begun = Instant::now();
    while begun.elapsed() < ELECTION {
        if let Some(delay) = net.passes(from, to, direction) {
            return Some(delay);
        }
        sleep(LOOK_EVERY).await;
    }
    None
}

fn arriving<T: Send + 'static>(
    net: Arc<Net>,
    to: usize,
    words: Receiver<Sent<T>>,
) -> impl Stream<Item = T> + Send {
    stream::unfold((net, words), move |(net, mut words)| async move {
        let (at, word) = words.recv().await?;
        net.until_delivered(to, at).await;
        Some((word, (net, words)))
    })
}
