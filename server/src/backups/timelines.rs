//! Records the timelines from which backups were taken. A copy of the data directory knows only the timelines that existed
//! when it was copied. The copy therefore never mistakes the original's later backups for its own, and never prunes them.
//! See [`History`].
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::note;
use bramble_retention::History;
use bramble_setup::rollback::RollbackRecord;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::error::BackupError;
use super::old_copy::{self, is_alone};
use super::rollback;
use crate::cluster::Cluster;
use crate::environment::Environment;
use crate::replica::Replica;
use crate::threads::run_blocking;

/// Returns the history of this data directory, and the last revision that is known to be on its timeline.
pub(super) async fn noted(cluster: &Cluster) -> Result<Option<(History, i64)>, BackupError> {
    let disk = cluster.environment.disk.clone();
    let dir = cluster.config.data_dir.clone();
    let read = move || History::from_note(&Marker::History.text(&*disk, &dir));
    run_blocking(&*cluster.environment.threads, read).await.ok_or(BackupError::Stopped)
}

/// Maintains the backup history file in the data directory.
pub(crate) struct Timelines {
    data_dir: PathBuf,
    environment: Environment,
    /// The timeline of this run, created on first use. The lock also guards the file.
    start: Mutex<Option<History>>,
    /// False until the start has compared the last run's timeline with the backups, or has saved that timeline for a
    /// later comparison.
    has_begun: watch::Sender<bool>,
}

/// The store that a member runs, and its state.
#[derive(Clone, Copy)]
struct RunningStore {
    incarnation: u64,
    revision: i64,
    has_peers: bool,
}

impl Timelines {
    pub(crate) fn new(data_dir: &Path, environment: &Environment) -> Arc<Timelines> {
        Arc::new(Timelines {
            data_dir: data_dir.to_owned(),
            environment: environment.clone(),
            start: Mutex::default(),
            has_begun: watch::Sender::new(false),
        })
    }

    /// Begins the timeline of this run. Call it after the look for newer backups, and before clients can write.
    pub(crate) async fn begin(self: &Arc<Self>, cluster: &Arc<Cluster>) {
        // If this fails, the first backup begins the timeline.
        let _ = self.record_fork(cluster).await;
        self.has_begun.send_replace(true);
    }

    async fn record_fork(self: &Arc<Self>, cluster: &Arc<Cluster>) -> Result<(), BackupError> {
        let replica = &cluster.replica;
        if !is_alone(cluster) {
            return Ok(());
        }

        let own = replica.raft.incarnation();
        let former = cluster.situation.former.incarnation;
        let last_run = noted(cluster).await?.map(|(history, _)| history).filter(|it| it.is_run_of(own.id));
        let has_run = last_run.is_some();
        let is_recovered = own.was_recovered_from(former);
        if has_run {
            old_copy::postpone_absent(cluster).await;
        } else if cluster.settings.applied().live.destinations.is_empty() && !is_recovered {
            return Ok(());
        }

        let revision = if replica.failure.tripped() {
            // The member is stopping because of a rollback. After `keep`, the same backups must not stop it again, so
            // the timeline begins now. If the rollback could not be recorded, they must stop it again.
            let record = rollback::recorded(cluster).await?.filter(RollbackRecord::makes_member_wait);
            record.ok_or(BackupError::Stopped)?.own_revision
        } else {
            // After a restart, the store is stale until the log has been replayed.
            replica.barrier.pass().await?;
            replica.view()?.revision()
        };
        let Some(incarnation) = replica.raft.incarnation().agreed() else { return Ok(()) };
        let store = RunningStore { incarnation, revision, has_peers: false };
        if !replica.failure.tripped() {
            *self.start.lock() = last_run.and_then(|history| history.resumed_in_loop(revision));
        }

        // Other members may have made the backups of the former store, so the store's name stands for all of its
        // timelines.
        let replaced = (is_recovered && !has_run).then(|| History::of_cluster(former.id));
        let this = self.clone();
        run_blocking(&*self.environment.threads, move || this.write(store, replaced)).await;
        Ok(())
    }

    /// Records that a backup of this revision is about to be made, and returns the backup's history. Returns `None` if the
    /// cluster has no incarnation.
    pub(crate) async fn record(self: &Arc<Self>, replica: &Replica, revision: i64) -> Option<History> {
        self.has_begun.subscribe().wait_for(|has_begun| *has_begun).await.ok()?;

        let incarnation = replica.raft.incarnation().id;
        let has_peers = replica.raft.members().peers.len() != 1;
        if has_peers && incarnation == 0 {
            return None;
        }

        let store = RunningStore { incarnation, revision, has_peers };
        let this = self.clone();
        run_blocking(&*self.environment.threads, move || this.write(store, None)).await
    }

    /// `replaced` is a store that has ended at this revision.
    fn write(&self, store: RunningStore, replaced: Option<History>) -> History {
        let RunningStore { incarnation, revision, has_peers } = store;
        let mut start = self.start.lock();
        let own = if has_peers {
            History::of_cluster(incarnation)
        } else {
            let new_timeline = || History::of_start(incarnation, self.environment.entropy.next_u64());
            start.get_or_insert_with(new_timeline).clone()
        };

        // If the file is missing, earlier backups are treated as a different history and are never pruned.
        let disk = &*self.environment.disk;
        let stored = Marker::History.text(disk, &self.data_dir);
        let mut noted = stored.clone();
        if let Some(replaced) = replaced {
            noted = replaced.noted(revision, &noted).1;
        }
        if noted.is_empty() && !has_peers {
            noted = History::before_records(incarnation).noted(revision, "").1;
        }

        let (history, body) = own.noted_by_member(incarnation, revision, &noted);
        if body != stored
            && let Err(error) = note::write(disk, &self.data_dir, note::HISTORY, &body)
        {
            tracing::warn!(%error, "cannot record the timeline in the data directory; after a restart, the \
                member will take the backups of this run for those of another history, and will not prune \
                them");
        }
        history
    }
}
