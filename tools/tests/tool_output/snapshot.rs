//! Tests what `bramblectl snapshot` and the other commands for images print.
use std::fs::File;
use std::path::Path;

use bramble_core::snapshot::Export;
use bramble_core::snapshot::image::{ImageExport, Label};
use bramble_core::types::LeaseId;
use bramble_store::{Embedded, EmbeddedOptions};
use serde_json::{Value, json};

use crate::manual::{in_the_manual, run, session};

pub fn save(store: &Embedded, file: &str, made_at_s: u64) {
    let label = Label {
        made_at_s,
        cluster: 0xcdf8_1819_4e3a_8c32,
        member: 0x8e9e_05c5_2164_694d,
        version: "0.1.0".into(),
    };
    let mut out = File::create(file).expect("the disk works");
    ImageExport::of(store.pinned_view(), label).write_to(&mut out).expect("readable");
}

/// Writes two images of a lamp controller, a day apart.
fn images(dir: &Path, one: &str, other: &str) {
    let store = Embedded::open(dir, EmbeddedOptions::default()).expect("a new directory");
    store.lease_grant(LeaseId(7), 3_600).expect("the disk works");
    for lamp in ["hall", "kitchen", "stairs"] {
        store.write(format!("lamp/{lamp}"), "off").expect("the disk works");
    }

    store.write("lamp/hall", "on").expect("the disk works");
    store.remove("lamp/stairs").expect("the disk works");
    save(&store, one, 1_792_300_000);
    store.write("lamp/hall", "off").expect("the disk works");
    store.write("lamp/cellar", "on").expect("the disk works");
    save(&store, other, 1_792_386_400);
}

pub fn samples() {
    let temp = tempfile::tempdir().expect("a directory");
    let path = |name: &str| temp.path().join(name).to_string_lossy().into_owned();
    let monday = path("monday.image");
    let tuesday = path("tuesday.image");
    let dir = path("bramble");
    images(&temp.path().join("source"), &monday, &tuesday);

    let place = temp.path().to_string_lossy().into_owned();
    let shown = |name: &str, arguments: &[&str], code: i32| {
        in_the_manual(name, &session(arguments, code, (&place[..], "/srv")));
    };
    shown("image-status", &["snapshot", "status", &monday], 0);
    shown("image-verify", &["snapshot", "verify", &monday, "--level", "restore"], 0);
    shown("image-diff", &["snapshot", "diff", &monday, &tuesday], 1);
    shown("image-keys", &["keys", &monday, "--prefix", "lamp/"], 0);
    shown("image-history", &["history", &tuesday, "lamp/hall"], 0);
    shown("image-history-json", &["history", &tuesday, "lamp/stairs", "-o", "json"], 0);
    shown("image-export", &["export", &monday], 0);
    shown("image-export-kine", &["export", &monday, "--format", "kine", "--to", &path("state.db")], 0);
    shown("image-restore", &["snapshot", "restore", &monday, "--data-dir", &dir], 0);
    shown("image-restore-again", &["snapshot", "restore", &tuesday, "--data-dir", &dir], 0);
    shown("image-if-empty", &["snapshot", "restore", &monday, "--data-dir", &dir, "--if-empty"], 0);

    let json =
        ["snapshot", "restore", &monday, "--data-dir", &path("copy"), "--keep-revisions", "-o", "json"];
    shown("image-restore-json", &json, 0);
    values(&monday, &tuesday);
    in_json(&monday, &path("lamps.jsonl"));
    damaged(&monday, &shown);
}

fn values(monday: &str, tuesday: &str) {
    let value = |arguments: &[&str]| {
        let output = run(arguments);
        (output.status.code(), output.stdout)
    };
    assert_eq!(value(&["cat", monday, "lamp/hall"]), (Some(0), b"on".to_vec()));
    assert_eq!(value(&["cat", tuesday, "lamp/hall"]), (Some(0), b"off".to_vec()));
    assert_eq!(value(&["cat", tuesday, "lamp/hall", "--rev", "5"]), (Some(0), b"on".to_vec()));
    assert_eq!(value(&["cat", tuesday, "lamp/stairs", "--rev", "5"]), (Some(0), b"off".to_vec()));
    assert_eq!(value(&["cat", tuesday, "lamp/stairs", "--rev", "6"]), (Some(1), Vec::new()));
    assert_eq!(value(&["cat", tuesday, "lamp/stairs"]), (Some(1), Vec::new()));
    assert_eq!(value(&["cat", tuesday, "lamp/hall", "--rev", "99"]), (Some(1), Vec::new()));
    assert_eq!(value(&["snapshot", "diff", monday, monday]).0, Some(0), "the same");
    assert_eq!(value(&["snapshot", "diff", monday, "/nowhere"]).0, Some(2), "trouble");
}

/// Checks the JSON lines.
fn in_json(monday: &str, to: &str) {
    let lines = |arguments: &[&str]| -> Vec<Value> {
        let output = run(&[arguments, &["-o", "json"]].concat());
        assert_eq!(output.status.code(), Some(0), "{output:?}");
        let text = String::from_utf8(output.stdout).expect("text");
        text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
    };
    let keys =
        json!([{ "key": "lamp/hall", "mod_revision": 5 }, { "key": "lamp/kitchen", "mod_revision": 3 }]);
    assert_eq!(Value::from(lines(&["keys", monday])), keys);

    let hall = json!({
        "key": "lamp/hall", "value": "on", "create_revision": 2, "mod_revision": 5, "version": 2, "lease": 0
    });
    assert_eq!(lines(&["cat", monday, "lamp/hall"]), std::slice::from_ref(&hall));

    let history = lines(&["history", monday, "lamp/hall", "--values"]);
    assert!(history.len() == 2 && history[1] == hall, "{history:?}");
    let told = lines(&["export", monday, "--to", to, "--prefix", "lamp/h"]);
    let bytes = std::fs::metadata(to).expect("it was written").len();
    assert_eq!(told, [json!({ "file": to, "format": "jsonl", "bytes": bytes })]);
    let written = std::fs::read_to_string(to).expect("text");
    assert_eq!(serde_json::from_str::<Value>(&written).expect("a line"), hall);
}

fn damaged(image: &str, shown: &dyn Fn(&str, &[&str], i32)) {
    let mut bytes = std::fs::read(image).expect("a file");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(image, bytes).expect("a file");
    shown("image-damaged", &["snapshot", "verify", image], 1);
    for level in ["full", "restore"] {
        assert_eq!(run(&["snapshot", "verify", image, "--level", level]).status.code(), Some(1), "{level}");
    }
}

#[test]
fn a_list_names_a_missing_folder_and_a_mistyped_url() {
    for (place, cause) in [
        ("/missing/stick", "/missing/stick: No such file or directory"),
        ("missing", "missing: No such file or directory"),
        ("/dev/null", "/dev/null: Not a directory"),
        ("s3:/bucket", "write s3://bucket"),
    ] {
        let output = run(&["snapshot", "list", place]);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains(cause), "{place}: {error}");
    }
}
