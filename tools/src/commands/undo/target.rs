//! What a command names: an action by its revisions, or an object as kubectl does, or a key.
use std::collections::BTreeSet;

use bytes::Bytes;

use super::action_id::ActionId;
use super::kubernetes::{KeyRoot, is_short_name};
use crate::cli::report::Failure;

/// The number of objects that an error lists.
const LISTED_MAX: usize = 20;
const SHORT_NAME_LETTERS_MAX: usize = 5;

pub(super) enum UndoTarget {
    /// Never empty.
    Actions(Vec<ActionId>),
    /// A key, or else `KIND/NAME`.
    Name(Bytes),
    Key(Bytes),
}

impl UndoTarget {
    /// Takes one word, or a kind and a name.
    pub(super) fn parse(words: &[&[u8]]) -> UndoTarget {
        let name = words.join(&b'/');
        let text = std::str::from_utf8(&name).unwrap_or_default();
        match text.split(',').map(ActionId::parse).collect() {
            Some(ids) => UndoTarget::Actions(ids),
            None => UndoTarget::Name(name.into()),
        }
    }
}

/// A key that a name may stand for.
#[derive(Clone, Copy)]
pub(super) struct NamedKey<'a> {
    pub(super) key: &'a Bytes,
    /// The kind in its value.
    pub(super) kind: Option<&'a str>,
}

/// Returns the one of these keys that a name stands for; `None` if there is none.
pub(super) fn find_key<'a>(
    root: &KeyRoot,
    keys: impl Iterator<Item = NamedKey<'a>> + Clone,
    typed: &Bytes,
    namespace: Option<&str>,
) -> Result<Option<Bytes>, Failure> {
    if keys.clone().any(|named| named.key == typed) {
        return Ok(Some(typed.clone()));
    }
    let Some((resource, name)) = std::str::from_utf8(typed).ok().and_then(|typed| typed.split_once('/'))
    else {
        return Ok(None);
    };

    let is_named = |named: &NamedKey| {
        root.name_of(named.key).is_some_and(|object| {
            let is_in_namespace =
                namespace.is_none() || object.namespace.is_none() || object.namespace == namespace;
            object.name == name && is_in_namespace && object.is_of(resource, named.kind)
        })
    };
    let mut found: BTreeSet<&Bytes> = keys.filter(is_named).map(|named| named.key).collect();
    let is_built_in = |key: &&Bytes| root.name_of(key).is_some_and(|object| object.is_built_in());
    if found.iter().any(is_built_in) {
        found.retain(is_built_in);
    }

    // kubectl would take the namespace from its context, which root may not have.
    let needs_namespace = namespace.is_none()
        && found.iter().any(|key| {
            root.name_of(key).is_some_and(|it| it.namespace.is_some_and(|home| home != "default"))
        });
    if found.len() > 1 || needs_namespace {
        let list: String =
            found.iter().take(LISTED_MAX).map(|key| format!("\n  {}", root.describe(key))).collect();
        return Err(Failure::new(format!(
            "name the object in full, and its namespace with -n. These have that name:{list}"
        )));
    }
    Ok(found.first().map(|key| (*key).clone()))
}

/// Returns a remark for a name that was not found, if it may have the short name of a custom resource.
pub(super) fn remark_on_kind(typed: &[u8]) -> &'static str {
    let kind = std::str::from_utf8(typed).ok().and_then(|typed| Some(typed.split_once('/')?.0));
    let is_short =
        kind.is_some_and(|kind| (1..=SHORT_NAME_LETTERS_MAX).contains(&kind.len()) && !is_short_name(kind));
    if is_short { " (for a custom resource, use its kind or its plural, not its short name)" } else { "" }
}
