//! Reads individual fields of a stored Kubernetes object encoded as protobuf, JSON or CBOR, which may be compressed.
use std::borrow::Cow;

use jiff::Timestamp;
use serde_json::Value;

use super::protobuf::{EncodedMessage, EncodedValue};
use super::schema::MessageSchema;
use super::wire::bytes_field;
use super::{cbor, compression, encryption};

/// The names of a field and of those around it, with dots in between.
pub(super) type FieldPath = &'static str;

pub(super) const UID: FieldPath = "metadata.uid";
pub(super) const GENERATION: FieldPath = "metadata.generation";
pub(super) const LABELS: FieldPath = "metadata.labels";
pub(super) const ANNOTATIONS: FieldPath = "metadata.annotations";
pub(super) const OWNER_UIDS: FieldPath = "metadata.ownerReferences.uid";
pub(super) const DELETION_TIMESTAMP: FieldPath = "metadata.deletionTimestamp";

pub(super) const CBOR_MAGIC: &[u8] = b"\xd9\xd9\xf7";
/// A `runtime.Unknown` follows, whose first field has the API version and the kind, and whose second has the object.
pub(super) const PROTOBUF_MAGIC: &[u8] = b"k8s\0";
const NAMES_IN_ENVELOPE: u64 = 1;
pub(super) const OBJECT_IN_ENVELOPE: u64 = 2;

/// A decoded value.
pub(super) enum StoredObject<'a> {
    Protobuf(EncodedMessage<'a>),
    /// JSON or CBOR.
    Tree(Value),
    /// Encrypted at rest with this provider and key, such as `aescbc:v1:key1`.
    Encrypted(String),
    Unreadable,
}

/// Returns the UID of a stored object, unless that is encrypted.
pub(crate) fn uid_of(value: &[u8]) -> Option<String> {
    StoredObject::decode(value).first(UID)
}

impl StoredObject<'_> {
    pub(super) fn decode(value: &[u8]) -> StoredObject<'_> {
        if !value.starts_with(compression::MAGIC) {
            return StoredObject::decode_plain(value);
        }

        match compression::unpack(value).as_deref().map(StoredObject::decode_plain) {
            Some(StoredObject::Protobuf(EncodedMessage { bytes, schema, api_version, kind })) => {
                StoredObject::Protobuf(EncodedMessage {
                    bytes: bytes.into_owned().into(),
                    schema,
                    api_version,
                    kind,
                })
            }
            Some(StoredObject::Tree(tree)) => StoredObject::Tree(tree),
            _ => StoredObject::Unreadable,
        }
    }

    fn decode_plain(value: &[u8]) -> StoredObject<'_> {
        let decoded = if let Some(key) = encryption::key_name(value) {
            Some(StoredObject::Encrypted(key))
        } else if let Some(envelope) = value.strip_prefix(PROTOBUF_MAGIC) {
            open_envelope(envelope).map(StoredObject::Protobuf)
        } else if value.starts_with(CBOR_MAGIC) {
            cbor::decode(value).map(StoredObject::Tree)
        } else {
            serde_json::from_slice(value).ok().map(StoredObject::Tree)
        };
        decoded.unwrap_or(StoredObject::Unreadable)
    }

    /// Returns the values of a field as text, traversing every list along the path. Omits `""` and 0, which mean unset.
    pub(super) fn all(&self, path: FieldPath) -> Vec<String> {
        match self {
            StoredObject::Protobuf(message) => {
                message.leaves(path).iter().filter_map(|leaf| text_of(&leaf.to_json()?)).collect()
            }
            StoredObject::Tree(tree) => in_tree(tree, path).into_iter().filter_map(text_of).collect(),
            StoredObject::Encrypted(_) | StoredObject::Unreadable => Vec::new(),
        }
    }

    pub(super) fn first(&self, path: FieldPath) -> Option<String> {
        self.all(path).into_iter().next()
    }

    /// Like [`StoredObject::all`], for a field that has fields itself.
    pub(super) fn parts(&self, path: FieldPath) -> Vec<StoredObject<'_>> {
        match self {
            StoredObject::Protobuf(message) => message
                .leaves(path)
                .iter()
                .filter_map(EncodedValue::as_message)
                .map(StoredObject::Protobuf)
                .collect(),
            StoredObject::Tree(tree) => {
                in_tree(tree, path).into_iter().cloned().map(StoredObject::Tree).collect()
            }
            StoredObject::Encrypted(_) | StoredObject::Unreadable => Vec::new(),
        }
    }

    /// Returns an entry of a map of strings, such as a label.
    pub(super) fn entry(&self, map: FieldPath, name: &str) -> Option<String> {
        match self {
            StoredObject::Protobuf(message) => {
                let entries = message.leaves(map);
                entries
                    .iter()
                    .filter_map(EncodedValue::as_entry)
                    .find(|(key, _)| *key == name.as_bytes())?
                    .1
                    .text()
            }
            StoredObject::Tree(tree) => text_of(&in_tree(tree, map).first()?[name]),
            StoredObject::Encrypted(_) | StoredObject::Unreadable => None,
        }
    }

    /// Returns a time in seconds since 1970.
    pub(super) fn time(&self, path: FieldPath) -> Option<u64> {
        let seconds = match self {
            StoredObject::Protobuf(message) => message.leaves(path).first()?.as_seconds()?,
            _ => self.first(path)?.parse::<Timestamp>().ok()?.as_second(),
        };
        seconds.try_into().ok()
    }

    /// Returns a number that grows with what a field contains.
    pub(super) fn size(&self, path: FieldPath) -> usize {
        fn count(tree: &Value) -> usize {
            tree.as_object().map_or(0, |fields| fields.values().map(|inner| 1 + count(inner)).sum())
        }
        match self {
            StoredObject::Protobuf(message) => {
                message.leaves(path).iter().filter_map(|leaf| leaf.value.bytes()).map(<[u8]>::len).sum()
            }
            StoredObject::Tree(tree) => in_tree(tree, path).into_iter().map(count).sum(),
            StoredObject::Encrypted(_) | StoredObject::Unreadable => 0,
        }
    }

    pub(super) fn is_terminating(&self) -> bool {
        self.first(DELETION_TIMESTAMP).is_some()
    }

    pub(super) fn api_version(&self) -> Option<&str> {
        match self {
            StoredObject::Protobuf(message) => {
                Some(message.api_version.as_str()).filter(|text| !text.is_empty())
            }
            StoredObject::Tree(tree) => tree["apiVersion"].as_str(),
            StoredObject::Encrypted(_) | StoredObject::Unreadable => None,
        }
    }

    pub(super) fn kind(&self) -> Option<&str> {
        match self {
            StoredObject::Protobuf(message) => Some(message.kind.as_str()).filter(|text| !text.is_empty()),
            StoredObject::Tree(tree) => tree["kind"].as_str(),
            StoredObject::Encrypted(_) | StoredObject::Unreadable => None,
        }
    }

    /// Returns whether any field named `namespace`, at any depth, has this value.
    pub(super) fn names_namespace(&self, name: &str) -> bool {
        fn search(tree: &Value, name: &str) -> bool {
            match tree {
                Value::Array(items) => items.iter().any(|item| search(item, name)),
                Value::Object(map) => {
                    tree["namespace"] == name || map.values().any(|item| search(item, name))
                }
                _ => false,
            }
        }
        match self {
            StoredObject::Protobuf(message) => message.to_json().is_some_and(|tree| search(&tree, name)),
            StoredObject::Tree(tree) => search(tree, name),
            StoredObject::Encrypted(_) | StoredObject::Unreadable => false,
        }
    }
}

fn open_envelope(envelope: &[u8]) -> Option<EncodedMessage<'_>> {
    let names = bytes_field(envelope, NAMES_IN_ENVELOPE).unwrap_or_default();
    let name =
        |number: u64| String::from_utf8_lossy(bytes_field(names, number).unwrap_or_default()).into_owned();
    let api_version = name(1);
    let kind = name(2);

    let bytes = bytes_field(envelope, OBJECT_IN_ENVELOPE)?.into();
    Some(EncodedMessage { bytes, schema: MessageSchema::of_kind(&api_version, &kind), api_version, kind })
}

/// Returns whether a value is a Kubernetes object that is terminating.
pub(crate) fn is_being_deleted(value: &[u8]) -> bool {
    StoredObject::decode(value).is_terminating()
}

/// Returns a value as it was before the API server compressed it, if it did.
pub(super) fn unpacked(value: &[u8]) -> Option<Cow<'_, [u8]>> {
    if value.starts_with(compression::MAGIC) {
        compression::unpack(value).map(Cow::Owned)
    } else {
        Some(value.into())
    }
}

fn in_tree<'a>(tree: &'a Value, path: &str) -> Vec<&'a Value> {
    let (name, rest) = path.split_once('.').unwrap_or((path, ""));
    match tree {
        Value::Array(items) => items.iter().flat_map(|item| in_tree(item, path)).collect(),
        _ if path.is_empty() => vec![tree],
        Value::Object(_) => in_tree(&tree[name], rest),
        _ => Vec::new(),
    }
}

fn text_of(tree: &Value) -> Option<String> {
    match tree {
        Value::String(text) if !text.is_empty() => Some(text.clone()),
        Value::Number(number) if *tree != 0 => Some(number.to_string()),
        _ => None,
    }
}
