//! The instructions of an `undo` grow linearly with the namespaces that it brings back.
use std::path::Path;

use bramble_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};
use bramble_tests::process::Setup;
use bramble_tests::wire::Wire;
use bramble_tests::{child, tools};
use futures_util::{StreamExt, stream};
use serde_json::json;

/// Ten times the namespaces may take this many times the instructions. Sorted maps take a little more than ten.
const FACTOR_MAX: f64 = 12.0;

/// What happens to one key of each namespace.
#[derive(Clone, Copy, Debug)]
enum Step {
    Create(&'static str),
    Terminate(&'static str),
    Delete(&'static str),
}

const NAMESPACE: &str = "/registry/namespaces/NAME";
const SECRET: &str = "/registry/secrets/NAME/password";
const POD: &str = "/registry/pods/NAME/web";

async fn put(wire: &Wire, key: String, deleted_at: Option<&str>) {
    let value = json!({ "metadata": { "uid": key, "deletionTimestamp": deleted_at } }).to_string();
    wire.kv()
        .put(PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() })
        .await
        .expect("put");
}

async fn apply(wire: &Wire, steps: &[Step], namespaces: usize) {
    for step in steps {
        let in_namespace = async |number: usize| {
            let key = |pattern: &str| pattern.replace("NAME", &format!("team-{number}"));
            match *step {
                Step::Create(pattern) => put(wire, key(pattern), None).await,
                Step::Terminate(pattern) => put(wire, key(pattern), Some("2026-01-01T00:00:00Z")).await,
                Step::Delete(pattern) => {
                    let delete =
                        DeleteRangeRequest { key: key(pattern).into(), ..DeleteRangeRequest::default() };
                    wire.kv().delete_range(delete).await.expect("deleted");
                }
            }
        };
        stream::iter(0..namespaces).for_each_concurrent(64, in_namespace).await;
    }
}

async fn instructions_to_undo(valgrind: &Path, slip: &[Step], namespaces: usize) -> f64 {
    let server = Setup::bramble().in_memory().start();
    let wire = Wire::connect(&server.url).await;
    put(&wire, NAMESPACE.replace("NAME", "kube-system"), None).await;
    apply(&wire, &[NAMESPACE, SECRET, POD].map(Step::Create), namespaces).await;
    let first = wire.revision().await + 1;
    apply(&wire, slip, namespaces).await;
    let revisions = format!("{first}-{}", wire.revision().await);

    let mut undo = child::command(valgrind);
    undo.args(["--tool=cachegrind", "--cache-sim=no", "--cachegrind-out-file=/dev/null"])
        .arg(tools::bramblectl());
    undo.args(["--endpoints", &server.url, "--dial-timeout=60s", "--command-timeout=300s"]);
    let output = undo.args(["undo", &revisions, "--yes"]).output().expect("it runs");

    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    let (_, rest) = errors.split_once("refs:").expect("the total");
    rest.lines().next().expect("a line").trim().replace(',', "").parse().expect("a number")
}

#[tokio::test]
async fn an_undo_of_many_namespaces_takes_linear_work() {
    let Some(valgrind) = tools::valgrind() else { return };
    let still_terminating = [Step::Terminate(NAMESPACE)];
    let after_their_objects = [Step::Delete(SECRET), Step::Delete(POD), Step::Delete(NAMESPACE)];

    let mut factors = Vec::new();
    for slip in [&still_terminating[..], &after_their_objects] {
        let start = instructions_to_undo(&valgrind, slip, 1).await;
        let small = instructions_to_undo(&valgrind, slip, 100).await - start;
        let large = instructions_to_undo(&valgrind, slip, 1000).await - start;
        println!("{slip:?}: {small} and {large} instructions");
        factors.push(large / small);
    }
    assert!(factors.iter().all(|factor| *factor <= FACTOR_MAX), "{factors:?}");
}
