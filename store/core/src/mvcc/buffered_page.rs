//! Reads a large page into the caller's buffer, and hands it out in smaller pages.
//!
//! A list of pods has hundreds of megabytes. If each record had an allocation of its own, the allocator would give that
//! memory back after each page, and the kernel would clear it again for the next.
use std::collections::VecDeque;
use std::ops::Range;

use super::encoded_page::EncodedPage;
use super::history::no_record;
use super::live_keys::LiveKeys;
use super::page::{Page, PageRequest};
use super::record_reader::{RecordSink, read_records};
use super::state_view::StateView;
use crate::codec::{RecordSize, encode_key_value, peek_key_value, peek_size, put_stored_field};
use crate::engine::Read;
use crate::error::{Fatal, ReadError};
use crate::types::{Detail, Revision};

/// The first records of a range, in key order. Their bytes are in a buffer, which the methods must be given.
#[derive(Debug)]
pub struct BufferedPage {
    records: VecDeque<BufferedRecord>,
    /// Whether live keys follow the last record.
    more: bool,
    written_bytes: usize,
}

#[derive(Clone, Debug)]
struct BufferedRecord {
    extent: Range<usize>,
    size: RecordSize,
}

impl BufferedPage {
    /// The memory that a record needs outside the buffer, while the page is read.
    pub const RECORD_OVERHEAD_BYTES: usize = 96;

    /// Returns the number of records that were not taken yet.
    pub fn len(&self) -> usize {
        self.records.len()
    }

    /// Returns whether all records were taken.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Returns whether live keys follow the last record.
    pub fn has_more(&self) -> bool {
        self.more
    }

    /// Returns how much of the buffer was written to.
    pub fn written_bytes(&self) -> usize {
        self.written_bytes
    }

    /// Returns the sum of [`crate::codec::key_value_field_bytes`] over the records.
    pub fn encoded_bytes(&self) -> usize {
        self.records.iter().map(|record| record.size.field_bytes).sum()
    }

    /// Returns the key of the last record.
    pub fn last_key<'a>(&self, buffer: &'a [u8]) -> Option<&'a [u8]> {
        peek_key_value(&buffer[self.records.back()?.extent.clone()]).map(|(key, _)| key)
    }

    /// Returns [`Page::bytes`] of the page that [`BufferedPage::take`] would return.
    pub fn next_bytes(&self, request: &PageRequest) -> usize {
        self.next_records(request).map(|record| Page::bytes_for(record.size.content_bytes)).sum()
    }

    /// Removes the first records, within the limits of `request`, and encodes them as [`EncodedPage::of`] does.
    pub fn take(&mut self, buffer: &[u8], request: &PageRequest, field: u8) -> EncodedPage {
        let records = self.next_records(request).count();
        let bytes = self.next_bytes(request);
        let mut fields =
            Vec::with_capacity(self.next_records(request).map(|record| record.size.field_bytes).sum());

        let mut last = None;
        for record in self.records.drain(..records) {
            let stored = last.insert(&buffer[record.extent]);
            put_stored_field(&mut fields, field, stored)
                .expect("a record is decoded once before it is buffered");
        }

        let more = self.more || !self.records.is_empty();
        let continues_after = last.filter(|_| more).and_then(peek_key_value).map(|(key, _)| key.to_vec());
        EncodedPage { fields: fields.into(), records, continues_after, bytes }
    }

    /// Returns the records up to the one that reaches a limit of `request`.
    fn next_records(&self, request: &PageRequest) -> impl Iterator<Item = &BufferedRecord> {
        let mut bytes = 0;
        let bytes_max = request.bytes_max.max(1);
        self.records.iter().take(request.keys_max.max(1)).take_while(move |record| {
            let has_room = bytes < bytes_max;
            bytes += Page::bytes_for(record.size.content_bytes);
            has_room
        })
    }
}

impl<R: Read> StateView<'_, R> {
    /// Reads up to `keys_max` records, of which those are kept that fit into `buffer`.
    pub(crate) fn buffered_page(
        &self,
        request: &PageRequest,
        buffer: &mut [u8],
    ) -> Result<BufferedPage, ReadError> {
        let mut live = self.live_keys(&request.range, self.read_at(request.revision)?)?;
        let mut filling = Filling { buffer, records: Vec::new(), end: 0, written_bytes: 0 };

        let more = if request.detail == Detail::Full {
            let revisions = live.first_revisions(request.keys_max)?;
            let has_more_keys = live.next_version()?.is_some();
            drop(live);

            filling.records = vec![None; revisions.len()];
            read_records(self.rows, &revisions, &mut filling)?;
            has_more_keys || filling.records.len() < revisions.len()
        } else {
            filling.add_keys(live, request.keys_max)?
        };

        let records =
            filling.records.into_iter().map(|record| record.expect("each remaining place was read"));
        Ok(BufferedPage { records: records.collect(), more, written_bytes: filling.written_bytes })
    }
}

/// A buffer that is being filled.
struct Filling<'a> {
    buffer: &'a mut [u8],
    /// By place; `None` until that record is read.
    records: Vec<Option<BufferedRecord>>,
    /// Where the next record goes.
    end: usize,
    written_bytes: usize,
}

impl Filling<'_> {
    fn has_room_for(&self, record: &[u8]) -> bool {
        record.len() <= self.buffer.len() - self.end
    }

    fn append(&mut self, at: Revision, record: &[u8]) -> Result<BufferedRecord, Fatal> {
        let size = peek_size(record).ok_or_else(|| no_record(at))?;
        let extent = self.end..self.end + record.len();
        self.buffer[extent.clone()].copy_from_slice(record);

        self.end = extent.end;
        self.written_bytes = self.written_bytes.max(self.end);
        Ok(BufferedRecord { extent, size })
    }

    /// Appends records without their values. Returns whether more keys follow.
    fn add_keys<R: Read>(&mut self, mut live: LiveKeys<'_, R>, keys_max: usize) -> Result<bool, Fatal> {
        while let Some((key, version)) = live.next()? {
            let record = encode_key_value(&version.without_value(key));
            if self.records.len() >= keys_max || !self.has_room_for(&record) {
                return Ok(true);
            }
            let appended = self.append(version.at, &record)?;
            self.records.push(Some(appended));
        }
        Ok(false)
    }

    /// Shortens the page, because the records that were read so far fill the buffer. About as many will fit again.
    fn shorten(&mut self) {
        let read = self.records.iter().flatten().count();
        debug_assert!(read < self.records.len(), "each call gives up at least one place");
        self.records.truncate(read - read / 8);

        let mut kept: Vec<&mut BufferedRecord> = self.records.iter_mut().flatten().collect();
        kept.sort_unstable_by_key(|record| record.extent.start);
        self.end = 0;
        for record in kept {
            self.buffer.copy_within(record.extent.clone(), self.end);
            record.extent = self.end..self.end + record.extent.len();
            self.end = record.extent.end;
        }
    }
}

impl RecordSink for Filling<'_> {
    type Error = Fatal;

    fn places(&self) -> usize {
        self.records.len()
    }

    fn take(&mut self, place: usize, at: Revision, record: &[u8]) -> Result<(), Fatal> {
        while place < self.places() && !self.has_room_for(record) {
            self.shorten();
        }
        if place < self.places() {
            self.records[place] = Some(self.append(at, record)?);
        }
        Ok(())
    }
}
