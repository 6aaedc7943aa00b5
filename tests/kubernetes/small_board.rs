//! The real API server gets no error from a member with a Raspberry Pi's memory limit.
use bramble_tests::process::Setup;
use bramble_tests::small_boards::SmallBoards;
use bramble_tests::tools;
use serde_json::{Value, json};

use crate::control_plane::ControlPlane;

const LARGE_OBJECTS: usize = 20;
const DEFINITIONS: usize = 400;
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
/// The default interval: a compaction every ten seconds would expire the revisions of slow lists, on etcd too.
const FLAGS: &str = "--etcd-compaction-interval=5m";

fn create(plane: &ControlPlane, path: &str, object: &Value) {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, object.to_string()).expect("written");
    let created = plane.call(path, &["--json", &format!("@{}", file.path().display())]);
    assert!(created.is_some(), "{} was not created", object["metadata"]);
}

fn definition(number: usize) -> Value {
    let schema = json!({ "type": "object", "description": "x".repeat(20_000) });
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": { "name": format!("things.g{number}.example.com") },
        "spec": {
            "group": format!("g{number}.example.com"), "scope": "Cluster", "names": { "plural": "things", "kind": "Thing" },
            "versions": [{ "name": "v1", "served": true, "storage": true, "schema": { "openAPIV3Schema": schema } }],
        },
    })
}

fn in_parallel(count: usize, work: impl Fn(usize) + Sync) {
    std::thread::scope(|scope| {
        for first in 0..LARGE_OBJECTS {
            let work = &work;
            scope.spawn(move || (first..count).step_by(LARGE_OBJECTS).for_each(work));
        }
    });
}

fn assert_no_store_error(plane: &ControlPlane) {
    let log = plane.log("kube-apiserver");
    let is_store_error =
        |line: &&str| ["etcdserver:", "ResourceExhausted", "GoAway"].iter().any(|text| line.contains(text));
    assert_eq!(log.lines().find(is_store_error), None);
}

#[test]
fn an_api_server_creates_large_objects_and_restarts_with_many_definitions() {
    let Some(program) = tools::control_plane() else { return };
    let mut board = SmallBoards::start(Setup::bramble(), 1);
    // An API server connects once to each endpoint for each kind. With three names for the member, it stands for three.
    let url = board.cluster.endpoints().remove(0);
    let (host, port) = url.rsplit_once(':').expect("a port");
    let url = ["", "0", "00"].map(|zeros| format!("{host}:{zeros}{port}")).join(",");

    let mut plane = ControlPlane::api_server(&program, &url, FLAGS);
    plane.until("the namespace exists", |plane| plane.call("/api/v1/namespaces/default", &[]));
    in_parallel(LARGE_OBJECTS, |number| {
        let data = json!({ "value": "x".repeat(1_000_000) });
        create(
            &plane,
            CONFIG_MAPS,
            &json!({ "metadata": { "name": format!("large-{number}") }, "data": data }),
        );
    });
    in_parallel(DEFINITIONS, |number| {
        create(&plane, "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &definition(number));
    });
    assert_no_store_error(&plane);
    drop(plane);

    // The first request for a resource opens its connection, list and watch. Until they are ready, it gets status 429.
    let plane = ControlPlane::api_server(&program, &url, FLAGS);
    let list = |path: &str| plane.call(path, &["--retry", "8", "--retry-all-errors"]).expect("a list");
    in_parallel(DEFINITIONS, |number| drop(list(&format!("/apis/g{number}.example.com/v1/things"))));
    assert_eq!(list(CONFIG_MAPS)["items"].as_array().map(Vec::len), Some(LARGE_OBJECTS));

    assert_no_store_error(&plane);
    let log = board.cluster.server(0).log();
    assert_eq!(log.lines().find(|line| line.contains("refused a") || line.contains("too many")), None);
    board.assert_within_memory();
}
