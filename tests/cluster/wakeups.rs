//! A single member wakes few threads. The kernel counts how often each has gone to sleep; a busy machine does not raise
//! that.
use std::fs;
use std::time::{Duration, Instant};

use bramble_proto::etcdserverpb::PutRequest;
use bramble_tests::process::{Server, Setup};
use bramble_tests::wire::Wire;

/// Returns how often the threads with this name have gone to sleep.
fn sleeps(server: &Server, thread: &str) -> u64 {
    let threads = fs::read_dir(format!("/proc/{}/task", server.pid())).expect("it runs").flatten();
    let counts = threads.filter_map(|task| {
        let status = fs::read_to_string(task.path().join("status")).ok()?;
        let mut lines = status.strip_prefix(&format!("Name:\t{thread}\n"))?.lines();
        lines.find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")?.trim().parse::<u64>().ok())
    });
    counts.reduce(|sum, more| sum + more).expect("there is such a thread")
}

#[tokio::test]
async fn a_single_member_applies_in_place_and_then_sleeps() {
    let server = Setup::bramble().in_memory().start();
    let wire = Wire::connect(&server.url).await;
    let before = sleeps(&server, "apply");
    for _ in 0..300 {
        wire.kv().put(PutRequest { key: "k".into(), ..PutRequest::default() }).await.expect("a put");
    }
    let woken = sleeps(&server, "apply") - before;
    assert!(woken < 30, "300 puts woke the apply thread {woken} times");

    let before = sleeps(&server, "raft");
    let begun = Instant::now();
    tokio::time::sleep(Duration::from_secs(4)).await;
    let per_s = sleeps(&server, "raft").saturating_sub(before) as f64 / begun.elapsed().as_secs_f64();
    assert!(per_s < 15.0, "Raft's thread wakes {per_s:.0} times a second with nothing to do");
}
