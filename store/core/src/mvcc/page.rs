//! Reads a range in pages, for streamed responses.
//!
//! Each page is limited in both key count and bytes, so a reader that fetches pages sequentially needs memory for only
//! one page. Reading a page does not count the remaining keys; the caller counts them once, with the last page.
//!
//! ```text
//!   live keys in key order ─ keys_max + 1 versions ─ records in revision order, as many as fit ─ page
//! ```
use bytes::Bytes;

use super::answer_budget::{AnswerBudget, BudgetCheck, Stopped};
use super::history::no_record;
use super::live_keys::LiveKeys;
use super::record_reader::{RecordSink, read_records};
use super::state_view::StateView;
use crate::codec::{into_key_value, key_value_field_bytes, peek_size};
use crate::engine::Read;
use crate::error::{Fatal, ReadError};
use crate::types::{Detail, KeyRange, KeyValue, Revision};

/// A request for one page of a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageRequest {
    /// The key range, starting at the first unread key.
    pub range: KeyRange,
    /// The main revision to read at; 0 or less = the newest.
    pub revision: i64,
    /// Which parts of each record to return. Values are included only with `Full`.
    pub detail: Detail,
    /// The maximum number of records in the page; 0 is treated as 1.
    pub keys_max: usize,
    /// The page size limit in bytes. The record that reaches this limit is the last in the page.
    pub bytes_max: usize,
}

/// One page of a range, in key order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The records.
    pub kvs: Vec<KeyValue>,
    /// Whether live keys follow the last record.
    pub more: bool,
    /// The approximate encoded size of the records, in bytes.
    pub bytes: usize,
}

/// The size of a page whose records were not kept.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PageSize {
    /// The number of records.
    pub keys: usize,
    /// The sum of [`key_value_field_bytes`] over the records.
    pub encoded_bytes: usize,
    /// The part of the range after the page, if that has live keys.
    pub rest: Option<KeyRange>,
}

impl<R: Read> StateView<'_, R> {
    /// Reads a page.
    pub(crate) fn page(&self, request: &PageRequest) -> Result<Page, ReadError> {
        let mut live = self.live_keys(&request.range, self.read_at(request.revision)?)?;
        if request.detail != Detail::Full {
            return Ok(keys_only(live, request)?);
        }

        let revisions = live.first_revisions(request.keys_max.max(1))?;
        let has_more_keys = live.next_version()?.is_some();
        drop(live);

        let records = vec![None; revisions.len()];
        let mut first = FirstRecords { records, bytes: 0, bytes_max: request.bytes_max };
        read_records(self.rows, &revisions, &mut first)?;

        let more = has_more_keys || first.records.len() < revisions.len();
        let kvs = first.records.into_iter().map(|record| record.expect("each remaining place was read"));
        Ok(Page { kvs: kvs.collect(), more, bytes: first.bytes })
    }

    /// Measures a page regardless of `bytes_max`. Returns `None` if `budget` cancels that.
    pub(crate) fn page_size(
        &self,
        request: &PageRequest,
        budget: AnswerBudget<'_>,
    ) -> Result<Option<PageSize>, ReadError> {
        let live = self.live_keys(&request.range, self.read_at(request.revision)?)?;
        Ok(Stopped::answer(self.measure(live, request, BudgetCheck::on(budget)))?)
    }

    fn measure(
        &self,
        mut live: LiveKeys<'_, R>,
        request: &PageRequest,
        mut check: BudgetCheck<'_>,
    ) -> Result<PageSize, Stopped> {
        let mut size = PageSize::default();
        let mut revisions = Vec::new();
        while let Some((key, version)) = live.next()? {
            check.row()?;
            size.keys += 1;
            if request.detail == Detail::Full {
                revisions.push(version.at);
            } else {
                size.encoded_bytes += key_value_field_bytes(&version.without_value(key.clone()));
            }

            if size.keys >= request.keys_max {
                size.rest = live.next_version()?.map(|_| request.range.rest_behind(&key));
                break;
            }
        }
        drop(live);

        let mut sum = EncodedBytes { sum: 0, check };
        read_records(self.rows, &revisions, &mut sum)?;
        size.encoded_bytes += sum.sum;
        Ok(size)
    }
}

/// Keeps the records of a page, up to the one that reaches `bytes_max`.
struct FirstRecords {
    /// By place; `None` until that record is read.
    records: Vec<Option<KeyValue>>,
    bytes: usize,
    bytes_max: usize,
}

impl RecordSink for FirstRecords {
    type Error = Fatal;

    fn places(&self) -> usize {
        self.records.len()
    }

    fn take(&mut self, place: usize, at: Revision, record: &[u8]) -> Result<(), Fatal> {
        let record = into_key_value(Bytes::copy_from_slice(record)).ok_or_else(|| no_record(at))?;
        self.bytes += Page::bytes_of(&record);
        self.records[place] = Some(record);

        // The page ends before its last place if the others already fill it.
        while let [_, .., last] = &self.records[..]
            && let before_last = self.bytes - last.as_ref().map_or(0, Page::bytes_of)
            && before_last >= self.bytes_max
        {
            self.records.pop();
            self.bytes = before_last;
        }
        Ok(())
    }
}

/// Adds up [`key_value_field_bytes`] over records.
struct EncodedBytes<'a> {
    sum: usize,
    check: BudgetCheck<'a>,
}

impl RecordSink for EncodedBytes<'_> {
    type Error = Stopped;

    fn places(&self) -> usize {
        usize::MAX
    }

    fn take(&mut self, _place: usize, at: Revision, record: &[u8]) -> Result<(), Stopped> {
        self.check.row()?;
        self.sum += peek_size(record).ok_or_else(|| no_record(at))?.field_bytes;
        Ok(())
    }
}

fn keys_only<R: Read>(mut live: LiveKeys<'_, R>, request: &PageRequest) -> Result<Page, Fatal> {
    let mut page = Page::default();
    while let Some((key, version)) = live.next()? {
        if page.is_full(request) {
            page.more = true;
            break;
        }
        page.push(version.without_value(key));
    }
    Ok(page)
}

impl Page {
    /// Returns the share of a record in [`Page::bytes`].
    pub fn bytes_of(kv: &KeyValue) -> usize {
        Page::bytes_for(kv.key.len() + kv.value.len())
    }

    /// Like [`Page::bytes_of`], for a key and a value of this size together.
    pub(super) fn bytes_for(content_bytes: usize) -> usize {
        content_bytes + 24
    }

    /// Returns whether the page has reached a limit of its request.
    fn is_full(&self, request: &PageRequest) -> bool {
        !self.kvs.is_empty() && (self.kvs.len() >= request.keys_max || self.bytes >= request.bytes_max)
    }

    /// Appends a record.
    pub(super) fn push(&mut self, kv: KeyValue) {
        self.bytes += Page::bytes_of(&kv);
        self.kvs.push(kv);
    }
}
