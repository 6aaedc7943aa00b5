//! A real control plane keeps its leader elections while large writes saturate the store's card, and its pace beside a
//! member with a worn card or a lossy link.
use std::time::Duration;

use bramble_bench::cardsim::CardOptions;
use bramble_bench::cardsim::cost::Preset;
use bramble_bench::load::burst::{self, Attempts};
use bramble_test_cards as cards;
use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::tools;
use bramble_tests::witness::bramblectl;
use serde_json::Value;
use tokio::time::Instant;
use tonic::transport::Endpoint;

use crate::control_plane::ControlPlane;

/// The rate that an image pull leaves of a card.
const SLOW_BYTES_PER_S: f64 = 1e6;
const CARD_BYTES: u64 = 1 << 30;
/// Long enough for the engine to flush, and for each lease to expire several times.
const BURST: Duration = Duration::from_secs(80);
/// The least number of large writes in the second half of the burst: a fifth of the card's rate.
const LATE_WRITES_MIN: usize = 40;
const ELECTING_PARTS: [&str; 2] = ["kube-controller-manager", "kube-scheduler"];

/// Returns the lease of a part, once that has a holder.
fn lease(plane: &ControlPlane, part: &str) -> Option<Value> {
    let lease =
        plane.call(&format!("/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/{part}"), &[])?;
    lease["spec"]["holderIdentity"].is_string().then(|| lease["spec"].clone())
}

async fn write_burst(url: &str) -> Attempts {
    let endpoint = Endpoint::from_shared(url.to_owned()).expect("a URL the harness made");
    let channel = endpoint.connect().await.expect("the member listens");
    burst::write_large(&[channel], burst::WRITERS, Instant::now(), Duration::ZERO..BURST).await
}

#[test]
fn a_control_plane_keeps_its_leaders_through_a_burst_on_a_slow_card() {
    let (Some(program), Some(_)) = (tools::control_plane(), tools::curl()) else { return };
    let options = CardOptions { bytes: CARD_BYTES, preset: Preset::named("a1"), ..CardOptions::ext4() };
    let Some(card) = cards::card(options) else { return };
    let setup = Setup::bramble().arg("--profile=pi").arg("--media=sd-a1");
    let server = setup.data_dir(&card.files().join("data")).start();

    // With Kubernetes' defaults, a part exits after 10 s without a renewal.
    let mut plane = ControlPlane::api_server(&program, &server.url, "--etcd-compaction-interval=5m");
    plane.start_controllers_and_node("");
    let before = ELECTING_PARTS.map(|part| plane.until(&format!("{part} leads"), |plane| lease(plane, part)));

    card.set_bytes_per_s(SLOW_BYTES_PER_S);
    let large = tokio::runtime::Runtime::new().expect("a runtime").block_on(write_burst(&server.url));

    for (part, before) in ELECTING_PARTS.into_iter().zip(before) {
        let what = format!("{part} renews its lease after the burst");
        let at_end = plane.until(&what, |plane| lease(plane, part));
        let renewed = plane.until(&what, |plane| {
            lease(plane, part).filter(|lease| lease["renewTime"] != at_end["renewTime"])
        });
        for field in ["holderIdentity", "acquireTime", "leaseTransitions"] {
            assert_eq!(renewed[field], before[field], "{field} of {part}");
        }
    }

    let late_writes = large.acknowledged(&(BURST / 2..BURST));
    println!("{late_writes} large writes succeeded in the second half of the burst");
    assert!(late_writes >= LATE_WRITES_MIN, "too few large writes; their errors: {:?}", large.errors());
}

/// The API server has the URLs of all three members, as an owner would give them.
#[test]
fn a_rollout_beside_a_worn_card_is_about_as_fast_as_without_that_member() {
    let (Some(program), Some(_)) = (tools::control_plane(), tools::curl()) else { return };
    let card = |_| cards::card(CardOptions { bytes: CARD_BYTES, ..CardOptions::ext4() });
    let Some(cards) = (0..3).map(card).collect::<Option<Vec<_>>>() else { return };
    let dirs: Vec<_> = cards.iter().map(|card| card.files().join("data")).collect();
    let mut cluster = Cluster::start_in(&Setup::bramble().arg("--profile=pi").arg("--media=sd-a1"), &dirs);
    let urls = cluster.all_endpoints();
    let mut plane = ControlPlane::start(&program, &urls.join(","), "");
    time_rollout(&mut plane, 20);

    let leader = tokio::runtime::Runtime::new().expect("a runtime").block_on(cluster.leader());
    let worn = (leader + 1) % 3;
    for (at, card) in cards.iter().enumerate() {
        card.set_preset(Preset::linear(if at == worn { 0.5 } else { 0.01 }, 3e6));
    }
    let beside_worn = [21, 20, 21].map(|pods| time_rollout(&mut plane, pods));

    plane.until("the status names the card", |_| {
        let status = bramblectl(&urls[leader], "status").unwrap_or_else(|status| status);
        status.contains(&format!("card of n{} is slow", worn + 1)).then_some(())
    });

    cluster.kill(worn);
    let without = [20, 21, 20].map(|pods| time_rollout(&mut plane, pods));

    println!("rollouts beside the worn card: {beside_worn:.1?}; with that member stopped: {without:.1?}");
    assert!(beside_worn.iter().sum::<Duration>() < without.iter().sum::<Duration>() * 3 / 2);
}

#[test]
fn a_rollout_beside_a_leader_that_loses_packets_is_about_as_fast_as_without_that_member() {
    let (Some(program), Some(_)) = (tools::control_plane(), tools::curl()) else { return };
    if !tools::require_namespaces() {
        return;
    }
    let setup = Setup::bramble().arg("--profile=pi").arg("--media=sd-a1").in_memory();
    let mut cluster = Cluster::start_in_networks(&setup, 3);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let lossy = runtime.block_on(cluster.leader());

    // No server can make up for the losses between a client and the sick member.
    let mut healthy = cluster.all_endpoints();
    healthy.remove(lossy);
    let mut plane = ControlPlane::start(&program, &healthy.join(","), "");
    time_rollout(&mut plane, 20);
    assert_eq!(runtime.block_on(cluster.leader()), lossy, "a cluster without a fault keeps its leader");

    cluster.networks().lose_packets(lossy, 15);
    let beside_lossy = [21, 20, 21].map(|pods| time_rollout(&mut plane, pods));
    plane.until("the status names the link", |_| {
        let status = bramblectl(&healthy[0], "status").unwrap_or_else(|status| status);
        status.contains(&format!("n{} has a slow link", lossy + 1)).then_some(())
    });

    cluster.kill(lossy);
    let without = [20, 21, 20].map(|pods| time_rollout(&mut plane, pods));

    println!("rollouts from the first loss on: {beside_lossy:.1?}; with that member stopped: {without:.1?}");
    assert!(beside_lossy.iter().sum::<Duration>() < without.iter().sum::<Duration>() * 3 / 2);
}

fn time_rollout(plane: &mut ControlPlane, pods: usize) -> Duration {
    let begun = Instant::now();
    plane.deploy(pods);
    plane.rolled_out(pods);
    begun.elapsed()
}
