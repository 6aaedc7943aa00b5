//! Chooses the backup to read. Anyone who can write to the storage can add an unencrypted one, so an owner who has a key
//! gets only what is encrypted.
use super::{Backup, BackupList, Choice, passphrase};
use crate::cli::report::Failure;

pub(crate) struct TrustedChoice {
    pub(crate) backup: Backup,
    pub(crate) warning: Option<String>,
}

impl BackupList {
    /// Like [`BackupList::choose`]. `has_identity` says whether a private key was given.
    pub(crate) fn choose_trusted(
        &self,
        url: &str,
        choice: Choice,
        has_identity: bool,
    ) -> Result<TrustedChoice, Failure> {
        let has_key = has_identity || passphrase::from_env().is_some();

        if has_key && self.0.iter().any(Backup::is_encrypted) {
            let encrypted = BackupList(self.0.iter().filter(|backup| !backup.is_plain()).cloned().collect());
            let backup = encrypted.choose(url, choice).map_err(|failure| match self.choose(url, choice) {
                Ok(_) => Failure::new(format!("{}. {TO_READ_PLAIN}", failure.text)),
                Err(_) => failure,
            })?;

            let is_skipped = self.choose(url, choice).map_or(true, Backup::is_plain);
            let warning =
                is_skipped.then(|| format!("ignoring the backups that are not encrypted. {TO_READ_PLAIN}"));
            return Ok(TrustedChoice { backup: backup.clone(), warning });
        }

        let backup = self.choose(url, choice)?.clone();
        let has_encrypted = self.0.iter().any(|other| other.folder == backup.folder && other.is_encrypted());
        let warning = match (backup.is_plain(), has_key, has_encrypted) {
            (true, true, _) => Some(format!("a key was given, but no backup here is encrypted. {FORGEABLE}")),
            (true, _, true) => Some(format!(
                "this backup is not encrypted, but others are. {FORGEABLE} For the newest encrypted one, with its CAs and \
                 settings, give its key with --identity or BRAMBLE_BACKUP_PASSPHRASE"
            )),
            _ => None,
        };
        Ok(TrustedChoice { backup, warning })
    }
}

const FORGEABLE: &str = "Anyone who can write to the storage could have made this one.";
const TO_READ_PLAIN: &str = "Anyone who can write to the storage can add an unencrypted backup; to read one that is yours, run \
     the command without a key or passphrase, and with BRAMBLE_BACKUP_SERVICE=off";
