//! Reads a range in pages, for streamed responses.
//!
//! Each page is limited in both key count and bytes, so a reader that fetches pages sequentially needs memory for only
//! one page. Reading a page does not count the remaining keys; the caller counts them once, with the last page.
//!
//! ```text
//!   live keys in key order ─ keys_max + 1 versions ─ records, until bytes_max is reached ─ page
//! ```
//! Records are fetched in batches that double in size from 1 to 16. Records fetched beyond the limit are dropped, so a
//! page exceeds the limit by at most one record, even if large records follow small ones.
use bytes::Bytes;

use super::history::{Version, records};
use super::state_view::StateView;
use crate::engine::Read;
use crate::error::{Fatal, ReadError};
use crate::types::{Detail, KeyRange, KeyValue};

/// The maximum number of records that are fetched together.
const TOGETHER_MAX: usize = 16;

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

impl<R: Read> StateView<'_, R> {
    /// Reads a page.
    pub(crate) fn page(&self, request: &PageRequest) -> Result<Page, ReadError> {
        let main = self.read_at(request.revision)?;
        let keys_max = request.keys_max.max(1);
        let mut found: Vec<(Bytes, Version)> = Vec::new();
        let mut live = self.live_keys(&request.range, main)?;
        let mut page = Page::default();

        while let Some(next) = live.next()? {
            if found.len() == keys_max {
                page.more = true;
                break;
            }
            found.push(next);
        }

        drop(live);
        let mut rest = &found[..];
        let mut together = 1;
        while !rest.is_empty() && !page.is_full(request.bytes_max) {
            let (batch, behind) = rest.split_at(together.min(rest.len()));
            for kv in self.read_batch(batch, request.detail)? {
                if page.is_full(request.bytes_max) {
                    break;
                } else {
                    page.push(kv)
                }
            }
            rest = behind;
            together = (2 * together).min(TOGETHER_MAX);
        }
        page.more |= page.kvs.len() < found.len();
        Ok(page)
    }

    fn read_batch(&self, batch: &[(Bytes, Version)], detail: Detail) -> Result<Vec<KeyValue>, Fatal> {
        match detail {
            Detail::Full => records(self.rows, batch.iter().map(|(_, version)| version)),
            Detail::KeysOnly | Detail::CountOnly => {
                Ok(batch.iter().map(|(key, version)| version.without_value(key.clone())).collect())
            }
        }
    }
}

impl Page {
    fn is_full(&self, bytes_max: usize) -> bool {
        !self.kvs.is_empty() && self.bytes >= bytes_max
    }

    fn push(&mut self, kv: KeyValue) {
        self.bytes += kv_bytes(&kv);
        self.kvs.push(kv);
    }
}

/// Returns the approximate encoded size of a record, in bytes.
fn kv_bytes(kv: &KeyValue) -> usize {
    kv.key.len() + kv.value.len() + 24
}
