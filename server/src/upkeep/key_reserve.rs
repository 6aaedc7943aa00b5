//! The disk space that stays free so that all keys can be deleted, as far as the fixed reserve does not cover that.
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bramble_core::engine::INDEX_COPIES;
use bramble_core::types::{EventKind, Revision};
use bramble_core::watch::History;

use crate::limits::DISK_RESERVE_BYTES;
use crate::replica::Replica;

/// The part of the fixed reserve that serves this purpose.
const COVERED_BYTES: u64 = DISK_RESERVE_BYTES / 2;
/// How much of a revision is read to see whether it has deleted keys.
const SAMPLE_BYTES: usize = 64 << 10;

/// Returns the reserve of a member that starts with an index of this size.
pub(crate) fn at_start(index_bytes: u64) -> u64 {
    KeyReserve { index_bytes: index_bytes.into(), ..KeyReserve::default() }.bytes()
}

#[derive(Default)]
pub(super) struct KeyReserve {
    /// The size of the index at the last reading, plus the keys that were put since then.
    index_bytes: AtomicU64,
    /// A compaction keeps the tombstones of the newest revision, and they alone can leave no room. So the next write may
    /// use half of the reserve. The compaction after it erases them.
    is_halved: AtomicBool,
}

impl KeyReserve {
    pub(super) fn bytes(&self) -> u64 {
        let copies = if self.is_halved.load(Ordering::Relaxed) { INDEX_COPIES / 2 } else { INDEX_COPIES };
        self.index_bytes.load(Ordering::Relaxed).saturating_mul(copies).saturating_sub(COVERED_BYTES)
    }

    pub(super) fn add_keys(&self, key_bytes: u64) {
        self.index_bytes.fetch_add(key_bytes, Ordering::Relaxed);
        self.is_halved.store(false, Ordering::Relaxed);
    }

    /// Replaces the estimate with the engine's figures.
    pub(super) async fn measure(&self, replica: &Replica) {
        let (Ok(size), Ok(view)) = (replica.size(), replica.view()) else { return };
        self.index_bytes.store(size.index_bytes + size.unflushed_index_bytes, Ordering::Relaxed);
        if self.bytes() == 0 || view.compacted() < view.revision() {
            return;
        }

        let newest = Revision { main: view.revision(), sub: 0 };
        let changes = replica.lookup(&view, move |view| view.part_of_revision(newest, SAMPLE_BYTES)).await;
        let has_tombstones =
            changes.is_ok_and(|changes| changes.iter().any(|it| it.kind == EventKind::Delete));
        self.is_halved.store(has_tombstones, Ordering::Relaxed);
    }
}
