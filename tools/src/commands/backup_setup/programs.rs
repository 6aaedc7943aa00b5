//! Runs other programs. `bramblectl` itself runs as a child, because the storage libraries read their login from the
//! environment, and so that it sees exactly the settings of the service.
use std::fs;
use std::io::ErrorKind;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use bramble_setup::internal::backup_url::BackupUrl;
use bramble_setup::systemd::Unit;
use bramble_setup::{layout, portable};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tempfile::TempDir;

use super::saver::{Saver, has_systemd};
use super::settings::{self, ENCRYPT_TO, URL};
use crate::cli::report::Failure;
use crate::machine::backup_settings::ADOPTED;
use crate::machine::settings_file::{Variables, lines_of};
use crate::repository::probe::ProbeResult;

const PROBE: [&str; 4] = ["backup", "probe", "-o", "json"];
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

/// The result of `snapshot save`.
#[derive(Deserialize)]
pub(super) struct FirstBackup {
    cluster: String,
    history: String,
    pub(super) revision: i64,
    pub(super) may_be_stale: bool,
    #[serde(rename = "quoted_restore_url")]
    pub(super) restore_url: String,
    /// The commands that restore etcd.
    pub(super) etcd_restore: Option<String>,
    pub(super) warnings: Vec<String>,
}

/// The result of `backup check`.
#[derive(Deserialize)]
pub(super) struct FirstCheck {
    pub(super) restored: bool,
    pub(super) warnings: Vec<String>,
}

/// Runs a program, which must succeed, and returns its standard output.
pub(super) fn run(command: &mut Command) -> Result<String, Failure> {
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
    Err(reported_error(&printed)
        .unwrap_or_else(|| Failure::new(format!("{program} failed ({}): {}", output.status, printed.trim()))))
}

fn reported_error(printed: &str) -> Option<Failure> {
    printed.split_once("Error: ").map(|(_, error)| Failure::new(error.trim()))
}

pub(super) fn systemctl(words: &[&str]) -> Result<String, Failure> {
    run(Command::new("systemctl").args(words))
}

/// Returns a directory for secrets, which only root can enter and which no reboot keeps.
pub(super) fn private_dir() -> Result<TempDir, Failure> {
    let mut builder = tempfile::Builder::new();
    builder.prefix("bramble-backup-setup-").permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));
    Ok(builder.tempdir_in("/run")?)
}

/// Writes and reads at the destination with the rights of the service.
pub(super) fn probe(saver: &Saver, variables: &Variables) -> Result<ProbeResult, Failure> {
    if has_systemd() {
        return parse(&probe_in_sandbox(&saver.unit, variables)?);
    }

    let mut command = bramblectl(variables);
    command.args(PROBE).current_dir("/");
    if let Some(account) = saver.account() {
        command.uid(account.user).gid(account.group);
    }
    parse(&run(&mut command)?)
}

/// `systemd-run --pipe` would need D-Bus, which small systems lack. So the output goes through files.
fn probe_in_sandbox(unit: &Unit, variables: &Variables) -> Result<String, Failure> {
    let dir = private_dir()?;
    let [settings, output, errors] = ["settings", "output", "errors"].map(|name| dir.path().join(name));
    fs::write(&settings, lines_of("For the probe.", variables))?;

    let mut command = Command::new("systemd-run");
    command.args(["--quiet", "--collect", "--service-type=oneshot"]);
    command.arg(format!("--property=EnvironmentFile={}", settings.display()));
    command.arg(format!("--property=StandardOutput=file:{}", output.display()));
    command.arg(format!("--property=StandardError=file:{}", errors.display()));
    for key in SANDBOX {
        let quoted = |word: String| if word.contains(' ') { format!("{word:?}") } else { word };
        let words: Vec<_> = unit.list(key).into_iter().map(quoted).collect();
        let is_list = key.ends_with("Paths") || key.starts_with("IP") || key.ends_with("Groups");
        let value = if is_list { Some(words.join(" ")) } else { unit.directive(key).map(str::to_owned) };
        command
            .args(value.filter(|value| !value.is_empty()).map(|value| format!("--property={key}={value}")));
    }

    match run(command.arg(std::env::current_exe()?).args(PROBE)) {
        Ok(_) => Ok(fs::read_to_string(output)?),
        Err(failure) => {
            Err(reported_error(&fs::read_to_string(errors).unwrap_or_default()).unwrap_or(failure))
        }
    }
}

/// Saves a backup with all that a scheduled one has. Removes none.
pub(super) fn save(saver: &Saver, variables: &Variables) -> Result<FirstBackup, Failure> {
    let mut command = as_operator(saver, variables)?;
    command.args(["snapshot", "save", &variables[URL], "--encrypt-to", &variables[ENCRYPT_TO]]);

    if let Some(service) = saver.service {
        let dir = service.data_dir();
        command.arg(format!("--of={:x}-0", saver.cluster.cluster));
        command.arg("--credentials-of").arg(dir).arg("--k3s-token").arg(dir.join(layout::K3S_TOKEN));
        for (name, value) in variables.iter().filter(|(name, _)| portable::flag_of(name).is_some()) {
            command.arg(format!("--setting={name}={value}"));
        }
    }
    result_of(&mut command, "the first backup failed")
}

/// Restores that backup into a scratch directory.
pub(super) fn check(
    saver: &Saver,
    variables: &Variables,
    saved: &FirstBackup,
    identity: Option<&Path>,
) -> Result<FirstCheck, Failure> {
    let mut command = as_operator(saver, variables)?;
    let url = BackupUrl(&variables[URL]).at(&saved.cluster, Some(&saved.history));
    command.args(["backup", "check", "--key-optional", &url]);
    if let Some(identity) = identity {
        command.arg("--identity").arg(identity);
    }
    result_of(&mut command, "the first backup failed its check")
}

/// Root may be the only one who can connect. It writes to the destination as that one's owner, and with the service's SSH key.
fn as_operator(saver: &Saver, variables: &Variables) -> Result<Command, Failure> {
    let mut command = bramblectl(variables);
    command.envs(settings::of_connection(&saver.connection)?).args(["-o", "json"]).stderr(Stdio::inherit());
    if let Some(service) = saver.service {
        command.env(ADOPTED, service.data_dir());
    }

    // /tmp may be in memory.
    let on_disk = Path::new("/var/tmp").is_dir().then(|| "/var/tmp".into());
    command.envs(std::env::var_os("TMPDIR").or(on_disk).map(|dir| ("TMPDIR", dir)));
    Ok(command)
}

fn bramblectl(variables: &Variables) -> Command {
    // The service's account may be unable to reach the program by its name.
    let mut command = Command::new("/proc/self/exe");
    command.arg0("bramblectl").env_clear().envs(variables).env(ADOPTED, "off");
    command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command
}

/// The child has printed its own error.
fn result_of<T: DeserializeOwned>(command: &mut Command, failed: &str) -> Result<T, Failure> {
    parse(&run(command).map_err(|_| Failure::new(failed))?)
}

fn parse<T: DeserializeOwned>(output: &str) -> Result<T, Failure> {
    serde_json::from_str(output)
        .map_err(|error| Failure::new(format!("bramblectl printed no result: {error}")))
}
