//! Computes how much memory each component of a member may use, from the profile and the memory ceiling
//! (`--memory-max`).
//!
//! ```text
//!   ceiling ─┬─ the program, compactions                  a fixed amount
//!            ├─ memtables, read caches                    a sixteenth each
//!            ├─ queues: log, watches, JSON                the profile's limits, scaled down
//!            └─ clients: connections, requests, watches   the rest, as one pool
//! ```
use std::sync::atomic::{AtomicBool, Ordering};

use bramble_core::engine::{Memory as EngineMemory, Profile as EngineProfile};
use bramble_core::watch::HubOptions;

use super::budget::{KINDS, Kind, Limit, Pool, WAITING_CALL_BYTES};
use crate::config::{MEMORY_MIN_BYTES, Profile};

const MIB: usize = 1 << 20;
/// Memory used by threads, code and working data, measured on an idle member.
const PROGRAM_BYTES: usize = 24 * MIB;
/// Memory for the buffers of one flush and one compaction.
const COMPACTION_BYTES: usize = 8 * MIB;
/// The smallest memtable size that is worth flushing to a separate file.
const MEMTABLES_MIN_BYTES: usize = 4 * MIB;
/// Enough for two commands of the largest size that etcd accepts.
const PROPOSALS_MIN_BYTES: usize = 3 * MIB;
/// Enough for the JSON encoding of one message of the default maximum size.
const BODIES_MIN_BYTES: usize = 4 * MIB;

/// The memory limit of each component.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memory {
    /// Memtables and read caches.
    pub engine: EngineMemory,
    /// The limits for clients, in the order of [`KINDS`].
    pub clients: [Limit; KINDS.len()],
    /// The memory of all clients together.
    pub pool: Pool,
    /// Limit on the bytes of in-flight proposals, unless the device requires a lower limit.
    pub proposals_bytes: usize,
    /// Limit on the flushed log entries that are kept in memory for readers.
    pub log_tail_bytes: usize,
    /// Limit on the changes queued for the thread that dispatches watch events.
    pub feed_bytes: usize,
    /// Limits on the events queued for watch streams, and on the size of one read when a watcher catches up.
    pub watch: HubOptions,
    /// Limit on the watch responses that clients have not read yet.
    pub unread_bytes: usize,
    /// Limit on the JSON request bodies that are being read.
    pub bodies_bytes: usize,
    /// Twice the HTTP/2 receive window of a stream, in bytes.
    pub connection_window: u32,
}

impl Memory {
    /// Returns a profile's limits when no memory ceiling is set.
    pub fn of(profile: Profile) -> Memory {
        let watch = HubOptions::default();
        let (watch, unread_bytes) = match profile {
            Profile::Default => (watch, 32 * MIB),
            // This profile reduces all watch limits except the amount guaranteed to each stream.
            Profile::Pi => (
                HubOptions {
                    stream_bytes_max: watch.stream_bytes_max / 4,
                    total_bytes_max: watch.total_bytes_max / 4,
                    step_bytes_max: watch.step_bytes_max / 2,
                    ..watch
                },
                8 * MIB,
            ),
        };

        let mut memory = Memory {
            engine: engine_profile(profile).memory(),
            clients: KINDS.map(|kind| limit(profile, kind)),
            pool: Pool { bytes: 0, optional_bytes_max: limit(profile, Kind::AnswerBytes).all / 2 },
            proposals_bytes: 32 * MIB,
            log_tail_bytes: 4 * MIB,
            feed_bytes: 8 * MIB,
            watch,
            unread_bytes,
            bodies_bytes: 16 * MIB,
            connection_window: 128 << 10,
        };
        memory.pool.bytes = resident_max(profile) - memory.own_bytes();
        memory
    }

    /// Returns a profile's limits, scaled down to fit a memory ceiling; see the table in `server/docs/memory.md`. A
    /// ceiling below the minimum is raised to the minimum, and a ceiling above the profile's maximum has no effect.
    pub fn within(profile: Profile, ceiling_bytes: Option<u64>) -> Memory {
        let whole = Memory::of(profile);
        let Some(ceiling) = ceiling_bytes.filter(|bytes| *bytes < resident_max(profile) as u64) else {
            return whole;
        };
        let ceiling = ceiling.max(MEMORY_MIN_BYTES) as usize;
        let part = ceiling as f64 / resident_max(profile) as f64;

        let mut memory = Memory {
            engine: EngineMemory {
                memtable_bytes: (ceiling / 16).clamp(MEMTABLES_MIN_BYTES, whole.engine.memtable_bytes),
                block_cache_bytes: (ceiling / 16).min(whole.engine.block_cache_bytes),
            },
            proposals_bytes: scaled(whole.proposals_bytes, part, PROPOSALS_MIN_BYTES),
            log_tail_bytes: scaled(whole.log_tail_bytes, part, 256 << 10),
            feed_bytes: scaled(whole.feed_bytes, part, MIB),
            watch: HubOptions {
                stream_bytes_max: scaled(whole.watch.stream_bytes_max, part, 64 << 10),
                total_bytes_max: scaled(whole.watch.total_bytes_max, part, MIB / 2),
                step_bytes_max: scaled(whole.watch.step_bytes_max, part, 64 << 10),
                ..whole.watch
            },
            unread_bytes: scaled(whole.unread_bytes, part, MIB),
            bodies_bytes: scaled(whole.bodies_bytes, part, BODIES_MIN_BYTES),
            connection_window: 64 << 10,
            ..whole
        };

        memory.pool.bytes = ceiling.saturating_sub(memory.own_bytes());
        memory.clients = KINDS.map(|kind| memory.pool.limit(kind, whole.clients[kind as usize]));
        memory
    }

    /// Returns the maximum memory use of the member itself.
    pub fn own_bytes(&self) -> usize {
        // RocksDB starts a flush when the memtables exceed the budget by a third, and fills new memtables during the
        // flush.
        let memtables = self.engine.memtable_bytes / 3 * 4 * 2;
        let queues = self.proposals_bytes + self.log_tail_bytes + self.feed_bytes + self.bodies_bytes;
        // Stalled streams may exceed these limits by half, before each is cut down to what its own charge covers.
        let watches = (self.watch.total_bytes_max + self.unread_bytes) / 2 * 3;
        PROGRAM_BYTES + COMPACTION_BYTES + memtables + self.engine.block_cache_bytes + queues + watches
    }

    /// Returns the HTTP/2 receive window of a stream, which bounds the data of a waiting call.
    pub(crate) fn stream_window(&self) -> u32 {
        self.connection_window / 2
    }

    /// Returns the limit on the HTTP/2 streams of a connection, besides its watches and keep-alives. Further calls wait
    /// in the client, where they cost the member nothing. One connection's waiting calls fit into an empty pool.
    pub(crate) fn streams_max(&self) -> usize {
        self.pool.waiting_bytes_max(&self.clients) / (2 * WAITING_CALL_BYTES + self.stream_window() as usize)
    }

    /// Returns the limit on all HTTP/2 streams of a connection.
    pub(crate) fn streams_total(&self) -> usize {
        let calls = [Kind::Requests, Kind::WatchStreams, Kind::OtherStreams];
        calls.iter().map(|kind| self.clients[*kind as usize].one).sum()
    }
}

/// Returns an upper bound on a member's resident memory in bytes, under any client load. Each of the profile's limits
/// is multiplied by the measured size of one item (`server/docs/internals/budgets.md`), and the member's own memory use under load
/// is added.
pub fn resident_max(profile: Profile) -> usize {
    match profile {
        Profile::Default => 3 << 30,
        Profile::Pi => 768 << 20,
    }
}

/// Whether the host program has called [`enable_heap_trimming`]. The flag is global because the heap is shared by the
/// whole process.
static TRIMS_HEAP: AtomicBool = AtomicBool::new(false);

/// Lets all members in this process call glibc's `malloc_trim` every few seconds and after each memtable flush.
/// Without it, glibc keeps the memory of freed memtables, large responses and closed connections resident.
///
/// Trimming is off by default, because it walks and locks the heap of the whole process. The `bramble` program enables
/// it. It has no effect with other C libraries.
pub fn enable_heap_trimming() {
    TRIMS_HEAP.store(true, Ordering::Relaxed);
}

/// Returns freed memory to the kernel, if the host program has enabled heap trimming.
#[allow(unsafe_code)]
pub(crate) fn trim_heap() {
    if TRIMS_HEAP.load(Ordering::Relaxed) {
        #[cfg(all(target_os = "linux", target_env = "gnu"))]
        // SAFETY: `malloc_trim` takes no pointer and is thread-safe.
        unsafe {
            libc::malloc_trim(0);
        }
    }
}

/// Converts a profile to the engine's type.
pub(crate) fn engine_profile(profile: Profile) -> EngineProfile {
    match profile {
        Profile::Pi => EngineProfile::Pi,
        Profile::Default => EngineProfile::Default,
    }
}

/// Returns the limits of a profile. `server/docs/memory.md` has the table.
fn limit(profile: Profile, kind: Kind) -> Limit {
    let of = |all, one, sure| Limit { all, one, sure };
    match (profile, kind) {
        (Profile::Default, Kind::Connections) => of(10_000, 9_500, 0),
        (Profile::Default, Kind::Requests) => of(16_384, 8_192, 4),
        (Profile::Default, Kind::RequestBytes) => of(64 * MIB, 32 * MIB, 8 << 10),
        (Profile::Default, Kind::AnswerBytes) => of(512 * MIB, 384 * MIB, 16 << 10),
        (Profile::Default, Kind::WatchStreams | Kind::OtherStreams) => of(10_000, 5_000, 2),
        (Profile::Default, Kind::Watches) => of(200_000, 100_000, 4),
        (Profile::Pi, Kind::Connections) => of(4_000, 3_800, 0),
        (Profile::Pi, Kind::Requests) => of(4_096, 2_048, 4),
        (Profile::Pi, Kind::RequestBytes) => of(16 * MIB, 8 * MIB, 8 << 10),
        (Profile::Pi, Kind::AnswerBytes) => of(128 * MIB, 96 * MIB, 16 << 10),
        (Profile::Pi, Kind::WatchStreams) => of(2_000, 1_000, 2),
        (Profile::Pi, Kind::OtherStreams) => of(2_000, 1_750, 2),
        (Profile::Pi, Kind::Watches) => of(50_000, 25_000, 4),
        (_, Kind::ElementBytes) => unreachable!("elements have a part of the memory for waiting calls"),
    }
}

/// Returns the fraction `part` of `whole`, but at least `least`.
fn scaled(whole: usize, part: f64, least: usize) -> usize {
    ((whole as f64 * part) as usize).clamp(least.min(whole), whole)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROFILES: [Profile; 2] = [Profile::Default, Profile::Pi];

    #[test]
    fn every_ceiling_leaves_a_connection_room_for_an_unlock() {
        for profile in PROFILES {
            for ceiling in (80..resident_max(profile) / MIB).map(|mib| mib * MIB) {
                let memory = Memory::within(profile, Some(ceiling as u64));
                assert_eq!(memory.own_bytes() + memory.pool.bytes, ceiling);
                assert!(memory.streams_max() >= 64, "{profile:?} in {ceiling}: {memory:?}");
            }
        }
    }

    #[test]
    fn one_client_can_hold_a_thousand_keep_alive_streams_in_128_mib() {
        for profile in PROFILES {
            assert!(Memory::within(profile, Some(128 << 20)).clients[Kind::OtherStreams as usize].one > 1000);
        }
    }

    #[test]
    fn a_profile_stays_below_its_own_maximum() {
        for profile in PROFILES {
            let memory = Memory::of(profile);
            let of_kind = |kind: Kind| memory.clients[kind as usize].all * kind.bytes_of_one();
            assert!(KINDS.into_iter().map(of_kind).sum::<usize>() <= memory.pool.bytes, "{memory:?}");
        }
    }

    #[test]
    fn a_higher_ceiling_takes_nothing_away_and_a_very_high_one_is_none() {
        for profile in PROFILES {
            let mut before = Memory::within(profile, Some(0));
            for mib in 80..4096 {
                let memory = Memory::within(profile, Some(mib << 20));
                for kind in KINDS {
                    let then = before.clients[kind as usize];
                    let now = memory.clients[kind as usize];
                    assert!(then.all <= now.all && then.one <= now.one, "{mib} MiB, {kind:?}");
                }
                assert!(before.engine.memtable_bytes <= memory.engine.memtable_bytes, "{mib} MiB");
                before = memory;
            }
            assert_eq!(before, Memory::of(profile));
            assert_eq!(before, Memory::within(profile, None));
        }
    }

    #[test]
    fn the_lowest_ceiling_lets_a_small_cluster_live() {
        for profile in PROFILES {
            let memory = Memory::within(profile, Some(MEMORY_MIN_BYTES));
            let all = |kind: Kind| memory.clients[kind as usize].all;
            assert!(all(Kind::Connections) >= 256 && all(Kind::WatchStreams) >= 128, "{memory:?}");
            assert!(all(Kind::Watches) >= 1000 && all(Kind::Requests) >= 100, "{memory:?}");
        }
    }

    /// The column of numbers in the manual's table.
    #[test]
    fn the_manual_tells_what_96_mib_come_to() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/internals/budgets.md");
        let page = std::fs::read_to_string(path).expect("server/docs/internals/budgets.md");
        let memory = Memory::within(Profile::Pi, Some(96 << 20));
        let mib = |bytes: usize| format!("{:.1} MiB", bytes as f64 / MIB as f64);
        let all = |kind: Kind| memory.clients[kind as usize].all;
        let Memory { engine, watch, .. } = memory;
        let queues = memory.own_bytes()
            - PROGRAM_BYTES
            - COMPACTION_BYTES
            - engine.block_cache_bytes
            - engine.memtable_bytes / 3 * 4 * 2;

        assert!(queues > watch.total_bytes_max);
        for cell in [
            format!("| {} ({}) |", mib(engine.memtable_bytes), mib(engine.memtable_bytes / 3 * 4 * 2)),
            format!("| {} |", mib(queues)),
            format!("| {} |", mib(memory.pool.bytes)),
            format!("| {} |", all(Kind::Connections)),
            format!("| {}, {} |", all(Kind::WatchStreams), all(Kind::OtherStreams)),
            format!("| {} |", all(Kind::Watches)),
            format!("| {} |", all(Kind::Requests)),
            format!("| {}, {} |", mib(all(Kind::AnswerBytes)), mib(all(Kind::RequestBytes))),
        ] {
            assert!(page.contains(&cell), "{cell} stands in no table");
        }
    }

    #[test]
    fn every_profile_has_room_for_one_large_request_and_the_small_one_has_less() {
        for kind in KINDS {
            let default = limit(Profile::Default, kind);
            let pi = limit(Profile::Pi, kind);
            assert!(pi.all < default.all && pi.one <= pi.all && default.one <= default.all, "{kind:?}");
        }
        assert!(limit(Profile::Pi, Kind::RequestBytes).one >= 4 << 20);
    }
}
