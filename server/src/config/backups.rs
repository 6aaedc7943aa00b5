//! The flags for scheduled backups.
use std::path::PathBuf;

use bramble_retention::{BackupPeriods, Retention, RetentionError};
use bramble_setup::backups::backup_call::PING;
use bramble_setup::backups::backup_defaults as defaults;
use bramble_setup::backups::backup_url::{BackupUrl, LOGIN_ADVICE};
use bramble_setup::backups::destination::{self, DestinationError};
use bramble_setup::pasted;
use bramble_setup::service::{PASSPHRASE, variable_of};
use bramble_setup::settings::{Variables, secret_files};
use bramble_setup::shared::names;
use bramble_setup::startup::IfBlank;

use super::error::ConfigError;
use super::resolved::Settings;
use super::schedule::{Schedule, ScheduleError};
use super::sources::{Given, Notice, Sources};
use super::values;

/// Adds what an environment says about backups, besides the variables of flags. What is set already stays.
pub(super) fn add_variables(
    sources: &mut Sources,
    environment: &[(String, String)],
) -> Result<(), ConfigError> {
    let mut variables = secret_files::with_files(environment.iter().cloned().collect())
        .map_err(|error| ConfigError::Contradiction(error.to_string()))?;
    for name in names::backup_variables() {
        if let Some(value) = variables.remove(name).filter(|value| !value.trim().is_empty()) {
            let value = value.trim_end_matches(['\r', '\n']).to_owned();
            sources.backup_variables.entry(name.to_owned()).or_insert(value);
        }
    }
    Ok(())
}

/// Where a member's backups are, even if it makes no more.
#[derive(Clone, Debug, Default)]
pub(crate) struct BackupDestinations {
    pub(crate) dir: Option<PathBuf>,
    pub(crate) url: Option<String>,
}

impl BackupDestinations {
    pub(crate) fn is_empty(&self) -> bool {
        self.dir.is_none() && self.url.is_none()
    }

    /// Returns the directory of a `file://` URL.
    pub(crate) fn folder_of_url(&self) -> Option<PathBuf> {
        BackupUrl(self.url.as_ref()?).folder()
    }
}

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
    /// The encryption recipients: age public keys, files that list such keys, or the word `passphrase`. The word `none`
    /// asks for plaintext, which a URL on another machine or with encrypted backups does not get otherwise.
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
        BackupUrl(&self.url).folder()
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        !self.keys().is_empty()
    }

    /// Returns the words of `encrypt_to` that name keys.
    pub(crate) fn keys(&self) -> &[String] {
        if defaults::asks_for_plaintext(&self.encrypt_to) { &[] } else { &self.encrypt_to }
    }
}

/// Resolves and checks the backup schedule, destinations and retention policy.
pub(super) fn read(sources: &Sources, settings: &mut Settings) -> Result<(), ConfigError> {
    let flags = names::FLAGS.into_iter().filter_map(|flag| Some((variable_of(flag), sources.text(flag)?)));
    settings.own.variables.extend(flags.chain(sources.backup_variables.clone()));

    if settings.backup.is_some() || settings.remote_backup.is_some() {
        settings.own.has_backup_fields = true;
        let field = if settings.backup.is_some() { "backup" } else { "remote_backup" };
        sources.refuse_beside(field, |name| name.starts_with("backup-"))?;
        settings.backup_destinations = BackupDestinations {
            dir: settings.backup.as_ref().map(|backup| backup.dir.clone()),
            url: settings.remote_backup.as_ref().map(|remote| remote.url.clone()),
        };
    } else {
        read_flags(sources, settings)?;
    }

    check(settings)?;
    settings.if_blank = if_blank(sources, &settings.backup_destinations)?.unwrap_or(settings.if_blank);
    settings.overrules_refusal |= sources.text("if-blank").is_some_and(|word| word == "once");
    Ok(())
}

/// Replaces the backup settings that flags have given by those of other sources.
pub(super) fn read_again(sources: &Sources, settings: &mut Settings) -> Result<(), ConfigError> {
    settings.backup = None;
    settings.remote_backup = None;
    settings.backup_changes_every = None;
    settings.backup_check_every = std::time::Duration::ZERO;

    read_flags(sources, settings)?;
    check(settings)
}

/// Checks the schedule and the retention, which [`read_flags`] may not need.
pub(super) fn check_rules(sources: &Sources) -> Result<(), ConfigError> {
    retention(sources)?;
    match sources.get("backup-schedule") {
        Some(given) if defaults::schedule(Some(&given.text), false).is_some() => {
            parse_schedule(given).map(drop)
        }
        _ => Ok(()),
    }
}

fn parse_schedule(given: &Given) -> Result<Schedule, ConfigError> {
    given.text.parse().map_err(|error: ScheduleError| values::bad(given, error.to_string()))
}

fn check(settings: &Settings) -> Result<(), ConfigError> {
    if let Some(BackupSettings { dir, keep, .. }) = &settings.backup {
        if dir.as_os_str().is_empty() {
            return Err(ConfigError::of_field("backup-dir", dir, "a directory"));
        }
        if *keep == 0 && settings.backup_periods == BackupPeriods::default() {
            return Err(ConfigError::of_field("backup-keep", keep, "1 or more"));
        }
    }

    if let Some(url) = &settings.backup_destinations.url {
        refuse_secrets(url, settings.remote_backup.as_ref().map_or(&[], RemoteBackupSettings::keys))?;
        destination::check(url).map_err(|error| wrong_destination("backup-to", &error))?;
    }
    if let Some(dir) = &settings.backup_destinations.dir {
        destination::check_path(dir).map_err(|error| wrong_destination("backup-dir", &error))?;
    }
    Ok(())
}

fn wrong_destination(flag: &str, error: &DestinationError) -> ConfigError {
    ConfigError::Contradiction(format!(
        "--{flag}: {error} (--backup-to takes one URL, and --backup-dir one local directory)"
    ))
}

fn read_flags(sources: &Sources, settings: &mut Settings) -> Result<(), ConfigError> {
    let dir = sources.text("backup-dir").map(PathBuf::from);
    let url = sources.text("backup-to");
    settings.backup_destinations = BackupDestinations { dir: dir.clone(), url: url.clone() };

    let given_keep = retention(sources)?;
    if let Some(keep) = &given_keep {
        settings.backup_periods = keep.periods.clone();
    }
    let Some(schedule) = schedule(sources, &settings.backup_destinations)? else { return Ok(()) };
    settings.keeps_earlier_backups = sources.text("backup-schedule").is_none();
    if let Some(keep) = &given_keep {
        settings.notices.extend(wasteful_rules(&schedule, keep).map(Notice::Warn));
    }

    let keep_or = |default: &str| given_keep.clone().unwrap_or_else(|| default.parse().expect("valid rules"));
    if let Some(dir) = dir {
        let keep = keep_or(defaults::KEEP_IN_DIRECTORY).newest;
        settings.backup = Some(BackupSettings { schedule: schedule.clone(), dir, keep });
    }

    let Some(url) = url else {
        sources.set_duration("backup-check-every", &mut settings.backup_check_every);
        return check_flags_of_url(sources, &mut settings.notices);
    };
    settings.remote_backup = Some(RemoteBackupSettings {
        schedule,
        url,
        encrypt_to: defaults::encrypt_to(
            encrypt_to(sources),
            sources.backup_variables.contains_key(PASSPHRASE),
        ),
        keep: keep_or(defaults::KEEP_AT_URL),
        bytes_per_s: sources.text("backup-rate").and_then(|text| values::bytes(&text)),
    });

    let interval = |flag: &str, default: &str| {
        values::duration(sources.text(flag).as_deref().unwrap_or(default)).filter(|every| !every.is_zero())
    };
    settings.backup_changes_every = interval("backup-changes-every", defaults::CHANGES_EVERY);
    settings.backup_check_every = interval("backup-check-every", defaults::CHECK_EVERY).unwrap_or_default();
    Ok(())
}

/// Returns `None` if the member makes no backups.
fn schedule(sources: &Sources, destinations: &BackupDestinations) -> Result<Option<Schedule>, ConfigError> {
    let given = sources.get("backup-schedule").filter(|given| !given.text.is_empty());
    let is_paused = sources.backup_variables.contains_key(defaults::PAUSED_SCHEDULE);
    let Some(text) = defaults::schedule(given.map(|given| given.text.as_str()), is_paused) else {
        return Ok(None);
    };
    let Some(given) = given else {
        return Ok((!destinations.is_empty()).then(|| text.parse().expect("a valid schedule")));
    };

    let schedule = parse_schedule(given)?;
    if destinations.is_empty() && sources.has_cluster_settings {
        return Ok(None);
    }
    if destinations.is_empty() {
        let why = "--backup-schedule needs --backup-dir (a directory, preferably not on the same device as the data) or \
             --backup-to (a URL)";
        return Err(ConfigError::Contradiction(why.to_owned()));
    }
    Ok(Some(schedule))
}

fn encrypt_to(sources: &Sources) -> Vec<String> {
    let words = sources.text("backup-encrypt-to").unwrap_or_default();
    words.split(',').map(pasted::trim).filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

/// Checks the flags that need `--backup-to`, for a member that has only `--backup-dir`.
fn check_flags_of_url(sources: &Sources, notices: &mut Vec<Notice>) -> Result<(), ConfigError> {
    let changes_every = sources.text("backup-changes-every").and_then(|text| values::duration(&text));
    if changes_every.is_some_and(|every| !every.is_zero()) {
        notices.push(Notice::Warn("--backup-changes-every has no effect without --backup-to".to_owned()));
    }

    let words = encrypt_to(sources);
    if words.is_empty() || defaults::asks_for_plaintext(&words) || sources.has_cluster_settings {
        return Ok(());
    }
    let why = "--backup-encrypt-to needs --backup-to: backups in --backup-dir are not encrypted";
    Err(ConfigError::Contradiction(why.to_owned()))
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
            "--backup-keep keeps only {kept} of a day's {made} backups, so the backup from just before a \
             mistake may be gone at the next run: add last={made} to keep the last day"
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
fn retention(sources: &Sources) -> Result<Option<Retention>, ConfigError> {
    let Some(given) = sources.get("backup-keep") else { return Ok(None) };
    given.text.parse().map(Some).map_err(|error: RetentionError| values::bad(given, error.to_string()))
}

/// Warns of a monitor's URL without a scheme. The URL is a secret, so the text leaves it out.
pub(super) fn unusable_ping(variables: &Variables) -> Option<Notice> {
    let url = pasted::trim(variables.get(PING)?).to_ascii_lowercase();
    let has_scheme = url.starts_with("http://") || url.starts_with("https://");
    let warning = format!(
        "every ping will fail: {PING} must begin with https:// or http://, without quotes, or be unset"
    );
    (!has_scheme).then_some(Notice::Warn(warning))
}

/// Parses `--if-blank`.
fn if_blank(sources: &Sources, destinations: &BackupDestinations) -> Result<Option<IfBlank>, ConfigError> {
    let Some(word) = sources.text("if-blank") else { return Ok(None) };
    match word.as_str() {
        "warn" => Ok(Some(IfBlank::Warn)),
        "new" => Ok(Some(IfBlank::New)),
        "once" => Ok(Some(IfBlank::Refuse)),
        _ if destinations.is_empty() && !sources.has_cluster_settings => Err(ConfigError::Contradiction(
            format!("--if-blank={word} has nowhere to look for backups: set --backup-dir or --backup-to"),
        )),
        "refuse" => Ok(Some(IfBlank::Refuse)),
        _ => Ok(Some(IfBlank::Restore)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ServerCommand;

    /// `words` are flags, and variables in the form `NAME=VALUE`.
    fn resolve(words: &str) -> Settings {
        let (flags, variables): (Vec<&str>, Vec<&str>) =
            words.split(' ').partition(|word| word.starts_with('-'));
        let argv: Vec<String> = ["bramble"].into_iter().chain(flags).map(str::to_owned).collect();
        let variables = variables.into_iter().chain(["BRAMBLE_SERVICE=off"]);
        let variables = variables
            .filter_map(|word| word.split_once('='))
            .map(|(name, value)| (name.into(), value.into()));
        ServerCommand::parse(&argv, variables).and_then(|command| command.settings()).expect(words)
    }

    #[test]
    fn a_destination_is_enough() {
        let both = resolve("--backup-to=s3://b --backup-dir=/b");
        let remote = both.remote_backup.as_ref().expect("scheduled");
        assert_eq!(remote.schedule.text(), "@hourly");
        assert_eq!(remote.keep.to_string(), "last=24,daily=7,weekly=4,monthly=6");
        assert_eq!(both.backup_changes_every.map(|every| every.as_secs()), Some(60));
        assert_eq!(both.backup_check_every.as_secs(), 7 * 86_400);

        // Whole images would fill a stick under the rules for a URL.
        for settings in [both, resolve("--backup-dir=/b")] {
            let local = settings.backup.as_ref().expect("scheduled");
            assert_eq!((local.schedule.text(), local.keep), ("@hourly", 5));
            assert_eq!(settings.backup_periods, BackupPeriods::default());
            assert_eq!(settings.if_blank, IfBlank::Refuse);
        }

        let chosen =
            resolve("--backup-to=s3://b --backup-keep=3 --backup-changes-every=0 --backup-check-every=0");
        assert_eq!(chosen.remote_backup.as_ref().expect("scheduled").keep.to_string(), "3");
        assert!(chosen.backup_changes_every.is_none() && chosen.backup_check_every.is_zero());
    }

    #[test]
    fn backups_that_were_turned_off_stay_off() {
        for (words, is_on) in [
            ("--backup-schedule=off", false),
            ("ETCD_BACKUP_SCHEDULE=off --if-blank=restore", false),
            ("PAUSED_ETCD_BACKUP_SCHEDULE=@hourly", false),
            ("PAUSED_ETCD_BACKUP_SCHEDULE=@hourly ETCD_BACKUP_SCHEDULE=@daily", true),
            ("ETCD_BACKUP_SCHEDULE=", true),
        ] {
            let settings = resolve(&format!("--backup-to=s3://b --backup-dir=/b {words}"));
            assert_eq!(
                (settings.backup.is_some(), settings.remote_backup.is_some()),
                (is_on, is_on),
                "{words}"
            );
            assert!(!settings.backup_destinations.is_empty(), "a blank card still looks for backups");
        }
    }

    #[test]
    fn a_passphrase_means_encryption() {
        for (words, keys) in [
            ("BRAMBLE_BACKUP_PASSPHRASE=plum", &["passphrase"][..]),
            ("BRAMBLE_BACKUP_PASSPHRASE=plum --backup-encrypt-to=age1x", &["age1x"]),
            ("BRAMBLE_BACKUP_PASSPHRASE=plum --backup-encrypt-to=none", &[]),
            ("BRAMBLE_BACKUP_PASSPHRASE=", &[]),
        ] {
            let settings = resolve(&format!("--backup-to=s3://b {words}"));
            assert_eq!(settings.remote_backup.as_ref().expect("scheduled").keys(), keys, "{words}");
        }
    }

    #[test]
    fn a_ping_without_a_scheme_gets_a_warning() {
        for (url, warns) in
            [("monitor.example/a", true), (" HTTPS://monitor.example/a\r", false), ("", false)]
        {
            let variables = [(PING.to_owned(), url.to_owned())];
            let command =
                ServerCommand::parse(&["bramble".to_owned()], variables.into_iter()).expect("valid");
            let notices = command.settings().expect("valid").notices;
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
