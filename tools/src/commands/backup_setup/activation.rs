//! Puts new backup settings into effect: for the whole cluster, or for the timer.

use std::collections::BTreeMap;

use bramble_setup::backups::backup_call::PING;
use bramble_setup::backups::backup_defaults::OFF;
use bramble_setup::portable;
use bramble_setup::service::PASSPHRASE;
use bramble_setup::shared::{RecordChange, SettingsRecord, names};
use bramble_setup::systemd::Unit;

use super::first_backup;
use crate::cli::report::Failure;
use crate::commands::config::{note_on_absent, note_on_copy};
use crate::files::unit::TIMER;
use crate::files::{account, ssh_files};
use crate::machine::backup_settings::with_secret_files;
use crate::machine::member_settings::{ENCRYPT_TO, URL};
use crate::machine::running_member::RunningMember;
use crate::machine::saver::Saver;
use crate::machine::settings_file::{self, SettingsChange, Variables};
use crate::machine::{LocalSetup, service_copy, timer};
use crate::repository::probe::ProbeResult;

/// Which of this board's own settings a command gives to the cluster, besides those that it changes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SharedPart {
    /// The destination with its login and keys, which were tested together, and the rules that the cluster lacks.
    Destination,
    /// Only the keys.
    Keys,
}

pub(super) fn describe(saver: &Saver) -> String {
    match saver.member {
        Some(_) => "Give these settings to all members, without a restart".to_owned(),
        None => format!("Run {}.service once, and enable {TIMER}", timer::NAME),
    }
}

/// Returns notes for the owner. `found` describes what was at the URL before the first backup.
pub(super) async fn activate(
    saver: &mut Saver,
    change: &SettingsChange,
    found: &ProbeResult,
    part: SharedPart,
) -> Result<Vec<String>, Failure> {
    let variables = change.applied_to(&saver.present);
    let Some(member) = &mut saver.member else {
        let read_back =
            || Ok(with_secret_files(Unit::read(timer::NAME)?.unwrap_or_default().variables().clone()));
        settings_file::replace(
            timer::SETTINGS_FILE.as_ref(),
            "From `bramblectl backup setup`.",
            change,
            read_back,
        )?;
        return timer::run_and_enable().map(|()| Vec::new());
    };

    let is_same_passphrase = variables.get(PASSPHRASE).is_none_or(|it| found.is_opened_by(it) == Some(true));
    let mut shared = whole_change(member, &saver.setup, &variables, change);
    keep_values_of_cluster(&mut shared, &member.settings.record, change, part);
    shared.repeats_secrets = is_same_passphrase && !change.set.contains_key(URL);
    let notes = share(member, &saver.setup, shared, &change.set)?;

    // Save once more, because another member may have saved with the old passphrase since the first backup.
    if change.set.contains_key(PASSPHRASE) && saver.present.contains_key(PASSPHRASE) {
        first_backup::save(saver, &variables).await?;
    }
    Ok(notes)
}

/// Returns the change after which the cluster's backups have exactly these settings.
fn whole_change(
    member: &RunningMember,
    setup: &LocalSetup,
    variables: &Variables,
    change: &SettingsChange,
) -> RecordChange {
    let record = &member.settings.record;
    let before = record.variables();

    // The member's environment may have a proxy or a login that has nothing to do with the backups.
    let is_meant = |name: &str| {
        names::flag_of(name).is_some()
            || portable::variables_for(&variables[URL]).any(|own| own == name)
            || name == names::FORMER_PASSPHRASES
            || change.set.contains_key(name)
            || before.contains_key(name)
            || setup.unit().is_some_and(|unit| unit.variable(name).is_some())
    };
    let mut set = variables.clone();
    set.retain(|name, value| names::is_of_backups(name) && is_meant(name) && !value.is_empty());

    let mut files = BTreeMap::new();
    for (name, path) in set.iter().filter(|(name, _)| portable::FILE_VARIABLES.contains(&name.as_str())) {
        let kept = || record.secrets.as_ref()?.files.get(name).cloned();
        files.extend(read_as_member(member, path).or_else(kept).map(|text| (name.clone(), text)));
    }
    if variables[URL].starts_with("sftp:") && setup.account().is_some() {
        files.extend(ssh_files::read());
    }

    let known = before.keys().chain(variables.keys()).chain(&change.unset);
    let unset = known.filter(|name| {
        names::is_of_backups(name)
            && !set.contains_key(*name)
            && (is_meant(name) || change.unset.contains(name))
    });
    RecordChange {
        base: Some(record.version),
        unset: unset.cloned().collect(),
        set,
        files: Some(files),
        ..RecordChange::default()
    }
}

/// A board's own rule must not replace the cluster's, or a prune would delete what the owner keeps.
fn keep_values_of_cluster(
    shared: &mut RecordChange,
    record: &SettingsRecord,
    change: &SettingsChange,
    part: SharedPart,
) {
    let before = record.variables();
    let is_only_keys = part == SharedPart::Keys && before.contains_key(URL);
    let is_rule =
        |name: &str| name == PING || names::flag_of(name).is_some() && ![URL, ENCRYPT_TO].contains(&name);

    shared.set.retain(|name, _| {
        if change.set.contains_key(name) || name == ENCRYPT_TO {
            true
        } else if is_only_keys {
            record.lacks_secrets() && record.secret_names.contains(name)
        } else {
            // `backup setup` also replaces the schedule that `backup off` has set.
            !is_rule(name) || before.get(name).is_none_or(|value| name == names::SCHEDULE && value == OFF)
        }
    });
    if is_only_keys {
        shared.unset.clear();
        shared.files = None;
    }
}

/// Reads a file with the member's rights. The member's account may have chosen the path, and can read the record into
/// which the contents go.
fn read_as_member(member: &RunningMember, path: &str) -> Option<String> {
    let _owner = account::act_for_data_dir(&member.dir, None).ok()?;
    std::fs::read_to_string(path).ok()
}

/// Changes the cluster's settings. The change also replaces this board's own values, and the same values on other
/// boards. `typed` has the values that root has chosen. Returns notes for the owner.
pub(super) fn share(
    member: &mut RunningMember,
    setup: &LocalSetup,
    mut change: RecordChange,
    typed: &Variables,
) -> Result<Vec<String>, Failure> {
    let of_service =
        setup.service().map(|service| with_secret_files(service.variables())).unwrap_or_default();
    for (name, value) in member.settings.own.clone().into_iter().chain(of_service) {
        if !value.is_empty() && (change.set.contains_key(&name) || change.unset.contains(&name)) {
            change.copies.push((name, value));
        }
    }
    if setup.service().is_some() {
        service_copy::announce(&mut change, typed);
    }

    let outcome = member.change(change)?;
    let mut notes = Vec::from_iter(note_on_absent(&outcome));
    notes.extend(
        setup
            .service()
            .and_then(|service| note_on_copy(service_copy::write(service, &member.settings.record, typed))),
    );
    Ok(notes)
}
