//! The pieces into which an image is split, and the files that store them.
use std::fmt;

use bytes::Bytes;
use ring::digest::{Context, SHA256};

use super::backend::Entry;
use super::storage::md5;
use super::{Identities, Recipients};
use crate::cli::report::Failure;

/// The zstd level. Pieces are compressed once and stored for a long time.
const LEVEL: i32 = 3;
/// The maximum uncompressed size of a piece; large enough for the largest record that a server accepts.
const PIECE_BYTES_MAX: usize = 65 << 20;

/// The secret from which piece ids are derived.
pub(super) type IdKey = [u8; 32];

/// A keyed hash of the contents of a piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PieceId(u128);

impl PieceId {
    pub(super) fn of(key: &IdKey, piece: &[u8]) -> PieceId {
        // Every byte of a backup passes here. ring has assembly code also for CPUs without SHA instructions, as in a Pi 4.
        let mut hash = Context::new(&SHA256);
        hash.update(key);
        hash.update(piece);

        let digest = hash.finish();
        PieceId(u128::from_be_bytes(std::array::from_fn(|at| digest.as_ref()[at])))
    }

    pub(super) fn modulo(self, divisor: u64) -> u64 {
        (self.0 % u128::from(divisor)) as u64
    }

    pub(super) fn parse(text: &str) -> Option<PieceId> {
        number(text).map(PieceId)
    }
}

impl fmt::Display for PieceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

fn number(text: &str) -> Option<u128> {
    u128::from_str_radix(text, 16).ok().filter(|_| text.len() == 32)
}

/// The size and checksum of a file as uploaded. MD5 is used because object stores include it in their listings. It only
/// has to detect accidental corruption, because a restore also verifies the piece id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Checksum {
    pub(super) bytes: u64,
    pub(super) md5: [u8; 16],
}

impl Checksum {
    pub(super) fn of(stored: &[u8]) -> Checksum {
        Checksum { bytes: stored.len() as u64, md5: md5(stored) }
    }
}

/// A file that holds a piece. Its name is `ID-NONCE-BYTES-MD5`, or only `ID` in format 1.
#[derive(Clone, Debug)]
pub(super) struct PieceFile {
    pub(super) id: PieceId,
    /// `None` in format 1.
    pub(super) checksum: Option<Checksum>,
    pub(super) entry: Entry,
}

impl PieceFile {
    pub(super) fn name(id: PieceId, checksum: Checksum, nonce: &str) -> String {
        format!("{id}-{nonce}-{}-{:032x}", checksum.bytes, u128::from_be_bytes(checksum.md5))
    }

    /// Returns `None` if the entry is not a piece file.
    pub(super) fn parse(entry: &Entry) -> Option<PieceFile> {
        let (id, checksum) = match entry.name.split('-').collect::<Vec<_>>()[..] {
            [id] => (id, None),
            [id, _nonce, bytes, md5] => {
                (id, Some(Checksum { bytes: bytes.parse().ok()?, md5: number(md5)?.to_be_bytes() }))
            }
            _ => return None,
        };
        Some(PieceFile { id: PieceId::parse(id)?, checksum, entry: entry.clone() })
    }

    /// Returns whether the listed size matches the uploaded size. Format 1 records no size, so any non-empty file
    /// passes.
    pub(super) fn has_expected_size(&self) -> bool {
        self.checksum.map_or(self.entry.bytes > 0, |checksum| checksum.bytes == self.entry.bytes)
    }
}

/// Compresses a piece, and encrypts it if there are recipients.
pub(super) fn pack(piece: &[u8], recipients: Option<&Recipients>) -> Result<Bytes, Failure> {
    let packed = zstd::bulk::compress(piece, LEVEL)?;
    Ok(match recipients {
        Some(recipients) => recipients.encrypt(&packed)?.into(),
        None => packed.into(),
    })
}

/// Unpacks the piece with this id; `None` if `stored` does not contain that piece.
pub(super) fn unpack(
    stored: &[u8],
    id: PieceId,
    key: &IdKey,
    identities: Option<&Identities>,
) -> Option<Vec<u8>> {
    let decrypted = identities.map(|identities| identities.decrypt(stored)).transpose().ok()?;
    let packed = decrypted.as_deref().unwrap_or(stored);
    let bytes = usize::try_from(zstd::zstd_safe::get_frame_content_size(packed).ok()??).ok()?;
    let piece = zstd::bulk::decompress(packed, bytes.min(PIECE_BYTES_MAX)).ok()?;
    (PieceId::of(key, &piece) == id).then_some(piece)
}
