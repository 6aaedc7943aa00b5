//! Streams a range in chunks, all at the same revision, using a bounded amount of memory.
//!
//! ```text
//!   10 keys ─ 20 ─ 40 ─ … twice as many while a chunk stays under half of the target size,
//!   half as many above twice of it … ─ the last chunk: header, count, whether there is more
//! ```
//! The revision is fixed when the stream is opened; each chunk is read at that revision from the latest view. A reader
//! that stalls or never starts reading therefore does not block compaction. It receives an error once its revision is
//! compacted. Only the parts of one message come from one view, because a client cannot resume a message.
use std::sync::Arc;

use bramble_store::auth::Need;
use bramble_store::mvcc::{Page, PageRequest, check};
use bramble_store::store::AnswerBudget;
use bramble_store::types::{Detail, KeyRange, KeyValue, RangeRequest};

use super::base::Client;
use crate::error::{Error, NotNow, Refusal};
use crate::limits::budget::{BudgetPermit, Kind, Loan};
use crate::replica::answers::{Caller, Consistency, Header};
use crate::replica::{COPIES, CheckedUser, Holder, Larger, Pinned, Size, UserView, View};

/// Number of keys in the first chunk, as in etcd.
const FIRST_KEYS: usize = 10;

/// One chunk of a streamed range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeChunk {
    /// The next records, in key order.
    pub kvs: Vec<KeyValue>,
    /// The summary of the range, in the last chunk only.
    pub end: Option<RangeEndOfStream>,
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
}

/// A position to which a [`RangeStream`] can return.
pub(crate) struct RangePosition {
    rest: Option<KeyRange>,
    left: u64,
    sent: i64,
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
        Ok(RangeStream { pinned: Some(self.replica().pin(Holder::Response, view)), ..stream })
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
        let chunk_bytes = client.services.config.request_bytes_max.min(permit.most(Kind::AnswerBytes) / 128);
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
        }
    }

    /// Returns the next chunk; `None` after the last one, and after an error.
    ///
    /// # Errors
    /// `Refusal::Compacted` and `AuthRevisionOld`, even in the middle of a range; `Refusal::Future`;
    /// [`crate::error::NotNow`].
    pub async fn next(&mut self) -> Option<Result<RangeChunk, Error>> {
        let rest = self.rest.take()?;
        Some(self.read(rest).await.map_err(|error| self.client.replica().end_of_stream(error)))
    }

    /// Reserves memory to retain `bytes`, if that leaves room for any chunk. A page may exceed its limit by one record.
    pub(crate) fn borrow_spare(&self, bytes: usize) -> Option<Loan> {
        self.permit.borrow_spare(
            bytes,
            COPIES * (2 * self.chunk_bytes + self.client.services.config.request_bytes_max),
        )
    }

    pub(crate) fn permit(&self) -> &Arc<BudgetPermit> {
        &self.permit
    }

    /// Returns the position before the next chunk.
    pub(crate) fn position(&self) -> RangePosition {
        // A key shares its allocation with its value.
        let rest =
            self.rest.as_ref().map(|rest| KeyRange { start: rest.start.to_vec().into(), ..rest.clone() });
        RangePosition { rest, left: self.left, sent: self.sent }
    }

    pub(crate) fn seek(&mut self, position: RangePosition) {
        RangePosition { rest: self.rest, left: self.left, sent: self.sent } = position;
    }

    /// Hands over the memory of the last chunk.
    pub(crate) fn take_memory(&mut self) -> Option<Loan> {
        self.taken.take()
    }

    fn view(&self) -> Result<View, NotNow> {
        self.pinned.as_ref().and_then(|pinned| pinned.get()).map_or_else(|| self.client.replica().view(), Ok)
    }

    async fn read(&mut self, rest: KeyRange) -> Result<RangeChunk, Error> {
        if self.pinned.is_none() {
            self.client.replica().access.still_holds(&self.caller, &self.user)?;
        }
        if self.read_at > self.current {
            return Err(Refusal::Future { wanted: self.read_at, current: self.current }.into());
        }

        match self.detail {
            Detail::CountOnly => {
                let count = self.count(rest).await?;
                Ok(self.last(Vec::new(), false, count))
            }
            Detail::Full | Detail::KeysOnly => self.chunk(rest).await,
        }
    }

    async fn chunk(&mut self, rest: KeyRange) -> Result<RangeChunk, Error> {
        let keys_max = self.chunk_keys.min(usize::try_from(self.left).unwrap_or(usize::MAX));
        let request = PageRequest {
            range: rest.clone(),
            revision: self.read_at,
            detail: self.detail,
            keys_max,
            bytes_max: 2 * self.chunk_bytes,
        };

        let Page { kvs, more, bytes } = self.page(request).await?;
        self.sent += kvs.len() as i64;
        self.left -= kvs.len() as u64;

        let behind = match kvs.last() {
            Some(last) if more => rest.rest_behind(&last.key),
            Some(_) | None => return Ok(self.last(kvs, false, self.sent)),
        };
        if self.left == 0 {
            let count = self.sent + self.count(behind).await?;
            return Ok(self.last(kvs, true, count));
        }

        self.rest = Some(behind);
        self.chunk_keys = next_keys(self.chunk_keys, bytes, self.chunk_bytes);
        Ok(RangeChunk { kvs, end: None })
    }

    /// Reads a page within the budget. A page with a large record may have to be read again when its memory is free.
    async fn page(&mut self, request: PageRequest) -> Result<Page, Error> {
        let replica = self.client.replica();
        let limit = self.permit.most(Kind::AnswerBytes);
        let mut needed = request.bytes_max;
        self.taken = None;

        loop {
            let mut memory = replica.reads.reserve(&self.permit, needed).await?;
            // Acquire the view after the wait, because that has no deadline and a view pins its data on disk.
            let view = self.view()?;
            let metrics = replica.metrics.clone();
            let request = request.clone();
            let read = move || {
                let page = metrics.reads.range(|| view.page(&request))?;
                let needed = limit.min(COPIES * page.bytes);
                Ok(if memory.resize(needed) { Ok((page, memory)) } else { Err(needed) })
            };

            match replica
                .reads
                .run_for(&self.permit, read)
                .await?
                .map_err(|error| replica.read_error(error))?
            {
                Ok((page, memory)) => {
                    replica.metrics.reads.ops.range();
                    self.taken = Some(memory);
                    return Ok(page);
                }
                Err(more) => needed = more,
            }
        }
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

    fn last(&self, kvs: Vec<KeyValue>, more: bool, count: i64) -> RangeChunk {
        let header = self.client.replica().header(self.current);
        RangeChunk { kvs, end: Some(RangeEndOfStream { header, more, count }) }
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
