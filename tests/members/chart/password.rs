//! The chart invents no secret, and replaces none.
use std::fs;

use bramble_tests::tools::{self, Release};
use bramble_tests::wait::retry_for;

use super::helm::{Helm, PASSWORD, PATIENCE, chart, fixture};

/// Parts of the names of Helm's functions that give another result each time.
const UNREPEATABLE: [&str; 9] = [
    "randA",
    "randBytes",
    "randInt",
    "randNumeric",
    "uuidv4",
    "genCA",
    "genSelfSigned",
    "genSigned",
    "genPrivateKey",
];

#[test]
fn no_template_calls_a_random_function() {
    for entry in fs::read_dir(tools::workspace().join("server/package/chart/templates")).expect("a folder") {
        let path = entry.expect("an entry").path();
        let text = fs::read_to_string(&path).expect("read");

        for function in UNREPEATABLE {
            assert!(!text.contains(function), "{} calls {function}", path.display());
        }
    }
}

#[test]
fn two_renderings_are_identical() {
    let Some(helm) = Helm::new() else { return };
    let of_parent = |name: &str| format!("parent --values {}", fixture(name).display());

    for words in [
        format!("{} {PASSWORD}", chart()),
        format!("{} {PASSWORD} --is-upgrade", chart()),
        format!("{} --set=auth.rbac.existingSecret=root", chart()),
        of_parent("apisix.yaml"),
        of_parent("milvus.yaml"),
        of_parent("everything.yaml"),
    ] {
        let render = || helm.succeeds(&format!("template release {words}"));
        assert_eq!(render(), render(), "{words}");
    }
}

#[test]
fn a_rendering_without_a_password_is_refused() {
    let Some(helm) = Helm::new() else { return };

    for options in ["", "--is-upgrade", "--set=auth.rbac.rootPassword="] {
        helm.refuses(
            &format!("template shop {} {options}", chart()),
            "auth.rbac.existingSecret=shop-bramble-root",
        );
    }
}

#[test]
fn a_release_of_the_last_chart_keeps_its_password_and_the_secret_of_its_certificate() {
    let Some(helm) = Helm::new() else { return };
    let (Some(_), Some(plane)) = (Release::LAST.server(), helm.start_control_plane()) else { return };
    let folder = tempfile::tempdir().expect("a directory");
    Release::LAST.unpack(&["server/package", "server/observability"], folder.path());
    let earlier = folder.path().join("server/package/chart");
    helm.succeeds(&format!("install bramble {} --create-namespace", earlier.display()));

    let secret = |name: &str, key: &str| {
        retry_for(PATIENCE, name, || {
            let value = plane.get(&format!("secrets/{name}"))["data"].get(key).cloned();
            value.ok_or_else(|| format!("{key} is missing"))
        })
    };
    let secrets = || [secret("bramble", "etcd-root-password"), secret("bramble-peers", "token")];
    let before = secrets();

    for options in
        ["--reuse-values", "--reset-values", "--set=auth.rbac.existingSecret=bramble", "--reset-values"]
    {
        helm.succeeds(&format!("upgrade bramble {} {options}", chart()));
        assert_eq!(secrets(), before, "{options}");
    }

    helm.refuses(&format!("install other {}", chart()), "the store needs a root password");
}
