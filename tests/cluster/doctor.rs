//! `bramblectl doctor` on this machine, without a member.
use std::path::Path;

use bramble_bench::cardsim::CardOptions;
use bramble_test_cards as cards;
use bramble_tests::child;
use bramble_tests::process::Setup;
use bramble_tests::tools;
use serde_json::Value;

/// Runs the doctor, and returns its facts and its exit code.
fn doctor(data_dir: &Path, more: &[&str]) -> (Vec<Value>, i32) {
    let mut asked = child::command(tools::bramblectl());
    let asked = asked.args(["doctor", "-o", "json", "--time=300ms", "--data-dir"]).arg(data_dir).args(more);
    let output = asked.output().expect("bramblectl runs");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let told: Value = serde_json::from_str(&text).unwrap_or_else(|why| panic!("{why}: {output:?}"));
    let code = output.status.code().expect("an exit code");
    assert_eq!(told["state"], ["ok", "look", "bad"][code as usize], "{text}");
    (told["facts"].as_array().expect("facts").clone(), code)
}

/// Returns the fact with this name.
fn fact<'a>(facts: &'a [Value], name: &str) -> &'a Value {
    facts.iter().find(|fact| fact["fact"] == name).unwrap_or_else(|| panic!("no {name} in {facts:#?}"))
}

fn names(dir: &Path) -> usize {
    std::fs::read_dir(dir).expect("a directory").count()
}

#[test]
fn a_machine_is_checked_beside_a_running_member_and_without_one() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (facts, _) = doctor(&dir.path().join("data"), &[]);
    for name in ["card", "flush time", "other writers", "memory", "clock", "file descriptors", "throttling"] {
        assert_eq!(fact(&facts, name)["about"], "this machine");
    }
    assert!(fact(&facts, "flush time")["value"].as_str().expect("text").contains("p99 "), "{facts:#?}");
    assert_eq!(names(dir.path()), 0, "nothing is left on the card");
    assert!(fact(&facts, "data")["value"].as_str().expect("text").ends_with("none yet"), "{facts:#?}");
    let is_well = |fact: &Value| fact["state"] == "ok" && fact["unknown"] == false;
    assert!(facts.iter().all(|fact| fact["advice"].is_null() == is_well(fact)), "{facts:#?}");

    let server = Setup::bramble().start();
    // Otherwise it might create a file itself meanwhile.
    server.pause();
    let before = names(&server.data_dir);
    let (facts, _) = doctor(&server.data_dir, &["--time=0"]);
    assert!(fact(&facts, "data")["value"].as_str().expect("text").contains(": member "), "{facts:#?}");
    assert!(!facts.iter().any(|fact| fact["fact"] == "flush time"), "nothing was to be measured");
    assert_eq!(names(&server.data_dir), before);
}

#[test]
fn what_would_stop_a_start_or_lose_data_is_bad() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    std::fs::create_dir(dir.path().join("member")).expect("made");
    let (facts, code) = doctor(dir.path(), &["--time=0", "--backup-dir", dir.path().to_str().expect("text")]);
    assert_eq!((code, &fact(&facts, "data")["state"]), (2, &Value::from("bad")));
    assert!(
        fact(&facts, "data")["advice"].as_str().expect("text").contains("bramblectl import"),
        "{facts:#?}"
    );
    assert_eq!(fact(&facts, "backups")["state"], "bad", "the folder is empty");

    let options = CardOptions { mount_options: "barrier=0".into(), ..CardOptions::ext4() };
    let Some(card) = cards::card(options) else { return };
    let (facts, code) = doctor(&card.files().join("data"), &[]);
    let flushes = fact(&facts, "flushes");
    assert_eq!((code, &flushes["state"]), (2, &Value::from("bad")), "{facts:#?}");
    assert!(flushes["advice"].as_str().expect("text").contains("mount -o remount"), "{flushes}");
}

#[test]
fn two_usb_disks_with_the_same_wwid_are_two_devices() {
    // `disk NAME FOLDER` describes the folder's file system as a disk behind a common USB bridge.
    const SCRIPT: &str = r#"set -e
        mkdir data stick && mount -t tmpfs none stick && touch data/a.image stick/a.image && mount -t tmpfs none /sys
        disk() {
            mkdir -p /sys/devices/usb2/$1/device /sys/dev/block
            echo naa.5000000000000001 >/sys/devices/usb2/$1/device/wwid
            ln -s /sys/devices/usb2/$1 /sys/dev/block/$(stat -c %Hd:%Ld $2)
        }
        disk sda data && disk sdb stick
        exec "$0" doctor --time=0 --data-dir=data --backup-dir=$1"#;
    if !tools::require_namespaces() {
        return;
    }

    for (backups, is_same) in [("data", true), ("stick", false)] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut doctor = child::command("unshare");
        doctor.current_dir(dir.path()).args(["--mount", "sh", "-c", SCRIPT]).arg(tools::bramblectl());
        let output = doctor.arg(backups).output().expect("it runs");
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(text.contains("a.image"), "{output:?}");
        assert_eq!(text.contains("same device"), is_same, "{text}");
    }
}
