//! The point up to which a member has shipped its changes. No reader knows the times of later ones.
use super::single_files::as_url;
use super::{Backup, BackupList, Choice, ImageOrigin, Storage, TrustedChoice};
use crate::cli::point_in_time::seconds;
use crate::cli::report::Failure;

pub(crate) struct ChainEnd {
    storage: Storage,
    /// The newest backup, which the changes follow.
    backup: Backup,
}

impl ChainEnd {
    /// Returns the end of the shipped changes, if `origin` selects a later state by its time alone.
    pub(crate) async fn before_time_of(origin: &ImageOrigin) -> Result<Option<ChainEnd>, Failure> {
        let Some(url) = as_url(&origin.file) else { return Ok(None) };
        let Choice { at: Some(at), revision: None } = origin.choice() else { return Ok(None) };

        let storage = Storage::open_with_login(&url).await?;
        let all = BackupList::find(&storage).await?;
        let TrustedChoice { backup, trusted, .. } =
            all.choose_trusted(&url, origin.choice(), origin.trust_flags())?;

        let is_continued = backup.has_chain() && *trusted.newest_since(&backup) == backup;
        let is_before_time = backup.at_its_reach().made_at_s < seconds(at);
        Ok((is_continued && is_before_time).then_some(ChainEnd { storage, backup }))
    }

    /// Returns the URL of the cluster's directory.
    pub(crate) fn directory(&self) -> String {
        format!("{}/{}", self.storage.url(), self.backup.cluster())
    }

    /// Returns the newest revision that was saved when the end was found.
    pub(crate) fn revision(&self) -> i64 {
        self.backup.reach()
    }

    /// Returns whether changes or a new backup have saved `revision` since.
    pub(crate) async fn has_reached(&self, revision: i64) -> Result<bool, Failure> {
        let all = BackupList::find(&self.storage).await?;
        Ok(all.0.iter().any(|backup| backup.folder == self.backup.folder && backup.reach() >= revision))
    }
}
