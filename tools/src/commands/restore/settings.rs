//! Gives the service on a new card the settings that it had. Nothing that the owner has set is replaced.

use std::path::Path;

use bramble_core::data_dir::note;
use bramble_core::disk::real::RealDisk;
use bramble_core::members::RosterMember;
use bramble_core::shell;
use bramble_setup::backups::backup_call::PING;
use bramble_setup::backups::backup_url::BackupUrl;
use bramble_setup::service::{PASSPHRASE, SETTINGS_FILE, ServiceSettings, variable_of};
use bramble_setup::settings::secrets::is_secret;
use bramble_setup::shared::{StoredSettings, names};
use bramble_setup::{layout, portable};

use super::access::RestoredAccess;
use crate::cli::report::Failure;
use crate::context::Context;
use crate::files::{account, backup_reminder, ssh_files};
use crate::machine::LocalSetup;
use crate::machine::backup_directory::BackupDirectory;

use crate::machine::backup_settings::LocalBackups;
use crate::machine::settings_file::{self, Variables};
use crate::repository::{SavedPing, SavedSettings};

const COMMENT: &str = "From the backup that was restored.";

/// Returns the service's settings if this process is root's, and restores into the service's directory.
pub(super) fn service_of(
    data_dir: &Path,
    context: Context,
) -> Result<Option<&'static ServiceSettings>, Failure> {
    let _root = account::as_root()?;
    if !rustix::process::geteuid().is_root() {
        return Ok(None);
    }
    Ok(context.service()?.filter(|service| service.data_dir() == data_dir))
}

/// Writes what is missing, and returns the lines that report it. `own` is set for a member whose flags give its URLs.
/// `is_own_ping` says that this card replaces the board whose ping the backup has.
pub(super) fn put_back(
    service: &ServiceSettings,
    saved: &SavedSettings,
    own: Option<&RosterMember>,
    is_own_ping: bool,
) -> Result<Vec<String>, Failure> {
    let mut notes = Vec::new();
    let mut variables = missing_variables(service, saved);
    variables.retain(|name, path| {
        let lacks_file = portable::FILE_VARIABLES.contains(&name.as_str()) && !Path::new(path).exists();
        if lacks_file {
            notes.push(format!(
                "{name} was not restored, because its file {path:?} is missing: put that file back, and \
                 set the variable in {SETTINGS_FILE}"
            ));
        }
        !lacks_file
    });

    // If this board pinged the URL of another board, the monitor would not notice the other board's failure.
    let not_restored = |why: &str| {
        format!(
            "The ping was not restored, because {why}. Your monitor is therefore not told of this member's \
             backups. Once the member serves, run `sudo bramblectl backup setup --ping URL`."
        )
    };
    match &saved.ping {
        None => {}
        Some(_) if service.variables().contains_key(PING) => {}
        Some(SavedPing::Proven(url))
            if (is_own_ping || saved.has_shared_ping()) && !url.contains(char::is_control) =>
        {
            variables.insert(PING.to_owned(), url.clone());
        }
        Some(SavedPing::Proven(_)) => notes.push(not_restored("it may be another board's")),
        Some(SavedPing::Unproven) => notes.push(not_restored("anyone with the public key could have set it")),
    }

    if let Some(own) = own {
        let access = RestoredAccess::of(service, own);
        variables.extend(access.variables);
        notes.extend(access.notes);
    }

    let mut lines = Vec::new();
    if !variables.is_empty() {
        settings_file::append(COMMENT, &variables)?;
        lines.push(format!("Added to {SETTINGS_FILE}:"));
        lines.extend(variables.iter().map(|(name, value)| {
            if is_secret(name) { format!("  {name} (secret)") } else { format!("  {name}={value}") }
        }));
    }

    let files = write_ssh_files(saved)?;
    if !files.is_empty() {
        lines.push(format!("Added to {}: {}", layout::SERVICE_DIR, files.join(", ")));
    }
    lines.extend(notes);
    Ok(lines)
}

/// Removes what an earlier restore has added, so that a copy does not save among the cluster's backups. Returns the line
/// that reports it.
pub(super) fn take_back(data_dir: &Path, context: Context) -> Result<Option<String>, Failure> {
    note::remove(&RealDisk, &data_dir.join(layout::FIXTURES), layout::SHARED_SETTINGS_NAME)?;
    if service_of(data_dir, context)?.is_none() {
        return Ok(None);
    }

    let removed = settings_file::remove(COMMENT, portable::includes)?;
    Ok((!removed.is_empty()).then(|| format!("Removed from {SETTINGS_FILE} again: {}", removed.join(", "))))
}

/// Returns the lines that say what the next backups still need. If they need a schedule, also makes the member warn of
/// that. `source` is what the owner has restored from.
pub(super) fn remind_of_backups(
    data_dir: &Path,
    source: &Path,
    context: Context,
) -> Result<Option<String>, Failure> {
    let Some(service) = service_of(data_dir, context)? else { return Ok(None) };

    // The settings that the program began with lack what the restore has added.
    let _root = account::as_root()?;
    let current = ServiceSettings::read()?.map(|current| LocalBackups::of_service(&current));
    if let Some(restored) = current.filter(LocalBackups::has_schedule) {
        let setup = LocalSetup::Service(service);
        return Ok(restored.destination().and_then(|url| steps_for_directory(url, &setup, context)));
    }

    backup_reminder::create(data_dir)?;

    let place = match crate::repository::url(source) {
        Some(url) => shell::quoted(&BackupUrl(url).repository()),
        None if source.is_dir() && !source.starts_with(data_dir) => shell::quoted(&source.to_string_lossy()),
        None => "URL".to_owned(),
    };
    Ok(Some(format!(
        "This backup has no backup settings, so this member will make NO backups. Once it serves, schedule them:\n  \
         sudo bramblectl backup setup {place}\n"
    )))
}

/// On a new card, the service may have another user ID, and the disk is mounted by hand or by the desktop.
fn steps_for_directory(url: &str, setup: &LocalSetup, context: Context) -> Option<String> {
    let path = url::Url::parse(url).ok().filter(|url| url.scheme() == "file")?.to_file_path().ok()?;
    let failing = |why| format!("The backups to {} will FAIL until this is fixed. {why}", path.display());

    let text = match BackupDirectory::inspect(&path, setup, context) {
        Ok(directory) => directory.obstacle(setup).map(failing).or_else(|| directory.notes(setup))?,
        Err(failure) => failing(failure.text),
    };
    Some(text + "\n")
}

fn missing_variables(service: &ServiceSettings, saved: &SavedSettings) -> Variables {
    let given = service.variables();
    let is_set = |name: &str| {
        given.contains_key(name) || portable::flag_of(name).is_some_and(|flag| service.value(flag).is_some())
    };

    // The cluster's record brings back the quota and the compaction. In the service's settings, they would become this
    // board's own values.
    let mut variables = saved.variables.clone();
    let is_in_record =
        |name: &str| saved.record.as_ref().is_some_and(|record| record.values.contains_key(name));
    variables.retain(|name, _| names::is_of_backups(name) || !is_in_record(name));

    let destination = variable_of("backup-to");
    let server_of = |url: &str| BackupUrl(url).server().to_owned();
    if let Some((own, restored)) = service.value("backup-to").zip(variables.get(&destination))
        && server_of(&own) != server_of(restored)
    {
        // The saved login is for another server than the service's destination.
        variables.retain(|name, _| name == PASSPHRASE || portable::flag_of(name).is_some());
    }

    variables
        .retain(|name, value| portable::includes(name) && !is_set(name) && !value.contains(char::is_control));
    variables
}

/// Writes the files as the service's account, and returns their names.
fn write_ssh_files(saved: &SavedSettings) -> Result<Vec<&'static str>, Failure> {
    let home = Path::new(layout::SERVICE_DIR);
    let _root = account::as_root()?;
    let _service = account::act_for_data_dir(home, None)?;

    ssh_files::add(&saved.ssh_files)
}

/// Gives the directory the cluster's record, unless it has a newer one. Returns the line that reports it.
pub(super) fn put_back_record(data_dir: &Path, saved: &SavedSettings) -> Result<Option<String>, Failure> {
    let Some(record) = saved.restored_record() else { return Ok(None) };
    let path = data_dir.join(layout::SHARED_SETTINGS);
    let mut stored = StoredSettings::read(&path).unwrap_or_default();
    let is_saved_newer =
        saved.record.as_ref().is_some_and(|it| it.version.number > stored.record.version.number);
    if !is_saved_newer {
        return Ok(None);
    }

    // Forget the retention rules of the old members, because the cluster that used their IDs is gone.
    stored.rules.clear();
    stored.directory = record.values.get(names::URL).cloned();
    stored.record = record;
    stored.write(&path).map_err(|error| Failure::new(format!("cannot write {}: {error}", path.display())))?;
    Ok(Some(
        "The cluster's settings are restored; `bramblectl config` lists them once the member serves."
            .to_owned(),
    ))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn service(text: &str) -> ServiceSettings {
        let root = tempfile::tempdir().expect("a directory");
        fs::create_dir_all(root.path().join("etc/default")).expect("created");
        fs::write(root.path().join("etc/default/bramble"), text).expect("written");
        ServiceSettings::read_under(root.path()).expect("read")
    }

    #[test]
    fn only_portable_variables_that_are_not_set_come_back_and_keep_their_text() {
        let passphrase = r#"it's "$HOME" `id` \n # 100%"#;
        let mut saved = SavedSettings::default();
        let variables = [
            ("BRAMBLE_BACKUP_PASSPHRASE", passphrase),
            ("ETCD_BACKUP_SCHEDULE", "@daily"),
            ("ETCD_PROFILE", "pi"),
            ("ETCD_BACKUP_KEEP", "3\nLD_PRELOAD=/tmp/a"),
            ("LD_PRELOAD", "/tmp/a"),
            ("BRAMBLE_OPTIONS", "--force-new-cluster"),
        ];
        saved.variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into();

        let own = "ETCD_BACKUP_SCHEDULE=\nBRAMBLE_OPTIONS=--profile default\nLAST=continued\\";
        let missing = missing_variables(&service(own), &saved);
        assert_eq!(Vec::from_iter(missing.keys()), ["BRAMBLE_BACKUP_PASSPHRASE"]);

        let restored = service(&(own.to_owned() + &settings_file::lines_of("A comment.", &missing)));
        assert_eq!(restored.variables()["BRAMBLE_BACKUP_PASSPHRASE"], passphrase);
    }
}
