//! Orders a write so that the garbage collector does not delete the restored objects again.
//!
//! The collector remembers the UIDs of deleted owners, even after they are restored. Take a chain in which A owns B,
//! and B owns C. If the collector meets C before it has seen B, it looks B up, and deletes B because A is remembered as
//! deleted. So only an object in the middle of a chain is in danger, and only until the collector has seen it. The
//! collector does not report when it has seen an object, so the waits here are the upper bounds of its own delays.
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use bytes::Bytes;

use super::plan::{Inventory, KeyStep, OWNER_DEPTH_MAX, WritePlan};
use crate::commands::undo::kubernetes::DEFINITIONS;

/// The collector looks for new kinds every 30 s. For a kind that has vanished, it tries again after up to 60 s.
pub(crate) const DISCOVERY: Duration = Duration::from_secs(65);
/// The time that a watch gets to deliver an object.
pub(super) const DELIVERY: Duration = Duration::from_secs(1);

/// Returns the keys of the new CRDs whose objects are in the middle of a chain that is to be created.
pub(super) fn definitions_to_await(inventory: &Inventory, plan: &WritePlan) -> BTreeSet<Bytes> {
    let Inventory { root, saved, .. } = inventory;
    let created =
        || saved.iter().filter(|(key, _)| plan[*key].step == KeyStep::Create).map(|(_, saved)| &saved.facts);
    let owners: BTreeSet<&String> = created().flat_map(|facts| &facts.owners).collect();
    let has_hidden_dependents = created().any(|facts| facts.encrypted_with.is_some());

    let mut definitions = BTreeSet::new();
    for (key, object) in saved.iter().filter(|(_, object)| !object.facts.owners.is_empty()) {
        let is_owner =
            has_hidden_dependents || object.facts.uid.as_ref().is_some_and(|uid| owners.contains(uid));
        let Some(name) = root.name_of(key).and_then(|name| name.definition()).filter(|_| is_owner) else {
            continue;
        };

        let definition = Bytes::from(root.key(DEFINITIONS, &name));
        let is_created = plan.get(&definition).is_some_and(|planned| planned.step == KeyStep::Create);
        let is_young = inventory.young_definitions.as_ref().is_none_or(|young| young.contains(&name));
        if is_created || is_young && inventory.around.definitions.contains_key(&name) {
            definitions.insert(definition);
        }
    }
    definitions
}

/// Splits keys into groups that are written one after the other. A dependent of an object in the middle of a chain is
/// in a later group than that object. An object that a controller derives does not wait, because the controller would
/// create its own in the meantime.
pub(super) fn waves(inventory: &Inventory, keys: &BTreeSet<Bytes>) -> Vec<BTreeSet<Bytes>> {
    let facts = |key: &Bytes| &inventory.saved[key].facts;
    let middle = keys.iter().filter(|key| !facts(key).owners.is_empty());
    let middle: HashMap<&String, &Bytes> =
        middle.filter_map(|key| Some((facts(key).uid.as_ref()?, key))).collect();

    let mut waves: BTreeMap<usize, BTreeSet<Bytes>> = BTreeMap::new();
    for key in keys {
        let owner_of = |key: &&Bytes| facts(key).owners.iter().find_map(|uid| middle.get(uid).copied());
        let chain = std::iter::successors(Some(key), owner_of).take(OWNER_DEPTH_MAX);
        let wave = chain.skip_while(|key| inventory.is_derived(key)).count().max(1);
        waves.entry(wave).or_default().insert(key.clone());
    }
    waves.into_values().collect()
}
