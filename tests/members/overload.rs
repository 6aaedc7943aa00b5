//! Clients write more than the cards take, and repeat after an error. Large writes then wait, and nothing stops.
use std::cell::Cell;
use std::time::Duration;

use bramble_bench::cardsim::cost::Preset;
use bramble_bench::cardsim::{Card, CardOptions};
use bramble_proto::etcdserverpb as pb;
use bramble_test_cards as cards;
use bramble_tests::cluster::Cluster;
use bramble_tests::http_get;
use bramble_tests::process::Setup;
use bramble_tests::rng::Rng;
use bramble_tests::wire::Wire;
use bramble_tests::witness::bramblectl;
use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::{eventually, patient, put, status};

const LARGE_BYTES: usize = 200_000;
/// Kubernetes' controllers exit if they cannot renew their lease for this long.
const PATIENCE: Duration = Duration::from_secs(10);

/// Members on cards that are slower than their class.
struct SlowCards {
    /// Dropped before the cards.
    cluster: Cluster,
    cards: Vec<Card>,
}

impl SlowCards {
    fn start(members: usize, bytes_per_s: f64) -> Option<SlowCards> {
        SlowCards::of(members, Preset::named("a1").map(|a1| Preset { bytes_per_s, ..a1 }))
    }

    fn of(members: usize, preset: Option<Preset>) -> Option<SlowCards> {
        let card = |_| cards::card(CardOptions { bytes: 1 << 30, preset, ..CardOptions::ext4() });
        let cards: Vec<Card> = (0..members).map(card).collect::<Option<_>>()?;

        let dirs: Vec<_> = cards.iter().map(|card| card.files().join("data")).collect();
        let cluster = Cluster::start_in(&Setup::bramble().arg("--media=sd-a1"), &dirs);
        Some(SlowCards { cluster, cards })
    }

    /// Writes large values through the first member, and small ones through each, until `is_done` accepts the number of
    /// large writes that have succeeded. Panics if a small write fails.
    async fn burst(&self, clients: usize, mut is_done: impl AsyncFnMut(usize) -> bool) {
        let urls = self.cluster.all_endpoints();
        let succeeded = Cell::new(0);
        let wire = Wire::connect(&urls[0]).await;
        let large = join_all((0..clients).map(|client| write_reports(&wire, client, &succeeded)));
        let small = join_all(urls.iter().map(|url| renew(url)));

        let done = async {
            while !is_done(succeeded.get()).await {
                sleep(Duration::from_secs(1)).await;
            }
        };
        tokio::select! {
            _ = large => {}
            _ = small => {}
            ended = timeout(Duration::from_secs(900), done) => ended.expect("large writes keep succeeding"),
        }
    }
}

async fn write_reports(wire: &Wire, client: usize, succeeded: &Cell<usize>) {
    let mut rng = Rng::from_seed(client as u64);
    for number in 0..u64::MAX {
        let value: Bytes = (0..LARGE_BYTES / 8).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
        let key = format!("/registry/reports/{client}/{number}").into();
        let request = pb::PutRequest { key, value, ..Default::default() };
        if let Ok(Ok(_)) = timeout(PATIENCE, wire.kv().put(request)).await {
            succeeded.set(succeeded.get() + 1);
        }
    }
}

async fn renew(url: &str) {
    let wire = Wire::connect(url).await;
    loop {
        let renewed = timeout(PATIENCE, wire.kv().put(put("/registry/leases/controller", "held"))).await;
        assert!(matches!(renewed, Ok(Ok(_))), "a small write through {url} fails: {renewed:?}");
        sleep(Duration::from_millis(500)).await;
    }
}

async fn printed_status(url: &str) -> String {
    let url = url.to_owned();
    let printed = tokio::task::spawn_blocking(move || bramblectl(&url, "status")).await.expect("it runs");
    printed.unwrap_or_else(|status| status)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_saturated_card_takes_small_writes_and_is_not_called_hung() {
    let Some(rig) = SlowCards::start(1, 1e6) else { return };
    let url = rig.cluster.all_endpoints().remove(0);

    let is_reported = async |succeeded| {
        let status = printed_status(&url).await;
        assert!(!status.contains("cannot commit"), "{status}");

        let is_named = status.contains("is saturated") && status.contains(r#""/registry/reports/""#);
        assert!(!is_named || !status.contains("replace"), "{status}");
        is_named && succeeded >= 30
    };
    rig.burst(60, is_reported).await;
}

/// The burst outlasts the memtables and the log's ring.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_takes_small_writes_through_a_long_burst() {
    let Some(rig) = SlowCards::start(3, 2e6) else { return };
    let url = rig.cluster.all_endpoints().remove(0);

    let is_done = async |succeeded| {
        let status = printed_status(&url).await;
        assert!(!status.contains("are saturated") || !status.contains("replace"), "{status}");
        succeeded * LARGE_BYTES > 80 << 20
    };
    rig.burst(20, is_done).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_one_worn_card_is_named_while_all_are_saturated() {
    let Some(rig) = SlowCards::of(3, None) else { return };
    let leader = rig.cluster.leader().await;
    let worn = (leader + 1) % 3;
    for (at, card) in rig.cards.iter().enumerate() {
        card.set_preset(Preset::linear(if at == worn { 0.5 } else { 0.01 }, 2e6));
    }

    let url = rig.cluster.all_endpoints().remove(leader);
    let wire = Wire::connect(&url).await;
    let succeeded = Cell::new(0);
    let is_named = async || {
        sleep(Duration::from_secs(1)).await;
        let status = printed_status(&url).await;
        let finding = format!("of n{} is slow", worn + 1);
        let has_finding = status.lines().any(|line| line.contains(&finding) && line.contains("flush"));
        (has_finding && status.contains("are saturated")).then_some(())
    };
    tokio::select! {
        _ = join_all((0..10).map(|client| write_reports(&wire, client, &succeeded))) => {}
        () = eventually("the status has both findings", is_named) => {}
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_left_behind_sends_its_clients_away_until_it_has_caught_up() {
    let Some(rig) = SlowCards::of(3, None) else { return };
    let leader = rig.cluster.leader().await;
    let worn = (leader + 1) % 3;
    for (at, card) in rig.cards.iter().enumerate() {
        card.set_preset(if at == worn { Preset::linear(1.0, 1e6) } else { Preset::linear(0.01, 4e6) });
    }

    let urls = rig.cluster.all_endpoints();
    let wire = Wire::connect(&urls[leader]).await;
    let succeeded = Cell::new(0);
    let refuses_and_is_named = async || {
        sleep(Duration::from_secs(1)).await;
        let refuses = printed_status(&urls[worn]).await.contains("it cannot keep up with the writes");
        let is_named = printed_status(&urls[leader]).await.contains(&format!("of n{} is slow", worn + 1));
        (refuses && is_named).then_some(())
    };
    tokio::select! {
        _ = join_all((0..10).map(|client| write_reports(&wire, client, &succeeded))) => {}
        () = renew(&urls[(leader + 2) % 3]) => {}
        () = eventually("the worn member refuses clients", refuses_and_is_named) => {}
    }

    rig.cards[worn].set_preset(Preset::linear(0.0, f64::INFINITY));
    let writes = async || bramblectl(&urls[worn], "put k v").ok();
    eventually("it serves again", writes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_keeps_its_place_while_there_is_no_leader() {
    let mut cluster = Cluster::start(&patient(), 3);
    let url = cluster.all_endpoints().remove(0);
    let wire = Wire::connect(&url).await;
    (1..3).for_each(|at| cluster.kill(at));
    eventually("no leader", async || status(&url).await.filter(|status| status.leader == 0)).await;

    // Each value fills the window, so all but the first wait in the queue.
    let mut writes = Vec::new();
    for waiting in 0..4 {
        let mut request = tonic::Request::new(put("k", &"v".repeat(1_400_000)));
        request.set_timeout(6 * PATIENCE);
        let mut kv = wire.kv();
        writes.push(tokio::spawn(async move { kv.put(request).await }));

        let has_arrived = async || {
            let metrics = http_get::page(url.trim_start_matches("http://"), "/metrics");
            let is_queued = metrics.contains(&format!("bramble_proposals_waiting {waiting}\n"));
            (is_queued && metrics.contains("bramble_proposals_in_flight_bytes 140")).then_some(())
        };
        eventually("the write is queued behind the first", has_arrived).await;
    }

    (1..3).for_each(|at| cluster.restart(at));
    let answers = join_all(writes).await.into_iter().flat_map(|write| write.expect("no panic"));
    let revisions: Vec<i64> =
        answers.filter_map(|answer| Some(answer.into_inner().header?.revision)).collect();
    assert!(revisions.len() > 1 && revisions.iter().min() == revisions.first(), "{revisions:?}");
}
