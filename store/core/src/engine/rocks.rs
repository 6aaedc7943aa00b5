//! The RocksDB storage engine. Only this file and its submodules refer to RocksDB directly.
//!
//! RocksDB's write-ahead log is disabled: only this crate's log is synced on the write path, and RocksDB's data becomes
//! durable later. Two measures keep the two column families consistent with each other after a crash:
//!
//! - every write is one `WriteBatch` over both families;
//! - `atomic_flush` flushes both families to the same point, whatever triggered the flush. The setting is read back
//!   from the options file that RocksDB writes at every open, and opening fails if it is not enabled.
//!
//! The engine's owner is expected to flush when the memtables reach their budget. If they exceed the budget by one
//! sixth, RocksDB flushes automatically. An automatic flush is harmless, because the applied log ID is in the same
//! batch as the data. Closing the engine does not flush, because the log still contains the entries.
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use rocksdb::statistics::Ticker;
use rocksdb::{
    BottommostLevelCompaction, ColumnFamily, ColumnFamilyDescriptor, CompactOptions, DB, DBRawIterator,
    ErrorKind, FlushOptions, LiveFile, Options, ReadOptions, ReadTier, Snapshot, WriteBatch, WriteOptions,
    properties,
};
use self_cell::self_cell;

use super::{
    Batch, Bounded, Change, Cursor, Engine, EngineSize, EngineWork, Family, InOrder, Memory, Part, Profile,
    Read, Readback, RecordRow, Span, cached, read_records,
};
use crate::disk::held::HeldDir;
use crate::error::Fatal;
use block_caches::BlockCaches;
use database::{Database, Folder};
use flush_size::FlushSize;
pub use options::open_files_max;
use options::{caches, database_options, family_options};
pub use read_work::ReadWork;
use record_cache::RecordCache;
use waste::Waste;

mod block_caches;
mod cold_tables;
mod compaction_stats;
mod database;
mod erased_sample;
pub mod files;
mod flush_size;
pub(crate) mod folders;
mod manifest;
mod options;
mod parts;
mod pinned;
mod read_work;
mod readback;
mod record_cache;
mod room;
mod table_counts;
mod table_properties;
pub(crate) mod table_writer;
mod waste;

const REV: &str = "rev";
const IDX: &str = "idx";
const MIB: usize = 1024 * 1024;
/// Maximum number of rows in one batched read. Their blocks stay in the cache until the values are copied.
const TOGETHER_MAX: usize = 128;

/// Options for opening a [`Rocks`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RocksOptions {
    /// The memory budget and the rate of background work.
    pub profile: Profile,
    /// A memory budget that overrides the profile's budget.
    pub memory: Option<Memory>,
    /// The maximum combined write rate of flushes and compactions in bytes per second, for slow devices. `None` uses
    /// the profile's rate.
    pub rate_bytes_max: Option<u64>,
    /// Bytes of table data to sync at a time while a full state is being installed, so that log writes do not wait long
    /// for the device. `None` means 1 MiB.
    pub step_bytes: Option<usize>,
}

/// The durable engine. Clones share the database.
#[derive(Clone)]
pub struct Rocks {
    db: Arc<Database>,
    blocks: BlockCaches,
    records: Arc<RecordCache>,
    /// The database options, which also hold the flush and compaction counters.
    options: Arc<Options>,
    /// Bytes of tables that were written outside of RocksDB and ingested.
    ingested_bytes: Arc<AtomicU64>,
    flush_size: Arc<FlushSize>,
    step_bytes: usize,
    memory: Memory,
    waste: Arc<Waste>,
}

impl std::fmt::Debug for Rocks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Rocks({})", self.db.folder.own.path().display())
    }
}

impl Rocks {
    /// Opens the database in the directory `path`. Creates it if it does not exist.
    ///
    /// The files are locked while the database is open. It keeps to this directory, even if `path` later names another
    /// one. All databases of the process share RocksDB's pool of background threads.
    ///
    /// # Errors
    /// `Fatal`: the files cannot be opened, are damaged or locked, or flushes would not be atomic.
    pub fn open(path: &Path, options: RocksOptions) -> Result<Rocks, Fatal> {
        Rocks::open_in(&HeldDir::by_name(path), path, options)
    }

    /// Like [`Rocks::open`], for a path inside `within`.
    pub(super) fn open_in(within: &HeldDir, path: &Path, options: RocksOptions) -> Result<Rocks, Fatal> {
        let folder = Folder::hold(within, path)?;
        readback::clear(&folder.parent, path)?;
        let own = folder.own.clone();
        Rocks::open_held(folder, options).map_err(|fatal| own.shown_in(fatal))
    }

    fn open_held(folder: Folder, options: RocksOptions) -> Result<Rocks, Fatal> {
        let path = &folder.own.resolve(folder.own.path());
        files::refuse_lost_list(path)?;
        manifest::check(path)?;

        let memory = options.memory.unwrap_or(options.profile.memory());
        let (blocks, records) = caches(memory.block_cache_bytes);
        let families = [
            ColumnFamilyDescriptor::new(REV, family_options(Family::Rev, memory, &blocks)?),
            ColumnFamilyDescriptor::new(IDX, family_options(Family::Idx, memory, &blocks)?),
        ];

        let step_bytes = options.step_bytes.unwrap_or(MIB);
        let mut options = database_options(options.profile, memory, options.rate_bytes_max)?;
        // The page cache would join the small writes to a table into large requests, which delay the log.
        options.set_use_direct_io_for_flush_and_compaction(self::options::supports_direct_io(path));

        let db = DB::open_cf_descriptors(&options, path, families).map_err(|error| fatal_in(path, error))?;
        refuse_unless_atomic(path)?;
        // RocksDB's own log stays empty. Until that is synced once, each flush would sync its directory first.
        db.flush_wal(true).map_err(fatal)?;

        let rocks = Rocks::of(Database { db, folder }, blocks, records, options, step_bytes, memory);
        rocks.note_flushed()?;
        Ok(rocks)
    }

    fn of(
        db: Database,
        blocks: BlockCaches,
        records: RecordCache,
        options: Options,
        step_bytes: usize,
        memory: Memory,
    ) -> Rocks {
        let db = Arc::new(db);
        let options = Arc::new(options);
        let records = Arc::new(records);
        let ingested_bytes = Arc::default();
        let flush_size = Arc::default();
        let waste = Arc::default();
        let rocks =
            Rocks { db, blocks, records, options, ingested_bytes, flush_size, step_bytes, memory, waste };
        rocks.resize_caches();
        rocks
    }

    fn resize_caches(&self) {
        let bytes = self.db.property_int_value_cf(self.family(Family::Rev), properties::TOTAL_SST_FILES_SIZE);
        self.blocks.resize(bytes.ok().flatten().unwrap_or(0));
    }

    /// Retires the database: cancels background work and flushes, and removes the files when the last view is dropped.
    pub(super) fn retire(&self) {
        self.db.folder.retire();
        self.abandon();
    }

    /// Closes the database. There must be no other handle.
    pub(super) fn close(self) {
        assert!(Arc::into_inner(self.db).is_some(), "a database with other handles cannot be closed");
    }

    fn family(&self, family: Family) -> &ColumnFamily {
        handle(&self.db, family)
    }

    /// Merges the files of a part down to the last level. `last_level` says what happens to those that are there.
    fn compact(&self, part: &Part, last_level: BottommostLevelCompaction) {
        let mut options = CompactOptions::default();
        // RocksDB's own compactions may run at the same time.
        options.set_exclusive_manual_compaction(false);
        options.set_bottommost_level_compaction(last_level);
        // RocksDB's C interface does not return the result. A failure surfaces at the next flush.
        self.db.compact_range_cf_opt(self.family(part.family), Some(&part.first), Some(&part.last), &options);
    }

    fn tables(&self) -> Result<Vec<LiveFile>, Fatal> {
        self.db.live_files().map_err(|error| self.db.fatal(error))
    }

    fn sum(&self, property: &properties::PropName) -> u64 {
        [Family::Rev, Family::Idx]
            .into_iter()
            .filter_map(|family| self.db.property_int_value_cf(self.family(family), property).ok().flatten())
            .sum()
    }
}

impl Engine for Rocks {
    type View = RocksView;

    fn write(&self, batch: Batch) -> Result<(), Fatal> {
        let rev = self.family(Family::Rev);
        let idx = self.family(Family::Idx);
        let mut rows = WriteBatch::with_capacity_bytes(batch.changes.iter().map(row_bytes).sum());
        for change in &batch.changes {
            let family = match change.family {
                Family::Rev => rev,
                Family::Idx => idx,
            };
            match &change.value {
                Some(value) => rows.put_cf(family, &change.key, value),
                None => rows.delete_cf(family, &change.key),
            }
        }

        self.note_erased(&batch);
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        self.db.write_opt(rows, &options).map_err(|error| self.db.fatal(error))
    }

    fn write_in_order<T, E: From<Fatal>>(
        &self,
        family: Family,
        write: impl FnOnce(&mut dyn InOrder) -> Result<T, E>,
    ) -> Result<T, E> {
        self.write_and_ingest(family, write).inspect(|_| self.resize_caches())
    }

    fn view(&self) -> RocksView {
        let pinned = Pinned::new(Arc::clone(&self.db), |db| SnapshotReader::of(db));
        RocksView { pinned: Arc::new(pinned), records: self.records.clone() }
    }

    fn flush(&self) -> Result<(), Fatal> {
        let memtable_bytes = self.sum(properties::CUR_SIZE_ALL_MEM_TABLES);
        let written_before = self.options.get_ticker_count(Ticker::FlushWriteBytes);

        let both = [self.family(Family::Rev), self.family(Family::Idx)];
        self.db
            .flush_cfs_opt(&[&both[0], &both[1]], &FlushOptions::default())
            .map_err(|error| self.db.fatal(error))?;

        let file_bytes = self.options.get_ticker_count(Ticker::FlushWriteBytes) - written_before;
        self.flush_size.note_flush(memtable_bytes, file_bytes);
        self.resize_caches();
        self.note_flushed()
    }

    fn size(&self) -> EngineSize {
        let of_index = |property| {
            self.db.property_int_value_cf(self.family(Family::Idx), property).ok().flatten().unwrap_or(0)
        };
        EngineSize {
            index_bytes: of_index(properties::TOTAL_SST_FILES_SIZE),
            unflushed_index_bytes: of_index(properties::CUR_SIZE_ALL_MEM_TABLES),
            total_bytes: self.sum(properties::TOTAL_SST_FILES_SIZE),
            in_use_bytes: self.sum(properties::ESTIMATE_LIVE_DATA_SIZE),
            unflushed_bytes: self.sum(properties::CUR_SIZE_ALL_MEM_TABLES),
        }
    }

    fn flush_threshold(&self, budget_bytes: u64) -> u64 {
        budget_bytes.min(self.flush_size.memtable_bytes())
    }

    fn room_bytes(&self, pending_bytes: u64) -> Option<u64> {
        self.backlog(pending_bytes).room_bytes(self.memory)
    }

    fn work(&self) -> EngineWork {
        EngineWork {
            flush_bytes: self.options.get_ticker_count(Ticker::FlushWriteBytes)
                + self.ingested_bytes.load(Ordering::Relaxed),
            compaction_read_bytes: self.options.get_ticker_count(Ticker::CompactReadBytes),
            compaction_written_bytes: self.options.get_ticker_count(Ticker::CompactWriteBytes),
            pinned_views: self.db.property_int_value(properties::NUM_SNAPSHOTS).ok().flatten().unwrap_or(0),
        }
    }

    fn compactions(&self) -> u64 {
        let table = |family| {
            self.db
                .property_value_cf(self.family(family), properties::CFSTATS_NO_FILE_HISTOGRAM)
                .ok()
                .flatten()
        };
        [Family::Rev, Family::Idx]
            .into_iter()
            .filter_map(table)
            .map(|table| compaction_stats::compactions(&table))
            .sum()
    }

    fn parts(&self) -> Result<Vec<Part>, Fatal> {
        let files = self.tables()?;
        Ok([Family::Rev, Family::Idx].into_iter().flat_map(|family| parts::of(family, &files)).collect())
    }

    fn wasteful_parts(&self) -> Result<Vec<Part>, Fatal> {
        self.find_waste()
    }

    fn defragment(&self, part: &Part) -> Result<(), Fatal> {
        self.compact(part, BottommostLevelCompaction::Skip);

        // Files that were only moved, or were in the last level already, still have their erased rows.
        for file in self.released_files(part.family, &self.counted_tables()?) {
            if let Some(released) = pinned::part_of(part.family, file)
                && released.first <= part.last
                && released.last >= part.first
            {
                self.compact(&released, BottommostLevelCompaction::ForceOptimized);
            }
        }
        Ok(())
    }

    fn readback(&self) -> Result<Box<dyn Readback>, Fatal> {
        Ok(Box::new(readback::TableReadback::of(self)?))
    }

    fn abandon(&self) {
        self.db.cancel_all_background_work(false);
    }
}

self_cell!(
    struct Pinned {
        owner: Arc<Database>,
        #[covariant]
        dependent: SnapshotReader,
    }
);

/// A RocksDB snapshot, with the column family handles and read options that each read needs.
struct SnapshotReader<'a> {
    db: &'a Database,
    rev: &'a ColumnFamily,
    idx: &'a ColumnFamily,
    snapshot: Snapshot<'a>,
    options: ReadOptions,
    /// The options inside [`cached::if_cached`].
    cached_options: ReadOptions,
}

impl<'a> SnapshotReader<'a> {
    fn of(db: &'a Database) -> Self {
        let snapshot = db.snapshot();
        let [options, cached_options] = [ReadTier::All, ReadTier::BlockCache].map(|tier| {
            let mut options = ReadOptions::default();
            options.set_snapshot(&snapshot);
            options.set_read_tier(tier);
            options
        });

        SnapshotReader {
            db,
            rev: handle(db, Family::Rev),
            idx: handle(db, Family::Idx),
            snapshot,
            options,
            cached_options,
        }
    }

    fn options(&self) -> &ReadOptions {
        if cached::is_required() { &self.cached_options } else { &self.options }
    }

    fn family(&self, family: Family) -> &'a ColumnFamily {
        match family {
            Family::Rev => self.rev,
            Family::Idx => self.idx,
        }
    }
}

/// A pinned view of a [`Rocks`]. As long as it exists, compactions keep the rows that it can see.
#[derive(Clone)]
pub struct RocksView {
    pinned: Arc<Pinned>,
    records: Arc<RecordCache>,
}

impl std::fmt::Debug for RocksView {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RocksView({})", self.pinned.borrow_dependent().snapshot.sequence_number())
    }
}

impl Read for RocksView {
    type Cursor<'a> = RocksCursor<'a>;

    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, Fatal> {
        let reader = self.pinned.borrow_dependent();
        let value = reader.db.get_pinned_cf_opt(reader.family(family), key, reader.options());
        let value = value.map_err(|error| reader.db.fatal(error))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn get_many<K: AsRef<[u8]>>(&self, family: Family, keys: &[K]) -> Result<Vec<Option<Bytes>>, Fatal> {
        // Unlike a single get, a batch does not reliably report which rows were not in the cache.
        if cached::is_required() {
            return keys.iter().map(|key| self.get(family, key.as_ref())).collect();
        }

        let reader = self.pinned.borrow_dependent();
        let family = reader.family(family);
        // Sort the keys: adjacent keys share a block, and each lookup continues where the previous one ended.
        let mut order: Vec<usize> = (0..keys.len()).collect();
        order.sort_unstable_by_key(|at| keys[*at].as_ref());
        let mut values = vec![None; keys.len()];
        for places in order.chunks(TOGETHER_MAX) {
            let together = places.iter().map(|at| &keys[*at]);
            let found = reader.db.batched_multi_get_cf_opt(family, together, true, reader.options());
            for (at, value) in places.iter().zip(found) {
                values[*at] = value
                    .map_err(|error| reader.db.fatal(error))?
                    .map(|value| Bytes::copy_from_slice(&value));
            }
        }
        Ok(values)
    }

    fn get_records(&self, rows: &[RecordRow]) -> Result<Vec<Option<Bytes>>, Fatal> {
        self.records.get_or_read(rows, |rows| read_records(self, rows))
    }

    fn visit_records<E: From<Fatal>>(
        &self,
        rows: &[RecordRow],
        mut visit: impl FnMut(usize, Option<&[u8]>) -> Result<(), E>,
    ) -> Result<(), E> {
        let reader = self.pinned.borrow_dependent();
        let mut options = ReadOptions::default();
        options.set_snapshot(&reader.snapshot);
        options.fill_cache(false);

        let found = reader.db.batched_multi_get_cf_opt(reader.rev, rows, true, &options);
        for (at, value) in found.into_iter().enumerate() {
            visit(at, value.map_err(|error| reader.db.fatal(error))?.as_deref())?;
        }
        Ok(())
    }

    fn expect_records(&self, rows: &[RecordRow]) {
        cold_tables::read_ahead(self.pinned.borrow_dependent().db, rows);
    }

    fn note_superseded(&self, row: RecordRow) {
        self.records.superseded(row);
    }

    fn cursor_in(&self, span: Span) -> Bounded<RocksCursor<'_>> {
        let reader = self.pinned.borrow_dependent();
        let mut options = cursor_options();
        options.fill_cache(span.fills_cache);
        options.set_iterate_lower_bound(span.start);
        options.set_iterate_upper_bound(span.end);
        let rows = reader.snapshot.raw_iterator_cf_opt(reader.family(span.family), options);
        Bounded::native(RocksCursor { rows, db: reader.db })
    }

    fn erased_rows(&self, span: Span) -> Result<u64, Fatal> {
        let (scanned, work) = ReadWork::of(|| {
            let mut cursor = self.scan(span)?;
            while cursor.row().is_some() {
                cursor.next()?;
            }
            Ok(())
        });
        scanned.map(|()| work.erased_rows)
    }
}

/// A position in one family of a [`RocksView`].
pub struct RocksCursor<'a> {
    rows: DBRawIterator<'a>,
    db: &'a Database,
}

impl RocksCursor<'_> {
    /// Returns the error that ended a scan, if any. This check is needed because a RocksDB iterator becomes invalid
    /// both after the last row and on an error.
    fn checked(&self) -> Result<(), Fatal> {
        if self.rows.valid() { Ok(()) } else { self.rows.status().map_err(|error| self.db.fatal(error)) }
    }
}

impl Cursor for RocksCursor<'_> {
    fn seek(&mut self, key: &[u8]) -> Result<(), Fatal> {
        self.rows.seek(key);
        self.checked()
    }

    fn seek_back(&mut self, key: &[u8]) -> Result<(), Fatal> {
        self.rows.seek_for_prev(key);
        self.checked()
    }

    fn next(&mut self) -> Result<(), Fatal> {
        // RocksDB's `next` and `prev` must not be called without a current row.
        if self.rows.valid() {
            self.rows.next();
        }
        self.checked()
    }

    fn prev(&mut self) -> Result<(), Fatal> {
        if self.rows.valid() {
            self.rows.prev();
        }
        self.checked()
    }

    fn row(&self) -> Option<(&[u8], &[u8])> {
        self.rows.item()
    }
}

fn cursor_options() -> ReadOptions {
    let mut options = ReadOptions::default();
    if cached::is_required() {
        options.set_read_tier(ReadTier::BlockCache);
    }
    options
}

fn name(family: Family) -> &'static str {
    match family {
        Family::Rev => REV,
        Family::Idx => IDX,
    }
}

fn handle(db: &DB, family: Family) -> &ColumnFamily {
    db.cf_handle(name(family)).expect("both column families are created when the database is opened")
}

/// Converts a RocksDB error. Its message usually names the file and, for a block error, the block's offset and size.
fn fatal(error: rocksdb::Error) -> Fatal {
    let missing = |text: &str| text.contains("No such file or directory");
    match error.kind() {
        ErrorKind::Corruption => Fatal::EngineDamaged(error.into_string()),
        ErrorKind::IOError | ErrorKind::NotFound if missing(error.as_ref()) => {
            Fatal::EngineDamaged(error.into_string())
        }
        ErrorKind::Incomplete => {
            cached::note_miss();
            Fatal::Engine(error.into_string())
        }
        _ => Fatal::Engine(error.into_string()),
    }
}

/// Like [`fatal`], for the database in `dir`. Adds the damaged table if RocksDB has not named one.
fn fatal_in(dir: &Path, error: rocksdb::Error) -> Fatal {
    let fatal = fatal(error);
    if let Fatal::EngineDamaged(text) = &fatal
        && !text.contains(".sst")
        && let Some(table) = table_properties::find_malformed(dir)
    {
        return Fatal::EngineDamaged(format!("{} has a malformed properties block: {text}", table.display()));
    }
    fatal
}

/// Returns the approximate size of a change in a batch, in bytes.
fn row_bytes(change: &Change) -> usize {
    change.key.len() + change.value.as_ref().map_or(0, Bytes::len) + 16
}

/// Refuses the database unless `atomic_flush` is set in the newest options file, which RocksDB writes at every open.
fn refuse_unless_atomic(path: &Path) -> Result<(), Fatal> {
    let io = |call, path: &Path, source| Fatal::Io { call, path: path.into(), source };
    let mut newest: Option<(u64, std::path::PathBuf)> = None;
    for file in std::fs::read_dir(path).map_err(|e| io("read_dir", path, e))? {
        let file = file.map_err(|e| io("read_dir", path, e))?;
        let name = file.file_name();
        let number = name.to_str().and_then(|n| n.strip_prefix("OPTIONS-")).and_then(|n| n.parse().ok());
        if let Some(number) = number
            && newest.as_ref().is_none_or(|(other, _)| number > *other)
        {
            newest = Some((number, file.path()));
        }
    }

    let text = match &newest {
        Some((_, file)) => std::fs::read_to_string(file).map_err(|e| io("read", file, e))?,
        None => String::new(),
    };
    if text.lines().any(|line| line.trim() == "atomic_flush=true") {
        return Ok(());
    }
    Err(Fatal::Engine(format!("{}: atomic flush of both column families is not enabled", path.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_without_atomic_flush_is_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut options =
            database_options(Profile::Default, Profile::Default.memory(), None).expect("options");
        options.set_atomic_flush(false);
        drop(DB::open(&options, dir.path()).expect("open"));

        let refused = refuse_unless_atomic(dir.path()).expect_err("it must be seen").to_string();
        assert!(refused.contains("atomic"), "{refused}");
        drop(
            Rocks::open(dir.path(), RocksOptions::default())
                .expect("the same files, opened as they should be"),
        );
        assert!(refuse_unless_atomic(dir.path()).is_ok());
    }

    /// A miss must never look like a missing or empty row.
    #[test]
    fn a_cached_read_gives_the_right_row_or_nothing() {
        type ReadRow = fn(&RocksView, Family, &[u8]) -> Option<Bytes>;
        let reads: [ReadRow; 3] = [
            |view, family, key| view.get(family, key).ok()?,
            |view, family, key| view.get_many(family, &[key, b"other"]).ok()?.remove(0),
            |view, family, key| {
                let mut cursor = view.cursor_in(Span::new(family, [0], [1]));
                cursor.seek(key).ok()?;
                cursor.row().map(|(_, value)| Bytes::copy_from_slice(value))
            },
        ];

        let dir = tempfile::tempdir().expect("a directory");
        let open = || Rocks::open(dir.path(), RocksOptions::default()).expect("open");
        let value = Some(Bytes::from(vec![7; 100]));
        let change = |family: Family, row: u32| Change {
            family,
            key: row.to_be_bytes().to_vec().into(),
            value: value.clone(),
        };

        let engine = open();
        for family in [Family::Idx, Family::Rev] {
            engine
                .write(Batch { changes: (0..8192).map(|row| change(family, row)).collect() })
                .expect("write");
        }
        engine.flush().expect("flush");
        drop(engine);

        for (read, family) in reads.into_iter().flat_map(|read| [(read, Family::Idx), (read, Family::Rev)]) {
            let engine = open();
            let view = engine.view();
            for key in [1000_u32, 5000].map(u32::to_be_bytes) {
                assert_eq!(cached::if_cached(|| read(&view, family, &key)), None);
                assert_eq!(read(&view, family, &key), value);
                assert_eq!(cached::if_cached(|| read(&view, family, &key)), Some(value.clone()));
            }
        }
    }

    #[test]
    fn records_are_not_cached_a_second_time_as_blocks() {
        let dir = tempfile::tempdir().expect("a directory");
        let engine = Rocks::open(dir.path(), RocksOptions::default()).expect("open");
        let rows: Vec<RecordRow> = (0..8192_u128).map(u128::to_be_bytes).collect();
        let value = Some(Bytes::from(vec![7; 1024]));
        let change =
            |row: &RecordRow| Change { family: Family::Rev, key: row.to_vec().into(), value: value.clone() };
        engine.write(Batch { changes: rows.iter().map(change).collect() }).expect("write");
        engine.flush().expect("flush");
        assert!(engine.view().get_records(&rows).expect("read").iter().all(|record| *record == value));
        let cached = engine.blocks.of(Family::Rev).get_usage();
        assert!((MIB..3 * MIB).contains(&cached), "{cached} bytes of blocks after reading 8 MiB");
    }

    #[test]
    fn both_profiles_open() {
        for profile in [Profile::Pi, Profile::Default] {
            let dir = tempfile::tempdir().expect("a directory");
            let engine =
                Rocks::open(dir.path(), RocksOptions { profile, ..RocksOptions::default() }).expect("open");
            engine.flush().expect("flush");
        }
    }
}
