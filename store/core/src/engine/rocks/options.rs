//! RocksDB's settings. `docs/engine.md` gives the reasons and the measurements.
use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rocksdb::statistics::StatsLevel;
use rocksdb::{
    BlockBasedOptions, Cache, DBCompactionStyle, DBCompressionType, LogLevel, Options,
    UniversalCompactOptions,
};
use rustix::process::{Resource, getrlimit};

use super::{BlockCaches, MIB, RecordCache, fatal};
use crate::engine::{Family, Memory, Profile};
use crate::error::Fatal;

/// The number of the last of RocksDB's seven levels. Both families fill it first.
pub(super) const LAST_LEVEL: i32 = 6;

/// RocksDB rewrites a larger file of `rev` instead of moving it to the next level.
pub(super) const MOVED_FILE_BYTES_MAX: u64 = 12 * MIB as u64;
/// A memtable takes its memory in blocks of this size.
pub(super) const ARENA_BLOCK_BYTES: usize = 256 << 10;

/// Returns the block caches and the record cache, with a combined size of `bytes` bytes.
pub(super) fn caches(bytes: usize) -> (BlockCaches, RecordCache) {
    (BlockCaches::new(bytes / 2), RecordCache::new(bytes / 2))
}

/// Returns how many table files the engine keeps open, given a process limit of `descriptors` open files. The result is
/// the profile's value, capped at a quarter of the limit, and is at least 64.
pub fn open_files_max(profile: Profile, descriptors: u64) -> u16 {
    /// The number of shards in RocksDB's table cache. RocksDB rounds up the size of each shard.
    const SHARDS: u16 = 64;
    let of_profile = match profile {
        Profile::Pi => 128,
        Profile::Default => 512,
    };
    let quarter = u16::try_from(descriptors / 4).unwrap_or(u16::MAX);
    (quarter / SHARDS * SHARDS).clamp(SHARDS, of_profile)
}

/// Parses options from text. Used for options that have no setter in the Rust binding.
fn options_from(text: &str) -> Result<Options, Fatal> {
    Options::default().get_options_from_string(text).map_err(fatal)
}

/// The most that one request writes to a table file. A write to the log waits for one such request.
const TABLE_WRITE_BYTES: u64 = 128 << 10;

/// Tries it on RocksDB's info log, which every open replaces anyway.
pub(super) fn supports_direct_io(dir: &Path) -> bool {
    let direct = rustix::fs::OFlags::DIRECT.bits() as i32;
    OpenOptions::new().append(true).create(true).custom_flags(direct).open(dir.join("LOG")).is_ok()
}

/// Returns the database options.
pub(super) fn database_options(
    profile: Profile,
    memory: Memory,
    rate_bytes_max: Option<u64>,
) -> Result<Options, Fatal> {
    // Do not flush on close, because all unflushed data is in the log. Limit the amount of unsynced data, so that a log
    // sync never queues behind megabytes of writes, even on a slow device.
    let mut options = options_from("avoid_flush_during_shutdown=true;strict_bytes_per_sync=true")?;
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_atomic_flush(true);
    options.set_paranoid_checks(true);
    options.set_db_write_buffer_size(hard_memtable_bytes(memory));
    options.set_max_subcompactions(1);
    options.set_avoid_unnecessary_blocking_io(true);
    options.set_skip_stats_update_on_db_open(true);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);

    // Count events only; timers would read the clock at each operation.
    options.enable_statistics();
    options.set_statistics_level(StatsLevel::ExceptHistogramOrTimers);
    options.set_log_level(LogLevel::Warn);
    options.set_max_log_file_size(MIB);
    options.set_keep_log_file_num(2);
    options.set_max_manifest_file_size(MIB);
    options.set_manifest_preallocation_size(64 * 1024);

    match profile {
        Profile::Pi => {
            // Allows one compaction and one flush at a time.
            options.set_max_background_jobs(1);
        }
        Profile::Default => options.set_max_background_jobs(2),
    }

    let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    options.set_max_open_files(open_files_max(profile, descriptors).into());

    // The default is 16, and RocksDB aborts the process if it cannot spawn one of these threads.
    options.set_max_file_opening_threads(1);

    options.set_writable_file_max_buffer_size(TABLE_WRITE_BYTES);
    options.set_bytes_per_sync(512 * 1024);
    if let Some(rate) = rate_bytes_max {
        options.set_ratelimiter(i64::try_from(rate).unwrap_or(i64::MAX), 100_000, 10);
    }
    Ok(options)
}

/// Returns RocksDB's combined limit for both memtables. RocksDB starts a flush at 7/8 of this limit, which is one sixth
/// above the configured memtable budget.
pub(super) fn hard_memtable_bytes(memory: Memory) -> usize {
    memory.memtable_bytes / 3 * 4
}

/// Returns the options of a column family.
pub(super) fn family_options(family: Family, memory: Memory, caches: &BlockCaches) -> Result<Options, Fatal> {
    options_with(family, memory, caches.of(family), Filters::Bloom)
}

/// Returns the options for table files that are written outside the database and ingested into the last level.
pub(super) fn last_level_options(family: Family) -> Result<Options, Fatal> {
    // Table writers never read, so they need no cache.
    options_with(family, Profile::default().memory(), &Cache::new_lru_cache(0), Filters::None)
}

#[derive(PartialEq)]
enum Filters {
    None,
    Bloom,
}

fn options_with(family: Family, memory: Memory, cache: &Cache, filters: Filters) -> Result<Options, Fatal> {
    // Verify every new file by reading it back in full before it is used. Also start each insert's search at the
    // position of the previous insert into the same table, which is faster because batches are sorted. Never rewrite a
    // file only to clear its sequence numbers. That also ends RocksDB's rewrites after a view is closed: see `pinned`.
    let mut options = options_from(concat!(
        "bottommost_file_compaction_delay=1000000000;",
        "paranoid_file_checks=true;memtable_batch_lookup_optimization=true;",
        "memtable_insert_with_hint_prefix_extractor=rocksdb.FixedPrefix.1"
    ))?;

    // Flushes are triggered by the combined limit for both families, so neither family may reach its own limit first.
    options.set_write_buffer_size(hard_memtable_bytes(memory));
    options.set_arena_block_size(ARENA_BLOCK_BYTES);

    // One memtable accepts writes while the other is being flushed. If both are full, writes stall instead of
    // allocating a third memtable, which bounds memory usage.
    options.set_max_write_buffer_number(2);
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_periodic_compaction_seconds(0);
    options.set_ttl(0);
    options.set_level_zero_file_num_compaction_trigger(4);

    match family {
        // New rows are appended in key order, so compactions can move their files without reading them. Deletion
        // markers, however, are scattered across the key range, so a file with even a few of them overlaps all other
        // files. The markers are therefore kept in small upper levels, in files that overlap little of the next level.
        // Such a file is merged into the next level only once that frees enough space.
        Family::Rev => {
            options.set_compaction_style(DBCompactionStyle::Level);
            options.set_level_compaction_dynamic_level_bytes(true);
            // This also limits level 0. If one flush exceeded it, each would be followed by moves, which sync the MANIFEST.
            options.set_max_bytes_for_level_base(24 * MIB as u64);
            options.set_max_bytes_for_level_multiplier(8.0);

            // File size grows with the database, so that a small database is not rewritten all at once and a large
            // database has few files.
            options.set_target_file_size_base(2 * MIB as u64);
            options.set_target_file_size_multiplier(2);

            // This setting also limits how much of the next level a file may overlap. A file written by a flush must
            // stay within this limit, or RocksDB rewrites it immediately.
            options.set_max_compaction_bytes(MOVED_FILE_BYTES_MAX);
        }
        // These rows are small and written in random order. Universal compaction has the lowest write amplification for
        // this pattern, at the cost of up to 2× space amplification.
        Family::Idx => {
            let mut universal = UniversalCompactOptions::default();
            universal.set_size_ratio(10);
            universal.set_max_size_amplification_percent(100);
            options.set_target_file_size_base(32 * MIB as u64);
            options.set_compaction_style(DBCompactionStyle::Universal);
            options.set_universal_compaction_options(&universal);
        }
    }

    // Point lookups nearly always find their row, so Bloom filters for the last level would only cost memory and reads.
    options.set_optimize_filters_for_hits(true);
    let mut table = table_options(cache);
    if filters == Filters::Bloom {
        table.set_bloom_filter(10.0, false);
        table.set_optimize_filters_for_memory(true);
    }

    options.set_block_based_table_factory(&table);
    if family == Family::Rev {
        options.get_options_from_string(RECORD_TABLES).map_err(fatal)
    } else {
        Ok(options)
    }
}

/// How the tables of `rev` differ from those of `idx`.
const RECORD_TABLES: &str = concat!(
    // A list needs one record of each block, so blocks are small. What their records have in common is in a dictionary,
    // which RocksDB samples from the first megabyte of each table. LZ4 can use no larger one.
    "compression_opts={max_dict_bytes=65536;max_dict_buffer_bytes=1048576};",
    "block_based_table_factory={block_size=4096;",
    // Records are long and their keys short, so prefix compression gains little. A restart point at every row makes
    // lookups faster.
    "block_restart_interval=1;",
    // So many blocks make a large index. A lookup that misses the cache reads only one small part of it, and of the filter.
    "index_type=kTwoLevelIndexSearch;partition_filters=true;metadata_block_size=4096;",
    "index_block_restart_interval=8;enable_index_compression=false;",
    // A read that bypasses the cache, as a compaction does, would otherwise fetch the dictionary for each block.
    "metadata_cache_options={unpartitioned_pinning=kAll};",
    // The index stores the key of the last row of each block. `erased_sample` relies on this.
    "index_shortening=kNoShortening}",
);

fn table_options(cache: &Cache) -> BlockBasedOptions {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    // `table_properties` reads this format.
    table.set_format_version(5);
    table.set_block_size(8 * 1024);
    table
}
