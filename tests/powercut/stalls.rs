//! A card stalls for half a second, and for two, as cheap ones do during garbage collection. Writes wait,
//! health checks still succeed, and nothing is acknowledged before the card has answered.
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bramble_bench::cardsim::CardOptions;
use bramble_proto::etcdserverpb as pb;
use bramble_proto::health::HealthCheckRequest;
use bramble_proto::health::health_check_response::ServingStatus;
use bramble_test_cards as cards;
use bramble_tests::http_get::{Fetched, fetch};
use bramble_tests::times;
use bramble_tests::wire::Wire;

use crate::lab::Lab;
use crate::ledger::Findings;

const STALLS: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(2)];
/// Health checks use no disk. kubelet's default timeout is a second.
const PROBED_WITHIN: Duration = Duration::from_secs(1);
const PROBES: [&str; 4] = ["/health", "/livez", "/readyz", "/health?serializable=true"];
/// The time within which a write is answered after the stall.
const GOES_ON_WITHIN: Duration = Duration::from_secs(5);
/// How long a busy machine may take until it gets to the health checks during a stall.
const SEEN_WITHIN: Duration = Duration::from_secs(60);

fn get(server: SocketAddr, path: &str) -> Fetched {
    fetch(server, path, times::promised(PROBED_WITHIN))
        .unwrap_or_else(|error| panic!("{path}: no answer: {error}"))
}

/// Returns the number of leader changes and the term.
fn leaders(server: SocketAddr) -> [String; 2] {
    let page = get(server, "/metrics").body;
    ["etcd_server_leader_changes_seen_total ", "bramble_raft_term "].map(|name| {
        page.lines().find(|line| line.starts_with(name)).expect("the member counts it").to_owned()
    })
}

/// Checks until `end` that every health check and read succeeds. Returns the number of rounds that ended in the
/// second half of the stall, which none does if a check waits for the disk.
async fn all_is_well(server: SocketAddr, wire: &Wire, stall: Duration, end: Instant) -> usize {
    let mut asked = 0;
    while Instant::now() < end {
        for path in PROBES {
            let answer = get(server, path);
            assert_eq!(answer.status, 200, "{path} while the card stalls: {}", answer.body);
        }
        let health = wire.health().check(HealthCheckRequest::default()).await.expect("answered").into_inner();
        assert_eq!(health.status(), ServingStatus::Serving);
        let status = wire.maintenance().status(pb::StatusRequest {}).await.expect("answered").into_inner();
        assert!(status.leader != 0 && status.errors.is_empty(), "{status:?}");
        asked += usize::from((end - stall / 2..end).contains(&Instant::now()));
    }
    asked
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn a_stalled_card_delays_writes_and_fails_no_health_check() {
    let Some(card) = cards::card(CardOptions::ext4()) else { return };
    let mut lab = Lab::new(card, super::seed());
    let (mut server, _) = lab.start_and_check().await.unwrap_or_else(|wrong| panic!("{wrong}"));
    let address = server.address();
    let wire = Wire::connect(&server.url).await;
    let before = leaders(address);

    for stall in STALLS {
        let deadline = Instant::now() + SEEN_WITHIN;
        let mut seen = false;
        while !seen {
            assert!(Instant::now() < deadline, "no health check is answered while the card stalls");
            for _ in 0..3 {
                lab.load.write_once(&server.url).await.expect("the disk is well");
            }

            let end = lab.card.stall(stall);
            let write = async {
                let within = stall + times::promised(GOES_ON_WITHIN);
                let write = tokio::time::timeout(within, lab.load.write_once(&server.url));
                write.await.expect("the card works again").expect("a stall is no failure");
                Instant::now()
            };

            let (answered, asked) = tokio::join!(write, all_is_well(address, &wire, stall, end));
            assert!(answered >= end, "acknowledged {:?} before the card had answered", end - answered);
            println!("{stall:?}: {asked} rounds, the write was answered {:?} after its end", answered - end);
            seen = asked > 0;
        }
    }

    assert_eq!(leaders(address), before, "a stall is no reason for an election");
    assert!(!server.log().contains("health check failed"), "{}", server.log());
    server.kill();
    drop(server);
    let (_server, findings) = lab.start_and_check().await.unwrap_or_else(|wrong| panic!("{wrong}"));
    assert_eq!(findings, Findings::default());
}
