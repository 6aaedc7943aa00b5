//! Finds out whether a single member has started from an old copy of its card. Such a member has no peer that would
//! tell it.
//!
//! A backup of the member's store with a higher revision than the one at its start must be from another copy.
//! [`bramble_retention::StoreState`] says whether that copy is a clone. So the member makes no backup to a destination
//! until it has looked there. Until then, it remembers the state in which it started, the *baseline*, also across
//! restarts.
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bramble_machine::part_file;
use bramble_retention::History;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::OnceCell;

use super::error::BackupError;
use super::rollback::{self, NewestBackup, Response};
use super::{checks, timelines};
use crate::cluster::Cluster;
use crate::threads::run_blocking;

/// The state in which a store was before it served.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Baseline {
    pub(super) incarnation: u64,
    pub(super) revision: i64,
    /// The text of its [`History`]; `None` if the directory has not recorded one.
    #[serde(default)]
    pub(super) history: Option<String>,
}

impl Baseline {
    pub(super) fn history(&self) -> Option<History> {
        self.history.as_ref()?.parse().ok()
    }
}

/// The kinds of destination.
pub(super) const FOLDER: &str = "folder";
pub(super) const URL: &str = "url";

/// Saves the baseline for each kind of destination that is not configured at this start, so that a later start with
/// that destination can still compare.
pub(super) async fn postpone_absent(cluster: &Cluster) {
    let config = &cluster.config;
    for (kind, is_compared) in
        [(FOLDER, config.backup.is_some()), (URL, cluster.settings.applied().place().is_some())]
    {
        if !is_compared {
            let check = OldCopyCheck::new(kind);
            check.begin(cluster).await;
            check.postpone(cluster).await;
        }
    }
}

/// The comparison of a store with one destination.
pub(crate) struct OldCopyCheck {
    /// The destination's kind, which names the file with the baseline.
    kind: &'static str,
    /// Holds `None` if the member has peers, or a new store.
    baseline: OnceCell<Option<Baseline>>,
    completion: OnceCell<()>,
    /// Whether the baseline is still needed. The lock also guards its file.
    is_open: Arc<Mutex<bool>>,
}

impl OldCopyCheck {
    pub(super) fn new(kind: &'static str) -> OldCopyCheck {
        OldCopyCheck {
            kind,
            baseline: OnceCell::new(),
            completion: OnceCell::new(),
            is_open: Arc::new(Mutex::new(true)),
        }
    }

    /// Determines the baseline, which must happen before clients can write. Returns whether there is one.
    pub(crate) async fn begin(&self, cluster: &Cluster) -> bool {
        matches!(self.baseline(cluster).await, Ok(Some(_)))
    }

    /// Compares the store with the destination, unless that has been done. If `find_newer` finds a backup above the
    /// baseline, the member stops and waits for the operator. If clients have written meanwhile, it only reports a fault,
    /// because either choice then loses writes.
    ///
    /// # Errors
    /// The destination does not answer, or the member stops.
    pub(super) async fn complete<F>(
        &self,
        cluster: &Arc<Cluster>,
        find_newer: impl FnOnce(Baseline) -> F,
    ) -> Result<(), BackupError>
    where
        F: Future<Output = Result<Option<NewestBackup>, BackupError>>,
    {
        self.completion.get_or_try_init(|| self.compare(cluster, find_newer)).await?;
        if cluster.replica.failure.tripped() { Err(BackupError::Stopped) } else { Ok(()) }
    }

    async fn compare<F>(
        &self,
        cluster: &Arc<Cluster>,
        find_newer: impl FnOnce(Baseline) -> F,
    ) -> Result<(), BackupError>
    where
        F: Future<Output = Result<Option<NewestBackup>, BackupError>>,
    {
        // Compare only while the member is alone. Once it has peers, a newer backup may be one of theirs.
        if let Some(baseline) = self.baseline(cluster).await?
            && is_alone(cluster)
            && let Some(newer) = find_newer(baseline.clone()).await?
        {
            let is_unwritten = cluster.replica.view()?.revision() == baseline.revision;
            let response = if is_unwritten && newer.is_trusted { Response::Wait } else { Response::Report };
            rollback::record(cluster, baseline, newer, response).await?;
        }

        let path = self.path(cluster);
        let is_open = self.is_open.clone();
        let close = move || {
            *is_open.lock() = false;
            remove_durably(&path).map_err(|source| BackupError::RemoveBaseline { path, source })
        };
        run_blocking(&*cluster.environment.threads, close).await.ok_or(BackupError::Stopped)?
    }

    /// Saves the baseline for later starts if the destination has not answered yet. Call it before clients can write.
    pub(crate) async fn postpone(&self, cluster: &Cluster) {
        let Some(Some(baseline)) = self.baseline.get().cloned() else { return };
        let path = self.path(cluster);
        let is_open = self.is_open.clone();
        let save = move || {
            let is_open = is_open.lock();
            if *is_open { write(&path, &baseline) } else { Ok(()) }
        };

        if let Some(Err(error)) = run_blocking(&*cluster.environment.threads, save).await {
            tracing::warn!(%error, "cannot record that the backups were not compared with this store yet; \
                if the member restarts before it reaches them, it may not notice that it runs on an old \
                copy of its data");
        }
    }

    async fn baseline(&self, cluster: &Cluster) -> Result<Option<Baseline>, BackupError> {
        self.baseline.get_or_try_init(|| self.read_baseline(cluster)).await.cloned()
    }

    async fn read_baseline(&self, cluster: &Cluster) -> Result<Option<Baseline>, BackupError> {
        let replica = &cluster.replica;
        if !is_alone(cluster) {
            return Ok(None);
        }

        // After a restart, the store is stale until the log has been replayed.
        replica.barrier.pass().await?;
        let Some(incarnation) = replica.raft.incarnation().agreed() else { return Ok(None) };
        let revision = replica.view()?.revision();
        let history = timelines::noted(cluster).await?.map(|(history, _)| history.to_string());
        let present = Baseline { incarnation, revision, history };

        let path = self.path(cluster);
        let read = move || serde_json::from_slice::<Baseline>(&fs::read(path).ok()?).ok();
        let saved = run_blocking(&*cluster.environment.threads, read).await.flatten();
        Ok(Some(saved.filter(|saved| saved.incarnation == incarnation).unwrap_or(present)))
    }

    fn path(&self, cluster: &Cluster) -> PathBuf {
        let name = format!("baseline-{}.json", self.kind);
        cluster.environment.dir.resolve(&cluster.config.data_dir.join(checks::DIR).join(name))
    }
}

pub(super) fn is_alone(cluster: &Cluster) -> bool {
    cluster.replica.raft.members().peers.keys().eq([&cluster.replica.ids.member])
}

fn write(path: &Path, baseline: &Baseline) -> io::Result<()> {
    let text = serde_json::to_vec(baseline)?;
    if fs::read(path).is_ok_and(|saved| saved == text) {
        return Ok(());
    }

    let dir = part_file::directory_of(path);
    if !dir.is_dir() {
        fs::DirBuilder::new().mode(0o700).create(dir)?;
    }
    part_file::replace(path, &text)
}

/// Removes the baseline durably. If the file came back after a power cut, the member would take its own backups for
/// those of another copy.
fn remove_durably(path: &Path) -> io::Result<()> {
    if !path.is_file() {
        return Ok(());
    }
    fs::remove_file(path)?;
    File::open(part_file::directory_of(path))?.sync_all()
}
