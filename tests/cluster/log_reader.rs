//! The reader of the log may hang, like a container runtime: the server loses log lines but answers all requests.
use std::io::{BufRead, BufReader, PipeReader, pipe};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use bramble_proto::etcdserverpb as pb;
use bramble_tests::child;
use bramble_tests::process::free_port;
use bramble_tests::tools;
use bramble_tests::wire::Wire;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// More than the pipe and the queue can hold.
const REQUESTS: usize = 1_000;
/// The log line of a request shows so much of its key and of its range end, each byte with four letters.
const KEY_BYTES: usize = 256;

fn range() -> pb::RangeRequest {
    let key = vec![0xfe; KEY_BYTES].into();
    let range_end = vec![0xff; KEY_BYTES].into();
    pb::RangeRequest { key, range_end, ..Default::default() }
}

/// Starts a server that logs each request. Returns its URL and the unread end of its log.
fn unread(dir: &Path) -> (Child, String, PipeReader) {
    let (reader, writer) = pipe().expect("a pipe");
    let port = free_port();
    let url = format!("http://127.0.0.1:{port}");
    let server = child::command(tools::bramble())
        .args(["--warning-unary-request-duration=1ns", "--listen-client-urls", &url])
        .args(["--advertise-client-urls", &url, "--data-dir"])
        .arg(dir.join("data"))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(writer)
        .spawn();

    let server = server.expect("it starts");
    let begun = Instant::now();
    while TcpStream::connect(("127.0.0.1", port)).is_err() {
        assert!(begun.elapsed() < Duration::from_secs(60), "it does not listen");
        std::thread::sleep(Duration::from_millis(20));
    }
    (server, url, reader)
}

fn terminate(server: &Child) {
    let pid = Pid::from_raw(server.id().try_into().expect("a process id")).expect("it is not 0");
    kill_process(pid, Signal::TERM).expect("our own child");
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_go_on_while_nobody_reads_the_log() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (mut server, url, reader) = unread(dir.path());
    let wire = Wire::connect(&url).await;
    for at in 0..REQUESTS {
        let answer = tokio::time::timeout(Duration::from_secs(30), wire.kv().range(range())).await;
        answer.unwrap_or_else(|_| panic!("request {at} waits for the log")).expect("an answer");
    }

    // The reader goes on.
    let is_loss =
        |line: &Value| line["msg"].as_str().is_some_and(|msg| msg.contains("log lines were dropped"));
    let (tell, told) = std::sync::mpsc::channel();
    let read = std::thread::spawn(move || {
        let mut lines = Vec::new();
        for line in BufReader::new(reader).lines() {
            let line: Value = serde_json::from_str(&line.expect("text")).expect("whole lines");
            if is_loss(&line) {
                tell.send(()).ok();
            }
            lines.push(line);
        }
        lines
    });

    // The server logs how many lines were lost once its queue is empty. Until then it may lose more.
    told.recv_timeout(Duration::from_secs(60)).ok();
    terminate(&server);
    server.wait().expect("our own child");

    let lines = read.join().expect("no panic");
    let lost = lines.iter().find(|line| is_loss(line));
    let lost = lost.and_then(|line| line["lines"].as_u64()).expect("it tells how many lines were lost");
    let stats = lines.iter().filter(|line| line["msg"] == "request stats").count();
    assert!(lost > 0 && stats < REQUESTS, "{lost} lost, {stats} written");
    assert_eq!(lines.last().expect("lines")["msg"], "stopped", "what it says last comes out");
}

#[tokio::test(flavor = "multi_thread")]
async fn it_stops_while_nobody_reads_the_log() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (mut server, url, reader) = unread(dir.path());
    let wire = Wire::connect(&url).await;
    for _ in 0..100 {
        wire.kv().range(range()).await.expect("an answer");
    }

    terminate(&server);
    let begun = Instant::now();
    while server.try_wait().expect("our own child").is_none() {
        if begun.elapsed() > Duration::from_secs(20) {
            server.kill().expect("our own child");
            panic!("it waits for whoever reads its log");
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    drop(reader);
}
