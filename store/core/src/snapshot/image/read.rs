//! Reads an image that may come from an untrusted source. The reader either rejects the file or returns ordered,
//! consistent items. It needs memory for one block and the index.
use bytes::Bytes;

use super::block::{self, Block, Link};
use super::contents::{HistoryRow, HistoryRows, KeyRow, KeyRows, Table, TableRows, Unreadable};
use super::index::{self, Index};
use super::metadata::{Ended, Head, Totals};
use super::{ImageError, MAGIC, Replica, TRAILER_BYTES, TRAILER_MAGIC, kind};
use crate::codec::rows::VersionRow;
use crate::codec::varint::ByteReader;
use crate::members::Roster;
use crate::snapshot::Source;
use crate::types::{LeaseId, Revision};

/// An open image.
#[derive(Debug)]
pub struct Image<S> {
    pub(super) source: S,
    bytes: u64,
    head: Head,
    behind_head: Link,
    pub(super) index: Index,
    /// The position of the INDEX block.
    index_at: Link,
    ended: Ended,
}

/// An element of an image.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names of the fields suffice")]
pub enum Item {
    /// A row of a table.
    Row {
        table: Table,
        /// The name of the row.
        name: Bytes,
        /// The value, encoded as in etcd.
        value: Bytes,
    },
    /// A version of a key.
    Record {
        /// The revision that wrote it.
        at: Revision,
        /// Whether the version is a delete.
        tombstone: bool,
        /// The encoded KeyValue: see `codec::decode_key_value`.
        record: Bytes,
    },
    /// A key that exists at the newest revision.
    Key {
        key: Bytes,
        /// The revision of its newest version.
        at: Revision,
        /// The revision that created the key.
        create_revision: i64,
        /// The number of the version, from 1.
        version: i64,
        /// The lease that the key is attached to.
        lease: LeaseId,
    },
}

/// A sequence of consecutive blocks that can be read independently of the rest of the image.
pub(super) struct BlockRun {
    from: Link,
    to: Link,
    /// The reader's state at the start of the run.
    seen: ReaderState,
}

impl BlockRun {
    /// Returns whether the run includes the first block of its kind.
    #[cfg(feature = "rocks")]
    pub(super) fn is_first(&self) -> bool {
        self.seen.history + self.seen.keys == 0
    }
}

/// What a reader has seen so far, which is used to verify the order of the items and the totals.
#[derive(Default)]
pub(super) struct ReaderState {
    kind: u8,
    last: Option<Revision>,
    /// Empty before the first key, because no key is empty.
    last_key: Vec<u8>,
    history: usize,
    keys: usize,
    totals: Totals,
    content: crc32fast::Hasher,
}

impl<S: Source> Image<S> {
    /// Opens an image. Reads only its beginning and end, so it is fast regardless of the file size.
    ///
    /// # Errors
    /// [`ImageError`].
    pub fn open(source: S) -> Result<Image<S>, ImageError> {
        let bytes = source.len().map_err(|source| ImageError::Io { offset: 0, bytes: 0, source })?;
        check_magic(&source, bytes)?;
        let trailer_at = bytes.saturating_sub(TRAILER_BYTES as u64);
        let mut trailer = [0; TRAILER_BYTES];
        if trailer_at < MAGIC.len() as u64 {
            return Err(ImageError::CutOff { bytes });
        }

        block::read(&source, trailer_at, &mut trailer)?;
        let end_at = parse_trailer(&trailer).ok_or(ImageError::CutOff { bytes })?;
        let end = read_kind(&source, end_at, trailer_at, kind::END)?;
        let mut reader = ByteReader::new(end.contents.into());
        let index_at = index::link(&mut reader);
        let ended = Ended::decode(&mut reader).filter(|_| reader.is_empty());
        let (Some(index_at), Some(ended), true) = (index_at, ended, end.next.offset == trailer_at) else {
            return Err(end_at.damaged("expected the end block"));
        };
        let index = read_kind(&source, index_at, trailer_at, kind::INDEX)?;
        if index.next != end_at {
            return Err(index_at.damaged("the index does not immediately precede the end block"));
        }

        let index =
            Index::decode(index.contents).ok_or_else(|| index_at.damaged("expected the index block"))?;
        let first = first_link();
        let head = read_kind(&source, first, index_at.offset, kind::HEAD)?;
        let behind_head = head.next;
        let (head, since) =
            Head::decode(head.contents).ok_or_else(|| first.damaged("expected the head block"))?;
        match since {
            0 => Ok(Image { source, bytes, head, behind_head, index, index_at, ended }),
            _ => Err(ImageError::Newer { what: "an incremental image".into() }),
        }
    }

    /// Returns the length of the file in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the revision, the compaction revision and the auth status of the state.
    pub fn head(&self) -> &Head {
        &self.head
    }

    /// Returns the data that a member needs to install the image.
    ///
    /// # Errors
    /// [`ImageError::Backup`] if the image does not contain this data.
    pub(crate) fn replica(&self) -> Result<Replica, ImageError> {
        if self.behind_head == self.index_at {
            return Err(ImageError::Backup);
        }
        let block = self.behind_head.read(&self.source, self.index_at.offset)?;
        match block.kind {
            kind::REPLICA => Replica::decode(block.contents, self.behind_head),
            _ => Err(ImageError::Backup),
        }
    }

    /// Returns the id of the incarnation that a backup was taken from. Returns `None` if the image does not record it
    /// or the block is damaged; such damage is reported when the image is read.
    pub fn incarnation(&self) -> Option<u64> {
        self.origin_field(0)
    }

    /// Returns [`Incarnation::replaces`](crate::members::Incarnation::replaces) of that incarnation, if the image records
    /// one.
    pub fn predecessor(&self) -> Option<u64> {
        self.origin_field(1)
    }

    fn origin_field(&self, position: usize) -> Option<u64> {
        let block = self.behind_head.read(&self.source, self.index_at.offset).ok()?;
        let field = block.contents.get(position * size_of::<u64>()..)?.first_chunk()?;
        (block.kind == kind::ORIGIN).then_some(u64::from_be_bytes(*field))
    }

    /// Returns the members of the cluster that a backup was taken from. The result is empty if the image does not record
    /// them, or if a block is damaged.
    pub fn roster(&self) -> Roster {
        let behind_origin = self.behind_head.read(&self.source, self.index_at.offset).ok();
        let block = behind_origin
            .filter(|origin| origin.kind == kind::ORIGIN)
            .and_then(|origin| origin.next.read(&self.source, self.index_at.offset).ok());
        match block {
            Some(block) if block.kind == kind::ROSTER => {
                Roster::decode(&String::from_utf8_lossy(&block.contents))
            }
            _ => Roster::default(),
        }
    }

    /// Returns the timelines of a scheduled backup, as text. Returns `None` if the image does not record them, or if a
    /// block is damaged.
    pub fn timelines(&self) -> Option<String> {
        let mut link = self.behind_head;
        loop {
            let block = link.read(&self.source, self.index_at.offset).ok()?;
            if block.kind == kind::TIMELINES {
                return String::from_utf8(block.contents).ok();
            }
            if block.kind & kind::OPTIONAL == 0 {
                return None;
            }
            link = block.next;
        }
    }

    /// Returns the image's totals and information about its creator.
    pub fn ended(&self) -> &Ended {
        &self.ended
    }

    /// Returns the number of blocks.
    pub fn blocks(&self) -> u32 {
        self.index_at.number + 2
    }

    /// Returns the contents of a block that the index lists.
    pub(super) fn contents(&self, link: Link, kind: u8) -> Result<Vec<u8>, ImageError> {
        Ok(read_kind(&self.source, link, self.index_at.offset, kind)?.contents)
    }

    /// Reads the whole image, and checks everything that can be checked without building a state. Opening an image
    /// checks only its beginning and its end.
    ///
    /// # Errors
    /// [`ImageError`].
    pub fn verify(&self) -> Result<(), ImageError> {
        self.walk(|_| Ok(()))
    }

    /// Like [`Image::verify`], and passes each item to `each`.
    ///
    /// # Errors
    /// [`ImageError`], or any error returned by `each`.
    pub fn walk<E: From<ImageError>>(&self, mut each: impl FnMut(Item) -> Result<(), E>) -> Result<(), E> {
        let all = BlockRun { from: first_link(), to: self.index_at, seen: ReaderState::default() };
        let seen = self.walk_run(all, &mut each)?;
        Ok(self.check_end(seen)?)
    }

    /// Reads a run of consecutive blocks. The last block must end exactly where the run ends. Its revisions or keys
    /// must be lower than those that the index lists for the following blocks.
    pub(super) fn walk_run<E: From<ImageError>>(
        &self,
        run: BlockRun,
        each: &mut impl FnMut(Item) -> Result<(), E>,
    ) -> Result<ReaderState, E> {
        let BlockRun { from: mut link, to, mut seen } = run;
        while link.offset < to.offset {
            let block = link.read(&self.source, self.index_at.offset)?;
            let next = block.next;
            self.walk_block(link, block, &mut seen, each)?;
            link = next;
        }

        if link != to {
            return Err(to.damaged("the preceding blocks do not end at this offset").into());
        }

        let version = self.index.history.get(seen.history);
        let key = self.index.keys.get(seen.keys);
        let overlaps = version.is_some_and(|(_, first)| seen.last.is_some_and(|last| last >= *first))
            || key.is_some_and(|(_, first)| seen.last_key[..] >= first[..]);
        if overlaps { Err(to.damaged("the block is out of order").into()) } else { Ok(seen) }
    }

    fn walk_block<E: From<ImageError>>(
        &self,
        link: Link,
        block: Block,
        seen: &mut ReaderState,
        each: &mut impl FnMut(Item) -> Result<(), E>,
    ) -> Result<(), E> {
        seen.note(link, &block)?;
        match block.kind {
            kind::HEAD if link == first_link() => {}
            kind::TABLE => {
                let unreadable = |Unreadable| link.damaged("cannot decode a table row");
                let mut rows = TableRows::of(block.contents).map_err(unreadable)?;
                while let Some((name, value)) = rows.next().map_err(unreadable)? {
                    seen.count(rows.table);
                    each(Item::Row { table: rows.table, name, value })?;
                }
            }
            kind::HISTORY => {
                let mut rows = HistoryRows::of(block.contents);
                let unreadable = |Unreadable| link.damaged("cannot decode a version");
                let mut first = true;
                while let Some(row) = rows.next().map_err(unreadable)? {
                    self.check_version(link, &row, first, seen)?;
                    first = false;
                    each(Item::Record { at: row.at, tombstone: row.tombstone, record: row.record })?;
                }
                seen.history += 1;
            }
            kind::KEYS => {
                let mut rows = KeyRows::of(block.contents);
                let unreadable = |Unreadable| link.damaged("cannot decode a key");
                let mut first = true;
                while let Some(row) = rows.next().map_err(unreadable)? {
                    self.check_key(link, &row, first, seen)?;
                    first = false;
                    let VersionRow { create: create_revision, version, lease } = row.version;
                    each(Item::Key { key: row.key, at: row.at, create_revision, version, lease })?;
                }
                seen.keys += 1;
            }
            kind if kind & kind::OPTIONAL != 0 => {}
            kind => {
                return Err(
                    ImageError::Newer { what: format!("block {}, of kind {kind},", link.number) }.into()
                );
            }
        }
        Ok(())
    }

    fn check_version(
        &self,
        link: Link,
        row: &HistoryRow,
        first: bool,
        seen: &mut ReaderState,
    ) -> Result<(), ImageError> {
        if row.at.main < 1 || row.at.main > self.head.revision || seen.last.is_some_and(|last| row.at <= last)
        {
            return Err(link.damaged(format!("revision {}.{} is out of order", row.at.main, row.at.sub)));
        }
        if first && self.index.history.get(seen.history) != Some(&(link, row.at)) {
            return Err(link.damaged("the block does not match the index"));
        }
        seen.last = Some(row.at);
        seen.totals.versions += 1;
        Ok(())
    }

    fn check_key(
        &self,
        link: Link,
        row: &KeyRow,
        first: bool,
        seen: &mut ReaderState,
    ) -> Result<(), ImageError> {
        if row.key[..] <= seen.last_key[..] {
            return Err(link.damaged(format!("key {} is out of order", row.key.escape_ascii())));
        }

        let known = self.index.keys.get(seen.keys);
        let is_known = known.is_some_and(|(at, key)| *at == link && *key == row.key);
        // There must be a HISTORY block that could contain the version.
        let has_version = self.index.history.first().is_some_and(|(_, first)| *first <= row.at);
        if (first && !is_known) || !has_version {
            return Err(link.damaged("the block does not match the index"));
        }

        seen.last_key.clear();
        seen.last_key.extend_from_slice(&row.key);
        seen.totals.keys += 1;
        Ok(())
    }

    /// Checks that the blocks agree with the totals and the checksum at the end.
    pub(super) fn check_end(&self, seen: ReaderState) -> Result<(), ImageError> {
        let index_at = self.index_at;
        if (seen.history, seen.keys) != (self.index.history.len(), self.index.keys.len()) {
            return Err(index_at.damaged("the index lists blocks that do not exist"));
        }
        if (seen.totals, seen.content.finalize()) != (self.ended.totals, self.ended.content) {
            return Err(index_at.damaged("the totals at the end do not match the contents"));
        }
        Ok(())
    }
}

impl ReaderState {
    /// Records that a block was read. Block kinds must appear in ascending order.
    pub(super) fn note(&mut self, link: Link, block: &Block) -> Result<(), ImageError> {
        if block.kind & kind::OPTIONAL != 0 {
            return Ok(());
        }
        if block.kind < self.kind || block.contents.is_empty() {
            return Err(link.damaged("the block is out of order"));
        }

        self.kind = block.kind;
        self.content.update(&[block.kind]);
        self.content.update(&(block.contents.len() as u64).to_be_bytes());
        self.content.update(&block.contents);
        self.totals.content_bytes += block.contents.len() as u64;
        Ok(())
    }

    /// Returns the checksum of the contents so far: see [`Ended::content`].
    pub(super) fn content(&self) -> u32 {
        self.content.clone().finalize()
    }

    fn count(&mut self, table: Table) {
        match table {
            Table::Leases => self.totals.leases += 1,
            Table::Users => self.totals.users += 1,
            Table::Roles => self.totals.roles += 1,
        }
    }
}

/// Support for reading several runs of blocks in parallel.
#[cfg(feature = "rocks")]
impl<S: Source> Image<S> {
    /// Returns the blocks that precede the history: the HEAD block and the tables.
    pub(super) fn beginning(&self) -> BlockRun {
        BlockRun { from: first_link(), to: self.block_at(kind::HISTORY, 0), seen: ReaderState::default() }
    }

    /// Divides the blocks of HISTORY or KEYS into at most `count` runs.
    pub(super) fn block_runs(&self, kind: u8, count: usize) -> Vec<BlockRun> {
        let blocks = if kind == kind::KEYS { self.index.keys.len() } else { self.index.history.len() };
        let each = blocks.div_ceil(count.max(1)).max(1);
        let run = |begin: usize| {
            let seen = match kind {
                kind::KEYS => ReaderState { kind, keys: begin, ..ReaderState::default() },
                _ => ReaderState { kind, history: begin, ..ReaderState::default() },
            };
            BlockRun { from: self.block_at(kind, begin), to: self.block_at(kind, begin + each), seen }
        };
        (0..blocks).step_by(each).map(run).collect()
    }

    /// Returns the position of a block of HISTORY or KEYS, or the position after the last one.
    fn block_at(&self, kind: u8, number: usize) -> Link {
        let Index { history, keys } = &self.index;
        let key = |number: usize| keys.get(number).map_or(self.index_at, |(link, _)| *link);
        match kind {
            kind::KEYS => key(number),
            _ => history.get(number).map_or_else(|| key(0), |(link, _)| *link),
        }
    }
}

#[cfg(feature = "rocks")]
impl ReaderState {
    /// Merges in the reader state of the next run.
    pub(super) fn and(mut self, next: ReaderState) -> ReaderState {
        self.content.combine(&next.content);
        ReaderState {
            kind: next.kind,
            last: next.last.or(self.last),
            last_key: if next.last_key.is_empty() { self.last_key } else { next.last_key },
            history: next.history.max(self.history),
            keys: next.keys.max(self.keys),
            totals: self.totals.and(next.totals),
            content: self.content,
        }
    }
}

pub(super) fn first_link() -> Link {
    Link { offset: MAGIC.len() as u64, ..Link::default() }
}

pub(super) fn check_magic(source: &impl Source, bytes: u64) -> Result<(), ImageError> {
    let mut magic = [0; MAGIC.len()];
    if bytes < magic.len() as u64 {
        let what = if bytes == 0 { "the file is empty" } else { "the file is too short" };
        return Err(ImageError::Foreign { what });
    }

    block::read(source, 0, &mut magic)?;
    let format = MAGIC[MAGIC.len() - 1];
    let name = &MAGIC[..MAGIC.len() - 1];
    if !magic.starts_with(name) {
        // A bbolt file begins with page number 0, and its magic number follows later.
        let what = if magic.starts_with(&[0; 8]) {
            "it looks like an etcd snapshot; use `bramblectl import FILE --data-dir DIR`"
        } else {
            "wrong magic number"
        };
        return Err(ImageError::Foreign { what });
    }

    match magic[MAGIC.len() - 1] {
        found if found == format => Ok(()),
        found => Err(ImageError::Newer { what: format!("image format {found}") }),
    }
}

fn parse_trailer(trailer: &[u8; TRAILER_BYTES]) -> Option<Link> {
    let (offset, rest) = trailer.split_first_chunk::<8>()?;
    let (number, rest) = rest.split_first_chunk::<4>()?;
    let (crc, magic) = rest.split_first_chunk::<4>()?;
    let link = Link {
        offset: u64::from_be_bytes(*offset),
        number: u32::from_be_bytes(*number),
        crc: u32::from_be_bytes(*crc),
    };
    (magic == TRAILER_MAGIC).then_some(link)
}

fn read_kind(source: &impl Source, link: Link, end: u64, kind: u8) -> Result<Block, ImageError> {
    let block = link.read(source, end)?;
    if block.kind == kind { Ok(block) } else { Err(link.damaged("unexpected block at this offset")) }
}
