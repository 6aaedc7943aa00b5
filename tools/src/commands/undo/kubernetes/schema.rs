//! The fields of Kubernetes' built-in objects. `tests/kubernetes/schema` generates their table, whose lines are:
//!
//! ```text
//!   kind API_VERSION KIND MESSAGE
//!   message MESSAGE
//!   NUMBER NAME SHAPE TYPE [null|omit]
//! ```
use std::collections::HashMap;
use std::sync::LazyLock;

use super::object::FieldPath;

/// All objects begin like this one.
const ANY_OBJECT: &str = "meta/v1.PartialObjectMetadata";

static SCHEMA: LazyLock<Schema> = LazyLock::new(|| Schema::parse(include_str!("generated/schema.txt")));

#[derive(Default)]
struct Schema {
    /// The name of each kind's message, by API version and kind.
    kinds: HashMap<&'static str, HashMap<&'static str, &'static str>>,
    messages: HashMap<&'static str, MessageSchema>,
}

#[derive(Default)]
pub(super) struct MessageSchema {
    pub(super) fields: Vec<FieldSchema>,
}

pub(super) struct FieldSchema {
    pub(super) number: u64,
    /// Its name in JSON.
    pub(super) name: &'static str,
    pub(super) shape: FieldShape,
    pub(super) element: FieldType,
    pub(super) unset: UnsetField,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FieldShape {
    One,
    List,
    /// Its keys are strings.
    Map,
    /// A message whose fields JSON shows among those of its parent.
    Inline,
}

#[derive(Clone, Copy)]
pub(super) enum FieldType {
    Bool,
    Bytes,
    Int,
    IntOrString,
    Message(&'static str),
    MicroTime,
    Quantity,
    /// JSON or CBOR.
    Raw,
    String,
    /// A list of strings in a message of its own.
    Strings,
    Time,
}

/// What JSON shows of a field without a value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum UnsetField {
    /// What protobuf has, which may be nothing or a zero.
    AsStored,
    /// `null`, if protobuf has nothing.
    Null,
    /// Nothing, even if protobuf has a zero.
    Omitted,
}

impl Schema {
    fn parse(table: &'static str) -> Schema {
        let mut schema = Schema::default();
        let mut message = "";
        for line in table.lines().filter(|line| !line.starts_with('#')) {
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["kind", api_version, kind, name] => {
                    schema.kinds.entry(api_version).or_default().insert(kind, name);
                }
                ["message", name] => {
                    message = name;
                    schema.messages.insert(name, MessageSchema::default());
                }
                ref words => {
                    schema.messages.entry(message).or_default().fields.push(FieldSchema::parse(words))
                }
            }
        }
        schema
    }
}

impl FieldSchema {
    fn parse(words: &[&'static str]) -> FieldSchema {
        let shape = match words[2] {
            "list" => FieldShape::List,
            "map" => FieldShape::Map,
            "inline" => FieldShape::Inline,
            _ => FieldShape::One,
        };
        let element = match words[3] {
            "bool" => FieldType::Bool,
            "bytes" => FieldType::Bytes,
            "int" => FieldType::Int,
            "int-or-string" => FieldType::IntOrString,
            "microtime" => FieldType::MicroTime,
            "quantity" => FieldType::Quantity,
            "raw" => FieldType::Raw,
            "string" => FieldType::String,
            "strings" => FieldType::Strings,
            "time" => FieldType::Time,
            name => FieldType::Message(name),
        };
        let unset = match words.get(4) {
            Some(&"null") => UnsetField::Null,
            Some(&"omit") => UnsetField::Omitted,
            _ => UnsetField::AsStored,
        };

        let number = words[0].parse().expect("a field of the table begins with its number");
        FieldSchema { number, name: words[1], shape, element, unset }
    }

    pub(super) fn message(&self) -> Option<&'static MessageSchema> {
        let FieldType::Message(name) = self.element else { return None };
        Some(MessageSchema::named(name))
    }
}

impl MessageSchema {
    /// Of a kind that is newer than the table, only the metadata is known.
    pub(super) fn of_kind(api_version: &str, kind: &str) -> &'static MessageSchema {
        let name = SCHEMA.kinds.get(api_version).and_then(|kinds| kinds.get(kind));
        MessageSchema::named(name.unwrap_or(&ANY_OBJECT))
    }

    pub(super) fn named(name: &str) -> &'static MessageSchema {
        &SCHEMA.messages[name]
    }

    pub(super) fn field(&self, name: &str) -> Option<&FieldSchema> {
        self.fields.iter().find(|field| field.name == name)
    }

    pub(super) fn numbered(&self, number: u64) -> Option<&FieldSchema> {
        self.fields.iter().find(|field| field.number == number)
    }

    /// Returns the number of each field on a path.
    pub(super) fn numbers(&self, path: FieldPath) -> Option<Vec<u64>> {
        let mut numbers = Vec::new();
        let mut message = Some(self);
        for name in path.split('.') {
            let field = message?.field(name)?;
            numbers.push(field.number);
            message = field.message();
        }
        Some(numbers)
    }
}
