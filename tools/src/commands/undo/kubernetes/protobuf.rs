//! Turns Kubernetes' protobuf into the JSON that its own encoder would give.
//!
//! The rules are those of Go's structs, and not protobuf's own mapping to JSON. A field that the table lacks is named by its
//! number, as in `#17`.
use std::borrow::Cow;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use jiff::Timestamp;
use serde_json::{Map, Value};

use super::cbor;
use super::object::FieldPath;
use super::schema::{FieldSchema, FieldShape, FieldType, MessageSchema, UnsetField};
use super::wire::{WireValue, bytes_field, fields, integer_field, take_field};

/// How the name of a field begins if the table lacks it. No name or key of a built-in object begins like that.
pub(super) const UNKNOWN_FIELD: char = '#';

/// A message whose fields are decoded when they are needed.
pub(super) struct EncodedMessage<'a> {
    pub(super) bytes: Cow<'a, [u8]>,
    pub(super) schema: &'static MessageSchema,
    /// These are empty for a part of an object.
    pub(super) api_version: String,
    pub(super) kind: String,
}

/// One value of a field: an item of a list, or an entry of a map.
pub(super) struct EncodedValue<'a> {
    pub(super) value: WireValue<'a>,
    pub(super) field: &'static FieldSchema,
}

impl EncodedMessage<'_> {
    /// Returns the values at a path, through every list on the way.
    pub(super) fn leaves(&self, path: FieldPath) -> Vec<EncodedValue<'_>> {
        let mut found = Vec::new();
        add_leaves(&self.bytes, self.schema, path, &mut found);
        found
    }

    /// Returns `None` if the message is malformed.
    pub(super) fn to_json(&self) -> Option<Value> {
        let mut object = message_json(&self.bytes, self.schema)?;
        object.insert("apiVersion".to_owned(), self.api_version.clone().into());
        object.insert("kind".to_owned(), self.kind.clone().into());
        Some(object.into())
    }
}

fn add_leaves<'a>(
    message: &'a [u8],
    schema: &'static MessageSchema,
    path: &str,
    found: &mut Vec<EncodedValue<'a>>,
) {
    let (name, rest) = path.split_once('.').unwrap_or((path, ""));
    let Some(field) = schema.field(name) else { return };

    for value in fields(message, field.number) {
        if rest.is_empty() {
            found.push(EncodedValue { value, field });
        } else if let (Some(inner), Some(schema)) = (value.bytes(), field.message()) {
            add_leaves(inner, schema, rest, found);
        }
    }
}

impl<'a> EncodedValue<'a> {
    pub(super) fn to_json(&self) -> Option<Value> {
        element_json(self.value, self.field.element)
    }

    pub(super) fn as_message(&self) -> Option<EncodedMessage<'a>> {
        Some(EncodedMessage {
            bytes: self.value.bytes()?.into(),
            schema: self.field.message()?,
            api_version: String::new(),
            kind: String::new(),
        })
    }

    /// Returns the key and the value of an entry of a map.
    pub(super) fn as_entry(&self) -> Option<(&'a [u8], WireValue<'a>)> {
        let entry = self.value.bytes()?;
        Some((bytes_field(entry, 1)?, fields(entry, 2).next().unwrap_or(WireValue::Bytes(&[]))))
    }

    /// Returns a time in seconds since 1970.
    pub(super) fn as_seconds(&self) -> Option<i64> {
        integer_field(self.value.bytes()?, 1)
    }
}

fn message_json(mut message: &[u8], schema: &'static MessageSchema) -> Option<Map<String, Value>> {
    let mut object = Map::new();
    while !message.is_empty() {
        let (number, value) = take_field(&mut message)?;
        match schema.numbered(number) {
            Some(field) => add_field(&mut object, &EncodedValue { value, field })?,
            None => add_unknown_field(&mut object, number, value),
        }
    }

    for field in schema.fields.iter().filter(|field| field.unset == UnsetField::Null) {
        object.entry(field.name).or_insert(Value::Null);
    }
    Some(object)
}

fn add_field(object: &mut Map<String, Value>, encoded: &EncodedValue<'_>) -> Option<()> {
    let field = encoded.field;
    match field.shape {
        FieldShape::One => {
            let value = encoded.to_json()?;
            if field.unset != UnsetField::Omitted || !is_zero(&value) {
                object.insert(field.name.to_owned(), value);
            }
        }
        FieldShape::List => {
            let list = object.entry(field.name).or_insert_with(|| Value::Array(Vec::new()));
            list.as_array_mut()?.push(encoded.to_json()?);
        }
        FieldShape::Map => {
            let (key, value) = encoded.as_entry()?;
            let map = object.entry(field.name).or_insert_with(|| Map::new().into());
            map.as_object_mut()?
                .insert(String::from_utf8_lossy(key).into(), element_json(value, field.element)?);
        }
        FieldShape::Inline => object.extend(message_json(encoded.value.bytes()?, field.message()?)?),
    }
    Some(())
}

/// Nothing tells whether such a field is a list, so it always becomes one.
fn add_unknown_field(object: &mut Map<String, Value>, number: u64, value: WireValue<'_>) {
    let shown: Value = match value {
        WireValue::Varint(number) => number.into(),
        WireValue::Bytes(bytes) => bytes.escape_ascii().to_string().into(),
    };
    let values = object.entry(format!("{UNKNOWN_FIELD}{number}")).or_insert_with(|| Value::Array(Vec::new()));
    values.as_array_mut().into_iter().for_each(|values| values.push(shown.clone()));
}

fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(is_set) => !is_set,
        Value::Number(_) => *value == 0,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_zero),
    }
}

fn element_json(value: WireValue<'_>, element: FieldType) -> Option<Value> {
    let text_field = |number: u64| {
        Some(fields(value.bytes()?, number).next().and_then(WireValue::text).unwrap_or_default())
    };

    Some(match element {
        FieldType::Bool => (value.integer()? != 0).into(),
        FieldType::Bytes => BASE64_STANDARD.encode(value.bytes()?).into(),
        FieldType::Int => value.integer()?.into(),
        FieldType::IntOrString if integer_field(value.bytes()?, 1) == Some(1) => text_field(3)?.into(),
        FieldType::IntOrString => integer_field(value.bytes()?, 2).unwrap_or(0).into(),
        FieldType::Message(name) => message_json(value.bytes()?, MessageSchema::named(name))?.into(),
        FieldType::MicroTime => time_json(value.bytes()?, 6)?,
        FieldType::Quantity => text_field(1)?.into(),
        FieldType::Raw => match bytes_field(value.bytes()?, 1) {
            None | Some([]) => Value::Null,
            Some(raw) => serde_json::from_slice(raw).ok().or_else(|| cbor::decode(raw))?,
        },
        FieldType::String => value.text()?.into(),
        FieldType::Strings => fields(value.bytes()?, 1).map(WireValue::text).collect::<Option<_>>()?,
        FieldType::Time => time_json(value.bytes()?, 0)?,
    })
}

/// `digits` is the number of those after the seconds.
fn time_json(message: &[u8], digits: usize) -> Option<Value> {
    if message.is_empty() {
        return Some(Value::Null);
    }
    let nanoseconds = i32::try_from(integer_field(message, 2).unwrap_or(0)).ok()?;
    let time = Timestamp::new(integer_field(message, 1).unwrap_or(0), nanoseconds).ok()?;
    Some(format!("{time:.digits$}").into())
}
