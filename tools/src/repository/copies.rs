//! Tells a drill from a successor. Both continue a store's backups, but only after a drill does that store still run. It
//! then leaves a marker in its own directory, so that no restore takes the copy for its replacement.
use bytes::Bytes;

use super::ClusterFolder;
use crate::cli::report::Failure;

/// Followed by the name of the copy's directory.
const MARKER: &str = "outlived-";

impl ClusterFolder {
    pub(super) async fn outlived(&self) -> Result<Vec<String>, Failure> {
        let entries = self.storage.list(&self.path).await?;
        Ok(entries.iter().filter_map(|entry| entry.name.strip_prefix(MARKER)).map(str::to_owned).collect())
    }

    /// Marks the stores that continue this one, which is running. Returns a warning for each.
    pub(crate) async fn mark_copies(&self) -> Result<Vec<String>, Failure> {
        let mut warnings = Vec::new();
        for other in ClusterFolder::all(&self.storage).await? {
            if other.path == self.path || !other.continues(self).await? {
                continue;
            }

            let copy = other.path.trim_end_matches('/').to_owned();
            if !self.outlived().await?.contains(&copy) {
                let marker = format!("{}{MARKER}{copy}", self.path);
                let content = Bytes::from_static(b"\n");
                self.storage.retried(|| self.storage.create(&marker, &content)).await?;
            }
            warnings.push(format!(
                "another store was restored from these backups and saves to {copy}, so a restore must choose between \
                 the two; if that was a drill, stop it and delete that directory"
            ));
        }
        Ok(warnings)
    }

    async fn continues(&self, original: &ClusterFolder) -> Result<bool, Failure> {
        let Some(newest) = self.backups().await?.into_iter().map(|(backup, _)| backup).max() else {
            return Ok(false);
        };
        let Some(Ok(manifest)) = self.manifest_if_readable(&newest).await? else { return Ok(false) };
        Ok(manifest
            .descent
            .history
            .as_ref()
            .is_some_and(|history| history.includes(original.path.trim_end_matches('/'), 0)))
    }
}
