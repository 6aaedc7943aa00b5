//! A whole node, tested through its in-process client.
mod backups;
mod cluster;
mod crash;
mod embedding;
mod faults;
mod flushed_behind;
mod forwarding;
mod full;
mod guards;
mod kv;
mod lease;
mod load;
mod locks;
mod maintenance;
mod pausable_thread;
mod peers;
mod pins;
mod range_stream;
mod scrub;
mod sleeping_thread;
mod space;
mod stale_refusals;
mod stalls;
mod start_stop;
mod stuck_leader;
mod watch;
mod wear;

use std::future::Future;
use std::path::Path;
use std::time::Duration;

use crate::common::times::{PATIENCE, promised};
use bramble_core::types::{KeyRange, PutRequest, RangeRequest};
use bramble_server::{Builder, Caller, Client, Node, WatchCreate, WatchResponse, WatchStream};

/// Returns a builder whose timeouts and minimum TTL do not depend on this machine's disk.
fn builder(dir: &Path) -> Builder {
    Node::builder().data_dir(dir).name("n").flag("media", "ssd").in_process_only()
}

async fn start(dir: &Path) -> Node {
    let node = builder(dir).build().await.expect("the node starts");
    node.ready(PATIENCE).await.expect("the node gets ready");
    node
}

fn anyone() -> Caller {
    Caller::default()
}

fn put(key: &str, value: &str) -> PutRequest {
    PutRequest { key: key.to_string().into(), value: value.to_string().into(), ..PutRequest::default() }
}

fn get(key: &str) -> RangeRequest {
    RangeRequest::new(KeyRange::of_key(key))
}

/// Returns the range of all keys, as it comes from the wire.
fn everything() -> KeyRange {
    KeyRange::from_wire("\0".into(), "\0".into())
}

/// Puts a key and returns the revision.
async fn put_at(client: &Client, key: &str, value: &str) -> i64 {
    client.put(&anyone(), put(key, value)).await.expect("the put is answered").header.revision
}

/// Returns the current value of a key.
async fn value_of(client: &Client, key: &str) -> Option<String> {
    let answer = client.range(&anyone(), get(key), Default::default()).await.expect("the range is answered");
    answer.body.kvs.first().map(|kv| String::from_utf8_lossy(&kv.value).into_owned())
}

/// Panics if `future` takes too long.
async fn within<T>(what: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(PATIENCE, future).await {
        Ok(done) => done,
        Err(_) => panic!("{what}: took more than {PATIENCE:?}"),
    }
}

/// Returns the next response of a stream.
async fn next(stream: &mut WatchStream) -> WatchResponse {
    within("the next response", stream.next()).await.expect("the stream continues").expect("a response")
}
