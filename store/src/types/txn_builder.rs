//! Builds transactions from borrowed keys and values.
use bytes::Bytes;

use super::{
    Compare, CompareResult, CompareTarget, DeleteRequest, KeyRange, KeyValue, Op, PutRequest, RangeRequest,
    TxnRequest,
};

/// Copies a borrowed key or value.
#[doc(hidden)]
pub fn copied(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}

impl TxnRequest {
    /// Adds a condition.
    #[must_use]
    pub fn when(mut self, condition: Compare) -> TxnRequest {
        self.compare.push(condition);
        self
    }

    /// Adds an operation that runs if all conditions hold.
    #[must_use]
    pub fn then(mut self, op: Op) -> TxnRequest {
        self.success.push(op);
        self
    }

    /// Adds an operation that runs if a condition does not hold.
    #[must_use]
    pub fn otherwise(mut self, op: Op) -> TxnRequest {
        self.failure.push(op);
        self
    }
}

impl Compare {
    /// Holds if the key exists and has this value.
    pub fn has_value(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Compare {
        Compare::equal(copied(key), CompareTarget::Value(copied(value)))
    }

    /// Holds if the key does not exist.
    pub fn absent(key: impl AsRef<[u8]>) -> Compare {
        Compare::equal(copied(key), CompareTarget::Version(0))
    }

    /// Holds if the key was neither written nor deleted since this record was read.
    pub fn unchanged(record: &KeyValue) -> Compare {
        Compare::equal(record.key.clone(), CompareTarget::Mod(record.mod_revision))
    }

    fn equal(key: Bytes, target: CompareTarget) -> Compare {
        Compare { range: KeyRange::single(key), target, result: CompareResult::Equal }
    }
}

impl PutRequest {
    /// Returns a request without options.
    pub fn new(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> PutRequest {
        PutRequest { key: copied(key), value: copied(value), ..PutRequest::default() }
    }
}

impl Op {
    /// Reads a key.
    pub fn get(key: impl AsRef<[u8]>) -> Op {
        Op::Range(RangeRequest::new(KeyRange::single(copied(key))))
    }

    /// Writes a key.
    pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Op {
        Op::Put(PutRequest::new(key, value))
    }

    /// Deletes a key.
    pub fn delete(key: impl AsRef<[u8]>) -> Op {
        Op::Delete(DeleteRequest { range: KeyRange::single(copied(key)), prev_kv: false })
    }
}
