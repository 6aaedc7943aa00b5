//! What `bramblectl config` prints: each value, where it comes from, and who differs.

use std::collections::{BTreeMap, BTreeSet};

use bramble_health::text::{escape_controls, list};
use bramble_health::{Facts, SettingSource, SettingsFacts, SettingsObstacle};
use serde::Serialize;
use serde_json::{Value, json};

use crate::cli::report::{Failure, Report};

pub(super) struct SettingsListing {
    /// The number of changes in the newest record.
    version: u64,
    rows: Vec<SettingRow>,
    notes: Vec<String>,
    /// The number of members that have answered.
    members: usize,
}

#[derive(Serialize)]
struct SettingRow {
    name: String,
    value: String,
    source: SettingSource,
    /// The members on which it applies.
    members: Vec<String>,
}

impl SettingsListing {
    pub(super) fn of(cluster: &Facts) -> Result<SettingsListing, Failure> {
        let mut answers: Vec<(&String, &SettingsFacts)> = Vec::new();
        let mut notes = Vec::new();
        for member in &cluster.members {
            match cluster.observations.get(&member.id).and_then(|seen| seen.settings.as_ref()) {
                Some(settings) => answers.push((&member.name, settings)),
                None if member.report.is_some() => notes.push(format!(
                    "{} runs an earlier version of Bramble, which uses only its own settings.",
                    member.name
                )),
                None => {
                    notes.push(format!("{} does not answer, so its settings are not listed.", member.name))
                }
            }
        }

        let version = answers.iter().map(|(_, settings)| settings.version).max();
        let version = version.ok_or_else(|| {
            Failure::new(
                "this server has no settings for the whole cluster; upgrade it to this version of Bramble",
            )
        })?;
        notes.extend(answers.iter().filter_map(|(name, settings)| note_on(name, settings, version)));

        let names: BTreeSet<_> = answers.iter().flat_map(|(_, settings)| settings.values.keys()).collect();
        let mut rows: Vec<_> = names.into_iter().flat_map(|name| rows_of(name, &answers)).collect();
        // The flags come before the variables.
        rows.sort_by_key(|row| !row.name.contains('-'));
        Ok(SettingsListing { version, rows, notes, members: answers.len() })
    }
}

fn note_on(name: &str, settings: &SettingsFacts, newest: u64) -> Option<String> {
    Some(match &settings.obstacle {
        _ if settings.version < newest => format!("{name} has not received the newest settings yet."),
        Some(SettingsObstacle::LacksSecrets) => {
            format!(
                "{name} lacks the login or the passphrase, and makes no backups. Run `sudo bramblectl backup setup` there."
            )
        }
        Some(SettingsObstacle::LacksDirectory) => {
            format!("{name} does not have the backups' directory, so it makes no backups.")
        }
        Some(SettingsObstacle::Unusable(why)) => format!("{name} cannot use the cluster's settings: {why}"),
        None => return None,
    })
}

/// Returns a row for each value of a setting. The cluster's has one even if every member overrides it.
fn rows_of(name: &str, answers: &[(&String, &SettingsFacts)]) -> Vec<SettingRow> {
    let mut groups: BTreeMap<(SettingSource, &String), Vec<String>> = BTreeMap::new();
    for (member, settings) in answers {
        let Some(fact) = settings.values.get(name) else { continue };
        groups.entry((fact.source, &fact.value)).or_default().push((*member).clone());
        if let Some(overridden) = &fact.overridden {
            groups.entry((SettingSource::Cluster, overridden)).or_default();
        }
    }

    let row = |((source, value), members): ((_, &String), _)| SettingRow {
        name: name.to_owned(),
        value: value.clone(),
        source,
        members,
    };
    groups.into_iter().map(row).collect()
}

impl Report for SettingsListing {
    fn text(&self) -> String {
        let width = |cell: fn(&SettingRow) -> &str| {
            self.rows.iter().map(|row| cell(row).chars().count()).max().unwrap_or(0)
        };
        let name_width = width(|row| &row.name);
        let value_width = width(|row| &row.value);

        let mut text = format!("{:name_width$}  {:value_width$}  FROM\n", "SETTING", "VALUE");
        for row in &self.rows {
            let members = list(&row.members);
            let from = match row.source {
                SettingSource::Board => format!("own settings of {members}"),
                SettingSource::Cluster if row.members.is_empty() => {
                    "the cluster, but overridden on every member".to_owned()
                }
                SettingSource::Cluster if row.members.len() == self.members => "the cluster".to_owned(),
                SettingSource::Cluster => format!("the cluster, on {members}"),
                SettingSource::Default if row.members.len() == self.members => "default".to_owned(),
                SettingSource::Default => format!("default, on {members}"),
            };
            text +=
                &escape_controls(&format!("{:name_width$}  {:value_width$}  {from}", row.name, row.value));
            text.push('\n');
        }

        text.extend(self.notes.iter().map(|note| format!("Note: {}\n", escape_controls(note))));
        text
    }

    fn json(&self) -> Value {
        json!({ "version": self.version, "settings": self.rows, "notes": self.notes })
    }
}
