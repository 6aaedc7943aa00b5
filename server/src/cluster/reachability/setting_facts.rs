//! Describes the settings that apply on this member, without their secrets.

use std::collections::BTreeMap;

use bramble_health::{SettingFact, SettingSource, SettingsFacts, SettingsObstacle};
use bramble_setup::backups::backup_defaults::{self, PAUSED_SCHEDULE};
use bramble_setup::backups::backup_url::BackupUrl;
use bramble_setup::service::variable_of;
use bramble_setup::shared::{SettingOrigin, SettingValue, names};

use crate::cluster::state::Cluster;
use crate::cluster::state::shared_settings::AppliedSettings;
use crate::config::{AutoCompaction, LiveSettings};

pub(super) fn of(cluster: &Cluster) -> SettingsFacts {
    let applied = cluster.settings.applied();
    let live = &applied.live;

    let mut values = BTreeMap::new();
    for (flag, value) in defaults(live) {
        values
            .insert(flag.to_owned(), SettingFact { value, source: SettingSource::Default, overridden: None });
    }
    for (name, value) in &live.resolved.values {
        // Every machine has its own paths and proxies, and those of a shell are no decision of the owner's.
        let is_ambient =
            names::LIBRARY_PATHS.contains(&name.as_str()) || names::CONNECTION.contains(&name.as_str());
        let is_ambient = is_ambient && value.origin == SettingOrigin::Board && value.overridden.is_none();
        if !is_ambient && name != PAUSED_SCHEDULE {
            values.insert(names::flag_of(name).unwrap_or(name).to_owned(), describe(name, value));
        }
    }

    SettingsFacts {
        version: applied.record.version.number,
        values,
        obstacle: obstacle(cluster, &applied),
        expects_backups: cluster.settings.stored().memory.had_backups && !live.is_off,
    }
}

/// Returns what applies unless it is set.
fn defaults(live: &LiveSettings) -> Vec<(&'static str, String)> {
    let (mode, retention) = match live.auto_compaction {
        None => ("periodic", "0".to_owned()),
        Some(AutoCompaction::Periodic(period)) => {
            ("periodic", humantime::format_duration(period).to_string())
        }
        Some(AutoCompaction::Revision(count)) => ("revision", count.to_string()),
    };
    let mut defaults = vec![
        ("quota-backend-bytes", shown(&variable_of("quota-backend-bytes"), &live.quota_bytes.to_string())),
        ("auto-compaction-mode", mode.to_owned()),
        ("auto-compaction-retention", retention),
    ];

    if live.destinations.url.is_some() {
        let of_backups = [
            ("backup-schedule", backup_defaults::SCHEDULE),
            ("backup-keep", backup_defaults::KEEP_AT_URL),
            ("backup-changes-every", backup_defaults::CHANGES_EVERY),
            ("backup-check-every", backup_defaults::CHECK_EVERY),
        ];
        defaults.extend(of_backups.map(|(flag, value)| (flag, value.to_owned())));
    }
    defaults
}

fn describe(name: &str, value: &SettingValue) -> SettingFact {
    SettingFact {
        value: shown(name, &value.text),
        source: match value.origin {
            SettingOrigin::Cluster => SettingSource::Cluster,
            SettingOrigin::Board => SettingSource::Board,
        },
        overridden: value.overridden.as_ref().map(|text| shown(name, text)),
    }
}

fn shown(name: &str, text: &str) -> String {
    match name {
        names::URL => BackupUrl(text).shown_with_options(),
        names::QUOTA => match text.parse::<i64>() {
            Ok(..0) => "unlimited".to_owned(),
            Ok(0) => exact_size(crate::config::Config::default().quota_bytes.unsigned_abs()),
            Ok(bytes) => exact_size(bytes.unsigned_abs()),
            Err(_) => text.to_owned(),
        },
        names::ENCRYPT_TO
            if [backup_defaults::WITH_PASSPHRASE, backup_defaults::UNENCRYPTED].contains(&text) =>
        {
            text.to_owned()
        }
        // An endpoint is a URL, and may have a login.
        _ if names::is_secret(name) || text.contains('@') && text.contains("://") => "(secret)".to_owned(),
        _ => text.to_owned(),
    }
}

/// Members are compared by this text, so it is not rounded.
fn exact_size(bytes: u64) -> String {
    let units = [(1 << 30, "GiB"), (1_000_000_000, "GB"), (1 << 20, "MiB"), (1_000_000, "MB")];
    match units.into_iter().find(|(unit, _)| bytes.is_multiple_of(*unit)) {
        Some((unit, name)) => format!("{}{name}", bytes / unit),
        None => bytes.to_string(),
    }
}

fn obstacle(cluster: &Cluster, applied: &AppliedSettings) -> Option<SettingsObstacle> {
    if let Some(why) = applied.problem.clone().or_else(|| cluster.settings.file_error()) {
        Some(SettingsObstacle::Unusable(why))
    } else if applied.live.is_off {
        None
    } else if applied.lacks_directory {
        Some(SettingsObstacle::LacksDirectory)
    } else if applied.live.resolved.lacks_secrets {
        Some(SettingsObstacle::LacksSecrets)
    } else {
        None
    }
}
