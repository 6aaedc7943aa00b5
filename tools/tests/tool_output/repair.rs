//! Tests what `bramblectl repair` and `check` print for a damaged directory.
use std::path::Path;
use std::process::Output;

use bramble_store::{Embedded, EmbeddedOptions};

use crate::manual::{self, in_the_manual};
use crate::recover;

/// The path that the samples show.
const SHOWN_AS: &str = "/var/lib/bramble";

/// Writes a directory with twelve puts, ten of them in the engine.
fn made(dir: &Path) {
    let store = Embedded::open(dir, EmbeddedOptions::default()).expect("a new directory");
    for n in 0..12 {
        store.write(format!("lamp/{n:02}"), format!("value {n} ")).expect("the disk works");
        if n == 5 {
            store.flush().expect("the disk works");
        }
    }
    store.close().expect("the disk works");
}

fn flip(path: &Path, text: &str) {
    let mut bytes = std::fs::read(path).expect("a file");
    let at = bytes.windows(text.len()).position(|window| window == text.as_bytes()).expect("it is there");
    bytes[at] ^= 1;
    std::fs::write(path, bytes).expect("a file");
}

fn run(dir: &Path, arguments: &[&str]) -> Output {
    let dir = dir.to_string_lossy();
    manual::run(&[&["repair", "--data-dir", &dir], arguments].concat())
}

/// As a terminal shows it, at the place that the manual names.
fn session(dir: &Path, arguments: &[&str], code: i32) -> String {
    let dir = dir.to_string_lossy();
    let arguments = [&["repair", "--data-dir", &dir], arguments].concat();
    manual::session(&arguments, code, (&dir, SHOWN_AS))
}

/// Runs `check` and returns the terminal session.
fn check(dir: &Path, code: i32) -> String {
    let dir = dir.to_string_lossy();
    manual::session(&["check", "--data-dir", &dir], code, (&dir, SHOWN_AS))
}

pub fn samples() {
    let temp = tempfile::tempdir().expect("a directory");
    let dir = temp.path().join("data");
    made(&dir);
    in_the_manual("whole", &session(&dir, &[], 0));
    assert_eq!(check(&dir, 0), session(&dir, &[], 0).replace("repair", "check"));

    flip(&dir.join("log/00000000.seg"), "value 9 ");
    let before = std::fs::read(dir.join("log/00000000.seg")).expect("a file");
    in_the_manual("check", &check(&dir, 3));
    assert!(std::fs::read(dir.join("log/00000000.seg")).expect("a file") == before, "it changes nothing");
    assert_eq!(session(&dir, &[], 3), check(&dir, 3).replacen("check", "repair", 1));

    in_the_manual("json", &session(&dir, &["-o", "json"], 3));
    in_the_manual("repaired", &session(&dir, &["--accept-loss"], 0));
    assert_eq!(run(&dir, &[]).status.code(), Some(0));
    let store = Embedded::open(&dir, EmbeddedOptions::default()).expect("it opens");
    assert_eq!(store.read("lamp/08").expect("readable").expect("it was whole").value, "value 8 ");
    assert!(store.read("lamp/09").expect("readable").is_none(), "it is lost");

    // A directory in use is refused without a look at it.
    let refused = run(&dir, &["--accept-loss"]);
    let why = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert_eq!(refused.status.code(), Some(1));
    assert!(why.contains("in use by another process") && why.contains("stop that process"), "{why}");
    let nowhere = run(&temp.path().join("absent"), &[]);
    assert_eq!(nowhere.status.code(), Some(1));
}

/// Returns what `repair` prints for the first of these members, with a damaged log.
fn damaged_member(members: u64, prepare: impl Fn(&Path)) -> String {
    let temp = tempfile::tempdir().expect("a directory");
    let dir = temp.path().join("data");
    recover::made(&dir, members, "https");
    flip(&dir.join("log/00000000.seg"), "value 3");
    prepare(&dir);
    session(&dir, &[], 3)
}

/// A repaired member of a cluster differs from the others, so it copies their data instead.
#[test]
fn a_member_that_has_others_is_not_repaired() {
    let lone = damaged_member(1, |_| ());
    assert!(!lone.contains("other") && lone.contains("cp -a /var/lib/bramble COPY"), "{lone}");
    let of_two = damaged_member(2, |_| ());
    assert!(of_two.contains("bramblectl recover --data-dir DIR --single"), "{of_two}");

    let of_three = damaged_member(3, |_| ());
    let rebuild = of_three.find("bramblectl rebuild --data-dir /var/lib/bramble");
    let repair = of_three.find("--accept-loss");
    assert!(rebuild.is_some() && rebuild < repair, "{of_three}");
    assert!(of_three.contains("Repair it only if all other members are permanently lost"), "{of_three}");
    assert!(!of_three.contains("member invite"), "{of_three}");

    let invited = damaged_member(3, |dir| {
        let folder = dir.join("fixtures/cluster");
        std::fs::create_dir_all(&folder).expect("made");
        std::fs::write(folder.join("authority.pem"), "").expect("written");
    });
    assert_eq!(invited, of_three, "`rebuild` keeps the certificates, so it needs no invitation");
}

/// Who repairs such a member all the same learns that it must not meet the others.
#[test]
fn a_repaired_member_stays_away_from_the_others() {
    let temp = tempfile::tempdir().expect("a directory");
    recover::made(temp.path(), 3, "http");
    flip(&temp.path().join("log/00000000.seg"), "value 3");
    let repaired = session(temp.path(), &["--accept-loss"], 0);
    assert!(
        repaired.contains("Do not start the server while other members (shop-2, shop-3) are running"),
        "{repaired}"
    );
    assert!(repaired.contains("the only copy of the lost data"), "{repaired}");
}

#[test]
fn a_check_finds_the_credentials_without_which_a_member_cannot_start() {
    let settings = ("settings.json", r#"{"flags":{}}"#);
    let authority = ("pki/authority.pem", "-----BEGIN CERTIFICATE-----");
    let server = ("pki/server.pem", "");

    for (files, code, expected) in [
        (vec![settings, authority, server], 0, "no damage found"),
        (vec![settings], 0, "no damage found"),
        (vec![authority, server], 3, "settings.json is missing"),
        (vec![settings, server], 3, "authority.pem is damaged or missing"),
        (vec![settings, ("pki/authority.pem", "")], 3, "authority.pem is damaged or missing"),
        (vec![settings, authority, ("pki/rotation.json", "")], 3, "rotation.json is damaged"),
    ] {
        let temp = tempfile::tempdir().expect("a directory");
        recover::made(temp.path(), 1, "https");
        std::fs::create_dir_all(temp.path().join("fixtures/pki")).expect("made");
        for (name, text) in &files {
            std::fs::write(temp.path().join("fixtures").join(name), text).expect("written");
        }

        let report = session(temp.path(), &[], code);
        assert!(report.contains(expected), "{files:?}: {report}");
    }
}
