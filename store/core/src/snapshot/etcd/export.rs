//! Exports a state as an etcd snapshot, in steps, from a pinned view.
//!
//! The file header must record the file's length, so the state is read twice; the first pass only computes that length.
//! Only the [`Layout`] is kept between passes, so the export needs memory for a single step, regardless of the size of
//! the state.
//!
//! ```text
//!   measure, measure, …   then   metas │ pages │ pages │ … │ SHA-256
//! ```
//! Each step resumes at the row where the previous step stopped, so other work is not delayed for long.
use sha2::{Digest, Sha256};

use super::{
    ALARM, AUTH, AUTH_ENABLED, AUTH_REVISION, BackupIdentity, CLUSTER, CONSISTENT_INDEX, FINISHED_COMPACTION,
    IDENTITY, KEY, LEASE, MEMBERS, MEMBERS_REMOVED, META, ROLES, SCHEDULED_COMPACTION, STORAGE_VERSION, TERM,
    USERS, trailer::TRAILER_BYTES,
};
use crate::codec::peek_key_value;
use crate::codec::rows::{etcd_name, parse_rev_row, table};
use crate::engine::{Cursor, Family, Read, Span};
use crate::error::Fatal;
use crate::mvcc;
use crate::snapshot::bbolt::{BboltError, Layout, Writer};
use crate::snapshot::{Export, ExportError, Step};
use crate::store::ReadView;
use crate::types::Revision;

/// The approximate output of one step, in bytes.
const STEP_BYTES: usize = 256 << 10;
/// Number of rows scanned in one step, including skipped rows.
const STEP_ROWS: usize = 4_096;
/// The log position at which etcd's own log begins. A restore resets this position.
const LOG_BEGINS: u64 = 1;
/// The storage version of the file. etcd 3.7 uses the 3.6 schema and raises the version at startup, whereas 3.6 refuses
/// to start with a higher version. Earlier releases ignore it.
const SCHEMA: &[u8] = b"3.6.0";

/// An export in progress; see the module documentation. Its steps may run on different threads.
#[derive(Debug)]
pub struct EtcdExport<V> {
    view: ReadView<V>,
    identity: Option<BackupIdentity>,
    phase: Phase,
    /// Length of the whole file, once it is known.
    bytes: Option<u64>,
    hash: Sha256,
}

#[derive(Debug)]
enum Phase {
    Measure(Pass),
    Metas(Layout),
    Pages(Pass, Layout),
    Trailer,
    End,
}

/// One pass through the state.
#[derive(Debug, Default)]
struct Pass {
    writer: Writer,
    /// The current bucket, as an index into [`BUCKETS`].
    bucket: usize,
    /// The row of the bucket's table at which to resume; empty to start at the first row.
    from: Vec<u8>,
}

/// The source of a bucket's keys.
#[derive(Clone, Copy, Debug)]
enum Contents {
    Nothing,
    Auth,
    Identity,
    Meta,
    /// A table. Each bucket key is a row key of that table without its first byte.
    Table(u8),
    History,
}

/// All buckets, sorted by name, which is their order in the file.
const BUCKETS: [(&str, Contents); 11] = [
    (ALARM, Contents::Nothing),
    (AUTH, Contents::Auth),
    (ROLES, Contents::Table(table::ROLES)),
    (USERS, Contents::Table(table::USERS)),
    (IDENTITY, Contents::Identity),
    (CLUSTER, Contents::Nothing),
    (KEY, Contents::History),
    (LEASE, Contents::Table(table::LEASES)),
    (MEMBERS, Contents::Nothing),
    (MEMBERS_REMOVED, Contents::Nothing),
    (META, Contents::Meta),
];

impl<V: Read> EtcdExport<V> {
    /// Returns an export of this view.
    pub fn of(view: ReadView<V>) -> EtcdExport<V> {
        EtcdExport {
            view,
            identity: None,
            phase: Phase::Measure(Pass { writer: Writer::measuring(), ..Pass::default() }),
            bytes: None,
            hash: Sha256::new(),
        }
    }

    /// Records in the file which store it is from.
    #[must_use]
    pub fn with_identity(self, identity: BackupIdentity) -> EtcdExport<V> {
        EtcdExport { identity: Some(identity), ..self }
    }
}

impl<V: Read + Send + Sync> Export for EtcdExport<V> {
    /// `None` during the first pass.
    fn bytes(&self) -> Option<u64> {
        self.bytes
    }

    fn revision(&self) -> i64 {
        self.view.revision()
    }

    fn step(&mut self) -> Result<Step, ExportError> {
        let (step, next) = match std::mem::replace(&mut self.phase, Phase::End) {
            Phase::Measure(mut pass) => {
                if pass.step(&self.view, self.identity.as_ref())? {
                    pass.writer.take();
                    (Step::Measured, Phase::Measure(pass))
                } else {
                    let (_, layout) = pass.writer.finish();
                    self.bytes = Some(layout.bytes() + TRAILER_BYTES as u64);
                    (Step::Measured, Phase::Metas(layout))
                }
            }
            Phase::Metas(layout) => (Step::Bytes(layout.metas()), Phase::Pages(Pass::default(), layout)),
            Phase::Pages(mut pass, measured) => {
                if pass.step(&self.view, self.identity.as_ref())? {
                    (Step::Bytes(pass.writer.take()), Phase::Pages(pass, measured))
                } else {
                    let (bytes, layout) = pass.writer.finish();
                    assert_eq!(layout, measured, "a pinned view has changed");
                    (Step::Bytes(bytes), Phase::Trailer)
                }
            }
            Phase::Trailer => {
                let hash = std::mem::take(&mut self.hash).finalize();
                return Ok(Step::Bytes(hash.to_vec()));
            }
            Phase::End => (Step::End, Phase::End),
        };

        if let Step::Bytes(bytes) = &step {
            self.hash.update(bytes);
        }
        self.phase = next;
        Ok(step)
    }
}

impl Pass {
    /// Writes up to one step's worth of data. Returns whether more remains.
    fn step<V: Read>(
        &mut self,
        view: &ReadView<V>,
        identity: Option<&BackupIdentity>,
    ) -> Result<bool, ExportError> {
        let mut rows_left = STEP_ROWS;
        while let Some((name, contents)) = BUCKETS.get(self.bucket) {
            let ended = match contents {
                Contents::Nothing => true,
                Contents::Auth => self.auth(view)?,
                Contents::Identity => {
                    let Some(identity) = identity else {
                        self.bucket += 1;
                        continue;
                    };
                    identity.put(&mut self.writer)?;
                    true
                }
                Contents::Meta => self.meta(view)?,
                Contents::Table(table) => self.table(view, *table, &mut rows_left)?,
                Contents::History => self.history(view, &mut rows_left)?,
            };

            if !ended {
                return Ok(true);
            }

            self.writer.end_bucket(name);
            self.bucket += 1;
            self.from.clear();
        }
        Ok(false)
    }

    fn auth<V: Read>(&mut self, view: &ReadView<V>) -> Result<bool, ExportError> {
        let auth = view.auth();
        self.writer.put(AUTH_ENABLED, &[u8::from(auth.enabled)])?;
        self.writer.put(AUTH_REVISION, &auth.revision.to_be_bytes())?;
        Ok(true)
    }

    fn meta<V: Read>(&mut self, view: &ReadView<V>) -> Result<bool, ExportError> {
        let floor =
            (view.compacted() >= 0).then(|| etcd_name(Revision { main: view.compacted(), sub: 0 }, false));
        let begins = LOG_BEGINS.to_be_bytes();
        self.writer.put(CONSISTENT_INDEX, &begins)?;

        // Different etcd versions read different keys, so write both.
        for name in [FINISHED_COMPACTION, SCHEDULED_COMPACTION] {
            if let Some(floor) = &floor {
                self.writer.put(name, floor)?;
            }
        }

        self.writer.put(STORAGE_VERSION, SCHEMA)?;
        self.writer.put(TERM, &begins)?;
        Ok(true)
    }

    fn table<V: Read>(
        &mut self,
        view: &ReadView<V>,
        table: u8,
        left: &mut usize,
    ) -> Result<bool, ExportError> {
        let mut cursor = view.rows().scan(Span::prefix(&[table]).starting_at(&self.from))?;
        while let Some((row, value)) = cursor.row() {
            if self.is_enough(left) {
                self.from = row.to_vec();
                return Ok(false);
            }
            self.writer.put(&row[1..], value)?;
            cursor.next()?;
        }
        Ok(true)
    }

    /// Writes only the rows that survive compaction, regardless of how far the erasure of compacted rows has
    /// progressed. This ensures that the same state always produces the same file.
    fn history<V: Read>(&mut self, view: &ReadView<V>, left: &mut usize) -> Result<bool, ExportError> {
        let rows = view.rows();
        let floor = view.compacted();
        let scrubbed = view.is_scrubbed();
        let mut cursor = rows.scan(Span::whole(Family::Rev).starting_at(&self.from))?;
        while let Some((row, record)) = cursor.row() {
            if self.is_enough(left) {
                self.from = row.to_vec();
                return Ok(false);
            }

            let unreadable = || Fatal::Inconsistent(format!("cannot decode history row {row:02x?}"));
            let (at, tombstone) = parse_rev_row(row).ok_or_else(unreadable)?;
            let (key, _) = peek_key_value(record).ok_or_else(unreadable)?;
            if scrubbed || mvcc::outlives(rows, key, at, floor)? {
                self.writer.put(&etcd_name(at, tombstone), record)?;
            }
            cursor.next()?;
        }
        Ok(true)
    }

    fn is_enough(&self, left: &mut usize) -> bool {
        *left = left.saturating_sub(1);
        *left == 0 || self.writer.ready_bytes() >= STEP_BYTES
    }
}

/// The state cannot be represented in etcd's file format.
impl From<BboltError> for ExportError {
    fn from(error: BboltError) -> Self {
        ExportError::Unfit { what: error.to_string() }
    }
}
