//! The settings that may change while a member runs, because the cluster can set them.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use bramble_retention::Retention;
use bramble_setup::backups::backup_call::PING;
use bramble_setup::backups::backup_defaults;
use bramble_setup::settings::Variables;
use bramble_setup::shared::{
    ResolvedSettings, SettingOrigin, SettingsRecord, StoredSettings, names, resolve,
};
use bramble_setup::{layout, portable};

use super::backups::{self, BackupDestinations, BackupSettings, RemoteBackupSettings};
use super::error::ConfigError;
use super::origin::{Origin, Source};
use super::resolved::Settings;
use super::settings::{AutoCompaction, Config};
use super::sources::Sources;
use super::{check, table, values};

/// What a member's own flags and variables say about backups and the shared settings.
#[derive(Clone, Default)]
pub(crate) struct OwnSettings {
    /// Flags appear under the names of their variables.
    pub(crate) variables: Variables,
    /// Whether a program has described its backups with the fields of its `Config`, which no text can replace.
    pub(super) has_backup_fields: bool,
}

impl fmt::Debug for OwnSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.variables.keys()).finish()
    }
}

/// All that decides how a member saves to a URL.
#[derive(Clone, PartialEq)]
pub(crate) struct UploadSettings {
    pub(crate) remote: RemoteBackupSettings,
    /// `None` for never.
    pub(crate) changes_every: Option<Duration>,
    /// See [`Settings::keeps_earlier_backups`].
    pub(crate) keeps_earlier: bool,
}

/// All that decides how a member writes images to `--backup-dir`.
#[derive(Clone, PartialEq)]
pub(crate) struct FolderSettings {
    pub(crate) backup: BackupSettings,
    pub(crate) retention: Retention,
    /// See [`Settings::keeps_earlier_backups`].
    pub(crate) keeps_earlier: bool,
}

/// A member's settings under one version of the cluster's record.
#[derive(Clone)]
pub(crate) struct LiveSettings {
    pub(crate) resolved: ResolvedSettings,
    /// Negative for no limit.
    pub(crate) quota_bytes: i64,
    pub(crate) auto_compaction: Option<AutoCompaction>,
    pub(crate) destinations: BackupDestinations,
    /// `None` if the member writes no images to a directory.
    pub(crate) folder: Option<FolderSettings>,
    /// `None` if the member saves to no URL.
    pub(crate) uploads: Option<UploadSettings>,
    /// Zero for never.
    pub(crate) check_every: Duration,
    /// Whether the owner has turned the backups off.
    pub(crate) is_off: bool,
    /// What `bramblectl` gets with each job.
    pub(crate) worker_variables: Variables,
}

impl LiveSettings {
    /// Returns whether the settings name a monitor.
    pub(crate) fn has_ping(&self) -> bool {
        self.worker_variables.contains_key(PING)
    }

    /// Returns the retention rule that this board has set for itself.
    pub(crate) fn own_rule(&self) -> Option<&str> {
        self.resolved.from(SettingOrigin::Board, names::KEEP)
    }
}

impl Settings {
    /// Returns the settings that apply together with the cluster's record.
    ///
    /// # Errors
    /// A value of the record is invalid, alone or beside this member's own.
    pub(crate) fn under(&self, record: &SettingsRecord) -> Result<LiveSettings, ConfigError> {
        let resolved = resolve(&self.own.variables, record);
        let mut settings = self.clone();
        if !record.is_empty() {
            apply(&resolved, &mut settings)?;
        }
        Ok(settings.into_live(resolved))
    }

    /// Like [`Settings::under`], but falls back to the member's own settings.
    pub(crate) fn under_or_own(&self, record: &SettingsRecord) -> LiveSettings {
        let own = || self.clone().into_live(resolve(&self.own.variables, &SettingsRecord::default()));
        self.under(record).unwrap_or_else(|_| own())
    }

    /// Returns the settings under the record in the data directory, for a member that has not opened its store. This blocks.
    pub(crate) fn as_recorded(&self) -> LiveSettings {
        self.under_or_own(&recorded_in(&self.data_dir))
    }

    fn into_live(self, resolved: ResolvedSettings) -> LiveSettings {
        let mut worker_variables = resolved.variables();
        let value = |name: &str| worker_variables.get(name).map(String::as_str);
        let is_paused = value(backup_defaults::PAUSED_SCHEDULE).is_some();
        let is_off = backup_defaults::schedule(value(names::SCHEDULE), is_paused).is_none();

        match &self.portable {
            Some(flags) => {
                let unshared = flags.iter().filter(|(name, _)| !names::is_shared(name));
                worker_variables.extend(unshared.map(|(name, text)| (name.clone(), text.clone())));
            }
            // The backups of an embedded member carry no settings, because its program has them.
            None => worker_variables.retain(|name, _| portable::flag_of(name).is_none()),
        }

        let remote = self.remote_backup.clone().filter(|_| !resolved.lacks_secrets);
        LiveSettings {
            resolved,
            quota_bytes: self.quota_bytes,
            auto_compaction: self.auto_compaction,
            folder: self.backup.clone().map(|backup| FolderSettings {
                retention: Retention { newest: backup.keep, periods: self.backup_periods.clone() },
                backup,
                keeps_earlier: self.keeps_earlier_backups,
            }),
            uploads: remote.map(|remote| UploadSettings {
                remote,
                changes_every: self.backup_changes_every,
                keeps_earlier: self.keeps_earlier_backups,
            }),
            check_every: self.backup_check_every,
            is_off,
            worker_variables,
            destinations: self.backup_destinations,
        }
    }
}

/// Returns the record in a data directory. A damaged file counts as empty here, and the member reports it once it runs.
pub(super) fn recorded_in(data_dir: &Path) -> SettingsRecord {
    StoredSettings::read(&data_dir.join(layout::SHARED_SETTINGS)).unwrap_or_default().record_for_board()
}

/// Checks a record as a member without settings of its own would, and returns that member's settings.
///
/// # Errors
/// A value is invalid.
pub(crate) fn validate(record: &SettingsRecord) -> Result<LiveSettings, ConfigError> {
    let variables = record.variables();
    if let Some(name) = variables.keys().find(|name| !names::is_shared(name)) {
        return Err(ConfigError::Contradiction(format!("{name} cannot be set for the whole cluster")));
    }
    backups::check_rules(&sources_of(&variables)?)?;
    Settings::default().under(record)
}

/// Returns a value in the form that the flag takes in every version. The quota may be written as a size, such as `4GiB`.
pub(crate) fn normalized(variable: &str, text: &str) -> String {
    let bytes = if variable == names::QUOTA { values::bytes(text) } else { None };
    match (bytes, table::find_env(variable)) {
        (Some(bytes), _) => bytes.to_string(),
        (None, Some(flag)) => values::as_meant(flag, text),
        (None, None) => text.to_owned(),
    }
}

fn apply(resolved: &ResolvedSettings, settings: &mut Settings) -> Result<(), ConfigError> {
    let mut sources = sources_of(&resolved.variables())?;
    sources.has_cluster_settings = true;

    // What a program has put into its `Config` is its own value too.
    let defaults = Config::default();
    if settings.quota_bytes == defaults.quota_bytes || settings.own.variables.contains_key(names::QUOTA) {
        settings.quota_bytes = defaults.quota_bytes;
        check::quota(&sources, &mut settings.config, &mut settings.notices);
    }
    if settings.portable.is_some() || settings.auto_compaction.is_none() {
        settings.auto_compaction = None;
        check::auto_compaction(&sources, &mut settings.config)?;
    }

    if !settings.own.has_backup_fields {
        if let Some(dir) = &settings.backup_destinations.dir {
            sources.derive("backup-dir", &dir.to_string_lossy());
        }
        backups::read_again(&sources, settings)?;
    }
    Ok(())
}

fn sources_of(variables: &Variables) -> Result<Sources, ConfigError> {
    let mut sources = Sources::default();
    sources.backup_variables.clone_from(variables);
    for (name, text) in variables {
        let Some(flag) = names::flag_of(name).and_then(table::find) else { continue };
        sources.lay_over(flag, text.clone(), Origin { name: flag.name.to_owned(), source: Source::Flag });
    }

    match check::wrong_values(&sources).into_iter().next() {
        Some(error) => Err(error),
        None => Ok(sources),
    }
}

#[cfg(test)]
mod tests {
    use bramble_setup::service::variable_of;
    use bramble_setup::shared::RecordChange;

    use super::*;

    fn record(flags: &[(&str, &str)]) -> SettingsRecord {
        let set = flags.iter().map(|(flag, text)| (variable_of(flag), normalized(&variable_of(flag), text)));
        let change = RecordChange { set: set.collect(), ..RecordChange::default() };
        SettingsRecord::default().changed(&change).expect("a change")
    }

    #[test]
    fn a_record_is_checked_like_flags() {
        let by_revision = ("auto-compaction-mode", "revision");
        for (flags, is_valid) in [
            (&[("quota-backend-bytes", "4GiB")][..], true),
            (&[("quota-backend-bytes", "plenty")], false),
            (&[("backup-keep", "daily=60")], true),
            (&[("backup-keep", "dayly=60")], false),
            (&[("backup-schedule", "@daily")], true),
            (&[("backup-schedule", "@sometimes")], false),
            (&[("backup-rate", "fast")], false),
            (&[("backup-to", "/mnt/stick")], false),
            (&[by_revision, ("auto-compaction-retention", "1000")], true),
            (&[by_revision, ("auto-compaction-retention", "1h")], false),
            (&[("data-dir", "/elsewhere")], false),
        ] {
            assert_eq!(validate(&record(flags)).is_ok(), is_valid, "{flags:?}");
        }
    }

    #[test]
    fn what_a_program_has_set_in_its_config_wins() {
        let record = record(&[("quota-backend-bytes", "4GiB"), ("auto-compaction-retention", "1h")]);
        let of_cluster = Settings::default().under(&record).expect("valid");
        assert_eq!(of_cluster.quota_bytes, 4 << 30);
        assert_eq!(of_cluster.auto_compaction, Some(AutoCompaction::Periodic(Duration::from_secs(3600))));

        let auto_compaction = Some(AutoCompaction::Revision(5));
        let own = Settings::from(Config { quota_bytes: 1 << 20, auto_compaction, ..Config::default() });
        let live = own.under(&record).expect("valid");
        assert_eq!((live.quota_bytes, live.auto_compaction), (1 << 20, auto_compaction));
    }
}
