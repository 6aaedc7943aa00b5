//! Clients that do not read their answers, and clients that cancel their requests.
use std::io;
use std::time::Duration;

use bramble_proto::etcdserverpb as pb;
use bramble_server::config::Profile;
use bramble_tests::wire::Wire;
use prost::Message;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::raw::*;
use crate::stress::{StressTest, Target};

const RANGE: &str = "/etcdserverpb.KV/Range";
const WATCH: &str = "/etcdserverpb.Watch/Watch";
const PUT: &str = "/etcdserverpb.KV/Put";
const ENHANCE_YOUR_CALM: u32 = 11;

/// The number of keys in the requested range, and the size of each value: an answer has 4 MiB.
const RECORDS: usize = 64;
const RECORD_BYTES: usize = 64 << 10;
/// The calls that a busy client cancels before the server has seen them.
const HONEST_BURST: u32 = 10_000;
/// The clients that cancel: their number, how often they do, and their pause after the server has ended a
/// connection.
const RESETTERS: usize = 3;
const RESETS_EVERY: Duration = Duration::from_millis(20);
const RECONNECT_AFTER: Duration = Duration::from_millis(50);

fn test() -> StressTest {
    let test = StressTest::create(Profile::Pi);
    let url = format!("http://{}", test.address());
    test.meanwhile(async move {
        let wire = Wire::connect(&url).await;
        for number in 0..RECORDS {
            let value = vec![number as u8; RECORD_BYTES].into();
            let put = pb::PutRequest { key: format!("big/{number}").into(), value, ..Default::default() };
            wire.kv().put(put).await.expect("a write");
        }
    });
    test
}

/// Returns a request for the whole range.
fn all() -> Vec<u8> {
    let range = pb::RangeRequest { key: "big/".into(), range_end: "big0".into(), ..Default::default() };
    range.encode_to_vec()
}

/// Returns a request to watch the range from the beginning.
fn watcher() -> Vec<u8> {
    use pb::watch_request::RequestUnion::CreateRequest;
    let create = pb::WatchCreateRequest {
        key: "big/".into(),
        range_end: "big0".into(),
        start_revision: 1,
        ..Default::default()
    };
    pb::WatchRequest { request_union: Some(CreateRequest(create)) }.encode_to_vec()
}

#[test]
fn a_client_that_does_not_read_holds_no_more_than_its_budget() {
    let mut test = test();
    test.attack("windows of nothing", 192, windows_of_nothing);
    test.attack("watches with windows of nothing", 96, watches_with_windows_of_nothing);
    test.attack("unread JSON", 384, json_that_nobody_reads);
    test.attack("requests behind a stream that stands", 96, requests_behind_a_stream_that_stands);
}

/// Makes requests whose streams have a window of zero bytes.
async fn windows_of_nothing(target: Target) -> Vec<Raw> {
    let mut open = Vec::new();
    for _ in 0..20 {
        let Ok(mut raw) = Raw::connect(2, target.server, &[(INITIAL_WINDOW_SIZE, 0)]).await else { continue };
        for n in 0..50 {
            raw.ask(2 * n + 1, RANGE, &all()).await.ok();
        }
        open.push(raw);
    }
    open
}

/// Makes streams with a window of zero bytes; the server makes their responses only as they are taken.
async fn watches_with_windows_of_nothing(target: Target) -> Vec<Raw> {
    let mut open = Vec::new();
    for _ in 0..10 {
        let Ok(mut raw) = Raw::connect(2, target.server, &[(INITIAL_WINDOW_SIZE, 0)]).await else { continue };
        for n in 0..50 {
            raw.begin(2 * n + 1, WATCH).await.ok();
            raw.send(DATA, 0, 2 * n + 1, &message(0, &watcher())).await.ok();
        }
        open.push(raw);
    }
    open
}

async fn json_that_nobody_reads(target: Target) -> Vec<TcpStream> {
    let body = r#"{"key":"YmlnLw==","range_end":"YmlnMA=="}"#;
    let request = format!(
        "POST /v3/kv/range HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut open = Vec::new();
    for _ in 0..200 {
        let Ok(mut stream) = dial(2, target.server).await else { continue };
        stream.write_all(request.repeat(3).as_bytes()).await.ok();
        open.push(stream);
    }
    open
}

/// If a client reads none of a stream's responses, the server reads no more requests from it. What the client
/// still sends waits in flow-control windows.
async fn requests_behind_a_stream_that_stands(target: Target) -> Vec<Raw> {
    let big = pb::WatchCreateRequest { key: vec![b'k'; 8000].into(), ..Default::default() };
    let big = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(big)) };
    let data = frame(DATA, 0, 1, &message(0, &big.encode_to_vec())).repeat(1000);
    let mut open = Vec::new();

    for _ in 0..100 {
        let Ok(mut raw) = Raw::connect(2, target.server, &[(INITIAL_WINDOW_SIZE, 0)]).await else { continue };
        raw.begin(1, WATCH).await.ok();
        // This is more than any window: either the connection ends, or the server does not take the rest.
        let sending = raw.stream.write_all(&data);
        let _ = tokio::time::timeout(Duration::from_millis(20), sending).await;
        open.push(raw);
    }
    open
}

#[test]
fn a_client_that_cancels_its_requests_makes_little_work() {
    let mut test = test();
    let server = test.address();
    let ended = test.meanwhile(async move {
        let mut raw = Raw::connect(2, server, &[]).await.expect("a connection");
        // Several times the limit, because the gaps that a busy machine leaves in the flood count in the client's favour.
        for burst in 0..50 {
            let calls = asked_and_taken_back(2 * burst * HONEST_BURST + 1, HONEST_BURST);
            if raw.stream.write_all(&calls).await.is_err() {
                break;
            }
        }
        raw.goaway().await
    });

    assert_eq!(ended.map(|(code, _)| code), Some(ENHANCE_YOUR_CALM));
    test.attack("rapid resets", 32, async |target| resets(target, 2000).await);
    test.attack("resets a few at a time", 64, async |target| resets(target, 30).await);
}

#[test]
fn a_client_whose_calls_all_time_out_at_once_keeps_its_connection() {
    let test = test();
    let server = test.address();
    test.meanwhile(async move {
        let mut raw = Raw::connect(2, server, &[]).await.expect("a connection");
        raw.stream.write_all(&asked_and_taken_back(1, HONEST_BURST)).await.expect("the connection is open");

        let next_call = 2 * HONEST_BURST + 1;
        raw.ask(next_call, RANGE, &all()).await.expect("the connection is open");
        while raw.next().await.expect("the connection is open").stream != next_call {}
    });
}

/// Returns calls on `count` streams from `first` on, each followed by its cancellation.
fn asked_and_taken_back(first: u32, count: u32) -> Vec<u8> {
    let put = pb::PutRequest { key: "taken-back".into(), value: "x".into(), ..Default::default() };
    let calls = [(RANGE, all()), (WATCH, watcher()), (PUT, put.encode_to_vec())];
    let mut bytes = Vec::new();
    for n in 0..count {
        let stream = first + 2 * n;
        let (path, content) = &calls[n as usize % calls.len()];
        bytes.extend(frame(HEADERS, END_HEADERS, stream, &call(path)));
        bytes.extend(frame(DATA, END_STREAM, stream, &message(0, content)));
        bytes.extend(frame(RST_STREAM, 0, stream, &[0, 0, 0, 8]));
    }
    bytes
}

/// Makes and cancels `at_once` requests on some connections, again and again. Carrying them out is normal
/// work for the server; with two cores, the pauses leave time for other clients.
async fn resets(target: Target, at_once: u32) {
    let attackers = (0..RESETTERS).map(|_| {
        tokio::spawn(async move {
            while !target.over() {
                reset_until(target, at_once).await.ok();
                tokio::time::sleep(RECONNECT_AFTER).await;
            }
        })
    });

    for attacker in attackers.collect::<Vec<_>>() {
        attacker.await.expect("no attacker panics");
    }
}

async fn reset_until(target: Target, at_once: u32) -> io::Result<()> {
    let (mut reads, mut writes) = Raw::connect(2, target.server, &[]).await?.stream.into_split();
    let reading = tokio::spawn(async move { tokio::io::copy(&mut reads, &mut tokio::io::sink()).await });
    let mut first = 1;
    while !target.over() && !reading.is_finished() {
        writes.write_all(&asked_and_taken_back(first, at_once)).await?;
        first += 2 * at_once;
        // Lets the server look at these before the next ones.
        tokio::time::sleep(RESETS_EVERY).await;
    }
    reading.abort();
    Ok(())
}
