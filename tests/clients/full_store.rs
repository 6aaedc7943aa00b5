//! At the quota, a member compacts the history of Kubernetes, whose API server cannot, and that of no other store.
use std::time::Duration;

use bramble_proto::etcdserverpb::request_op::Request;
use bramble_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, SnapshotRequest, TxnRequest,
};
use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::rng::Rng;
use bramble_tests::wait::eventually;
use bramble_tests::wire::Wire;
use bramble_tests::{child, tools};
use tonic::Code;

const QUOTA: &str = "--quota-backend-bytes=8000000";
const VALUE_BYTES: usize = 100_000;
const API_SERVER_KEY: &str = "compact_rev_key";
const MAPS: &str = "/registry/configmaps/shop/";
const COMPACTED: &str = "compacted Kubernetes' history";
/// A member with the alarm checks its size every second.
const THREE_CHECKS: Duration = Duration::from_secs(3);

struct Client {
    wire: Wire,
    rng: Rng,
    /// How often the random bytes of a value repeat.
    compression: usize,
}

impl Client {
    async fn of(url: &str) -> Client {
        Client { wire: Wire::connect(url).await, rng: Rng::from_seed(1), compression: 1 }
    }

    /// Returns false if the store is full.
    async fn put(&mut self, key: &str, value_bytes: usize) -> bool {
        let noise: Vec<_> = (0..value_bytes / self.compression).map(|_| self.rng.next_u64() as u8).collect();
        let value = noise.repeat(self.compression).into();
        match self.wire.kv().put(PutRequest { key: key.to_owned().into(), value, ..Default::default() }).await
        {
            Ok(_) => true,
            Err(status) if status.code() == Code::ResourceExhausted => false,
            Err(status) => panic!("{status}"),
        }
    }

    async fn until_writes_resume(&mut self) {
        eventually("writes resume", async || self.put("small", 10).await.then_some(())).await;
    }

    /// Writes until the store stays full. `key` names the key of each write.
    async fn fill(&mut self, key: impl Fn(usize) -> String) {
        for number in 0.. {
            if !self.put(&key(number), VALUE_BYTES).await {
                tokio::time::sleep(THREE_CHECKS).await;
                if !self.put("small", 10).await {
                    return;
                }
            }
            assert!(number < 200, "the quota does not hold");
        }
    }

    async fn delete_prefix(&self, prefix: &str) {
        let range_end = format!("{prefix}~").into();
        let request = DeleteRangeRequest { key: prefix.to_owned().into(), range_end, prev_kv: false };
        self.wire.kv().delete_range(request).await.expect("deletes work in a full store");
    }

    async fn has_revision(&self, revision: i64) -> bool {
        self.wire
            .kv()
            .range(RangeRequest { key: "small".into(), revision, ..Default::default() })
            .await
            .is_ok()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_stays_while_live_data_fills_the_quota_and_deleting_that_is_enough() {
    let cluster = Cluster::start(&Setup::bramble().arg(QUOTA), 3);
    let follower = (cluster.leader().await + 1) % 3;
    let url = &cluster.all_endpoints()[follower];
    let mut client = Client::of(url).await;
    for _ in 0..3 {
        assert!(client.put(API_SERVER_KEY, 10).await);
    }

    client.fill(|number| format!("{MAPS}{number}")).await;
    assert!(client.has_revision(2).await, "a compaction could not have helped");
    let du = child::command(tools::bramblectl()).args(["du", "--endpoints", url]).output().expect("it runs");
    let du = String::from_utf8_lossy(&du.stdout);
    assert!(du.contains("The alarm NOSPACE is raised") && du.contains("  shop\n"), "{du}");

    client.delete_prefix(MAPS).await;
    client.until_writes_resume().await;
    assert!(cluster.log(follower).contains(COMPACTED), "{}", cluster.log(follower));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn most_of_the_history_stays_if_it_has_filled_the_quota() {
    for compression in [1, 4] {
        let server = Setup::bramble().arg(QUOTA).start();
        let mut client = Client { compression, ..Client::of(&server.url).await };
        assert!(client.put(API_SERVER_KEY, 10).await);

        while !server.log().contains(COMPACTED) {
            if !client.put(MAPS, VALUE_BYTES).await {
                client.until_writes_resume().await;
            }
        }

        client.until_writes_resume().await;
        let newest = client.wire.revision().await;
        assert!(client.has_revision(newest * 2 / 5).await, "{compression}: {}", server.log());
        assert!(!client.has_revision(newest / 8).await, "{compression}: {}", server.log());
    }
}

/// The alarm clears at once here, because a small write still fits.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_write_of_a_sixth_of_the_quota_gets_room_only_from_kubernetes_history() {
    const LARGE_BYTES: usize = 1_300_000;

    for has_api_server in [true, false] {
        let server = Setup::bramble().arg(QUOTA).start();
        let mut client = Client::of(&server.url).await;
        assert!(client.put(if has_api_server { API_SERVER_KEY } else { "other" }, 10).await);
        for _ in 0..70 {
            eventually("it is not full", async || client.put(MAPS, VALUE_BYTES).await.then_some(())).await;
        }

        if has_api_server {
            eventually("it fits", async || client.put(MAPS, LARGE_BYTES).await.then_some(())).await;
            continue;
        }

        // Retries neither cost history nor rewrite the store again and again.
        for _ in 0..3 {
            assert!(!client.put(MAPS, LARGE_BYTES).await);
            client.until_writes_resume().await;
        }
        assert!(client.has_revision(2).await);
        assert!(server.log().matches("defragmented because").count() <= 1, "{}", server.log());
    }
}

/// A backup that begins in a full store keeps the compacted rows on disk until it ends.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_delays_the_way_out_but_costs_no_further_history() {
    let server = Setup::bramble().arg(QUOTA).start();
    let mut client = Client::of(&server.url).await;
    assert!(client.put(API_SERVER_KEY, 10).await);
    client.fill(|number| format!("{MAPS}{}/{number}", number % 3)).await;

    let reader = Wire::connect_with_window(&server.url, 1 << 16).await;
    let mut backup = reader.maintenance().snapshot(SnapshotRequest {}).await.expect("it begins").into_inner();
    backup.message().await.expect("its first part");
    for part in 0..3 {
        client.delete_prefix(&format!("{MAPS}{part}")).await;
    }

    eventually("it compacts", async || server.log().contains(COMPACTED).then_some(())).await;
    tokio::time::sleep(THREE_CHECKS).await;
    assert!(!client.put("small", 10).await, "the backup holds the space");
    while backup.message().await.expect("the backup completes").is_some() {}

    client.until_writes_resume().await;
    assert_eq!(server.log().matches(COMPACTED).count(), 1, "{}", server.log());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_history_belongs_to_the_user_until_an_api_server_tries_to_compact() {
    let server = Setup::bramble().arg(QUOTA).start();
    let mut client = Client::of(&server.url).await;
    client.fill(|_| MAPS.to_owned()).await;
    client.delete_prefix(MAPS).await;

    tokio::time::sleep(THREE_CHECKS).await;
    assert!(client.has_revision(2).await && !client.put("small", 10).await);

    let put = Request::RequestPut(PutRequest { key: API_SERVER_KEY.into(), ..Default::default() });
    let first_round = TxnRequest { success: vec![RequestOp { request: Some(put) }], ..Default::default() };
    client.wire.kv().txn(first_round).await.expect_err("the store is full");
    client.until_writes_resume().await;
}
