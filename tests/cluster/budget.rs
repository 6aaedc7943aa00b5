//! Memory that clients take from the budget is counted once, and given back.
use std::time::{Duration, Instant};

use bramble_proto::etcdserverpb as pb;
use bramble_tests::http_get;
use bramble_tests::process::{Server, Setup};
use bramble_tests::wire::Wire;

/// The server sends chunks of 10, 20, 40, 80 and 160 keys, and one with a single key, which is far smaller
/// than the data still on its way.
const KEYS: usize = 311;
const VALUE_BYTES: usize = 8 << 10;
/// While a chunk is read, the budget reserves twice the largest chunk, which is three times the largest
/// request.
const READ_AHEAD: usize = 2 * 3 * 1_572_864;

fn put(n: usize) -> pb::PutRequest {
    pb::PutRequest {
        key: format!("k{n:04}").into(),
        value: vec![b'v'; VALUE_BYTES].into(),
        ..Default::default()
    }
}

/// Returns the bytes of answers that clients hold now, according to `/metrics`.
fn answer_bytes(server: &Server) -> f64 {
    let page = http_get::page(server.address(), "/metrics");
    let line = page.lines().find_map(|line| line.strip_prefix("bramble_budget_used{kind=\"answer_bytes\"} "));
    line.expect("the budget of answers").parse().expect("a number")
}

/// Its chunks are in three places at once: in the making, encoded, and in the system's buffers.
#[tokio::test]
async fn a_slowly_read_range_stream_takes_its_bytes_once_and_gives_them_back() {
    let server = Setup::bramble().start();
    let wire = Wire::connect_with_window(&server.url, 4 << 20).await;
    for n in 0..KEYS {
        wire.kv().put(put(n)).await.expect("put");
    }

    for pause in [0, 1, 5, 20] {
        let all = pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
        let mut stream = wire.kv().range_stream(all).await.expect("a stream").into_inner();
        let mut found = 0;
        while let Some(chunk) = stream.message().await.expect("the stream continues") {
            found += chunk.range_response.map_or(0, |chunk| chunk.kvs.len());
            tokio::time::sleep(Duration::from_millis(pause)).await;
            wire.kv().put(put(0)).await.expect("others on the connection are served");
            let used = answer_bytes(&server);
            assert!(used < (READ_AHEAD + KEYS * VALUE_BYTES * 4) as f64, "{used} bytes are counted");
        }

        assert_eq!(found, KEYS);
        let deadline = Instant::now() + Duration::from_secs(10);
        while answer_bytes(&server) > 0.0 {
            assert!(Instant::now() < deadline, "{} bytes are still taken", answer_bytes(&server));
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}
