//! Turns the versions of keys into changes, each with the version that it has replaced.
use std::collections::{BTreeMap, HashSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use bramble_core::snapshot::image::Item;
use bramble_core::types::LeaseId;
use bytes::Bytes;

use super::kubernetes::{KeyRoot, ValueFacts, WriterStamp};
use super::spool::{Spool, SpooledValue};
use super::versions::Version;
use crate::cli::report::Failure;

/// The API server rewrites this key at each compaction.
const COMPACTION_KEY: &[u8] = b"compact_rev_key";

/// A version of a key, without its value.
pub(super) struct KeyVersion {
    pub(super) facts: ValueFacts,
    pub(super) lease: LeaseId,
    /// Set if the values are kept.
    value: Option<SpooledValue>,
    /// The key's create revision, and the number of its writes since.
    created_at: i64,
    pub(super) number: i64,
}

impl KeyVersion {
    pub(super) fn spooled(&self) -> &SpooledValue {
        self.value.as_ref().expect("a command that needs values reads them into a spool")
    }
}

#[derive(Clone)]
pub(super) struct KeyWrite {
    pub(super) key: Bytes,
    pub(super) revision: i64,
    /// `None` for a deletion.
    version: Option<Arc<KeyVersion>>,
}

impl KeyWrite {
    /// With a spool, the value is kept there.
    pub(super) fn of(Version { tombstone, kv }: Version, spool: Option<&Spool>) -> Result<KeyWrite, Failure> {
        let mut version = None;
        if !tombstone {
            version = Some(Arc::new(KeyVersion {
                facts: ValueFacts::of(&kv.value),
                lease: kv.lease,
                value: spool.map(|spool| spool.keep(&kv.value)).transpose()?,
                created_at: kv.create_revision,
                number: kv.version,
            }));
        }

        // Copy the key, because a slice would keep the value in memory.
        Ok(KeyWrite { key: Bytes::copy_from_slice(&kv.key), revision: kv.mod_revision, version })
    }

    pub(super) fn of_item(item: Item, spool: Option<&Spool>) -> Option<Result<KeyWrite, Failure>> {
        Some(KeyWrite::of(Version::of(item, |_| true)?, spool))
    }
}

/// The seconds between which a change has happened.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TimeRange {
    /// 0 if it is older than all dates that are known.
    pub(super) from_s: u64,
    /// `None` if it is newer than all dates that are known.
    pub(super) to_s: Option<u64>,
}

impl TimeRange {
    pub(super) fn at(at_s: u64) -> TimeRange {
        TimeRange { from_s: at_s, to_s: Some(at_s) }
    }

    pub(super) fn exact(self) -> Option<u64> {
        self.to_s.filter(|to_s| *to_s == self.from_s)
    }

    pub(super) fn may_be_from(self, at_s: u64) -> bool {
        self.to_s.is_none_or(|to_s| to_s >= at_s)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChangeVerb {
    Create,
    Update,
    Status,
    /// Kubernetes has begun to delete the object.
    Terminate,
    Delete,
}

/// The kinds of change that nobody has asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Routine {
    Lease,
    Event,
    Status,
}

/// The numbers of routine changes.
#[derive(Clone, Copy, Default)]
pub(super) struct RoutineCounts {
    pub(super) leases: u64,
    pub(super) events: u64,
    pub(super) statuses: u64,
}

impl RoutineCounts {
    pub(super) fn add(&mut self, routine: Routine) {
        match routine {
            Routine::Lease => self.leases += 1,
            Routine::Event => self.events += 1,
            Routine::Status => self.statuses += 1,
        }
    }
}

/// Selects changes by their time and their key.
#[derive(Clone, Default)]
pub(super) struct ChangeFilter {
    pub(super) since_s: u64,
    pub(super) until_s: Option<u64>,
    pub(super) prefix: String,
    pub(super) namespace: Option<String>,
}

impl ChangeFilter {
    pub(super) fn selects(&self, root: &KeyRoot, change: &JournalEntry) -> bool {
        let home = || root.name_of(&change.key)?.home();
        change.time.may_be_from(self.since_s)
            && self.until_s.is_none_or(|until_s| change.time.from_s <= until_s)
            && change.key.starts_with(self.prefix.as_bytes())
            && (self.namespace.is_none() || home() == self.namespace.as_deref())
    }
}

/// What a journal does with Kubernetes' routine changes, of which a day has hundreds of thousands.
#[derive(Clone, Default)]
pub(super) enum RoutineChanges {
    #[default]
    Dropped,
    Counted(ChangeFilter),
    Kept,
}

pub(super) struct JournalEntry {
    pub(super) key: Bytes,
    /// The revision of the change. For a deletion that shows only as a difference between two states, this is the
    /// revision of the earlier state.
    pub(super) revision: i64,
    pub(super) time: TimeRange,
    pub(super) verb: ChangeVerb,
    pub(super) routine: Option<Routine>,
    pub(super) writer: Option<WriterStamp>,
    /// The last version that is known from before the change.
    pub(super) before: Option<Arc<KeyVersion>>,
    pub(super) after: Option<Arc<KeyVersion>>,
    /// The number of the state that follows the gap, if a compaction may have removed a version after `before`.
    pub(super) gap: Option<usize>,
    /// Whether only a whole state shows the change.
    pub(super) is_from_state: bool,
}

impl JournalEntry {
    /// Returns the newest that is known of the key's value.
    pub(super) fn facts(&self) -> Option<&ValueFacts> {
        self.after.as_ref().or(self.before.as_ref()).map(|version| &version.facts)
    }

    pub(super) fn deletes(&self) -> bool {
        matches!(self.verb, ChangeVerb::Terminate | ChangeVerb::Delete)
    }

    /// Returns whether Kubernetes was deleting the object already.
    pub(super) fn follows_termination(&self) -> bool {
        self.before.as_ref().is_some_and(|before| before.facts.is_terminating)
    }

    /// Returns whether the key is gone, and nobody knows since which revision.
    pub(super) fn has_vanished(&self) -> bool {
        self.verb == ChangeVerb::Delete && self.gap.is_some()
    }
}

struct KnownKey {
    version: Arc<KeyVersion>,
    /// The number of the last state that has the key.
    state: Option<usize>,
}

#[derive(Default)]
pub(super) struct Journal {
    pub(super) root: KeyRoot,
    /// In the order of their revisions.
    pub(super) changes: Vec<JournalEntry>,
    pub(super) routine: RoutineChanges,
    pub(super) counted: RoutineCounts,
    /// The revisions of which changes may be unknown.
    pub(super) missing: Vec<RangeInclusive<i64>>,
    /// The first time that a change is known to have.
    pub(super) first_date_s: Option<u64>,
    known: BTreeMap<Bytes, KnownKey>,
    /// The number of the whole state that the writes come from; `None` for changes.
    state: Option<usize>,
    /// The latest time that a change is known to have.
    clock_s: u64,
    /// The number of changes that are known to be no later than that time.
    dated: usize,
}

impl Journal {
    pub(super) fn new(root: KeyRoot, routine: RoutineChanges) -> Journal {
        Journal { root, routine, ..Journal::default() }
    }

    /// Begins with a whole state. The writes of its history above revision `since` are changes, made until `until_s`.
    pub(super) fn start_from(
        &mut self,
        number: usize,
        writes: Vec<KeyWrite>,
        since: i64,
        until_s: Option<u64>,
    ) {
        self.known.clear();
        self.begin_after(since);
        self.begin_state(number, &writes);
        for write in writes {
            if write.revision > since {
                self.add(write, TimeRange { from_s: 0, to_s: until_s });
            } else {
                self.remember(write);
            }
        }
        self.state = None;
    }

    /// Continues from revision `since` to a later state, whose history may be compacted.
    pub(super) fn add_state(&mut self, number: usize, writes: Vec<KeyWrite>, since: i64, time: TimeRange) {
        self.begin_state(number, &writes);

        let present: HashSet<&Bytes> = writes.iter().map(|write| &write.key).collect();
        let vanished: Vec<Bytes> = self.known.keys().filter(|key| !present.contains(key)).cloned().collect();
        for key in vanished {
            self.add(KeyWrite { key, revision: since, version: None }, time);
        }

        for write in writes {
            if write.revision > since {
                self.add(write, time);
            } else if let Some(known) = self.known.get_mut(&write.key) {
                known.state = self.state;
            }
        }
        self.state = None;
    }

    /// Notes that the changes up to a revision are unknown. Revision 1 is that of an empty store.
    pub(super) fn begin_after(&mut self, revision: i64) {
        self.missing.clear();
        self.missing.push(2..=revision);
    }

    fn begin_state(&mut self, number: usize, writes: &[KeyWrite]) {
        self.find_root(writes);
        self.state = Some(number);
    }

    /// Finds Kubernetes' root prefix. Call this before adding the writes, because a store's first backup may be older
    /// than its Kubernetes cluster.
    pub(super) fn find_root(&mut self, writes: &[KeyWrite]) {
        if self.root.0.is_none() {
            self.root = KeyRoot::among(writes.iter().map(|write| &write.key[..]));
        }
    }

    /// Records a version without reporting it as a change.
    pub(super) fn remember(&mut self, KeyWrite { key, version, .. }: KeyWrite) {
        match version {
            Some(version) => self.known.insert(key, KnownKey { version, state: self.state }),
            None => self.known.remove(&key),
        };
    }

    pub(super) fn add(&mut self, write: KeyWrite, time: TimeRange) {
        let after = write.version.clone();
        let known =
            self.known.get(&write.key).filter(|_| after.as_ref().is_none_or(|after| after.number != 1));
        let before = known.map(|known| known.version.clone());

        // If a state has the version before a deletion, it also has all revisions since, so no version is missing.
        let is_next = match (known, &after) {
            (Some(known), Some(after)) => {
                known.version.created_at == after.created_at && known.version.number + 1 == after.number
            }
            (Some(known), None) => self.state.is_none() || known.state == self.state,
            (None, Some(_)) => true,
            (None, None) => false,
        };

        let verb = self.verb_of(&write.key, before.as_deref(), after.as_deref());
        let earlier = before.as_ref().map(|before| &before.facts);
        let writer = after.as_ref().and_then(|after| after.facts.writer_since(earlier)).cloned();
        let written_at_s = match (verb, &after) {
            (ChangeVerb::Terminate, Some(after)) => after.facts.terminating_since_s,
            _ => writer.as_ref().and_then(|writer| writer.at_s),
        };

        let time = self.date(time, written_at_s);
        let repeater = after
            .as_ref()
            .filter(|_| verb == ChangeVerb::Update)
            .and_then(|after| after.facts.writer_in(time.from_s, earlier?));
        let writer = writer.or(repeater.cloned());

        let mut change = JournalEntry {
            key: write.key.clone(),
            revision: write.revision,
            time,
            verb,
            routine: None,
            writer,
            before,
            after,
            gap: self.state.filter(|_| !is_next),
            is_from_state: self.state.is_some(),
        };
        change.routine = self.routine_of(&change);
        self.record(change);
        self.remember(write);
    }

    fn record(&mut self, change: JournalEntry) {
        // Only Kubernetes' routine changes are left out. Any other key with a lease may be a part of somebody's
        // transaction.
        let is_of_kubernetes = change.key == COMPACTION_KEY || self.root.name_of(&change.key).is_some();
        match (change.routine.filter(|_| is_of_kubernetes), &self.routine) {
            (None, _) | (_, RoutineChanges::Kept) => self.changes.push(change),
            (Some(routine), RoutineChanges::Counted(filter)) if filter.selects(&self.root, &change) => {
                self.counted.add(routine)
            }
            (Some(_), _) => {}
        }
    }

    fn verb_of(&self, key: &[u8], before: Option<&KeyVersion>, after: Option<&KeyVersion>) -> ChangeVerb {
        let is_object = self.root.name_of(key).is_some();
        match (before, after) {
            (_, None) => ChangeVerb::Delete,
            (None, Some(_)) => ChangeVerb::Create,
            (Some(before), Some(after))
                if is_object && after.facts.is_terminating && !before.facts.is_terminating =>
            {
                ChangeVerb::Terminate
            }
            (Some(before), Some(after))
                if self.root.fingerprint(key, &before.facts) == self.root.fingerprint(key, &after.facts) =>
            {
                ChangeVerb::Status
            }
            _ => ChangeVerb::Update,
        }
    }

    fn routine_of(&self, change: &JournalEntry) -> Option<Routine> {
        let object = self.root.name_of(&change.key);
        let has_lease =
            change.after.as_ref().or(change.before.as_ref()).is_some_and(|it| it.lease != LeaseId::NONE);

        if object.is_some_and(|object| object.is_event()) {
            Some(Routine::Event)
        } else if has_lease || change.key == COMPACTION_KEY || object.is_some_and(|object| object.is_lease())
        {
            Some(Routine::Lease)
        } else {
            (change.verb == ChangeVerb::Status).then_some(Routine::Status)
        }
    }

    /// Returns the time of the next change. If its source has no time, the dates in objects narrow the time down,
    /// because a control plane renews a Lease every few seconds. The old dates of a restored object do not fit, and are
    /// ignored.
    fn date(&mut self, given: TimeRange, written_at_s: Option<u64>) -> TimeRange {
        let mut time = given;
        if given.exact().is_none() {
            time.from_s = given.from_s.max(self.clock_s.min(given.to_s.unwrap_or(u64::MAX)));
            if let Some(at_s) = written_at_s.filter(|at_s| *at_s >= time.from_s && given.may_be_from(*at_s)) {
                time = TimeRange::at(at_s);
            }
        }

        if let Some(at_s) = time.exact() {
            for earlier in
                self.changes[self.dated..].iter_mut().filter(|earlier| earlier.time.may_be_from(at_s))
            {
                earlier.time.to_s = Some(at_s.max(earlier.time.from_s));
            }
            self.clock_s = at_s;
            self.first_date_s.get_or_insert(at_s);
            self.dated = self.changes.len();
        }
        time
    }

    /// Returns the end of the last range of unknown changes that overlaps these revisions.
    pub(super) fn last_missing(&self, revisions: &RangeInclusive<i64>) -> Option<i64> {
        let overlaps =
            |gap: &&RangeInclusive<i64>| gap.start().max(revisions.start()) <= gap.end().min(revisions.end());
        self.missing.iter().filter(overlaps).map(|gap| *gap.end()).max()
    }

    /// Returns whether a change concerns an object that a controller derives from others.
    pub(super) fn is_derived(&self, change: &JournalEntry) -> bool {
        self.root.name_of(&change.key).zip(change.facts()).is_some_and(|(name, facts)| name.is_derived(facts))
    }

    /// Returns whether a change is an edit that the API server can take back.
    pub(super) fn is_patched(&self, change: &JournalEntry) -> bool {
        let is_editable = |version: &Option<Arc<KeyVersion>>| {
            let facts = version.as_ref().map(|version| &version.facts);
            facts.is_some_and(|facts| facts.can_be_patched && !facts.is_terminating)
        };
        self.root.name_of(&change.key).is_some() && is_editable(&change.before) && is_editable(&change.after)
    }

    /// Returns the last version of a key, unless it is deleted.
    pub(super) fn last_version(&self, key: &[u8]) -> Option<&KeyVersion> {
        self.known.get(key).map(|known| &*known.version)
    }

    /// Returns whether a key exists at the end, and is not being deleted.
    pub(super) fn exists(&self, key: &[u8]) -> bool {
        self.last_version(key).is_some_and(|version| !version.facts.is_terminating)
    }
}
