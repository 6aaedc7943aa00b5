//! Reports what a member did on a blank card: the backup that it restored, or those that it did not.
use std::sync::Arc;
use std::time::Duration;

use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::{DirectoryState, note};
use bramble_core::disk::Disk;
use bramble_setup::startup::{IfBlank, restore_commands};
use tokio::time::sleep;

use crate::backups::blank::{self, StoreId};
use crate::cluster::Cluster;
use crate::config::Settings;

const RETRY_INTERVAL: Duration = Duration::from_secs(60);
const KEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the marker file for a store that is about to be created without a look at the backups.
pub(super) fn marker(config: &Settings, disk: &dyn Disk) -> Option<(&'static str, String)> {
    let may_miss_backups = !config.as_recorded().destinations.is_empty()
        && config.if_blank == IfBlank::Warn
        && !config.cluster.joining;
    let is_blank = || matches!(DirectoryState::inspect(disk, &config.data_dir), Ok(DirectoryState::Blank));
    (may_miss_backups && is_blank()).then(|| (note::BLANK, String::new()))
}

/// Looks for backups of other stores if the marker exists, and removes the marker once there are none. Reports
/// them for as long as it exists.
pub(super) async fn report(cluster: Arc<Cluster>) {
    let Cluster { config, environment, replica, .. } = &*cluster;
    let marker = config.data_dir.join(note::BLANK);
    if !Marker::Blank.exists(&*environment.disk, &config.data_dir) {
        return;
    }

    let event = Marker::Blank.text(&*environment.disk, &config.data_dir);
    if !event.is_empty() {
        replica.metrics.recent.note(event.trim_end());
        let _ = environment.disk.unlink(&marker);
        return;
    }

    while replica.raft.incarnation().agreed().is_none() {
        sleep(replica.timing.election).await;
    }
    let own = StoreId { cluster: replica.ids.cluster, incarnation: replica.raft.incarnation().id };

    let mut lineages = Vec::new();
    if config.if_blank != IfBlank::New {
        lineages = loop {
            match blank::find(config, own, &environment.threads).await {
                Ok(lineages) => break lineages,
                // The scheduled backups report the error.
                Err(_) => sleep(RETRY_INTERVAL).await,
            }
        };
    }
    if lineages.is_empty() {
        let _ = environment.disk.unlink(&marker);
        return;
    }

    let commands = restore_commands(&lineages, config.operator, &config.data_dir);
    tracing::warn!("this store was created empty, although there are earlier backups. {commands}");
    cluster.health.lock().observations.unrestored_backups = Some(commands);

    // `bramblectl keep` removes the marker.
    while Marker::Blank.exists(&*environment.disk, &config.data_dir) {
        sleep(KEEP_INTERVAL).await;
    }
    cluster.health.lock().observations.unrestored_backups = None;
}
