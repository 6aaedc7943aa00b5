//! A stored object as the API server shows it.
use serde_json::Value;

use super::definition::convert_to_served;
use super::difference::{Difference, differences};
use super::facts::{BOOKKEEPING, ROLLOUT_ANNOTATIONS};
use super::object::StoredObject;

/// The fields of the metadata that only the API server sets, besides its bookkeeping.
const LIFE_CYCLE: [&str; 5] =
    ["creationTimestamp", "deletionGracePeriodSeconds", "deletionTimestamp", "selfLink", "uid"];
/// What stands in place of a Secret's value.
pub(super) const HIDDEN: &str = "(hidden)";

/// Whether the owner has asked to see the values of Secrets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SecretValues {
    Hidden,
    Shown,
}

impl SecretValues {
    pub(crate) fn of_flag(is_set: bool) -> SecretValues {
        if is_set { SecretValues::Shown } else { SecretValues::Hidden }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct ApiObject {
    pub(crate) json: Value,
}

impl ApiObject {
    /// Returns `None` for a value that is encrypted, or is no object.
    pub(crate) fn of(value: &[u8]) -> Option<ApiObject> {
        let mut json = match StoredObject::decode(value) {
            StoredObject::Protobuf(message) => message.to_json()?,
            StoredObject::Tree(tree) => tree,
            StoredObject::Encrypted(_) | StoredObject::Unreadable => return None,
        };
        if !json["apiVersion"].is_string() || !json["metadata"].is_object() {
            return None;
        }

        convert_to_served(&mut json);
        Some(ApiObject { json })
    }

    pub(crate) fn api_version(&self) -> &str {
        self.json["apiVersion"].as_str().unwrap_or_default()
    }

    pub(crate) fn uid(&self) -> &str {
        self.json["metadata"]["uid"].as_str().unwrap_or_default()
    }

    pub(crate) fn is_terminating(&self) -> bool {
        !self.json["metadata"]["deletionTimestamp"].is_null()
    }

    /// Returns whether this is a Secret whose values must not be printed.
    pub(crate) fn is_confidential(&self, values: SecretValues) -> bool {
        values == SecretValues::Hidden && self.json["kind"] == "Secret"
    }

    /// Returns the fields that an edit can change.
    pub(crate) fn editable(&self) -> Value {
        let mut json = self.json.clone();
        if let Some(fields) = json.as_object_mut() {
            fields.retain(|name, _| !["apiVersion", "kind", "status"].contains(&name.as_str()));
        }

        if let Some(metadata) = json["metadata"].as_object_mut() {
            metadata.retain(|name, _| {
                !BOOKKEEPING.contains(&name.as_str()) && !LIFE_CYCLE.contains(&name.as_str())
            });
            if let Some(Value::Object(mut annotations)) = metadata.remove("annotations") {
                annotations.retain(|name, _| !ROLLOUT_ANNOTATIONS.contains(&name.as_str()));
                metadata.extend(
                    (!annotations.is_empty()).then(|| ("annotations".to_owned(), annotations.into())),
                );
            }
        }
        json
    }

    /// Returns how an edit has made another version of this one, field by field.
    pub(crate) fn edits_until(&self, later: &ApiObject, values: SecretValues) -> Vec<Difference> {
        let found =
            differences(&self.editable(), &later.editable()).into_iter().flat_map(Difference::into_leaves);
        let is_confidential = self.is_confidential(values) || later.is_confidential(values);
        found.map(|difference| if is_confidential { difference.hidden() } else { difference }).collect()
    }

    /// Returns the whole object. Tools copy a Secret's values into its annotations, so those are hidden too.
    pub(crate) fn shown(&self, values: SecretValues) -> Value {
        let mut json = self.json.clone();
        if self.is_confidential(values) {
            for path in ["/data", "/stringData", "/metadata/annotations"] {
                let entries = json.pointer_mut(path).and_then(Value::as_object_mut);
                entries.into_iter().flatten().for_each(|(_, value)| *value = HIDDEN.into());
            }
        }
        json
    }
}
