//! What a follower forwards to the leader, on a network that loses or delays chosen messages.
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bramble_core::types::LeaseId;
use bramble_server::testing::peer::{
    Address, Answer, Answers, Inbox, PeerError, PeerNet, PeerRequest, Question, Questions,
};
use futures_util::future::{BoxFuture, join_all};
use futures_util::{FutureExt, StreamExt};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::cluster::machines;
use super::*;

/// Enough for something to happen that must not.
const MOMENT: Duration = Duration::from_millis(300);

/// What happens to a write whose stream breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Lost,
    /// The leader gets it, and only the answer is lost.
    Delivered,
    /// It reaches the leader when the test says so, as from the buffer of a closed connection.
    Late,
}

/// Changes a request on its way.
type Alteration = fn(&mut Question);

#[derive(Default)]
struct Lan {
    inboxes: Mutex<HashMap<Vec<String>, Inbox>>,
    /// Breaks the stream of the next forwarded write.
    next_fate: Mutex<Option<Fate>>,
    late: Mutex<Option<(Question, UnboundedSender<Question>)>>,
    /// Delays entries and heartbeats for as long as it is set.
    holds_appends: watch::Sender<bool>,
    /// Delays only those for the member with these URLs.
    holds_appends_to: watch::Sender<Option<Vec<String>>>,
    /// Is added to the term that a follower sends with its renewals.
    term_offset: AtomicU64,
    forwarded_writes: AtomicU64,
    alter_reads: Mutex<Option<Alteration>>,
    streamed_reads: AtomicU64,
}

impl Lan {
    fn inbox(&self, to: &Address) -> Result<Inbox, PeerError> {
        let inbox = self.inboxes.lock().expect("no panic").get(&to.urls).cloned();
        inbox.ok_or_else(|| PeerError::Unreachable("it has not started".into()))
    }

    async fn hold(&self, question: &Question, urls: &[String]) {
        if matches!(question.ask, Some(PeerRequest::Append(_))) {
            drop(self.holds_appends.subscribe().wait_for(|holds| !holds).await);
            drop(self.holds_appends_to.subscribe().wait_for(|held| held.as_deref() != Some(urls)).await);
        }
    }

    fn alter(&self, question: &mut Question) {
        if let Some(PeerRequest::ReadIndex(_)) = question.ask
            && let Some(alter) = *self.alter_reads.lock().expect("no panic")
        {
            alter(question);
        }
    }

    /// Delivers the requests of a stream. Returns an error if the stream breaks.
    async fn carry(
        &self,
        mut questions: Questions,
        urls: &[String],
        to: UnboundedSender<Question>,
    ) -> Result<(), PeerError> {
        while let Some(mut question) = questions.next().await {
            self.hold(&question, urls).await;
            self.alter(&mut question);
            let mut fate = None;
            match &mut question.ask {
                Some(PeerRequest::Forward(_)) => {
                    self.forwarded_writes.fetch_add(1, Ordering::SeqCst);
                    fate = self.next_fate.lock().expect("no panic").take();
                }
                Some(PeerRequest::FollowerTerm(last)) => last.term += self.term_offset.load(Ordering::SeqCst),
                Some(PeerRequest::ReadIndex(_)) => drop(self.streamed_reads.fetch_add(1, Ordering::SeqCst)),
                _ => {}
            }

            match fate {
                None | Some(Fate::Delivered) => drop(to.send(question)),
                Some(Fate::Late) => *self.late.lock().expect("no panic") = Some((question, to.clone())),
                Some(Fate::Lost) => {}
            }
            if fate == Some(Fate::Delivered) {
                // The write reaches the log before the fence.
                sleep(MOMENT).await;
            }
            if fate.is_some() {
                return Err(PeerError::Unanswered("the stream broke".into()));
            }
        }
        Ok(())
    }

    fn deliver_late(&self) {
        if let Some((question, to)) = self.late.lock().expect("no panic").take() {
            drop(to.send(question));
        }
    }
}

struct Port {
    lan: Arc<Lan>,
    urls: Vec<String>,
}

impl PeerNet for Port {
    fn listen(&self, inbox: Inbox) {
        self.lan.inboxes.lock().expect("no panic").insert(self.urls.clone(), inbox);
    }

    fn ask(
        &self,
        to: &Address,
        mut question: Question,
        _: Duration,
    ) -> BoxFuture<'static, Result<Answer, PeerError>> {
        let lan = self.lan.clone();
        let inbox = lan.inbox(to);
        let urls = to.urls.clone();
        async move {
            lan.hold(&question, &urls).await;
            lan.alter(&mut question);
            Ok(inbox?.ask(question).await)
        }
        .boxed()
    }

    fn talk(&self, to: &Address, questions: Questions) -> BoxFuture<'static, Result<Answers, PeerError>> {
        let lan = self.lan.clone();
        let inbox = lan.inbox(to);
        let urls = to.urls.clone();
        async move {
            let (deliver, delivered) = unbounded_channel();
            let (answer, answers) = unbounded_channel();
            let mut responses = inbox?.talk(UnboundedReceiverStream::new(delivered).boxed());
            let (report_break, mut broken) = unbounded_channel();

            // Only the follower notices a break. The leader's stream stays open while a write is late.
            tokio::spawn(async move {
                if let Err(error) = lan.carry(questions, &urls, deliver).await {
                    drop(report_break.send(error));
                }
            });
            tokio::spawn(async move {
                loop {
                    tokio::select! {
                        biased;
                        Some(error) = broken.recv() => drop(answer.send(Err(error))),
                        response = responses.next() => match response {
                            Some(response) => drop(answer.send(Ok(response))),
                            None => return,
                        },
                    }
                }
            });
            Ok(UnboundedReceiverStream::new(answers).boxed())
        }
        .boxed()
    }
}

struct Trio {
    lan: Arc<Lan>,
    nodes: Vec<Node>,
    leader: Client,
    follower: Client,
    follower_urls: Vec<String>,
}

impl Trio {
    async fn start() -> Trio {
        let lan = Arc::new(Lan::default());
        let machines = machines();
        let starts = machines.iter().map(async |machine| {
            let port = Arc::new(Port { lan: lan.clone(), urls: machine.peer_urls() });
            let builder = machine.builder().flag("election-timeout", "5000").net(port);
            let node = builder.build().await.expect("the node starts");
            node.ready(PATIENCE).await.expect("a leader is found");
            node
        });
        let nodes = join_all(starts).await;

        let leader = nodes[0].client().status(&anyone()).await.expect("a status").body.leader;
        let at = nodes.iter().position(|node| node.ids().member == leader).expect("a leader");
        let next = (at + 1) % 3;
        Trio {
            lan,
            leader: nodes[at].client(),
            follower: nodes[next].client(),
            follower_urls: machines[next].peer_urls(),
            nodes,
        }
    }

    /// Puts a key through the follower, whose stream breaks. Its log lags meanwhile, so it cannot see the first copy.
    async fn put_across_a_break(&self, key: &str, fate: Fate) {
        *self.lan.next_fate.lock().expect("no panic") = Some(fate);
        self.lan.holds_appends.send_replace(fate == Fate::Delivered);
        let recovery = async {
            sleep(MOMENT * 3).await;
            self.lan.holds_appends.send_replace(false);
        };
        tokio::join!(put_at(&self.follower, key, "v"), recovery);
    }

    /// Returns how often a key was written, once a late copy has had its chance.
    async fn version_of(&self, key: &str) -> i64 {
        self.lan.deliver_late();
        sleep(MOMENT).await;
        put_at(&self.leader, "after", "v").await;
        let read = self.leader.range(&anyone(), get(key), Default::default()).await.expect("answered");
        read.body.kvs[0].version
    }

    /// Reads through the follower until a read has used its stream, and was answered while no heartbeat could pass. An
    /// attempt fails if the leader has just committed an entry of its own, which the follower then cannot get.
    async fn read_without_heartbeats(&self) {
        let attempts = async {
            loop {
                value_of(&self.follower, "k").await;
                self.lan.streamed_reads.store(0, Ordering::SeqCst);
                self.lan.holds_appends.send_replace(true);
                let read = timeout(MOMENT, value_of(&self.follower, "k")).await;
                self.lan.holds_appends.send_replace(false);

                if read.is_ok() && self.lan.streamed_reads.load(Ordering::SeqCst) == 1 {
                    return;
                }
            }
        };
        timeout(PATIENCE, attempts).await.expect("a read on the stream needs no heartbeat");
    }

    async fn stop(self) {
        join_all(self.nodes.into_iter().map(Node::shutdown)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_whose_stream_breaks_is_applied_once() {
    let trio = Trio::start().await;
    for (fate, copies) in [(Fate::Lost, 2), (Fate::Delivered, 1), (Fate::Late, 2)] {
        let key = format!("{fate:?}");
        trio.lan.forwarded_writes.store(0, Ordering::SeqCst);
        trio.put_across_a_break(&key, fate).await;

        assert_eq!(trio.version_of(&key).await, 1, "{fate:?}");
        assert!(trio.lan.forwarded_writes.load(Ordering::SeqCst) >= copies, "{fate:?}");
    }
    trio.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewal_through_a_follower_of_the_same_term_needs_no_heartbeat() {
    let trio = Trio::start().await;
    let caller = anyone();
    let lease = LeaseId(7);
    trio.leader.lease_grant(&caller, lease, 600).await.expect("granted");
    trio.leader.lease_keep_alive(&caller, lease).await.expect("the leader has taken over the leases");

    trio.lan.holds_appends.send_replace(true);
    let renewed = trio.follower.lease_keep_alive(&caller, lease).await;
    assert_eq!(renewed.expect("renewed without a heartbeat").body, 600);
    trio.lan.holds_appends.send_replace(false);

    // A later leader may have revoked the first lease, or granted the second.
    for (case, term_offset, id, ttl_s) in [("a later term", 1, lease, 600), ("no lease", 0, LeaseId(8), 0)] {
        trio.lan.term_offset.store(term_offset, Ordering::SeqCst);
        trio.lan.holds_appends.send_replace(true);
        let mut renewal = std::pin::pin!(trio.follower.lease_keep_alive(&caller, id));
        assert!(timeout(MOMENT, &mut renewal).await.is_err(), "{case}: answered without a confirmation");

        trio.lan.holds_appends.send_replace(false);
        assert_eq!(renewal.await.expect("answered").body, ttl_s, "{case}");
    }
    trio.stop().await;
}

fn set_follower_term(question: &mut Question, change: fn(u64) -> Option<u64>) {
    if let Some(PeerRequest::ReadIndex(request)) = &mut question.ask {
        request.follower_term = request.follower_term.and_then(change);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_through_a_follower_needs_no_heartbeat_only_with_the_leaders_term() {
    let trio = Trio::start().await;
    put_at(&trio.follower, "k", "v").await;

    let cases: [(&str, Alteration); 3] = [
        ("a later term", |question| set_follower_term(question, |term| Some(term + 1))),
        ("no term", |question| set_follower_term(question, |_| None)),
        ("a greeting that is no longer valid", |question| {
            question.greeting.as_mut().expect("each request has one").to_instance ^= 1;
        }),
    ];
    for (case, alteration) in cases {
        trio.read_without_heartbeats().await;

        *trio.lan.alter_reads.lock().expect("no panic") = Some(alteration);
        trio.lan.holds_appends.send_replace(true);
        let mut read = std::pin::pin!(value_of(&trio.follower, "k"));
        assert!(timeout(MOMENT, &mut read).await.is_err(), "{case}: answered without a confirmation");

        *trio.lan.alter_reads.lock().expect("no panic") = None;
        trio.lan.holds_appends.send_replace(false);
        assert_eq!(read.await.as_deref(), Some("v"), "{case}");
    }
    trio.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_through_a_follower_waits_for_the_one_write_that_it_has_missed() {
    let trio = Trio::start().await;
    put_at(&trio.follower, "k", "old").await;
    trio.read_without_heartbeats().await;

    trio.lan.holds_appends_to.send_replace(Some(trio.follower_urls.clone()));
    put_at(&trio.leader, "k", "new").await;
    let recovery = async {
        sleep(MOMENT).await;
        trio.lan.holds_appends_to.send_replace(None);
    };
    let (value, ()) = tokio::join!(value_of(&trio.follower, "k"), recovery);

    assert_eq!(value.as_deref(), Some("new"));
    trio.stop().await;
}

/// A leader that does not act on the term would never answer on a stream.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_ignores_the_term_gets_no_stream_of_reads() {
    let trio = Trio::start().await;
    *trio.lan.alter_reads.lock().expect("no panic") = Some(|question| set_follower_term(question, |_| None));
    // This ends a stream that the follower has from its start.
    value_of(&trio.follower, "k").await;
    trio.lan.streamed_reads.store(0, Ordering::SeqCst);

    for value in ["1", "2", "3"] {
        put_at(&trio.leader, "k", value).await;
        assert_eq!(value_of(&trio.follower, "k").await.as_deref(), Some(value));
    }
    assert_eq!(trio.lan.streamed_reads.load(Ordering::SeqCst), 0);
    trio.stop().await;
}
