//! Compares terminal sessions with the samples in the manual.
use std::process::Output;

use crate::child;

pub use shared::in_the_manual;

/// A part of the harness for tests of whole programs. This crate cannot depend on that: it depends on this one.
#[path = "../../../tests/harness/samples.rs"]
mod shared;

/// Runs `bramblectl`.
pub fn run(arguments: &[&str]) -> Output {
    child::command(env!("CARGO_BIN_EXE_bramblectl")).args(arguments).output().expect("it runs")
}

/// Runs a command and returns the terminal session, with `dir` replaced by the path that the manual shows.
pub fn session(arguments: &[&str], code: i32, (dir, shown_as): (&str, &str)) -> String {
    let output = run(arguments);
    assert_eq!(output.status.code(), Some(code), "{output:?}");

    let stdout = String::from_utf8(output.stdout).expect("text");
    let stderr = String::from_utf8(output.stderr).expect("text");
    let told = match stderr.split_once('\n') {
        Some((first, rest)) if first.starts_with("Using ") => {
            format!("{}\n{stdout}{rest}", without_age(first))
        }
        _ => stdout + &stderr,
    };

    let text = format!("$ bramblectl {}\n{told}$ echo $?\n{code}\n", arguments.join(" "));
    format!("```console\n{}```\n", text.replace(dir, shown_as))
}

/// Elides the age of a backup, which changes every day.
fn without_age(line: &str) -> String {
    match line.split_once(" (").zip(line.split_once(" ago)")) {
        Some(((before, _), (_, after))) => format!("{before} (… ago){after}"),
        None => line.to_owned(),
    }
}
