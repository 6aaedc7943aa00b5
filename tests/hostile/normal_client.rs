//! The well-behaved client: a put and a get every few milliseconds, sometimes on a new connection.
//!
//! Each request has a scheduled time, from which its duration is measured, so a pause of the server cannot hide behind a
//! single slow request. The rounds overlap: in sequence, they would fall behind without end as soon as a request takes
//! longer than its interval, and the times would be those of the client's own backlog.
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bramble_proto::etcdserverpb as pb;
use bramble_tests::wire::Wire;
use bytes::Bytes;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::{Response, Status};

/// The time between two rounds of a put and a get.
const EVERY: Duration = Duration::from_millis(4);
/// Further rounds wait, and count as slow.
const OVERLAPPING_MAX: usize = 16;
/// The client connects anew after so many rounds, since new clients must be served too.
const NEW_EVERY: usize = 50;
/// A request that takes this long has failed.
const WITHIN: Duration = Duration::from_secs(60);

/// The results of the client.
#[derive(Debug, Default)]
pub struct Times {
    took: Vec<Duration>,
    /// The errors, of which there must be none.
    pub failed: Vec<String>,
}

impl Times {
    /// Returns the time within which 99 of 100 requests were answered.
    pub fn p99(&self) -> Duration {
        let mut took = self.took.clone();
        took.sort_unstable();
        took.get(took.len() * 99 / 100).copied().unwrap_or(Duration::MAX)
    }

    /// Returns the number of requests.
    pub fn count(&self) -> usize {
        self.took.len()
    }

    fn append(&mut self, more: Times) {
        self.took.extend(more.took);
        self.failed.extend(more.failed);
    }

    /// Records a request, and returns its response unless it has failed.
    async fn measure<T>(
        &mut self,
        due: Instant,
        request: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Option<T> {
        let result = timeout(WITHIN, request).await;
        self.took.push(due.elapsed());

        match result {
            Ok(Ok(response)) => return Some(response.into_inner()),
            Ok(Err(status)) => self.failed.push(status.to_string()),
            Err(_) => self.failed.push(format!("a request had no answer within {WITHIN:?}")),
        }
        None
    }
}

/// The running client, in a thread of its own.
pub struct NormalClient {
    enough: Arc<AtomicBool>,
    thread: JoinHandle<Times>,
}

impl NormalClient {
    /// Starts the client.
    pub fn begin(server: SocketAddr) -> NormalClient {
        let enough = Arc::new(AtomicBool::new(false));
        let until = enough.clone();
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime").block_on(work(server, &until))
        });
        NormalClient { enough, thread }
    }

    /// Stops the client and returns its results.
    pub fn end(self) -> Times {
        self.enough.store(true, Ordering::Relaxed);
        self.thread.join().expect("the quiet client does not panic")
    }
}

async fn work(server: SocketAddr, enough: &AtomicBool) -> Times {
    let url = format!("http://{server}");
    let mut times = Times::default();
    let mut wire = Wire::connect(&url).await;
    let mut rounds = JoinSet::new();
    let mut due = Instant::now();

    for number in 1.. {
        if enough.load(Ordering::Relaxed) {
            break;
        }

        due += EVERY;
        tokio::time::sleep_until(due.into()).await;
        if rounds.len() == OVERLAPPING_MAX
            && let Some(ended) = rounds.join_next().await
        {
            times.append(ended.expect("no round panics"));
        }
        if number % NEW_EVERY == 0 {
            wire = timeout(WITHIN, Wire::connect(&url)).await.expect("a new client is served");
        }
        rounds.spawn(round(wire.clone(), number, due));
    }

    for ended in rounds.join_all().await {
        times.append(ended);
    }
    times
}

/// Puts a key, and reads it.
async fn round(wire: Wire, number: usize, due: Instant) -> Times {
    let key = Bytes::from(format!("quiet/{number}"));
    let value = Bytes::from(number.to_string());
    let mut times = Times::default();

    let put = pb::PutRequest { key: key.clone(), value: value.clone(), ..Default::default() };
    times.measure(due, wire.kv().put(put)).await;

    let get_due = due + EVERY / 2;
    tokio::time::sleep_until(get_due.into()).await;
    let get = pb::RangeRequest { key, ..Default::default() };
    if let Some(response) = times.measure(get_due, wire.kv().range(get)).await {
        let found = response.kvs.first().map(|kv| &kv.value);
        if found != Some(&value) {
            times.failed.push(format!("{number} was put, {found:?} is there"));
        }
    }
    times
}
