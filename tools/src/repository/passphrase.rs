//! Passphrase-based encryption. Key derivation is deliberately slow, too slow to repeat for each piece. The pieces are
//! therefore encrypted to a key pair whose private key is protected by the passphrase. Each backup contains a copy of
//! the protected private key.
//!
//! A new passphrase gets a new key pair, so the old one opens nothing that is saved afterwards. The former passphrases are
//! attached to the new key, so the new one opens everything.
use age::secrecy::{ExposeSecret, SecretString};
use bramble_setup::service::SETTINGS_FILE;
use bramble_setup::shared::names::{self, FORMER_PASSPHRASES};
use bramble_setup::systemd;
use bytes::Bytes;

use super::passphrase_input::{Unopened, VARIABLE, open_with};
use super::{Attachment, ClusterFolder, Identities, Recipients, Storage, login};
use crate::cli::report::Failure;
use crate::context::Context;

/// The file in the cluster's directory that holds the passphrase-protected key for new backups. `age --decrypt
/// --identity` accepts this file.
const KEY_FILE: &str = "key.age";
const QUESTION: &str = "Passphrase of the backup";
/// scrypt uses 2^`WORK_FACTOR` KiB of memory. That is 32 MiB, which is available even on the smallest single-board
/// computers.
const WORK_FACTOR: u8 = 15;

/// If the recipients include a passphrase, adds the key pair protected by that passphrase. Generates a new key pair if
/// the directory has none for this passphrase; older backups keep their own copy of the old key.
#[allow(deprecated)] // The classic keys are the ones that every version of age reads.
pub(super) async fn add_key(recipients: &mut Recipients, folder: &ClusterFolder) -> Result<(), Failure> {
    let Some(passphrase) = recipients.passphrase.take() else { return Ok(()) };
    let storage = &folder.storage;
    let path = format!("{}{KEY_FILE}", folder.path);
    if storage.list_unless_known(&folder.path).await?.iter().any(|entry| entry.name == KEY_FILE) {
        let unlocked = |bytes: &Bytes| {
            let locked = String::from_utf8_lossy(bytes).into_owned();
            unlock(&locked, passphrase.clone()).map(|key| (key, locked)).ok_or(())
        };
        if let Some(Ok((key, locked))) = storage.read_as(&path, unlocked).await? {
            return recipients.add_locked(&key.to_public().to_string(), locked);
        }
    }

    let key = age::x25519::Identity::generate();
    let mut lock = age::scrypt::Recipient::new(passphrase);
    lock.set_work_factor(WORK_FACTOR);
    let locked = age::encrypt_and_armor(&lock, key.to_string().expose_secret().as_bytes())?;

    // This file may be replaced, because no backup depends on it. Not every server can rename over an existing file.
    let replace = || async {
        let _ = storage.remove(&path).await;
        storage.create(&path, &Bytes::from(locked.clone())).await
    };
    storage.retried(replace).await?;
    recipients.add_locked(&key.to_public().to_string(), locked)
}

#[allow(deprecated)]
fn unlock(locked: &str, passphrase: SecretString) -> Option<age::x25519::Identity> {
    let mut lock = age::scrypt::Identity::new(passphrase);
    // The default work factor limit depends on this machine's speed, so a heavily loaded machine could reject a key
    // that it generated itself.
    lock.set_max_work_factor(WORK_FACTOR);
    std::str::from_utf8(&age::decrypt(&lock, locked.as_bytes()).ok()?).ok()?.parse().ok()
}

/// Returns the locked key with which the last save has encrypted.
pub(super) async fn key_of(folder: &ClusterFolder) -> Option<String> {
    let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec());
    folder.storage.read_as(&format!("{}{KEY_FILE}", folder.path), text).await.ok()??.ok()
}

/// Unlocks the private key of the backup `backup_url`.
pub(super) fn identities(locked: &str, backup_url: &str, context: Context) -> Result<Identities, Failure> {
    unlock_any(&[locked.to_owned()], QUESTION, context).map_err(|reason| refusal(reason, backup_url))
}

/// Like [`identities`], but also takes a passphrase that has replaced the backup's.
pub(super) async fn identities_at(
    storage: &Storage,
    locked: &str,
    backup_url: &str,
    context: Context,
) -> Result<Identities, Failure> {
    let mut keys = vec![locked.to_owned()];
    if let Some(found) = context.passphrase().and_then(|passphrase| unlock_with(&keys, passphrase, context)) {
        return Ok(found);
    }

    keys.extend(current_keys(storage).await.into_iter().map(|(_, key)| key));
    let mut found = unlock_any(&keys, QUESTION, context).map_err(|reason| refusal(reason, backup_url))?;
    if !unlock_also(&mut found, locked, storage).await {
        found.add_earlier(identities(locked, backup_url, context)?);
    }
    Ok(found)
}

/// Unlocks the key of the newest backup, for a restore that has opened an earlier one with another passphrase.
pub(super) fn ask_for_current(locked: &str, context: Context) -> Option<Identities> {
    let mut others = context.variables().clone();
    others.remove(FORMER_PASSPHRASES);
    unlock_any(&[locked.to_owned()], "Current passphrase of the backups", context.with_variables(others)).ok()
}

fn unlock_any(keys: &[String], question: &str, context: Context) -> Result<Identities, Unopened> {
    open_with(question, |passphrase| unlock_with(keys, passphrase.expose_secret(), context), context)
}

/// Unlocks one of the keys with a passphrase, or else with a former one among the variables.
fn unlock_with(keys: &[String], passphrase: &str, context: Context) -> Option<Identities> {
    let open = |text: &str| keys.iter().find_map(|locked| unlock(locked, text.into()));
    let former: Vec<_> =
        names::split_passphrases(context.variable(FORMER_PASSPHRASES).unwrap_or_default()).collect();

    let by_current =
        readings(passphrase, context).into_iter().find_map(|reading| Some((open(&reading)?, reading)));
    let by_former = || Some((former.iter().rev().find_map(|text| open(text))?, passphrase.to_owned()));
    let (key, passphrase) = by_current.or_else(by_former)?;

    let mut identities = Identities::of_passphrase(Box::new(key), passphrase.into());
    identities.former.extend(former.into_iter().map(str::to_owned));
    Some(identities)
}

fn refusal(reason: Unopened, backup_url: &str) -> Failure {
    Failure::new(match reason {
        Unopened::NoPassphrase => format!(
            "{backup_url} is encrypted with a passphrase: set {VARIABLE}{}",
            login::advice_on_sudo(&[VARIABLE])
        ),
        Unopened::WrongPassphrase => format!(
            "{backup_url} was encrypted with a different passphrase; set {VARIABLE} to that passphrase. If \
             the passphrase's line in {SETTINGS_FILE} ended with a comment, systemd has taken that comment \
             for a part of the passphrase. In that case, use the whole text behind the `=`, with the \
             quotes"
        ),
    })
}

/// Returns the locked key for new backups in each directory that has a readable one.
async fn current_keys(storage: &Storage) -> Vec<(ClusterFolder, String)> {
    let mut keys = Vec::new();
    for folder in ClusterFolder::all(storage).await.unwrap_or_default() {
        if let Ok(Some(bytes)) = storage.read(&format!("{}{KEY_FILE}", folder.path)).await {
            keys.push((folder, String::from_utf8_lossy(&bytes).into_owned()));
        }
    }
    keys
}

/// Returns the passphrases that this one has replaced at a URL.
pub(crate) async fn former_at(storage: &Storage, passphrase: &str) -> Vec<String> {
    let mut former = Vec::new();
    for (folder, locked) in current_keys(storage).await {
        let Some(key) = unlock(&locked, passphrase.into()) else { continue };
        let identities = Identities::of_passphrase(Box::new(key), passphrase.into());
        if let Ok(Some(text)) = folder.attachment(Attachment::FormerPassphrases, Some(&identities)).await {
            former.extend(names::split_passphrases(&String::from_utf8_lossy(&text)).map(str::to_owned));
        }
    }
    former
}

/// Returns whether a passphrase unlocks a backup's key.
pub(super) fn opens(locked: &str, passphrase: &str) -> bool {
    unlock(locked, passphrase.to_owned().into()).is_some()
}

/// Adds the key of another backup, if the same passphrase protects it, or one that it has replaced. Returns whether it does.
pub(super) async fn unlock_also(identities: &mut Identities, locked: &str, storage: &Storage) -> bool {
    let Some(passphrase) = identities.passphrase().map(str::to_owned) else { return false };
    let open = |text: &String| unlock(locked, text.as_str().into());

    let mut key = open(&passphrase).or_else(|| identities.former.iter().rev().find_map(open));
    if key.is_none() {
        let mut found = former_at(storage, &passphrase).await;
        found.retain(|text| !identities.former.contains(text));
        key = found.iter().rev().find_map(open);
        identities.former.extend(found);
    }

    let Some(key) = key else { return false };
    identities.keys.push(Box::new(key));
    true
}

/// Returns the passphrase, and the other readings of its line in the service's settings. systemd takes a comment behind
/// the value for a part of it, whereas an earlier `bramblectl` read the line as its author meant it.
fn readings(passphrase: &str, context: Context) -> Vec<String> {
    let mut readings = vec![passphrase.to_owned()];
    readings.extend(systemd::value_of(passphrase));

    if let Ok(Some(settings)) = context.installation().settings()
        && settings.unit().variable(VARIABLE) == Some(passphrase)
    {
        let own = settings.unit().surprises().iter().filter(|surprise| surprise.variable() == VARIABLE);
        readings.extend(own.map(|surprise| surprise.as_meant().to_owned()));
    }
    readings.dedup();
    readings
}
