//! Guards against getting slower. Valgrind counts the instructions of a real server for its most frequent requests; unlike
//! time, they do not depend on what else the machine does. The server is that of `cargo run --release`. Counts depend
//! on the compilers, so `counts` has lines for each set of them that is guarded.
use std::fs;
use std::os::unix::fs::PermissionsExt;

use bramble_bench::key;
use bramble_proto::etcdserverpb::watch_request::RequestUnion;
use bramble_proto::etcdserverpb::{
    DefragmentRequest, PutRequest, PutResponse, RangeRequest, RangeResponse, WatchCreateRequest, WatchRequest,
};
use bramble_tests::child;
use bramble_tests::process::{Server, Setup};
use bramble_tests::tools;
use bramble_tests::wire::Wire;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use h2::client::SendRequest;
use prost::Message;
use tempfile::TempDir;

const COUNTS: &str = include_str!("counts");
/// How many percent a count may exceed the recorded one.
const SLOWER_MAX: u64 = 5;
/// Timers and background work only ever add instructions, so the lowest of this many rounds counts.
const ROUNDS: u64 = 5;
/// The layout of a heap can cost a few percent, so a count is too high only if it is in this many servers.
const SERVERS_MAX: usize = 3;
/// An idle server takes fewer instructions in a second.
const AT_REST: u64 = 500_000;
const KEYS: u64 = 1000;

/// A server that runs under Valgrind, with its data in memory.
struct CountedServer {
    server: Server,
    dir: TempDir,
    dumps: u32,
}

impl CountedServer {
    fn start() -> Option<CountedServer> {
        let valgrind = tools::valgrind()?;
        let dir = tempfile::tempdir().expect("a temporary directory");
        let script = dir.path().join("bramble");
        let text = format!(
            "#!/bin/sh\nexec '{}' -q --tool=callgrind --callgrind-out-file=\"$0.out\" '{}' \"$@\"\n",
            valgrind.display(),
            tools::bramble_as_shipped().display()
        );

        fs::write(&script, text).expect("written");
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).expect("set");
        let setup = Setup::bramble_at(&script).in_memory();
        Some(CountedServer { server: setup.start(), dir, dumps: 0 })
    }

    /// Returns the instructions of all threads since the last call.
    fn take_count(&mut self) -> u64 {
        let asked = child::command("vgdb").args([&format!("--pid={}", self.server.pid()), "dump"]).output();
        self.dumps += 1;
        let dump = fs::read_to_string(self.dir.path().join(format!("bramble.out.{}", self.dumps)));
        let dump = dump.unwrap_or_else(|error| panic!("{error}: {asked:?}"));
        dump.lines().find_map(|line| line.strip_prefix("totals: ")?.parse().ok()).expect("a total")
    }

    /// Returns the instructions for one request. Each round sends `times` of them, one after the other.
    async fn count(&mut self, times: u64, mut request: impl AsyncFnMut(u64)) -> u64 {
        // A new server fills its log with zeros, in every pause between requests.
        while self.take_count() > AT_REST {
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            assert!(self.dumps < 300, "the server does not come to rest");
        }

        let mut least = u64::MAX;
        for round in 0..ROUNDS {
            for number in round * times..(round + 1) * times {
                request(number).await;
            }
            least = least.min(self.take_count() / times);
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

async fn measure(mut counted: CountedServer) -> [(&'static str, u64); 4] {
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

    let puts = counted.count(KEYS / ROUNDS, &put).await;
    // Otherwise a timer would decide whether the keys are read from memory or from tables.
    wire.maintenance().defragment(DefragmentRequest {}).await.expect("flushed");
    let gets = counted.count(KEYS / ROUNDS, async |number| read(number, "".into(), 1).await).await;
    let pages = counted.count(10, async |_| read(0, key(KEYS), 500).await).await;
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
    [("put", puts), ("get", gets), ("page", pages), ("event", counted.count(20, event).await)]
}

/// Returns the name of this build: the processor, and the versions of the compilers.
fn build() -> String {
    let rustc = output_of("rustc", "-V");
    let rust_version = rustc.split(' ').nth(1).unwrap_or_default();
    let cxx_version = output_of("c++", "-dumpversion");
    format!("{}/rust-{rust_version}/c++-{cxx_version}", std::env::consts::ARCH)
}

fn output_of(program: &str, flag: &str) -> String {
    let output = child::command(program).arg(flag).output().map(|output| output.stdout).unwrap_or_default();
    String::from_utf8_lossy(&output).trim().to_owned()
}

#[tokio::test]
async fn frequent_requests_take_no_more_instructions_than_before() {
    let build = build();
    let mut slower = vec!["put", "get", "page", "event"];
    for _ in 0..SERVERS_MAX {
        let Some(counted) = CountedServer::start() else { return };
        let mut is_recorded = true;
        for (request, count) in measure(counted).await {
            let name = format!("{build} {request} ");
            println!("{name}{count}");
            let before = COUNTS.lines().find_map(|line| line.strip_prefix(&name)?.parse::<u64>().ok());
            is_recorded &= before.is_some();
            if before.is_none_or(|before| count * 100 <= before * (100 + SLOWER_MAX)) {
                slower.retain(|other| *other != request);
            }
        }

        if !is_recorded {
            let remedy = "copy the lines that the test prints with --nocapture to tests/instructions/counts";
            tools::skip("no instruction counts are recorded for these compilers", remedy);
        }
        if slower.is_empty() {
            return;
        }
    }
    panic!("{slower:?} take more: make them faster, or copy the lines above to tests/instructions/counts");
}
