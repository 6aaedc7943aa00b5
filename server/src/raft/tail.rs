//! An in-memory cache of the newest entries, so that committing and replication rarely read the disk.
//!
//! Entries are kept at least until they are flushed. After that, the oldest entries are evicted when the total size
//! exceeds the limit, and must then be read from the log on disk.
use std::collections::VecDeque;
use std::ops::Range;

use bramble_core::command::{Entry, Payload};

/// Entries with consecutive indexes.
pub(super) struct Tail {
    entries: VecDeque<Entry>,
    bytes: usize,
    bytes_max: usize,
    /// Everything below this index is flushed.
    flushed_end: u64,
}

impl Tail {
    /// Creates an empty tail that keeps at most `bytes_max` bytes of flushed entries.
    pub(super) fn new(bytes_max: usize) -> Tail {
        Tail { entries: VecDeque::new(), bytes: 0, bytes_max, flushed_end: 0 }
    }

    /// Appends entries. If they are not contiguous with the last cached entry, the earlier entries are dropped.
    pub(super) fn push(&mut self, entries: &[Entry]) {
        for entry in entries {
            if self.entries.back().is_some_and(|last| last.id.index + 1 != entry.id.index) {
                self.clear();
            }
            self.bytes += entry_bytes(entry);
            self.entries.push_back(entry.clone());
        }
        self.evict();
    }

    /// Records that everything below `end` is flushed.
    pub(super) fn flushed(&mut self, end: u64) {
        self.flushed_end = self.flushed_end.max(end);
        self.evict();
    }

    /// Drops the entries at `from` and above. New entries will reuse their indexes.
    pub(super) fn truncate(&mut self, from: u64) {
        while self.entries.back().is_some_and(|last| last.id.index >= from) {
            self.drop_back();
        }
        self.flushed_end = self.flushed_end.min(from);
    }

    /// Drops the entries below `end`.
    pub(super) fn purge(&mut self, end: u64) {
        while self.entries.front().is_some_and(|first| first.id.index < end) {
            self.drop_front();
        }
    }

    /// Drops the entries below `end` that can be read from the disk.
    pub(super) fn release(&mut self, end: u64) {
        self.purge(end.min(self.flushed_end));
    }

    /// Returns the bytes above the limit, which cannot be evicted because they are not flushed.
    pub(super) fn excess_bytes(&self) -> usize {
        self.bytes.saturating_sub(self.bytes_max)
    }

    pub(super) fn has_unflushed(&self) -> bool {
        self.entries.back().is_some_and(|last| last.id.index >= self.flushed_end)
    }

    /// Returns the first index in memory, if any.
    pub(super) fn start(&self) -> Option<u64> {
        self.entries.front().map(|first| first.id.index)
    }

    /// Returns the entries of `range` that are in memory: at least one, then as many as fit into `bytes_max`. `range`
    /// must begin at or above [`Tail::start`].
    pub(super) fn read(&self, range: Range<u64>, bytes_max: usize) -> Vec<Entry> {
        let Some(start) = self.start().filter(|start| *start <= range.start) else { return Vec::new() };
        let mut out = Vec::new();
        let mut bytes = 0;
        for entry in self.entries.range((range.start - start).min(self.entries.len() as u64) as usize..) {
            bytes += entry_bytes(entry);
            if entry.id.index >= range.end || (bytes > bytes_max && !out.is_empty()) {
                break;
            }
            out.push(entry.clone());
        }
        out
    }

    fn evict(&mut self) {
        while self.bytes > self.bytes_max && self.start().is_some_and(|start| start < self.flushed_end) {
            self.drop_front();
        }
    }

    fn clear(&mut self) {
        self.entries.clear();
        self.bytes = 0;
    }

    fn drop_front(&mut self) {
        if let Some(entry) = self.entries.pop_front() {
            self.bytes -= entry_bytes(&entry);
        }
    }

    fn drop_back(&mut self) {
        if let Some(entry) = self.entries.pop_back() {
            self.bytes -= entry_bytes(&entry);
        }
    }
}

/// The memory that an entry uses besides its payload.
pub(super) const ENTRY_OVERHEAD_BYTES: usize = 64;

/// Estimates the memory used by an entry, in bytes.
pub(crate) fn entry_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        Payload::Blank => ENTRY_OVERHEAD_BYTES,
        Payload::Command(bytes) | Payload::Membership(bytes) => ENTRY_OVERHEAD_BYTES + bytes.len(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bramble_core::types::LogId;

    fn entries(range: Range<u64>, term: u64) -> Vec<Entry> {
        let payload = || Payload::Command(vec![0; 36].into());
        range.map(|index| Entry { id: LogId { term, index }, payload: payload() }).collect()
    }

    fn indexes(entries: &[Entry]) -> Vec<u64> {
        entries.iter().map(|entry| entry.id.index).collect()
    }

    #[test]
    fn unflushed_entries_are_never_evicted() {
        let mut tail = Tail::new(300);
        tail.push(&entries(5..15, 1));
        assert_eq!(tail.start(), Some(5));
        tail.flushed(9);
        assert_eq!(tail.start(), Some(9));
        assert!(tail.has_unflushed());

        tail.flushed(15);
        assert!(!tail.has_unflushed());
        assert_eq!(tail.start(), Some(12));
        assert_eq!(indexes(&tail.read(12..20, usize::MAX)), [12, 13, 14]);
        assert_eq!(indexes(&tail.read(13..14, usize::MAX)), [13]);
        assert_eq!(indexes(&tail.read(12..15, 150)), [12]);
        assert!(tail.read(11..15, usize::MAX).is_empty());
        assert!(tail.read(15..16, usize::MAX).is_empty());
    }

    #[test]
    fn truncated_indexes_are_reused() {
        let mut tail = Tail::new(1 << 20);
        tail.push(&entries(0..10, 1));
        tail.truncate(6);
        tail.push(&entries(6..8, 2));

        let read = tail.read(5..9, usize::MAX);
        assert_eq!(
            read.iter().map(|e| (e.id.term, e.id.index)).collect::<Vec<_>>(),
            [(1, 5), (2, 6), (2, 7)]
        );
        tail.purge(7);
        assert_eq!(tail.start(), Some(7));
    }
}
