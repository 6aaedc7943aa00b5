//! No test is left out unnoticed. Cargo does not discover test files in these crates (`autotests = false`), and a
//! skip that bypasses `harness/skip.rs` would pass the gate.
use std::fs;

use bramble_tests::tools::workspace;

use crate::tree;

fn read(path: &str) -> String {
    fs::read_to_string(workspace().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

#[test]
fn every_test_file_belongs_to_a_test_program() {
    let sources = tree::sources();
    let mut orphans = Vec::new();
    for package in ["store", "server", "proto", "bench"] {
        let manifest = read(&format!("{package}/Cargo.toml"));
        let roots =
            manifest.lines().filter_map(|line| line.strip_prefix("path = \"tests/")?.strip_suffix('"'));
        let roots: Vec<_> = roots.collect();
        let modules: String = roots.iter().map(|root| read(&format!("{package}/tests/{root}"))).collect();
        let prefix = format!("{package}/tests/");
        for file in sources.iter().filter_map(|source| source.path.strip_prefix(&prefix)) {
            let Some(stem) = file.strip_suffix(".rs") else { continue };
            let module = stem.split('/').next().unwrap_or(stem);
            if !roots.contains(&file) && !modules.contains(&format!("mod {module};")) {
                orphans.push(format!("{prefix}{file}: add `mod {module};` to {prefix}main.rs"));
            }
        }
    }

    let manifest = read("tests/Cargo.toml");
    for file in sources.iter().filter_map(|source| source.path.strip_prefix("tests/")) {
        let is_root = file.split_once('/').is_some_and(|(_, rest)| rest == "main.rs");
        if is_root && !manifest.contains(&format!("path = \"{file}\"")) {
            orphans.push(format!("tests/{file}: add a [[test]] to tests/Cargo.toml"));
        }
    }
    assert!(orphans.is_empty(), "these tests never run:\n{}", orphans.join("\n"));
}

/// `cargo clippy --all-targets` selects a target only if `test` or `bench` is true.
#[test]
fn clippy_covers_the_programs_that_only_the_gate_runs() {
    for target in read("tests/Cargo.toml").split("[[test]]").skip(1) {
        assert!(!target.contains("\ntest = false") || target.contains("\nbench = true"), "{target}");
    }
}

#[test]
fn only_the_skip_function_reports_skips() {
    let may = ["tests/harness/skip.rs", "tests/harness/skip_tests.rs", "tests/tidy/programs.rs"];
    for source in
        tree::sources().iter().filter(|source| source.is_rust() && !may.contains(&source.path.as_str()))
    {
        for text in ["\"SKIPPED", "\"BRAMBLE_REQUIRE_ALL"] {
            assert!(!source.text.contains(text), "{}: call `skip` in tests/harness/skip.rs", source.path);
        }
    }
}
