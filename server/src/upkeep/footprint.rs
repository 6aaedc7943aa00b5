//! Keeps the [`Footprint`] of the store in the disk's budget up to date.
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use bramble_core::engine::{EngineSize, Read};
use bramble_core::error::ReadError;
use bramble_core::mvcc::{AnswerBudget, PageRequest};
use bramble_core::store::ReadView;
use bramble_core::types::{Detail, EventKind, KeyRange, Revision};
use bramble_core::watch::History;
use tokio::sync::Notify;

use crate::disk_budget::{DiskBudget, DiskLimits, Footprint, SHORT_KEY_BYTES_MAX};
use crate::replica::{Replica, View};

/// How much of a revision is read to see whether it has deleted keys.
const SAMPLE_BYTES: usize = 64 << 10;
/// The engine is asked again after so many bytes were put, because it compresses them.
const REMEASURE_BYTES: u64 = 1 << 20;
/// The keys are only looked at if less than this is free, besides twice the largest reserve that they could need.
const AMPLE_BYTES: u64 = 1 << 30;

/// Returns the footprint of a store of this size, all of whose keys may be long.
pub(crate) fn of_size(size: EngineSize) -> Footprint {
    Footprint {
        file_bytes: size.total_bytes + size.unflushed_bytes,
        index_bytes: size.index_bytes + size.unflushed_index_bytes,
        long_key_bytes: u64::MAX,
        is_half_erased: false,
    }
}

/// Returns the total size of the long keys; `None` if `is_wanted` cancels the count.
pub(crate) fn long_key_bytes<V: Read>(
    view: &ReadView<V>,
    is_wanted: AnswerBudget<'_>,
) -> Result<Option<u64>, ReadError> {
    let mut request = PageRequest {
        range: KeyRange::all(),
        revision: 0,
        detail: Detail::KeysOnly,
        keys_max: 4096,
        bytes_max: 1 << 20,
    };
    let mut bytes = 0;
    while is_wanted(0) {
        let page = view.page(&request)?;
        bytes += page.kvs.iter().map(|kv| long_bytes_of(&kv.key)).sum::<u64>();
        match page.kvs.last() {
            Some(last) if page.more => request.range = request.range.rest_behind(&last.key),
            _ => return Ok(Some(bytes)),
        }
    }
    Ok(None)
}

fn long_bytes_of(key: &[u8]) -> u64 {
    if key.len() > SHORT_KEY_BYTES_MAX { key.len() as u64 } else { 0 }
}

/// What a group of commands has put.
#[derive(Clone, Copy, Default)]
pub(super) struct Growth {
    pub(super) bytes: u64,
    key_bytes: u64,
    long_key_bytes: u64,
}

impl Growth {
    /// Adds a put that takes `bytes` in all.
    pub(super) fn add(&mut self, key: &[u8], bytes: u64) {
        self.bytes += bytes;
        self.key_bytes += key.len() as u64;
        self.long_key_bytes += long_bytes_of(key);
    }
}

pub(super) struct FootprintMeter {
    budget: Arc<DiskBudget>,
    unmeasured_bytes: AtomicU64,
    /// Whether [`Footprint::long_key_bytes`] covers all keys.
    are_keys_counted: AtomicBool,
    count_wanted: Notify,
    /// Signals that it is time to call [`FootprintMeter::measure`].
    pub(super) outdated: Notify,
}

impl FootprintMeter {
    pub(super) fn new(budget: Arc<DiskBudget>) -> FootprintMeter {
        FootprintMeter {
            budget,
            unmeasured_bytes: 0.into(),
            are_keys_counted: false.into(),
            count_wanted: Notify::new(),
            outdated: Notify::new(),
        }
    }

    /// Estimates what puts have added.
    pub(super) fn note_growth(&self, growth: Growth) {
        self.budget.update_store(|store| {
            store.index_bytes += growth.key_bytes;
            store.long_key_bytes += growth.long_key_bytes;
            store.is_half_erased = false;
        });

        let before = self.unmeasured_bytes.fetch_add(growth.bytes, Relaxed);
        if before < REMEASURE_BYTES && before + growth.bytes >= REMEASURE_BYTES {
            self.outdated.notify_one();
        }
    }

    /// Notes that there may be keys which were not seen.
    pub(super) fn forget_keys(&self) {
        self.are_keys_counted.store(false, Relaxed);
    }

    /// Notes that a compaction has erased rows, perhaps those of long keys.
    pub(super) fn note_erased(&self) {
        if self.budget.store().long_key_bytes > 0 {
            self.forget_keys();
        }
    }

    /// Replaces the estimates with the engine's figures.
    pub(super) async fn measure(&self, replica: &Replica, free_bytes: u64) {
        self.unmeasured_bytes.store(0, Relaxed);
        let Ok(view) = replica.view() else { return };
        let is_half_erased = has_only_tombstones(replica, view).await;
        let Ok(at_worst) = replica.size().map(of_size) else { return };
        self.budget.update_store(|store| {
            *store = Footprint { long_key_bytes: store.long_key_bytes, is_half_erased, ..at_worst };
        });

        let reserve_bytes = DiskLimits::of(self.budget.volume(), at_worst).reserve_bytes;
        if !self.are_keys_counted.load(Relaxed) && free_bytes < AMPLE_BYTES + 2 * reserve_bytes {
            self.count_wanted.notify_one();
        }
    }

    /// Counts the long keys whenever a measurement asks for that. A count may have to wait for other scans.
    pub(super) async fn count_keys_on_demand(&self, replica: &Replica) -> ! {
        loop {
            self.count_wanted.notified().await;
            if !self.are_keys_counted.swap(true, Relaxed) {
                self.count_keys(replica).await;
            }
        }
    }

    async fn count_keys(&self, replica: &Replica) {
        let before = self.budget.store().long_key_bytes;
        let Ok(view) = replica.view() else { return };

        match replica.reads.scan(view, |view, is_wanted| long_key_bytes(view, is_wanted)).await {
            Ok(counted) => self
                .budget
                .update_store(|store| store.long_key_bytes = store.long_key_bytes - before + counted),
            Err(_) => self.forget_keys(),
        }
    }
}

/// A compaction keeps the tombstones of the newest revision, and they alone can leave no room. So the next write may use
/// half of the room for deleting. The compaction after it erases them.
async fn has_only_tombstones(replica: &Replica, view: View) -> bool {
    if view.compacted() < view.revision() {
        return false;
    }

    let newest = Revision { main: view.revision(), sub: 0 };
    let changes = replica.lookup(&view, move |view| view.part_of_revision(newest, SAMPLE_BYTES)).await;
    changes.is_ok_and(|changes| changes.iter().any(|change| change.kind == EventKind::Delete))
}
