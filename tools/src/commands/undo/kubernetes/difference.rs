//! Finds the fields in which two versions of an object differ, and prints them.
use std::collections::{BTreeSet, HashSet};
use std::fmt;

use serde_json::{Value, json};

use super::api_object::HIDDEN;
use super::protobuf::UNKNOWN_FIELD;
use crate::cli::report::printable;

/// The fields that may name the items of a list, best first. Custom resources use the same ones as built-in objects.
const ITEM_KEYS: [&str; 7] = ["name", "mountPath", "containerPort", "port", "uid", "key", "type"];
/// This annotation repeats the whole object.
pub(super) const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PathStep {
    Field(String),
    /// An item of a list. Its index is valid once all earlier differences are applied.
    Item {
        name: String,
        index: usize,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ObjectPath(pub(super) Vec<PathStep>);

impl ObjectPath {
    pub(super) fn field(&self, name: &str) -> ObjectPath {
        ObjectPath([&self.0[..], &[PathStep::Field(name.to_owned())]].concat())
    }

    pub(super) fn item(&self, name: &Value, index: usize) -> ObjectPath {
        let name = name.as_str().map_or_else(|| name.to_string(), str::to_owned);
        ObjectPath([&self.0[..], &[PathStep::Item { name, index }]].concat())
    }

    /// Returns the names of the fields, without the items.
    pub(super) fn names(&self) -> Vec<&str> {
        let names =
            self.0.iter().filter_map(|step| if let PathStep::Field(name) = step { Some(name) } else { None });
        names.map(String::as_str).collect()
    }
}

impl fmt::Display for ObjectPath {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, step) in self.0.iter().enumerate() {
            match step {
                PathStep::Field(name) if !name.contains(['.', '[', ' ']) => {
                    write!(out, "{}{}", if position == 0 { "" } else { "." }, printable(name.as_bytes()))?;
                }
                PathStep::Field(name) | PathStep::Item { name, .. } => {
                    write!(out, "[{}]", printable(name.as_bytes()))?
                }
            }
        }
        Ok(())
    }
}

/// `None` stands for a field or an item that is missing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Difference {
    pub(super) path: ObjectPath,
    pub(super) old: Option<Value>,
    pub(super) new: Option<Value>,
}

/// Returns the differences in the order in which they turn `old` into `new`.
pub(super) fn differences(old: &Value, new: &Value) -> Vec<Difference> {
    let mut found = Vec::new();
    add_differences(&ObjectPath::default(), Some(old), Some(new), &mut found);
    found
}

fn add_differences(path: &ObjectPath, old: Option<&Value>, new: Option<&Value>, found: &mut Vec<Difference>) {
    match (old, new) {
        _ if old == new => {}
        (Some(Value::Object(old)), Some(Value::Object(new))) => {
            for name in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
                add_differences(&path.field(name), old.get(name), new.get(name), found);
            }
        }
        (Some(Value::Array(old)), Some(Value::Array(new)))
            if let Some(key) = item_key(&[old, new]).filter(|key| has_same_order(old, new, key)) =>
        {
            for (index, item) in
                old.iter().enumerate().rev().filter(|(_, item)| named(new, key, item).is_none())
            {
                add_differences(&path.item(&item[key], index), Some(item), None, found);
            }
            for (index, item) in new.iter().enumerate() {
                add_differences(&path.item(&item[key], index), named(old, key, item), Some(item), found);
            }
        }
        _ => found.push(Difference { path: path.clone(), old: old.cloned(), new: new.cloned() }),
    }
}

/// Returns the field that tells the items apart in each version of a list. A list without one is a single value.
pub(super) fn item_key(lists: &[&[Value]]) -> Option<&'static str> {
    let is_unique = |list: &[Value], key: &str| {
        let names: HashSet<&Value> = list.iter().map(|item| &item[key]).collect();
        names.len() == list.len() && names.iter().all(|name| name.is_string() || name.is_number())
    };
    ITEM_KEYS.into_iter().find(|key| lists.iter().all(|list| is_unique(list, key)))
}

/// Returns the item of a list that has the same name as another.
pub(super) fn named<'a>(list: &'a [Value], key: &str, other: &Value) -> Option<&'a Value> {
    list.iter().find(|item| item[key] == other[key])
}

/// Returns whether the items that two lists share are in the same order.
pub(super) fn has_same_order(one: &[Value], other: &[Value], key: &str) -> bool {
    let shared = |list: &[Value], with: &[Value]| -> Vec<Value> {
        list.iter().filter(|item| named(with, key, item).is_some()).map(|item| item[key].clone()).collect()
    };
    shared(one, other) == shared(other, one)
}

impl Difference {
    /// Splits a field that was added or removed into the fields that it contains.
    pub(super) fn into_leaves(self) -> Vec<Difference> {
        let nothing = json!({});
        let inner = match (&self.old, &self.new, self.path.0.last()) {
            (Some(old @ Value::Object(_)), None, Some(PathStep::Field(_))) => differences(old, &nothing),
            (None, Some(new @ Value::Object(_)), Some(PathStep::Field(_))) => differences(&nothing, new),
            _ => Vec::new(),
        };
        if inner.is_empty() {
            return vec![self];
        }

        let below = |part: Difference| Difference {
            path: ObjectPath([&self.path.0[..], &part.path.0].concat()),
            ..part
        };
        inner.into_iter().map(below).flat_map(Difference::into_leaves).collect()
    }

    /// Hides the values, unless this field of a Secret cannot have any of its data.
    pub(super) fn hidden(self) -> Difference {
        match self.path.names()[..] {
            ["type" | "immutable"] => self,
            ["metadata", field, ..] if field != "annotations" => self,
            _ => Difference {
                old: self.old.map(|_| HIDDEN.into()),
                new: self.new.map(|_| HIDDEN.into()),
                ..self
            },
        }
    }

    /// Returns whether it changes or contains a field that is newer than this program.
    pub(super) fn has_unknown_field(&self) -> bool {
        fn is_unknown(name: &str) -> bool {
            name.strip_prefix(UNKNOWN_FIELD).is_some_and(|number| number.parse::<u64>().is_ok())
        }
        fn contains_unknown(value: &Value) -> bool {
            match value {
                Value::Array(items) => items.iter().any(contains_unknown),
                Value::Object(fields) => {
                    fields.iter().any(|(name, inner)| is_unknown(name) || contains_unknown(inner))
                }
                _ => false,
            }
        }
        self.path.names().into_iter().any(is_unknown)
            || self.old.iter().chain(&self.new).any(contains_unknown)
    }

    /// Returns one line, or for a text of several lines, those that differ.
    pub(crate) fn lines(&self) -> Vec<String> {
        let path = &self.path;
        match (&self.old, &self.new) {
            _ if path.names().last() == Some(&LAST_APPLIED) => vec![format!("{path}: changed")],
            (Some(Value::String(old)), Some(Value::String(new)))
                if old.contains('\n') && new.contains('\n') =>
            {
                [format!("{path}:")].into_iter().chain(changed_lines(old, new)).collect()
            }
            (old, new) => vec![format!("{path}: {} → {}", shown(old.as_ref()), shown(new.as_ref()))],
        }
    }

    pub(crate) fn json(&self) -> Value {
        json!({ "path": self.path.to_string(), "old": self.old, "new": self.new })
    }
}

/// A text has quotes only if it would look like something else without them.
fn shown(value: Option<&Value>) -> String {
    let text = match value {
        None => return "(none)".to_owned(),
        Some(Value::String(text))
            if text.trim() == text
                && !text.is_empty()
                && text.parse::<Value>().is_err()
                && text.parse::<f64>().is_err() =>
        {
            text.clone()
        }
        Some(value) => value.to_string(),
    };
    printable(text.as_bytes())
}

/// Returns the lines from the first that differs to the last.
fn changed_lines(old: &str, new: &str) -> Vec<String> {
    let old: Vec<&str> = old.split('\n').collect();
    let new: Vec<&str> = new.split('\n').collect();
    let head = old.iter().zip(&new).take_while(|(old, new)| old == new).count();
    let tail =
        old[head..].iter().rev().zip(new[head..].iter().rev()).take_while(|(old, new)| old == new).count();

    let marked = |mark: char, lines: &[&str]| -> Vec<String> {
        lines[head..lines.len() - tail]
            .iter()
            .map(|line| format!("  {mark} {}", printable(line.as_bytes())))
            .collect()
    };
    [marked('-', &old), marked('+', &new)].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn printed(old: &Value, new: &Value, change: impl Fn(Difference) -> Difference) -> String {
        let leaves = differences(old, new).into_iter().flat_map(Difference::into_leaves);
        leaves.flat_map(|leaf| change(leaf).lines()).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn each_difference_is_printed_where_a_reader_would_look_for_it() {
        let web =
            |image: &str| json!({ "containers": [{ "name": "log" }, { "name": "web", "image": image }] });
        for (old, new, expected) in [
            (web("nginx:1.27"), web("nginx:1.72"), "containers[web].image: nginx:1.27 → nginx:1.72"),
            (json!({}), json!({ "labels": { "a.io/b": "1" } }), "labels[a.io/b]: (none) → \"1\""),
            (json!({ "emptyDir": {} }), json!({}), "emptyDir: {} → (none)"),
            (json!({ "args": ["a"] }), json!({ "args": ["a", "b"] }), r#"args: ["a"] → ["a","b"]"#),
            (json!({ "file": "a\nb\nc\n" }), json!({ "file": "a\nx\nc\n" }), "file:\n  - b\n  + x"),
            (json!({ "a": "\u{1b}[2J" }), json!({ "a": "" }), r#"a: "\x1b[2J" → """#),
        ] {
            assert_eq!(printed(&old, &new, |difference| difference), expected);
        }
    }

    #[test]
    fn a_secret_shows_no_value_in_its_data_or_its_annotations() {
        let new = json!({ "data": { "a": "x" }, "metadata": { "annotations": { "copy": "x" }, "labels": { "b": "c" } } });
        assert_eq!(
            printed(&json!({ "metadata": {} }), &new, Difference::hidden),
            "data.a: (none) → (hidden)\nmetadata.annotations.copy: (none) → (hidden)\nmetadata.labels.b: (none) → c"
        );
    }
}
