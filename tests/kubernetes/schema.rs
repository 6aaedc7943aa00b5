//! Compares bramblectl's reading of stored objects with Kubernetes' own. `schema/` has the program that asks Kubernetes.
use std::collections::BTreeSet;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bramble_tests::rng::Rng;
use bramble_tests::{child, tools};
use bramble_tools::testing::object_json;
use serde_json::Value;

const TABLE: &str = "tools/src/commands/undo/kubernetes/generated/schema.txt";
const SAMPLES_OF_EACH_KIND: &str = "30";

fn generated(arguments: &[&str]) -> Option<String> {
    let output = child::command(tools::kubernetes_schema()?).args(arguments).output().expect("it runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Some(String::from_utf8(output.stdout).expect("text"))
}

fn table() -> String {
    std::fs::read_to_string(tools::workspace().join(TABLE)).expect("the table")
}

/// Returns the first place at which two values differ.
fn first_difference(ours: &Value, theirs: &Value) -> String {
    let inner = match (ours, theirs) {
        (Value::Object(ours), Value::Object(theirs)) => {
            let name = ours.keys().chain(theirs.keys()).find(|name| ours.get(*name) != theirs.get(*name));
            name.map(|name| (name.clone(), ours.get(name).zip(theirs.get(name))))
        }
        (Value::Array(ours), Value::Array(theirs)) => ours
            .iter()
            .zip(theirs)
            .find(|(ours, theirs)| ours != theirs)
            .map(|items| ("[]".to_owned(), Some(items))),
        _ => None,
    };
    match inner {
        Some((name, Some((ours, theirs)))) => format!(".{name}{}", first_difference(ours, theirs)),
        Some((name, None)) => format!(".{name}: {:?} instead of {:?}", ours.get(&name), theirs.get(&name)),
        None => format!(": {ours} instead of {theirs}"),
    }
}

#[test]
fn the_table_of_fields_is_the_generated_one() {
    let Some(fresh) = generated(&["table"]) else { return };
    assert!(fresh == table(), "run `go run -C tests/kubernetes/schema . table >{TABLE}`");
}

#[test]
fn random_objects_of_every_kind_are_read_as_kubernetes_reads_them() {
    let Some(samples) = generated(&["samples", &Rng::first_seed().to_string(), SAMPLES_OF_EACH_KIND]) else {
        return;
    };

    let mut kinds = BTreeSet::new();
    let mut wrong = BTreeSet::new();
    for line in samples.lines() {
        let sample: Value = serde_json::from_str(line).expect("JSON");
        let theirs = &sample["shown"];
        let stored = BASE64_STANDARD.decode(sample["stored"].as_str().expect("text")).expect("base64");
        let ours = object_json(&stored).unwrap_or_default();

        let kind = format!("{} {}", theirs["apiVersion"], theirs["kind"]);
        wrong.extend((ours != *theirs).then(|| format!("{kind}{:.200}", first_difference(&ours, theirs))));
        kinds.insert(kind);
    }

    assert!(wrong.is_empty(), "{wrong:#?}");
    assert_eq!(kinds.len(), table().lines().filter(|line| line.starts_with("kind ")).count());
}
