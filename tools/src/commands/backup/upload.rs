//! The steps that a save by hand and a scheduled one share.

use std::io::Read;
use std::num::NonZeroU64;

use bramble_retention::Retention;
use bramble_setup::backups::backup_defaults;
use bramble_setup::backups::backup_url::BackupUrl;
use bramble_setup::shared::names::FORMER_PASSPHRASES;

use super::remote::VerifyPieces;
use super::remote_save_report::RemoteSaveReport;
use crate::cli::report::Failure;
use crate::context::Context;
use crate::files::new_store;
use crate::repository::{
    Attachment, ClusterFolder, Precedence, PruneOptions, Recipients, SaveOptions, SaveReport, SavedCluster,
    Storage,
};

/// How a backup goes to a URL.
pub(super) struct BackupUpload {
    /// The words of `--encrypt-to`. Without any, a passphrase applies if there is one.
    pub(super) encrypt_to: Vec<String>,
    /// The caller's name for that flag.
    pub(super) flag: &'static str,
    pub(super) keep: Option<Retention>,
    pub(super) rate: Option<NonZeroU64>,
    pub(super) verify: VerifyPieces,
    pub(super) context: Context,
}

/// The directory and the keys of a saved backup, which its attachments must use too. A second lookup of the
/// passphrase's key could give another key, because an overlapping save may have replaced it.
pub(super) struct SaveTarget {
    pub(super) folder: ClusterFolder,
    pub(super) recipients: Option<Recipients>,
}

impl BackupUpload {
    fn keys(&self) -> Vec<String> {
        backup_defaults::encrypt_to(self.encrypt_to.clone(), self.context.passphrase().is_some())
    }

    pub(super) fn recipients(&self) -> Result<Option<Recipients>, Failure> {
        let keys = self.keys();
        if backup_defaults::asks_for_plaintext(&keys) {
            Ok(None)
        } else {
            Recipients::read(&keys, self.context.passphrase())
        }
    }

    pub(super) async fn open(&self, url: &str) -> Result<Storage, Failure> {
        if let Some(folder) = BackupUrl(url).folder() {
            new_store::check_mounted(&folder)?;
        }

        // Backups contain every secret, so local backup files must not be readable by other users.
        rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
        Ok(self.verify.open(url, self.context).await?.with_rate(self.rate))
    }

    pub(super) async fn refuse_unwanted_plaintext(&self, folder: &ClusterFolder) -> Result<(), Failure> {
        if self.keys().is_empty() { folder.check_plaintext(self.flag).await } else { Ok(()) }
    }

    pub(super) async fn save(
        &self,
        folder: ClusterFolder,
        cluster: SavedCluster,
        image: impl Read + Send + 'static,
        mut options: SaveOptions,
    ) -> Result<(SaveTarget, SaveReport), Failure> {
        let unlocked = folder.unlock_passphrase(&mut options.recipients).await;
        let target = SaveTarget { folder, recipients: options.recipients.clone() };
        let saved = async {
            unlocked?;
            // Upload the former passphrases first, so that the passphrase of the newest backup always opens the earlier
            // backups.
            self.attach_former_passphrases(&target).await?;
            target.folder.save(cluster, image, options).await
        };

        let report = saved.await;
        if let (Err(_), Some(keep)) = (&report, self.keep.clone()) {
            // Free some space, so that the storage does not stay full. Ignore errors, so that the original save error
            // is reported.
            let _ = target.folder.free(&PruneOptions::new(keep)).await;
        }
        Ok((target, report?))
    }

    async fn attach_former_passphrases(&self, target: &SaveTarget) -> Result<(), Failure> {
        let (Some(former), Some(recipients)) =
            (self.context.variable(FORMER_PASSPHRASES), &target.recipients)
        else {
            return Ok(());
        };
        target
            .folder
            .attach(Attachment::FormerPassphrases, former.as_bytes(), Some(recipients), Precedence::Replaces)
            .await
    }

    /// Removes the backups before the saved one that the rules do not keep. A failure goes into the report.
    pub(super) async fn prune(
        &self,
        folder: &ClusterFolder,
        saved: &mut RemoteSaveReport,
        kept_until_s: u64,
    ) {
        let Some(keep) = self.keep.clone() else { return };
        let before = Some(saved.report.saved.backup.clone());
        let options = PruneOptions { kept_until_s, before, ..PruneOptions::new(keep) };
        saved.prune_error = folder.prune(&options, &mut saved.pruned).await.err().map(|failure| failure.text);
    }
}
