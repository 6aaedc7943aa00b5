//! Decides which variables the backups need, and how the present ones must change.
use std::collections::BTreeSet;
use std::path::Path;
use std::slice;

use bramble_setup::backups::backup_defaults::{self, OFF, PAUSED_SCHEDULE, asks_for_plaintext};
use bramble_setup::backups::backup_url::BackupUrl;

use bramble_setup::service::PASSPHRASE;
use bramble_setup::shared::names::{self, FORMER_PASSPHRASES};

use super::first_backup;
use crate::cli::report::Failure;
use crate::context::Context;
use crate::machine::backup_settings::ambient_names;
use crate::machine::member_settings::{ENCRYPT_TO, FOLDER, SCHEDULE, URL};
use crate::machine::saver::Saver;
use crate::machine::settings_file::{SettingsChange, Variables};
use crate::machine::timer::{self, MOUNT};
use crate::repository::probe::ProbeResult;
use crate::repository::{Storage, former_at, login};

/// A session token is valid only with the access key that it was issued for.
pub(super) const SESSION_TOKEN: &str = "AWS_SESSION_TOKEN";
/// `backup off` keeps each variable that it replaces under its name with this prefix.
const PAUSED: &str = "PAUSED_";

/// Returns the variables besides the login and the encryption.
pub(super) fn wanted(saver: &Saver, url: &str, mount_point: Option<&Path>) -> Result<Variables, Failure> {
    let mut wanted = Variables::from([(URL.to_owned(), url.to_owned())]);
    wanted.extend(ambient(saver.context)?);

    if saver.member.is_some() {
        wanted.extend(resumed(&saver.present));
    } else {
        wanted.extend(timer::variables_of(&saver.connection)?);
        wanted.insert(MOUNT.to_owned(), mount_point.unwrap_or(Path::new("/")).display().to_string());
    }
    Ok(wanted)
}

/// Returns the variables that `backup off` has put aside, and the default schedule if they have none. The default
/// schedule is written explicitly for two reasons: it overrides an `off` in a config file or among the saved flags, and
/// it lets the member prune the first backup.
fn resumed(present: &Variables) -> Variables {
    let mut resumed = Variables::from([(SCHEDULE.to_owned(), backup_defaults::SCHEDULE.to_owned())]);
    for (name, value) in present {
        resumed.extend(name.strip_prefix(PAUSED).map(|name| (name.to_owned(), value.clone())));
    }

    resumed.retain(|name, _| match name.as_str() {
        SCHEDULE => chosen_schedule(present).is_none(),
        _ => !present.contains_key(name),
    });
    resumed
}

fn chosen_schedule(present: &Variables) -> Option<&str> {
    backup_defaults::schedule(Some(present.get(SCHEDULE)?), false)
}

/// Returns the change that turns the backups off until the next `backup setup`.
pub(super) fn pause(present: &Variables) -> SettingsChange {
    let mut set = Variables::from([(SCHEDULE.to_owned(), OFF.to_owned())]);
    set.extend(chosen_schedule(present).map(|schedule| (PAUSED_SCHEDULE.to_owned(), schedule.to_owned())));
    SettingsChange { set, unset: Vec::new() }
}

/// Returns what a scheduled run needs from this command's environment to reach the storage in the same way.
fn ambient(context: Context) -> Result<Variables, Failure> {
    let mut variables = Variables::new();
    for name in ambient_names() {
        let Some(mut value) = login::variable(name, context) else { continue };
        if name.ends_with("FILE") || name.ends_with("DIR") {
            value = std::path::absolute(value)?.display().to_string();
        }

        // Keep `TMPDIR` only if it is on a disk. Any other directory may belong to a login session, or be closed to the
        // unit.
        let is_on_disk = ["/mnt", "/media", "/srv"].iter().any(|dir| Path::new(&value).starts_with(dir));
        if name != "TMPDIR" || is_on_disk {
            variables.insert(name.to_owned(), value);
        }
    }
    Ok(variables)
}

/// Adds the passphrases that the wanted one replaces, so that it opens their backups too.
pub(super) async fn retire_passphrase(
    saver: &Saver,
    wanted: &mut Variables,
    found: &ProbeResult,
) -> Result<(), Failure> {
    let Some(new) = wanted.get(PASSPHRASE).cloned() else { return Ok(()) };
    let present = &saver.present;
    let known = names::split_passphrases(present.get(FORMER_PASSPHRASES).map_or("", String::as_str));
    let mut former: BTreeSet<String> =
        known.map(str::to_owned).chain(present.get(PASSPHRASE).cloned()).collect();
    if former.contains(&new) && present.get(PASSPHRASE) != Some(&new) {
        return Err(Failure::new(
            "that passphrase was retired by an earlier change, so it cannot be used again. No setting was \
             changed. Choose another passphrase",
        ));
    }

    // This board may not know of earlier changes of the passphrase, so read the former passphrases at the URL too.
    let opening = [Some(&new), present.get(PASSPHRASE)]
        .into_iter()
        .flatten()
        .find(|it| found.is_opened_by(it) == Some(true));
    if let Some(passphrase) = opening {
        let variables = only(saver, wanted).applied_to(present);
        let storage = Storage::open(&variables[URL], first_backup::context_with(saver, &variables))?;
        former.extend(former_at(&storage, passphrase).await);
    }

    former.remove(&new);
    if !former.is_empty() {
        wanted.insert(FORMER_PASSPHRASES.to_owned(), Vec::from_iter(former).join("\t"));
    }
    Ok(())
}

/// Returns the change that sets these variables, and leaves all others.
pub(super) fn only(saver: &Saver, wanted: &Variables) -> SettingsChange {
    let mut set = wanted.clone();
    set.retain(|name, value| saver.present.get(name).map_or("", String::as_str) != value.as_str());
    SettingsChange { set, unset: Vec::new() }
}

/// Also unsets the former login and connection, which must not reach another server.
pub(super) fn change(saver: &Saver, wanted: &Variables) -> SettingsChange {
    let present = &saver.present;
    let set = only(saver, wanted).set;

    let former_login = present.get(URL).map_or(&[][..], |url| login::variables_for(url));
    let is_replaced = |name: &str| {
        former_login.contains(&name)
            || name.starts_with(PAUSED)
            || name == SESSION_TOKEN && set.contains_key("AWS_ACCESS_KEY_ID")
            || saver.member.is_none() && name.starts_with("ETCDCTL_")
    };
    let unset = present.keys().filter(|name| is_replaced(name) && !wanted.contains_key(*name));
    let unset = unset.cloned().collect();
    SettingsChange { set, unset }
}

pub(super) fn describe(saver: &Saver, change: &SettingsChange) -> String {
    let mut text = match saver.member {
        Some(_) => "Set for the whole cluster:".to_owned(),
        None => format!("Write {} with mode 0600:", timer::SETTINGS_FILE),
    };
    for (name, value) in &change.set {
        text += &if names::is_secret(name) && name != ENCRYPT_TO {
            format!("\n  {name} (secret)")
        } else if name == URL {
            format!("\n  {name}={}", BackupUrl(value).shown_with_options())
        } else {
            format!("\n  {name}={value}")
        };
    }
    text.extend(
        change
            .unset
            .iter()
            .filter(|name| !name.starts_with(PAUSED))
            .map(|name| format!("\n  {name} (no longer set)")),
    );
    text
}

fn replaced_value<'a>(saver: &'a Saver, change: &SettingsChange, name: &str) -> Option<&'a String> {
    saver.present.get(name).filter(|former| change.set.get(name).is_some_and(|new| new != *former))
}

/// Says what a restore of the backups from before this change needs.
pub(super) fn notes_on_earlier_backups(saver: &Saver, change: &SettingsChange) -> Vec<String> {
    let present = &saver.present;

    let former = |name: &str| replaced_value(saver, change, name);
    let mut notes = Vec::new();

    if let Some(url) = former(URL) {
        notes.push(format!(
            "The earlier backups stay at {}, and are no longer pruned. To restore one, you need that URL and its login.",
            BackupUrl(url).shown_with_options()
        ));
    }
    if former(PASSPHRASE).is_some() {
        notes.push("The new passphrase also opens the earlier backups at this URL.".to_owned());
    }
    if let Some(recipients) = former(ENCRYPT_TO).filter(|words| !asks_for_plaintext(slice::from_ref(words))) {
        notes.push(format!(
            "The earlier backups are encrypted to {recipients}, so keep the private key or passphrase that \
             opens them."
        ));
    }
    if change.set.contains_key(SESSION_TOKEN) {
        notes.push(format!(
            "The backups will fail once {SESSION_TOKEN} expires. Use an access key that needs no session \
             token."
        ));
    }
    if let Some(folder) = present.get(FOLDER) {
        notes.push(format!(
            "Unencrypted images still go to {folder}. To end that, remove {FOLDER} from this board's settings, and restart \
             its member."
        ));
    }
    notes
}

pub(super) fn require_root() -> Result<(), Failure> {
    if rustix::process::geteuid().is_root() {
        Ok(())
    } else {
        Err(Failure::new("this command changes the service's settings: run it as root, with sudo"))
    }
}
