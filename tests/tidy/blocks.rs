//! People paste the manual's code blocks whole. A shell block that changes state in several steps must check its
//! prerequisites, and stop at the first error without closing the terminal. A Rust block must compile as it is shown.
use crate::tree::Source;

const CHANGES_STATE: [&str; 12] = [
    "mv",
    "rm",
    "cp",
    "chown",
    "sed -i",
    "systemctl",
    "useradd",
    "snapshot restore",
    "import",
    "k0s",
    "snap",
    "replace",
];
/// `command -v` is none, because it fails without a message.
const CHECKS: [&str; 3] = ["type", "test", "grep -q"];

pub fn unguarded(source: &Source) -> Vec<String> {
    let unsafe_blocks = code_blocks(source, "sh").into_iter().filter(|block| !is_safe(block));
    let first_lines = unsafe_blocks.filter_map(|block| block.lines().next());

    first_lines
        .map(|line| format!("{}: `{line}`: begin with `(set -e`, and check prerequisites", source.path))
        .collect()
}

/// Finds the lines that rustdoc would hide. Other viewers show them, and they do not compile.
pub fn hidden_lines(source: &Source) -> Vec<String> {
    let lines = code_blocks(source, "rust").into_iter().flat_map(str::lines);
    let hidden = lines.filter(|line| line.split_whitespace().next() == Some("#"));

    hidden.map(|line| format!("{}: `{line}`: only rustdoc hides this line", source.path)).collect()
}

fn code_blocks<'a>(source: &'a Source, language: &str) -> Vec<&'a str> {
    if !source.path.ends_with(".md") {
        return Vec::new();
    }

    let opening = format!("```{language}\n");
    source.text.split(&opening).skip(1).filter_map(|rest| rest.split("```").next()).collect()
}

fn is_safe(block: &str) -> bool {
    let joined = block.replace("\\\n", " ");
    let commands: Vec<_> = joined
        .lines()
        .filter_map(|line| line.split('#').next())
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .collect();
    let first_with = |words: &[&str]| {
        commands.iter().position(|command| {
            words.iter().any(|word| format!(" {command} ").contains(&format!(" {word} ")))
        })
    };

    let Some(change) = first_with(&CHANGES_STATE).filter(|_| commands.len() > 1) else { return true };
    commands[0] == "(set -e"
        && commands.ends_with(&[")"])
        && first_with(&CHECKS).is_some_and(|check| check <= change)
}

#[test]
fn a_block_must_check_first_and_stop_on_errors() {
    assert!(is_safe("mv a b\n") && is_safe("ls\nls\n") && is_safe("(set -e\ntest -d a\nmv a b\n)\n"));
    assert!(!is_safe("test -d a\nmv a b\n") && !is_safe("(set -e\nmv a b\ntest -d b\n)\n"));
}
