//! Runs `scale` on a tiny store, so that a case that no longer works is noticed.
use std::process::Command;

#[test]
fn every_case_runs() {
    let mut scale = Command::new(env!("CARGO_BIN_EXE_scale"));
    scale.args(["--objects=20", "--stores=deletion", "--within", env!("CARGO_TARGET_TMPDIR")]);
    if let Some(bramble) = std::env::var_os("BRAMBLE_BIN") {
        scale.arg("--bramble").arg(bramble);
    }

    let output = scale.output().expect("it runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(String::from_utf8_lossy(&output.stdout).contains("| `undo $SLIP --yes` | "));
}
