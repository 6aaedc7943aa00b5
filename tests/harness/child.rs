//! The one way to start a program. It uses only `std`, so the tests of every crate include it with `#[path]`.
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The variables that say where things are on this machine, or how to record a run. None changes what a program does.
const INHERITED: [&str; 6] = ["PATH", "HOME", "TMPDIR", "RUST_BACKTRACE", "GOGC", "LLVM_PROFILE_FILE"];

/// Returns a command that is independent of the developer's shell, and leaves this machine's service alone.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(located(Path::new(&program)));
    command.env_clear().env("BRAMBLE_SERVICE", "off");

    for name in INHERITED {
        if let Some(value) = std::env::var_os(name) {
            command.env(name, value);
        }
    }
    command
}

/// Looks for a bare name on the `PATH`. Given one with a changed environment, `std` would call `fork` instead of
/// `posix_spawn`. That stalls all threads of a large test program, including its proxies and simulated cards.
fn located(program: &Path) -> PathBuf {
    if program.components().count() > 1 {
        return program.to_owned();
    }

    let directories = std::env::var_os("PATH").unwrap_or_default();
    let mut candidates = std::env::split_paths(&directories).map(|directory| directory.join(program));
    candidates.find(|candidate| candidate.is_file()).unwrap_or_else(|| program.to_owned())
}
