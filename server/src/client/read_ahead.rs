//! The records that a streamed range has read beyond its current chunk.
//!
//! Keys that are adjacent have their records all over the tables, so a small page costs more per record than a large one.
//! And a message begins with its length, so the records that are not kept here must be read twice.
use bramble_core::error::ReadError;
use bramble_core::mvcc::{BufferedPage, EncodedPage, PageRequest};
use bramble_core::types::KeyRange;

use crate::limits::budget::OptionalBuffer;
use crate::replica::View;

/// Records in key order. They are lost if the budget takes their buffer back.
pub(super) struct ReadAhead {
    page: BufferedPage,
    buffer: OptionalBuffer,
    /// The part of the range after the last record, if that has live keys.
    rest: Option<KeyRange>,
}

impl ReadAhead {
    /// Returns the memory for a record of about this size, with a margin for a sample that was smaller than the mean.
    pub(super) fn memory_for(record_bytes: usize) -> usize {
        record_bytes + record_bytes / 4 + BufferedPage::RECORD_OVERHEAD_BYTES
    }

    /// Reads as many of the request's records as fit, if they have about `record_bytes` each. `None` if that is none.
    pub(super) fn read(
        view: &View,
        mut request: PageRequest,
        record_bytes: usize,
        buffer: OptionalBuffer,
    ) -> Result<Option<ReadAhead>, ReadError> {
        let keys = buffer.len() / (record_bytes + BufferedPage::RECORD_OVERHEAD_BYTES);
        request.keys_max = request.keys_max.min(keys);
        let overhead_bytes = request.keys_max * BufferedPage::RECORD_OVERHEAD_BYTES;
        let room = buffer.len() - overhead_bytes;

        let read = buffer.access(|memory| {
            let page = view.buffered_page(&request, &mut memory[..room])?;
            let rest =
                page.last_key(memory).filter(|_| page.has_more()).map(|key| request.range.rest_behind(key));
            Ok::<_, ReadError>((page, rest))
        });
        let Some((page, rest)) = read.transpose()? else { return Ok(None) };

        buffer.note_used(page.written_bytes() + page.len() * BufferedPage::RECORD_OVERHEAD_BYTES);
        Ok((!page.is_empty()).then_some(ReadAhead { page, buffer, rest }))
    }

    pub(super) fn records(&self) -> &BufferedPage {
        &self.page
    }

    /// Returns the part of the range after the records, if that has live keys.
    pub(super) fn rest(&self) -> Option<KeyRange> {
        self.rest.clone()
    }

    /// Removes the first page. Returns `None` if the records are lost.
    pub(super) fn take_page(&mut self, request: &PageRequest, field: u8) -> Option<EncodedPage> {
        self.buffer.access(|memory| self.page.take(memory, request, field))
    }
}
