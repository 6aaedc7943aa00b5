//! Copies the cluster's settings into those of the service.
//!
//! A running member does not need the copy. It serves version 0.2.0, which knows no record, and a board whose data directory
//! is lost. The record lists each copy, so that the cluster's later changes still apply on this board.

use bramble_setup::service::ServiceSettings;
use bramble_setup::settings::Variables;
use bramble_setup::shared::{RecordChange, SettingOrigin, SettingsRecord, names, resolve};

use super::restart;
use super::settings_file::SettingsChange;
use crate::cli::report::Failure;

const COMMENT: &str =
    "Copied from the cluster's settings. Change them with `bramblectl config` or `bramblectl backup`.";

/// Adds the copies that the service is to get of these values to a change.
pub(crate) fn announce(change: &mut RecordChange, values: &Variables) {
    change.copies.extend(values.clone().into_iter().filter(|(name, _)| name != names::FORMER_PASSPHRASES));
}

/// Writes the announced copies, and removes those that are outdated. What the owner has set for this board stays.
pub(crate) fn write(service: &ServiceSettings, record: &SettingsRecord) -> Result<(), Failure> {
    let mut own = service.unit().variables().clone();
    own.retain(|name, value| names::is_shared(name) && !value.is_empty());
    let resolved = resolve(&own, record);

    let mut change = SettingsChange { set: Variables::new(), unset: Vec::new() };
    for (name, value) in &resolved.values {
        let is_announced = value.origin == SettingOrigin::Cluster && record.supersedes(name, &value.text);
        if is_announced && own.get(name) != Some(&value.text) && !value.text.contains(char::is_control) {
            change.set.insert(name.clone(), value.text.clone());
        }
    }
    change.unset.extend(own.into_keys().filter(|name| !resolved.values.contains_key(name)));

    if change.is_empty() { Ok(()) } else { restart::change_settings(COMMENT, &change).map(drop) }
}
