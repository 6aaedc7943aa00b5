//! A page in the form in which etcd's API sends it, so that its records are copied only once on their way to a socket.
use bytes::Bytes;

use super::page::Page;
use crate::codec::{decode_key_value_fields, key_value_field_bytes, put_key_value_field};
use crate::types::KeyValue;

/// A [`Page`] whose records are the elements of a list in a protobuf message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EncodedPage {
    /// The elements, each with its tag and length.
    pub fields: Bytes,
    /// The number of records.
    pub records: usize,
    /// The key of the last record, if live keys follow it.
    pub continues_after: Option<Vec<u8>>,
    /// See [`Page::bytes`].
    pub bytes: usize,
}

impl EncodedPage {
    /// Encodes a page as the list with this field number, which must be below 16.
    pub fn of(page: &Page, field: u8) -> EncodedPage {
        let mut fields = Vec::with_capacity(page.kvs.iter().map(key_value_field_bytes).sum());
        for kv in &page.kvs {
            put_key_value_field(&mut fields, field, kv);
        }

        let continues_after = page.kvs.last().filter(|_| page.more).map(|last| last.key.to_vec());
        EncodedPage { fields: fields.into(), records: page.kvs.len(), continues_after, bytes: page.bytes }
    }

    /// Returns the records, which share the memory of the page.
    pub fn decode(&self) -> Vec<KeyValue> {
        decode_key_value_fields(&self.fields).expect("the fields were encoded from records")
    }
}
