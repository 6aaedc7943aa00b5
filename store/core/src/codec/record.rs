//! Hand-written encoding of etcd's `KeyValue` and `Lease` messages, needed because their exact bytes are part of the
//! state. (The messages for users, roles and alarms are in `auth`.)
//!
//! Fields are in ascending order and zero values are omitted, so a record has the same bytes here and in etcd. HashKV
//! compares these bytes and backups copy them.
//!
//! ```text
//!   KeyValue  1 key  2 create_revision  3 mod_revision  4 version  5 value  6 lease
//!   Lease     1 id   2 granted TTL (s)  3 remaining TTL (s)
//! ```
//! Decoding skips unknown fields, because an imported record may come from a newer etcd.
use bytes::{Buf, Bytes};

use super::varint::{put_bytes, put_u64, read_u64};
use crate::types::{KeyValue, Lease, LeaseId};

const VARINT: u64 = 0;
const BYTES: u64 = 2;

/// Encodes a record.
pub fn encode_key_value(kv: &KeyValue) -> Vec<u8> {
    let mut out = Vec::with_capacity(kv.key.len() + kv.value.len() + 48);
    put_parts(&mut out, &kv.key, &kv.value, kv);
    out
}

fn put_parts(out: &mut Vec<u8>, key: &[u8], value: &[u8], numbers: &KeyValue) {
    field_bytes(out, 1, key);
    field_number(out, 2, numbers.create_revision);
    field_number(out, 3, numbers.mod_revision);
    field_number(out, 4, numbers.version);
    field_bytes(out, 5, value);
    field_number(out, 6, numbers.lease.0);
}

/// Appends a record as an element of the list with this field number, which must be below 16.
pub fn put_key_value_field(out: &mut Vec<u8>, field: u8, kv: &KeyValue) {
    put_parts_field(out, field, &kv.key, &kv.value, kv);
}

/// Like [`put_key_value_field`], for the record in `bytes`. Returns `None` if that is malformed.
pub(crate) fn put_stored_field(out: &mut Vec<u8>, field: u8, bytes: &[u8]) -> Option<()> {
    let (key, value, numbers) = parts(bytes)?;
    put_parts_field(out, field, key, value, &numbers);
    Some(())
}

fn put_parts_field(out: &mut Vec<u8>, field: u8, key: &[u8], value: &[u8], numbers: &KeyValue) {
    debug_assert!(field < 16, "the tag has one byte");
    out.push(field << 3 | BYTES as u8);
    put_u64(out, record_bytes(key, value, numbers) as u64);
    put_parts(out, key, value, numbers);
}

/// Decodes what [`put_key_value_field`] has appended. The records share the memory of `fields`.
pub(crate) fn decode_key_value_fields(fields: &Bytes) -> Option<Vec<KeyValue>> {
    let mut records = Vec::new();
    for_fields(fields, |_, found| {
        if let Value::Bytes(record) = found {
            records.push(into_key_value(fields.slice_ref(record)));
        }
    })?;
    records.into_iter().collect()
}

/// Returns how many bytes [`put_key_value_field`] appends.
pub fn key_value_field_bytes(kv: &KeyValue) -> usize {
    element_bytes(record_bytes(&kv.key, &kv.value, kv))
}

/// The sizes of a record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordSize {
    /// Its key and its value.
    pub(crate) content_bytes: usize,
    /// See [`key_value_field_bytes`]. Unknown fields do not count.
    pub(crate) field_bytes: usize,
}

/// Returns the sizes of the record in `bytes`; `None` if that is malformed.
pub(crate) fn peek_size(bytes: &[u8]) -> Option<RecordSize> {
    let (key, value, numbers) = parts(bytes)?;
    let field_bytes = element_bytes(record_bytes(key, value, &numbers));
    Some(RecordSize { content_bytes: key.len() + value.len(), field_bytes })
}

fn record_bytes(key: &[u8], value: &[u8], numbers: &KeyValue) -> usize {
    let of_number = |number: i64| if number == 0 { 0 } else { 1 + varint_bytes(number as u64) };
    let of_bytes = |bytes: &[u8]| if bytes.is_empty() { 0 } else { element_bytes(bytes.len()) };
    let numbers = [numbers.create_revision, numbers.mod_revision, numbers.version, numbers.lease.0];
    of_bytes(key) + of_bytes(value) + numbers.into_iter().map(of_number).sum::<usize>()
}

/// Returns the size of a field with its tag and length.
fn element_bytes(content_bytes: usize) -> usize {
    1 + varint_bytes(content_bytes as u64) + content_bytes
}

fn varint_bytes(number: u64) -> usize {
    (number | 1).ilog2() as usize / 7 + 1
}

/// Decodes a record; its key and value share the memory of `bytes`. Returns `None` if `bytes` is malformed.
pub fn decode_key_value(bytes: &Bytes) -> Option<KeyValue> {
    let (key, value, numbers) = parts(bytes)?;
    Some(KeyValue { key: bytes.slice_ref(key), value: bytes.slice_ref(value), ..numbers })
}

/// Like [`decode_key_value`], with one reference to the bytes less to count.
pub(crate) fn into_key_value(mut bytes: Bytes) -> Option<KeyValue> {
    let (key, value, numbers) = parts(&bytes)?;
    let key = bytes.slice_ref(key);
    let value_start = value.as_ptr().addr() - bytes.as_ptr().addr();
    bytes.truncate(value_start + value.len());
    bytes.advance(value_start);
    Some(KeyValue { key, value: bytes, ..numbers })
}

/// Returns the key of the record in `bytes`, and a `KeyValue` with only the numeric fields set.
#[cfg(feature = "rocks")]
pub(crate) fn peek_numbers(bytes: &[u8]) -> Option<(&[u8], KeyValue)> {
    parts(bytes).map(|(key, _, numbers)| (key, numbers))
}

/// Returns the key, the value, and a `KeyValue` with only the numeric fields set.
fn parts(bytes: &[u8]) -> Option<(&[u8], &[u8], KeyValue)> {
    let mut key = &bytes[..0];
    let mut value = &bytes[..0];
    let mut kv = KeyValue::default();
    for_fields(bytes, |field, found| match (field, found) {
        (1, Value::Bytes(found)) => key = found,
        (2, Value::Number(number)) => kv.create_revision = number as i64,
        (3, Value::Number(number)) => kv.mod_revision = number as i64,
        (4, Value::Number(number)) => kv.version = number as i64,
        (5, Value::Bytes(found)) => value = found,
        (6, Value::Number(number)) => kv.lease = LeaseId(number as i64),
        _ => {}
    })?;
    Some((key, value, kv))
}

/// Returns only the key and version of the record in `bytes`. Counting keys and erasing versions need no other fields.
pub(crate) fn peek_key_value(bytes: &[u8]) -> Option<(&[u8], i64)> {
    let mut key = &bytes[..0];
    let mut version = 0;
    for_fields(bytes, |field, value| match (field, value) {
        (1, Value::Bytes(found)) => key = found,
        (4, Value::Number(number)) => version = number as i64,
        _ => {}
    })?;
    Some((key, version))
}

/// Encodes a lease.
pub fn encode_lease(lease: &Lease) -> Vec<u8> {
    let mut out = Vec::with_capacity(24);
    field_number(&mut out, 1, lease.id.0);
    field_number(&mut out, 2, lease.ttl_s);
    field_number(&mut out, 3, lease.remaining_s);
    out
}

/// Decodes a lease. Returns `None` if `bytes` is malformed.
pub fn decode_lease(bytes: &[u8]) -> Option<Lease> {
    let mut lease = Lease { id: LeaseId::NONE, ttl_s: 0, remaining_s: 0 };
    for_fields(bytes, |field, value| match (field, value) {
        (1, Value::Number(number)) => lease.id = LeaseId(number as i64),
        (2, Value::Number(number)) => lease.ttl_s = number as i64,
        (3, Value::Number(number)) => lease.remaining_s = number as i64,
        _ => {}
    })?;
    Some(lease)
}

pub(super) fn field_number(out: &mut Vec<u8>, field: u64, value: i64) {
    if value != 0 {
        put_u64(out, (field << 3) | VARINT);
        put_u64(out, value as u64);
    }
}

pub(super) fn field_bytes(out: &mut Vec<u8>, field: u64, value: &[u8]) {
    if !value.is_empty() {
        put_u64(out, (field << 3) | BYTES);
        put_bytes(out, value);
    }
}

/// Appends a nested message or an element of a repeated field, which is written even if it is empty.
pub(super) fn field_message(out: &mut Vec<u8>, field: u64, message: &[u8]) {
    put_u64(out, (field << 3) | BYTES);
    put_bytes(out, message);
}

pub(crate) enum Value<'a> {
    Number(u64),
    Bytes(&'a [u8]),
    Other,
}

/// Calls `each` with every field in order. Returns `None` if the bytes are not a message.
pub(crate) fn for_fields<'a>(mut rest: &'a [u8], mut each: impl FnMut(u64, Value<'a>)) -> Option<()> {
    while !rest.is_empty() {
        let (tag, tag_bytes) = read_u64(rest)?;
        rest = &rest[tag_bytes..];
        let (value, value_bytes) = field_value(tag & 7, rest)?;
        rest = &rest[value_bytes..];
        each(tag >> 3, value);
    }
    Some(())
}

/// Returns the value at the front of `rest` and its length in bytes.
fn field_value(wire_type: u64, rest: &[u8]) -> Option<(Value<'_>, usize)> {
    match wire_type {
        VARINT => read_u64(rest).map(|(number, length)| (Value::Number(number), length)),
        BYTES => {
            let (length, head) = read_u64(rest)?;
            let end = head.checked_add(usize::try_from(length).ok()?)?;
            Some((Value::Bytes(rest.get(head..end)?), end))
        }
        1 => rest.get(..8).map(|_| (Value::Other, 8)),
        5 => rest.get(..4).map(|_| (Value::Other, 4)),
        _ => None,
    }
}
