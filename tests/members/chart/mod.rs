//! Helm installs the chart into a real API server, as the dependency of other charts. `tests/kubeadm/chart` runs it on a node.
mod helm;
mod password;
mod pods;
mod releases;
mod values;

use bramble_tests::{child, tools};

use helm::{Helm, PASSWORD, VERSION, chart, fixture};

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in: {text}");
    }
}

fn line_with<'a>(text: &'a str, part: &str) -> &'a str {
    text.lines().find(|line| line.contains(part)).unwrap_or_else(|| panic!("{part:?} is not in: {text}"))
}

#[test]
fn an_api_server_accepts_the_chart_with_the_values_of_each_parent() {
    let Some(helm) = Helm::new() else { return };
    helm.succeeds(&format!("lint --strict {} {PASSWORD}", chart()));
    let Some(_plane) = helm.start_control_plane() else { return };

    let own_image = format!("image: \"localhost/bramble:{VERSION}\"");
    let mirrored_image = format!("image: \"registry.example/bramble:{VERSION}\"");
    let rows: [(&str, &[&str]); 5] = [
        (
            "apisix",
            &[&own_image, "secret: apisix-etcd\n", "etcd-root-password: ", "domain: cluster.local:2379"],
        ),
        (
            "milvus",
            &[&own_image, "milvus-etcd-2.milvus-etcd-headless.test.svc", "\"10Gi\"", "ETCD_ELECTION_TIMEOUT"],
        ),
        (
            "mayastor",
            &[&own_image, "name: mayastor-etcd\n", "requiredDuringScheduling", "chown", "openebs.io/logging"],
        ),
        ("mayastor-2", &[&own_image, "port: 2379", "requiredDuringScheduling"]),
        (
            "everything",
            &[&mirrored_image, "\"1000000\"", "--if-empty", "job=\"bramble/test/everything-etcd\""],
        ),
    ];
    let flags = child::command(tools::bramble()).arg("--help-all").output().expect("it runs").stdout;
    let flags = String::from_utf8_lossy(&flags);

    for (release, parts) in rows {
        let values = fixture(&format!("{release}.yaml"));
        helm.succeeds(&format!("install {release} parent --create-namespace --values {}", values.display()));
        let manifest = helm.succeeds(&format!("get manifest {release}"));
        assert_has(&manifest, parts);

        // The member only warns of a variable that it does not know.
        for rest in manifest.split("name: ETCD_").skip(1) {
            let name = rest.split([',', '\n']).next().unwrap_or_default();
            let flag = format!("--{}", name.to_lowercase().replace('_', "-"));
            assert!(name == "ROOT_PASSWORD" || flags.contains(&flag), "the member has no {flag}");
        }
    }

    // No controller runs the hook here, so an upgrade succeeds only without it.
    let password = || line_with(&helm.succeeds("get manifest apisix"), "etcd-root-password: ").to_owned();
    let before = password();
    helm.succeeds(
        "upgrade apisix parent --reuse-values --set etcd.logLevel=warn,etcd.auth.rbac.rootPassword=",
    );
    assert_eq!(password(), before);

    for (release, setting, why) in [
        ("apisix", "auth.rbac.rootPassword=other", "cannot change the password"),
        ("milvus", "auth.rbac.create=true", "would lock out the clients"),
        ("everything", "replicaCount=3 --timeout=2s", "pre-upgrade hooks failed: resource Job"),
    ] {
        helm.refuses(&format!("upgrade {release} parent --reuse-values --set etcd.{setting}"), why);
    }
}
