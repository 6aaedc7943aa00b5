//! The network between members: requests and answers take time, get lost or arrive twice, and links are cut.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bramble_server::peer::{Address, Answer, Answers, Ask, Inbox, PeerNet, Question, Questions, Trouble};
use bramble_store::disk::sim::Rng;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::{sleep, timeout};

use super::raft_invariants::RaftInvariants;
use super::{setup, streams};
use crate::invariants::Invariants;

/// How the network treats messages.
#[derive(Clone, Copy, Debug, Default)]
pub struct Conditions {
    /// The longest usual delay of a message, in milliseconds.
    pub delay_ms: u64,
    /// The percentage of requests and of answers that are lost, and of requests that arrive twice.
    pub loss_percent: u64,
    pub double_percent: u64,
    /// The number of a thousand messages on a stream that break it off.
    pub break_permille: u64,
}

/// One end of a link: a machine, and the number of its member's run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct End {
    pub at: usize,
    pub life: u64,
    /// Whether the member has data from before a restore or recovery.
    pub left_behind: bool,
}

pub struct Net {
    state: Mutex<State>,
    pub raft: RaftInvariants,
    pub invariants: Arc<Invariants>,
}

struct State {
    rng: Rng,
    conditions: Conditions,
    /// The number of runs of members so far.
    lives: u64,
    plugged: BTreeMap<usize, (u64, Option<(Inbox, End)>)>,
    /// Links that pass nothing, as (from, to).
    cut: BTreeSet<(usize, usize)>,
    /// The period after which the cut links open, and close again.
    flapping: Option<Duration>,
}

impl Net {
    pub fn new(seed: u64, conditions: Conditions, invariants: Arc<Invariants>) -> Arc<Net> {
        let state = State {
            rng: Rng::new(seed ^ 0x2e7),
            conditions,
            lives: 0,
            plugged: BTreeMap::new(),
            cut: BTreeSet::new(),
            flapping: None,
        };
        Arc::new(Net { state: Mutex::new(state), raft: RaftInvariants::default(), invariants })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("one thread runs at a time")
    }

    /// Connects a member that starts at a machine.
    pub fn plug_in(self: &Arc<Self>, at: usize, left_behind: bool) -> Arc<Plug> {
        let mut state = self.state();
        state.lives += 1;
        let life = state.lives;
        state.plugged.insert(at, (life, None));
        Arc::new(Plug { net: self.clone(), end: End { at, life, left_behind } })
    }

    /// Disconnects a machine in both directions.
    pub fn unplug(&self, at: usize) {
        self.state().plugged.remove(&at);
    }

    /// Cuts exactly these links from here on; with `flapping` only every other period.
    pub fn cut(&self, ways: BTreeSet<(usize, usize)>, flapping: Option<Duration>) {
        let mut state = self.state();
        (state.cut, state.flapping) = (ways, flapping);
    }

    pub fn set_conditions(&self, conditions: Conditions) {
        self.state().conditions = conditions;
    }

    /// Returns the delay of a message, or `None` if the link is cut now.
    pub fn passes(&self, from: End, to: usize) -> Option<Duration> {
        let now = self.invariants.now();
        let mut state = self.state();
        let lives = state.plugged.get(&from.at).is_some_and(|(life, _)| *life == from.life);
        let shut = state.flapping.is_none_or(|pause| (now.as_millis() / pause.as_millis()).is_multiple_of(2));
        if !lives || shut && state.cut.contains(&(from.at, to)) {
            return None;
        }
        let most = state.conditions.delay_ms;
        // Mostly short, rarely very long.
        let ms = match state.rng.below(100) {
            0 => state.rng.below(most * 20 + 1),
            1..10 => state.rng.below(most + 1),
            _ => state.rng.below(most / 4 + 1),
        };
        Some(Duration::from_millis(ms))
    }

    /// Returns the inbox of the member that listens at a machine.
    pub fn inbox(&self, at: usize) -> Option<(Inbox, End)> {
        self.state().plugged.get(&at)?.1.clone()
    }

    /// Checks a request that a member sends. One that has ended sends nothing, and may be of a cluster that is gone.
    pub fn check(&self, from: End, question: &Question) {
        let lives = self.state().plugged.get(&from.at).is_some_and(|(life, _)| *life == from.life);
        if lives && !from.left_behind {
            self.raft.check(&self.invariants, question);
        }
    }

    /// Draws whether something happens that the conditions make so likely.
    pub fn happens(&self, per_thousand: impl Fn(&Conditions) -> u64) -> bool {
        let mut state = self.state();
        let among = per_thousand(&state.conditions);
        state.rng.below(1000) < among
    }

    async fn carry(&self, from: End, to: usize) -> bool {
        if self.happens(|conditions| conditions.loss_percent * 10) {
            self.invariants.hit("message lost");
            return false;
        }
        let Some(delay) = self.passes(from, to) else { return false };
        sleep(delay).await;
        true
    }

    /// Delivers a request and its answer; never completes if one of them is lost.
    async fn exchange(self: Arc<Self>, from: End, to: usize, question: Question) -> Result<Answer, Trouble> {
        if !self.carry(from, to).await {
            return std::future::pending().await;
        }
        let Some((inbox, there)) = self.inbox(to) else {
            return Err(Trouble::Unreachable("no member listens there".into()));
        };
        if comes_twice(&question) && self.happens(|conditions| conditions.double_percent * 10) {
            self.invariants.hit("request delivered twice");
            let (net, inbox, question) = (self.clone(), inbox.clone(), question.clone());
            tokio::spawn(async move {
                if net.carry(from, to).await {
                    inbox.ask(question).await;
                }
            });
        }
        // The member goes on with the request even if nobody waits for the answer any more.
        let answer = tokio::spawn(inbox.ask(question)).await;
        match answer {
            Ok(answer) if self.carry(there, from.at).await => Ok(answer),
            Ok(_) => std::future::pending().await,
            Err(panicked) => self.invariants.violated(format_args!("member {to} panicked: {panicked}")),
        }
    }
}

/// The real network layer repeats nothing by itself; openraft promises that its own requests may arrive
/// twice.
fn comes_twice(question: &Question) -> bool {
    matches!(question.ask, Some(Ask::Append(_) | Ask::Ballot(_) | Ask::Handover(_) | Ask::ReadIndex(_)))
}

/// The network as one run of a member sees it.
pub struct Plug {
    net: Arc<Net>,
    end: End,
}

impl PeerNet for Plug {
    fn listen(&self, inbox: Inbox) {
        let mut state = self.net.state();
        if let Some((life, place)) = state.plugged.get_mut(&self.end.at)
            && *life == self.end.life
        {
            *place = Some((inbox, self.end));
        }
    }

    fn ask(
        &self,
        to: &Address,
        question: Question,
        within: Duration,
    ) -> BoxFuture<'static, Result<Answer, Trouble>> {
        self.net.check(self.end, &question);
        let (net, from, to) = (self.net.clone(), self.end, setup::number(&to.urls));
        async move {
            let Some(to) = to else { return Err(Trouble::Unreachable("it has no address".into())) };
            let silent = || Err(Trouble::Unanswered(format!("m{to} is silent for {within:?}")));
            timeout(within, net.exchange(from, to, question)).await.unwrap_or_else(|_| silent())
        }
        .boxed()
    }

    fn talk(&self, to: &Address, questions: Questions) -> BoxFuture<'static, Result<Answers, Trouble>> {
        let (net, from, to) = (self.net.clone(), self.end, setup::number(&to.urls));
        async move {
            let Some(to) = to else { return Err(Trouble::Unreachable("it has no address".into())) };
            streams::begin(net, from, to, questions).await
        }
        .boxed()
    }
}
