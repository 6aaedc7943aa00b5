//! The flags for scheduled backups.
use std::path::PathBuf;

use bramble_retention::{BackupPeriods, Retention, RetentionError};
use bramble_setup::internal::backup_call::PING;
use bramble_setup::internal::backup_url::{BackupUrl, LOGIN_ADVICE};
use bramble_setup::pasted;
use bramble_setup::startup::IfBlank;

use super::error::ConfigError;
use super::schedule::{Schedule, ScheduleError};
use super::settings::Config;
use super::sources::{Notice, Sources, variable};
use super::values;

/// How many backups are kept by default.
const BACKUPS_KEPT: usize = 5;

/// The settings for scheduled backups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSettings {
    /// The backup schedule.
    pub schedule: Schedule,
    /// The directory for backups; its parent must exist.
    pub dir: PathBuf,
    /// How many of the newest backups to keep, at least 1.
    pub keep: usize,
}

/// The settings for scheduled backups to a URL. These backups require the `bramblectl` program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteBackupSettings {
    /// The backup schedule.
    pub schedule: Schedule,
    /// The destination URL, in the format that `bramblectl snapshot save` accepts.
    pub url: String,
    /// The encryption recipients: age public keys, files that list such keys, or the word `passphrase`. If empty, the
    /// backups are not encrypted.
    pub encrypt_to: Vec<String>,
    /// Which backups to keep.
    pub keep: Retention,
    /// The upload rate limit in bytes per second; `None` = no limit.
    pub bytes_per_s: Option<u64>,
}

impl RemoteBackupSettings {
    /// Returns the URL without its options, for display.
    pub(crate) fn place(&self) -> &str {
        BackupUrl(&self.url).place()
    }

    /// Returns the directory if the URL refers to a local path.
    pub(crate) fn folder(&self) -> Option<PathBuf> {
        let (scheme, path) = self.place().trim().split_once("://")?;
        let path = path.strip_prefix("localhost").unwrap_or(path);
        let is_local = scheme.eq_ignore_ascii_case("file") && path.starts_with('/');
        is_local.then(|| percent_encoding::percent_decode_str(path).decode_utf8_lossy().into_owned().into())
    }
}

/// Resolves and checks the backup schedule, destinations and retention policy.
pub(super) fn read(
    sources: &Sources,
    config: &mut Config,
    notices: &mut Vec<Notice>,
) -> Result<(), ConfigError> {
    read_flags(sources, config, notices)?;

    if let Some(BackupSettings { dir, keep, .. }) = &config.backup {
        if dir.as_os_str().is_empty() {
            return Err(ConfigError::of_field("backup-dir", dir, "a directory"));
        }
        if *keep == 0 && config.backup_periods == BackupPeriods::default() {
            return Err(ConfigError::of_field("backup-keep", keep, "1 or more"));
        }
    }

    if let Some(RemoteBackupSettings { url, encrypt_to, .. }) = &config.remote_backup {
        refuse_secrets(url, encrypt_to)?;
        if !url.contains("://") {
            return Err(ConfigError::Contradiction(format!(
                "--backup-to is not a URL: {url}; use a URL such as s3://BUCKET/PATH, or --backup-dir for a directory"
            )));
        }
    }
    Ok(())
}

fn read_flags(sources: &Sources, config: &mut Config, notices: &mut Vec<Notice>) -> Result<(), ConfigError> {
    if config.backup.is_some() || config.remote_backup.is_some() {
        let field = if config.backup.is_some() { "backup" } else { "remote_backup" };
        return sources.refuse_beside(field, |name| name.starts_with("backup-"));
    }

    let keep = kept(sources, &config.backup_periods)?;
    config.backup_periods = keep.periods.clone();
    let dir = sources.text("backup-dir").map(PathBuf::from);
    let url = sources.text("backup-to");
    let Some(given) = sources.get("backup-schedule").filter(|given| !given.text.is_empty()) else {
        for flag in ["backup-dir", "backup-to", "backup-check-every"]
            .iter()
            .filter(|flag| sources.text(flag).is_some())
        {
            notices.push(Notice::Warn(format!("--{flag} has no effect without --backup-schedule")));
        }
        return Ok(());
    };

    let schedule: Schedule =
        given.text.parse().map_err(|error: ScheduleError| values::bad(given, error.to_string()))?;
    if dir.is_none() && url.is_none() {
        let why = "--backup-schedule needs --backup-dir (a directory, preferably not on the same device as the data) or \
             --backup-to (a URL)";
        return Err(ConfigError::Contradiction(why.to_owned()));
    }
    notices.extend(wasteful_rules(&schedule, &keep).map(Notice::Warn));

    let encrypt_to = sources.text("backup-encrypt-to").unwrap_or_default();
    let encrypt_to: Vec<String> =
        encrypt_to.split(',').map(pasted::trim).filter(|key| !key.is_empty()).map(str::to_owned).collect();

    sources.set_duration("backup-check-every", &mut config.backup_check_every);
    match url {
        Some(url) => {
            let schedule = schedule.clone();
            let keep = keep.clone();
            let bytes_per_s = sources.text("backup-rate").and_then(|text| values::bytes(&text));
            config.remote_backup =
                Some(RemoteBackupSettings { schedule, url, encrypt_to, keep, bytes_per_s });
        }
        None if !encrypt_to.is_empty() => {
            let why = "--backup-encrypt-to needs --backup-to: backups in --backup-dir are not encrypted";
            return Err(ConfigError::Contradiction(why.to_owned()));
        }
        None => {}
    }
    config.backup = dir.map(|dir| BackupSettings { schedule, dir, keep: keep.newest });
    Ok(())
}

pub(super) fn read_changes_every(sources: &Sources, settings: &mut super::resolved::Settings) {
    let Some(given) = sources.get("backup-changes-every") else { return };
    settings.backup_changes_every = values::duration(&given.text).filter(|every| !every.is_zero());

    if settings.backup_changes_every.is_some() && settings.remote_backup.is_none() {
        let text = "--backup-changes-every has no effect without --backup-schedule and --backup-to";
        settings.notices.push(Notice::Warn(text.to_owned()));
    }
}

/// Warns if rules by period discard most backups on the day that they are made. The backup from just before a mistake
/// would then be gone at the next run.
fn wasteful_rules(schedule: &Schedule, keep: &Retention) -> Option<String> {
    let first_s = schedule.next_after(bramble_machine::clock::SET_FROM_S - 1)?;
    let runs = std::iter::successors(Some(first_s), |at_s| schedule.next_after(*at_s));
    let mut day: Vec<u64> = runs.take_while(|at_s| *at_s < first_s + 86_400).collect();
    day.reverse();

    let made = day.len();
    let kept = keep.kept(&day).len();
    (keep.periods != BackupPeriods::default() && kept * 2 <= made).then(|| {
        format!(
            "--backup-keep keeps only {kept} of a day's {made} backups: add last={made} to keep the last day"
        )
    })
}

/// Rejects secrets in these flags, because the log, the status and the process list would expose them. The error does
/// not echo the secret.
fn refuse_secrets(url: &str, encrypt_to: &[String]) -> Result<(), ConfigError> {
    let why = if BackupUrl(url).has_password() {
        &format!("--backup-to has a password in its URL: {LOGIN_ADVICE}")
    } else if encrypt_to.iter().any(|key| key.to_ascii_uppercase().contains("AGE-SECRET-KEY")) {
        "--backup-encrypt-to is a private key: specify the public key (age1…), which `age-keygen -y FILE` prints"
    } else {
        return Ok(());
    };
    Err(ConfigError::Contradiction(why.to_owned()))
}

/// Parses the backup retention policy.
fn kept(sources: &Sources, periods: &BackupPeriods) -> Result<Retention, ConfigError> {
    match sources.get("backup-keep") {
        Some(given) => {
            given.text.parse().map_err(|error: RetentionError| values::bad(given, error.to_string()))
        }
        None => Ok(Retention { newest: BACKUPS_KEPT, periods: periods.clone() }),
    }
}

/// Warns of a monitor's URL without a scheme. The URL is a secret, so the text leaves it out.
pub(super) fn unusable_ping(variables: &[(String, String)]) -> Option<Notice> {
    let url = pasted::trim(variable(variables, PING)?).to_ascii_lowercase();
    let has_scheme = url.starts_with("http://") || url.starts_with("https://");
    let warning = format!(
        "every ping will fail: {PING} must begin with https:// or http://, without quotes, or be unset"
    );
    (!has_scheme).then_some(Notice::Warn(warning))
}

/// Parses `--if-blank`.
pub(super) fn if_blank(sources: &Sources, config: &Config) -> Result<Option<IfBlank>, ConfigError> {
    let Some(word) = sources.text("if-blank") else { return Ok(None) };
    match word.as_str() {
        "warn" => Ok(Some(IfBlank::Warn)),
        "new" => Ok(Some(IfBlank::New)),
        _ if config.backup.is_none() && config.remote_backup.is_none() => {
            Err(ConfigError::Contradiction(format!(
                "--if-blank={word} has nowhere to look for backups: set --backup-schedule, and --backup-dir or --backup-to"
            )))
        }
        "refuse" => Ok(Some(IfBlank::Refuse)),
        _ => Ok(Some(IfBlank::Restore)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ServerCommand;

    #[test]
    fn a_ping_without_a_scheme_gets_a_warning() {
        for (url, warns) in
            [("monitor.example/a", true), (" HTTPS://monitor.example/a\r", false), ("", false)]
        {
            let variables = [(PING.to_owned(), url.to_owned())];
            let command =
                ServerCommand::parse(&["bramble".to_owned()], variables.into_iter()).expect("valid");
            let notices = command.resolve(&Sources::default()).expect("valid").notices;
            assert_eq!(format!("{notices:?}").contains("every ping will fail"), warns, "{url}");
        }
    }

    #[test]
    fn rules_that_discard_most_of_a_day_get_a_warning() {
        for (schedule, keep, warns) in [
            ("@hourly", "daily=7", true),
            ("@hourly", "hourly=24,daily=7", false),
            ("@daily", "daily=7", false),
            ("@hourly", "5", false),
        ] {
            let warning =
                wasteful_rules(&schedule.parse().expect("a schedule"), &keep.parse().expect("rules"));
            assert_eq!(warning.is_some(), warns, "{schedule} {keep}");
        }
    }
}
