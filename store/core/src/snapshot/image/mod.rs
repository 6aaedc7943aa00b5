//! Bramble's image format: a state stored as one file in revision order, supporting both sequential reads and lookups.
//!
//! ```text
//!   magic │ HEAD │ TABLE… │ HISTORY │ HISTORY │ … │ KEYS │ … │ INDEX │ END │ trailer
//!            │       │        │                     │          │       │       └ location of END
//!            │       │        │                     │          │       └ totals, author and time
//!            │       │        │                     │          └ location of each block of HISTORY and KEYS
//!            │       │        │                     └ live keys, sorted: newest revision, block of HISTORY
//!            │       │        └ records by revision, about 256 KiB of them in a block
//!            │       └ leases, users, roles: one table in each
//!            └ revision, compaction revision, auth
//! ```
//! Each block's CRC-32 is chained from the previous block, so missing blocks, reordered blocks and blocks from another
//! image are detected. The contents of an image depend only on the state, not on how far compaction has progressed.
//! [`Ended::content`] is a CRC-32 over all contents before the index, so equal values indicate equal states.
//!
//! An image for another member ([`ImageExport::of_replica`]) has an additional block after HEAD. In a backup, the block
//! after HEAD holds the cluster's incarnation ([`Image::incarnation`]), and the next one its members ([`Image::roster`]).
//!
//! The magic number includes the format version. A reader skips unknown block kinds that have bit `0x80` set, and
//! rejects all other unknown kinds. The skippable kinds are not included in [`Ended::content`]. The `since` field in
//! HEAD is 0, except in a file of changes. `docs/images.md` specifies the file format.
mod apply_notes;
mod block;
mod change_batch;
pub(crate) mod changes;
mod contents;
#[cfg(feature = "rocks")]
mod directory;
mod export;
#[cfg(feature = "rocks")]
mod file_writer;
mod index;
mod load;
mod look_up;
mod metadata;
#[cfg(feature = "rocks")]
mod newest;
pub(crate) mod pieces;
mod read;
pub(crate) mod rebuild;
mod replica;

pub use apply_notes::ApplyNotes;
pub use change_batch::ChangeBatch;
pub use changes::{CHANGES_BYTES_MAX, ChangeCollector, CollectError, TimeNote, UsersChange};
pub use contents::Table;
#[cfg(feature = "rocks")]
pub use directory::{ImageFileError, Proven, build_from_image, open_image, open_image_as, prove_image};
pub use export::ImageExport;
#[cfg(feature = "rocks")]
pub use file_writer::ImageFileWriter;
pub use load::{ImageLoadError, load};
pub use look_up::LiveKeys;
pub use metadata::{Ended, Head, Label, Totals};
pub use pieces::{JoinError, Provenance, Salvaged, join_pieces, salvage_pieces, split_image, walk_piece};
pub use read::{Image, Item};
pub use rebuild::{join_with_changes, rebuild_image};
pub(crate) use replica::Replica;

use std::io;

/// The magic number at the start of an image. The last byte is the format version.
pub const MAGIC: [u8; 16] = *b"bramble image\r\n\x01";
/// The size in bytes at which a block is considered full.
const BLOCK_BYTES: usize = 256 << 10;
/// The maximum size of block contents that a reader accepts, in bytes. It must be large enough for the largest record
/// that a server accepts.
const BLOCK_BYTES_MAX: u32 = 64 << 20;
/// Length in bytes of the trailer, which follows END.
const TRAILER_BYTES: usize = 24;
const TRAILER_MAGIC: [u8; 8] = *b"bramble.";

/// The kinds of blocks.
mod kind {
    pub(super) const HEAD: u8 = 1;
    pub(super) const TABLE: u8 = 2;
    pub(super) const HISTORY: u8 = 3;
    pub(super) const KEYS: u8 = 4;
    pub(super) const INDEX: u8 = 5;
    pub(super) const END: u8 = 6;
    /// This bit marks block kinds that a reader may skip if it does not recognise them.
    pub(super) const OPTIONAL: u8 = 0x80;
    /// The additional block in an image that is sent to a member as a snapshot. It follows HEAD.
    pub(super) const REPLICA: u8 = OPTIONAL | 1;
    /// The incarnation of the cluster that a backup was taken from. It follows HEAD.
    pub(super) const ORIGIN: u8 = OPTIONAL | 2;
    /// The members of that cluster. It follows ORIGIN.
    pub(super) const ROSTER: u8 = OPTIONAL | 3;
    /// In a file of changes: when its revisions were seen.
    pub(super) const TIMES: u8 = OPTIONAL | 4;
    /// In a file of changes: where users or roles have changed among its revisions.
    pub(super) const USERS: u8 = OPTIONAL | 5;
    /// The timeline of a scheduled backup, and those before it. It is the last of the optional blocks after HEAD.
    pub(super) const TIMELINES: u8 = OPTIONAL | 6;
}

/// The reason why an image cannot be read.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the names of the fields suffice")]
pub enum ImageError {
    /// An I/O error occurred while reading the image.
    #[error("cannot read {bytes} bytes at {offset}: {source}")]
    Io { offset: u64, bytes: usize, source: io::Error },
    /// The file is not an image.
    #[error("not a Bramble image: {what}")]
    Foreign { what: &'static str },
    /// The image was created by a newer version.
    #[error("{what} requires a newer version of Bramble")]
    Newer { what: String },
    /// The image is a backup, so a member cannot install it.
    #[error(
        "the image is a backup, which does not record the applied entry, so a member cannot install it as a \
         snapshot"
    )]
    Backup,
    /// The end of the file is missing.
    #[error("the image is incomplete: its {bytes} bytes have no end block; use another backup")]
    CutOff {
        /// The length of the file.
        bytes: u64,
    },
    /// A block differs from what was written.
    #[error("block {block} at byte {offset} is damaged: {what}; use another backup")]
    Damaged {
        /// The number of the block, from 0.
        block: u32,
        offset: u64,
        what: String,
    },
}
