//! Notices that the cluster is older than its own newest backup: see [`RollbackRecord`].
use std::sync::Arc;

use bramble_health::Rollback;
use bramble_setup::layout;
use bramble_setup::rollback::RollbackRecord;

use super::error::BackupError;
use crate::cluster::Cluster;
use crate::threads::run_blocking;

/// The backup with the highest revision at a destination, among those of this store.
pub(super) struct NewestBackup {
    pub(super) revision: i64,
    pub(super) made_at_s: u64,
    /// See [`RollbackRecord::source`].
    pub(super) source: String,
}

/// Returns the record of the present store.
pub(super) async fn recorded(cluster: &Arc<Cluster>) -> Result<Option<RollbackRecord>, BackupError> {
    let shared = cluster.clone();
    run_blocking(&*cluster.environment.threads, move || read(&shared)).await.ok_or(BackupError::Stopped)?
}

fn read(cluster: &Cluster) -> Result<Option<RollbackRecord>, BackupError> {
    let incarnation = cluster.replica.raft.incarnation().agreed();
    let record = RollbackRecord::try_read(&*cluster.environment.disk, &cluster.config.data_dir)?;
    Ok(record.filter(|record| Some(record.incarnation) == incarnation))
}

/// Records a rollback if a backup that exists already is ahead of the cluster. Returns whether it is.
///
/// # Errors
/// The cluster's revision is unknown.
pub(super) async fn compare(cluster: &Arc<Cluster>, newest: NewestBackup) -> Result<bool, BackupError> {
    let replica = &cluster.replica;
    if replica.view()?.revision() >= newest.revision {
        return Ok(false);
    }

    // This member may only lag.
    replica.barrier.pass().await?;
    let own_revision = replica.view()?.revision();
    let Some(incarnation) = replica.raft.incarnation().agreed().filter(|_| own_revision < newest.revision)
    else {
        return Ok(false);
    };
    if recorded(cluster).await?.is_some_and(|known| known.backup_revision >= newest.revision) {
        return Ok(true);
    }

    let mut record = RollbackRecord::default();
    record.incarnation = incarnation;
    record.own_revision = own_revision;
    record.backup_revision = newest.revision;
    // The clock of an old card may be behind.
    record.found_at_s = cluster.environment.calendar.now_s().max(newest.made_at_s);
    record.source = newest.source;

    let rollback = describe(cluster, &record);
    tracing::error!("this store {rollback}. {}", rollback.advice());

    let shared = cluster.clone();
    let write = move || record.write(&*shared.environment.disk, &shared.config.data_dir);
    if let Some(Err(error)) = run_blocking(&*cluster.environment.threads, write).await {
        tracing::warn!(%error, "cannot record the rollback; it is reported again at the next backup");
    }
    Ok(true)
}

/// Returns the rollback that the operator has not accepted. Blocks. The backups report an unusable record.
pub(crate) fn unaccepted(cluster: &Cluster) -> Option<Rollback> {
    read(cluster).ok()?.filter(|record| !record.is_accepted).map(|record| describe(cluster, &record))
}

fn describe(cluster: &Cluster, record: &RollbackRecord) -> Rollback {
    let dir = &cluster.config.data_dir;
    let mut rollback = Rollback::default();
    rollback.own_revision = record.own_revision;
    rollback.backup_revision = record.backup_revision;
    rollback.restore = layout::command(&format!("snapshot restore {}", record.source), dir);
    rollback.accept = layout::command("keep", dir);
    rollback
}
