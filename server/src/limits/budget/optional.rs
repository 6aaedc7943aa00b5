//! Lends the memory that no client uses to large reads, and takes it back as soon as a client does.
//!
//! A buffer is mapped directly, so that the kernel has its pages again the moment that it is dropped. One that is no longer
//! needed serves the next page of a list, until [`Budget::free_idle_buffers`] is called.
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use memmap2::MmapMut;
use parking_lot::Mutex;

use super::{Budget, BudgetPermit};

/// A smaller buffer saves no read.
const BYTES_MIN: usize = 64 << 10;

/// All optional buffers of a member.
#[derive(Debug, Default)]
pub(super) struct OptionalBuffers {
    /// A mapping that only this list refers to is idle.
    mappings: Mutex<Vec<Arc<Mapping>>>,
    /// The sum of their charges, readable without the lock.
    bytes: AtomicUsize,
}

#[derive(Debug)]
struct Mapping {
    /// `None` once it was taken back.
    memory: Mutex<Option<MmapMut>>,
    capacity: usize,
    /// How much of it may be resident.
    charge: AtomicUsize,
}

fn is_idle(mapping: &Arc<Mapping>) -> bool {
    Arc::strong_count(mapping) == 1
}

fn charge_of<'a>(mappings: impl IntoIterator<Item = &'a Arc<Mapping>>) -> usize {
    mappings.into_iter().map(|mapping| mapping.charge.load(Relaxed)).sum()
}

impl OptionalBuffers {
    fn update<T>(&self, change: impl FnOnce(&mut Vec<Arc<Mapping>>) -> T) -> T {
        let mut mappings = self.mappings.lock();
        let result = change(&mut mappings);
        self.bytes.store(charge_of(&*mappings), Relaxed);
        result
    }
}

impl Budget {
    /// Returns the memory of optional buffers, including idle ones.
    pub(crate) fn optional_bytes(&self) -> usize {
        self.optional.bytes.load(Relaxed)
    }

    /// Gives the buffers that no read uses back to the kernel.
    pub(crate) fn free_idle_buffers(&self) {
        self.optional.update(|mappings| mappings.retain(|mapping| !is_idle(mapping)));
    }

    /// Takes buffers back, the idle and then the oldest first, until the pool holds what clients use.
    pub(super) fn reclaim_optional(&self) {
        if self.optional_bytes() == 0 || self.used_bytes() + self.optional_bytes() <= self.pool.bytes {
            return;
        }

        self.optional.update(|mappings| {
            mappings.retain(|mapping| !is_idle(mapping));
            let mut excess = (self.used_bytes() + charge_of(&*mappings)).saturating_sub(self.pool.bytes);
            mappings.retain(|mapping| {
                // A buffer that is being accessed is looked at again right after that.
                let Some(mut memory) = mapping.memory.try_lock() else { return true };
                if excess > 0 {
                    *memory = None;
                    excess = excess.saturating_sub(mapping.charge.load(Relaxed));
                }
                memory.is_some()
            });
        });
    }
}

impl BudgetPermit {
    /// Returns a buffer of up to `wanted` bytes, which leaves `needed` bytes of the pool free.
    pub(crate) fn optional_buffer(&self, wanted: usize, needed: usize) -> Option<OptionalBuffer> {
        let budget = &self.share.budget;
        budget.optional.update(|mappings| {
            let free_bytes = budget.pool.bytes.saturating_sub(budget.used_bytes() + needed);
            let lent_bytes = charge_of(mappings.iter().filter(|mapping| !is_idle(mapping)));
            let room = free_bytes.min(budget.pool.optional_bytes_max).saturating_sub(lent_bytes);
            if room < BYTES_MIN {
                return None;
            }

            let bytes = wanted.min(room);
            let fits =
                |mapping: &&Arc<Mapping>| mapping.capacity >= bytes && mapping.charge.load(Relaxed) <= room;
            let reused = mappings.iter().filter(|mapping| is_idle(mapping)).find(fits).cloned();
            mappings.retain(|mapping| !is_idle(mapping));

            let mapping = match reused {
                Some(mapping) => mapping,
                None => mappings.push_mut(Arc::new(Mapping::new(bytes)?)).clone(),
            };
            let resident_bytes = mapping.charge.fetch_max(bytes, Relaxed);
            Some(OptionalBuffer { budget: budget.clone(), mapping, bytes, resident_bytes })
        })
    }
}

impl Mapping {
    fn new(bytes: usize) -> Option<Mapping> {
        // The next page may be somewhat larger. Memory that is never touched costs nothing.
        let capacity = bytes.saturating_mul(2);
        let memory = MmapMut::map_anon(capacity).ok()?;
        Some(Mapping { memory: Mutex::new(Some(memory)), capacity, charge: AtomicUsize::new(0) })
    }
}

/// Memory that the budget may take back between any two accesses. It may hold the bytes of an earlier read.
#[derive(Debug)]
pub(crate) struct OptionalBuffer {
    budget: Arc<Budget>,
    mapping: Arc<Mapping>,
    bytes: usize,
    /// What earlier reads have touched.
    resident_bytes: usize,
}

impl OptionalBuffer {
    pub(crate) fn len(&self) -> usize {
        self.bytes
    }

    /// Calls `access` with the memory. Returns `None` if that was taken back.
    pub(crate) fn access<T>(&self, access: impl FnOnce(&mut [u8]) -> T) -> Option<T> {
        let result = self.mapping.memory.lock().as_mut().map(|memory| access(&mut memory[..self.bytes]));
        self.budget.reclaim_optional();
        result
    }

    /// Leaves the rest to other reads, because only so many bytes will be touched.
    pub(crate) fn note_used(&self, bytes: usize) {
        self.budget.optional.update(|_| self.mapping.charge.store(bytes.max(self.resident_bytes), Relaxed));
    }
}
