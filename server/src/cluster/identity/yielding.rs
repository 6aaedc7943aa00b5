//! Records that a running member yields, so that it stays out of service after a restart.
use bramble_core::data_dir::DataDirError;
use bramble_setup::startup::{Situation, YieldRecord};

use super::records;
use crate::cluster::state::Cluster;
use crate::threads::run_blocking;

/// Returns whether the record is on disk.
pub(super) async fn record(cluster: &Cluster, record: YieldRecord) -> bool {
    // On an embedder's own transport, a starting member asks nobody, and could not act on the record.
    if cluster.health.lock().wire.is_none() {
        return false;
    }

    records::save_last_write(cluster).await;

    let disk = cluster.environment.disk.clone();
    let dir = cluster.config.data_dir.clone();
    let write = move || -> Result<bool, DataDirError> {
        // Founders may differ in their incarnations until one is committed. Only that one is on record.
        let own = Situation::of_directory(&*disk, &dir)?.incarnation;
        if own.agreed().is_none_or(|id| id == record.rival.id) {
            return Ok(false);
        }
        record.write(&*disk, &dir, own).map(|()| true)
    };

    let written = run_blocking(&*cluster.environment.threads, write).await.unwrap_or(Ok(false));
    written.inspect_err(|error| cluster.replica.failure.trip(error)).unwrap_or(false)
}
