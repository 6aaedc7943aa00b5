//! The paths that remote backups need on this machine: the directory of a `file://` URL, and the files with keys. Each may
//! be on a share that hangs, so only the backup I/O thread touches them.
use std::sync::Arc;

use tokio::time::timeout;

use super::RemoteBackups;
use crate::backups::FolderError;
use crate::backups::mount::Mount;
use crate::threads::HUNG_PATH_TIMEOUT;

impl RemoteBackups {
    /// Takes the first look at the paths. If one hangs, that continues in the background.
    pub(crate) async fn prepare(self: &Arc<Self>) {
        let this = self.clone();
        let prepared = self.files.work(move || {
            // The first backup reports an error.
            let _ = this.check_paths();
            if let Some(warning) = this.device_warning() {
                tracing::warn!(url = this.settings.place(), "{warning}");
            }
        });

        if timeout(HUNG_PATH_TIMEOUT, prepared).await.is_err() {
            tracing::warn!(
                url = self.settings.place(),
                "the backup directory or a file with keys does not respond; backups will fail until it does"
            );
        }
    }

    /// Reads the keys for the status, and checks that the directory is on its disk.
    pub(super) fn check_paths(&self) -> Result<(), FolderError> {
        self.key_tags.read_public_keys(self.settings.keys());
        self.mount.as_ref().map_or(Ok(()), Mount::check)
    }
}
