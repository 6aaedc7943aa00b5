//! The README's commands share compiled crates, because they enable the same features.
use std::collections::BTreeSet;
use std::process::Command;

use bramble_tests::tools;

/// Returns each crate that cargo would compile, with its features.
fn crates(selection: &[&str]) -> BTreeSet<String> {
    let mut cargo = Command::new(tools::cargo());
    cargo.args(["tree", "--locked", "--offline", "--prefix=none", "--format={p} [{f}]"]).args(selection);
    let output = cargo.current_dir(tools::workspace()).output().expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let lines = String::from_utf8_lossy(&output.stdout);
    lines.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn the_tests_enable_no_more_features_than_a_plain_build() {
    let built = crates(&["--edges=no-dev"]);
    let tested = crates(&["--workspace"]);
    assert!(built.len() > 100, "only {} crates found", built.len());
    let twice: Vec<_> = built.difference(&tested).collect();
    assert!(
        twice.is_empty(),
        "the tests compile these again; add their features to tests/features: {twice:#?}"
    );

    // Without that crate, the comparison finds something.
    let alone = crates(&["--edges=no-dev", "--package=bramble-server"]);
    assert!(!alone.is_subset(&tested));
}
