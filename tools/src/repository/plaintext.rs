//! Decides whether a backup may go out in plaintext although the owner has not asked for that.
use bramble_setup::backups::backup_url::BackupUrl;
use bramble_setup::service::PASSPHRASE;

use super::{Backup, BackupList, ClusterFolder};
use crate::cli::report::Failure;

impl ClusterFolder {
    /// Fails unless the URL has only plaintext backups, or is a new one on this machine. `flag` is the caller's name for
    /// `--encrypt-to`.
    pub(crate) async fn check_plaintext(&self, flag: &str) -> Result<(), Failure> {
        let backups = match BackupList::find(&self.storage).await {
            Ok(all) => all,
            // The login may be limited to the cluster's own directory.
            Err(_) => BackupList::of(vec![ClusterFolder::at(&self.storage, &self.path)]).await?,
        };

        // Even a loopback address may be a tunnel to another machine.
        let url = BackupUrl(self.storage.url());
        let is_local = url.place().to_ascii_lowercase().starts_with("file://");

        let problem = if backups.has_encrypted() {
            "has encrypted backups, so a restore would ignore one in plaintext"
        } else if !is_local && !backups.0.iter().any(Backup::is_plain) {
            "is on another machine, where a backup in plaintext would expose all values"
        } else {
            return Ok(());
        };
        Err(Failure::new(format!(
            "nothing was saved, because {} {problem}. To encrypt the backup, set {PASSPHRASE}, or give \
             {flag} a public key. To save in plaintext anyway, add {flag}=none",
            url.shown()
        )))
    }
}
