//! Runs systemd's programs, and others.
use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::process::{Command, Stdio};

use bramble_setup::backups::backup_call::{WorkerReply, WorkerRequest};
use bramble_setup::shared::names;
use bramble_setup::systemd::Unit;
use serde::de::DeserializeOwned;
use tempfile::TempDir;

use super::settings_file::lines_of;
use crate::cli::report::Failure;

/// The directives that decide which files and servers a unit reaches.
const SANDBOX: [&str; 16] = [
    "User",
    "Group",
    "SupplementaryGroups",
    "UMask",
    "StateDirectory",
    "StateDirectoryMode",
    "ProtectSystem",
    "ProtectHome",
    "PrivateTmp",
    "ReadWritePaths",
    "ReadOnlyPaths",
    "InaccessiblePaths",
    "BindPaths",
    "BindReadOnlyPaths",
    "IPAddressAllow",
    "IPAddressDeny",
];

pub(crate) fn has_systemd() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// Runs a program, which must succeed, and returns its standard output.
pub(crate) fn run(command: &mut Command) -> Result<String, Failure> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command.stdin(Stdio::null()).output().map_err(|error| match error.kind() {
        ErrorKind::NotFound if program.starts_with("ssh") => Failure::new(format!(
            "sftp:// needs the program {program}; run `sudo apt install openssh-client`"
        )),
        _ => Failure::new(format!("cannot run {program}: {error}")),
    })?;

    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let printed = String::from_utf8_lossy(&output.stderr);
    Err(Failure::new(format!("{program} failed ({}): {}", output.status, printed.trim())))
}

pub(crate) fn systemctl(words: &[&str]) -> Result<String, Failure> {
    run(Command::new("systemctl").args(words))
}

/// A unit that is starting, or that waits to be restarted, counts as started.
pub(crate) fn is_started(unit: &str) -> bool {
    let state = Command::new("systemctl").args(["is-active", unit]).output();
    state.is_ok_and(|state| state.status.success() || state.stdout.starts_with(b"activating"))
}

pub(crate) fn is_enabled(unit: &str) -> bool {
    systemctl(&["is-enabled", unit]).is_ok()
}

/// How a unit's process has failed.
pub(crate) enum UnitFailure {
    /// It has exited, and told systemd why.
    Message(String),
    /// systemd's word for it, such as `oom-kill`.
    Result(String),
}

/// Returns how a unit's last run has failed; `None` if it was stopped, or systemd cannot be asked.
pub(crate) fn last_failure(unit: &str) -> Option<UnitFailure> {
    let shown = systemctl(&["show", "--property=Result,StatusText", unit]).ok()?;
    let property = |name: &str| shown.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));

    match (property("Result")?, property("StatusText").unwrap_or_default()) {
        ("success", _) => None,
        ("exit-code", message) if !message.is_empty() => {
            Some(UnitFailure::Message(bramble_health::text::escape_controls(message)))
        }
        (result, _) => Some(UnitFailure::Result(result.to_owned())),
    }
}

/// Returns a directory for secrets, which only root can enter and which no reboot keeps.
pub(crate) fn private_dir() -> Result<TempDir, Failure> {
    let mut builder = tempfile::Builder::new();
    builder.prefix("bramble-backup-setup-").permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));
    Ok(builder.tempdir_in("/run")?)
}

/// Runs a job with the rights of a unit.
///
/// `systemd-run --pipe` would need D-Bus, which small systems lack. So the output goes through files.
pub(crate) fn run_in_sandbox<T: DeserializeOwned>(
    unit: &Unit,
    request: &WorkerRequest,
) -> Result<T, Failure> {
    let dir = private_dir()?;
    let [settings, input, output] = ["settings", "input", "output"].map(|name| dir.path().join(name));
    let mut paths = request.variables.clone();
    paths.retain(|name, _| names::LIBRARY_PATHS.contains(&name.as_str()));
    fs::write(&settings, lines_of("For the probe.", &paths))?;
    fs::write(&input, request.line())?;

    let mut command = Command::new("systemd-run");
    command.args(["--quiet", "--collect", "--service-type=oneshot"]);
    command.arg(format!("--property=EnvironmentFile={}", settings.display()));
    command.arg(format!("--property=StandardOutput=file:{}", output.display()));
    command.arg(format!("--property=StandardInput=file:{}", input.display()));
    for key in SANDBOX {
        let quoted = |word: String| if word.contains(' ') { format!("{word:?}") } else { word };
        let words: Vec<_> = unit.list(key).into_iter().map(quoted).collect();
        let is_list = key.ends_with("Paths") || key.starts_with("IP") || key.ends_with("Groups");
        let value = if is_list { Some(words.join(" ")) } else { unit.directive(key).map(str::to_owned) };
        command
            .args(value.filter(|value| !value.is_empty()).map(|value| format!("--property={key}={value}")));
    }

    run(command.arg(std::env::current_exe()?).args(["backup", "worker"]))?;
    serde_json::from_str::<WorkerReply<T>>(&fs::read_to_string(output)?)?.map_err(Failure::of_worker)
}
