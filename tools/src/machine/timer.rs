//! The timer that saves etcd: its settings, its connection, and how its last run has ended.
use std::io::Write;
use std::path::PathBuf;
use std::time::UNIX_EPOCH;

use bramble_health::text::{duration, without_piece_names};
use bramble_health::{Finding, Severity};
use bramble_setup::backups::backup_url::BackupUrl;
use bramble_setup::systemd::{Unit, UnitError};
use serde::{Deserialize, Serialize};

use super::local_member;
use super::member_settings::URL;
use super::settings_file::Variables;
use super::systemd::systemctl;
use crate::cli::report::Failure;
use crate::client::{Connection, Secret};
use crate::context::Context;
use crate::files::atomic_file::AtomicFile;
use crate::files::unit::TIMER;

/// The name of the timer's service.
pub(crate) const NAME: &str = "bramble-etcd-backup";
pub(crate) const SETTINGS_FILE: &str = "/etc/default/bramble-etcd-backup";
const LAST_RUN: &str = "/var/lib/bramble-etcd-backup/last-run.json";
/// The service creates this file before each run. While it exists, `bramble-etcd-backup-retry.timer` repeats the run.
const UNFINISHED: &str = "/var/lib/bramble-etcd-backup/unfinished";
/// A run fails unless this variable names a mount point.
pub(crate) const MOUNT: &str = "BRAMBLE_BACKUP_MOUNT";

/// What the timer remembers since `backup setup`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LastRun {
    /// The URL that the owner was told to keep, quoted for a shell.
    pub(crate) kept_url: Option<String>,
    /// When a backup was last known to be current, in seconds since 1970.
    pub(crate) saved_at_s: Option<u64>,
    pub(crate) error: Option<String>,
    pub(crate) warnings: Vec<String>,
}

impl LastRun {
    pub(crate) fn read() -> Option<LastRun> {
        serde_json::from_slice(&std::fs::read(LAST_RUN).ok()?).ok()
    }

    pub(crate) fn write(&self) -> Result<(), Failure> {
        let mut file = AtomicFile::create(LAST_RUN.as_ref())?;
        file.write_all(&serde_json::to_vec(self)?)?;
        Ok(file.finish()?)
    }

    fn forget() {
        // The file does not exist before the first run.
        let _ = std::fs::remove_file(LAST_RUN);
    }
}

/// Records that a run has succeeded and that the monitor was told, so that no further run is due before the next
/// scheduled time.
pub(crate) fn finish_run() {
    // The file does not exist if systemd has not started this run.
    let _ = std::fs::remove_file(UNFINISHED);
}

/// Returns the timer's service, if it has a destination.
pub(crate) fn configured(context: Context) -> Result<Option<Unit>, UnitError> {
    if context.installation().is_ignored() {
        return Ok(None);
    }
    Ok(Unit::read(NAME)?.filter(|unit| unit.variable(URL).is_some()))
}

pub(crate) fn is_enabled() -> bool {
    super::systemd::is_enabled(TIMER)
}

/// Only the unit itself shows that it reaches etcd from its sandbox.
pub(crate) fn run_and_enable() -> Result<(), Failure> {
    LastRun::forget();
    // systemd refuses a unit that was started too often within seconds.
    let _ = systemctl(&["reset-failed", NAME]);

    systemctl(&["start", &format!("{NAME}.service")]).map_err(|_| Failure::new(describe_failure()))?;
    systemctl(&["enable", "--now", TIMER]).map(drop)
}

pub(crate) fn disable() -> Result<(), Failure> {
    systemctl(&["disable", "--now", TIMER])?;
    systemctl(&["stop", NAME])?;

    // This fails if the last run has succeeded.
    let _ = systemctl(&["reset-failed", NAME]);
    LastRun::forget();
    Ok(())
}

/// A run that was killed has recorded nothing.
fn describe_failure() -> String {
    match LastRun::read().and_then(|run| run.error) {
        Some(error) => format!("{NAME}.service failed: {}", without_piece_names(&error)),
        None => format!("{NAME}.service failed: see `sudo journalctl -u {NAME}`"),
    }
}

/// Describes the timer's backups; `None` if they were never set up, or were turned off.
pub(crate) fn finding(context: Context) -> Option<Finding> {
    let unit = configured(context).transpose()?;
    let last = LastRun::read();
    let finding = |severity, text: String, advice: &str| {
        let advice = advice.to_owned();
        Some(Finding {
            check: "backups",
            severity,
            member: None,
            is_local: false,
            text,
            advice,
            since_s: None,
        })
    };

    let has_failed = systemctl(&["is-failed", NAME]).is_ok_and(|state| state.trim() == "failed");
    if has_failed || last.as_ref().is_some_and(|run| run.error.is_some()) {
        let mut advice = format!("Fix the cause, then run `sudo systemctl start {NAME}`.");
        if context.installation().data_dir().is_some_and(local_member::is_running) {
            advice +=
                " If the service bramble has replaced that etcd, run `sudo bramblectl backup setup` instead.";
        }
        return finding(Severity::Fault, format!("The last backup by {}", describe_failure()), &advice);
    }

    if systemctl(&["is-active", TIMER]).is_err() {
        if last.is_none() && !is_enabled() {
            return None;
        }
        let advice = format!(
            "Run `sudo systemctl enable --now {TIMER}`. If you want no backups, run `sudo bramblectl backup off`."
        );
        return finding(Severity::Fault, format!("No backups are made, because {TIMER} is stopped"), &advice);
    }

    let url = match unit {
        Ok(unit) => BackupUrl(unit.variable(URL)?).shown_with_options(),
        Err(error) if error.needs_sudo() => {
            return finding(
                Severity::Ok,
                format!("{TIMER} makes the backups"),
                "Use sudo to see the newest.",
            );
        }
        Err(error) => return finding(Severity::Fault, error.to_string(), "Correct that file."),
    };
    match last.unwrap_or_default() {
        LastRun { warnings, .. } if !warnings.is_empty() => {
            let advice = "See \"Back up etcd\" in the manual's page etcd-backups.md.";
            finding(Severity::Warning, format!("Backups in {url}: {}", warnings.join("; ")), advice)
        }
        LastRun { saved_at_s: Some(at_s), .. } => {
            let age = duration(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().saturating_sub(at_s));
            finding(Severity::Ok, format!("the newest in {url} is {age} old, from {TIMER}"), "")
        }
        _ => finding(
            Severity::Ok,
            format!("{TIMER} saves to {url}"),
            "`sudo bramblectl snapshot list` shows the newest.",
        ),
    }
}

/// Applies the connection settings of the timer's service.
pub(crate) fn use_connection(unit: &Unit, connection: &mut Connection) {
    let value = |name: &str| unit.variable(&format!("ETCDCTL_{name}"));
    if let Some(endpoints) = value("ENDPOINTS") {
        connection.endpoints = endpoints.split(',').map(str::to_owned).collect();
    }
    connection.cacert = value("CACERT").map(PathBuf::from);
    connection.cert = value("CERT").map(PathBuf::from);
    connection.key = value("KEY").map(PathBuf::from);
    connection.insecure_transport = value("INSECURE_TRANSPORT") != Some("false");
    connection.insecure_skip_tls_verify = value("INSECURE_SKIP_TLS_VERIFY") == Some("true");

    if connection.user.is_none() {
        connection.user = value("USER").map(|user| Secret(user.to_owned()));
        connection.password = value("PASSWORD").map(|password| Secret(password.to_owned()));
    }

    let timeout =
        |name| value(name).and_then(|text| crate::cli::duration::parse(text).ok()).unwrap_or_default();
    connection.dial_timeout = connection.dial_timeout.max(timeout("DIAL_TIMEOUT"));
    connection.command_timeout = connection.command_timeout.max(timeout("COMMAND_TIMEOUT"));
}

/// Returns the variables with which another `bramblectl` connects in the same way.
pub(crate) fn variables_of(connection: &Connection) -> Result<Variables, Failure> {
    let mut pairs = vec![("ENDPOINTS", connection.endpoints.join(","))];
    for (name, file) in [("CACERT", &connection.cacert), ("CERT", &connection.cert), ("KEY", &connection.key)]
    {
        if let Some(file) = file {
            pairs.push((name, std::path::absolute(file)?.display().to_string()));
        }
    }
    for (name, secret) in [("USER", &connection.user), ("PASSWORD", &connection.password)] {
        pairs.extend(secret.iter().map(|secret| (name, secret.0.clone())));
    }

    let default = Connection::default();
    if !connection.insecure_transport {
        pairs.push(("INSECURE_TRANSPORT", "false".to_owned()));
    }
    if connection.insecure_skip_tls_verify {
        pairs.push(("INSECURE_SKIP_TLS_VERIFY", "true".to_owned()));
    }
    if connection.dial_timeout != default.dial_timeout {
        pairs.push(("DIAL_TIMEOUT", format!("{}ms", connection.dial_timeout.as_millis())));
    }
    if connection.command_timeout != default.command_timeout {
        pairs.push(("COMMAND_TIMEOUT", format!("{}ms", connection.command_timeout.as_millis())));
    }
    Ok(pairs.into_iter().map(|(name, value)| (format!("ETCDCTL_{name}"), value)).collect())
}
