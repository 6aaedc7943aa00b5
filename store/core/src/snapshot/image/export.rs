//! Exports a state as an image, in steps, from a pinned view. Needs memory for one block and the index.
use super::block::{BlockCompressor, Link};
use super::contents::put_version;
use super::index::{Index, put_link};
use super::metadata::{Ended, Head, Label, Totals};
use super::{BLOCK_BYTES, BLOCK_BYTES_MAX, MAGIC, Replica, TRAILER_MAGIC, kind};
use crate::codec::peek_key_value;
use crate::codec::rows::{VersionRow, decode_newest, key_of_newest, parse_rev_row, table};
use crate::codec::varint::{put_bytes, put_i64, put_u64};
use crate::engine::{Cursor, Family, Read, Span};
use crate::error::Fatal;
use crate::members::Roster;
use crate::snapshot::{Export, ExportError, Step};
use crate::store::ReadView;
use crate::types::Revision;
use crate::{members, mvcc};

/// Number of rows scanned in one step. A row limit is needed because skipped and short rows add little output.
const STEP_ROWS: usize = 4_096;
const TABLES: [u8; 3] = [table::LEASES, table::USERS, table::ROLES];

/// An export in progress; see the module documentation. Its steps may run on different threads.
#[derive(Debug)]
pub struct ImageExport<V> {
    view: ReadView<V>,
    part: ExportPart,
    /// Whether the image is a snapshot for another member to install, rather than a backup.
    for_member: bool,
    /// The incarnation that a backup was taken from; used if the view has no membership.
    pub(super) origin: Option<u64>,
    /// Replaces the roster of the view's membership.
    roster: Option<Roster>,
    /// The contents of the block TIMELINES.
    timelines: Option<String>,
    /// The row at which to resume; empty to start at the first row of the current section.
    from: Vec<u8>,
    /// The contents of the current block.
    open: Open,
    index: Index,
    link: Link,
    compressor: BlockCompressor,
    content: crc32fast::Hasher,
    ended: Ended,
}

/// The next section of the image to export.
#[derive(Clone, Copy, Debug)]
enum ExportPart {
    Head,
    Table(usize),
    History,
    Keys,
    End,
    Nothing,
}

/// The contents of a block that is being filled.
#[derive(Debug, Default)]
struct Open {
    bytes: Vec<u8>,
    first: Option<Revision>,
    last_main: i64,
    first_key: Vec<u8>,
    last_key: Vec<u8>,
}

/// The reason why the export of a section paused.
enum Paused {
    /// The block is full.
    Full,
    /// The step has reached its row limit.
    Enough,
    /// The section has no more rows.
    Ended,
}

impl<V: Read> ImageExport<V> {
    /// Returns an export of this view as a backup.
    pub fn of(view: ReadView<V>, label: Label) -> ImageExport<V> {
        ImageExport {
            view,
            part: ExportPart::Head,
            for_member: false,
            origin: None,
            roster: None,
            timelines: None,
            from: Vec::new(),
            open: Open::default(),
            index: Index::default(),
            link: Link { offset: MAGIC.len() as u64, ..Link::default() },
            compressor: BlockCompressor::default(),
            content: crc32fast::Hasher::new(),
            ended: Ended { label, ..Ended::default() },
        }
    }

    /// Returns an export of this view for installation by another member: see [`crate::snapshot::replica`]. The view
    /// must include at least one entry, or the first step fails.
    pub fn of_replica(view: ReadView<V>, label: Label) -> ImageExport<V> {
        ImageExport {
            for_member: true,
            compressor: BlockCompressor::hurried(),
            ..ImageExport::of(view, label)
        }
    }

    /// Records this roster in a backup, instead of that of the view's membership.
    pub fn with_roster(self, roster: Roster) -> ImageExport<V> {
        ImageExport { roster: Some(roster), ..self }
    }

    /// Records the timelines that have led to this state: see [`Image::timelines`](super::Image::timelines).
    pub fn with_timelines(self, timelines: Option<String>) -> ImageExport<V> {
        ImageExport { timelines, ..self }
    }

    /// Returns the CRC-32 of the contents so far: see [`Ended::content`].
    pub fn content(&self) -> u32 {
        self.content.clone().finalize()
    }

    /// Returns the totals so far.
    pub fn totals(&self) -> Totals {
        self.ended.totals
    }

    /// Finishes a block and returns its bytes.
    fn seal(&mut self, kind: u8, contents: &[u8]) -> Result<Vec<u8>, ExportError> {
        if contents.len() > BLOCK_BYTES_MAX as usize {
            let bytes = contents.len();
            return Err(ExportError::Unfit { what: format!("an item is too large ({bytes} bytes)") });
        }

        if kind < kind::INDEX {
            self.content.update(&[kind]);
            self.content.update(&(contents.len() as u64).to_be_bytes());
            self.content.update(contents);
            self.ended.totals.content_bytes += contents.len() as u64;
        }
        Ok(self.link.seal(kind, contents, &mut self.compressor))
    }

    fn head(&mut self) -> Result<Step, ExportError> {
        let revision = self.view.revision();
        let compacted = self.view.compacted();
        let head = Head { revision, compacted, auth: self.view.auth() };
        let mut bytes = MAGIC.to_vec();
        bytes.extend(self.seal(kind::HEAD, &head.encode())?);

        let own = self.view.membership().and_then(|(_, row)| members::incarnation_in(row));
        if self.for_member {
            let replica = Replica::of(&self.view);
            let nothing = || ExportError::Unfit { what: "no entry has been applied yet".into() };
            bytes.extend(self.seal(kind::REPLICA, &replica.ok_or_else(nothing)?.encode())?);
        } else if let Some(id) = own.map(|own| own.id).or(self.origin) {
            let predecessor = own.filter(|own| !own.is_original()).map(|own| own.replaces);
            let origin: Vec<u8> = [id].into_iter().chain(predecessor).flat_map(u64::to_be_bytes).collect();
            bytes.extend(self.seal(kind::ORIGIN, &origin)?);

            let of_view = self.view.membership().map(|(_, row)| Roster::of_encoded(row));
            if let Some(roster) = self.roster.take().or(of_view).filter(|roster| !roster.is_empty()) {
                bytes.extend(self.seal(kind::ROSTER, roster.encode().as_bytes())?);
            }
        }
        if let Some(timelines) = self.timelines.take() {
            bytes.extend(self.seal(kind::TIMELINES, timelines.as_bytes())?);
        }
        self.part = ExportPart::Table(0);
        Ok(Step::Bytes(bytes))
    }

    /// Completes a step in a section that consists of rows. Finishes the current block, unless the step only stopped
    /// because of its row limit.
    fn rows(&mut self, kind: u8, paused: Paused, next: ExportPart) -> Result<Step, ExportError> {
        match paused {
            Paused::Enough => return Ok(Step::Measured),
            Paused::Full => {}
            Paused::Ended => {
                self.part = next;
                self.from.clear();
            }
        }

        let open = std::mem::take(&mut self.open);
        if open.bytes.is_empty() {
            return Ok(Step::Measured);
        }

        match kind {
            kind::HISTORY => self.index.history.push((self.link, open.first.unwrap_or_default())),
            kind::KEYS => self.index.keys.push((self.link, open.first_key.into())),
            _ => {}
        }
        let block = self.seal(kind, &open.bytes)?;

        // The next block reuses the allocation.
        self.open.bytes = open.bytes;
        self.open.bytes.clear();
        Ok(Step::Bytes(block))
    }

    fn table(&mut self, at: usize) -> Result<Step, ExportError> {
        let table = TABLES[at];
        let view = self.view.clone();
        let mut cursor = view.rows().scan(Span::prefix(&[table]).starting_at(&self.from))?;
        let next = if at + 1 < TABLES.len() { ExportPart::Table(at + 1) } else { ExportPart::History };
        let Totals { leases, users, roles, .. } = &mut self.ended.totals;
        let count = [leases, users, roles];
        let mut paused = Paused::Ended;

        while let Some((row, value)) = cursor.row() {
            if self.open.bytes.len() >= BLOCK_BYTES {
                paused = Paused::Full;
                self.from = row.to_vec();
                break;
            }

            if self.open.bytes.is_empty() {
                self.open.bytes.push(table);
            }

            put_bytes(&mut self.open.bytes, &row[1..]);
            put_bytes(&mut self.open.bytes, value);
            *count[at] += 1;
            cursor.next()?;
        }
        self.rows(kind::TABLE, paused, next)
    }

    /// Writes only the records that survive compaction, regardless of how far the erasure of compacted rows has
    /// progressed. This ensures that the same state always produces the same image.
    fn history(&mut self) -> Result<Step, ExportError> {
        let view = self.view.clone();
        let rows = view.rows();
        let floor = view.compacted();
        let scrubbed = view.is_scrubbed();
        let mut cursor = rows.scan(Span::whole(Family::Rev).starting_at(&self.from))?;
        let mut paused = Paused::Ended;
        let mut looked_at = 0;

        while let Some((row, record)) = cursor.row() {
            if let Some(why) = self.open.pauses(&mut looked_at) {
                paused = why;
                self.from = row.to_vec();
                break;
            }

            let unreadable = || Fatal::Inconsistent(format!("cannot decode history row {row:02x?}"));
            let (at, tombstone) = parse_rev_row(row).ok_or_else(unreadable)?;
            let (key, _) = peek_key_value(record).ok_or_else(unreadable)?;
            if scrubbed || mvcc::outlives(rows, key, at, floor)? {
                self.open.put_record(at, tombstone, record);
                self.ended.totals.versions += 1;
            }
            cursor.next()?;
        }
        self.rows(kind::HISTORY, paused, ExportPart::Keys)
    }

    fn keys(&mut self) -> Result<Step, ExportError> {
        let view = self.view.clone();
        let mut cursor = view.rows().scan(Span::prefix(&[table::KEYS]).starting_at(&self.from))?;
        let mut paused = Paused::Ended;
        let mut looked_at = 0;

        while let Some((row, value)) = cursor.row() {
            let Some(key) = key_of_newest(row) else { break };
            if let Some(why) = self.open.pauses(&mut looked_at) {
                paused = why;
                self.from = row.to_vec();
                break;
            }

            let unreadable = || Fatal::Inconsistent(format!("cannot decode version row {row:02x?}"));
            let (at, version) = decode_newest(value).ok_or_else(unreadable)?;
            self.open.put_key(key, at, &version);
            self.ended.totals.keys += 1;
            cursor.next()?;
        }
        self.rows(kind::KEYS, paused, ExportPart::End)
    }

    fn end(&mut self) -> Result<Step, ExportError> {
        self.ended.content = self.content();
        let before = self.link;
        let index = std::mem::take(&mut self.index).encode();
        let mut bytes = self.seal(kind::INDEX, &index)?;
        let at = self.link;
        let mut end = Vec::new();
        put_link(&mut end, before);
        self.ended.encode(&mut end);
        bytes.extend(self.seal(kind::END, &end)?);
        bytes.extend_from_slice(&at.offset.to_be_bytes());
        bytes.extend_from_slice(&at.number.to_be_bytes());
        bytes.extend_from_slice(&at.crc.to_be_bytes());
        bytes.extend_from_slice(&TRAILER_MAGIC);
        self.part = ExportPart::Nothing;
        Ok(Step::Bytes(bytes))
    }
}

impl<V: Read + Send + Sync> Export for ImageExport<V> {
    fn step(&mut self) -> Result<Step, ExportError> {
        match self.part {
            ExportPart::Head => self.head(),
            ExportPart::Table(at) => self.table(at),
            ExportPart::History => self.history(),
            ExportPart::Keys => self.keys(),
            ExportPart::End => self.end(),
            ExportPart::Nothing => Ok(Step::End),
        }
    }

    /// The length is not known in advance, because blocks are compressed.
    fn bytes(&self) -> Option<u64> {
        None
    }

    fn revision(&self) -> i64 {
        self.view.revision()
    }
}

impl Open {
    fn pauses(&self, looked_at: &mut usize) -> Option<Paused> {
        *looked_at += 1;
        if self.bytes.len() >= BLOCK_BYTES {
            return Some(Paused::Full);
        }
        (*looked_at > STEP_ROWS).then_some(Paused::Enough)
    }

    fn put_record(&mut self, at: Revision, tombstone: bool, record: &[u8]) {
        self.first.get_or_insert(at);
        put_version(&mut self.bytes, &mut self.last_main, at, tombstone, record);
    }

    fn put_key(&mut self, key: &[u8], at: Revision, version: &VersionRow) {
        if self.bytes.is_empty() {
            self.first_key = key.to_vec();
        }

        let shared = key.iter().zip(&self.last_key).take_while(|(one, other)| one == other).count();
        put_u64(&mut self.bytes, shared as u64);
        put_bytes(&mut self.bytes, &key[shared..]);
        put_i64(&mut self.bytes, at.main - self.last_main);
        for number in [at.sub, at.main - version.create, version.version] {
            put_u64(&mut self.bytes, number as u64);
        }

        put_i64(&mut self.bytes, version.lease.0);
        self.last_main = at.main;
        self.last_key.clear();
        self.last_key.extend_from_slice(key);
    }
}
