//! Decides which changes form one action. This is the only heuristic of an undo, and no rule of safety depends on it.
//! If it is in doubt whether two changes belong together, they form two actions.
//!
//! - The writes of controllers are no action. What controllers delete because of a deletion belongs to the action of
//!   that deletion.
//! - A transaction is one action, and so is an operation of Helm, with its hooks.
//! - Other changes form one action if they follow each other without a pause, and have the same writer. Changes that
//!   show no writer, such as deletions, must be in one namespace or folder.
//! - The deletion of a namespace or a CRD includes the deletions of its objects just before.
use std::collections::{BTreeSet, HashMap, HashSet};

use super::journal::{ChangeVerb, Journal, JournalEntry, Routine};
use super::kubernetes::{Container, FIELD_MANAGER, HelmRecord, HelmRelease, KeyRoot, ReleasePart, SERVICES};

/// The longest pause between two changes of one command. Times are whole seconds.
const PAUSE_MAX_S: u64 = 1;
/// On etcd, only the renewals of Leases date a deletion. The deletion is then within this time of the next renewal.
const VAGUENESS_MAX_S: u64 = 12;
/// Helm's default timeout.
const HELM_PAUSE_MAX_S: u64 = 300;

/// The changes of one action, as indexes into the journal, in ascending order.
#[derive(Debug, Default)]
pub(super) struct UndoAction {
    /// The changes that somebody has asked for. Never empty.
    pub(super) requested: Vec<usize>,
    /// The deletions that controllers have made in consequence.
    pub(super) consequences: Vec<Consequence>,
    /// The record of the release that the action has added, if the action is an upgrade or a rollback by Helm.
    pub(super) upgrade: Option<HelmRecord>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Consequence {
    pub(super) index: usize,
    /// The earlier deletion that has caused this one.
    pub(super) cause: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pause {
    Short,
    Unknown,
    Long,
}

/// What the changes of one command have in common.
#[derive(PartialEq, Eq, Hash)]
enum Likeness<'a> {
    Writer(&'a str),
    Writes(&'a [u8]),
    Deletions(&'a [u8]),
}

/// Something whose deletion makes Kubernetes delete further objects.
#[derive(PartialEq, Eq, Hash)]
enum DeletionOf<'a> {
    Key(&'a [u8]),
    Owner(&'a str),
    Container(Container<'a>),
    /// A Service, by its namespace and its name.
    Service(Option<&'a str>, &'a str),
}

#[derive(Clone, Copy)]
struct KnownDeletion {
    index: usize,
    draft: usize,
}

#[derive(Default)]
struct Draft<'a> {
    action: UndoAction,
    keys: HashSet<&'a [u8]>,
    /// The draft that has taken over this one's changes.
    merged_into: Option<usize>,
}

struct Grouping<'a> {
    changes: &'a [JournalEntry],
    root: &'a KeyRoot,
    now_s: u64,
    drafts: Vec<Draft<'a>>,
    deletions: HashMap<DeletionOf<'a>, KnownDeletion>,
    /// These lead to drafts.
    latest: HashMap<Likeness<'a>, usize>,
    open_releases: HashMap<String, usize>,
    /// The operations whose encrypted record was written again, which may have been for a hook.
    paused_releases: HashMap<String, usize>,
    deleted_from: HashMap<Container<'a>, Vec<usize>>,
}

/// Returns the actions, oldest first.
pub(super) fn actions(journal: &Journal, now_s: u64) -> Vec<UndoAction> {
    let mut grouping = Grouping {
        changes: &journal.changes,
        root: &journal.root,
        now_s,
        drafts: Vec::new(),
        latest: HashMap::new(),
        deletions: HashMap::new(),
        open_releases: HashMap::new(),
        paused_releases: HashMap::new(),
        deleted_from: HashMap::new(),
    };

    let indexes: Vec<usize> =
        (0..journal.changes.len()).filter(|index| !journal.changes[*index].has_vanished()).collect();
    for transaction in
        indexes.chunk_by(|one, next| journal.changes[*one].revision == journal.changes[*next].revision)
    {
        grouping.add_transaction(transaction);
    }

    let mut actions: Vec<UndoAction> = grouping
        .drafts
        .into_iter()
        .filter(|draft| draft.merged_into.is_none())
        .map(|draft| draft.action)
        .collect();
    for action in &mut actions {
        action.requested.sort_unstable();
        action.consequences.sort_unstable();
    }
    actions.sort_by_key(|action| action.requested[0]);
    actions
}

impl<'a> Grouping<'a> {
    fn add_transaction(&mut self, indexes: &[usize]) {
        // Keys with a lease come and go all the time. Their changes count only if they are made together with those of
        // other keys.
        let has_request = indexes.iter().any(|index| self.changes[*index].routine.is_none());
        let mut shared_draft: Option<usize> = None;

        for index in indexes.iter().copied() {
            let change = &self.changes[index];
            let is_leased =
                change.routine == Some(Routine::Lease) && self.root.name_of(&change.key).is_none();
            if change.routine.is_some() && !(is_leased && has_request) {
                continue;
            }

            if let Some(cause) = self.cause_of(change) {
                let draft = self.resolve(cause.draft);
                self.drafts[draft].action.consequences.push(Consequence { index, cause: cause.index });
                self.note_deletion(index, draft);
            } else if change.follows_termination() || self.is_of_controller(change) {
                self.forget_deletion(change);
            } else {
                let number = if indexes.len() > 1 {
                    *shared_draft.get_or_insert_with(|| self.begin_draft())
                } else {
                    self.draft_for(change)
                };
                self.add_request(index, number);
            }
        }
    }

    fn begin_draft(&mut self) -> usize {
        self.drafts.push(Draft::default());
        self.drafts.len() - 1
    }

    fn resolve(&self, mut number: usize) -> usize {
        while let Some(other) = self.drafts[number].merged_into {
            number = other;
        }
        number
    }

    /// Returns the deletion that has led to this one.
    fn cause_of(&self, change: &'a JournalEntry) -> Option<KnownDeletion> {
        let name = self.root.name_of(&change.key).filter(|_| change.deletes())?;
        let mut causes = vec![DeletionOf::Key(&change.key)];
        causes.extend(name.is_endpoints().then_some(DeletionOf::Service(name.namespace, name.name)));
        causes.extend(name.containers().map(DeletionOf::Container));
        causes.extend(change.facts()?.owners.iter().map(|uid| DeletionOf::Owner(uid)));
        causes.iter().find_map(|cause| self.deletions.get(cause)).copied()
    }

    /// Returns how other deletions could refer to that of this object.
    fn aliases(&self, change: &'a JournalEntry) -> Vec<DeletionOf<'a>> {
        let Some(name) = self.root.name_of(&change.key) else { return Vec::new() };
        let mut aliases = vec![DeletionOf::Key(&change.key)];
        aliases.extend(change.facts().and_then(|facts| facts.uid.as_deref()).map(DeletionOf::Owner));
        aliases.extend(name.as_container().map(DeletionOf::Container));
        aliases.extend((name.resource == SERVICES).then_some(DeletionOf::Service(name.namespace, name.name)));
        aliases
    }

    fn note_deletion(&mut self, index: usize, draft: usize) {
        let aliases = self.aliases(&self.changes[index]);
        self.deletions.extend(aliases.into_iter().map(|alias| (alias, KnownDeletion { index, draft })));
    }

    /// Takes a write, after which an object may be whole again.
    fn forget_deletion(&mut self, change: &'a JournalEntry) {
        if change.after.as_ref().is_some_and(|after| !after.facts.is_terminating) {
            for alias in self.aliases(change) {
                self.deletions.remove(&alias);
            }
        }
    }

    fn is_of_controller(&self, change: &JournalEntry) -> bool {
        let (Some(name), Some(facts)) = (self.root.name_of(&change.key), change.facts()) else {
            return false;
        };
        let is_of_program = change.writer.as_ref().is_some_and(|writer| {
            let is_typed = writer.manager.starts_with("kubectl") || writer.manager == FIELD_MANAGER;
            let is_of_owner = !facts.owners.is_empty() && !is_typed;
            writer.is_of_control_plane() || is_of_owner
        });
        // The garbage collector removes the owner of what is orphaned.
        let was_derived = change.before.as_ref().is_some_and(|before| name.is_derived(&before.facts));
        is_of_program
            || was_derived
            || name.is_derived(facts)
            || name.comes_with_namespace() && change.verb == ChangeVerb::Create
    }

    fn add_request(&mut self, index: usize, number: usize) {
        let change = &self.changes[index];
        self.drafts[number].action.requested.push(index);
        self.drafts[number].keys.insert(&change.key);

        if !change.deletes() {
            return self.forget_deletion(change);
        }
        self.note_deletion(index, number);

        let Some(name) = self.root.name_of(&change.key) else { return };
        for container in name.containers() {
            self.deleted_from.entry(container).or_default().push(number);
        }
        if let Some(deleters) = name.as_container().and_then(|container| self.deleted_from.remove(&container))
        {
            self.absorb_contents(&deleters, number);
        }
    }

    /// Returns the draft that a request continues, or a new one.
    fn draft_for(&mut self, change: &'a JournalEntry) -> usize {
        if let Some(number) = self.helm_operation(change) {
            return number;
        }

        let likeness = self.likeness(change);
        let latest = self.latest.get(&likeness).map(|number| self.resolve(*number));
        let continued = latest.filter(|number| {
            let is_repeated = self.drafts[*number].keys.contains(&change.key[..]);
            !is_repeated && self.pause(self.last_request(*number), change) == Pause::Short
        });

        let number = continued.unwrap_or_else(|| self.begin_draft());
        self.latest.insert(likeness, number);
        number
    }

    fn last_request(&self, number: usize) -> &'a JournalEntry {
        &self.changes[*self.drafts[number].action.requested.last().expect("a draft begins with a request")]
    }

    fn helm_operation(&mut self, change: &'a JournalEntry) -> Option<usize> {
        let facts = change.facts()?;
        let is_encrypted = facts.encrypted_with.is_some();
        let mut release = if is_encrypted { self.release_by_key(change) } else { facts.release.clone() }?;
        if release.part == ReleasePart::Hook {
            release.name = self.release_of_hook(change)?;
        }

        let was_pending = change
            .before
            .as_ref()
            .and_then(|before| before.facts.release.as_ref())
            .is_some_and(|before| before.part == ReleasePart::Pending);
        if release.part == ReleasePart::Pending && !was_pending && !change.deletes() {
            return Some(self.begin_operation(release.name, change));
        }

        let number = self.running_operation(&release.name, change)?;
        if change.writer.as_ref().is_some_and(|writer| !writer.manager.eq_ignore_ascii_case("helm")) {
            return None;
        }

        if release.part == ReleasePart::End && !change.deletes() {
            self.open_releases.remove(&release.name);
            self.paused_releases.extend(is_encrypted.then_some((release.name, number)));
        }
        Some(number)
    }

    fn begin_operation(&mut self, release: String, change: &JournalEntry) -> usize {
        let number = self.begin_draft();
        let record = self.root.name_of(&change.key).and_then(HelmRecord::of);
        self.drafts[number].action.upgrade =
            record.filter(|record| record.revision > 1 && change.verb == ChangeVerb::Create);

        self.paused_releases.remove(&release);
        self.open_releases.insert(release, number);
        number
    }

    /// Returns the release whose operation has begun last, among those in a hook's namespace if there are any.
    fn release_of_hook(&mut self, change: &JournalEntry) -> Option<String> {
        let resumed = self.paused_releases.iter().filter(|(_, number)| self.is_just_before(**number, change));
        let home = self.root.name_of(&change.key)?.namespace;
        let rank = |(name, number): &(&String, &usize)| (name.split('/').next() == home, **number);

        let running =
            self.open_releases.iter().filter(|(name, _)| self.running_operation(name, change).is_some());
        let (name, number) =
            running.chain(resumed).max_by_key(rank).map(|(name, number)| (name.clone(), *number))?;
        self.open_releases.insert(name.clone(), number);
        Some(name)
    }

    fn is_just_before(&self, number: usize, change: &JournalEntry) -> bool {
        self.pause(self.last_request(self.resolve(number)), change) == Pause::Short
    }

    /// Returns the draft of a release's operation, unless that has ended or timed out before this change.
    fn running_operation(&self, release: &str, change: &JournalEntry) -> Option<usize> {
        let number = self.resolve(*self.open_releases.get(release)?);
        let last = self.last_request(number);

        // An uninstall ends with the deletion of the records.
        let is_ending = last.deletes() && self.root.name_of(&last.key).and_then(HelmRecord::of).is_some();
        let pause_max_s = if is_ending { PAUSE_MAX_S } else { HELM_PAUSE_MAX_S };
        (change.time.from_s <= last.time.to_s.unwrap_or(self.now_s) + pause_max_s).then_some(number)
    }

    /// An encrypted Secret shows no labels. Helm's record is known by its name, and a chart's Secret follows it closely.
    fn release_by_key(&self, change: &JournalEntry) -> Option<HelmRelease> {
        let object = self.root.name_of(&change.key)?;
        let home = format!("{}/", object.namespace?);
        let Some(record) = HelmRecord::of(object) else {
            let is_running = |(name, number): &(&String, &usize)| {
                name.starts_with(&home) && self.is_just_before(**number, change)
            };
            let (name, _) =
                self.open_releases.iter().filter(is_running).max_by_key(|(_, number)| **number)?;
            return Some(HelmRelease { name: name.clone(), part: ReleasePart::Object });
        };

        let name = home + &record.release;
        let first = self
            .running_operation(&name, change)
            .map(|number| &self.changes[self.drafts[number].action.requested[0]]);
        let part = match first {
            Some(first) if first.verb == ChangeVerb::Create && first.key == change.key => ReleasePart::End,
            Some(_) if change.verb != ChangeVerb::Create => ReleasePart::Record,
            _ => ReleasePart::Pending,
        };
        Some(HelmRelease { name, part })
    }

    fn likeness(&self, change: &'a JournalEntry) -> Likeness<'a> {
        let place = place_of(self.root, &change.key);
        match &change.writer {
            _ if change.deletes() => Likeness::Deletions(place),
            Some(writer) => Likeness::Writer(&writer.manager),
            None => Likeness::Writes(place),
        }
    }

    fn pause(&self, earlier: &JournalEntry, later: &JournalEntry) -> Pause {
        let end_of = |change: &JournalEntry| change.time.to_s.unwrap_or(self.now_s.max(change.time.from_s));
        let distance_max_s =
            if self.root.name_of(&later.key).is_some() { VAGUENESS_MAX_S } else { PAUSE_MAX_S };

        // A clock may have been set back in between.
        if later.time.from_s > end_of(earlier) + PAUSE_MAX_S || end_of(later) < earlier.time.from_s {
            Pause::Long
        } else if end_of(later) <= earlier.time.from_s + distance_max_s {
            Pause::Short
        } else {
            Pause::Unknown
        }
    }

    /// Adds the deletions of the objects in a namespace or a CRD to the deletion of that container, if they came just
    /// before it. `deleters` are the drafts that have deleted any of those objects.
    fn absorb_contents(&mut self, deleters: &[usize], number: usize) {
        let changes = self.changes;
        let deleters: BTreeSet<usize> = deleters.iter().map(|deleter| self.resolve(*deleter)).collect();
        let mut start = &changes[self.drafts[number].action.requested[0]];
        let mut unabsorbed_end = self.drafts.len();

        for earlier in deleters.into_iter().rev().filter(|earlier| *earlier != number) {
            if !self.drafts[earlier].action.requested.iter().all(|index| changes[*index].deletes()) {
                continue;
            }

            // Another action in between ends the command, unless it is known to be recent.
            let pause_after = |draft: usize| self.pause(self.last_request(draft), start);
            let is_other = |draft: &usize| *draft != number && self.drafts[*draft].merged_into.is_none();
            let between = (earlier + 1..unabsorbed_end).find(is_other);
            if pause_after(earlier) == Pause::Long
                || between.is_some_and(|draft| pause_after(draft) != Pause::Short)
            {
                return;
            }

            unabsorbed_end = earlier;
            let taken = std::mem::replace(
                &mut self.drafts[earlier],
                Draft { merged_into: Some(number), ..Draft::default() },
            );
            start = &changes[taken.action.requested[0]];
            let own = &mut self.drafts[number].action;
            own.requested.splice(0..0, taken.action.requested);
            own.consequences.extend(taken.action.consequences);
        }
    }
}

/// Returns the namespace or the folder of a key. Each CRD is a place of its own.
pub(super) fn place_of<'a>(root: &KeyRoot, key: &'a [u8]) -> &'a [u8] {
    match root.name_of(key) {
        Some(name) if name.is_definition() => key,
        Some(name) => name.home().map_or(folder_of(key), str::as_bytes),
        None => folder_of(key),
    }
}

/// Returns a key up to its last slash.
fn folder_of(key: &[u8]) -> &[u8] {
    &key[..key.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1)]
}
