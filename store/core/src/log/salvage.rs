//! Reads the surviving frames of a damaged log. Each frame is verified by its own checksums.
//!
//! [`Log::open`](super::Log::open) follows the chain of frames and stops where the chain breaks. This module instead
//! examines every block of every segment, including freed segments that have not been overwritten yet, and sorts the
//! valid frames by sequence number:
//!
//! ```text
//!   frames by sequence   41  42  43  ░░  45  46        ░░ = damaged
//!   their entries        7-9 10  11  ░░  14  15-16     for an engine at 9: 10 and 11. 12 and 13 are lost, so 14
//!                                                      to 16 cannot be applied
//!                                                      for an engine at 13: 14, 15, 16
//! ```
//! A lost frame may have contained a record that truncated entries in an earlier frame. However, truncation only occurs
//! on cluster members, which are replaced rather than repaired. This module is read-only.
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::frame::{self, BLOCK, FrameHead};
use super::reader::surviving_entries;
use super::record::Record;
use super::ring::io_error;
use super::scan::{self, window::Window};
use super::segment::{Segment, number_of};
use super::{LogOptions, Vote, compression};
use crate::command::Entry;
use crate::disk::{AlignedBuf, Disk, Open};
use crate::error::Fatal;
use crate::types::LogId;

/// The valid frames of a log.
pub struct Salvage {
    segments: Vec<Segment>,
    /// The frames, by sequence number.
    frames: BTreeMap<u64, Frame>,
    /// The range of entries in each frame, in ascending order, with gaps where frames are lost.
    runs: Vec<Run>,
    vote: Option<Vote>,
    /// The newest application metadata (note) in a valid frame.
    note: Option<Bytes>,
    /// The newest entry in any valid frame.
    highest: Option<LogId>,
    options: LogOptions,
    damage: Option<Fatal>,
    #[cfg_attr(not(feature = "rocks"), expect(dead_code, reason = "only a repair reads it"))]
    is_missing: bool,
    ends_whole: bool,
    /// The highest frame sequence number seen, even if only one block of that frame is valid.
    seen: u64,
    /// In an undamaged log, the position up to which entries were purged. The engine already holds those entries.
    purged: Option<LogId>,
}

struct Frame {
    segment: usize,
    offset: u64,
    head: FrameHead,
    extent: usize,
}

#[derive(Clone, Copy)]
struct Run {
    first: u64,
    last: u64,
    sequence: u64,
}

impl Salvage {
    /// Reads the log in `dir`.
    ///
    /// # Errors
    /// `Fatal::Io` when the directory or a file cannot be opened; `Fatal::Unknown` for a newer format.
    pub fn read(disk: &Arc<dyn Disk>, dir: &Path) -> Result<Salvage, Fatal> {
        let mut damage = None;
        let mut whole = None;
        if disk.exists(dir).map_err(io_error("check for", dir))? {
            match scan::recover(disk, dir, 0) {
                Ok(found) => whole = found.log.map(|log| (log.index.last, log.index.purged)),
                Err(newer @ Fatal::Unknown { .. }) => return Err(newer),
                Err(broken) => damage = Some(broken),
            }
        }

        let segments = open_segments(disk, dir)?;
        let options = options_of(&segments)?;
        let mut salvage = Salvage {
            segments,
            frames: BTreeMap::new(),
            runs: Vec::new(),
            vote: None,
            note: None,
            highest: None,
            options,
            is_missing: whole.is_none() && damage.is_none(),
            damage,
            ends_whole: true,
            seen: 0,
            purged: None,
        };

        for segment in 0..salvage.segments.len() {
            salvage.look_through(segment)?;
        }

        salvage.index()?;
        if let Some((last, purged)) = whole {
            // A valid frame that follows a torn frame was never acknowledged, so the result of normal recovery takes
            // precedence.
            salvage.highest = last;
            salvage.purged = purged;
        }
        Ok(salvage)
    }

    /// Returns the damage that prevents the log from being opened, if there is any.
    pub fn damage(&self) -> Option<&Fatal> {
        self.damage.as_ref()
    }

    /// Returns the newest application metadata (note) in a valid frame.
    pub fn note(&self) -> Option<&Bytes> {
        self.note.as_ref()
    }

    /// Returns the newest vote in a valid frame or header.
    pub fn vote(&self) -> Option<Vote> {
        self.vote
    }

    /// Returns the newest entry in a valid frame. The log had at least this many entries.
    pub fn highest(&self) -> Option<LogId> {
        self.highest
    }

    /// Returns the purged position, which the engine must have reached to be consistent with this log. It is only known
    /// for an undamaged log.
    pub fn purged(&self) -> Option<LogId> {
        self.purged
    }

    /// Returns whether the log is empty, either because it was never written to or because nothing survived.
    pub fn is_empty(&self) -> bool {
        self.frames.is_empty() && self.vote.is_none()
    }

    /// Returns whether there is no trace of a log, so that [`Log::open`](super::Log::open) would create one.
    #[cfg(feature = "rocks")]
    pub(crate) fn is_missing(&self) -> bool {
        self.is_missing
    }

    /// Returns the index of the oldest entry in a valid frame.
    pub fn first(&self) -> Option<u64> {
        self.runs.first().map(|run| run.first)
    }

    /// Returns whether the last valid frame is known to be the end of the log. This requires that there is no trace of
    /// a later frame, and that a following segment is empty. The file also must not end right after the frame, which could
    /// indicate truncation.
    pub fn ends_whole(&self) -> bool {
        self.ends_whole
    }

    /// Returns the size settings that the log was created with, as far as they are recorded in a segment header.
    pub fn options(&self) -> &LogOptions {
        &self.options
    }

    /// Returns the range of entries that can be applied to a state whose last applied entry is `applied`.
    pub fn follow(&self, applied: Option<LogId>) -> Option<RangeInclusive<u64>> {
        let first = applied.map_or(0, |id| id.index + 1);
        let mut next = first;
        for run in &self.runs {
            if run.first > next {
                break;
            }
            next = next.max(run.last + 1);
        }
        (next > first).then(|| first..=next - 1)
    }

    /// Returns the first index at or after `index` whose entry is in a valid frame.
    pub fn next(&self, index: u64) -> Option<u64> {
        self.run_from(index).map(|run| run.first.max(index))
    }

    /// Returns the first range of entries that ends at or after this index.
    fn run_from(&self, index: u64) -> Option<&Run> {
        self.runs.get(self.runs.partition_point(|run| run.last < index))
    }

    /// Returns the entry with this index and the subsequent entries in the same frame. The result is empty if no valid
    /// frame contains the entry.
    ///
    /// # Errors
    /// `Fatal` when the frame cannot be read anymore.
    pub fn entries_from(&self, index: u64) -> Result<Vec<Entry>, Fatal> {
        let Some(run) = self.run_from(index).filter(|run| run.first <= index) else {
            return Ok(Vec::new());
        };
        let records = records(&self.segments, &self.frames[&run.sequence])?;
        Ok(surviving_entries(records, index, run.last).into())
    }

    /// Collects the valid frames of one segment.
    fn look_through(&mut self, at: usize) -> Result<(), Fatal> {
        let segment = &self.segments[at];
        if let Ok(Some(header)) = scan::read_header(segment) {
            self.vote = self.vote.max_by_term(header.log_state.vote);
            // The header was written only after the last frame of the previous segment was synced.
            self.seen = self.seen.max(header.first_sequence.saturating_sub(1));
        }

        let mut window = Window::new(segment, segment.file_bytes);
        let mut offset = 0;
        while offset + BLOCK as u64 <= segment.file_bytes {
            if let Some(block) = get(&mut window, segment, offset, BLOCK) {
                self.seen = self.seen.max(sequence_of(block, offset));
            }

            let Some((head, extent)) = whole_frame(&mut window, segment, offset, self.options.frame_align)
            else {
                offset += BLOCK as u64;
                continue;
            };
            compression::refuse_newer(&head, &segment.path, offset)?;

            let stamp = head.stamp;
            // If two frames have the same sequence number, the frame from the later startup replaced a torn frame.
            if self.frames.get(&stamp.sequence).is_none_or(|other| other.head.stamp.start < stamp.start) {
                self.frames.insert(stamp.sequence, Frame { segment: at, offset, head, extent });
            }
            offset += extent as u64;
        }
        Ok(())
    }

    /// Determines which frame contains each entry.
    fn index(&mut self) -> Result<(), Fatal> {
        let mut ends_segment = false;
        for (sequence, frame) in &self.frames {
            let records = records(&self.segments, frame)?;
            ends_segment = records.iter().any(|record| matches!(record, Record::Next { .. }));
            for record in &records {
                match record {
                    Record::Entry(entry) => self.highest = self.highest.max(Some(entry.id)),
                    Record::Vote(vote) => self.vote = self.vote.max_by_term(Some(*vote)),
                    Record::Truncate(kept) => cut_runs(&mut self.runs, kept.map_or(0, |id| id.index + 1)),
                    // A purge of all entries is also recorded as a reset.
                    Record::Reset(id) => cut_runs(&mut self.runs, id.index + 1),
                    Record::Note(note) => self.note = Some(Bytes::copy_from_slice(note)),
                    // Purged entries can still be read as long as their frame exists.
                    Record::Committed(_) | Record::Purge(_) | Record::Next { .. } | Record::Seal => {}
                }
            }

            let entries = surviving_entries(records, 0, u64::MAX);
            if let (Some(first), Some(last)) = (entries.front(), entries.back()) {
                cut_runs(&mut self.runs, first.id.index);
                let first = first.id.index;
                let last = last.id.index;
                self.runs.push(Run { first, last, sequence: *sequence });
            }
        }

        match self.frames.last_key_value() {
            // Sequence numbers keep increasing when a segment is reused, so leftover frames from an earlier use have
            // lower numbers.
            Some((sequence, last)) => {
                let is_last = if ends_segment {
                    self.segments.iter().any(|segment| is_empty_next_segment(segment, *sequence))
                } else {
                    is_clean_at(&self.segments[last.segment], last.offset + last.extent as u64, *sequence)
                };
                self.ends_whole = is_last && self.seen <= *sequence;
            }
            // If no frames were found, they may have been lost, unless the log is undamaged.
            None => self.ends_whole = self.damage.is_none(),
        }
        Ok(())
    }
}

/// Returns the sequence number of the frame that a block belongs to, or 0 if the block is invalid.
fn sequence_of(block: &[u8], offset: u64) -> u64 {
    let is_stamped = frame::head(block, offset).is_some() || frame::block_is_whole(block, offset);
    if is_stamped { frame::stamp(block).sequence } else { 0 }
}

/// Returns the header and the extent of the frame that begins at `offset`, if the frame is valid.
fn whole_frame<'s>(
    window: &mut Window<'s>,
    segment: &'s Segment,
    offset: u64,
    align: u32,
) -> Option<(FrameHead, usize)> {
    let block = get(window, segment, offset, BLOCK)?;
    let head = frame::head(block, offset).filter(|_| frame::block_is_whole(block, offset))?;
    let extent = frame::extent(head.length as usize, align);
    let bytes = get(window, segment, offset, extent)?;
    frame::verify(bytes, offset, &head).is_ok().then_some((head, extent))
}

/// Returns whether a segment was opened after frame `sequence`, and has no frame yet.
fn is_empty_next_segment(segment: &Segment, sequence: u64) -> bool {
    let Ok(Some(header)) = scan::read_header(segment) else { return false };
    header.first_sequence.checked_sub(1) == Some(sequence)
        && is_clean_at(segment, header.align.into(), sequence)
}

/// Returns whether the block at `offset` was never written, or belongs to a frame before `sequence`.
fn is_clean_at(segment: &Segment, offset: u64, sequence: u64) -> bool {
    let mut window = Window::new(segment, segment.file_bytes);
    match window.get(offset, BLOCK) {
        Ok(Some(block)) => {
            let is_older = || frame::block_is_whole(block, offset) && frame::stamp(block).sequence < sequence;
            block.iter().all(|byte| *byte == 0) || is_older()
        }
        // The file ends here. It may have grown since its header was written, so it is unknown whether it has been
        // truncated.
        Ok(None) | Err(_) => false,
    }
}

fn records(segments: &[Segment], at: &Frame) -> Result<Vec<Record>, Fatal> {
    let segment = &segments[at.segment];
    let mut bytes = AlignedBuf::zeroed(at.extent);
    segment.file.read_at(at.offset, &mut bytes).map_err(io_error("read", &segment.path))?;
    let end = at.offset + at.extent as u64;
    compression::records(&bytes, &at.head).map_err(|bad| bad.fatal(&segment.path, at.offset, end))
}

/// Chooses the vote with the higher term or, if the terms are equal, the committed vote.
trait Newer {
    fn max_by_term(self, other: Self) -> Self;
}

impl Newer for Option<Vote> {
    fn max_by_term(self, other: Self) -> Self {
        let rank = |vote: &Vote| (vote.term, vote.committed);
        if other.as_ref().map(rank) > self.as_ref().map(rank) { other } else { self }
    }
}

/// Removes the entries at index `first` and above.
fn cut_runs(runs: &mut Vec<Run>, first: u64) {
    while runs.last().is_some_and(|run| run.first >= first) {
        runs.pop();
    }
    if let Some(run) = runs.last_mut() {
        run.last = run.last.min(first.saturating_sub(1));
    }
}

/// Reads bytes from a segment. A block that the device cannot read is treated like any other damaged block.
fn get<'a, 's>(
    window: &'a mut Window<'s>,
    segment: &'s Segment,
    offset: u64,
    bytes: usize,
) -> Option<&'a [u8]> {
    if window.get(offset, bytes).is_err() {
        // Use a new read buffer that reads only the requested bytes.
        *window = Window::alone(segment, offset, bytes as u64);
    }
    window.get(offset, bytes).ok().flatten()
}

/// Opens all files that are named like segments. Some segments may be missing.
fn open_segments(disk: &Arc<dyn Disk>, dir: &Path) -> Result<Vec<Segment>, Fatal> {
    if !disk.exists(dir).map_err(io_error("check for", dir))? {
        return Ok(Vec::new());
    }

    let mut segments = Vec::new();
    for name in disk.list(dir).map_err(io_error("list", dir))? {
        let Some(number) = number_of(&name) else { continue };
        let path = dir.join(&name);
        let file = disk.open(&path, Open::Read).map_err(io_error("open", &path))?;
        let file_bytes = file.len().map_err(io_error("length", &path))?;
        segments.push(Segment { number, path, file, file_bytes, unsynced_end: None, epoch: 0 });
    }
    Ok(segments)
}

/// Returns the alignment and size of the segments, from the newest readable header.
fn options_of(segments: &[Segment]) -> Result<LogOptions, Fatal> {
    let headers = segments.iter().filter_map(|segment| match scan::read_header(segment) {
        Ok(header) => header.map(Ok),
        Err(newer @ Fatal::Unknown { .. }) => Some(Err(newer)),
        Err(_) => None,
    });
    let headers = headers.collect::<Result<Vec<_>, Fatal>>()?;
    let newest = headers.into_iter().max_by_key(|header| header.epoch);
    let options = newest.map(|header| LogOptions {
        frame_align: header.align,
        segment_bytes: header.capacity,
        ..LogOptions::default()
    });
    Ok(options.filter(|options| options.check().is_ok()).unwrap_or_default())
}
