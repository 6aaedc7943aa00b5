//! A leader that commits nothing steps down only if another one could do better.
use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex};

use bramble_server::testing::peer::{
    Address, Answer, Answers, Inbox, PeerError, PeerNet, PeerRequest, Question, Questions,
};
use futures_util::future::{BoxFuture, join_all, ready};
use futures_util::{FutureExt, StreamExt};
use tokio::time::{sleep, timeout};

use super::cluster::machines;
use super::pausable_thread::{PausableThread, ResumeOnDrop};
use super::*;

/// With this timeout, a busy machine causes no election.
const ELECTION: Duration = Duration::from_millis(2500);

/// Why a follower acknowledges no entries.
#[derive(Clone, Copy, Debug)]
enum Obstacle {
    SlowCard,
    /// Its heartbeats still arrive.
    LostEntries,
}

#[derive(Default)]
struct Lan {
    inboxes: Mutex<HashMap<Vec<String>, Inbox>>,
    gets_no_entries: Mutex<HashSet<Vec<String>>>,
}

struct Port {
    lan: Arc<Lan>,
    urls: Vec<String>,
}

impl Port {
    fn inbox(&self, to: &Address) -> Result<Inbox, PeerError> {
        let inbox = self.lan.inboxes.lock().expect("no panic").get(&to.urls).cloned();
        inbox.ok_or_else(|| PeerError::Unreachable("it has not started".into()))
    }
}

impl PeerNet for Port {
    fn listen(&self, inbox: Inbox) {
        self.lan.inboxes.lock().expect("no panic").insert(self.urls.clone(), inbox);
    }

    fn ask(
        &self,
        to: &Address,
        question: Question,
        _: Duration,
    ) -> BoxFuture<'static, Result<Answer, PeerError>> {
        let inbox = self.inbox(to);
        async move { Ok(inbox?.ask(question).await) }.boxed()
    }

    fn talk(&self, to: &Address, questions: Questions) -> BoxFuture<'static, Result<Answers, PeerError>> {
        let lan = self.lan.clone();
        let urls = to.urls.clone();
        let is_lost = move |question: &Question| {
            matches!(&question.ask, Some(PeerRequest::Append(append)) if !append.entries.is_empty())
                && lan.gets_no_entries.lock().expect("no panic").contains(&urls)
        };

        // Nothing behind a lost message arrives either, and the stream stays open.
        let delivered = questions.then(move |question| {
            if is_lost(&question) { std::future::pending().boxed() } else { ready(question).boxed() }
        });
        ready(self.inbox(to).map(|inbox| inbox.talk(delivered.boxed()).map(Ok).boxed())).boxed()
    }
}

/// Returns whether the leader's term ends within `within`, while its followers have these obstacles.
async fn steps_down(obstacles: [Obstacle; 2], within: Duration) -> bool {
    let lan = Arc::new(Lan::default());
    let machines = machines();
    let logs = [0; 3].map(|_| PausableThread::named("log"));
    let starts = machines.iter().zip(&logs).map(async |(machine, log)| {
        let port = Arc::new(Port { lan: lan.clone(), urls: machine.peer_urls() });
        let builder = machine.builder().flag("election-timeout", ELECTION.as_millis().to_string());
        let node = builder.net(port).threads(Arc::new(log.clone())).build().await.expect("the node starts");
        node.ready(PATIENCE).await.expect("a leader is found");
        node
    });
    let nodes = join_all(starts).await;
    let _resume = logs.clone().map(ResumeOnDrop);

    let status = async |node: &Node| node.client().status(&anyone()).await.expect("a status");
    let before = status(&nodes[0]).await;
    let leader = nodes.iter().position(|node| node.ids().member == before.body.leader).expect("a leader");
    for (follower, obstacle) in (0..3).filter(|at| *at != leader).zip(obstacles) {
        match obstacle {
            Obstacle::SlowCard => logs[follower].pause(),
            Obstacle::LostEntries => {
                lan.gets_no_entries.lock().expect("no panic").insert(machines[follower].peer_urls());
            }
        }
    }

    let term_ends = async {
        nodes[leader].client().put(&anyone(), put("k", "v")).await.expect_err("no follower has stored it");
        while status(&nodes[leader]).await.header.raft_term == before.header.raft_term {
            sleep(ELECTION / 10).await;
        }
    };
    timeout(within, term_ends).await.is_ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_cards_keep_the_leader_and_lost_entries_do_not() {
    use Obstacle::{LostEntries, SlowCard};

    let (slow, mixed, lost) = tokio::join!(
        steps_down([SlowCard, SlowCard], ELECTION * 7),
        steps_down([SlowCard, LostEntries], PATIENCE),
        steps_down([LostEntries, LostEntries], PATIENCE),
    );
    assert_eq!((slow, mixed, lost), (false, true, true));
}
