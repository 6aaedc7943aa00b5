//! Runs a skipping test in a child process, with the test harness capturing its output as usual.

use crate::child;
use crate::skip::{is_listed, skip};

const REASON: &str = "BRAMBLE_TEST_SKIP_REASON";
const CHILD: &str = "skip_tests::child_skips_for_the_given_reason";
const LISTED: &str = "BRAMBLE_STORAGES is not set";

#[test]
fn child_skips_for_the_given_reason() {
    if let Ok(reason) = std::env::var(REASON) {
        skip(&reason, "sudo apt install lamp");
    }
}

/// Returns whether the child passed, and its output.
fn run(reason: &str, require_all: &str) -> (bool, String) {
    let mut child = child::command(std::env::current_exe().expect("the path of this test program"));
    child.args(["--exact", CHILD, "--test-threads=2"]);
    let output = child.env(REASON, reason).env("BRAMBLE_REQUIRE_ALL", require_all).output().expect("it runs");
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[test]
fn a_plain_run_shows_the_test_the_reason_and_the_remedy() {
    let (passed, output) = run("lamp is missing", "");
    let line = format!("SKIPPED {CHILD}: lamp is missing. To run it: sudo apt install lamp\n");
    assert!(passed && output.contains(&line), "{output}");
}

#[test]
fn the_gate_fails_on_a_skip_unless_it_is_listed() {
    let (passed, output) = run("lamp is missing", "1");
    assert!(!passed && output.contains("does not list this reason"), "{output}");
    let (passed, output) = run(LISTED, "1");
    assert!(passed && output.contains(&format!("SKIPPED {CHILD}: {LISTED}.")), "{output}");
}

#[test]
fn an_entry_needs_the_whole_reason_and_a_justification() {
    let list = "# comment | text\nno lamp | the search runs it\nno bulb |\nno switch\n";
    assert!(is_listed(list, "no lamp"));
    for reason in ["no", "no lamp here", "no bulb", "no switch", "# comment", ""] {
        assert!(!is_listed(list, reason), "{reason:?}");
    }
}
