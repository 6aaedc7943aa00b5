//! A JSON patch that the API server applies only to one version of one object.
use bramble_core::shell;
use json_patch::jsonptr::PointerBuf;
use json_patch::{AddOperation, Patch, PatchOperation, RemoveOperation, TestOperation};

use super::api_object::ApiObject;
use super::difference::{Difference, PathStep, differences};
use super::kubectl::FIELD_MANAGER;
use super::layout::ObjectKey;

#[derive(Clone, Debug)]
pub(crate) struct ObjectPatch {
    /// The arguments that name the object for kubectl.
    object: Vec<String>,
    /// The request for a list that has only this object.
    pub(super) list_path: String,
    pub(super) uid: String,
    pub(super) operations: Patch,
}

impl ObjectPatch {
    /// Returns the patch that turns `now`, which the store has at `revision`, into `wanted`; `None` if that would change a
    /// field whose name is unknown.
    pub(crate) fn between(
        name: ObjectKey,
        revision: i64,
        now: &ApiObject,
        wanted: &ApiObject,
    ) -> Option<ObjectPatch> {
        let changes = differences(&now.json, &wanted.json);
        if changes.iter().any(Difference::has_unknown_field) {
            return None;
        }

        // The API server takes a resource version in the result as a precondition.
        let metadata = |field: &str| PointerBuf::from_tokens(["metadata", field]);
        let mut operations = vec![
            PatchOperation::Test(TestOperation { path: metadata("uid"), value: now.uid().into() }),
            PatchOperation::Add(AddOperation {
                path: metadata("resourceVersion"),
                value: revision.to_string().into(),
            }),
        ];
        operations.extend(changes.into_iter().map(operation_of));

        let object = name.kubectl_arguments(now.api_version());
        Some(ObjectPatch {
            object,
            list_path: name.list_path(now.api_version()),
            uid: now.uid().to_owned(),
            operations: Patch(operations),
        })
    }

    /// Returns kubectl's arguments, except the patch itself.
    pub(super) fn arguments(&self) -> Vec<String> {
        let flags = ["--type=json".to_owned(), format!("--field-manager={FIELD_MANAGER}")];
        ["patch".to_owned()].into_iter().chain(self.object.clone()).chain(flags).collect()
    }

    /// Returns the command for a shell.
    pub(crate) fn command(&self) -> String {
        let words: Vec<String> = self.arguments().iter().map(|word| shell::quoted(word)).collect();
        format!("kubectl {} --patch={}", words.join(" "), shell::quoted(&self.operations.to_string()))
    }
}

/// `add` replaces a field, and inserts an item. No item is replaced as a whole.
fn operation_of(Difference { path, new, .. }: Difference) -> PatchOperation {
    let path = PointerBuf::from_tokens(path.0.into_iter().map(|step| match step {
        PathStep::Field(name) => name,
        PathStep::Item { index, .. } => index.to_string(),
    }));
    match new {
        Some(value) => PatchOperation::Add(AddOperation { path, value }),
        None => PatchOperation::Remove(RemoveOperation { path }),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn patch_of(now: &Value, wanted: &Value) -> Option<(Value, Value)> {
        let object = |spec: &Value| ApiObject { json: json!({ "metadata": { "uid": "u" }, "spec": spec }) };
        let patch = ObjectPatch::between(ObjectKey::default(), 7, &object(now), &object(wanted))?;

        let mut patched = object(now).json;
        json_patch::patch(&mut patched, &patch.operations).expect("the patch applies");
        Some((patched["spec"].take(), patched["metadata"]["resourceVersion"].take()))
    }

    #[test]
    fn a_patch_turns_any_list_into_any_other() {
        let list = |names: &str, value: usize| -> Value {
            json!({ "a/b~c": names.chars().map(|name| json!({ "name": name, "value": value })).collect::<Vec<_>>() })
        };
        let orders = ["", "a", "ab", "ba", "abc", "ac", "cb", "dabec", "aab"];

        for now in orders {
            for wanted in orders.map(|names| list(names, 2)) {
                assert_eq!(patch_of(&list(now, 1), &wanted), Some((wanted, json!("7"))), "{now}");
            }
        }
    }

    #[test]
    fn an_unknown_field_may_stay_but_not_change() {
        let spec =
            |known: u8, unknown: u8| json!({ "items": [{ "name": "a", "known": known, "#9": [unknown] }] });

        assert!(patch_of(&spec(1, 1), &spec(2, 1)).is_some());
        assert!(patch_of(&spec(1, 1), &spec(1, 2)).is_none());
        assert!(patch_of(&json!({ "items": [] }), &spec(1, 1)).is_none());
    }
}
