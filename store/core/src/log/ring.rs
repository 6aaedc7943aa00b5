//! The ring of segments. It tracks the position of the next frame, the free segments, and how far each segment is
//! filled with zeros.
//!
//! Invariants:
//! - segments are freed oldest first. A segment is freed only when all entries written before the next segment was
//!   opened have been purged, and is reused only after that purge is on the device;
//! - switching to another segment takes two synced writes: a `next` record at the end of the old segment, then the
//!   header of the new one; the last alignment unit of a segment is reserved for the `next` record;
//! - no synced byte is overwritten within the same epoch; a file never shrinks and is never removed. Only a spare
//!   one that no recovery would read is replaced by an empty one;
//! - frames are only written over zeros that are already durable. Until a file reaches its full length, a block of
//!   zeros follows the last frame; if that block is missing, the file was truncated.
use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::frame::{self, Body, FrameHead, Stamp};
use super::index::FrameLocation;
use super::record::{self, Record};
use super::segment::{Header, LogState, Segment, file_name};
use super::{LogOptions, Usage, compression};
use crate::disk::{AlignedBuf, Disk, File, Open};
use crate::error::Fatal;
use crate::types::LogId;

mod spare;

pub(crate) use spare::Spares;

/// The maximum number of bytes that one zero-fill step writes, which bounds how long it can delay a sync.
const FILL_STEP: u64 = 256 << 10;
/// The same if a batch needs the zeros. It bounds the size of their buffer.
const URGENT_FILL_MAX: u64 = 4 << 20;
/// An early switch leaves at most this fraction of a segment unused.
const UNUSED_DIVISOR: u64 = 4;

/// A segment that is still needed.
#[derive(Clone, Debug)]
pub(crate) struct Live {
    pub segment: usize,
    pub epoch: u32,
    pub align: u32,
    pub capacity: u64,
    /// The last entry at the time the next segment was opened; `None` for the current segment.
    pub end: Option<LogId>,
}

/// A frame with a `next` record, and the segment that must be opened once it is synced.
pub(crate) struct SegmentLink {
    pub segment: usize,
    pub epoch: u32,
    pub frame: Body,
}

/// The ring.
pub(crate) struct Ring {
    pub disk: Arc<dyn Disk>,
    pub dir: PathBuf,
    pub options: LogOptions,
    /// All segments, by number.
    pub segments: Vec<Segment>,
    /// The needed segments, oldest first. The last is the current one, which is being written.
    pub live: VecDeque<Live>,
    /// The offset of the next frame.
    pub position: u64,
    pub next_sequence: u64,
    pub previous_crc: u32,
    pub start: u32,
    pub disk_full: bool,
    pub spares: Spares,
    /// The oldest epoch that a recovery would read: the newest header names it.
    pub oldest_named_epoch: u32,
}

pub(crate) fn io_error<'a>(call: &'static str, path: &'a Path) -> impl Fn(io::Error) -> Fatal + 'a {
    move |source| Fatal::Io { call, path: path.to_owned(), source }
}

/// Returns whether the error means out of space or too many open files. Existing data is not affected, and a later
/// attempt may succeed.
fn is_want_of_room(fatal: &Fatal) -> bool {
    let Fatal::Io { source, .. } = fatal else { return false };
    let too_many_files =
        [rustix::io::Errno::MFILE, rustix::io::Errno::NFILE].map(|errno| errno.raw_os_error());
    matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
        || source.raw_os_error().is_some_and(|errno| too_many_files.contains(&errno))
}

impl Ring {
    fn current(&self) -> &Live {
        self.live.back().expect("a ring always has an active segment")
    }

    /// Creates the first segment: the file, its directory entry, the initial zeros and the header. If a power failure
    /// interrupted an earlier attempt, performs only the remaining steps.
    pub(crate) fn make_first(&mut self) -> Result<(), Fatal> {
        if self.segments.is_empty() {
            self.add_segment()?;
        }
        let target = self.options.first_fill_bytes.min(self.options.segment_bytes);
        while self.segments[0].file_bytes < target {
            self.fill_segment(0, FILL_STEP, target)?;
        }
        self.open_segment(0, 1, LogState::default())
    }

    fn add_segment(&mut self) -> Result<usize, Fatal> {
        let number = self.segments.len() as u32;
        let path = self.dir.join(file_name(number));
        let file = self.disk.open(&path, Open::CreateNew).map_err(io_error("create", &path))?;
        // Remove the file if its directory entry cannot be synced. Otherwise it would block the next attempt to create
        // the segment.
        let synced = self.disk.sync_dir(&self.dir).inspect_err(|_| drop(self.disk.unlink(&path)));
        synced.map_err(io_error("sync directory", &self.dir))?;
        self.segments.push(Segment { number, path, file, file_bytes: 0, unsynced_end: None, epoch: 0 });
        Ok(number as usize)
    }

    /// Returns whether a frame of `bytes` bytes fits before the last unit, which is reserved for the `next` record.
    pub(crate) fn fits(&self, bytes: u64) -> bool {
        let current = self.current();
        current.align == self.options.frame_align
            && self.position + bytes + u64::from(current.align) <= current.capacity
    }

    /// Writes and syncs frames that fit into the segment. They must be adjacent in `buf`.
    pub(crate) fn write(
        &mut self,
        buf: &mut AlignedBuf,
        frames: &[Body],
    ) -> Result<Vec<FrameLocation>, Fatal> {
        debug_assert!(frames.windows(2).all(|pair| pair[0].to == pair[1].from), "frames are adjacent");
        debug_assert!(
            self.position.is_multiple_of(self.current().align.into()),
            "no synced sector is written again"
        );

        let (Some(first), Some(last)) = (frames.first(), frames.last()) else { return Ok(Vec::new()) };
        let from = first.from;
        let to = last.to;
        let live = self.current().clone();
        let batch_first = self.next_sequence;
        let mut locations = Vec::with_capacity(frames.len());

        for Body { from: start, to: end, length, codec } in frames {
            let offset = self.position + (start - from) as u64;
            let stamp = Stamp { epoch: live.epoch, start: self.start, sequence: self.next_sequence };
            let length = u32::try_from(*length).expect("a frame fits in a segment, which is at most 4 GiB");
            let coding = (frame::FORMAT, *codec, 0);
            let head = FrameHead { stamp, previous_crc: self.previous_crc, length, batch_first, coding };
            self.previous_crc = frame::finish(buf, *start, *end, offset, &head);

            let segment = live.segment as u32;
            let extent = (end - start) as u32;
            locations.push(FrameLocation {
                segment,
                epoch: live.epoch,
                sequence: self.next_sequence,
                offset,
                extent,
            });
            self.next_sequence += 1;
        }

        let end = self.position + (to - from) as u64;
        assert!(end <= live.capacity, "a frame extends beyond the end of its segment");
        self.fill_behind(live.segment, end, live.capacity)?;
        let segment = &mut self.segments[live.segment];
        segment
            .file
            .write_at(self.position, buf.slice(from, to))
            .map_err(io_error("write", &segment.path))?;

        segment.file.sync().map_err(io_error("sync", &segment.path))?;
        self.position = end;
        Ok(locations)
    }

    /// Switches to the next segment. `log_state` is the state after all frames written so far. Its purged position may
    /// be newer than the position recorded in those frames, so the state is written before a freed segment is reused.
    pub(crate) fn rotate(&mut self, log_state: LogState) -> Result<(), Fatal> {
        self.free(log_state.purged);
        let next = match self.free_segment() {
            Some(next) => next,
            None => self.add_segment()?,
        };
        self.sync_spare(next)?;

        let mut buf = AlignedBuf::zeroed(self.current().align as usize);
        let link = self.link_to(next, log_state.purged, &mut buf, 0)?;
        self.write(&mut buf, &[link.frame])?;
        self.open_segment(link.segment, link.epoch, log_state)
    }

    /// Returns the segment in which the log should continue after `bytes` more, because `expected_bytes` would not fit
    /// behind them. The switch saves syncs, but is optional: it leaves little unused, and never grows the ring.
    pub(crate) fn early_next_segment(&self, bytes: u64, expected_bytes: u64) -> Option<usize> {
        let unused_max = self.current().capacity / UNUSED_DIVISOR;
        if self.fits(bytes + expected_bytes.min(unused_max)) {
            return None;
        }
        self.free_segment().filter(|next| self.segments[*next].file_bytes >= self.options.segment_bytes)
    }

    /// Puts the last frame of the current segment into `buf`, at the offset `from`.
    pub(crate) fn link_to(
        &self,
        next: usize,
        purged: Option<LogId>,
        buf: &mut AlignedBuf,
        from: usize,
    ) -> Result<SegmentLink, Fatal> {
        debug_assert!(self.may_reuse(next), "a torn header of segment {next} would look like damage");
        let epoch = self.current().epoch.checked_add(1);
        let epoch =
            epoch.ok_or_else(|| Fatal::Inconsistent("the log's epoch counter overflowed".to_owned()))?;
        let mut payload = Vec::new();
        if let Some(purged) = purged {
            record::encode(&Record::Purge(purged), &mut payload);
        }
        let Segment { number, file_bytes, .. } = self.segments[next];
        record::encode(&Record::Next { segment: number, epoch, length: file_bytes }, &mut payload);

        let to = from + frame::extent(payload.len(), self.current().align);
        buf.grow(to);
        buf[from..to].fill(0);
        frame::put(buf, from, 0, &payload);

        let frame = Body { from, to, length: payload.len(), codec: compression::PLAIN };
        Ok(SegmentLink { segment: next, epoch, frame })
    }

    /// Refuses to switch to a segment that is still needed. Only a damaged `next` record can refer to such a segment.
    pub(crate) fn refuse_live(&self, next: usize) -> Result<(), Fatal> {
        if self.live.iter().all(|live| live.segment != next) {
            return Ok(());
        }
        let path = self.segments[next].path.clone();
        let what = "the log names this segment as the next one, but it still holds live entries".to_owned();
        Err(Fatal::Damaged { path, offset: 0, end: 0, what })
    }

    /// Writes and syncs the header that assigns `epoch` to segment `next`, and makes it the current segment.
    pub(crate) fn open_segment(&mut self, next: usize, epoch: u32, log_state: LogState) -> Result<(), Fatal> {
        assert!(self.live.iter().all(|live| live.segment != next), "segment {next} is still needed");
        if let Some(current) = self.live.back_mut() {
            current.end = log_state.last;
        }

        let LogOptions { frame_align: align, segment_bytes: capacity, .. } = self.options;
        self.fill_behind(next, u64::from(align), capacity)?;
        let segment = &mut self.segments[next];
        debug_assert!(segment.unsynced_end.is_none(), "only a free segment has unsynced zeros");
        let header = Header {
            align,
            number: segment.number,
            epoch,
            capacity,
            file_bytes: segment.file_bytes,
            first_sequence: self.next_sequence,
            previous_crc: self.previous_crc,
            start: self.start,
            oldest_epoch: self.live.front().map_or(epoch, |live| live.epoch),
            log_state,
        };

        let buf = header.encode();
        segment.file.write_at(0, buf.slice(0, buf.len())).map_err(io_error("write", &segment.path))?;
        segment.file.sync().map_err(io_error("sync", &segment.path))?;
        segment.epoch = epoch;
        self.oldest_named_epoch = header.oldest_epoch;
        self.live.push_back(Live { segment: next, epoch, align, capacity, end: None });
        self.position = u64::from(align);
        Ok(())
    }

    /// Frees the oldest segments whose entries are all purged.
    pub(crate) fn free(&mut self, purged: Option<LogId>) {
        while self.live.len() > 1 && is_dispensable(&self.live[0], purged) {
            self.live.pop_front();
        }
    }

    /// Zeroes the remains of a torn batch after the write position. None of that data was ever synced.
    pub(crate) fn erase_until(&mut self, end: u64) -> Result<(), Fatal> {
        let current = self.current().segment;
        let segment = &mut self.segments[current];
        let mut from = self.position;
        while from < end {
            let bytes = (end - from).min(FILL_STEP) as usize;
            let zeros = AlignedBuf::zeroed(bytes);
            segment.file.write_at(from, zeros.slice(0, bytes)).map_err(io_error("erase", &segment.path))?;
            segment.file.sync().map_err(io_error("sync", &segment.path))?;
            from += bytes as u64;
        }
        segment.file_bytes = segment.file_bytes.max(end);
        Ok(())
    }

    /// Returns whether the current segment contains no frames yet.
    pub(crate) fn is_untouched(&self) -> bool {
        let current = self.current();
        self.position == u64::from(current.align) && current.align == self.options.frame_align
    }

    /// Returns whether the current segment was opened with a larger size than the options give now.
    pub(crate) fn is_oversized(&self) -> bool {
        self.current().capacity > self.options.segment_bytes
    }

    /// Returns whether a purge up to `purged` would free a segment.
    pub(crate) fn would_free(&self, purged: LogId) -> bool {
        self.live.len() > 1 && is_dispensable(&self.live[0], Some(purged))
    }

    /// Returns the files of the segments, by number.
    pub(crate) fn files(&self) -> Vec<(Arc<dyn File>, PathBuf)> {
        self.segments.iter().map(|segment| (segment.file.clone(), segment.path.clone())).collect()
    }

    fn is_live(&self, at: usize) -> bool {
        self.live.iter().any(|live| live.segment == at)
    }

    fn free_segments(&self) -> impl Iterator<Item = usize> {
        (0..self.segments.len()).filter(|at| !self.is_live(*at))
    }

    /// Returns whether a recovery could do without the header of a segment, in case its next one is torn. Of the epochs
    /// that it reads, it can spare only the oldest.
    fn may_reuse(&self, at: usize) -> bool {
        self.segments[at].epoch <= self.oldest_named_epoch
    }

    /// Returns the best free segment, preferring one that the disk has room for, then one that is completely
    /// zero-filled, then the least recently used. Segments are freed oldest first, so if any is free, one may be reused.
    fn free_segment(&self) -> Option<usize> {
        self.free_segments().filter(|at| self.may_reuse(*at)).min_by_key(|at| {
            let segment = &self.segments[*at];
            (self.is_excess(*at), segment.file_bytes < self.options.segment_bytes, segment.epoch)
        })
    }

    /// Performs one bounded step of zero-filling. Returns whether there is more to do.
    pub(crate) fn fill_ahead(&mut self, bytes_max: u64) -> Result<bool, Fatal> {
        self.disk_full = self.is_short_of_space();
        if self.disk_full {
            return Ok(false);
        }

        match self.fill_step(bytes_max.clamp(frame::BLOCK as u64, FILL_STEP)) {
            Err(fatal) if is_want_of_room(&fatal) => {
                // Segments that are already filled remain usable, and the `disk_full` flag informs the caller.
                self.disk_full = true;
                Ok(false)
            }
            done => done,
        }
    }

    /// Returns whether the file system is low on free space. Always false if it does not report free space.
    fn is_short_of_space(&self) -> bool {
        let keep = self.options.keep_free_bytes;
        keep > 0 && self.disk.free_bytes(&self.dir).unwrap_or(u64::MAX) < keep
    }

    fn fill_step(&mut self, bytes_max: u64) -> Result<bool, Fatal> {
        if let Some(at) = self.unfilled_segment() {
            self.fill_segment(at, bytes_max, self.options.segment_bytes)?;
        } else if self.segments.len() < self.options.ring_segments as usize {
            self.add_segment()?;
        }
        Ok(self.segments.len() < self.options.ring_segments as usize || self.unfilled_segment().is_some())
    }

    /// Returns the segment that idle time should fill. A spare one that is not in use may never be needed.
    fn unfilled_segment(&self) -> Option<usize> {
        let ring = (0..self.segments.len()).take(self.options.ring_segments as usize);
        let mut order = std::iter::once(self.current().segment).chain(ring);
        order.find(|at| self.segments[*at].file_bytes < self.options.segment_bytes)
    }

    /// Zero-fills a segment up to one block past `end`, the offset at which the next frames will end.
    fn fill_behind(&mut self, at: usize, end: u64, capacity: u64) -> Result<(), Fatal> {
        let needed = (end + frame::BLOCK as u64).min(capacity);
        while self.segments[at].file_bytes < needed {
            // Each write costs a flush, and clients are waiting.
            let missing = (needed - self.segments[at].file_bytes).next_multiple_of(FILL_STEP);
            self.fill_segment(at, missing.min(URGENT_FILL_MAX), capacity)?;
        }
        Ok(())
    }

    fn fill_segment(&mut self, at: usize, bytes_max: u64, target: u64) -> Result<(), Fatal> {
        let segment = &mut self.segments[at];
        let block = frame::BLOCK as u64;
        // After a power failure, the length may not be a multiple of the block size. The partial block is rewritten.
        let from = segment.file_bytes / block * block;
        let bytes = bytes_max.min(target - from).next_multiple_of(block) as usize;
        let zeros = AlignedBuf::zeroed(bytes);
        segment.file.fill_at(from, zeros.slice(0, bytes)).map_err(io_error("fill", &segment.path))?;
        segment.file.sync().map_err(io_error("sync", &segment.path))?;
        segment.file_bytes = from + bytes as u64;
        Ok(())
    }

    /// The epoch of the current segment.
    pub(crate) fn epoch(&self) -> u32 {
        self.current().epoch
    }

    /// Returns the entry up to which a purge must go so that at most `bytes_max` stay in use, or only the current segment,
    /// and no full segment that the disk has no room for.
    pub(crate) fn purge_needed_for(&self, bytes_max: u64) -> Option<LogId> {
        let mut kept_bytes = self.position;
        for full in self.live.iter().rev().skip(1) {
            kept_bytes += full.capacity;
            if kept_bytes > bytes_max || self.is_excess(full.segment) {
                return full.end;
            }
        }
        None
    }

    /// Returns the space usage of the ring. `durable` is the last entry that the engine has flushed.
    pub(crate) fn usage(&self, durable: Option<LogId>) -> Usage {
        let LogOptions { frame_align, segment_bytes, ring_segments, spare_segments, .. } = self.options;
        let full = || self.live.iter().rev().skip(1);
        let owed =
            full().filter(|live| !is_dispensable(live, durable)).map(|live| live.capacity).sum::<u64>();

        // Segments from an earlier run with different size settings may be only partly filled. Add them to the size of
        // the ring, so that the ring does not appear full.
        let others =
            self.live.iter().filter(|live| (live.align, live.capacity) != (frame_align, segment_bytes));
        let left: u64 = others.map(|live| live.capacity).sum();
        let ring_bytes = u64::from(ring_segments) * segment_bytes + left;

        Usage {
            used_bytes: full().map(|live| live.capacity).sum::<u64>() + self.position,
            owed_bytes: owed + self.position,
            ring_bytes,
            most_bytes: ring_bytes + u64::from(spare_segments) * segment_bytes,
            allowed_bytes: ring_bytes + u64::from(self.spares.allowed) * segment_bytes,
            has_spares: self.spare_bytes() > 0,
            segments: self.segments.len() as u32,
            epoch: self.current().epoch,
            disk_full: self.disk_full,
        }
    }
}

fn is_dispensable(live: &Live, purged: Option<LogId>) -> bool {
    match (live.end, purged) {
        (None, _) => true,
        (Some(end), Some(purged)) => end.index <= purged.index,
        (Some(_), None) => false,
    }
}
