//! Streams a range in chunks, all at the same revision, using a bounded amount of memory.
//!
//! ```text
//!   10 keys ─ 20 ─ 40 ─ … twice as many while a chunk stays under half of the target size,
//!   half as many above twice of it … ─ the last chunk: header, count, whether there is more
//! ```
//! The revision is fixed when the stream is opened; its records are read at that revision from the latest view. A reader
//! that stalls or never starts reading therefore does not block compaction. It receives an error once its revision is
//! compacted. Only the parts of one message come from one view, because a client cannot resume a message.
use std::sync::Arc;

use bramble_core::auth::Need;
use bramble_core::error::ReadError;
use bramble_core::mvcc::{EncodedPage, Page, PageRequest, PageSize, check};
use bramble_core::store::AnswerBudget;
use bramble_core::types::{Detail, KeyRange, KeyValue, RangeRequest};

use super::base::Client;
use super::read_ahead::ReadAhead;
use crate::error::{Error, NotNow, Refusal};
use crate::limits::budget::{BudgetPermit, Kind, Loan};
use crate::replica::answers::{Caller, Consistency, Header};
use crate::replica::{COPIES, CheckedUser, Holder, Larger, Pinned, Size, UserView, View};

/// Number of keys in the first chunk, as in etcd.
const FIRST_KEYS: usize = 10;
/// Each page that is read ahead is this many times as large as the one before, so little is read in vain.
const AHEAD_GROWTH: usize = 4;
/// The limit on such a page, unless the whole range must be measured anyway.
const AHEAD_BYTES_MAX: usize = 12 << 20;
/// The target size of a chunk. It stays in the CPU's cache on its way to the socket, and the allocator reuses its memory.
const CHUNK_BYTES: usize = 128 << 10;
/// The field number of records that are decoded again.
const ANY_FIELD: u8 = 1;
/// The keys that are measured in one step, and the memory that each of them needs.
const MEASURED_KEYS: usize = 16 << 10;
const MEASURED_KEY_BYTES: usize = 16;

/// One chunk of a streamed range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeChunk {
    /// The next records, in key order.
    pub kvs: Vec<KeyValue>,
    /// The summary of the range, in the last chunk only.
    pub end: Option<RangeEndOfStream>,
}

/// A [`RangeChunk`] in the form in which it is sent.
pub(crate) struct EncodedChunk {
    pub(crate) page: EncodedPage,
    pub(crate) end: Option<RangeEndOfStream>,
}

/// The summary of the whole range, which the last chunk carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RangeEndOfStream {
    /// The header, with the revision that was current when the stream began.
    pub header: Header,
    /// Whether the limit cut off the rest of the range.
    pub more: bool,
    /// Number of live keys in the whole range.
    pub count: i64,
}

/// A stream of the chunks of a range.
pub struct RangeStream {
    client: Client,
    /// Accounts for the memory of the current chunk.
    permit: Arc<BudgetPermit>,
    /// The memory reserved for the previous chunk. It is released when the next chunk is requested, by which time the
    /// reader has consumed the previous one.
    taken: Option<Loan>,
    caller: Caller,
    /// The user whose permission was checked. The stream ends with an error if users or roles change.
    user: CheckedUser,
    /// The unread part of the range; `None` after the last chunk or an error.
    rest: Option<KeyRange>,
    /// The view for all chunks, if they are parts of one message.
    pinned: Option<Arc<Pinned<View>>>,
    detail: Detail,
    read_at: i64,
    /// The revision that was current when the stream began.
    current: i64,
    chunk_keys: usize,
    /// The target size of a chunk.
    chunk_bytes: usize,
    /// Number of records that may still be returned before the request's limit is reached.
    left: u64,
    sent: i64,
    /// The first records of `rest`.
    ahead: Option<ReadAhead>,
    /// How much memory the next page may take; 0 = only that of one chunk.
    ahead_bytes: usize,
    /// The mean of [`Page::bytes_of`] in the last page.
    record_bytes: usize,
}

/// What a [`RangeStream`] will return.
#[derive(Default)]
pub(crate) struct RangeSize {
    pub(crate) records: u64,
    /// The sum of [`bramble_core::codec::key_value_field_bytes`] over the records.
    pub(crate) encoded_bytes: usize,
    pub(crate) more: bool,
    pub(crate) count: i64,
}

impl Client {
    /// Reads a range in chunks, in key order.
    ///
    /// # Errors
    /// `Invalid::EmptyKey`, `Invalid::SortedPages`, `Invalid::FilteredPages`; [`crate::error::NotNow`].
    pub async fn range_stream(
        &self,
        caller: &Caller,
        request: RangeRequest,
        consistency: Consistency,
    ) -> Result<RangeStream, Error> {
        Ok(self.open_range(caller, request, consistency).await?.0)
    }

    /// Like [`Client::range_stream`], but neither a compaction nor a change of users ends the stream.
    pub(crate) async fn range_in_parts(
        &self,
        caller: &Caller,
        request: RangeRequest,
        consistency: Consistency,
    ) -> Result<RangeStream, Error> {
        let (stream, view) = self.open_range(caller, request, consistency).await?;
        let pinned = Some(self.replica().pin(Holder::Response, view));
        Ok(RangeStream { pinned, ..stream })
    }

    async fn open_range(
        &self,
        caller: &Caller,
        request: RangeRequest,
        consistency: Consistency,
    ) -> Result<(RangeStream, View), Error> {
        check::paged(&request)?;
        let permit = self.replica().permit(caller, Kind::OtherStreams).await?;
        let needs = || vec![Need::Read(request.range.clone())];
        let seen = self.fresh(caller, consistency, needs).await?;
        let view = seen.view.clone();
        Ok((RangeStream::new(self.clone(), caller.clone(), permit, request, seen), view))
    }
}

impl RangeStream {
    /// Returns the revision at which the range is read.
    pub(super) fn revision(&self) -> i64 {
        self.read_at
    }

    fn new(
        client: Client,
        caller: Caller,
        permit: Arc<BudgetPermit>,
        request: RangeRequest,
        seen: UserView,
    ) -> RangeStream {
        let UserView { view, user } = seen;
        let current = view.revision();
        // etcd aims at the size of the largest request. Under a memory limit, dozens of slow readers must fit at once.
        let chunk_bytes = CHUNK_BYTES
            .min(client.services.config.request_bytes_max)
            .min(permit.most(Kind::AnswerBytes) / 128);
        RangeStream {
            client,
            permit,
            taken: None,
            caller,
            user,
            rest: Some(request.range),
            pinned: None,
            detail: request.detail,
            read_at: if request.revision <= 0 { current } else { request.revision },
            current,
            chunk_keys: FIRST_KEYS,
            chunk_bytes,
            left: if request.limit <= 0 { u64::MAX } else { request.limit.unsigned_abs() },
            sent: 0,
            ahead: None,
            ahead_bytes: 0,
            record_bytes: 0,
        }
    }

    /// Returns the next chunk; `None` after the last one, and after an error.
    ///
    /// # Errors
    /// `Refusal::Compacted` and `AuthRevisionOld`, even in the middle of a range; `Refusal::Future`;
    /// [`crate::error::NotNow`].
    pub async fn next(&mut self) -> Option<Result<RangeChunk, Error>> {
        let chunk = self.next_encoded(ANY_FIELD).await?;
        Some(chunk.map(|EncodedChunk { page, end }| RangeChunk { kvs: page.decode(), end }))
    }

    /// Like [`RangeStream::next`], with the records as the list with this field number.
    pub(crate) async fn next_encoded(&mut self, field: u8) -> Option<Result<EncodedChunk, Error>> {
        let rest = self.rest.take()?;
        Some(self.read(rest, field).await.map_err(|error| self.client.replica().end_of_stream(error)))
    }

    /// Returns the header of the response.
    pub(crate) fn header(&self) -> Header {
        self.client.replica().header(self.current)
    }

    /// Measures a stream that has not begun. As many records as unused memory holds are read only this once.
    pub(crate) async fn measure(&mut self) -> Result<RangeSize, Error> {
        self.check()?;
        let range = self.rest.clone().expect("the stream has not begun");
        if self.detail == Detail::CountOnly {
            return Ok(RangeSize { count: self.count(range).await?, ..RangeSize::default() });
        }

        let sample = self.page_size(range.clone(), self.left.min(FIRST_KEYS as u64)).await?;
        self.record_bytes = sample.encoded_bytes / sample.keys.max(1);
        self.ahead = self.read_ahead(&range, usize::MAX).await?;

        let mut size = RangeSize::default();
        let mut rest = Some(range);
        if let Some(ahead) = &self.ahead {
            size.records = ahead.records().len() as u64;
            size.encoded_bytes = ahead.records().encoded_bytes();
            rest = ahead.rest();
        }
        while let Some(range) = rest.take_if(|_| size.records < self.left) {
            let page = self.page_size(range, self.left - size.records).await?;
            size.records += page.keys as u64;
            size.encoded_bytes += page.encoded_bytes;
            rest = page.rest;
        }

        size.count = size.records as i64;
        if let Some(behind) = rest {
            size.more = true;
            size.count += self.count(behind).await?;
        }
        Ok(size)
    }

    /// Hands over the memory of the last chunk.
    pub(crate) fn take_memory(&mut self) -> Option<Loan> {
        self.taken.take()
    }

    fn view(&self) -> Result<View, NotNow> {
        self.pinned.as_ref().and_then(|pinned| pinned.get()).map_or_else(|| self.client.replica().view(), Ok)
    }

    fn check(&self) -> Result<(), Error> {
        if self.pinned.is_none() {
            self.client.replica().access.still_holds(&self.caller, &self.user)?;
        }
        if self.read_at > self.current {
            return Err(Refusal::Future { wanted: self.read_at, current: self.current }.into());
        }
        Ok(())
    }

    async fn read(&mut self, rest: KeyRange, field: u8) -> Result<EncodedChunk, Error> {
        self.check()?;
        match self.detail {
            Detail::CountOnly => {
                let count = self.count(rest).await?;
                Ok(self.last(EncodedPage::default(), false, count))
            }
            Detail::Full | Detail::KeysOnly => self.chunk(rest, field).await,
        }
    }

    async fn chunk(&mut self, rest: KeyRange, field: u8) -> Result<EncodedChunk, Error> {
        let request = self.request(rest.clone(), self.chunk_keys, 2 * self.chunk_bytes);
        self.taken = None;
        let (page, memory) = match self.page_from_ahead(&request, field).await? {
            Some(taken) => taken,
            None => self.page(request).await.map(|(page, memory)| (EncodedPage::of(&page, field), memory))?,
        };
        self.taken = Some(memory);
        self.record_bytes = page.bytes / page.records.max(1);
        self.sent += page.records as i64;
        self.left -= page.records as u64;

        let Some(behind) = page.continues_after.as_ref().map(|key| rest.rest_behind(key)) else {
            return Ok(self.last(page, false, self.sent));
        };
        if self.left == 0 {
            let count = self.sent + self.count(behind).await?;
            return Ok(self.last(page, true, count));
        }

        self.rest = Some(behind);
        self.chunk_keys = next_keys(self.chunk_keys, page.bytes, self.chunk_bytes);
        Ok(EncodedChunk { page, end: None })
    }

    fn request(&self, range: KeyRange, keys_max: usize, bytes_max: usize) -> PageRequest {
        let keys_max = keys_max.min(usize::try_from(self.left).unwrap_or(usize::MAX));
        PageRequest { range, revision: self.read_at, detail: self.detail, keys_max, bytes_max }
    }

    /// Returns a page from the records that were read ahead, or that unused memory allows to read ahead now.
    async fn page_from_ahead(
        &mut self,
        request: &PageRequest,
        field: u8,
    ) -> Result<Option<(EncodedPage, Loan)>, Error> {
        // A reader learns of a compaction regardless of how much was read ahead.
        let is_compacted = self.view()?.compacted() > self.read_at;
        self.ahead.take_if(|ahead| is_compacted || ahead.records().is_empty());

        if self.ahead.is_none() {
            let wanted = self.ahead_bytes;
            self.ahead_bytes = (AHEAD_GROWTH * wanted.max(self.chunk_bytes)).min(AHEAD_BYTES_MAX);
            if wanted > 0 {
                self.ahead = self.read_ahead(&request.range, wanted).await?;
            }
        }
        let Some(mut ahead) = self.ahead.take() else { return Ok(None) };

        let page_bytes = COPIES * ahead.records().next_bytes(request);
        let memory = self.client.replica().reads.reserve(&self.permit, page_bytes).await?;
        let Some(page) = ahead.take_page(request, field) else {
            self.ahead_bytes = 0;
            return Ok(None);
        };
        self.ahead = Some(ahead);
        Ok(Some((page, memory)))
    }

    /// Reads the beginning of `range` into up to `wanted` bytes of unused memory. That must leave room for any chunk, which
    /// may exceed its limit by one record.
    async fn read_ahead(&self, range: &KeyRange, wanted: usize) -> Result<Option<ReadAhead>, Error> {
        let largest_chunk = 2 * self.chunk_bytes + self.client.services.config.request_bytes_max;
        let request = self.request(range.clone(), usize::MAX, usize::MAX);
        let record_bytes = self.record_bytes;
        let wanted = wanted.min(request.keys_max.saturating_mul(ReadAhead::memory_for(record_bytes)));

        let Some(buffer) = self.permit.optional_buffer(wanted, COPIES * largest_chunk) else {
            return Ok(None);
        };
        self.on_pool(move |view| ReadAhead::read(view, request, record_bytes, buffer)).await
    }

    /// Reads a page within the budget. A page with a large record may have to be read again when its memory is free.
    async fn page(&self, request: PageRequest) -> Result<(Page, Loan), Error> {
        let limit = self.permit.most(Kind::AnswerBytes);
        let mut needed = request.bytes_max;
        loop {
            let mut memory = self.client.replica().reads.reserve(&self.permit, needed).await?;
            let request = request.clone();
            let read = move |view: &View| {
                let page = view.page(&request)?;
                let needed = limit.min(COPIES * page.bytes);
                Ok(if memory.resize(needed) { Ok((page, memory)) } else { Err(needed) })
            };

            match self.on_pool(read).await? {
                Ok(page) => return Ok(page),
                Err(more) => needed = more,
            }
        }
    }

    /// Measures the first keys of `range`: at most `keys_max`, and at least one.
    async fn page_size(&self, range: KeyRange, keys_max: u64) -> Result<PageSize, Error> {
        let keys_max = keys_max.min(MEASURED_KEYS as u64) as usize;
        let request = self.request(range, keys_max, usize::MAX);

        let caller = Arc::new(());
        let is_awaited = Arc::downgrade(&caller);
        let permit = self.permit.clone();
        let measure = move |view: &View| {
            // Only the threads of the pool have this small amount, so nobody needs to wait for it.
            let _memory = permit.borrow_anyway(keys_max * MEASURED_KEY_BYTES);
            view.page_size(&request, &|_| is_awaited.strong_count() > 0)
        };
        Ok(self.on_pool(measure).await?.ok_or(NotNow::Stopped)?)
    }

    /// Runs and counts a read. Call this after any wait for memory, which has no deadline, because a view pins its data.
    async fn on_pool<T: Send + 'static>(
        &self,
        read: impl FnOnce(&View) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, Error> {
        let replica = self.client.replica();
        let view = self.view()?;
        let metrics = replica.metrics.clone();
        let result = replica.reads.run_for(&self.permit, move || metrics.reads.range(|| read(&view))).await?;
        replica.metrics.reads.ops.range();
        result.map_err(|error| replica.read_error(error))
    }

    async fn count(&self, range: KeyRange) -> Result<i64, Error> {
        let view = self.view()?;
        let request =
            RangeRequest { revision: self.read_at, detail: Detail::CountOnly, ..RangeRequest::new(range) };
        let read = move |view: &View, room: AnswerBudget<'_>| view.range_within(&request, room);
        Ok(self
            .client
            .replica()
            .reads
            .read(&self.permit, view, Size::Large, Larger::Alone, read)
            .await?
            .count)
    }

    fn last(&self, page: EncodedPage, more: bool, count: i64) -> EncodedChunk {
        EncodedChunk { page, end: Some(RangeEndOfStream { header: self.header(), more, count }) }
    }
}

/// Returns the number of keys for the next chunk, given that a chunk of `keys` keys used `bytes`. To avoid oscillation,
/// the number changes only when the size is far from the target.
fn next_keys(keys: usize, bytes: usize, aim_bytes: usize) -> usize {
    match bytes {
        _ if bytes < aim_bytes / 2 => keys.saturating_mul(2),
        _ if bytes > aim_bytes.saturating_mul(2) => (keys / 2).max(1),
        _ => keys,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_grow_and_shrink_towards_the_size_aimed_at() {
        assert_eq!(next_keys(10, 499, 1000), 20);
        assert_eq!(next_keys(10, 500, 1000), 10);
        assert_eq!(next_keys(10, 2000, 1000), 10);
        assert_eq!(next_keys(10, 2001, 1000), 5);
        assert_eq!(next_keys(1, usize::MAX, 1000), 1);
    }
}
