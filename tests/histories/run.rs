//! A run: the URLs of a server or of the members of a cluster, the clients' clock, and the history that they
//! record.
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bramble_proto::etcdserverpb::StatusRequest;
use bramble_tests::history::wire::ask;
use bramble_tests::history::{Call, History, NEVER, Outcome, Request, Time, Watch};
use bramble_tests::rng::Rng;
use bramble_tests::wire::Wire;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::requests::RequestGenerator;

/// Longer than a call takes on a busy machine while the server runs.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// The state that the clients of a run share.
pub struct Run {
    urls: Vec<String>,
    /// The number of connections so far. Each one goes to the next member.
    connections: AtomicUsize,
    began: Instant,
    history: Mutex<History>,
    /// Whether the server runs.
    pub up: watch::Receiver<bool>,
    /// Whether the clients have to stop.
    pub ending: AtomicBool,
    /// The last revision of the run. Watches end when they have reached it.
    pub last: AtomicI64,
    /// The newest revision in any answer.
    pub newest: AtomicI64,
    /// The revision up to which the watch of all keys has all events.
    pub watched_up_to: AtomicI64,
    leases: AtomicI64,
}

impl Run {
    pub fn new(urls: Vec<String>, up: watch::Receiver<bool>) -> Run {
        let several = urls.len() > 1;
        Run {
            urls,
            connections: AtomicUsize::new(0),
            began: Instant::now(),
            history: Mutex::new(History { second: 1_000_000_000, several, ..History::default() }),
            up,
            ending: AtomicBool::new(false),
            last: AtomicI64::new(i64::MAX),
            newest: AtomicI64::new(1),
            watched_up_to: AtomicI64::new(1),
            leases: AtomicI64::new(0),
        }
    }

    /// Connects to the next member.
    pub fn connect(&self) -> Wire {
        let next = self.connections.fetch_add(1, Ordering::Relaxed);
        Wire::connect_later(&self.urls[next % self.urls.len()])
    }

    /// Returns the nanoseconds since the run began, by a clock that never goes back.
    pub fn now(&self) -> Time {
        Time::try_from(self.began.elapsed().as_nanos()).unwrap_or(NEVER)
    }

    /// Changes the history.
    pub fn write<T>(&self, what: impl FnOnce(&mut History) -> T) -> T {
        what(&mut self.history.lock())
    }

    pub fn watched(&self, watch: Watch) {
        self.write(|history| history.watches.push(watch));
    }

    /// Returns the id of a new lease, or of one of the last few.
    pub fn lease(&self, new: bool, rng: &mut Rng) -> i64 {
        if new { self.new_lease() } else { (self.leases.load(Ordering::Relaxed) - rng.between(0, 7)).max(1) }
    }

    pub fn new_lease(&self) -> i64 {
        self.leases.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub fn leases(&self) -> i64 {
        self.leases.load(Ordering::Relaxed)
    }

    /// Waits until the server runs.
    pub async fn is_up(&self) {
        self.up.clone().wait_for(|up| *up).await.expect("the server's owner outlives its clients");
    }

    /// Sends a request and records its outcome.
    pub async fn ask(&self, wire: &Wire, client: u32, request: Request) -> Outcome {
        let began = self.now();
        let answer = tokio::time::timeout(ANSWER_WITHIN, ask(wire, &request)).await;
        let outcome = answer.unwrap_or(Outcome::Unknown);
        let ended = if outcome == Outcome::Unknown { NEVER } else { self.now() };
        if let Outcome::Answered(answer) = &outcome {
            self.newest.fetch_max(answer.revision, Ordering::Relaxed);
        }
        let call = Call { client, began, ended, request, outcome: outcome.clone() };
        self.write(|history| history.calls.push(call));
        outcome
    }

    /// Records each new term of a member, since the leader of an unplanned election also restarts all leases. Never
    /// returns.
    pub async fn follow_terms(&self, member: usize) {
        let wire = Wire::connect_later(&self.urls[member]);
        let mut term = 0;
        loop {
            let status =
                tokio::time::timeout(ANSWER_WITHIN, wire.maintenance().status(StatusRequest {})).await;
            if let Ok(Ok(status)) = status
                && status.get_ref().raft_term > term
            {
                term = status.get_ref().raft_term;
                self.write(|history| history.led.push(self.now()));
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// Sends random requests until the run ends.
    pub async fn client(&self, client: u32, seed: u64) {
        let mut generator = RequestGenerator::new(client, seed);
        let mut wire = self.connect();
        while !self.ending.load(Ordering::Relaxed) {
            self.is_up().await;
            let request = generator.request(self);
            let outcome = self.ask(&wire, client, request).await;
            generator.learn(&outcome);
            if outcome == Outcome::Unknown {
                // The client does not repeat a request whose answer was lost.
                tokio::time::sleep(Duration::from_millis(10)).await;
                wire = self.connect();
            }
        }
    }
}
