//! A real control plane keeps its leader elections while large writes saturate the store's card.
use std::time::Duration;

use bramble_bench::cardsim::CardOptions;
use bramble_bench::cardsim::cost::Preset;
use bramble_bench::load::burst::{self, Attempts};
use bramble_tests::process::Setup;
use bramble_tests::{cards, tools};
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
