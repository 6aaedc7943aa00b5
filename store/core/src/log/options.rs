//! The log's options, and the result types of its methods.
use bytes::Bytes;

use super::frame::{BLOCK, HEAD, STAMP};
use super::record::ENTRY_HEAD_MAX;
use crate::error::Fatal;
use crate::types::LogId;

/// The maximum segment size in bytes.
pub(crate) const SEGMENT_BYTES_MAX: u64 = 1 << 30;

/// The vote of this node, and whether the leader was confirmed by a quorum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Vote {
    /// The term.
    pub term: u64,
    /// The candidate or leader.
    pub node: u64,
    /// Whether a quorum granted the vote.
    pub committed: bool,
}

/// The log's size settings. They may change at any startup, and then apply to segments that are opened afterwards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogOptions {
    /// Alignment of frames in bytes: a power of two from 4096 to 65536.
    pub frame_align: u32,
    /// Size of a segment in bytes: a multiple of `frame_align`, at least eight times `frame_align` and at most 1 GiB.
    pub segment_bytes: u64,
    /// Number of segments in the ring, at least 2. The ring grows beyond this size rather than reject a write.
    pub ring_segments: u32,
    /// Number of additional segments that may be created to retain entries for lagging followers: see
    /// `Usage::most_bytes`.
    pub spare_segments: u32,
    /// Bytes of zeros that are written synchronously during the first startup. `Log::fill_ahead` writes the rest.
    pub first_fill_bytes: u64,
    /// The size in bytes above which a batch is split into several frames. A larger entry is written in a frame of its
    /// own.
    pub frame_bytes_max: u32,
    /// `Log::fill_ahead` pauses while the file system has fewer than this many bytes free. The remaining space is
    /// reserved for other programs, and for the log itself in case it runs out of free segments.
    pub keep_free_bytes: u64,
    /// Bytes of the newest entries that are kept in memory, besides entries that are not flushed yet.
    pub recent_bytes: usize,
}

impl Default for LogOptions {
    fn default() -> Self {
        LogOptions {
            frame_align: 4096,
            segment_bytes: 16 << 20,
            ring_segments: 4,
            spare_segments: 0,
            first_fill_bytes: 1 << 20,
            frame_bytes_max: 1 << 20,
            keep_free_bytes: 0,
            recent_bytes: 4 << 20,
        }
    }
}

impl LogOptions {
    pub(crate) fn check(&self) -> Result<(), Fatal> {
        let align = u64::from(self.frame_align);
        let sound = (4096..=65536).contains(&align)
            && align.is_power_of_two()
            && self.segment_bytes.is_multiple_of(align)
            && (8 * align..=SEGMENT_BYTES_MAX).contains(&self.segment_bytes)
            && self.ring_segments >= 2;
        if sound { Ok(()) } else { Err(Fatal::Inconsistent(format!("log options out of range: {self:?}"))) }
    }

    /// Returns the payload size of the largest possible frame. Such a frame fills a whole segment, except for the
    /// segment header and the reserved last alignment unit.
    fn payload_max(&self) -> usize {
        let blocks = (self.segment_bytes as usize - 2 * self.frame_align as usize) / BLOCK;
        blocks * BLOCK - HEAD - (blocks - 1) * STAMP
    }

    /// Returns the payload size at which a batch is split.
    pub(crate) fn frame_payload_max(&self) -> usize {
        self.payload_max().min(self.frame_bytes_max as usize)
    }

    pub(crate) fn entry_bytes_max(&self) -> u64 {
        (self.payload_max() - ENTRY_HEAD_MAX) as u64
    }
}

/// The state of the log when it was opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The newest vote.
    pub vote: Option<Vote>,
    /// The position up to which entries were purged.
    pub purged: Option<LogId>,
    /// The last entry, or `purged` if there is none.
    pub last: Option<LogId>,
    /// The newest recorded committed position, never beyond `last`.
    pub committed: Option<LogId>,
    /// The newest application metadata: see `Log::save_note`.
    pub note: Option<Bytes>,
    /// 1 if an unacknowledged batch was torn by a power failure and discarded; otherwise 0.
    pub torn_frames: u64,
}

impl Recovered {
    /// Checks that this log is consistent with an engine whose last applied entry is `applied`. The engine may be ahead
    /// of the log. An empty log, or one that begins after the engine's last entry, does not belong to the engine.
    ///
    /// # Errors
    /// `Fatal::Inconsistent`, with a message that states which of the log and the engine is missing or too old.
    pub fn fits(&self, applied: Option<LogId>) -> Result<(), Fatal> {
        let purged = self.purged;
        let last = self.last.or(self.purged);
        if let Some(applied) = applied.filter(|_| last.is_none() && self.vote.is_none()) {
            let what = format!(
                "the engine has applied entry {}, but the log is empty: log files are missing",
                applied.index
            );
            return Err(Fatal::Inconsistent(what));
        }

        match purged.filter(|purged| applied.is_none_or(|applied| applied.index < purged.index)) {
            None => Ok(()),
            Some(purged) => {
                let has = applied.map_or("nothing".into(), |id| format!("entries up to {}", id.index));
                let what = format!(
                    "the log starts after entry {}, but the engine has {has}: engine files are missing",
                    purged.index
                );
                Err(Fatal::Inconsistent(what))
            }
        }
    }
}

/// The result of a flush.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flushed {
    /// Bytes written, padding included.
    pub bytes: u64,
    /// The last entry of the log, which is now durable.
    pub last: Option<LogId>,
    /// Number of segments that the flush opened.
    pub rotations: u32,
}

/// The space usage of the segment ring.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Number of bytes between the start of the oldest needed segment and the write position.
    pub used_bytes: u64,
    /// The part of `used_bytes` in segments that cannot be purged, because the engine has not flushed all of their
    /// entries.
    pub owed_bytes: u64,
    /// The configured size of the ring, plus any still-needed segments that an earlier run created with a different
    /// size. `used_bytes` may exceed this value.
    pub ring_bytes: u64,
    /// `ring_bytes` plus the size of the spare segments.
    pub most_bytes: u64,
    /// The part of `most_bytes` that the disk has room for. Entries are retained for lagging followers up to this limit.
    pub allowed_bytes: u64,
    /// Number of segments.
    pub segments: u32,
    /// Number of segments opened since the log was created. If it exceeds `segments`, the ring has wrapped around.
    pub epoch: u32,
    /// Whether the last `Log::fill_ahead` found the disk full.
    pub disk_full: bool,
    /// Whether any spare segment takes space on the disk.
    pub has_spares: bool,
}

impl Usage {
    /// Returns whether the ring is at least `percent` percent full. Usage is the larger of two sizes: the entries that
    /// the engine has not flushed, and all retained entries minus the capacity of the spare segments.
    pub fn is_above(&self, percent: u64) -> bool {
        let kept = self.used_bytes.saturating_sub(self.most_bytes - self.ring_bytes);
        self.owed_bytes.max(kept) * 100 >= self.ring_bytes * percent
    }
}
