//! The calls that take borrowed keys. Their counterparts take `Into<Bytes>`, which saves a copy of owned data.
use super::{Embedded, EmbeddedError, Watch};
use crate::types::{DeleteRequest, KeyRange, KeyValue, RangeRequest, copied};

impl Embedded {
    /// Returns the record of one key.
    ///
    /// # Errors
    /// `Invalid` for an empty key; `Fatal`.
    pub fn read(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>, EmbeddedError> {
        self.get(copied(key))
    }

    /// Returns all keys that begin with `prefix`, in key order.
    ///
    /// # Errors
    /// `Fatal`.
    pub fn read_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<Vec<KeyValue>, EmbeddedError> {
        Ok(self.range(&RangeRequest::new(KeyRange::prefix(copied(prefix))))?.kvs)
    }

    /// Writes one key durably. Returns the revision of the write.
    ///
    /// # Errors
    /// `Invalid` for an empty key; `TooLarge`; `Fatal`.
    pub fn write(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<i64, EmbeddedError> {
        Ok(self.put(copied(key), copied(value))?.revision)
    }

    /// Deletes one key. Returns whether it existed.
    ///
    /// # Errors
    /// `Invalid` for an empty key; `Fatal`.
    pub fn remove(&self, key: impl AsRef<[u8]>) -> Result<bool, EmbeddedError> {
        Ok(self.delete(copied(key))?.deleted > 0)
    }

    /// Deletes all keys that begin with `prefix`, in one revision, and all keys if it is empty. Returns their number.
    ///
    /// # Errors
    /// `Fatal`.
    pub fn remove_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<i64, EmbeddedError> {
        Ok(self.delete_with(DeleteRequest { range: KeyRange::of_prefix(prefix), prev_kv: false })?.deleted)
    }

    /// Watches all keys that begin with `prefix` for future changes.
    pub fn watch_prefix(&self, prefix: impl AsRef<[u8]>) -> Watch {
        self.watch(KeyRange::prefix(copied(prefix)), 0)
    }
}
