//! Splits a protobuf message into its fields, and replaces one of them. All other bytes stay as they are.
use prost::encoding::{decode_varint, encode_varint};

#[derive(Clone, Copy, Hash)]
pub(super) enum WireValue<'a> {
    Varint(u64),
    Bytes(&'a [u8]),
}

impl<'a> WireValue<'a> {
    pub(super) fn bytes(self) -> Option<&'a [u8]> {
        if let WireValue::Bytes(bytes) = self { Some(bytes) } else { None }
    }

    pub(super) fn integer(self) -> Option<i64> {
        if let WireValue::Varint(number) = self { Some(number.cast_signed()) } else { None }
    }

    pub(super) fn text(self) -> Option<String> {
        Some(String::from_utf8_lossy(self.bytes()?).into_owned())
    }
}

/// Returns the fields with this number.
pub(super) fn fields(message: &[u8], number: u64) -> impl Iterator<Item = WireValue<'_>> {
    all_fields(message).filter(move |(found, _)| *found == number).map(|(_, value)| value)
}

/// Returns the first string or message with this number.
pub(super) fn bytes_field(message: &[u8], number: u64) -> Option<&[u8]> {
    fields(message, number).find_map(WireValue::bytes)
}

pub(super) fn integer_field(message: &[u8], number: u64) -> Option<i64> {
    fields(message, number).find_map(WireValue::integer)
}

/// Returns the number and the value of each field, up to the first malformed one.
pub(super) fn all_fields(mut message: &[u8]) -> impl Iterator<Item = (u64, WireValue<'_>)> {
    std::iter::from_fn(move || take_field(&mut message))
}

/// Removes the first field from a message, and returns its number and its value.
pub(super) fn take_field<'a>(message: &mut &'a [u8]) -> Option<(u64, WireValue<'a>)> {
    let tag = decode_varint(message).ok()?;
    let length = match tag & 7 {
        0 => return Some((tag >> 3, WireValue::Varint(decode_varint(message).ok()?))),
        1 => 8,
        2 => usize::try_from(decode_varint(message).ok()?).ok()?,
        5 => 4,
        _ => return None,
    };
    Some((tag >> 3, WireValue::Bytes(message.split_off(..length)?)))
}

/// Returns a protobuf message in which the field at `path` has a new value. A field that is missing is appended.
pub(super) fn with_field(message: &[u8], path: &[u64], new: WireValue<'_>) -> Option<Vec<u8>> {
    let (number, inner_path) = path.split_first()?;
    let mut after = message;
    let mut before = message;
    let mut old: &[u8] = &[];
    while !after.is_empty() {
        let start = message.len() - after.len();
        let (found, value) = take_field(&mut after)?;
        if found == *number {
            before = &message[..start];
            old = value.bytes().unwrap_or_default();
            break;
        }
    }

    let mut edited = before.to_vec();
    if inner_path.is_empty() {
        push_field(&mut edited, *number, new);
    } else {
        push_field(&mut edited, *number, WireValue::Bytes(&with_field(old, inner_path, new)?));
    }
    edited.extend(after);
    Some(edited)
}

pub(super) fn push_field(message: &mut Vec<u8>, number: u64, value: WireValue<'_>) {
    match value {
        WireValue::Varint(integer) => {
            encode_varint(number << 3, message);
            encode_varint(integer, message);
        }
        WireValue::Bytes(bytes) => {
            encode_varint(number << 3 | 2, message);
            encode_varint(bytes.len() as u64, message);
            message.extend(bytes);
        }
    }
}
