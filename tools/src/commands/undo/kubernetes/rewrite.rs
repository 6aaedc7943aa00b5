//! The edits that a live write makes to stored objects. Everything else stays as it is.
use ciborium::Value as Cbor;
use serde_json::Value;

use super::object::{
    CBOR_MAGIC, FieldPath, GENERATION, OBJECT_IN_ENVELOPE, PROTOBUF_MAGIC, StoredObject, unpacked,
};
use super::protobuf::EncodedMessage;
use super::wire::{WireValue, all_fields, push_field, with_field};

const STATUS: FieldPath = "status";
const BITMAP: FieldPath = "data";
const FINALIZERS: FieldPath = "metadata.finalizers";
/// The fields of the metadata that a deletion changes, and the finalizers that it adds.
const DELETION_FIELDS: [&str; 3] = ["deletionGracePeriodSeconds", "deletionTimestamp", "finalizers"];
const DELETION_FINALIZERS: [&str; 3] =
    ["customresourcecleanup.apiextensions.k8s.io", "foregroundDeletion", "orphan"];

/// Returns an object with another `metadata.generation`; `None` if it cannot be decoded.
pub(crate) fn with_generation(value: &[u8], generation: u64) -> Option<Vec<u8>> {
    let value = unpacked(value)?;
    if value.starts_with(PROTOBUF_MAGIC) {
        protobuf_with(&value, GENERATION, WireValue::Varint(generation))
    } else if let Some(object) = value.strip_prefix(CBOR_MAGIC) {
        cbor_with(object, GENERATION, generation.into())
    } else {
        json_with_generation(std::str::from_utf8(&value).ok()?, generation)
    }
}

/// Returns an object with the status of another version of it; `None` if that has none, or has another API version.
pub(crate) fn with_status_of(value: &[u8], other: &[u8]) -> Option<Vec<u8>> {
    let value = unpacked(value)?;
    let other = StoredObject::decode(other);
    let object = StoredObject::decode(&value);
    if object.api_version() != other.api_version() {
        return None;
    }

    match (object, &other) {
        (StoredObject::Protobuf(_), StoredObject::Protobuf(other)) => {
            protobuf_with(&value, STATUS, other.leaves(STATUS).first()?.value)
        }
        (StoredObject::Tree(mut tree), StoredObject::Tree(other)) => {
            let status = other.get(STATUS)?;
            if let Some(object) = value.strip_prefix(CBOR_MAGIC) {
                return cbor_with(object, STATUS, Cbor::serialized(status).ok()?);
            }
            tree.as_object_mut()?.insert(STATUS.to_owned(), Value::clone(status));
            serde_json::to_vec(&tree).ok()
        }
        _ => None,
    }
}

/// Returns a terminating object without its deletion, and with the finalizers that an earlier version had.
pub(crate) fn without_deletion(value: &[u8], earlier: &[u8]) -> Option<Vec<u8>> {
    let value = unpacked(value)?;
    let object = StoredObject::decode(&value);
    let earlier = StoredObject::decode(earlier);

    let mut finalizers = earlier.all(FINALIZERS);
    let added =
        object.all(FINALIZERS).into_iter().filter(|name| !DELETION_FINALIZERS.contains(&name.as_str()));
    finalizers.extend(added.filter(|name| !finalizers.contains(name)).collect::<Vec<_>>());

    match (object, &earlier) {
        (StoredObject::Protobuf(object), StoredObject::Protobuf(earlier)) => {
            let metadata = object.leaves("metadata").first()?.as_message()?;
            let whole = protobuf_with(
                &value,
                "metadata",
                WireValue::Bytes(&metadata_without_deletion(&metadata, &finalizers)?),
            )?;

            // The spec of a namespace has only finalizers.
            let spec =
                earlier.leaves("spec").first().map(|spec| spec.value).filter(|_| earlier.kind == "Namespace");
            spec.map_or(Some(whole.clone()), |spec| protobuf_with(&whole, "spec", spec))
        }
        // The API server reads JSON also where it writes CBOR.
        (StoredObject::Tree(mut tree), StoredObject::Tree(earlier)) => {
            let metadata = tree["metadata"].as_object_mut()?;
            metadata.retain(|name, _| !DELETION_FIELDS.contains(&name.as_str()));
            metadata.extend((!finalizers.is_empty()).then(|| ("finalizers".to_owned(), finalizers.into())));
            if tree["kind"] == "Namespace" {
                tree["spec"] = earlier["spec"].clone();
            }
            serde_json::to_vec(&tree).ok()
        }
        _ => None,
    }
}

fn metadata_without_deletion(metadata: &EncodedMessage, finalizers: &[String]) -> Option<Vec<u8>> {
    let is_of_deletion = |number: u64| {
        metadata.schema.numbered(number).is_some_and(|field| DELETION_FIELDS.contains(&field.name))
    };
    let mut kept = Vec::new();
    for (number, field) in all_fields(&metadata.bytes).filter(|(number, _)| !is_of_deletion(*number)) {
        push_field(&mut kept, number, field);
    }
    for name in finalizers {
        push_field(&mut kept, metadata.schema.field("finalizers")?.number, WireValue::Bytes(name.as_bytes()));
    }
    Some(kept)
}

fn protobuf_with(value: &[u8], path: FieldPath, new: WireValue<'_>) -> Option<Vec<u8>> {
    let StoredObject::Protobuf(object) = StoredObject::decode(value) else { return None };
    let mut numbers = vec![OBJECT_IN_ENVELOPE];
    numbers.extend(object.schema.numbers(path)?);

    let envelope = with_field(value.strip_prefix(PROTOBUF_MAGIC)?, &numbers, new)?;
    Some([PROTOBUF_MAGIC, &envelope].concat())
}

/// Edits the text, because a round trip through a parser could change a number. Other fields may have the same name.
fn json_with_generation(object: &str, generation: u64) -> Option<Vec<u8>> {
    let generation_of = |text: &str| StoredObject::decode(text.as_bytes()).first(GENERATION);
    let old = format!("\"generation\":{}", generation_of(object)?);

    let mut edits = object
        .match_indices(&old)
        .map(|(at, _)| format!("{}\"generation\":{generation}{}", &object[..at], &object[at + old.len()..]));
    edits.find(|edited| generation_of(edited) == Some(generation.to_string())).map(String::into_bytes)
}

fn cbor_with(object: &[u8], path: FieldPath, new: Cbor) -> Option<Vec<u8>> {
    let mut object: Cbor = ciborium::from_reader(object).ok()?;
    *path.split('.').try_fold(&mut object, cbor_field)? = new;

    let mut encoded = CBOR_MAGIC.to_vec();
    ciborium::into_writer(&object, &mut encoded).ok()?;
    Some(encoded)
}

/// Adds the field if it is missing.
fn cbor_field<'a>(map: &'a mut Cbor, name: &str) -> Option<&'a mut Cbor> {
    let is_named =
        |key: &Cbor| key.as_text() == Some(name) || key.as_bytes().is_some_and(|key| key == name.as_bytes());
    let entries = map.as_map_mut()?;
    if !entries.iter().any(|(key, _)| is_named(key)) {
        entries.push((name.into(), Cbor::Null));
    }
    entries.iter_mut().find(|(key, _)| is_named(key)).map(|(_, value)| value)
}

/// Returns a `RangeAllocation` in which these offsets are taken. Its bitmap is one big-endian integer.
pub(super) fn with_offsets_taken(value: &[u8], offsets: &[usize]) -> Option<Vec<u8>> {
    let value = unpacked(value)?;
    let StoredObject::Protobuf(table) = StoredObject::decode(&value) else { return None };

    let mut bitmap =
        table.leaves(BITMAP).first().and_then(|leaf| leaf.value.bytes()).unwrap_or_default().to_vec();
    bitmap.reverse();
    for offset in offsets {
        bitmap.resize(bitmap.len().max(offset / 8 + 1), 0);
        bitmap[offset / 8] |= 1 << (offset % 8);
    }
    bitmap.reverse();

    protobuf_with(&value, BITMAP, WireValue::Bytes(&bitmap))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_generation_changes_in_each_encoding() {
        let cases: [(&[u8], &[u8]); 3] = [
            (
                b"k8s\0\x12\x09\x0a\x05\x0a\x01a\x38\x01\x12\x00\x1a\x00",
                b"k8s\0\x12\x0a\x0a\x06\x0a\x01a\x38\xc8\x01\x12\x00\x1a\x00",
            ),
            (
                br#"{"data":{"generation":1,"x":0.1000},"metadata":{"generation":1}}"#,
                br#"{"data":{"generation":1,"x":0.1000},"metadata":{"generation":200}}"#,
            ),
            (
                b"\xd9\xd9\xf7\xa1\x48metadata\xa1\x4ageneration\x01",
                b"\xd9\xd9\xf7\xa1\x48metadata\xa1\x4ageneration\x18\xc8",
            ),
        ];
        for (old, new) in cases {
            assert_eq!(with_generation(old, 200).as_deref(), Some(new), "{}", old.escape_ascii());
        }
        assert_eq!(with_generation(b"k8s:enc:aescbc:v1:key:x", 200), None);
    }

    /// Returns an object of the core group, which is shorter than 100 bytes, in its envelope.
    fn stored(kind: &str, message: &[u8]) -> Vec<u8> {
        let length = kind.len() as u8;
        let names = [&[0x0a, length + 6, 0x0a, 2, b'v', b'1', 0x12, length], kind.as_bytes()].concat();
        [PROTOBUF_MAGIC, &names, &[0x12, message.len() as u8], message].concat()
    }

    #[test]
    fn an_old_version_takes_the_current_status_in_each_encoding() {
        let node = |cidr: u8, phase: u8| stored("Node", &[0x12, 3, 0x0a, 1, cidr, 0x1a, 3, 0x1a, 1, phase]);
        let json = |spec: u8, status: u8| format!(r#"{{"spec":{spec},"status":{status}}}"#).into_bytes();
        let cbor = |spec: u8, status: u8| {
            [b"\xd9\xd9\xf7\xa2\x44spec", &[spec][..], b"\x46status", &[status]].concat()
        };

        for encode in [node, json, cbor] {
            assert_eq!(with_status_of(&encode(1, 1), &encode(2, 2)), Some(encode(1, 2)));
        }
        let secret = |entry: u8| stored("Secret", &[0x1a, 1, entry]);
        assert_eq!(with_status_of(&secret(1), &secret(2)), None, "its third field is its type");
    }

    #[test]
    fn a_cancelled_deletion_keeps_later_edits_and_gets_its_finalizers_back() {
        let earlier = stored("ConfigMap", b"\x0a\x06\x0a\x01a\x72\x01f");
        let terminating =
            stored("ConfigMap", b"\x0a\x14\x0a\x01b\x4a\x02\x08\x01\x50\x00\x72\x06orphan\x72\x01g");
        assert_eq!(
            without_deletion(&terminating, &earlier),
            Some(stored("ConfigMap", b"\x0a\x09\x0a\x01b\x72\x01f\x72\x01g"))
        );
    }

    #[test]
    fn an_offset_is_a_bit_of_a_big_endian_integer() {
        let taken = with_offsets_taken(&stored("RangeAllocation", b"\x1a\x01\x01"), &[9]);
        assert_eq!(taken, Some(stored("RangeAllocation", b"\x1a\x02\x02\x01")));
    }
}
