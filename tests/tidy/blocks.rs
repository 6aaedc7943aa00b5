//! People paste the manual's shell blocks whole. One that changes state in several steps must check its prerequisites,
//! and stop at the first error without closing the terminal.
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
const CHECKS: [&str; 3] = ["command -v", "test", "grep -q"];

pub fn unguarded(source: &Source) -> Vec<String> {
    let blocks = source.text.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    let blocks = blocks.filter(|block| source.path.ends_with(".md") && !is_safe(block));
    let first_line = |block: &str| block.lines().next().unwrap_or_default().to_owned();
    blocks
        .map(|block| {
            format!("{}: `{}`: begin with `(set -e`, and check prerequisites", source.path, first_line(block))
        })
        .collect()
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
