//! Takes back an edit, as `git revert` does.
//!
//! | the field, before and after the edit | now | result |
//! |---|---|---|
//! | is the same | anything | as it is now |
//! | differs | as before | as it is now |
//! | differs | as after | as before |
//! | differs | something else | this table, for each field or named item in it |
//! | differs | something else, and it has no such parts | a conflict |
use std::collections::BTreeSet;

use serde_json::{Map, Value};

use super::difference::{LAST_APPLIED, ObjectPath, has_same_order, item_key, named};

/// Maps whose entries are independent, so that a missing one equals an empty one. Any other field that the edit has added or
/// removed is one value.
const MAPS: [&str; 6] = ["annotations", "binaryData", "data", "labels", "limits", "requests"];

/// A field that was changed again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Conflict(pub(crate) ObjectPath);

/// The versions of a field; `None` where it is missing.
#[derive(Clone, Copy)]
struct FieldVersions<'a> {
    before: Option<&'a Value>,
    after: Option<&'a Value>,
    now: Option<&'a Value>,
}

/// Returns `now` without the edit that has turned `before` into `after`.
pub(crate) fn reverted(before: &Value, after: &Value, now: &Value) -> Result<Value, Conflict> {
    let versions = FieldVersions { before: Some(before), after: Some(after), now: Some(now) };
    Ok(revert(versions, &ObjectPath::default())?.unwrap_or_default())
}

fn revert(versions: FieldVersions<'_>, path: &ObjectPath) -> Result<Option<Value>, Conflict> {
    let FieldVersions { before, after, now } = versions;
    if before == after || now == before {
        return Ok(now.cloned());
    }
    if now == after {
        return Ok(before.cloned());
    }

    if path.names().last() == Some(&LAST_APPLIED) {
        return Ok(revert_last_applied(versions).or_else(|| now.cloned()));
    }

    let is_map = path.names().last().is_some_and(|name| MAPS.contains(name));
    let all = [before, after, now];
    let merged: Value = if all.iter().all(|version| version.map_or(is_map, Value::is_object)) {
        revert_fields(versions, path)?.into()
    } else if all.iter().all(|version| version.is_none_or(Value::is_array)) {
        revert_items(versions, path)?.into()
    } else {
        return Err(Conflict(path.clone()));
    };

    let is_empty =
        merged.as_array().is_some_and(Vec::is_empty) || merged.as_object().is_some_and(Map::is_empty);
    Ok(if is_empty && (before.is_none() || now.is_none()) { None } else { Some(merged) })
}

/// Every `kubectl apply` rewrites this text. It is a copy of the manifest, so a conflict in it is none of the object's.
fn revert_last_applied(versions: FieldVersions<'_>) -> Option<Value> {
    let parsed = |text: Option<&Value>| text?.as_str()?.parse::<Value>().ok();
    let now = parsed(versions.now)?;
    let manifest = reverted(&parsed(versions.before)?, &parsed(versions.after)?, &now).ok()?;
    (manifest != now).then(|| format!("{manifest}\n").into())
}

fn revert_fields(versions: FieldVersions<'_>, path: &ObjectPath) -> Result<Map<String, Value>, Conflict> {
    let FieldVersions { before, after, now } = versions;
    let names: BTreeSet<&String> =
        [before, after, now].into_iter().flatten().filter_map(Value::as_object).flat_map(Map::keys).collect();

    let mut fields = Map::new();
    for name in names {
        let [before, after, now] = [before, after, now].map(|version| version?.get(name));
        let value = revert(FieldVersions { before, after, now }, &path.field(name))?;
        fields.extend(value.map(|value| (name.clone(), value)));
    }
    Ok(fields)
}

fn revert_items(versions: FieldVersions<'_>, path: &ObjectPath) -> Result<Vec<Value>, Conflict> {
    let lists = [versions.before, versions.after, versions.now]
        .map(|list| list.and_then(Value::as_array).map_or(&[][..], Vec::as_slice));
    let [before, after, now] = lists;
    let key = item_key(&lists)
        .filter(|key| has_same_order(before, after, key))
        .ok_or_else(|| Conflict(path.clone()))?;
    let revert_item = |item: &Value| {
        let [before, after, now] = lists.map(|list| named(list, key, item));
        revert(FieldVersions { before, after, now }, &path.item(&item[key], 0))
    };

    let mut items = Vec::new();
    for item in now {
        items.extend(revert_item(item)?);
    }

    // A removed item comes back behind the item that it followed before the edit.
    let mut position = 0;
    for item in before {
        if let Some(kept) = items.iter().position(|kept| kept[key] == item[key]) {
            position = kept + 1;
        } else if let Some(restored) = revert_item(item)? {
            items.insert(position, restored);
            position += 1;
        }
    }
    Ok(items)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edit_is_taken_back_and_later_changes_stay_or_conflict() {
        // Before, after, now, and the result or the conflict.
        let cases = [
            "{a: 1, b: 1} | {a: 2, b: 1} | {a: 2, b: 3} | {a: 1, b: 3}",
            "{a: 1} | {a: 2} | {a: 1, b: 1} | {a: 1, b: 1}",
            "{a: 1} | {a: 2} | {a: 3} | a",
            "{a: 1} | {a: 2} | {} | a",
            "{a: 1} | {} | {a: 3} | a",
            "{} | {labels: {a: x}} | {labels: {a: x, b: z}} | {labels: {b: z}}",
            "{} | {labels: {a: x, b: z}} | {labels: {a: x}} | {}",
            "{labels: {a: x}} | {} | {labels: {b: z}} | {labels: {a: x, b: z}}",
            "{probe: {http: 1}} | {} | {probe: {tcp: 1}} | probe",
            "{args: [a]} | {args: [a, b]} | {args: [a, b, c]} | args",
            "{e: [{name: a, v: 1}]} | {e: [{name: a, v: 2}]} | {e: [{name: b}, {name: a, v: 2}]} | {e: [{name: b}, {name: a, v: 1}]}",
            "{e: [{name: a}, {name: b}]} | {e: [{name: a}]} | {e: [{name: a}, {name: c}]} | {e: [{name: a}, {name: b}, {name: c}]}",
            "{} | {e: [{name: a}]} | {e: [{name: a}, {name: b}]} | {e: [{name: b}]}",
            "{} | {e: [{name: a}]} | {e: [{name: a, v: 1}]} | e[a]",
            "{e: [{name: a, v: 1}]} | {e: [{name: a, v: 2}]} | {e: [{name: b}]} | e[a]",
            "{e: [{name: a}, {name: b}]} | {e: [{name: b}, {name: a}]} | {e: [{name: b}, {name: a, v: 1}]} | e",
        ];

        for case in cases {
            let parts: Vec<Value> =
                case.split('|').map(|part| serde_saphyr::from_str(part).expect(case)).collect();
            let result = reverted(&parts[0], &parts[1], &parts[2]);
            assert_eq!(result.unwrap_or_else(|Conflict(path)| path.to_string().into()), parts[3], "{case}");
        }
    }

    #[test]
    fn a_later_apply_of_other_fields_is_no_conflict() {
        let applied = |a: u8, b: u8| serde_json::json!({ LAST_APPLIED: format!("{{\"a\":{a},\"b\":{b}}}\n"), "a": a, "b": b });
        assert_eq!(reverted(&applied(1, 1), &applied(2, 1), &applied(2, 2)), Ok(applied(1, 2)));
    }
}
