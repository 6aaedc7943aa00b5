//! Pages through a range of keys. The caller sends the requests.
use bramble_proto::etcdserverpb::{RangeRequest, RangeResponse};
use bramble_proto::mvccpb::KeyValue;
use bytes::Bytes;

/// A position in a range of keys.
pub(crate) struct KeyPages {
    request: RangeRequest,
    last_key: Option<Bytes>,
    has_more: bool,
    pins_revision: bool,
}

impl KeyPages {
    /// Begins with the request for the first page. If it names no revision, all pages have that of the first response.
    pub(crate) fn new(first: RangeRequest) -> KeyPages {
        debug_assert!(first.limit > 1, "pages overlap by one key");
        KeyPages { request: first, last_key: None, has_more: true, pins_revision: true }
    }

    /// Reads each page at the store's current revision, so that a compaction cannot fail a slow reader.
    pub(crate) fn at_latest(first: RangeRequest) -> KeyPages {
        KeyPages { pins_revision: false, ..KeyPages::new(first) }
    }

    /// Returns the request for the next page, or `None` after the last.
    pub(crate) fn request(&self) -> Option<RangeRequest> {
        // For PostgreSQL and MySQL, kine replaces a trailing zero byte, and would skip keys. So pages overlap.
        let key = self.last_key.as_ref().unwrap_or(&self.request.key).clone();
        self.has_more.then(|| RangeRequest { key, ..self.request.clone() })
    }

    /// Takes the response to [`KeyPages::request`], and returns the keys that are new.
    pub(crate) fn advance(&mut self, page: RangeResponse) -> Vec<KeyValue> {
        // A header has the store's current revision, not the one that was read. They are equal only on the first page.
        if self.pins_revision && self.request.revision == 0 {
            self.request.revision = page.header.map_or(0, |header| header.revision);
        }

        let mut kvs = page.kvs;
        kvs.retain(|kv| Some(&kv.key) != self.last_key.as_ref());
        self.last_key = kvs.last().map(|last| last.key.clone());
        self.has_more = page.more && self.last_key.is_some();
        kvs
    }

    /// Returns the revision of all pages.
    pub(crate) fn revision(&self) -> i64 {
        self.request.revision
    }
}
