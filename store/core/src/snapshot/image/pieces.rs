//! Splits an image into content-defined pieces and reassembles it.
//!
//! Two images differ in every block after their first difference, because the checksums are chained. Pieces hold the
//! same data as blocks, but their boundaries are determined by the revisions of the records. Images of the same store
//! therefore share all unchanged pieces, and a backup repository stores each piece only once.
//!
//! ```text
//!   piece    kind (TABLE or HISTORY) 1 │ contents as in such a block
//! ```
//! The KEYS blocks are omitted, because they can be derived from the records.
use std::cell::RefCell;
use std::io::{self, Read};
use std::ops::RangeInclusive;

use super::contents::{HistoryRow, HistoryRows, TableRows, Unreadable, put_version};
use super::load::load_items;
use super::metadata::{Ended, Head, Label, Totals};
use super::read::{ReaderState, check_magic, first_link};
use super::{ImageError, ImageExport, ImageLoadError, Item, TRAILER_BYTES, block, index, kind};
use crate::codec::varint::ByteReader;
use crate::engine::Engine;
use crate::error::Fatal;
use crate::members::Roster;
use crate::snapshot::etcd::Given;
use crate::snapshot::{Export, Source, WriteError};
use crate::store::{self, ReadView};
use crate::types::Revision;

/// The typical piece size in bytes. Smaller pieces deduplicate better across images, but more of them are needed.
const PIECE_BYTES: u64 = 128 << 10;
/// The maximum length of a piece in bytes.
const PIECE_BYTES_MAX: usize = 1 << 20;

/// Where an image comes from. It is no part of the state, so no piece holds it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Provenance {
    /// See [`Image::incarnation`](super::Image::incarnation).
    pub incarnation: Option<u64>,
    /// See [`Image::roster`](super::Image::roster).
    pub roster: Roster,
}

impl Provenance {
    pub(super) fn export<V: crate::engine::Read>(self, view: ReadView<V>, label: Label) -> ImageExport<V> {
        let mut image = ImageExport::of(view, label).with_roster(self.roster);
        image.origin = self.incarnation;
        image
    }
}

/// Reads an image from a stream, splits it into pieces, and passes them to `each` together with the image's
/// [incarnation](super::Image::incarnation). Returns the image's metadata.
///
/// # Errors
/// [`ImageError`], or any error returned by `each`.
pub fn split_image<E: From<ImageError>>(
    image: impl Read,
    mut each: impl FnMut(Option<u64>, Vec<u8>) -> Result<(), E>,
) -> Result<((Head, Ended), Provenance), E> {
    let source = SequentialSource { read: RefCell::new((image, 0)) };
    check_magic(&source, u64::MAX)?;
    let mut link = first_link();
    let mut seen = ReaderState::default();
    let mut head = None;
    let mut origin = None;
    let mut roster = Roster::default();
    let mut open = OpenPiece::default();

    loop {
        let block = link.read(&source, u64::MAX)?;
        let next = block.next;
        if block.kind < kind::INDEX {
            seen.note(link, &block)?;
        }

        match block.kind {
            kind::HEAD => head = Head::decode(block.contents).filter(|(_, since)| *since == 0),
            kind::ORIGIN => origin = block.contents.first_chunk().map(|id| u64::from_be_bytes(*id)),
            kind::ROSTER => roster = Roster::decode(&String::from_utf8_lossy(&block.contents)),
            kind::TABLE => each(origin, [vec![kind::TABLE], block.contents].concat())?,
            kind::HISTORY => {
                let mut rows = HistoryRows::of(block.contents);
                let unreadable = |Unreadable| link.damaged("cannot decode a version");
                while let Some(row) = rows.next().map_err(unreadable)? {
                    if let Some(piece) = open.push(&row) {
                        each(origin, piece)?;
                    }
                }
            }
            kind::KEYS | kind::INDEX => {}
            kind::END => {
                let mut reader = ByteReader::new(block.contents.into());
                index::link(&mut reader);
                let ended = Ended::decode(&mut reader).filter(|ended| ended.content == seen.content());
                let (Some((head, _)), Some(ended)) = (head, ended) else {
                    return Err(link.damaged("the block does not match the image's contents").into());
                };

                // A missing trailer means that the stream is truncated.
                block::read(&source, next.offset, &mut [0; TRAILER_BYTES])?;
                if !open.bytes.is_empty() {
                    each(origin, open.bytes)?;
                }
                return Ok(((head, ended), Provenance { incarnation: origin, roster }));
            }
            kind if kind & kind::OPTIONAL != 0 => {}
            kind => {
                let what = format!("block {}, of kind {kind},", link.number);
                return Err(ImageError::Newer { what }.into());
            }
        }
        link = next;
    }
}

/// The reason why pieces cannot be reassembled into an image.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// A piece cannot be read.
    #[error("{0}")]
    Piece(#[from] io::Error),
    /// The pieces contain data that no member could have written.
    #[error(transparent)]
    Load(#[from] ImageLoadError),
    /// The engine failed.
    #[error("{0}")]
    Fatal(#[from] Fatal),
    /// The image cannot be written.
    #[error(transparent)]
    Write(#[from] WriteError),
    /// The reassembled image differs from the original image.
    #[error("the reassembled pieces do not match the original image")]
    Differs,
}

/// Reassembles an image from its pieces, in order, and writes it to `out`. `about` and `provenance` are the values
/// returned by [`split_image`]. Builds the state in `engine`, which must be empty.
///
/// # Errors
/// [`JoinError`]. The data written to `out` must not be used in that case.
pub fn join_pieces<E: Engine>(
    pieces: impl IntoIterator<Item = io::Result<Vec<u8>>>,
    about: (&Head, &Ended),
    provenance: Provenance,
    engine: E,
    out: &mut dyn io::Write,
) -> Result<(), JoinError>
where
    E::View: Send + Sync,
{
    let (head, ended) = about;
    load_items(head, Some(&ended.totals), &engine, Given::default(), |each| {
        pieces.into_iter().try_for_each(|piece| walk_piece(piece?, each))
    })?;

    let (_writer, reader) = store::open(engine)?;
    let mut image = provenance.export(reader.view(), ended.label.clone());
    image.write_to(out)?;
    if (image.content(), image.totals()) == (ended.content, ended.totals) {
        Ok(())
    } else {
        Err(JoinError::Differs)
    }
}

/// What [`salvage_pieces`] could and could not save.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Salvaged {
    /// The totals of the new image.
    pub totals: Totals,
    /// The revisions of which changes may be missing.
    pub lost_revisions: Vec<RangeInclusive<i64>>,
    /// The revision of the last change that is left.
    pub last_revision: i64,
    /// Whether authentication had to be disabled, because nobody could have administered it.
    pub lost_authentication: bool,
}

/// Like [`join_pieces`], but skips the pieces that are `None`. The history has gaps then, so it is compacted.
///
/// # Errors
/// [`JoinError`]. The data written to `out` must not be used in that case.
pub fn salvage_pieces<E: Engine<View: Send + Sync>>(
    pieces: impl IntoIterator<Item = Option<Vec<u8>>>,
    (head, ended): (&Head, &Ended),
    provenance: Provenance,
    engine: E,
    out: &mut dyn io::Write,
) -> Result<Salvaged, JoinError> {
    let mut lost_revisions = Vec::new();
    let mut last_revision = 1;
    let mut versions = 0;
    let mut is_in_gap = false;

    let compacted = Head { compacted: head.revision, ..*head };
    let loaded = load_items(&compacted, None, &engine, Given::default(), |each| {
        for piece in pieces {
            let Some(piece) = piece else {
                is_in_gap = true;
                continue;
            };
            walk_piece(piece, &mut |item| {
                if let Item::Record { at, .. } = &item {
                    lost_revisions.extend(std::mem::take(&mut is_in_gap).then_some(last_revision..=at.main));
                    last_revision = at.main;
                    versions += 1;
                }
                each(item)
            })?;
        }
        Ok::<(), JoinError>(())
    })?;

    lost_revisions.extend(is_in_gap.then_some(last_revision..=head.revision));
    if versions == ended.totals.versions {
        lost_revisions.clear();
    }

    let (_writer, reader) = store::open(engine)?;
    let mut image = provenance.export(reader.view(), ended.label.clone());
    image.write_to(out)?;
    Ok(Salvaged {
        totals: image.totals(),
        lost_revisions,
        last_revision,
        lost_authentication: head.auth.enabled && !loaded.auth_enabled,
    })
}

/// Calls `each` for every item in a piece.
///
/// # Errors
/// The piece cannot be decoded, or `each` fails.
pub fn walk_piece(
    piece: Vec<u8>,
    each: &mut dyn FnMut(Item) -> Result<(), ImageLoadError>,
) -> Result<(), JoinError> {
    let unreadable = |Unreadable| io::Error::new(io::ErrorKind::InvalidData, "cannot decode a piece");
    match piece.split_first() {
        Some((&kind::TABLE, contents)) => {
            let mut rows = TableRows::of(contents.to_vec()).map_err(unreadable)?;
            while let Some((name, value)) = rows.next().map_err(unreadable)? {
                each(Item::Row { table: rows.table, name, value })?;
            }
        }
        Some((&kind::HISTORY, contents)) => {
            let mut rows = HistoryRows::of(contents.to_vec());
            while let Some(HistoryRow { at, tombstone, record }) = rows.next().map_err(unreadable)? {
                each(Item::Record { at, tombstone, record })?;
            }
        }
        _ => return Err(unreadable(Unreadable).into()),
    }
    Ok(())
}

/// A piece that is being filled with key versions.
#[derive(Default)]
struct OpenPiece {
    bytes: Vec<u8>,
    main: i64,
}

impl OpenPiece {
    /// Adds a key version. Returns the finished piece if this version is the last in the piece.
    fn push(&mut self, row: &HistoryRow) -> Option<Vec<u8>> {
        if self.bytes.is_empty() {
            self.bytes.push(kind::HISTORY);
            self.main = 0;
        }
        put_version(&mut self.bytes, &mut self.main, row.at, row.tombstone, &row.record);
        let ends = is_last(row.at, row.record.len()) || self.bytes.len() >= PIECE_BYTES_MAX;
        ends.then(|| std::mem::take(&mut self.bytes))
    }
}

/// Returns whether a piece boundary follows this key version. The result depends only on that version, not on its
/// neighbours.
fn is_last(at: Revision, bytes: usize) -> bool {
    // The finalizer of SplitMix64 spreads neighbouring revisions evenly.
    let mut spread = (at.main as u64) << 20 ^ at.sub as u64;
    spread = (spread ^ spread >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    spread = (spread ^ spread >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    (spread ^ spread >> 31) % PIECE_BYTES < bytes as u64
}

/// Adapts a stream for use as an image source. Blocks must be read in order.
struct SequentialSource<R> {
    read: RefCell<(R, u64)>,
}

impl<R: Read> Source for SequentialSource<R> {
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let (read, at) = &mut *self.read.borrow_mut();
        if *at != offset {
            return Err(io::ErrorKind::NotSeekable.into());
        }
        read.read_exact(bytes)?;
        *at += bytes.len() as u64;
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(u64::MAX)
    }
}
