//! Turns what an `undo` names into a set of changes.
use std::collections::{BTreeSet, HashMap, HashSet};
use std::ops::RangeInclusive;

use super::action_id::{ActionId, checksum_of};
use super::actions::{UndoAction, place_of};
use super::journal::{ChangeVerb, Journal, JournalEntry};
use super::kubernetes::{Container, HelmRecord, ObjectKey};
use crate::cli::point_in_time::show;
use crate::cli::report::Failure;

/// How long the garbage collector may take to delete a dependent, or a controller to remove its finalizer.
const COLLECTION_MAX_S: u64 = 60;

/// The indexes of changes in the journal.
pub(super) type ChangeSet = BTreeSet<usize>;

/// The changes that are to be undone, and what belongs with them.
#[derive(Default)]
pub(super) struct SelectedChanges {
    pub(super) indexes: ChangeSet,
    /// The other deletions of their action, which the name does not select.
    pub(super) rest: ChangeSet,
    /// The records of the upgrades that were named. Only Helm can take those back.
    pub(super) upgrades: Vec<HelmRecord>,
}

pub(super) struct Selector<'a> {
    journal: &'a Journal,
    actions: &'a [UndoAction],
    /// The changes that belong to an action.
    in_actions: ChangeSet,
}

impl<'a> Selector<'a> {
    pub(super) fn new(journal: &'a Journal, actions: &'a [UndoAction]) -> Selector<'a> {
        Selector { journal, actions, in_actions: actions.iter().flat_map(UndoAction::all).collect() }
    }

    fn change(&self, index: usize) -> &'a JournalEntry {
        &self.journal.changes[index]
    }

    fn name_of(&self, index: usize) -> Option<ObjectKey<'a>> {
        self.journal.root.name_of(&self.change(index).key)
    }

    fn action_of(&self, index: usize) -> Option<&'a UndoAction> {
        self.actions.iter().find(|action| action.all().any(|other| other == index))
    }

    /// Returns the ID of the action that has a change, or else of its revision.
    pub(super) fn id_around(&self, index: usize) -> ActionId {
        self.action_of(index).map_or_else(|| self.id_of_revision(index), |action| action.id(self.journal))
    }

    pub(super) fn id_of_revision(&self, index: usize) -> ActionId {
        let revision = self.change(index).revision;
        ActionId::of(self.journal, &self.within(&(revision..=revision)))
    }

    /// Returns all changes with these revisions.
    fn within(&self, revisions: &RangeInclusive<i64>) -> Vec<usize> {
        let is_within =
            |change: &JournalEntry| revisions.contains(&change.revision) && !change.has_vanished();
        (0..self.journal.changes.len()).filter(|index| is_within(self.change(*index))).collect()
    }

    /// Returns the changes that an ID names, and what controllers have deleted in consequence since.
    pub(super) fn named_by(&self, id: &ActionId) -> Result<ChangeSet, Failure> {
        let within = self.within(&id.revisions);
        let mut indexes: ChangeSet = match (id.checksum, self.journal.last_missing(&id.revisions)) {
            (Some(checksum), _) => self.listed(&within, checksum).ok_or_else(|| {
                Failure::new(format!(
                    "{id} no longer names the changes that were listed, because a compaction or a restart has removed some of \
                     them or their times; nothing was written. List the actions again"
                ))
            })?,
            (None, Some(missing)) => {
                return Err(Failure::new(format!(
                    "the changes up to revision {missing} are compacted, and no backup has them all; \
                     nothing was written. Name only later revisions, or an action from the list. If there \
                     are other backups, name them with --from. If the changes are from the last minute, \
                     they may not be saved yet"
                )));
            }
            (None, None) if id.revisions.start() == id.revisions.end() => within.into_iter().collect(),
            (None, None) => {
                let requests = self.actions.iter().flat_map(|action| action.requested.iter().copied());
                requests.filter(|index| within.binary_search(index).is_ok()).collect()
            }
        };

        for consequence in self.actions.iter().flat_map(|action| &action.consequences) {
            let is_decided =
                id.checksum.is_some() && id.revisions.contains(&self.change(consequence.index).revision);
            if !is_decided && indexes.contains(&consequence.cause) {
                indexes.insert(consequence.index);
            }
        }
        Ok(indexes)
    }

    /// Looks for the set of changes that has this checksum. Since it was listed, the action may have grown, or may have
    /// been split into several.
    fn listed(&self, within: &[usize], checksum: u32) -> Option<ChangeSet> {
        let is_within = |index: &usize| within.binary_search(index).is_ok();
        let mut sets: Vec<Vec<usize>> =
            self.actions.iter().map(|action| action.all().filter(is_within).collect()).collect();
        sets.push(self.in_actions.iter().copied().filter(is_within).collect());
        sets.push(within.to_vec());

        let place = |index: usize| place_of(&self.journal.root, &self.change(index).key);
        for set in sets {
            let Some(first) = set.iter().min().copied() else { continue };
            let in_one_place = set.iter().copied().filter(|index| place(*index) == place(first)).collect();
            if let Some(found) =
                [set, in_one_place].into_iter().find(|set| checksum_of(self.journal, set) == checksum)
            {
                return Some(found.into_iter().collect());
            }
        }
        None
    }

    /// Returns the edits and deletions of a key, newest first.
    fn edits_of(&self, key: &[u8]) -> impl Iterator<Item = usize> {
        (0..self.journal.changes.len()).rev().filter(move |index| {
            let change = self.change(*index);
            let is_edit = !matches!(change.verb, ChangeVerb::Create | ChangeVerb::Status)
                && !change.follows_termination();
            let can_go_back = self.in_actions.contains(index)
                || self.journal.is_patched(change)
                || !self.journal.is_derived(change);
            change.key == key && is_edit && can_go_back
        })
    }

    /// Returns the changes that the name of a key may mean, newest first. The owner chooses among them, no matter who
    /// has made them.
    ///
    /// Any edit of an object can be taken back by itself. Another value can only go back to its previous version.
    pub(super) fn candidates(&self, key: &[u8]) -> Vec<usize> {
        let mut candidates = Vec::new();
        for index in self.edits_of(key) {
            let change = self.change(index);
            let is_back = |now: &_| change.facts().is_some_and(|deleted| !deleted.replaces(now));
            let is_undone_deletion =
                change.deletes() && self.journal.last_version(key).is_some_and(|last| is_back(&last.facts));
            if candidates.is_empty() || !is_undone_deletion {
                candidates.push(index);
            }

            if change.deletes() || !self.journal.is_patched(change) {
                break;
            }
        }
        candidates
    }

    /// Returns whether the list of actions includes this change. If it does not, the owner's mistake may be another
    /// change that is no longer known.
    pub(super) fn is_listed(&self, index: usize) -> bool {
        let change = self.change(index);
        self.in_actions.contains(&index) || change.has_vanished() || self.name_of(index).is_none()
    }

    /// Returns whether a key's last edit has put back the version from before the previous one. Undoing it by name would turn a
    /// repeated undo into the slip.
    pub(super) fn is_reversal(&self, index: usize) -> bool {
        let last = self.change(index);
        let previous = self.edits_of(&last.key).nth(1).map(|index| self.change(index));
        let Some((restored, original)) =
            last.after.as_ref().zip(previous.and_then(|change| change.before.as_ref()))
        else {
            return false;
        };

        let root = &self.journal.root;
        root.fingerprint(&last.key, &restored.facts) == root.fingerprint(&last.key, &original.facts)
    }

    /// Selects one edit, or one deletion with what has gone in consequence.
    pub(super) fn one_change(&self, index: usize) -> SelectedChanges {
        let Some(action) = self.action_of(index).filter(|_| self.change(index).deletes()) else {
            return self.without_upgrades(ChangeSet::from([index]));
        };
        if self.name_of(index).is_some_and(|name| name.is_container()) && action.upgrade.is_none() {
            return self.without_upgrades(action.all().collect());
        }

        // If a whole namespace is deleted, that deletion counts as the cause of all others. So owner references are
        // followed too.
        let mut indexes = ChangeSet::from([index]);
        let mut uids: HashSet<&String> =
            self.change(index).facts().and_then(|facts| facts.uid.as_ref()).into_iter().collect();
        for consequence in &action.consequences {
            let Some(facts) = self.change(consequence.index).facts() else { continue };
            if indexes.contains(&consequence.cause) || facts.owners.iter().any(|owner| uids.contains(owner)) {
                uids.extend(&facts.uid);
                indexes.insert(consequence.index);
            }
        }

        let rest =
            action.all().filter(|other| !indexes.contains(other) && self.change(*other).deletes()).collect();
        SelectedChanges { indexes, rest, upgrades: Vec::new() }
    }

    /// Returns all that has happened to some keys from a second on.
    pub(super) fn since(&self, at_s: u64, is_wanted: impl Fn(&[u8]) -> bool) -> Result<ChangeSet, Failure> {
        let counts = |index: usize| {
            let change = self.change(index);
            let is_chosen = !self.journal.is_derived(change) || self.in_actions.contains(&index);
            change.time.may_be_from(at_s) && is_wanted(&change.key) && is_chosen
        };
        let later: ChangeSet = (0..self.journal.changes.len()).filter(|index| counts(*index)).collect();

        if let Some(change) =
            later.iter().map(|index| self.change(*index)).find(|change| change.time.from_s < at_s)
        {
            return Err(Failure::new(format!(
                "it is not known whether {} has changed before or after {}; nothing was written. Leave out \
                 --at to list the actions, or to undo the last change of an object",
                self.journal.root.describe(&change.key),
                show(at_s)
            )));
        }
        Ok(later)
    }

    /// Takes out the changes that Helm has made for an upgrade.
    pub(super) fn without_upgrades(&self, mut indexes: ChangeSet) -> SelectedChanges {
        let mut upgrades: Vec<HelmRecord> = Vec::new();
        for action in self.actions {
            let Some(record) =
                action.upgrade.as_ref().filter(|_| action.all().any(|index| indexes.contains(&index)))
            else {
                continue;
            };
            for index in action.all() {
                indexes.remove(&index);
            }

            // The rollback of a release's first upgrade also takes back its later upgrades.
            if !upgrades
                .iter()
                .any(|earlier| earlier.namespace == record.namespace && earlier.release == record.release)
            {
                upgrades.push(record.clone());
            }
        }
        SelectedChanges { indexes, rest: ChangeSet::new(), upgrades }
    }

    /// Adds the consequences whose revision a compaction has removed, so that they are reported.
    pub(super) fn add_vanished(&self, indexes: &mut ChangeSet) {
        let deletions = || indexes.iter().copied().filter(|index| self.change(*index).deletes());
        let Some(first) = deletions().next() else { return };
        let containers: HashSet<Container> =
            deletions().filter_map(|index| self.name_of(index)?.as_container()).collect();
        let uids: HashSet<&String> =
            deletions().filter_map(|index| self.change(index).facts()?.uid.as_ref()).collect();

        for (index, change) in self.journal.changes.iter().enumerate().skip(first) {
            let Some((name, facts)) =
                self.name_of(index).zip(change.facts()).filter(|_| change.has_vanished())
            else {
                continue;
            };
            let is_consequence = name.containers().any(|outer| containers.contains(&outer))
                || facts.owners.iter().any(|owner| uids.contains(owner));
            if is_consequence && !name.is_derived(facts) && !self.journal.exists(&change.key) {
                indexes.insert(index);
            }
        }
    }

    /// Returns the updates of encrypted objects that have come just before these deletions. Each may have begun the deletion.
    pub(super) fn possible_terminations(&self, indexes: &ChangeSet) -> ChangeSet {
        let mut last_change: HashMap<&[u8], usize> = HashMap::new();
        let mut found = ChangeSet::new();
        for (index, change) in
            self.journal.changes.iter().enumerate().filter(|(index, _)| self.is_encrypted(*index))
        {
            let Some(previous) = last_change.insert(&change.key, index) else { continue };
            let is_update = self.change(previous).verb == ChangeVerb::Update && !indexes.contains(&previous);
            if is_update
                && change.deletes()
                && indexes.contains(&index)
                && self.is_soon_after(previous, index)
            {
                found.insert(previous);
            }
        }
        found
    }

    fn is_encrypted(&self, index: usize) -> bool {
        self.change(index).facts().is_some_and(|facts| facts.encrypted_with.is_some())
    }

    fn is_soon_after(&self, earlier: usize, later: usize) -> bool {
        let latest_s = self.change(earlier).time.to_s.map_or(u64::MAX, |to_s| to_s + COLLECTION_MAX_S);
        earlier < later && self.change(later).time.from_s <= latest_s
    }

    /// Returns the deletions of encrypted objects that may have followed from these changes. Such an object shows no owner.
    pub(super) fn possible_dependents(&self, indexes: &ChangeSet) -> ChangeSet {
        let is_owner = |index: &usize| {
            self.change(*index).deletes() && self.change(*index).facts().is_some_and(|it| it.uid.is_some())
        };
        let owners: Vec<usize> = indexes.iter().copied().filter(is_owner).collect();
        let may_own = |owner: usize, dependent: usize| {
            let is_in_scope =
                self.name_of(owner).zip(self.name_of(dependent)).is_some_and(|(owner, dependent)| {
                    owner.home().is_none() || owner.home() == dependent.namespace
                });
            is_in_scope && self.is_soon_after(owner, dependent)
        };

        let requests = self.actions.iter().flat_map(|action| action.requested.iter().copied());
        let deletions = requests.filter(|index| {
            self.change(*index).deletes() && self.is_encrypted(*index) && !indexes.contains(index)
        });
        deletions.filter(|index| owners.iter().any(|owner| may_own(*owner, *index))).collect()
    }
}
