//! Checks that the members use the same settings.

use std::collections::BTreeMap;

use crate::finding::{Finding, Severity};
use crate::network::Network;
use crate::observations::Observations;
use crate::setting_facts::{SettingSource, SettingsObstacle};
use crate::text::list;

/// The settings whose effect depends on who leads, or on the lowest value. Backup destinations and keys have their own checks.
const COMPARED: [&str; 4] =
    ["quota-backend-bytes", "auto-compaction-mode", "auto-compaction-retention", "backup-keep"];

/// Boards may differ in this setting on purpose, because a monitor for each board also reports a single dead board.
const PER_BOARD: &str = "BRAMBLE_BACKUP_PING";

/// Reports where a member departs from the cluster's record.
pub(crate) fn of_member(name: &str, seen: &Observations) -> Vec<Finding> {
    let Some(settings) = &seen.settings else { return Vec::new() };
    let sudo = if seen.is_in_image { "" } else { "sudo " };
    let mut found = Vec::new();

    let mut differences = Vec::new();
    for (setting, fact) in settings.values.iter().filter(|(setting, _)| *setting != PER_BOARD) {
        match &fact.overridden {
            Some(theirs) if *theirs == fact.value => differences.push(setting.clone()),
            Some(theirs) => differences.push(format!("{setting} ({} instead of {theirs})", fact.value)),
            None => {}
        }
    }
    if !differences.is_empty() {
        let text = format!("{name} overrides the cluster's settings with its own {}", differences.join(", "));
        let advice = format!(
            "To use the cluster's values, remove these settings from the flags and variables of {name}, and restart it. \
             `{sudo}bramblectl config` lists all settings."
        );
        found.push(Finding::new(Severity::Warning, "own settings", text, advice));
    }

    match &settings.obstacle {
        Some(SettingsObstacle::LacksSecrets) => found.push(Finding::new(
            Severity::Warning,
            "backup secrets",
            format!("{name} makes no backups, because it lacks the cluster's current login and passphrase for them"),
            format!("Run `{sudo}bramblectl backup setup` on {name}."),
        )),
        Some(SettingsObstacle::Unusable(why)) => found.push(Finding::new(
            Severity::Fault,
            "cluster settings",
            format!("{name} cannot use the cluster's settings: {why}"),
            format!("Fix the cause. `{sudo}bramblectl config` lists the settings that apply."),
        )),
        Some(SettingsObstacle::LacksDirectory) | None => {}
    }
    found
}

/// Reports the settings in which the members differ, and for which the cluster has no value.
pub(crate) fn of_cluster(network: &Network<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    for setting in COMPARED {
        let mut names_by_value: BTreeMap<&str, Vec<&String>> = BTreeMap::new();
        let mut is_set_for_cluster = false;
        for member in &network.facts.members {
            let settings = network.observations.get(&member.id).and_then(|seen| seen.settings.as_ref());
            let Some(fact) = settings.and_then(|settings| settings.values.get(setting)) else { continue };

            is_set_for_cluster |= fact.source == SettingSource::Cluster || fact.overridden.is_some();
            names_by_value.entry(&fact.value).or_default().push(&member.name);
        }
        if is_set_for_cluster || names_by_value.len() < 2 {
            continue;
        }

        let groups = names_by_value.into_iter().map(|(value, names)| format!("{value} on {}", list(names)));
        let text = format!("The members differ in {setting}: {}", groups.collect::<Vec<_>>().join("; "));
        let advice = format!(
            "Run `sudo bramblectl config set {setting} VALUE` on any board, and remove the setting from the boards' own \
             flags and variables."
        );
        found.push(Finding::new(Severity::Warning, "different settings", text, advice));
    }
    found
}
