//! The well-behaved client: a put and a get every few milliseconds, sometimes on a new connection.
//!
//! Each request has a scheduled time, from which its duration is measured. So a request that waits for
//! earlier ones counts as slow too, and a pause of the server cannot hide behind a single slow request.
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bramble_proto::etcdserverpb as pb;
use bramble_tests::wire::Wire;
use tokio::time::timeout;

/// The time between two requests.
const EVERY: Duration = Duration::from_millis(2);
/// The client connects anew after so many requests, since new clients must be served too.
const NEW_EVERY: usize = 100;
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
    let mut due = Instant::now();

    for turn in 0.. {
        if enough.load(Ordering::Relaxed) {
            break;
        }

        due += EVERY;
        tokio::time::sleep_until(due.into()).await;
        let one = async {
            if turn % NEW_EVERY == NEW_EVERY - 1 {
                wire = Wire::connect(&url).await;
            }
            ask(&wire, turn).await
        };

        match timeout(WITHIN, one).await {
            Ok(Ok(())) => {}
            Ok(Err(status)) => times.failed.push(status.to_string()),
            Err(_) => times.failed.push(format!("request {turn} had no answer within {WITHIN:?}")),
        }
        times.took.push(due.elapsed());
    }
    times
}

/// Puts a key, or reads one that was put.
async fn ask(wire: &Wire, turn: usize) -> Result<(), tonic::Status> {
    let key = format!("quiet/{}", turn / 2 % 100);
    let value = turn / 2;
    if turn.is_multiple_of(2) {
        let put = pb::PutRequest { key: key.into(), value: value.to_string().into(), ..Default::default() };
        return wire.kv().put(put).await.map(|_| ());
    }

    let get = pb::RangeRequest { key: key.into(), ..Default::default() };
    let found = wire.kv().range(get).await?.into_inner();
    let found = found.kvs.first().map(|kv| kv.value.to_vec()).unwrap_or_default();
    if found == value.to_string().into_bytes() {
        Ok(())
    } else {
        Err(tonic::Status::internal(format!("{value} was put, {found:?} is there")))
    }
}
