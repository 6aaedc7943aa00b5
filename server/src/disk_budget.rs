//! The one budget for the disk that holds the data. Each writer leaves free what those before it in this table may need.
//!
//! | writer | leaves free |
//! |---|---|
//! | flushes, deletes, compactions | nothing: the reserve is for them. A flush waits if it would not fit |
//! | a member that catches up | the floor, which is a part of the reserve |
//! | puts and lease grants | the reserve. Once they were refused, they resume only with a margin above it |
//! | the log's spare segments, backups, their checks | the reserve and two margins, so that they never cause a refusal |
//!
//! The reserve grows with the data, so spare segments that were allowed once may be given back later.
use std::sync::OnceLock;

use bramble_core::disk::Disk;
use bramble_core::disk::held::HeldDir;
use bramble_core::engine::INDEX_COPIES;
use bramble_machine::volume::{RESERVE_BYTES_MAX, Volume};
use parking_lot::Mutex;

/// What [`INDEX_COPIES`] is for keys of up to [`SHORT_KEY_BYTES_MAX`]. Many of their rows share a block, and their names there.
const INDEX_COPIES_OF_SHORT_KEYS: u64 = 6;
pub(crate) const SHORT_KEY_BYTES_MAX: usize = 128;
/// Room for a flush of a small store, and for the engine's small files.
const FLUSH_BYTES: u64 = 8 << 20;

/// The sizes of a store on which its reserve depends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Footprint {
    /// The engine's files, and the memtables that will become files.
    pub(crate) file_bytes: u64,
    /// The index of the keys, flushed or not.
    pub(crate) index_bytes: u64,
    /// At least the size of the keys that are longer than [`SHORT_KEY_BYTES_MAX`].
    pub(crate) long_key_bytes: u64,
    /// Whether the keys are deleted already, and only their tombstones remain to be erased.
    pub(crate) is_half_erased: bool,
}

/// The free space at which each writer stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DiskLimits {
    pub(crate) floor_bytes: u64,
    pub(crate) reserve_bytes: u64,
    /// Where puts resume.
    pub(crate) resume_bytes: u64,
    /// Where optional writers stop.
    pub(crate) optional_bytes: u64,
}

impl DiskLimits {
    pub(crate) fn of(volume: Volume, store: Footprint) -> DiskLimits {
        // Files are written anew before they shrink, at most about 64 MiB at a time.
        let for_rewriting = store.file_bytes.saturating_mul(2).saturating_add(FLUSH_BYTES);
        let for_rewriting = for_rewriting.clamp(volume.reserve_bytes_min(), RESERVE_BYTES_MAX);

        let long_key_bytes = store.long_key_bytes.min(store.index_bytes);
        let for_deleting =
            (store.index_bytes - long_key_bytes) * INDEX_COPIES_OF_SHORT_KEYS + long_key_bytes * INDEX_COPIES;
        let for_deleting = if store.is_half_erased { for_deleting / 2 } else { for_deleting };

        // The more keys are deleted, the fewer values are left to rewrite.
        let reserve_bytes = for_rewriting.max(for_rewriting / 2 + for_deleting);
        let margin_bytes = volume.reserve_bytes_min() / 4;
        DiskLimits {
            floor_bytes: for_rewriting / 8 * 3,
            reserve_bytes,
            resume_bytes: reserve_bytes + margin_bytes,
            optional_bytes: reserve_bytes + 2 * margin_bytes,
        }
    }
}

/// Gives every writer of a member the current [`DiskLimits`].
#[derive(Debug, Default)]
pub(crate) struct DiskBudget {
    /// Unset if the engine is in memory.
    place: OnceLock<EnginePlace>,
    store: Mutex<Footprint>,
}

#[derive(Debug)]
struct EnginePlace {
    dir: HeldDir,
    volume: Volume,
}

impl DiskBudget {
    /// Notes the directory that holds the engine.
    pub(crate) fn place_in(&self, dir: HeldDir) {
        self.place.get_or_init(|| EnginePlace { volume: Volume::of(&dir.resolve(dir.path())), dir });
    }

    pub(crate) fn volume(&self) -> Volume {
        self.place.get().map_or(Volume::UNLIMITED, |place| place.volume)
    }

    pub(crate) fn limits(&self) -> DiskLimits {
        DiskLimits::of(self.volume(), self.store())
    }

    pub(crate) fn store(&self) -> Footprint {
        *self.store.lock()
    }

    pub(crate) fn update_store(&self, change: impl FnOnce(&mut Footprint)) {
        change(&mut self.store.lock());
    }

    /// Returns false if another program has taken even the reserve. A flush would then fail, and end the member.
    pub(crate) fn has_room_to_flush(&self, unflushed_bytes: u64) -> bool {
        let Some(EnginePlace { dir, .. }) = self.place.get() else { return true };
        dir.free_bytes(dir.path()).unwrap_or(u64::MAX) > unflushed_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_follows_the_volume_and_the_keys() {
        const MIB: u64 = 1 << 20;
        let store = |file_mib: u64, index_mib: u64, long_key_mib: u64| Footprint {
            file_bytes: file_mib * MIB,
            index_bytes: index_mib * MIB,
            long_key_bytes: long_key_mib * MIB,
            is_half_erased: false,
        };

        for (case, volume_mib, store, reserve_mib) in [
            ("a new store on a card", 32_000, store(0, 0, 0), 64),
            ("a new store on a small volume", 96, store(0, 0, 0), 16),
            ("its values must be rewritten", 96, store(20, 0, 0), 48),
            ("many values are rewritten in parts", 32_000, store(2000, 1, 0), 64),
            ("short keys", 300, store(80, 20, 0), 32 + 6 * 20),
            ("long keys", 300, store(80, 20, 20), 32 + 14 * 20),
            ("both", 300, store(80, 20, 5), 32 + 6 * 15 + 14 * 5),
            ("long keys that were erased", 300, store(80, 0, 20), 64),
            ("only tombstones", 300, Footprint { is_half_erased: true, ..store(80, 20, 0) }, 32 + 3 * 20),
        ] {
            let limits = DiskLimits::of(Volume { bytes: volume_mib * MIB }, store);
            assert_eq!(limits.reserve_bytes, reserve_mib * MIB, "{case}");

            let in_order =
                [limits.floor_bytes, limits.reserve_bytes, limits.resume_bytes, limits.optional_bytes];
            assert!(in_order.is_sorted_by(|lower, higher| lower < higher), "{case}: {limits:?}");
        }
    }
}
