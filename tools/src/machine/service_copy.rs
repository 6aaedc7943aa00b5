//! Copies the cluster's settings into those of the service.
//!
//! A running member does not need the copy. The copy is for version 0.2.0, which knows no record, and for a board whose
//! data directory is lost. The record lists each copy, so that the cluster's later changes still apply on this board.

use bramble_setup::backups::backup_defaults::OFF;
use bramble_setup::service::ServiceSettings;
use bramble_setup::settings::Variables;
use bramble_setup::shared::{RecordChange, SettingOrigin, SettingsRecord, names, resolve};

use super::backup_settings::{names_no_closed_file, with_secret_files};
use super::restart;
use super::settings_file::SettingsChange;
use crate::cli::report::Failure;

const COMMENT: &str = "Copied from the cluster's settings. Change them with bramblectl.";

/// Records in a change that the service's settings will get copies of these values.
pub(crate) fn announce(change: &mut RecordChange, values: &Variables) {
    change.copies.extend(values.clone().into_iter().filter(|(name, _)| name != names::FORMER_PASSPHRASES));
}

/// Writes the announced copies of the `chosen` values, and removes those that the cluster no longer has. What the owner has set
/// for this board stays.
///
/// Root trusts this file, and the member's account can write the record. So a command chooses only what root has typed.
pub(crate) fn write(
    service: &ServiceSettings,
    record: &SettingsRecord,
    chosen: &Variables,
) -> Result<(), Failure> {
    let mut own = service.unit().variables().clone();
    own.retain(|name, value| names::is_shared(name) && !value.is_empty());
    let resolved = resolve(&own, record);

    let mut change = SettingsChange { set: Variables::new(), unset: Vec::new() };
    for (name, value) in &resolved.values {
        let is_announced = value.origin == SettingOrigin::Cluster && record.supersedes(name, &value.text);
        let is_chosen = chosen.get(name) == Some(&value.text);
        if is_announced
            && is_chosen
            && own.get(name) != Some(&value.text)
            && !value.text.contains(char::is_control)
        {
            change.set.insert(name.clone(), value.text.clone());
        }
    }
    change.unset.extend(own.into_keys().filter(|name| !resolved.values.contains_key(name)));

    if change.is_empty() { Ok(()) } else { restart::change_settings(COMMENT, &change).map(drop) }
}

/// Copies all values, for version 0.2.0.
pub(crate) fn write_all(service: &ServiceSettings, record: &SettingsRecord) -> Result<(), Failure> {
    let mut chosen = record.variables();
    chosen.retain(|name, value| names_no_closed_file(service.data_dir(), name, value));
    write(service, record, &chosen)?;

    if !resolve(&with_secret_files(service.variables()), record).lacks_secrets {
        return Ok(());
    }
    let set = Variables::from([(names::SCHEDULE.to_owned(), OFF.to_owned())]);
    restart::change_settings(COMMENT, &SettingsChange { set, unset: Vec::new() })?;
    Err(Failure::new(
        "this board lacks the current login or passphrase of the backups, so its schedule was set to off. Run `sudo \
         bramblectl backup setup` here to resume it",
    ))
}
