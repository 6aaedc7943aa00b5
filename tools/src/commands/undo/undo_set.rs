//! Decides for each key what takes its selected changes back.
//!
//! | the changes | the undo | unless |
//! |---|---|---|
//! | have created the key | keeps it, and prints the command that deletes it | |
//! | have deleted it | writes the version from before | the key was used for something else since |
//! | have edited an object | is a reverse patch | one of those fields was changed again |
//! | have edited another value | writes the version from before | the value was changed again |
//!
//! Nothing here depends on who has made a change.
use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;

use super::journal::{Journal, JournalEntry, KeyVersion};
use super::kubernetes::{NAMESPACES, ObjectKey};
use super::revert::{EditSpan, WantedEdit};
use super::selection::ChangeSet;
use super::write::{Replaceable, WantedVersion};

/// What undoes the selected changes.
#[derive(Default)]
pub(super) struct UndoSet {
    pub(super) versions: BTreeMap<Bytes, WantedVersion>,
    pub(super) edits: BTreeMap<Bytes, WantedEdit>,
    /// The keys whose version a compaction may have removed, each with the number of the state after that.
    pub(super) compacted: BTreeMap<Bytes, usize>,
    /// The keys that did not exist before, and still do.
    pub(super) created: Vec<Bytes>,
    /// The edits that remain in a deleted object when it comes back, because other changes have followed them.
    pub(super) remaining_edits: ChangeSet,
}

/// All changes of one key, from the first that is selected.
struct KeyChanges<'a> {
    journal: &'a Journal,
    indexes: Vec<usize>,
    selected: &'a ChangeSet,
}

impl UndoSet {
    pub(super) fn of(journal: &Journal, selected: &ChangeSet) -> UndoSet {
        let mut of_key: HashMap<&Bytes, Vec<usize>> = HashMap::new();
        for (index, change) in journal.changes.iter().enumerate() {
            if selected.contains(&index) || of_key.contains_key(&change.key) {
                of_key.entry(&change.key).or_default().push(index);
            }
        }

        let mut set = UndoSet::default();
        for (key, indexes) in of_key {
            set.add(key, &KeyChanges { journal, indexes, selected });
        }
        set.created.sort();
        set
    }

    fn add(&mut self, key: &Bytes, changes: &KeyChanges) {
        let journal = changes.journal;
        let first = &journal.changes[changes.indexes[0]];
        if is_useless(journal, first) && !journal.is_patched(first) {
            return;
        }
        if let Some(gap) = first.gap {
            self.compacted.insert(key.clone(), gap);
            return;
        }
        let Some(before) = &first.before else {
            self.created.extend(journal.exists(key).then(|| key.clone()));
            return;
        };

        let now = journal.last_version(key).filter(|now| now.facts.is_version_of(&before.facts));
        let is_back = now.is_some_and(|now| !now.facts.is_terminating);
        let spans = changes.spans();

        match changes.first_deletion().filter(|_| journal.root.name_of(key).is_some()) {
            Some(position) if !is_back || spans.is_empty() => {
                self.add_deletion(key, changes, position, now.is_some());
            }
            None if spans.is_empty() => {
                self.versions.insert(key.clone(), changes.previous_version(before));
            }
            _ => {
                let whole = changes.wanted(before, Replaceable::Nothing);
                self.edits.insert(key.clone(), WantedEdit { spans, whole });
            }
        }
    }

    /// `position` is the position of the deletion among the key's changes. The edits before the deletion are undone
    /// with it, unless that would lose other changes.
    fn add_deletion(&mut self, key: &Bytes, changes: &KeyChanges, position: usize, still_exists: bool) {
        let (edits, later) = changes.indexes.split_at(position);
        let version_before = |index: usize| changes.journal.changes[index].before.as_deref();
        let (Some(oldest), Some(last)) = (version_before(changes.indexes[0]), version_before(later[0]))
        else {
            return;
        };

        let (own, others): (ChangeSet, ChangeSet) =
            edits.iter().partition(|index| changes.selected.contains(index));
        let wanted = if own.is_empty() || still_exists || !others.is_empty() {
            self.remaining_edits.extend(own);
            changes.recreation(last, later)
        } else {
            WantedVersion { later_status: Some(last.spooled().clone()), ..changes.recreation(oldest, later) }
        };
        self.versions.insert(key.clone(), wanted);
    }
}

/// Returns whether a change concerns an object that describes running Pods, which is of no use later. For the
/// exception, see `LiveWrite::replace_pods`.
pub(super) fn is_useless(journal: &Journal, change: &JournalEntry) -> bool {
    let is_terminating = |namespace: &str| {
        let key = journal.root.key(NAMESPACES, namespace);
        journal.last_version(key.as_bytes()).is_some_and(|last| last.facts.is_terminating)
    };
    let is_needed = |name: ObjectKey| name.is_pod() && name.namespace.is_some_and(is_terminating);

    let object = journal.root.name_of(&change.key).zip(change.facts());
    object.is_some_and(|(name, facts)| name.is_transient(facts) && !is_needed(name))
}

impl KeyChanges<'_> {
    fn own(&self) -> impl DoubleEndedIterator<Item = &JournalEntry> {
        self.indexes
            .iter()
            .filter(|index| self.selected.contains(index))
            .map(|index| &self.journal.changes[*index])
    }

    fn first_deletion(&self) -> Option<usize> {
        self.indexes
            .iter()
            .position(|index| self.selected.contains(index) && self.journal.changes[*index].deletes())
    }

    fn fingerprint(&self, version: &KeyVersion) -> u64 {
        self.journal.root.fingerprint(&self.journal.changes[self.indexes[0]].key, &version.facts)
    }

    fn wanted(&self, version: &KeyVersion, replaceable: Replaceable) -> WantedVersion {
        let facts = self.indexes.iter().filter_map(|index| self.journal.changes[*index].facts());
        WantedVersion {
            value: version.spooled().clone(),
            lease: version.lease,
            replaceable,
            last_generation: facts.map(|facts| facts.generation).max().unwrap_or(0),
            undoes_deletion: false,
            later_status: None,
        }
    }

    /// Brings back a deleted version. If an earlier undo has brought it back, and it was deleted again, this finishes
    /// the work of that undo.
    fn recreation(&self, version: &KeyVersion, since_deletion: &[usize]) -> WantedVersion {
        let later = since_deletion.iter().filter(|index| !self.selected.contains(index));
        let mut written = later.filter_map(|index| self.journal.changes[*index].after.as_ref());
        let was_reused = written
            .any(|other| !other.facts.is_terminating && self.fingerprint(other) != self.fingerprint(version));

        let replaceable = if was_reused { Replaceable::Nothing } else { Replaceable::Absence };
        WantedVersion { undoes_deletion: true, ..self.wanted(version, replaceable) }
    }

    /// Replaces exactly what the selected changes have left.
    fn previous_version(&self, version: &KeyVersion) -> WantedVersion {
        let last = self.indexes.iter().rposition(|index| self.selected.contains(index)).unwrap_or(0);
        if self.indexes[..last].iter().any(|index| !self.selected.contains(index)) {
            return self.wanted(version, Replaceable::Nothing);
        }

        match &self.journal.changes[self.indexes[last]].after {
            Some(left) => self.wanted(version, Replaceable::Value(self.fingerprint(left))),
            None => self.recreation(version, &self.indexes[last..]),
        }
    }

    /// Joins the edits that no other edit separates.
    fn spans(&self) -> Vec<EditSpan> {
        let mut spans: Vec<EditSpan> = Vec::new();
        let mut reached: Option<u64> = None;
        for change in self.own().filter(|change| self.journal.is_patched(change)) {
            let (Some(before), Some(after)) = (&change.before, &change.after) else { continue };
            match spans.last_mut().filter(|_| reached == Some(before.facts.intent)) {
                Some(span) => span.after = after.spooled().clone(),
                None => {
                    spans.push(EditSpan { before: before.spooled().clone(), after: after.spooled().clone() })
                }
            }
            reached = Some(after.facts.intent);
        }
        spans
    }
}
