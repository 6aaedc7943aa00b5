//! A real API server fills the quota with ConfigMaps, and rewrites one. `du` and `top` name them, on Bramble and on etcd.
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bramble_tests::daemon::Daemon;
use bramble_tests::etcd::Etcd;
use bramble_tests::process::{Kind, Setup};
use bramble_tests::rng::Rng;
use bramble_tests::tools;
use bramble_tests::wait::until;
use serde_json::{Value, json};

use crate::control_plane::ControlPlane;

const HOARD: &str = "/api/v1/namespaces/hoard/configmaps";

#[test]
fn deleting_the_config_maps_that_du_names_lets_writes_resume() {
    find_the_causes(Kind::Bramble, Setup::bramble());
}

#[test]
fn du_and_top_name_the_config_maps_in_etcd() {
    let Some(setup) = Setup::plain_etcd() else { return };
    find_the_causes(Kind::Etcd, setup);
}

fn find_the_causes(kind: Kind, setup: Setup) {
    let (Some(program), Some(_), Some(_)) = (tools::control_plane(), tools::curl(), tools::etcdctl_newest())
    else {
        return;
    };
    let etcd = Etcd::start_with(setup.arg("--quota-backend-bytes=16000000"), 1);
    let flags = format!(
        "--etcd-cafile={} --etcd-certfile={} --etcd-keyfile={}",
        etcd.certs.authority.display(),
        etcd.certs.client_cert.display(),
        etcd.certs.client_key.display()
    );
    let plane = &mut ControlPlane::api_server(&program, &etcd.endpoints().join(","), &flags);
    let namespace = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "hoard" } });
    plane.apply("/api/v1/namespaces/hoard", &namespace);
    until("the API server has begun to compact", || !etcd.ask(&["get", "compact_rev_key"]).is_empty());

    let top = top_while_one_is_rewritten(&etcd, plane);
    assert_eq!(top["keys"][0]["name"], "/registry/configmaps/hoard/busy", "{top}");
    assert_eq!(top["keys"][0]["card_share"].is_number(), kind == Kind::Bramble, "{top}");

    fill(&etcd, plane);
    let du = etcd.bramblectl(&["du", "-w", "json"]).output().expect("it runs");
    let du: Value = serde_json::from_slice(&du.stdout).unwrap_or_else(|_| panic!("{du:?}"));
    assert_eq!([&du["kinds"][0]["name"], &du["namespaces"][0]["name"]], ["configmaps", "hoard"], "{du}");
    assert_eq!(du["store"]["alarm"], true, "{du}");

    if kind == Kind::Bramble {
        plane.until("the ConfigMaps are deleted", |plane| plane.call(HOARD, &["-X", "DELETE"]));
        plane.apply(&format!("{HOARD}/afterwards"), &config_map("afterwards", b"written"));
        assert!(etcd.cluster.log(0).contains("compacted Kubernetes' history"));
    }
}

fn config_map(name: &str, data: &[u8]) -> Value {
    let data = json!({ "data": STANDARD.encode(data) });
    json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": name }, "binaryData": data })
}

fn top_while_one_is_rewritten(etcd: &Etcd, plane: &mut ControlPlane) -> Value {
    let folder = tempfile::tempdir().expect("a directory");
    let mut top =
        Daemon::spawn(&mut etcd.bramblectl(&["top", "--for=12s", "-w", "json"]), &folder.path().join("top"));

    let mut round = 0;
    while top.exit_status().is_none() {
        round += 1;
        plane.apply(&format!("{HOARD}/busy"), &config_map("busy", &[round; 2000]));
        std::thread::sleep(Duration::from_secs(2));
    }
    serde_json::from_str(&top.log()).unwrap_or_else(|_| panic!("{}", top.log()))
}

/// Creates ConfigMaps until the alarm stays raised.
fn fill(etcd: &Etcd, plane: &ControlPlane) {
    let folder = tempfile::tempdir().expect("a directory");
    let file = folder.path().join("map.json");
    let create = ["-H", "Content-Type: application/json", "-d", &format!("@{}", file.display())];
    let mut rng = Rng::from_seed(1);

    for number in 0..200 {
        let noise: Vec<_> = (0..500_000).map(|_| rng.next_u64() as u8).collect();
        std::fs::write(&file, config_map(&format!("map-{number}"), &noise).to_string()).expect("written");
        if plane.call(HOARD, &create).is_none() {
            // Bramble first frees what it can.
            std::thread::sleep(Duration::from_secs(5));
            if etcd.ask(&["alarm", "list"]).contains("NOSPACE") {
                return;
            }
        }
    }
    panic!("the quota does not hold");
}
