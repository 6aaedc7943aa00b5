//! Guards against getting slower than the last release. Valgrind counts the instructions and system calls of a real server
//! for its most frequent requests; unlike time, they do not depend on what else the machine does. Both servers are those
//! of `cargo run --release`, from the same compilers.
mod counter;
mod layout;
mod three_members;
mod undo;

use std::collections::BTreeMap;

use bramble_bench::key;
use bramble_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use bramble_proto::etcdserverpb::request_op::Request as Operation;
use bramble_proto::etcdserverpb::watch_request::RequestUnion;
use bramble_proto::etcdserverpb::{
    Compare, DefragmentRequest, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, TxnRequest,
    TxnResponse, WatchCreateRequest, WatchRequest,
};
use bramble_tests::process::Server;
use bramble_tests::tools::{self, Release};
use bramble_tests::wire::Wire;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use h2::client::SendRequest;
use prost::Message;

use counter::{Cost, Counter};

/// Timers and background work only ever add instructions, so the lowest of this many rounds counts.
const ROUNDS: u64 = 5;
/// The layout of a heap can cost a few percent, so a count is too high only if it is in this many servers.
const SERVERS_MAX: usize = 3;
/// An idle server takes fewer instructions in a second.
const AT_REST: f64 = 500_000.0;
const KEYS: u64 = 1000;

/// A server that runs under Valgrind, with its data in memory.
struct CountedServer {
    server: Server,
    counter: Counter,
}

impl CountedServer {
    fn start(counter: Counter) -> CountedServer {
        CountedServer { server: counter.setup().in_memory().start(), counter }
    }

    /// Returns the cost of all threads since the last call, divided by the number of requests.
    fn take_cost(&mut self, requests: u64) -> Cost {
        self.counter.take_cost(&[self.server.pid()]).per(requests as f64)
    }

    /// Returns the cost of one request. Each round sends `times` of them, one after the other.
    async fn count(&mut self, times: u64, mut request: impl AsyncFnMut(u64)) -> Cost {
        // A new server fills its log with zeros, in every pause between requests.
        while self.take_cost(1).instructions > AT_REST {
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            assert!(self.counter.dumps < 300, "the server does not come to rest");
        }

        let mut least = Cost::UNMEASURED;
        for round in 0..ROUNDS {
            for number in round * times..(round + 1) * times {
                request(number).await;
            }
            least = least.min(self.take_cost(times));
        }
        least
    }
}

/// Sends a request in one packet. tonic's client sends two, and chance would decide whether the server reads them at once.
async fn call<A: Message + Default>(
    connection: &SendRequest<Bytes>,
    method: &str,
    message: impl Message,
) -> A {
    let request = http::Request::post(format!("http://localhost/etcdserverpb.KV/{method}"));
    let request = request.header("content-type", "application/grpc").body(()).expect("a request");
    let frame = [&[0][..], &(message.encoded_len() as u32).to_be_bytes(), &message.encode_to_vec()].concat();
    let mut ready = connection.clone().ready().await.expect("it is open");
    let (response, mut body) = ready.send_request(request, false).expect("sent");
    body.send_data(frame.into(), true).expect("sent");

    let mut body = response.await.expect("a response").into_body();
    let mut answer = Vec::new();
    while let Some(data) = body.data().await {
        answer.extend_from_slice(&data.expect("data"));
    }
    A::decode(answer.get(5..).expect("a message")).expect("an answer")
}

/// Opens a connection whose windows are larger than all answers together.
async fn connect(server: &Server) -> SendRequest<Bytes> {
    let stream = tokio::net::TcpStream::connect(server.address()).await.expect("it listens");
    stream.set_nodelay(true).expect("set");
    let mut settings = h2::client::Builder::new();
    settings.initial_window_size(1 << 30).initial_connection_window_size(1 << 30);
    let (connection, io) = settings.handshake(stream).await.expect("HTTP/2");
    tokio::spawn(io);
    connection
}

async fn measure(counter: Counter) -> Vec<(&'static str, Cost)> {
    let mut counted = CountedServer::start(counter);
    let wire = Wire::connect(&counted.server.url).await;
    let connection = connect(&counted.server).await;
    let put = async |number| {
        let put = PutRequest { key: key(number), value: vec![7; 1024].into(), ..PutRequest::default() };
        call::<PutResponse>(&connection, "Put", put).await;
    };
    let read = async |number, range_end, limit| {
        let range = RangeRequest { key: key(number), range_end, limit, ..RangeRequest::default() };
        assert_eq!(call::<RangeResponse>(&connection, "Range", range).await.kvs.len() as i64, limit);
    };
    let update = async |number| {
        let exists = Compare {
            key: key(number),
            target: CompareTarget::Mod.into(),
            result: CompareResult::Greater.into(),
            target_union: Some(TargetUnion::ModRevision(0)),
            ..Compare::default()
        };
        let put = PutRequest { key: key(number), value: vec![8; 4096].into(), ..PutRequest::default() };
        let success = vec![RequestOp { request: Some(Operation::RequestPut(put)) }];
        let txn = TxnRequest { compare: vec![exists], success, failure: Vec::new() };
        assert!(call::<TxnResponse>(&connection, "Txn", txn).await.succeeded);
    };

    let puts = counted.count(KEYS / ROUNDS, &put).await;
    // Otherwise a timer would decide whether the keys are read from memory or from tables.
    wire.maintenance().defragment(DefragmentRequest {}).await.expect("flushed");
    let gets = counted.count(KEYS / ROUNDS, async |number| read(number, "".into(), 1).await).await;
    let pages = counted.count(10, async |_| read(0, key(KEYS), 500).await).await;
    let updates = counted.count(KEYS / ROUNDS, update).await;

    let mut watchers = Vec::new();
    for _ in 0..100 {
        let create =
            WatchCreateRequest { key: key(0), range_end: key(KEYS), ..WatchCreateRequest::default() };
        let requests =
            stream::iter([WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }]);
        let mut watcher =
            wire.watch().watch(requests.chain(stream::pending())).await.expect("a watch").into_inner();
        watcher.message().await.expect("it is created");
        watchers.push(watcher);
    }

    let event = async |number| {
        put(number).await;
        for watcher in &mut watchers {
            assert_eq!(watcher.message().await.expect("it goes on").expect("an event").events.len(), 1);
        }
    };
    vec![
        ("put", puts),
        ("get", gets),
        ("page", pages),
        ("update", updates),
        ("event", counted.count(20, event).await),
    ]
}

#[tokio::test]
async fn frequent_requests_cost_no_more_than_in_the_last_release() {
    compare_with_last_release(measure).await;
}

async fn compare_with_last_release(measure: impl AsyncFn(Counter) -> Vec<(&'static str, Cost)>) {
    let Some(valgrind) = tools::valgrind() else { return };
    let Some(released) = Release::LAST.server_as_shipped() else { return };
    let current = tools::bramble_as_shipped();

    let released_costs = measure(Counter::new(&valgrind, &released)).await;
    let mut slower = BTreeMap::from_iter(released_costs);
    for _ in 0..SERVERS_MAX {
        for (request, cost) in measure(Counter::new(&valgrind, &current)).await {
            let Some(released_cost) = slower.get(request) else { continue };
            println!("{request}: {cost:.1?}; in the last release: {released_cost:.1?}");
            if !cost.exceeds(*released_cost) {
                slower.remove(request);
            }
        }

        if slower.is_empty() {
            return;
        }
    }
    panic!("{:?} cost more than in the last release", slower.keys());
}
