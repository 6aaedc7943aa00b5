//! Serves range requests, with etcd's limits, filters, sort orders and quirks.
//!
//! ```text
//!   live keys in key order ─ filter ─ keep the best limit + 1 ─ cut ─ values
//! ```
//!
//! Memory is reserved from the [`AnswerBudget`] before it is used: for keys when they are found, and for records when
//! they are read. Long-running counts also check the budget periodically.
use std::cmp::Ordering;

use bytes::Bytes;

use super::answer_budget::{AnswerBudget, BudgetCheck, Stopped, found_bytes};
use super::bucket_tree::BucketKind;
use super::history::{Version, record, records};
use super::record_reader::BatchSize;
use super::state_view::StateView;
use crate::codec::rows::record_row;
use crate::engine::{Read, RecordRow};
use crate::error::{Fatal, ReadError};
use crate::types::*;

/// A live key with its version, and its record if the value has already been read.
struct FoundKey {
    key: Bytes,
    version: Version,
    record: Option<KeyValue>,
}

impl FoundKey {
    fn bytes(&self) -> usize {
        found_bytes(&self.key) + self.record.as_ref().map_or(0, KeyValue::memory_bytes)
    }
}

impl AsRef<[u8]> for FoundKey {
    fn as_ref(&self) -> &[u8] {
        &self.key
    }
}

/// From this many records on, the engine is told beforehand which ones a range needs. The usual pages of 500 are mostly
/// cached, and would only pay for that.
const EXPECTED_RECORDS_MIN: usize = 2000;

impl<R: Read> StateView<'_, R> {
    /// Serves a range request. Returns `None` if the response exceeds the budget.
    pub(crate) fn range(
        &self,
        request: &RangeRequest,
        budget: AnswerBudget<'_>,
    ) -> Result<Option<RangeReply>, ReadError> {
        let main = self.read_at(request.revision)?;
        let mut reply = RangeReply { revision: self.revision, ..RangeReply::default() };
        if request.detail == Detail::CountOnly {
            let count = Stopped::answer(self.count(&request.range, main, budget))?;
            return Ok(count.map(|count| RangeReply { count, ..reply }));
        }

        let Some((mut found, count)) = Stopped::answer(self.select(request, main, budget))? else {
            return Ok(None);
        };
        reply.count = count;

        let limit = limit_of(request);
        reply.more = found.len() > limit;
        found.truncate(limit);
        let Some(kvs) = self.materialise(found, request.detail, budget)? else { return Ok(None) };
        Ok(Some(RangeReply { kvs, ..reply }))
    }

    /// Returns the first `limit + 1` keys in response order, and the number of keys in the whole range.
    fn select(
        &self,
        request: &RangeRequest,
        main: i64,
        budget: AnswerBudget<'_>,
    ) -> Result<(Vec<FoundKey>, i64), Stopped> {
        let mut best = Best::new(request, budget);
        // As in etcd, if a request has a sort target but no sort order and no filter, the limit is applied before
        // sorting.
        let ends_early = request.ends_at_limit() || best.order.is_none();
        let tail = self.tail(request, main, best.keep);
        let mut live = self.live_keys(tail.as_ref().unwrap_or(&request.range), main)?;
        let mut seen = 0;
        let mut check = BudgetCheck::on(budget);

        while let Some((key, version)) = live.next()? {
            check.row()?;
            seen += 1;
            if request.filter.keeps(&version) {
                let by_value = request.target == SortTarget::Value;
                let record = by_value.then(|| record(self.rows, &version)).transpose()?;
                best.offer(FoundKey { key, version, record })?;
            }
            if ends_early && best.found.len() == best.keep {
                break;
            }
        }

        drop(live);
        let ended_early = ends_early && best.found.len() == best.keep;
        let count = if ended_early && request.ends_at_limit() {
            self.count_with_page(&request.range, &best.found, main, budget)?
        } else if ended_early || tail.is_some() {
            self.count(&request.range, main, budget)?
        } else {
            seen
        };
        best.trim();
        Ok((best.found, count))
    }

    /// Counts the keys of a range that begins with `found`: one page, and the first key of the next.
    fn count_with_page(
        &self,
        range: &KeyRange,
        found: &[FoundKey],
        main: i64,
        budget: AnswerBudget<'_>,
    ) -> Result<i64, Stopped> {
        let count = match self.page_counts.and_then(|counts| counts.take(range, main)) {
            Some(count) => count,
            None => found.len() as i64 + self.count_behind(range, found, main, budget)?,
        };

        if let (Some(counts), [.., last_of_page, _]) = (self.page_counts, found) {
            let page_keys = found.len() as i64 - 1;
            counts.remember(&range.rest_behind(&last_of_page.key), main, self.revision, count - page_keys);
        }
        Ok(count)
    }

    /// Returns a short suffix of the request's range that contains its last `keys` keys.
    fn tail(&self, request: &RangeRequest, main: i64, keys: usize) -> Option<KeyRange> {
        let RangeRequest { range, order: SortOrder::Descend, target: SortTarget::Key, filter, .. } = request
        else {
            return None;
        };
        if *filter != RevisionFilter::default() || range.end == RangeEnd::Single {
            return None;
        }

        let start = self.buckets.start_of_last(keys as u64, range.end_key())?;
        let tail = KeyRange { start: start.clone(), end: range.end.clone() };
        // The bucket counts are only valid for the current revision.
        let same_keys = self.buckets.stretch(&tail, BucketKind::ChangedAfter(main)).is_none();
        (same_keys && *start > range.start).then_some(tail)
    }

    fn materialise(
        &self,
        found: Vec<FoundKey>,
        detail: Detail,
        budget: AnswerBudget<'_>,
    ) -> Result<Option<Vec<KeyValue>>, Fatal> {
        if detail != Detail::Full {
            let kvs = found.into_iter().map(|found| found.version.without_value(found.key));
            return Ok(Some(kvs.collect()));
        }

        // If the request sorts by value, all records have already been read; otherwise none have.
        if found.iter().all(|found| found.record.is_some()) {
            return Ok(Some(found.into_iter().filter_map(|found| found.record).collect()));
        }

        if found.len() >= EXPECTED_RECORDS_MIN {
            let mut rows: Vec<RecordRow> = found.iter().map(|found| record_row(found.version.at)).collect();
            rows.sort_unstable();
            self.rows.expect_records(&rows);
        }

        let mut kvs = Vec::with_capacity(found.len());
        let mut batch_size = BatchSize::default();
        while kvs.len() < found.len() {
            let batch = &found[kvs.len()..found.len().min(kvs.len() + batch_size.records_max())];
            let read = records(self.rows, batch.iter().map(|found| &found.version))?;
            if !budget(read.iter().map(KeyValue::memory_bytes).sum()) {
                return Ok(None);
            }
            read.iter().for_each(|kv| batch_size.note(kv.memory_bytes()));
            kvs.extend(read);
        }
        Ok(Some(kvs))
    }
}

/// Returns the limit of the request, or `usize::MAX` if it has none.
fn limit_of(request: &RangeRequest) -> usize {
    if request.limit <= 0 { usize::MAX } else { usize::try_from(request.limit).unwrap_or(usize::MAX) }
}

/// The first keys in sort order among those seen so far. Holds at most twice as many keys as the response needs.
struct Best<'a> {
    /// The sort order; `None` for key order, in which the keys already arrive.
    order: Option<(SortOrder, SortTarget)>,
    /// Number of keys to keep: the request's limit plus one.
    keep: usize,
    found: Vec<FoundKey>,
    /// Whether `found` begins with `keep` sorted keys.
    trimmed: bool,
    bytes: usize,
    /// Bytes reserved from the budget. Later keys reuse the reservations of dropped keys.
    granted: usize,
    budget: AnswerBudget<'a>,
}

impl<'a> Best<'a> {
    fn new(request: &RangeRequest, budget: AnswerBudget<'a>) -> Self {
        let order = match (request.order, request.target) {
            (SortOrder::None | SortOrder::Ascend, SortTarget::Key) => None,
            other => Some(other),
        };
        let keep = limit_of(request).saturating_add(1);
        Best { order, keep, found: Vec::new(), trimmed: false, bytes: 0, granted: 0, budget }
    }

    /// Considers the next key for the result. Keys must be passed in key order. Among keys that compare equal, the
    /// earlier key takes precedence.
    fn offer(&mut self, key: FoundKey) -> Result<(), Stopped> {
        debug_assert!(self.found.last().is_none_or(|last| last.key < key.key), "keys arrive in key order");
        if self.trimmed
            && self.order.is_some_and(|(order, target)| {
                compare(order, target, &key, &self.found[self.keep - 1]).is_ge()
            })
        {
            return Ok(());
        }

        self.bytes += key.bytes();
        if self.bytes > self.granted {
            if !(self.budget)(self.bytes - self.granted) {
                return Err(Stopped::OverBudget);
            }
            self.granted = self.bytes;
        }

        self.found.push(key);
        if self.found.len() / 2 >= self.keep {
            self.trim();
            self.trimmed = true;
        }
        Ok(())
    }

    fn trim(&mut self) {
        let Some((order, target)) = self.order else { return };
        self.found.sort_by(|a, b| compare(order, target, a, b));
        self.found.truncate(self.keep);
        self.bytes = self.found.iter().map(FoundKey::bytes).sum();
    }
}

/// Compares keys for sorting. As in etcd, the order defaults to ascending if the sort target is not the key.
fn compare(order: SortOrder, target: SortTarget, a: &FoundKey, b: &FoundKey) -> Ordering {
    let ascending = match target {
        SortTarget::Key => a.key.cmp(&b.key),
        SortTarget::Version => a.version.row.version.cmp(&b.version.row.version),
        SortTarget::Create => a.version.row.create.cmp(&b.version.row.create),
        SortTarget::Mod => a.version.at.main.cmp(&b.version.at.main),
        SortTarget::Value => {
            a.record.as_ref().map(|kv| &kv.value).cmp(&b.record.as_ref().map(|kv| &kv.value))
        }
    };
    if order == SortOrder::Descend { ascending.reverse() } else { ascending }
}

impl RangeRequest {
    /// Returns whether the scan, which reads keys in ascending order, can stop at the limit. This is the case if
    /// neither the filter nor the sort order requires reading all keys in the range.
    pub fn ends_at_limit(&self) -> bool {
        let in_key_order =
            matches!((self.order, self.target), (SortOrder::None, _) | (SortOrder::Ascend, SortTarget::Key));
        in_key_order && self.filter == RevisionFilter::default()
    }
}

impl RevisionFilter {
    fn keeps(&self, version: &Version) -> bool {
        let within = |low: i64, revision: i64, high: i64| {
            (low == 0 || low <= revision) && (high == 0 || revision <= high)
        };
        within(self.min_mod, version.at.main, self.max_mod)
            && within(self.min_create, version.row.create, self.max_create)
    }
}
