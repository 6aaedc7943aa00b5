//! Notices that the cluster is older than its own newest backup: see [`RollbackRecord`].
use std::sync::Arc;

use bramble_health::Rollback;
use bramble_setup::printed;
use bramble_setup::rollback::RollbackRecord;

use super::error::BackupError;
use super::old_copy::Baseline;
use crate::cluster::Cluster;
use crate::threads::run_blocking;

/// The backup with the highest revision at a destination, among those of this store.
pub(super) struct NewestBackup {
    pub(super) revision: i64,
    pub(super) made_at_s: u64,
    /// See [`RollbackRecord::source`].
    pub(super) source: String,
    /// False if anyone who can write to the storage may have made it up.
    pub(super) is_trusted: bool,
}

/// Returns the record of the present store.
pub(super) async fn recorded(cluster: &Arc<Cluster>) -> Result<Option<RollbackRecord>, BackupError> {
    let shared = cluster.clone();
    run_blocking(&*cluster.environment.threads, move || read(&shared)).await.ok_or(BackupError::Stopped)?
}

fn read(cluster: &Cluster) -> Result<Option<RollbackRecord>, BackupError> {
    let incarnation = cluster.replica.raft.incarnation().agreed();
    let record = RollbackRecord::read(&*cluster.environment.disk, &cluster.config.data_dir)?;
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

    // Catch up with the leader first, because this member may only lag behind its cluster.
    replica.barrier.pass().await?;
    let own_revision = replica.view()?.revision();
    let Some(incarnation) = replica.raft.incarnation().agreed().filter(|_| own_revision < newest.revision)
    else {
        return Ok(false);
    };
    let own = Baseline { incarnation, revision: own_revision, history: None };
    record(cluster, own, newest, Response::Report).await?;
    Ok(true)
}

/// What a member does about a rollback.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Response {
    /// It serves, and its status has a fault.
    Report,
    /// It stops, and then waits for the operator.
    Wait,
}

/// Records that the store was in the state `own` when the backup `newest` already existed. Does nothing if that
/// rollback is on record.
pub(super) async fn record(
    cluster: &Arc<Cluster>,
    own: Baseline,
    newest: NewestBackup,
    response: Response,
) -> Result<(), BackupError> {
    // Both destinations may find the rollback at the same time, and the record must name the newer backup.
    let _exclusive = cluster.rollback_record.lock().await;
    let known = recorded(cluster).await?;
    if known.as_ref().is_some_and(|known| known.backup_revision >= newest.revision) {
        return Ok(());
    }

    let mut record = RollbackRecord {
        incarnation: own.incarnation,
        own_revision: own.revision,
        backup_revision: newest.revision,
        ..RollbackRecord::default()
    };
    // The clock of an old card may be behind.
    record.found_at_s = cluster.environment.calendar.now_s().max(newest.made_at_s);
    record.source = newest.source;
    record.blocks_start = response == Response::Wait || known.is_some_and(|known| known.makes_member_wait());

    let rollback = describe(cluster, &record);
    let shared = cluster.clone();
    let write = move || record.write(&*shared.environment.disk, &shared.config.data_dir);
    let written = run_blocking(&*cluster.environment.threads, write).await.ok_or(BackupError::Stopped)?;

    match (response, written) {
        (Response::Wait, Ok(())) => cluster.replica.failure.give_way(&format_args!("this store {rollback}")),
        (Response::Wait, Err(error)) => cluster
            .replica
            .failure
            .trip(&format_args!("this store {rollback}, and cannot record that: {error}")),
        (Response::Report, written) => {
            tracing::error!("this store {rollback}. {}", rollback.advice());
            if let Err(error) = written {
                tracing::warn!(%error, "cannot record the rollback; it is reported again at the next backup");
            }
        }
    }
    Ok(())
}

/// Returns the rollback that the operator has not accepted. Blocks. The backups report an unusable record.
pub(crate) fn unaccepted(cluster: &Cluster) -> Option<Rollback> {
    read(cluster).ok()?.filter(|record| !record.is_accepted).map(|record| describe(cluster, &record))
}

fn describe(cluster: &Cluster, record: &RollbackRecord) -> Rollback {
    let dir = &cluster.config.data_dir;
    Rollback {
        own_revision: record.own_revision,
        backup_revision: record.backup_revision,
        restore: record.restore_command(dir),
        accept: printed::command("keep", dir),
    }
}
