//! Decides which variables the backups need, and how the present ones must change.
use std::path::Path;

use bramble_setup::internal::backup_url::BackupUrl;
use bramble_setup::internal::secrets::is_secret;
use bramble_setup::portable;
use bramble_setup::service::{PASSPHRASE, SETTINGS_FILE};

use super::saver::Saver;
use crate::cli::report::Failure;
use crate::client::Connection;
use crate::machine::settings_file::{SettingsChange, Variables};
use crate::repository::login;

pub(super) const URL: &str = "ETCD_BACKUP_TO";
pub(super) const ENCRYPT_TO: &str = "ETCD_BACKUP_ENCRYPT_TO";
pub(super) const SCHEDULE: &str = "ETCD_BACKUP_SCHEDULE";
pub(super) const KEEP: &str = "ETCD_BACKUP_KEEP";
pub(super) const IF_BLANK: &str = "ETCD_IF_BLANK";
const FOLDER: &str = "ETCD_BACKUP_DIR";
/// The timer's run fails unless this is a mount point.
const MOUNT: &str = "BRAMBLE_BACKUP_MOUNT";

const RETENTION: &str = "last=24,daily=7,weekly=4,monthly=6";
const MEMBER_DEFAULTS: [(&str, &str); 3] =
    [(SCHEDULE, "@hourly"), ("ETCD_BACKUP_CHECK_EVERY", "7d"), (IF_BLANK, "refuse")];

/// Returns the variables besides the login and the encryption.
pub(super) fn wanted(saver: &Saver, url: &str, mount_point: Option<&Path>) -> Result<Variables, Failure> {
    let mut wanted = Variables::from([(URL.to_owned(), url.to_owned())]);
    let mut defaults = Vec::new();

    // The rules would also apply to the directory, where each backup is a whole image.
    if !saver.present.contains_key(FOLDER) {
        defaults.push((KEEP, RETENTION));
    }
    if saver.service.is_some() {
        refuse_flags(saver)?;
        defaults.extend(MEMBER_DEFAULTS);
    } else {
        wanted.extend(of_connection(&saver.connection)?);
        wanted.insert(MOUNT.to_owned(), mount_point.unwrap_or(Path::new("/")).display().to_string());
    }

    defaults.retain(|(name, _)| !saver.present.contains_key(*name));
    wanted.extend(defaults.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())));
    Ok(wanted)
}

/// A flag would override the variable.
fn refuse_flags(saver: &Saver) -> Result<(), Failure> {
    match ["backup-to", "backup-encrypt-to"].into_iter().find(|flag| saver.unit.flag(flag).is_some()) {
        Some(flag) => Err(Failure::new(format!(
            "the service has the flag --{flag}, which overrides what this command sets: remove it from BRAMBLE_OPTIONS in \
             {SETTINGS_FILE} or from the unit, and repeat this command"
        ))),
        None => Ok(()),
    }
}

/// Returns the variables with which another `bramblectl` connects in the same way.
pub(super) fn of_connection(connection: &Connection) -> Result<Variables, Failure> {
    let mut pairs = vec![("ENDPOINTS", connection.endpoints.join(","))];
    for (name, file) in [("CACERT", &connection.cacert), ("CERT", &connection.cert), ("KEY", &connection.key)]
    {
        if let Some(file) = file {
            pairs.push((name, std::path::absolute(file)?.display().to_string()));
        }
    }
    for (name, secret) in [("USER", &connection.user), ("PASSWORD", &connection.password)] {
        pairs.extend(secret.iter().map(|secret| (name, secret.0.clone())));
    }

    let default = Connection::default();
    if !connection.insecure_transport {
        pairs.push(("INSECURE_TRANSPORT", "false".to_owned()));
    }
    if connection.insecure_skip_tls_verify {
        pairs.push(("INSECURE_SKIP_TLS_VERIFY", "true".to_owned()));
    }
    if connection.dial_timeout != default.dial_timeout {
        pairs.push(("DIAL_TIMEOUT", format!("{}ms", connection.dial_timeout.as_millis())));
    }
    if connection.command_timeout != default.command_timeout {
        pairs.push(("COMMAND_TIMEOUT", format!("{}ms", connection.command_timeout.as_millis())));
    }
    Ok(pairs.into_iter().map(|(name, value)| (format!("ETCDCTL_{name}"), value)).collect())
}

/// Also unsets the former login and connection, which must not reach another server.
pub(super) fn change(saver: &Saver, wanted: &Variables) -> SettingsChange {
    let present = &saver.present;
    let mut set = wanted.clone();
    set.retain(|name, value| saver.unit.variable(name) != Some(value.as_str()));

    let former_login = present.get(URL).map_or(&[][..], |url| login::variables_for(url));
    let is_replaced =
        |name: &str| former_login.contains(&name) || saver.service.is_none() && name.starts_with("ETCDCTL_");
    let unset = present.keys().filter(|name| is_replaced(name) && !wanted.contains_key(*name));
    SettingsChange { set, unset: unset.cloned().collect() }
}

pub(super) fn describe(saver: &Saver, change: &SettingsChange) -> String {
    let mut text = format!("Write {} with mode 0600:", saver.settings_file().display());
    for (name, value) in &change.set {
        text += &if is_secret(name) {
            format!("\n  {name} (secret)")
        } else if name == URL {
            format!("\n  {name}={}", BackupUrl(value).shown_with_options())
        } else {
            format!("\n  {name}={value}")
        };
    }
    text.extend(change.unset.iter().map(|name| format!("\n  {name} (no longer set)")));
    text
}

/// Returns whether a change replaces something that the other boards have too.
pub(super) fn replaces_shared_value(saver: &Saver, change: &SettingsChange) -> bool {
    change.set.keys().any(|name| portable::includes(name) && replaced_value(saver, change, name).is_some())
}

fn replaced_value<'a>(saver: &'a Saver, change: &SettingsChange, name: &str) -> Option<&'a String> {
    saver.present.get(name).filter(|former| change.set.get(name).is_some_and(|new| new != *former))
}

/// Says what a restore of the backups from before this change needs.
pub(super) fn notes_on_earlier_backups(saver: &Saver, change: &SettingsChange) -> Vec<String> {
    let present = &saver.present;
    let file = saver.settings_file().display();
    let former = |name: &str| replaced_value(saver, change, name);
    let mut notes = Vec::new();

    if let Some(url) = former(URL) {
        notes.push(format!(
            "The earlier backups stay at {}, and are no longer pruned. To restore one, you need that URL and its login.",
            BackupUrl(url).shown_with_options()
        ));
    }
    if former(PASSPHRASE).is_some() {
        notes.push(format!(
            "The earlier backups open only with the former passphrase, so keep that too. It is now a comment in {file}."
        ));
    }
    if let Some(recipients) = former(ENCRYPT_TO) {
        notes.push(format!("The earlier backups are encrypted to {recipients}, so keep what opens them."));
    }
    if let Some(folder) = present.get(FOLDER) {
        notes.push(format!(
            "Unencrypted images still go to {folder}, and {KEEP} applies to both places. To end that, remove {FOLDER} \
             from {file}, and repeat this command."
        ));
    }
    notes
}
