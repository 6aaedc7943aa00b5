//! What an upgrade or a second install makes of the objects that are there.
use bramble_tests::tools;
use serde_json::json;

use super::helm::{ControlPlane, Helm, PASSWORD, chart};

fn has_peer_tls(plane: &ControlPlane, name: &str) -> bool {
    let list = plane.get(&format!("configmaps/{name}-members"));
    list["data"]["members"].as_str().expect("a list").contains("=https://")
}

#[test]
fn a_release_keeps_what_its_store_and_its_pods_depend_on() {
    let Some(helm) = Helm::new() else { return };
    let Some(plane) = helm.start_control_plane() else { return };

    keeps_its_peer_scheme(&helm, &plane);
    moves_from_bitnamis_chart(&helm, &plane);
}

fn keeps_its_peer_scheme(helm: &Helm, plane: &ControlPlane) {
    let chart = chart();
    for (release, options, has_tls) in
        [("new", "", true), ("old", "--set=auth.peer.secureTransport=false", false)]
    {
        let name = format!("{release}-bramble");
        helm.succeeds(&format!("install {release} {chart} --create-namespace {PASSWORD} {options}"));
        assert_eq!(has_peer_tls(plane, &name), has_tls);

        helm.succeeds(&format!("upgrade {release} {chart} --reset-values"));
        assert_eq!(has_peer_tls(plane, &name), has_tls, "after an upgrade");

        plane.get(&format!("persistentvolumeclaims/data-{name}-0"));
        helm.succeeds(&format!("uninstall {release}"));
        helm.succeeds(&format!("install {release} {chart}"));
        assert_eq!(has_peer_tls(plane, &name), has_tls, "on the former volumes");
        plane.get(&format!("networkpolicies/{name}"));
    }
}

fn moves_from_bitnamis_chart(helm: &Helm, plane: &ControlPlane) {
    let chart = chart();
    let former = tools::workspace().join("tests/kubeadm/etcd-chart");
    helm.succeeds(&format!("install shop {} --set=image=etcd", former.display()));
    assert_eq!(plane.get("pods/shop-etcd-0")["spec"]["serviceAccountName"], "shop-etcd");

    // Another release's policy selects these pods, and ours would open what that has closed.
    let labels = "--set=nameOverride=etcd,fullnameOverride";
    let beside = helm.succeeds(&format!("template shop {chart} --dry-run=server {PASSWORD} {labels}=beside"));
    assert!(!beside.contains("kind: NetworkPolicy"));

    helm.succeeds(&format!("upgrade shop {chart} --reset-values {PASSWORD} --set=nameOverride=etcd"));
    assert!(!has_peer_tls(plane, "shop-etcd"));
    assert!(plane.request("GET", "serviceaccounts/shop-etcd").is_err());
    let policy = plane.get("networkpolicies/shop-etcd");
    assert_eq!(policy["spec"]["ingress"][1]["ports"][0], json!({"port": 2379, "protocol": "TCP"}));
    assert!(!policy["spec"].to_string().contains("2380"), "{policy}");

    plane.request("DELETE", "pods").expect("deleted");
    for number in 0..3 {
        plane.get(&format!("pods/shop-etcd-{number}"));
    }
}
