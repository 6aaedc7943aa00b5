//! A member in a cgroup of 128 MB must stay below the limit by itself, and serve all other clients while some
//! watchers have stopped reading.
//!
//! Without cgroups, the test gives the member the memory ceiling that it would derive from the limit, and
//! checks its peak memory against that.
use std::time::{Duration, Instant};

use bramble_proto::etcdserverpb as pb;
use bramble_proto::etcdserverpb::request_op::Request as Op;
use bramble_proto::etcdserverpb::watch_request::RequestUnion;
use bramble_tests::cgroup::Cgroup;
use bramble_tests::process::{Server, Setup};
use bramble_tests::rng::Rng;
use bramble_tests::times::promised;
use bramble_tests::wire::Wire;
use bramble_tests::{http_get, memory};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tonic::Streaming;

const MIB: u64 = 1 << 20;
const LIMIT_BYTES: u64 = 128 * MIB;
/// Three quarters of the limit.
const CEILING_MIB: u64 = 96;

/// The data before the first watch.
const KEYS: usize = 50_000;
const VALUE_BYTES: usize = 512;
const KEYS_AT_ONCE: usize = 100;
/// Memtables of 6 MiB fill up at least this often. The profile's default of 16 MiB would fill up once.
const FLUSHES_MIN: u64 = 3;

/// The watchers. Some watch all keys, the others a tenth of them.
const WATCHERS: usize = 200;
const STALLED: usize = 3;
/// The flow-control window of a stalled watcher.
const STALLED_WINDOW: u32 = 64 << 10;
const CONNECTIONS: usize = 10;
/// The load while they watch: so many clients overwrite keys, and one compacts the history.
const WRITERS: usize = 4;
const WRITES: usize = 500;
/// The writes are divided into rounds, each with a compaction.
const ROUNDS: usize = 5;
const COMPACT_BEHIND: i64 = 100;

/// A busy machine stays below this; a member that hangs does not.
const P99_MAX: Duration = Duration::from_secs(1);
const WITHIN: Duration = Duration::from_secs(60);
/// The most memory that a stalled watcher may take with this ceiling: its queue and its buffers.
const STALLED_BYTES_MAX: u64 = 384 << 10;

fn key(n: usize) -> String {
    format!("k/{}/{n:05}", n % 10)
}

fn put(n: usize, fill: u8) -> pb::PutRequest {
    // Half of a value compresses, as with real objects.
    let mut value = vec![fill; VALUE_BYTES];
    let mut rng = Rng::from_seed(n as u64 ^ (u64::from(fill) << 32));
    value[..VALUE_BYTES / 2].fill_with(|| rng.next_u64() as u8);
    pb::PutRequest { key: key(n).into(), value: value.into(), ..Default::default() }
}

async fn fill(wire: &Wire) {
    for first in (0..KEYS).step_by(KEYS_AT_ONCE) {
        let op = |n| pb::RequestOp { request: Some(Op::RequestPut(put(n, 0))) };
        let success = (first..first + KEYS_AT_ONCE).map(op).collect();
        wire.kv().txn(pb::TxnRequest { success, ..Default::default() }).await.expect("space for all");
    }
}

/// Watches all keys, or those that end in this digit.
async fn watch(wire: &Wire, tenth: Option<usize>) -> Streaming<pb::WatchResponse> {
    let (key, range_end) = match tenth {
        None => ("k/".to_owned(), "k0".to_owned()),
        Some(digit) => (format!("k/{digit}/"), format!("k/{digit}0")),
    };
    let create =
        pb::WatchCreateRequest { key: key.into(), range_end: range_end.into(), ..Default::default() };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let asks = tokio_stream::StreamExt::chain(tokio_stream::once(request), tokio_stream::pending());
    let mut answers = wire.watch().watch(asks).await.expect("a stream").into_inner();
    let created = answers.message().await.expect("answered").expect("answered");
    assert!(created.created && !created.canceled, "{created:?}");
    answers
}

/// Reads so many events and checks that revisions only grow. Publishes the last revision in `progress`.
async fn read_all(mut stream: Streaming<pb::WatchResponse>, events: usize, progress: watch::Sender<i64>) {
    let mut seen = 0;
    let mut revision = 0;
    while seen < events {
        let response = tokio::time::timeout(WITHIN, stream.message()).await;
        let response =
            response.unwrap_or_else(|_| panic!("{seen} of {events} events came, the last at {revision}"));
        let response = response.expect("the stream continues").expect("the stream continues");
        assert!(!response.canceled, "canceled after revision {revision}: {response:?}");

        for event in response.events {
            let at = event.kv.expect("a record").mod_revision;
            assert!(at > revision, "{at} after {revision}");
            seen += 1;
            revision = at;
        }
        progress.send_replace(revision);
    }
}

/// Reads the stream of a stalled watcher: first what was sent before the compaction, then the cancellation.
async fn read_until_compacted(mut stream: Streaming<pb::WatchResponse>) {
    let mut revision = 0;
    loop {
        let response =
            tokio::time::timeout(WITHIN, stream.message()).await.expect("it gets the cancellation");
        let response = response.expect("the stream continues").expect("the stream continues");
        for event in &response.events {
            let at = event.kv.as_ref().expect("a record").mod_revision;
            assert!(at > revision, "{at} after {revision}");
            revision = at;
        }

        if response.canceled {
            assert!(response.compact_revision > revision, "{response:?} after {revision}");
            return;
        }
    }
}

/// Overwrites this writer's share of the keys, and returns how long each write took.
async fn write(wire: Wire, writer: usize, round: usize) -> Vec<Duration> {
    let per_round = WRITES / ROUNDS;
    let mut times = Vec::new();
    for n in round * per_round..(round + 1) * per_round {
        let begun = Instant::now();
        wire.kv().put(put((n * WRITERS + writer) * 7 % KEYS, 1)).await.expect("written");
        times.push(begun.elapsed());
    }
    times
}

/// Compacts once the readers have passed `revision`, because a compaction cancels one that lags, as it does the
/// stalled ones.
async fn compact(wire: &Wire, revision: i64, readers: &mut [watch::Receiver<i64>]) {
    for reader in readers {
        // An error means that the reader has finished.
        let _ = reader.wait_for(|read| *read >= revision).await;
    }

    let request = pb::CompactionRequest { revision, ..Default::default() };
    wire.kv().compact(request).await.expect("compacted");
}

/// Writes each round while it compacts the previous one, and returns how long each write took.
async fn write_and_compact(wire: &Wire, readers: &mut [watch::Receiver<i64>]) -> Vec<Duration> {
    let mut times = Vec::new();
    for round in 0..ROUNDS {
        let revision = wire.revision().await;
        let writers: JoinSet<_> = (0..WRITERS).map(|writer| write(wire.clone(), writer, round)).collect();
        compact(wire, revision - COMPACT_BEHIND, readers).await;
        times.extend(writers.join_all().await.concat());
    }

    compact(wire, wire.revision().await - COMPACT_BEHIND, readers).await;
    times
}

/// Starts the member in a cgroup if possible, so that it has to find the limit by itself.
fn start() -> (Option<Cgroup>, Server) {
    let setup = Setup::bramble().arg("--profile=pi").arg("--warning-unary-request-duration=0s");
    match Cgroup::with_memory(LIMIT_BYTES) {
        Ok(cgroup) => {
            let server = setup.in_cgroup(cgroup.folder()).start();
            let response =
                format!("the cgroup memory limit is 128 MiB; setting --memory-max to {CEILING_MIB} MiB");
            assert!(server.log().contains(&response), "{}", server.log());
            (Some(cgroup), server)
        }
        Err(why) => {
            let reason = format!("memory is measured but not limited: {why}");
            bramble_tests::tools::skip(&reason, bramble_tests::tools::PRIVILEGED);
            (None, setup.arg(format!("--memory-max={CEILING_MIB}MiB")).start())
        }
    }
}

/// Returns a value from `/metrics`.
fn metric(page: &str, name: &str) -> u64 {
    let line = page.lines().find_map(|line| line.strip_prefix(name)).expect("the member counts it");
    line.trim().parse::<f64>().expect("a number") as u64
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_128_mb_serves_200_watchers_and_is_not_killed() {
    // Declared in this order so that the server ends first: only an empty cgroup can be removed.
    let (cgroup, mut server) = start();
    let wire = Wire::connect(&server.url).await;
    fill(&wire).await;
    let filled_at = wire.revision().await;

    // A connection lives as long as the last handle to it.
    let mut standing = Vec::new();
    let mut connections = Vec::new();
    for _ in 0..STALLED {
        let wire = Wire::connect_with_window(&server.url, STALLED_WINDOW).await;
        standing.push(watch(&wire, None).await);
        connections.push(wire);
    }

    let mut reading: Vec<JoinHandle<()>> = Vec::new();
    let mut readers = Vec::new();
    for connection in 0..CONNECTIONS {
        let wire = Wire::connect_with_window(&server.url, 1 << 20).await;
        for n in (connection..WATCHERS - STALLED).step_by(CONNECTIONS) {
            // The overwritten keys are spread evenly over the last digits.
            let (tenth, events) =
                if n % 5 == 0 { (None, WRITES * WRITERS) } else { (Some(n % 10), WRITES * WRITERS / 10) };
            let progress = watch::Sender::new(filled_at);
            readers.push(progress.subscribe());
            reading.push(tokio::spawn(read_all(watch(&wire, tenth).await, events, progress)));
        }
        connections.push(wire);
    }

    let mut times = write_and_compact(&wire, &mut readers).await;
    for reader in reading {
        reader.await.expect("every event comes, in order");
    }

    times.sort_unstable();
    let p99 = times[times.len() * 99 / 100];
    assert!(p99 < promised(P99_MAX), "of {} writes one in a hundred took {p99:?} or longer", times.len());
    let page = http_get::page(server.address(), "/metrics");
    let waiting = metric(&page, "bramble_watch_queued_bytes ") + metric(&page, "bramble_watch_unread_bytes ");
    assert!(waiting <= STALLED as u64 * STALLED_BYTES_MAX, "{waiting} bytes wait for stalled watchers");

    let flushes = metric(&page, "bramble_flushes_total{cause=\"engine\"} ");
    assert!(flushes >= FLUSHES_MIN, "{flushes} flushes: the memtables are the profile's");
    for stream in standing {
        read_until_compacted(stream).await;
    }

    assert!(server.alive(), "{}", server.log());
    let peak = memory::peak_bytes(server.pid());
    let anonymous = memory::anonymous_bytes(server.pid());
    let taken = cgroup.as_ref().map(Cgroup::peak_bytes);
    println!(
        "{flushes} flushes of the engine, peak {} MiB resident, {} MiB of it anonymous at the end, {} MiB \
         with the kernel's; p99 {p99:?}",
        peak / MIB,
        anonymous / MIB,
        taken.unwrap_or(0) / MIB
    );

    assert!(peak <= CEILING_MIB * MIB, "{} MiB were resident", peak / MIB);
    if let Some(cgroup) = &cgroup {
        assert_eq!(cgroup.kills(), 0, "{}", server.log());
    }
}
