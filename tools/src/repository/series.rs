//! Reads the backups at a URL or in a folder one after another, with one login and one prompt for the passphrase.
use std::collections::BTreeSet;
use std::path::Path;

use bramble_setup::internal::backup_url::BackupUrl;
use bramble_store::shell;

use super::download::Reassembly;
use super::single_files::{as_url, choose_in_folder};
use super::{
    Backup, BackupList, Choice, ClusterFolder, Identities, ImageOrigin, LocalImage, Storage, TrustedChoice,
    lineage, login, passphrase,
};
use crate::cli::report::Failure;

/// The backup that an [`ImageOrigin`] selects, and its predecessors.
pub(crate) struct BackupSeries<'a> {
    origin: &'a ImageOrigin,
    /// Newest first.
    pub(crate) backups: Vec<Backup>,
    /// `None` for a folder of single files.
    storage: Option<Storage>,
    identities: Option<Identities>,
    /// The passphrase-protected keys that have been tried.
    tried_keys: BTreeSet<String>,
}

impl<'a> BackupSeries<'a> {
    /// Returns `None` if the origin is a single backup.
    pub(crate) async fn of(origin: &'a ImageOrigin) -> Result<Option<BackupSeries<'a>>, Failure> {
        if origin.is_data_dir() {
            Ok(None)
        } else if let Some(url) = as_url(&origin.file) {
            BackupSeries::at_url(origin, &url).await.map(Some)
        } else if origin.file.is_dir() {
            BackupSeries::in_folder(origin).map(Some)
        } else {
            Ok(None)
        }
    }

    async fn at_url(origin: &'a ImageOrigin, url: &str) -> Result<BackupSeries<'a>, Failure> {
        let identities = origin.identity.as_deref().map(Identities::read).transpose()?;
        let storage = login::open(url).await?;
        let all = BackupList::find(&storage).await?;
        let TrustedChoice { backup: newest, trusted, warning, .. } =
            all.choose_trusted(url, origin.choice(), origin.trust_flags())?;
        for warning in all.warnings(&storage).into_iter().chain(warning) {
            eprintln!("Warning: {warning}");
        }

        if trusted.0.len() < all.0.len() && !origin.unencrypted {
            eprintln!(
                "Note: unencrypted backups are not searched, because the storage could have forged them"
            );
        }

        let backups = trusted.back_from(&newest, BackupUrl(url).history(), origin.choice());
        Ok(BackupSeries { origin, backups, storage: Some(storage), identities, tried_keys: BTreeSet::new() })
    }

    fn in_folder(origin: &'a ImageOrigin) -> Result<BackupSeries<'a>, Failure> {
        let all = BackupList::in_folder(&origin.file)?;
        let newest = choose_in_folder(&origin.file, &all, origin.choice())?;

        let backups = all.back_from(newest, None, origin.choice());
        Ok(BackupSeries { origin, backups, storage: None, identities: None, tried_keys: BTreeSet::new() })
    }

    /// Returns one of the backups as an image file.
    pub(crate) async fn read(&mut self, backup: &Backup, scratch: &Path) -> Result<LocalImage, Failure> {
        let Some(storage) = &self.storage else {
            return ImageOrigin::of(&backup.file.clone().unwrap_or_default(), None).local(scratch).await;
        };

        // Each directory has a key of its own under the passphrase.
        let manifest = ClusterFolder::beside(storage, backup).required_manifest(backup).await?;
        if let Some(locked) = &manifest.locked_key
            && self.tried_keys.insert(locked.clone())
            && let Some(identities) = &mut self.identities
        {
            passphrase::unlock_also(identities, locked);
        }

        let mut local = LocalImage::of(&self.origin.file, scratch);
        let folder = local.folder()?;
        local.path = folder.join("image");

        let mut reassembly = Reassembly::of(storage, backup, self.identities.take());
        reassembly.accepts_loss = self.origin.accept_loss;
        let written = reassembly.write_file(&local.path, &folder).await;
        self.identities = reassembly.identities;
        written.map(|()| local)
    }

    /// Returns whether the failure to read `backup` is its own, so that older ones are worth trying. It is not if there
    /// is no key at all, or if the storage has stopped responding.
    pub(crate) async fn can_skip(&self, backup: &Backup) -> bool {
        let Some(storage) = &self.storage else { return true };
        let lacks_key = backup.is_encrypted() && self.identities.is_none();
        !lacks_key && ClusterFolder::beside(storage, backup).backups().await.is_ok()
    }

    /// Returns the arguments with which another command reads this backup, quoted for a shell.
    pub(crate) fn arguments_for(&self, backup: &Backup) -> String {
        if let Some(file) = &backup.file {
            return shell::command("{}", &[file]);
        }

        let mut words = shell::command("{}", &[&self.origin.file]);
        words += &format!(" --revision {} --at {}", backup.revision, backup.made_at());
        if let Some(identity) = &self.origin.identity {
            words += &shell::command(" --identity {}", &[identity]);
        }
        if self.origin.unencrypted {
            words += " --unencrypted";
        }
        if self.origin.accept_loss {
            words += " --accept-loss";
        }
        words
    }
}

impl BackupList {
    /// Returns `newest` and the backups before it in its lineage.
    fn back_from(&self, newest: &Backup, history: Option<&str>, choice: Choice) -> Vec<Backup> {
        let lineage =
            lineage::lineages(&self.0, history).into_iter().find(|lineage| lineage.contains(&newest));
        let lineage = lineage.unwrap_or_else(|| vec![newest]);

        let earlier = lineage.into_iter().skip_while(|backup| *backup != newest);
        earlier.filter(|backup| choice.admits(backup)).cloned().collect()
    }
}
