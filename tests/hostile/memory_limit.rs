//! A member with `--memory-max` stays below it whatever a request expands to, and still serves honest clients.
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use bramble_proto::etcdserverpb as pb;
use bramble_proto::etcdserverpb::request_op::Request;
use bramble_proto::etcdserverpb::watch_request::RequestUnion;
use bramble_tests::process::{Server, Setup};
use bramble_tests::wire::Wire;
use futures_util::future::join_all;
use serde_json::Value;
use tonic::Code;

use crate::process_stats::{MIB, resident};

const LIMIT_MIB: u64 = 96;
const AT_ONCE: usize = 8;
const TOO_MANY: &str = "etcdserver: too many operations in txn request";

fn server() -> Server {
    Setup::bramble().in_memory().arg("--profile=pi").arg(format!("--memory-max={LIMIT_MIB}MiB")).start()
}

#[track_caller]
fn assert_within_limit(server: &Server) {
    let (_, peak) = resident(server.pid());
    assert!(peak <= LIMIT_MIB * MIB, "a peak of {} MiB", peak / MIB);
}

/// Sends a whole request before it reads anything, as most HTTP clients do.
fn send(server: SocketAddr, path: &str, body: &str) -> TcpStream {
    let mut stream = TcpStream::connect(server).expect("a connection");
    let head =
        format!("POST /v3/{path} HTTP/1.0\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n", body.len());
    stream.write_all(head.as_bytes()).and_then(|()| stream.write_all(body.as_bytes())).expect("all is read");
    stream
}

fn receive(stream: TcpStream) -> Value {
    let response = std::io::read_to_string(stream).expect("a response");
    serde_json::from_str(response.split_once("\r\n\r\n").expect("a body").1).expect("JSON")
}

/// Returns a transaction with `width` operations on each of its levels.
fn tree(width: usize, levels: u32) -> pb::TxnRequest {
    let request = match levels {
        1 => Request::RequestRange(pb::RangeRequest { key: "a".into(), ..Default::default() }),
        _ => Request::RequestTxn(tree(width, levels - 1)),
    };
    pb::TxnRequest { success: vec![pb::RequestOp { request: Some(request) }; width], ..Default::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_list_in_a_request_exceeds_the_limit() {
    let server = server();
    let wire = Wire::connect(&server.url).await;

    let empty = pb::TxnRequest { failure: vec![pb::RequestOp::default(); 1_000_000], ..Default::default() };
    // The last one is within `--max-txn-ops`.
    for txn in [tree(290_000, 1), empty, tree(21, 4)] {
        let calls = (0..AT_ONCE).map(|_| async { wire.kv().txn(txn.clone()).await });
        for refusal in join_all(calls).await {
            assert_eq!(refusal.expect_err("refused").message(), TOO_MANY);
        }
    }

    let peer_ur_ls = vec![String::new(); 1_000_000];
    let added = wire.cluster().member_add(pb::MemberAddRequest { peer_ur_ls, is_learner: true }).await;
    assert_eq!(added.expect_err("refused").code(), Code::ResourceExhausted);

    let create = pb::WatchCreateRequest { filters: vec![0; 2_000_000], ..Default::default() };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut responses = wire.watch().watch(tokio_stream::iter([request])).await.expect("open").into_inner();
    assert_eq!(responses.message().await.expect_err("refused").code(), Code::ResourceExhausted);

    let json = format!(r#"{{"success":[{}{{}}]}}"#, "{},".repeat(1_300_000));
    assert_eq!(receive(send(server.address(), "kv/txn", &json))["message"], TOO_MANY);
    assert_within_limit(&server);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_burst_of_large_transactions_waits_and_is_served() {
    let server = server();
    let wire = Wire::connect(&server.url).await;
    let sizes = [(tree(128, 1), 400), (tree(20, 3), 20)];

    let calls =
        sizes.iter().flat_map(|(txn, count)| (0..*count).map(|_| async { wire.kv().txn(txn.clone()).await }));
    for answer in join_all(calls).await {
        answer.expect("served");
    }
    assert_within_limit(&server);
}

#[test]
fn a_json_body_far_above_the_limit_gets_a_status() {
    let server = server();
    let body = format!(r#"{{"key":"YQ==","value":"{}"}}"#, "A".repeat(50 << 20));
    let refusal = receive(send(server.address(), "kv/put", &body));
    assert_eq!(refusal["code"], Code::ResourceExhausted as i32, "{refusal}");
    assert_within_limit(&server);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn json_readers_that_stand_still_block_no_other() {
    const KEYS: usize = 100;
    let server = server();
    let wire = Wire::connect(&server.url).await;
    for number in 0..KEYS {
        let key = format!("a/{number:03}").into();
        let put = pb::PutRequest { key, value: vec![number as u8; 100_000].into(), ..Default::default() };
        wire.kv().put(put).await.expect("written");
    }

    let range = r#"{"key":"YQ==","range_end":"Yg=="}"#;
    let mut standing: Vec<_> = (0..3).map(|_| send(server.address(), "kv/range", range)).collect();
    standing.iter_mut().for_each(|stream| stream.read_exact(&mut [0]).expect("the response begins"));

    let request = pb::RangeRequest { key: "a".into(), range_end: "b".into(), ..Default::default() };
    let expected = wire.kv().range(request).await.expect("read").into_inner();
    assert_eq!(expected.kvs.len(), KEYS);
    let as_json = serde_json::to_value(&expected).expect("JSON");
    assert!(receive(send(server.address(), "kv/range", range)) == as_json);
    assert!(standing.into_iter().all(|stream| receive(stream) == as_json), "nobody was cut off");

    let delete = r#"{"key":"YQ==","range_end":"Yg==","prev_kv":true}"#;
    let deleted = receive(send(server.address(), "kv/deleterange", delete));
    assert!(deleted["prev_kvs"] == as_json["kvs"] && deleted["deleted"] == as_json["count"]);
    assert_within_limit(&server);
}
