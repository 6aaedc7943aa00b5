//! Lists that are larger than a connection may hold are sent in parts, as one message.
use bramble_proto::etcdserverpb as pb;
use bramble_tests::process::{Server, Setup};
use bramble_tests::wait::eventually;
use bramble_tests::wire::Wire;
use bramble_tests::{http_get, memory};
use bytes::Bytes;

const KEYS: usize = 1_000;
const VALUE_BYTES: usize = 100_000;

fn record(number: usize) -> (Bytes, Bytes) {
    (format!("k{number:04}").into(), vec![number as u8; VALUE_BYTES].into())
}

async fn fill(wire: &Wire) {
    for (key, value) in (0..KEYS).map(record) {
        wire.kv().put(pb::PutRequest { key, value, ..Default::default() }).await.expect("written");
    }
}

/// Lists the first keys, checks them, and returns how many parts the server has read for that.
async fn parts_of_list(server: &Server, wire: &Wire, limit: usize) -> usize {
    let reads = || {
        let page = http_get::page(server.address(), "/metrics");
        let total = page.lines().find_map(|line| line.strip_prefix("etcd_mvcc_range_total "));
        total.and_then(|total| total.parse::<usize>().ok()).expect("it counts reads")
    };

    let before = reads();
    let list = pb::RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        limit: limit as i64,
        ..Default::default()
    };
    let answer = wire.kv().range(list).await.expect("it is answered").into_inner();

    let keys = if limit == 0 { KEYS } else { limit };
    assert_eq!((answer.count, answer.more), (KEYS as i64, keys < KEYS));
    assert!(answer.kvs.into_iter().map(|kv| (kv.key, kv.value)).eq((0..keys).map(record)), "limit {limit}");
    reads() - before
}

/// With `pi`, a list may keep its records in 64 MiB. With a limit of 128 MiB, it may have what no other client uses.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_is_read_twice_only_where_memory_is_short() {
    for flag in ["--profile=pi", "--memory-max=128MiB"] {
        let server = Setup::bramble().arg("--profile=pi").arg(flag).start();
        let wire = Wire::connect(&server.url).await;
        fill(&wire).await;

        // One read samples the size, and one fills the buffer. The rest is measured, and read in growing pages.
        for (limit, parts) in [(450, 2..=2), (900, 6..=14), (0, 6..=14)] {
            let read = parts_of_list(&server, &wire, limit).await;
            assert!(parts.contains(&read), "{flag}: {read} parts were read with the limit {limit}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_memory_of_a_list_is_given_back_while_nothing_is_written() {
    let server = Setup::bramble().arg("--profile=pi").start();
    let wire = Wire::connect(&server.url).await;
    fill(&wire).await;
    wire.maintenance().defragment(pb::DefragmentRequest {}).await.expect("flushed");
    let before = memory::anonymous_bytes(server.pid());

    // A sorted list is built in the heap, and the other one in a buffer of its own.
    let sorted = pb::RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        sort_order: 2,
        limit: 400,
        ..Default::default()
    };
    wire.kv().range(sorted).await.expect("it is answered");
    parts_of_list(&server, &wire, 500).await;
    assert!(memory::peak_bytes(server.pid()) > before + (50 << 20), "the lists took no memory");

    let is_back = || memory::anonymous_bytes(server.pid()) < before + (20 << 20);
    eventually("the memory is back", async || is_back().then_some(())).await;
}
