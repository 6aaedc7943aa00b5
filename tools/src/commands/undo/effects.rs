//! Says what an action has done.
use std::collections::BTreeSet;

use bramble_health::text::count;

use super::action_id::ActionId;
use super::actions::UndoAction;
use super::journal::{ChangeVerb, Journal, JournalEntry};
use super::kubernetes::{KeyRoot, ObjectKey};
use crate::cli::report::printable;

/// The number of keys whose deletion is a mass deletion.
const MASS_KEYS: usize = 5;

impl UndoAction {
    pub(super) fn all(&self) -> impl Iterator<Item = usize> {
        self.requested.iter().copied().chain(self.consequences.iter().map(|consequence| consequence.index))
    }

    pub(super) fn first<'a>(&self, journal: &'a Journal) -> &'a JournalEntry {
        &journal.changes[self.requested[0]]
    }

    pub(super) fn id(&self, journal: &Journal) -> ActionId {
        ActionId::of(journal, &Vec::from_iter(self.all()))
    }

    /// Returns the part of the action whose changes are wanted; `None` if there is none.
    pub(super) fn narrowed(&self, is_wanted: impl Fn(usize) -> bool) -> Option<UndoAction> {
        let mut requested: Vec<usize> = self.all().filter(|index| is_wanted(*index)).collect();
        requested.sort_unstable();
        (!requested.is_empty()).then(|| UndoAction {
            requested,
            consequences: Vec::new(),
            upgrade: self.upgrade.clone(),
        })
    }

    /// Returns the program that has made the action's writes, if they show one.
    pub(super) fn writer<'a>(&self, journal: &'a Journal) -> Option<&'a str> {
        self.requested
            .iter()
            .find_map(|index| Some(journal.changes[*index].writer.as_ref()?.manager.as_str()))
    }

    /// Returns the keys that were deleted, changed or created. The last change of a key decides its group. Leaves out
    /// the objects that describe running Pods.
    pub(super) fn effects<'a>(&self, journal: &'a Journal) -> Effects<'a> {
        let mut effects = Effects::default();
        for change in self.all().map(|index| &journal.changes[index]) {
            let name = journal.root.name_of(&change.key);
            if name.zip(change.facts()).is_some_and(|(name, facts)| name.is_transient(facts)) {
                continue;
            }

            let key: &[u8] = &change.key;
            if change.deletes() {
                effects.changed.remove(key);
                effects.deleted.insert(key);
            } else if change.verb == ChangeVerb::Create {
                effects.created.insert(key);
            } else if !effects.created.contains(key) {
                effects.changed.insert(key);
            }
        }
        effects
    }

    /// Returns whether the action has deleted a namespace, a CRD or many keys, most of which are still gone.
    pub(super) fn is_mass_deletion(&self, journal: &Journal) -> bool {
        let deleted = self.effects(journal).deleted;
        let has_container =
            deleted.iter().any(|key| journal.root.name_of(key).is_some_and(|name| name.is_container()));
        let requests = self.requested.iter().filter(|index| journal.changes[**index].deletes()).count();
        let gone = deleted.iter().filter(|key| !journal.exists(key)).count();
        (has_container || requests >= MASS_KEYS) && gone * 2 >= deleted.len()
    }
}

#[derive(Default)]
pub(super) struct Effects<'a> {
    pub(super) deleted: BTreeSet<&'a [u8]>,
    pub(super) changed: BTreeSet<&'a [u8]>,
    pub(super) created: BTreeSet<&'a [u8]>,
}

impl Effects<'_> {
    /// Returns a phrase such as `changed 20 objects in kiosk, and created 1`.
    pub(super) fn describe(&self, root: &KeyRoot) -> String {
        let mut parts: Vec<String> = Vec::new();
        for (verb, keys) in
            [("deleted", &self.deleted), ("changed", &self.changed), ("created", &self.created)]
        {
            match (keys.len(), parts.is_empty()) {
                (0, _) => {}
                (_, true) => parts.push(format!("{verb} {}", describe_keys(keys, root, verb == "deleted"))),
                (number, false) => parts.push(format!("{verb} {number}")),
            }
        }
        parts.join(", and ")
    }
}

fn describe_keys(keys: &BTreeSet<&[u8]>, root: &KeyRoot, is_deletion: bool) -> String {
    let names: Vec<ObjectKey> = keys.iter().filter_map(|key| root.name_of(key)).collect();
    let number = keys.len() as u64;
    let container =
        names.iter().filter(|name| is_deletion && name.is_container()).max_by_key(|name| name.is_namespace());
    let first = keys.first().copied().unwrap_or_default();

    if let Some(container) = container {
        let kind = if container.is_namespace() { "namespace" } else { "the CRD" };
        format!("{kind} {}, with {}", printable(container.name.as_bytes()), count(number - 1, "object"))
    } else if number == 1 {
        root.describe(first)
    } else if names.len() < keys.len() {
        format!("{number} keys, such as {}", printable(first))
    } else {
        match names[0].home().filter(|home| names.iter().all(|name| name.home() == Some(home))) {
            Some(home) => format!("{number} objects in {}", printable(home.as_bytes())),
            None => format!("{number} objects, such as {}", root.describe(first)),
        }
    }
}
