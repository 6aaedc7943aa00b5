//! Tells a drill from a continuation. Both stores were restored from an original's backups, but only after a drill does
//! the original still run. The original then leaves a marker in its own directory, so that no later restore takes the
//! copy for its replacement.
//!
//! The operator ends the competition by setting one store's data aside. The members of that store then record this in
//! its directory.
use bramble_retention::legacy::{EtcdBackup, fork_of_etcd};
use bramble_setup::backups::abandoned::AbandonedStore;
use bytes::Bytes;

use super::ClusterFolder;
use super::file_key::short_hash;
use crate::cli::report::Failure;

/// Followed by the name of the copy's directory.
const OUTLIVED: &str = "outlived-";
/// Followed by a revision, and the directory of the store that was chosen.
const ABANDONED: &str = "abandoned-";
/// Like [`ABANDONED`], but inferred by a restored etcd, which may be a drill. So [`OUTLIVED`] overrules it.
const CONTINUED: &str = "continued-";
/// Followed by the hash of something that an etcd keeps through a restore.
const ETCD_IDENTITY: &str = "etcd-";
/// An etcd with this directory's cluster ID has started without its data.
const DATA_LOST: &str = "data-lost";
/// Followed by a Unix time. A member without a schedule of its own prunes no backup that was made until then.
const KEPT: &str = "kept-";

/// The names of the files in a store's directory.
#[derive(Default)]
pub(super) struct CopyMarkers(Vec<String>);

impl CopyMarkers {
    pub(super) fn has_lost_data(&self) -> bool {
        self.0.iter().any(|name| name == DATA_LOST)
    }

    pub(super) fn outlived(&self) -> Vec<String> {
        self.0.iter().filter_map(|name| name.strip_prefix(OUTLIVED)).map(str::to_owned).collect()
    }

    /// Returns the directories of the stores for which the operator has given up this revision.
    pub(super) fn abandoned_for(&self, revision: i64) -> Vec<String> {
        let outlived = self.outlived();
        let mut chosen = self.covering(CONTINUED, revision);
        chosen.retain(|directory| !outlived.contains(directory));
        chosen.extend(self.covering(ABANDONED, revision));
        chosen
    }

    /// Returns the directories in the markers of one kind that reach up to this revision.
    fn covering(&self, kind: &str, revision: i64) -> Vec<String> {
        let directory = |name: &String| {
            let (last, directory) = name.strip_prefix(kind)?.split_once('-')?;
            (revision <= last.parse().ok()?).then(|| directory.to_owned())
        };
        self.0.iter().filter_map(directory).collect()
    }
}

impl ClusterFolder {
    pub(super) async fn copy_markers(&self) -> Result<CopyMarkers, Failure> {
        let entries = self.storage.list_unless_known(&self.path).await?;
        Ok(CopyMarkers(entries.into_iter().map(|entry| entry.name).collect()))
    }

    pub(super) fn name(&self) -> &str {
        self.path.trim_end_matches('/')
    }

    async fn add_marker(&self, name: String) -> Result<(), Failure> {
        if !self.copy_markers().await?.0.contains(&name) {
            let path = format!("{}{name}", self.path);
            let content = Bytes::from_static(b"\n");
            self.storage.retried(|| self.storage.create(&path, &content)).await?;
        }
        Ok(())
    }

    /// Returns the time of the newest backup that the directory had at the first call; 0 for none.
    pub(crate) async fn keep_earlier(&self) -> Result<u64, Failure> {
        let markers = self.copy_markers().await?;
        let times = markers.0.iter().filter_map(|name| name.strip_prefix(KEPT)?.parse().ok());
        if let Some(until_s) = times.min() {
            return Ok(until_s);
        }

        let until_s = self.backups().await?.iter().map(|(backup, _)| backup.made_at_s).max().unwrap_or(0);
        self.add_marker(format!("{KEPT}{until_s}")).await?;
        Ok(until_s)
    }

    pub(super) async fn mark_data_lost(&self) -> Result<(), Failure> {
        self.add_marker(DATA_LOST.to_owned()).await
    }

    /// Records that a member has left another store for this one.
    pub(crate) async fn mark_abandoned(&self, store: AbandonedStore) -> Result<(), Failure> {
        match ClusterFolder::of_incarnation(&self.storage, store.incarnation).await? {
            Some(left) => left.add_marker(format!("{ABANDONED}{}-{}", store.revision, self.name())).await,
            None => Ok(()),
        }
    }

    /// Lets the etcd that has just saved supersede the etcd that it was restored from. etcd records no predecessor, and
    /// a restore changes its cluster ID. So the predecessor is taken to be an etcd that has the same identity, and
    /// whose backups this one seems to continue.
    pub(crate) async fn continue_etcd(&self, identities: &[String]) -> Result<(), Failure> {
        // If another etcd has continued this one, this etcd has outlived a drill, or has begun again with its old
        // cluster ID. Only the operator knows which data counts.
        for continuation in self.copy_markers().await?.covering(CONTINUED, 0) {
            self.add_marker(format!("{OUTLIVED}{continuation}")).await?;
        }

        let marker = |identity: &String| format!("{ETCD_IDENTITY}{}", short_hash(identity.as_bytes()));
        let markers: Vec<_> = identities.iter().map(marker).collect();
        for marker in &markers {
            self.add_marker(marker.clone()).await?;
        }

        let own = self.etcd_backups().await?;
        for other in ClusterFolder::all(&self.storage).await? {
            if other.path == self.path
                || !other.copy_markers().await?.0.iter().any(|name| markers.contains(name))
            {
                continue;
            }

            if let Some(fork) = fork_of_etcd(&own, &other.etcd_backups().await?) {
                other.add_marker(format!("{CONTINUED}{fork}-{}", self.name())).await?;
            }
        }
        Ok(())
    }

    async fn etcd_backups(&self) -> Result<Vec<EtcdBackup>, Failure> {
        let listed = self.backups().await?.into_iter().map(|(backup, _)| backup);
        Ok(listed
            .map(|backup| EtcdBackup { revision: backup.revision, made_at_s: backup.made_at_s })
            .collect())
    }

    /// Lets whatever is restored from `earlier` supersede this directory too.
    pub(super) async fn inherit_etcd_identity(&self, earlier: &ClusterFolder) -> Result<(), Failure> {
        for name in earlier.copy_markers().await?.0.into_iter().filter(|name| name.starts_with(ETCD_IDENTITY))
        {
            self.add_marker(name).await?;
        }
        Ok(())
    }

    /// Marks the stores that continue this one, which is running. Returns a warning for each.
    pub(crate) async fn mark_copies(&self) -> Result<Vec<String>, Failure> {
        let mut warnings = Vec::new();
        for other in ClusterFolder::all(&self.storage).await? {
            if other.path == self.path || !other.competes_with(self).await? {
                continue;
            }

            let copy = other.name();
            self.add_marker(format!("{OUTLIVED}{copy}")).await?;
            warnings.push(format!(
                "another store was restored from these backups and saves to {copy}, so a restore will ask \
                 which of the two stores you mean; if that was a drill, stop the other store and delete \
                 that directory"
            ));
        }
        Ok(warnings)
    }

    /// Returns whether this store continues `original`, and has not been given up for it.
    async fn competes_with(&self, original: &ClusterFolder) -> Result<bool, Failure> {
        let Some(newest) = self.backups().await?.into_iter().map(|(backup, _)| backup).max() else {
            return Ok(false);
        };
        let Some(Ok(manifest)) = self.manifest_if_readable(&newest).await? else { return Ok(false) };
        if manifest
            .descent
            .history
            .as_ref()
            .and_then(|history| history.fork_from_store(original.name()))
            .is_none()
        {
            return Ok(false);
        }

        let chosen = self.copy_markers().await?.abandoned_for(newest.revision);
        Ok(!chosen.iter().any(|name| name == original.name()))
    }
}
