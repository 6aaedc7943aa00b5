//! Keeps a URL that the owner has written down useful after a restore, which sends the later backups to a new directory.
use bramble_core::shell::quoted;
use bramble_setup::backups::backup_url::BackupUrl;
use bramble_setup::redact::without_secrets;

use super::{Backup, BackupList, Storage};
use crate::context::Context;

/// All backups around a URL that names one directory.
pub(super) struct Repository {
    pub(super) storage: Storage,
    /// Those that count.
    pub(super) all: BackupList,
    /// A backup of that directory, as `all` lists it.
    pub(super) same: Backup,
}

impl Repository {
    /// Returns `None` if `url` names no directory, or the login is limited to it.
    pub(super) async fn around(url: &str, backup: &Backup, context: Context) -> Option<Repository> {
        let repository = BackupUrl(url).repository();
        let directory =
            BackupUrl(url).place().strip_prefix(BackupUrl(&repository).place())?.strip_prefix('/')?;

        let storage = Storage::open(&repository, context).ok()?;
        let all = BackupList::find(&storage).await.ok()?.trusted();
        let same =
            all.0.iter().find(|other| other.cluster() == directory && other.name() == backup.name())?.clone();
        Some(Repository { storage, all, same })
    }
}

/// Warns if `url` names one directory, whose last backup is `last`, and a later store continues it in another.
pub(super) async fn warning_of_newer(url: &str, last: &Backup, context: Context) -> Option<String> {
    let Repository { storage, all, same } = Repository::around(url, last, context).await?;
    let newest = all.newest_since(&same);
    (newest.cluster() != same.cluster()).then(|| {
        format!(
            "newer data exists. The cluster of this URL was restored later, and its newest backup is of \
             {}, with revision {}. To get that backup, use the URL {}",
            newest.made_at(),
            newest.revision,
            all.shortest_url(&storage, newest)
        )
    })
}

/// Names the etcd that `chosen` supersedes. If that was lost before it could outlive a drill, nothing shows which was which.
pub(super) fn note_on_former_etcd(url: &str, all: &BackupList, chosen: &Backup) -> Option<String> {
    let former =
        all.0.iter().filter(|backup| backup.history().is_none() && backup.is_abandoned_for(chosen)).max()?;
    Some(format!(
        "this backup of {} is from a restored etcd. If that restore was only a drill, use the URL {} for \
         the original etcd, which last saved at {}",
        chosen.made_at(),
        without_secrets(&quoted(&all.url_of(BackupUrl(url), former))),
        former.made_at()
    ))
}
