//! No test is left out unnoticed. Cargo does not discover test files in these crates (`autotests = false`), and a
//! skip that bypasses `harness/skip.rs` would pass the gate.
use std::fs;

use bramble_tests::tools::workspace;

use crate::tree;

fn read(path: &str) -> String {
    fs::read_to_string(workspace().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Returns the manifests of the long test programs, with paths relative to `tests`.
fn long_manifests() -> String {
    let simulation =
        read("tests/sim/Cargo.toml").replace("\"main.rs\"", "\"sim/main.rs\"").replace("../", "");
    read("tests/Cargo.toml") + &simulation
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

    let manifest = long_manifests() + &read("tests/harness/Cargo.toml").replace("../", "");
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
fn clippy_covers_the_programs_of_the_long_tests() {
    for target in long_manifests().split("[[test]]").skip(1) {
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

/// One line of `tests/parts`.
struct PartLine {
    part: String,
    program: String,
    filters: Vec<String>,
}

fn part_lines() -> Vec<PartLine> {
    let text = read("tests/parts");
    let mut lines = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let mut words = line.split_whitespace().map(str::to_owned);
        let part = words.next().expect("a part");
        let program = words.next().expect("a program");
        lines.push(PartLine { part, program, filters: words.collect() });
    }
    lines
}

#[test]
fn every_long_test_belongs_to_a_part() {
    let lines = part_lines();
    let manifests = long_manifests() + &read("bench/Cargo.toml");

    for target in manifests.split("[[test]]").skip(1).filter(|target| target.contains("\nbench = true")) {
        let program = target.split('"').nth(1).expect("a name");
        let has_the_rest = lines.iter().any(|line| line.program == program && line.filters.is_empty());
        assert!(has_the_rest, "tests/parts needs a line without a filter for {program}");
    }
}

#[test]
fn every_filter_of_a_part_names_a_test_or_a_module() {
    let sources = tree::sources();

    for PartLine { part, program, filters } in part_lines() {
        let folder = format!("tests/{program}/");
        let files = sources.iter().filter(|source| source.is_rust() && source.path.starts_with(&folder));
        let code: Vec<_> = files.flat_map(|source| source.text.lines()).collect();

        for filter in filters {
            let exists = match filter.strip_suffix("::") {
                Some(module) => code.contains(&format!("mod {module};").as_str()),
                None => code.iter().any(|line| {
                    let is_row_of_table = line.trim_start().starts_with(&filter) && line.contains(" {");
                    is_row_of_table || line.contains("fn ") && line.contains(&filter)
                }),
            };
            assert!(exists, "tests/parts: {filter} of the part {part} selects nothing in {program}");
        }
    }
}

#[test]
fn every_part_is_run_and_documented() {
    let script = read(".ci/release");
    let workflow = read(".github/workflows/ci.yml");
    let manual = read("tests/README.md");

    for PartLine { part, .. } in part_lines().into_iter().filter(|line| line.part != "gate") {
        assert!(script.contains(&format!("run_tests {part}")), ".ci/release lacks {part}");
        let is_run_by_hand = workflow.contains(&format!("The part {part} is run by hand"));
        assert_ne!(workflow.contains(&format!("- {part}\n")), is_run_by_hand, "{part} in the workflow");
        assert!(manual.contains(&format!("\n| `{part}` |")), "tests/README.md lacks {part}");
    }
}

#[test]
fn every_kind_of_the_search_is_scheduled() {
    let search = read(".ci/search");
    let weekly = read(".ci/weekly");
    let workflow = read(".github/workflows/ci.yml");

    let kinds = search.lines().find_map(|line| line.strip_prefix("kinds=(")?.strip_suffix(')'));
    let (_, matrix) = workflow.split_once("kinds:\n").expect("the workflow lists kinds");
    let listed = matrix.lines().map_while(|line| line.trim().strip_prefix("- "));
    let every_week: Vec<&str> = listed.flat_map(str::split_whitespace).collect();

    for kind in kinds.expect("the search lists its kinds").split_whitespace() {
        let takes_turns = weekly.contains(&format!("\n  \"{kind} "));
        let has_a_job = kind == "planted" && workflow.contains("share: [planted, search]");
        assert!(every_week.contains(&kind) || takes_turns || has_a_job, "nothing runs the kind {kind}");
    }
}
