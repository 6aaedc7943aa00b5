//! A restore takes old data, but the newest CAs, revocations and settings. Otherwise it would bring back what the owner has
//! withdrawn since, such as a passphrase that a colleague knows.

use std::cmp::Reverse;

use bramble_setup::service::PASSPHRASE;
use bramble_setup::shared::names::FORMER_PASSPHRASES;

use super::{Attachment, Backup, BackupList, ClusterFolder, Identities, passphrase};
use crate::cli::point_in_time::show;
use crate::cli::report::{Failure, FailureKind};
use crate::context::Context;

/// The newest backup of a cluster, if the owner's keys do not open it.
pub(super) struct LockedSecrets {
    made_at_s: u64,
    /// Its key, if a passphrase protects that.
    locked_key: Option<String>,
}

/// Adds the keys of the newest backups in `folders`, which are those of the lineage of `restored`, newest first.
pub(super) async fn unlock(
    identities: &mut Identities,
    folders: &[ClusterFolder],
    backups: &BackupList,
    restored: &Backup,
) -> Option<LockedSecrets> {
    let mut locked = None;
    for folder in folders.iter().rev() {
        let is_later = |other: &&Backup| other.folder != restored.folder || other.rank() > restored.rank();
        let mut later: Vec<_> =
            backups.0.iter().filter(|other| other.folder == folder.path).filter(is_later).collect();
        later.retain(|other| other.is_encrypted());
        later.sort_by_key(|other| Reverse(other.rank()));

        for backup in later {
            let Ok(manifest) = folder.required_manifest(backup).await else {
                // The manifest is unreadable, but the key in the directory still shows whether the passphrase has
                // changed.
                match passphrase::key_of(folder).await.filter(|_| identities.passphrase().is_some()) {
                    Some(key) if !passphrase::unlock_also(identities, &key, &folder.storage).await => {
                        locked = Some(LockedSecrets { made_at_s: backup.made_at_s, locked_key: Some(key) });
                        break;
                    }
                    _ => continue,
                }
            };

            if let Some(key) = &manifest.locked_key {
                passphrase::unlock_also(identities, key, &folder.storage).await;
            }
            if manifest.lists(Attachment::Settings) {
                let refusal = manifest.open(Some(identities), backup, "").err();
                let is_locked = refusal.is_some_and(|failure| failure.kind == FailureKind::NeedsFlag);
                let locked_key = manifest.locked_key.clone();
                locked = is_locked.then_some(LockedSecrets { made_at_s: backup.made_at_s, locked_key });
                break;
            }
        }
    }
    locked
}

impl LockedSecrets {
    /// Asks for the current passphrase, and makes it the one with which new backups are encrypted.
    pub(super) fn open(&self, identities: &mut Identities, context: Context) -> Result<(), Failure> {
        if let Some(key) = &self.locked_key
            && let Some(current) = passphrase::ask_for_current(key, context)
        {
            let earlier = std::mem::replace(identities, current);
            identities.add_earlier(earlier);
            return Ok(());
        }

        let remedy = match self.locked_key {
            Some(_) => format!(
                "Run this command on a terminal, or set {PASSPHRASE} to the current passphrase. If that \
                 does not open the earlier backup, also set {FORMER_PASSPHRASES} to the earlier passphrase"
            ),
            None => "Give --identity a file that has both private keys".to_owned(),
        };
        Err(Failure::new(format!(
            "the newest backup, of {}, has another passphrase or key. Without that passphrase or key, this \
             restore would bring back revoked certificates and retired secrets. {remedy}. If the current \
             passphrase or key is lost, add --accept-loss",
            show(self.made_at_s)
        )))
    }
}
