//! The space quota limits the size of the engine's data. It is checked before a change is proposed, and enforced by a
//! replicated alarm.
//!
//! ```text
//!   size + cost ≥ quota ─► NOSPACE, by this member's quota ─► puts and grants are refused everywhere
//!                                │ defragment, immediately and after each compaction
//!   size < 95 % of quota ◄───────┘ ─► this member clears the alarm
//! ```
//! If that frees too little, and the store is Kubernetes' or has automatic compaction, the member
//! [compacts](auto_compaction::by_space) it. It also does both for a refused write that is larger than those 5 %, but
//! does not keep the alarm for it.
//!
//! A member also grows by the writes that others have admitted, and their files may be smaller than its own. If those
//! writes fill its quota, it defragments first, and raises the alarm only if that frees too little.
//!
//! A file system with less free than [the reserve](crate::disk_budget) is short of space, regardless of which
//! program filled it. The reserve is for flushes, for the log, and for operations that free space. `cluster` decides
//! whether the member then withdraws, or raises the same alarm.
//!
//! The quota applies to the size reported in the status, which covers the engine's files and memtables. It excludes the
//! log, whose ring buffer is sized separately. Reading the size acquires several locks, so the size is reread only when
//! the changes admitted since the last reading could have filled the quota.
//!
//! This module clears only alarms that were raised by a quota ([`AlarmChange::UnderQuota`]). An alarm raised by an
//! operator, whether before or after the quota alarm, remains active until an operator clears it.
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bramble_core::command::{Action, AlarmChange};
use bramble_core::engine::INDEX_COPIES;
use bramble_core::store::{Applied, OmittedChanges};
use bramble_core::types::EventKind;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::{Mutex, MutexGuard, Notify};

use super::auto_compaction;
use super::footprint::{FootprintMeter, Growth};
use super::history_space::{HistorySpace, Overflow};
use crate::disk_budget::{DiskBudget, DiskLimits};
use crate::free_space::FreeSpace;
use crate::replica::{Observer, Replica, SpaceGate};

/// Writes are accepted again when 1/`MARGIN` of the quota is free. Without this margin, each erased key would clear
/// the alarm and the next put would raise it.
const MARGIN: u64 = 20;
/// Intervals between checks while the alarm is active and while it is inactive.
const ALARM_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The number of checks at the shorter interval after an attempt to raise the alarm.
const PROMPT_CHECKS: u32 = 30;

/// What an applied put takes besides its key and value: an upper bound on its rows' other fields.
const PUT_OVERHEAD_BYTES: u64 = 256;

/// The maximum number of bytes admitted before the free space is read again.
const RECHECK_BYTES: u64 = 4 << 20;

/// Checks the free space on the file system that holds the data.
struct FileSystem {
    space: Arc<FreeSpace>,
    /// Bytes that may be admitted before the free space is read again.
    known_bytes: AtomicU64,
    /// Whether space has run out, and the margin has not been freed since.
    was_short: AtomicBool,
    budget: Arc<DiskBudget>,
    footprint: FootprintMeter,
}

impl FileSystem {
    /// Returns whether there is room to store `cost` more bytes twice: once in the log and once in the engine.
    fn admits(&self, cost: u64) -> bool {
        let cost = cost.saturating_mul(2);
        let take = |known: u64| known.checked_sub(cost);
        if self.known_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok() {
            return true;
        }

        let room = self.space.read_blocking().saturating_sub(self.budget.limits().reserve_bytes);
        let Some(left) = room.checked_sub(cost) else {
            self.was_short.store(true, Ordering::Relaxed);
            return false;
        };
        // If the next writes are all keys, the reserve grows many times as fast as they take space.
        self.known_bytes.store((left / INDEX_COPIES).min(RECHECK_BYTES), Ordering::Relaxed);
        true
    }

    fn has_room(&self) -> bool {
        self.space.last_bytes() >= self.budget.limits().resume_bytes
    }

    /// Returns whether the free space has fallen below the reserve.
    fn is_short(&self) -> bool {
        self.space.last_bytes() < self.budget.limits().reserve_bytes
    }

    async fn measure_store(&self, replica: &Replica) {
        self.footprint.measure(replica, self.space.read().await).await;
    }
}

pub(crate) struct Quota {
    file_system: FileSystem,
    /// Negative for no limit.
    limit_bytes: AtomicI64,
    /// Whether the history would be compacted later anyway.
    is_compacted_automatically: AtomicBool,
    /// The size at the last reading, plus the cost of the changes admitted or applied since then.
    estimate: AtomicU64,
    /// The cost of the last change that the quota has refused.
    refused_bytes: AtomicU64,
    /// Held by the request that raises the alarm; other requests are rejected without waiting.
    raising: Mutex<()>,
    raised: Notify,
    /// Signals that applied changes may have filled the quota.
    grown: Notify,
}

impl Quota {
    /// Creates a quota from the value of the flag, where a negative number means unlimited.
    pub(crate) fn new(quota_bytes: i64, space: Arc<FreeSpace>, budget: Arc<DiskBudget>) -> Quota {
        Quota {
            file_system: FileSystem {
                space,
                known_bytes: AtomicU64::new(0),
                was_short: AtomicBool::new(false),
                footprint: FootprintMeter::new(budget.clone()),
                budget,
            },
            limit_bytes: AtomicI64::new(quota_bytes),
            is_compacted_automatically: AtomicBool::new(false),
            // Forces the first write to read the actual size.
            estimate: AtomicU64::new(u64::MAX),
            refused_bytes: AtomicU64::new(0),
            raising: Mutex::new(()),
            raised: Notify::new(),
            grown: Notify::new(),
        }
    }

    /// Applies new settings. A negative quota means unlimited.
    pub(crate) fn configure(&self, quota_bytes: i64, is_compacted_automatically: bool) {
        self.is_compacted_automatically.store(is_compacted_automatically, Ordering::Relaxed);
        if self.limit_bytes.swap(quota_bytes, Ordering::Relaxed) != quota_bytes {
            self.estimate.store(u64::MAX, Ordering::Relaxed);
            // The alarm may have to be cleared.
            self.raised.notify_one();
        }
    }

    fn quota_bytes(&self) -> Option<u64> {
        u64::try_from(self.limit_bytes.load(Ordering::Relaxed)).ok()
    }

    /// Returns the free space on the file system at its last reading, in bytes.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.file_system.space.last_bytes()
    }

    pub(crate) fn disk_limits(&self) -> DiskLimits {
        self.file_system.budget.limits()
    }

    /// Returns whether there is room for `cost` more bytes. Calls `size` only if the estimate reaches the quota.
    fn has_room_for(&self, cost: u64, size: impl Fn() -> u64) -> bool {
        if !self.file_system.admits(cost) {
            return false;
        }

        let Some(quota) = self.quota_bytes() else { return true };
        if self.add_to_estimate(cost) < quota {
            return true;
        }

        let size = size().saturating_add(cost);
        self.estimate.store(size, Ordering::Relaxed);
        if size >= quota {
            self.refused_bytes.store(cost, Ordering::Relaxed);
        }
        size < quota
    }

    /// Returns the new estimate.
    fn add_to_estimate(&self, cost: u64) -> u64 {
        let add = |estimate: u64| Some(estimate.saturating_add(cost));
        let before = self.estimate.try_update(Ordering::Relaxed, Ordering::Relaxed, add);
        before.map_or(u64::MAX, |before| before.saturating_add(cost))
    }

    fn note_applied(&self, growth: Growth) {
        if growth.bytes == 0 {
            return;
        }

        self.file_system.footprint.note_growth(growth);
        if self.quota_bytes().is_some_and(|quota| self.add_to_estimate(growth.bytes) >= quota) {
            self.grown.notify_one();
        }
    }

    /// Reads the free space, and returns whether it has run short, and has not regained the margin.
    pub(crate) async fn is_disk_full(&self) -> bool {
        self.file_system.space.read().await;
        self.was_disk_full()
    }

    /// Like [`Quota::is_disk_full`], by the last reading.
    fn was_disk_full(&self) -> bool {
        let disk = &self.file_system;
        let is_full = if disk.was_short.load(Ordering::Relaxed) { !disk.has_room() } else { disk.is_short() };
        disk.was_short.store(is_full, Ordering::Relaxed);
        is_full
    }

    /// Returns whether the disk would no longer count as full with so many more free bytes.
    pub(crate) fn would_have_room_with(&self, bytes: u64) -> bool {
        self.free_bytes().saturating_add(bytes) >= self.disk_limits().resume_bytes
    }

    /// Clears this member's alarm, unless the quota is its cause.
    pub(crate) async fn clear_disk_alarm(&self, replica: &Replica) {
        if replica.view().is_ok_and(|view| view.over_quota(replica.ids.member))
            && self.is_within_quota(replica.db_bytes())
        {
            clear_alarm(replica).await;
        }
    }

    /// Takes the lock for raising the alarm; `None` if another request holds it.
    fn begin_raising(&self) -> Option<MutexGuard<'_, ()>> {
        self.raising.try_lock().ok()
    }

    pub(crate) async fn raise(&self, replica: &Replica) {
        let Some(_raising) = self.begin_raising() else { return };
        if replica.view().is_ok_and(|view| view.over_quota(replica.ids.member)) {
            return;
        }

        let size = replica.db_bytes();
        let free = self.free_bytes();
        if self.was_disk_full() {
            tracing::warn!(free, "the disk is nearly full; writes are rejected until space is freed")
        } else {
            tracing::warn!(
                size,
                quota = self.quota_bytes(),
                "space quota exceeded; writes are rejected until space is freed. `bramblectl du` shows what takes it"
            );
        }

        let change = AlarmChange::OverQuota { member: replica.ids.member };
        if let Err(error) = replica.propose_own(Action::Alarm(change)).await {
            // The next write will try to raise the alarm again.
            tracing::warn!(%error, "failed to raise the NOSPACE alarm");
        }
        self.raised.notify_one();
    }

    /// Returns whether writes may be accepted again.
    fn has_room(&self, size: u64) -> bool {
        self.is_within_quota(size) && self.file_system.has_room()
    }

    /// Returns whether the quota allows writes again, regardless of the file system.
    fn is_within_quota(&self, size: u64) -> bool {
        self.overflow(size).is_none()
    }

    /// Returns by how much a store of this size is too large for writes to resume.
    fn overflow(&self, size: u64) -> Option<Overflow> {
        self.overflow_beside(size, self.quota_bytes()? / MARGIN)
    }

    /// Returns by how much a store of this size is too large for the last refused change.
    fn overflow_for_retry(&self, size: u64) -> Option<Overflow> {
        self.overflow_beside(size, self.refused_bytes.load(Ordering::Relaxed))
    }

    fn overflow_beside(&self, size: u64, room: u64) -> Option<Overflow> {
        let quota = self.quota_bytes()?;
        let size_max = quota.saturating_sub(room).saturating_sub(1);
        (size > size_max).then(|| Overflow { size, quota, excess: size - size_max })
    }
}

impl SpaceGate for Quota {
    fn admits(&self, cost: u64, size: &dyn Fn() -> u64) -> bool {
        self.has_room_for(cost, size)
    }

    fn raise_alarm<'a>(&'a self, replica: &'a Replica) -> BoxFuture<'a, ()> {
        let may_withdraw = self.was_disk_full() && replica.raft.members().peers.len() > 1;
        if may_withdraw { std::future::ready(()).boxed() } else { self.raise(replica).boxed() }
    }
}

/// Counts the puts that this member applies, whichever member has admitted them.
pub(crate) struct GrowthObserver(pub(crate) Arc<Quota>);

impl Observer for GrowthObserver {
    fn applied(&mut self, applied: &mut Applied) {
        let mut growth = Growth::default();
        let changes = applied.changes.iter().flat_map(|revision| &revision.changes);
        for put in changes.filter(|change| change.kind == EventKind::Put) {
            // The key is in the index too.
            growth.add(&put.kv.key, (2 * put.kv.key.len() + put.kv.value.len()) as u64 + PUT_OVERHEAD_BYTES);
        }
        self.0.note_applied(growth);
    }

    fn omitted(&mut self, omitted: &OmittedChanges) {
        let mut growth = Growth::default();
        growth.add(&[], omitted.put_bytes);
        self.0.note_applied(growth);
        self.0.file_system.footprint.forget_keys();
    }

    fn replaced(&mut self, _revision: i64) {
        self.0.estimate.store(u64::MAX, Ordering::Relaxed);
        self.0.file_system.footprint.forget_keys();
    }
}

/// Makes room, or raises the alarm, whenever writes that other members have admitted fill the quota.
pub(crate) async fn limit_growth(replica: Arc<Replica>, quota: Arc<Quota>) {
    loop {
        quota.grown.notified().await;
        let Some(quota_bytes) = quota.quota_bytes() else { continue };
        let size = replica.db_bytes();
        quota.estimate.store(size, Ordering::Relaxed);

        let Ok(has_alarm) = replica.view().map(|view| view.over_quota(replica.ids.member)) else { return };
        let is_alone = replica.raft.members().peers.len() <= 1;
        if size < quota_bytes || has_alarm || is_alone {
            continue;
        }

        // Without the margin, each few writes would rewrite the store.
        if defragment(&replica).await && !quota.is_within_quota(replica.db_bytes()) {
            quota.raise(&replica).await;
        }
    }
}

/// Runs until the member stops, reclaiming space and clearing the alarm when possible.
pub(crate) async fn keep(replica: Arc<Replica>, quota: Arc<Quota>) {
    tokio::select! {
        biased;
        () = reclaim_space(replica.clone(), &quota) => {}
        never = quota.file_system.footprint.count_keys_on_demand(&replica) => never,
    }
}

async fn reclaim_space(replica: Arc<Replica>, quota: &Quota) {
    let mut erased = replica.erased.clone();
    let mut reclaim = Reclaim::new();
    let mut history = HistorySpace::default();
    quota.file_system.measure_store(&replica).await;
    loop {
        tokio::select! {
            () = quota.raised.notified() => reclaim.expect_alarm(),
            changed = erased.changed() => match changed {
                Ok(()) => {
                    reclaim.erased = true;
                    quota.file_system.footprint.note_erased();
                }
                Err(_) => return,
            },
            () = tokio::time::sleep(reclaim.pause()) => {}
            () = quota.file_system.footprint.outdated.notified() => {}
        }

        quota.file_system.measure_store(&replica).await;
        let Ok(view) = replica.view() else { return };
        let over = view.over_quota(replica.ids.member);
        let floor = view.compacted();
        let is_reclaimable = view.is_scrubbed() && !replica.pins.predate_compaction(floor);
        // Release the view first. Otherwise the defragmentation would have to keep the rows that the view can see.
        drop(view);
        reclaim.observe(over);
        if !over && reclaim.prompt_checks == 0 {
            continue;
        }

        // A full disk alone must not trigger a defragmentation, because defragmentation uses more space before it frees
        // any.
        let size = replica.db_bytes();
        let blocking = if over { quota.overflow(size) } else { None };
        if let Some(overflow) = blocking.or_else(|| quota.overflow_for_retry(size)) {
            // A write that never fits raises the alarm at each retry, which must not rewrite the store each time.
            if (blocking.is_some() && reclaim.erased)
                || (is_reclaimable && reclaim.reclaimed_floor != Some(floor))
            {
                // If the queue was full, the next check retries.
                reclaim.erased = !defragment(&replica).await;
                reclaim.reclaimed_floor = is_reclaimable.then_some(floor);
            } else if is_reclaimable
                && let Err(error) = auto_compaction::by_space(
                    &replica,
                    &mut history,
                    overflow,
                    quota.is_compacted_automatically.load(Ordering::Relaxed),
                )
                .await
            {
                tracing::debug!(%error, "failed to measure the history; retrying");
            }
        }

        // A defragmentation changes the free space.
        quota.file_system.space.read().await;
        if over && quota.has_room(replica.db_bytes()) {
            clear_alarm(&replica).await;
        }
    }
}

/// What is known about space that a defragmentation could free.
struct Reclaim {
    /// Whether the alarm was active at the last check.
    over: bool,
    /// Whether there may be space to reclaim: no attempt has been made since the alarm was raised, or rows were erased
    /// after the last attempt.
    erased: bool,
    /// The compaction revision whose space the last defragmentation has freed in full. Until it has, the size still
    /// includes compacted rows, and a further compaction would discard history for nothing.
    reclaimed_floor: Option<i64>,
    /// The number of further checks that follow quickly, although the alarm is not active.
    prompt_checks: u32,
}

impl Reclaim {
    /// Creates the initial state. Assumes that the alarm was active before the restart, so that the first check runs
    /// soon.
    fn new() -> Reclaim {
        Reclaim { over: true, erased: true, reclaimed_floor: None, prompt_checks: 0 }
    }

    /// Records an attempt to raise the alarm. One that has timed out may still be committed, when space is back.
    fn expect_alarm(&mut self) {
        self.erased = true;
        self.prompt_checks = PROMPT_CHECKS;
    }

    /// Records whether a check found the alarm active. This task cannot rely on being notified, because the request
    /// that raised the alarm may have been cancelled first.
    fn observe(&mut self, over: bool) {
        self.erased |= over && !self.over;
        self.over = over;
        self.prompt_checks = self.prompt_checks.saturating_sub(1);
    }

    /// Returns the time until the next check.
    fn pause(&self) -> Duration {
        if self.over || self.prompt_checks > 0 { ALARM_CHECK_INTERVAL } else { IDLE_CHECK_INTERVAL }
    }
}

/// Defragments the engine. Returns false if the engine's task queue is full.
async fn defragment(replica: &Replica) -> bool {
    let begun = Instant::now();
    let before = replica.db_bytes();
    let Some(done) = replica.engine.defragment() else { return false };
    if done.await.is_ok() {
        let after = replica.db_bytes();
        let took_ms = begun.elapsed().as_millis();
        tracing::info!(before, after, took_ms, "defragmented because the space quota was exceeded");
    }
    true
}

async fn clear_alarm(replica: &Replica) {
    let change = AlarmChange::UnderQuota { member: replica.ids.member };
    match replica.propose_own(Action::Alarm(change)).await {
        Ok(_) => {
            tracing::info!(size = replica.db_bytes(), "cleared the NOSPACE alarm; writes are accepted again")
        }
        Err(error) => tracing::warn!(%error, "failed to clear the NOSPACE alarm; retrying"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::threads::SystemThreads;
    use bramble_core::disk::sim::SimDisk;

    const DISK_RESERVE_BYTES: u64 = 64 << 20;
    const RESERVE_MARGIN_BYTES: u64 = 16 << 20;

    fn on(disk: &SimDisk, quota_bytes: i64) -> Quota {
        let space = FreeSpace::of("/data".as_ref(), Arc::new(disk.clone()), Arc::new(SystemThreads));
        Quota::new(quota_bytes, space, Arc::default())
    }

    fn with_quota(quota_bytes: i64) -> Quota {
        on(&SimDisk::new(1), quota_bytes)
    }

    #[test]
    fn the_disk_keeps_a_reserve() {
        let disk = SimDisk::new(1);
        let quota = on(&disk, -1);
        let admits = |cost| quota.has_room_for(cost, || 0);
        disk.set_free_bytes(DISK_RESERVE_BYTES + 100);
        assert!(admits(10) && admits(40) && !admits(51), "twice what is written");

        disk.set_free_bytes(1 << 40);
        assert!(admits(51), "it is asked again");
        disk.set_free_bytes(0);
        let more = (0..).take_while(|_| admits(100_000)).count() as u64 * 200_000;
        assert!(more <= RECHECK_BYTES, "{more} bytes more than there is room for");

        disk.set_free_bytes(DISK_RESERVE_BYTES + RESERVE_MARGIN_BYTES - 1);
        assert!(admits(100) && !quota.has_room(0), "not at the first byte");
        disk.set_free_bytes(DISK_RESERVE_BYTES + RESERVE_MARGIN_BYTES);
        quota.file_system.space.read_blocking();
        assert!(quota.has_room(0));
    }

    #[test]
    fn the_size_is_looked_at_when_the_quota_could_be_used_up() {
        let quota = with_quota(1000);
        let looks = std::cell::Cell::new(0);
        let admits = |cost, size| {
            quota.has_room_for(cost, || {
                looks.set(looks.get() + 1);
                size
            })
        };

        assert!(admits(300, 100));
        assert_eq!(looks.get(), 1, "nothing was known");
        assert!(admits(300, 0) && admits(299, 0));
        assert_eq!(looks.get(), 1);
        assert!(admits(1, 500), "it is less than it could have been");
        assert_eq!(looks.get(), 2);
        assert!(!admits(500, 500), "exactly the quota is too much, as in etcd");
        assert!(admits(499, 500));
        assert!(!admits(1 << 40, u64::MAX));
        assert!(!admits(1, 999) && admits(1, 998));
    }

    #[test]
    fn space_is_looked_for_whenever_the_alarm_is_raised_whoever_is_there_to_tell() {
        let mut reclaim = Reclaim::new();
        assert_eq!(reclaim.pause(), ALARM_CHECK_INTERVAL, "it may have been raised in an earlier life");
        reclaim.observe(true);
        assert!(reclaim.erased, "also at the start");

        reclaim.erased = false;
        reclaim.observe(true);
        assert!(!reclaim.erased && reclaim.pause() == ALARM_CHECK_INTERVAL, "the same alarm");
        reclaim.observe(false);
        assert!(!reclaim.erased && reclaim.pause() == IDLE_CHECK_INTERVAL);
        reclaim.observe(true);
        assert!(reclaim.erased, "another alarm");
    }

    #[test]
    fn one_raises_the_alarm_and_nobody_waits_for_it() {
        let quota = with_quota(1000);
        let raising = quota.begin_raising();
        assert!(raising.is_some() && quota.begin_raising().is_none());
        drop(raising);
        assert!(quota.begin_raising().is_some(), "it failed, perhaps: the next one tries");
    }

    #[test]
    fn a_negative_quota_is_none() {
        let quota = with_quota(-1);
        assert!(quota.has_room_for(1 << 40, || u64::MAX) && quota.has_room(u64::MAX));
    }

    #[test]
    fn writes_come_back_at_95_percent() {
        let quota = with_quota(2000);
        assert!(quota.has_room(1899) && !quota.has_room(1900));
    }
}
