//! Converts kine's table into an etcd database, which the import then reads and verifies like any other etcd database.
//!
//! ```text
//!   id 812  /registry/pods/a  created  lease 3660     key    812 → key value, version 1, lease 3660
//!   id 815  /registry/pods/a                     ─►          815 → key value, version 2
//!   id 816  /registry/pods/a  deleted                        816 → tombstone
//!                                                     lease  3660 → 3660 s
//! ```
//! kine tracks the version of only one key. For all other keys, the version starts at 1 on creation, or at 2 if the
//! key's create revision has been compacted.
//!
//! Each lease uses its TTL as its ID, because kine returned the TTL to its clients as the lease ID. An API server that
//! keeps running during the migration can therefore continue to use that ID.
use std::collections::{BTreeSet, HashMap};
use std::io::{Seek, SeekFrom};
use std::path::Path;

use bramble_core::codec::{encode_key_value, encode_lease};
use bramble_core::snapshot::bbolt::Writer;
use bramble_core::snapshot::bbolt::write::PAGE_BYTES;
use bramble_core::types::{KeyValue, Lease, LeaseId};
use rusqlite::Row;

use super::open::{OpenDatabase, unreadable};
use super::{COMPACTION, COMPACTION_OF_KUBERNETES, TTL_MAX_S};
use crate::cli::interruption::ReadMonitor;
use crate::cli::report::{Failure, printable};
use crate::files::scratch_file::ScratchFile;

/// Buffered pages are written out when they reach this many bytes.
const READY_BYTES: usize = 1 << 20;
/// The number of SQLite VM steps between checks for an interruption.
const STEPS: i32 = 100_000;
/// The maximum number of keys per lease, as in Kubernetes. When a lease expires, all its keys are deleted in one
/// revision.
const KEYS_PER_LEASE: i64 = 1_000;
/// The difference between the ids of successive leases with the same TTL.
const NEXT_LEASE: i64 = 1 << 40;

/// Selects kine's current revision and compaction revision; 0 means none.
const REVISIONS: &str = "SELECT COALESCE(MAX(id), 0), COALESCE(MAX(prev_revision) FILTER (WHERE name = 'compact_rev_key'), 0) FROM kine";
/// Selects the keys that exist at a revision.
const KEYS: &str = "SELECT id, CAST(name AS BLOB), created, deleted, create_revision, lease, value FROM kine \
     WHERE id IN (SELECT MAX(id) FROM kine WHERE id <= ?1 AND name != 'compact_rev_key' GROUP BY name) \
     AND COALESCE(deleted, 0) = 0 ORDER BY id";
/// Selects all changes after a revision.
const CHANGES: &str = "SELECT id, CAST(name AS BLOB), created, deleted, create_revision, lease, value FROM kine \
     WHERE id > ?1 AND name != 'compact_rev_key' ORDER BY id";

/// Converts the database in `from` into a file next to `dir`. If `history` is false, only the latest versions are
/// converted, and all earlier history is marked compacted.
///
/// # Errors
/// The error message states the cause and the remedy.
pub(crate) fn convert(
    from: &Path,
    dir: &Path,
    history: bool,
    reading: &ReadMonitor,
) -> Result<ScratchFile, Failure> {
    let mut database = OpenDatabase::open(from)?;
    let failed = |error: rusqlite::Error| unreadable(from, &error);
    let monitor = reading.clone();
    database.db.progress_handler(STEPS, Some(move || monitor.go_on().is_err())).map_err(failed)?;
    check(&database, from)?;

    let revisions = database.db.query_row(REVISIONS, [], |row| Ok((row.get(0)?, row.get(1)?)));
    let (newest, compacted): (i64, i64) = revisions.map_err(failed)?;
    let revision = newest.max(compacted);
    let floor = if history { compacted } else { revision };
    let into = ScratchFile::beside(dir, ".converting")?;
    let mut converted = EtcdFile::begin(&into, floor, history)?;

    for rows in [KEYS, CHANGES] {
        let mut statement = database.db.prepare(rows).map_err(failed)?;
        let mut rows = statement.query([floor]).map_err(failed)?;
        while let Some(row) = rows.next().map_err(failed)? {
            reading.go_on()?;
            let row = KineRow::of(row).map_err(failed)?;
            reading.add(row.value.len() as u64);
            converted.add(row)?;
        }
    }

    if converted.puts == 0 {
        let text = format!("{} has no keys: it is not the database of a cluster", from.display());
        return Err(Failure::new(text));
    }

    converted.finish(revision)?;
    database.close()?;
    Ok(into)
}

/// Checks that the table exists and that the database is not corrupt. An index with missing rows would hide keys.
fn check(database: &OpenDatabase, path: &Path) -> Result<(), Failure> {
    let failed = |error: rusqlite::Error| unreadable(path, &error);
    let tables = "SELECT COUNT(*) FROM sqlite_master WHERE type = 'table' AND name = 'kine'";
    let tables: i64 = database.db.query_row(tables, [], |row| row.get(0)).map_err(failed)?;
    if tables == 0 {
        return Err(Failure::new(format!(
            "{} is not a k3s database: it has no `kine` table; k3s keeps its database in \
             /var/lib/rancher/k3s/server/db/state.db",
            path.display()
        )));
    }

    let found: String =
        database.db.query_row("PRAGMA integrity_check(1)", [], |row| row.get(0)).map_err(failed)?;
    if found == "ok" {
        Ok(())
    } else {
        let found = found.lines().next_back().unwrap_or_default();
        Err(Failure::new(format!("{} is damaged: {found}; import a backup of it", path.display())))
    }
}

/// A row of kine's table.
struct KineRow {
    revision: i64,
    key: Vec<u8>,
    created: bool,
    deleted: bool,
    create_revision: i64,
    ttl_s: i64,
    value: Vec<u8>,
    /// Set only for the API server's compaction key, which stores its version number in its value.
    version: Option<i64>,
}

impl KineRow {
    fn of(row: &Row<'_>) -> rusqlite::Result<KineRow> {
        let number = |column: usize| row.get::<_, Option<i64>>(column).map(Option::unwrap_or_default);
        // SQLite returns a value with the type it was written as, either blob or text.
        let bytes = |column: usize| -> rusqlite::Result<Vec<u8>> {
            Ok(row.get_ref(column)?.as_bytes_or_null()?.unwrap_or_default().to_vec())
        };
        let mut key = bytes(1)?;
        let mut value = bytes(6)?;
        let mut version = None;

        if key == COMPACTION_OF_KUBERNETES.as_bytes() {
            let text = String::from_utf8_lossy(&value).into_owned();
            // Older kine releases stored only the version number.
            let (counted, noted) = text.split_once('|').unwrap_or((&text[..], "0"));
            key = COMPACTION.into();
            value = noted.into();
            version = counted.parse::<i64>().ok();
        }

        Ok(KineRow {
            revision: row.get(0)?,
            key,
            created: number(2)? != 0,
            deleted: number(3)? != 0,
            create_revision: number(4)?,
            ttl_s: number(5)?.clamp(0, TTL_MAX_S),
            value,
            version,
        })
    }
}

/// An etcd database being written. Its meta pages record the file's length, so they are written last.
struct EtcdFile<'a> {
    into: &'a ScratchFile,
    pages: Writer,
    floor: i64,
    /// The create revision and version of each key; `None` if every key occurs only once.
    live: Option<HashMap<Vec<u8>, (i64, i64)>>,
    /// The number of leased keys for each TTL.
    leased: HashMap<i64, i64>,
    leases: BTreeSet<i64>,
    puts: u64,
    last: i64,
}

impl<'a> EtcdFile<'a> {
    fn begin(into: &'a ScratchFile, floor: i64, history: bool) -> Result<EtcdFile<'a>, Failure> {
        into.file().seek(SeekFrom::Start(2 * PAGE_BYTES as u64)).map_err(|error| into.failed(error))?;
        Ok(EtcdFile {
            into,
            pages: Writer::default(),
            floor,
            live: history.then(HashMap::new),
            leased: HashMap::new(),
            leases: BTreeSet::new(),
            puts: 0,
            last: 0,
        })
    }

    fn add(&mut self, mut row: KineRow) -> Result<(), Failure> {
        if row.key.is_empty() || row.revision < 1 {
            let key = printable(&row.key);
            let revision = row.revision;
            return Err(Failure::new(format!(
                "kine row {revision} with the key {key} is invalid: the key is empty, or the revision is not positive"
            )));
        }

        let before = self.live.as_ref().and_then(|live| live.get(&row.key)).copied();
        let kv = if !row.deleted {
            self.put(&mut row, before)
        } else if before.is_none() {
            // kine also fills gaps in the revision sequence with tombstone rows that match no existing key.
            return Ok(());
        } else {
            KeyValue { key: row.key.clone().into(), ..KeyValue::default() }
        };

        if let Some(live) = &mut self.live {
            if row.deleted {
                live.remove(&row.key)
            } else {
                live.insert(row.key, (kv.create_revision, kv.version))
            };
        }
        self.puts += u64::from(!row.deleted);
        self.record(row.revision, row.deleted, &encode_key_value(&kv))
    }

    fn put(&mut self, row: &mut KineRow, before: Option<(i64, i64)>) -> KeyValue {
        let KineRow { revision, created, create_revision, version, .. } = *row;
        let (create_revision, version) = match before {
            Some((create_revision, version)) => (create_revision, version + 1),
            // The earlier versions of this key have been compacted.
            None if !created && revision <= self.floor && (1..revision).contains(&create_revision) => {
                (create_revision, version.unwrap_or(2).clamp(1, revision))
            }
            None => (revision, 1),
        };

        KeyValue {
            key: row.key.clone().into(),
            create_revision,
            mod_revision: revision,
            version,
            value: std::mem::take(&mut row.value).into(),
            lease: self.lease(row.ttl_s),
        }
    }

    /// Returns a lease with this time to live that has room for one more key.
    fn lease(&mut self, ttl_s: i64) -> LeaseId {
        if ttl_s == 0 {
            return LeaseId::NONE;
        }
        let keys = self.leased.entry(ttl_s).or_default();
        let id = ttl_s + *keys / KEYS_PER_LEASE * NEXT_LEASE;
        *keys += 1;
        self.leases.insert(id);
        LeaseId(id)
    }

    fn record(&mut self, revision: i64, deleted: bool, record: &[u8]) -> Result<(), Failure> {
        self.pages.put(&name(revision, deleted), record)?;
        self.last = revision;
        if self.pages.ready_bytes() >= READY_BYTES {
            Ok(self.into.write(&self.pages.take())?)
        } else {
            Ok(())
        }
    }

    /// Finalizes the file. `revision` is the latest revision, even if it changed no key.
    fn finish(mut self, revision: i64) -> Result<(), Failure> {
        if revision > self.last {
            self.record(revision, false, b"")?;
        }

        self.pages.end_bucket("key");
        for id in std::mem::take(&mut self.leases) {
            let lease = Lease { id: LeaseId(id), ttl_s: id % NEXT_LEASE, remaining_s: 0 };
            self.pages.put(&id.to_be_bytes(), &encode_lease(&lease))?;
        }

        self.pages.end_bucket("lease");
        if self.floor > 0 {
            self.pages.put(b"finishedCompactRev", &name(self.floor, false))?;
        }

        self.pages.end_bucket("meta");
        let (pages, layout) = self.pages.finish();
        self.into.write(&pages)?;
        self.into.file().rewind().map_err(|error| self.into.failed(error))?;
        Ok(self.into.write(&layout.metas())?)
    }
}

/// Returns etcd's bbolt key for a revision.
fn name(revision: i64, deleted: bool) -> Vec<u8> {
    let mark: &[u8] = if deleted { b"t" } else { b"" };
    [&revision.to_be_bytes()[..], b"_", &[0; 8], mark].concat()
}
