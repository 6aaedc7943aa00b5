//! Lists that are larger than a connection may hold are sent in parts, as one message.
use bramble_proto::etcdserverpb as pb;
use bramble_tests::http_get;
use bramble_tests::process::Setup;
use bramble_tests::wire::Wire;
use bytes::Bytes;

const KEYS: usize = 1_000;
const VALUE_BYTES: usize = 100_000;

fn record(number: usize) -> (Bytes, Bytes) {
    (format!("k{number:04}").into(), vec![number as u8; VALUE_BYTES].into())
}

/// With `pi`, a connection has 96 MiB. The server keeps records in half of that, and reads the others again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_is_read_twice_only_where_memory_is_short() {
    let server = Setup::bramble().arg("--profile=pi").start();
    let wire = Wire::connect(&server.url).await;
    for (key, value) in (0..KEYS).map(record) {
        wire.kv().put(pb::PutRequest { key, value, ..Default::default() }).await.expect("written");
    }

    let reads = || {
        let page = http_get::page(server.address(), "/metrics");
        let total = page.lines().find_map(|line| line.strip_prefix("etcd_mvcc_range_total "));
        total.and_then(|total| total.parse::<usize>().ok()).expect("it counts reads")
    };

    // One read samples the size, and one fills the spare memory. The rest is measured, and read in growing pages.
    for (limit, keys, parts) in [(450, 450, 2..=2), (900, 900, 6..=12), (0, KEYS, 6..=12)] {
        let before = reads();
        let list = pb::RangeRequest { key: "k".into(), range_end: "l".into(), limit, ..Default::default() };
        let answer = wire.kv().range(list).await.expect("it is answered").into_inner();
        assert_eq!((answer.count, answer.more), (KEYS as i64, keys < KEYS));
        assert!(
            answer.kvs.into_iter().map(|kv| (kv.key, kv.value)).eq((0..keys).map(record)),
            "limit {limit}"
        );
        let read = reads() - before;
        assert!(parts.contains(&read), "{read} parts were read for {keys} keys");
    }
}
