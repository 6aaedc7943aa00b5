//! A request wakes few threads, and sends few messages. The kernel counts how often each thread has gone to sleep, and its
//! calls that write; a busy machine does not raise that.
use std::time::{Duration, Instant};
use std::{array, fs};

use bramble_proto::etcdserverpb::{PutRequest, RangeRequest};
use bramble_tests::cluster::Cluster;
use bramble_tests::process::{Server, Setup};
use bramble_tests::wire::Wire;
use tokio::time::sleep;

const REQUESTS: u64 = 300;

/// Returns the sum of a counter in `/proc` over the threads with this name.
fn counter(server: &Server, thread: &str, file: &str, label: &str) -> u64 {
    let threads = fs::read_dir(format!("/proc/{}/task", server.pid())).expect("it runs").flatten();
    let named = threads
        .filter(|task| fs::read_to_string(task.path().join("comm")).is_ok_and(|name| name.trim() == thread));
    let counts = named.filter_map(|task| {
        let text = fs::read_to_string(task.path().join(file)).ok()?;
        text.lines().find_map(|line| line.strip_prefix(label)?.trim().parse::<u64>().ok())
    });
    counts.reduce(|sum, more| sum + more).expect("there is such a thread")
}

/// Returns how often the threads with this name have gone to sleep.
fn sleeps(server: &Server, thread: &str) -> u64 {
    counter(server, thread, "status", "voluntary_ctxt_switches:")
}

async fn put(wire: &Wire) {
    wire.kv().put(PutRequest { key: "k".into(), ..PutRequest::default() }).await.expect("a put");
}

#[tokio::test]
async fn a_single_member_applies_in_place_and_then_sleeps() {
    let server = Setup::bramble().in_memory().start();
    let wire = Wire::connect(&server.url).await;
    let before = sleeps(&server, "apply");
    for _ in 0..REQUESTS {
        put(&wire).await;
    }
    let woken = sleeps(&server, "apply") - before;
    assert!(woken < 30, "{REQUESTS} puts woke the apply thread {woken} times");

    let before = sleeps(&server, "raft");
    let begun = Instant::now();
    sleep(Duration::from_secs(4)).await;
    let per_s = sleeps(&server, "raft").saturating_sub(before) as f64 / begun.elapsed().as_secs_f64();
    assert!(per_s < 15.0, "Raft's thread wakes {per_s:.0} times a second with nothing to do");
}

/// What is counted of each member. Raft's thread writes only to sockets and to wake a reader, and the apply thread only
/// to wake a runtime.
const KINDS: [&str; 3] = ["messages", "wake-ups by the apply thread", "wake-ups of that and Raft's thread"];

fn count(server: &Server) -> [u64; KINDS.len()] {
    let writes = |thread| counter(server, thread, "io", "syscw:");
    [writes("raft"), writes("apply"), sleeps(server, "raft") + sleeps(server, "apply")]
}

/// Returns what each of three members does meanwhile.
async fn count_during(cluster: &mut Cluster, work: impl Future<Output = ()>) -> [[u64; KINDS.len()]; 3] {
    let before = [0, 1, 2].map(|at| count(cluster.server(at)));
    work.await;
    let after = [0, 1, 2].map(|at| count(cluster.server(at)));
    array::from_fn(|at| array::from_fn(|kind| after[at][kind] - before[at][kind]))
}

/// The most of each of [`KINDS`] that one request through a follower may cost each member.
struct Limits {
    leader: [u32; KINDS.len()],
    client: [u32; KINDS.len()],
    third: [u32; KINDS.len()],
}

/// Sends requests to a follower of three members, one at a time.
async fn check_lone_requests(request: impl AsyncFn(&Wire), limits: Limits) {
    let setup = Setup::bramble().arg("--heartbeat-interval=1000").arg("--election-timeout=5000");
    let mut cluster = Cluster::start(&setup, 3);
    let leader = cluster.leader().await;
    let client = (leader + 1) % 3;
    let wire = Wire::connect(&cluster.all_endpoints()[client]).await;
    let lone_requests = async || {
        for _ in 0..REQUESTS {
            request(&wire).await;
            // Otherwise the next entry could carry the commit.
            sleep(Duration::from_millis(3)).await;
        }
    };

    let limits = [
        ("the leader", leader, limits.leader),
        ("the client's member", client, limits.client),
        ("the third member", (leader + 2) % 3, limits.third),
    ];

    // Threads that meet at a lock add to the counts, so one good round suffices.
    let mut excesses = Vec::new();
    for _ in 0..5 {
        let begun = Instant::now();
        let busy = count_during(&mut cluster, lone_requests()).await;
        let idle = count_during(&mut cluster, sleep(begun.elapsed())).await;

        excesses.clear();
        for (role, at, limits) in limits {
            for (kind, name) in KINDS.into_iter().enumerate() {
                let per_request = busy[at][kind].saturating_sub(idle[at][kind]) as f64 / REQUESTS as f64;
                println!("{role}: {per_request:.2} {name}");
                if per_request > f64::from(limits[kind]) + 0.5 {
                    excesses.push(format!("{role}: {per_request:.1} {name}"));
                }
            }
        }
        if excesses.is_empty() {
            return;
        }
    }
    panic!("for each request: {excesses:?}");
}

#[tokio::test]
async fn a_lone_write_costs_three_members_few_messages_and_wake_ups() {
    // The leader sends each follower the entry and its commit. A follower acknowledges the entry.
    check_lone_requests(put, Limits { leader: [4, 0, 5], client: [2, 1, 6], third: [1, 0, 4] }).await;
}

#[tokio::test]
async fn a_lone_read_through_a_follower_costs_two_messages() {
    let get = async |wire: &Wire| {
        wire.kv().range(RangeRequest { key: "k".into(), ..RangeRequest::default() }).await.expect("a get");
    };
    // The follower asks, the leader answers, and the follower wakes the reader.
    check_lone_requests(get, Limits { leader: [1, 0, 2], client: [2, 0, 3], third: [0, 0, 1] }).await;
}
