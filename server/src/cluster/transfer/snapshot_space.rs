//! Keeps an incoming snapshot from filling the disk. It needs space twice: as a file, and in a new engine.
use std::io;

use tokio::time::Instant;

use crate::cluster::state::Cluster;
use crate::cluster::state::own_health::DeclinedSnapshot;

/// Fails unless there is space for the rest of a snapshot. `announced_bytes` is the leader's estimate, or 0.
pub(super) async fn check(cluster: &Cluster, announced_bytes: u64, received_bytes: u64) -> io::Result<()> {
    let free_bytes = cluster.environment.free_space.read().await;
    let engine_bytes = if announced_bytes == 0 { received_bytes } else { announced_bytes };
    let file_bytes = announced_bytes.max(received_bytes);
    let floor_bytes = cluster.environment.disk_budget.limits().floor_bytes;
    let mut needed_bytes = file_bytes.saturating_add(engine_bytes).saturating_add(floor_bytes);

    // If the estimate was too low, trying again with the same data would only wear the card out.
    let mut health = cluster.health.lock();
    let same =
        health.declined_snapshot.take().filter(|last| announced_bytes >= last.announced_bytes / 10 * 9);
    needed_bytes = needed_bytes.max(same.map_or(0, |last| last.needed_bytes));
    if free_bytes.saturating_add(received_bytes) >= needed_bytes {
        return Ok(());
    }

    if same.is_none() {
        tracing::warn!(
            free_bytes,
            needed_bytes,
            "declined the leader's snapshot, because the disk is too full"
        );
    }
    health.declined_snapshot = Some(DeclinedSnapshot {
        announced_bytes: same.map_or(announced_bytes, |last| last.announced_bytes),
        needed_bytes: needed_bytes.saturating_add(received_bytes / 4),
        at: Instant::now(),
    });
    Err(io::Error::new(io::ErrorKind::StorageFull, "the member's disk is full"))
}
