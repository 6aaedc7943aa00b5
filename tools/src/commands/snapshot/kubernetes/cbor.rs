//! Decodes the subset of CBOR (RFC 8949) that kube-apiserver stores, which uses definite lengths and encodes text as
//! byte strings.
use serde_json::Value;

/// The maximum nesting depth, as in serde_json; limits stack usage.
const DEPTH_MAX: usize = 128;

/// Returns the first item as JSON, with null for floats, booleans and negative numbers; `None` if it is malformed.
pub(super) fn decode(mut bytes: &[u8]) -> Option<Value> {
    item(&mut bytes, DEPTH_MAX)
}

fn item(bytes: &mut &[u8], depth: usize) -> Option<Value> {
    let depth = depth.checked_sub(1)?;
    let head = *bytes.split_off_first()?;
    let argument = match head & 0x1f {
        small @ 0..24 => u64::from(small),
        size @ 24..28 => {
            let digits = bytes.split_off(..1 << (size - 24))?;
            digits.iter().fold(0, |number, digit| number << 8 | u64::from(*digit))
        }
        _ => return None,
    };

    match head >> 5 {
        0 => Some(argument.into()),
        2 | 3 => Some(String::from_utf8_lossy(bytes.split_off(..usize::try_from(argument).ok()?)?).into()),
        4 => (0..argument).map(|_| item(bytes, depth)).collect(),
        5 => {
            let entry = |_| Some((item(bytes, depth)?.as_str()?.to_owned(), item(bytes, depth)?));
            (0..argument).map(entry).collect()
        }
        // A tag, followed by its item.
        6 => item(bytes, depth),
        _ => Some(Value::Null),
    }
}
