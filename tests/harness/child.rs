//! The one way to start a program. It uses only `std`, so the tests of every crate include it with `#[path]`.
use std::ffi::OsStr;
use std::process::Command;

/// The variables that say where things are on this machine, or how to record a run. None changes what a program does.
const INHERITED: [&str; 6] = ["PATH", "HOME", "TMPDIR", "RUST_BACKTRACE", "GOGC", "LLVM_PROFILE_FILE"];

/// Returns a command that is independent of the developer's shell, and leaves this machine's service alone.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.env_clear().env("BRAMBLE_SERVICE", "off");

    for name in INHERITED {
        if let Some(value) = std::env::var_os(name) {
            command.env(name, value);
        }
    }
    command
}
