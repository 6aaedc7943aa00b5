//! A member with 128 MiB admits clients for as long as it has the memory, and its administrator even then.
use bramble_proto::etcdserverpb as pb;
use bramble_proto::etcdserverpb::watch_request::RequestUnion;
use bramble_tests::process::{Server, Setup};
use bramble_tests::wait::eventually;
use bramble_tests::wire::Wire;
use bramble_tests::witness::bramblectl;
use bramble_tests::{many_keys, memory};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

const MIB: u64 = 1 << 20;
/// Three API servers, each with a connection and a watch for 75 kinds of its own and for 400 custom ones.
const API_SERVER_CONNECTIONS: usize = 3 * 475;

/// What an API server keeps open for one kind.
struct Kind {
    _wire: Wire,
    /// The connection stays open until its requests have ended too.
    _requests: mpsc::Sender<pb::WatchRequest>,
    _responses: Streaming<pb::WatchResponse>,
}

async fn open_kind(server: &Server, number: usize) -> Option<Kind> {
    let wire = Wire::connect_later(&server.url);
    let prefix = format!("/registry/kind-{number}/");
    wire.kv().range(pb::RangeRequest { key: prefix.clone().into(), ..Default::default() }).await.ok()?;

    let create = pb::WatchCreateRequest { key: prefix.into(), ..Default::default() };
    let (requests, receiver) = mpsc::channel(1);
    requests
        .send(pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })
        .await
        .ok()?;
    let mut responses = wire.watch().watch(ReceiverStream::new(receiver)).await.ok()?.into_inner();
    let created = responses.message().await.ok()??;
    (!created.canceled).then_some(Kind { _wire: wire, _requests: requests, _responses: responses })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_are_refused_only_when_the_memory_is_in_use_and_the_administrator_never() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).expect("raised");
    let server = Setup::bramble().arg("--profile=pi").arg("--memory-max=128MiB").start();
    let writer = Wire::connect(&server.url).await;
    many_keys::fill(&writer, 20_000).await;
    let before = memory::anonymous_bytes(server.pid());

    let mut kinds = Vec::new();
    while let Some(kind) = open_kind(&server, kinds.len()).await {
        kinds.push(kind);
    }
    let each_kib = (memory::anonymous_bytes(server.pid()).saturating_sub(before) / kinds.len() as u64) >> 10;
    println!("{} connections with a watch, of {each_kib} KiB each", kinds.len());
    assert!(kinds.len() > API_SERVER_CONNECTIONS, "only {} connections", kinds.len());

    // Those that are in are served, and more often than there are ports for the administrator.
    let all = pb::RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
    assert_eq!(writer.kv().range(all).await.expect("a list").into_inner().kvs.len(), 20_000);
    for _ in 0..40 {
        bramblectl(&server.url, "put lamp on").expect("the administrator gets in");
    }

    eventually("a fault in the status", async || {
        while let Some(kind) = open_kind(&server, kinds.len()).await {
            kinds.push(kind);
        }
        let status = bramblectl(&server.url, "status").unwrap_or_else(|printed| printed);
        let is_fault = server.log().contains(r#""check":"limits","severity":"fault""#);
        (is_fault && status.contains("keep being turned away")).then_some(())
    })
    .await;
    assert!(memory::peak_bytes(server.pid()) < 128 * MIB, "{} MiB", memory::peak_bytes(server.pid()) / MIB);

    let full = memory::anonymous_bytes(server.pid());
    drop(kinds);
    eventually("room again", async || open_kind(&server, 0).await).await;
    eventually("the memory is back", async || {
        (memory::anonymous_bytes(server.pid()) + 15 * MIB < full).then_some(())
    })
    .await;
}
