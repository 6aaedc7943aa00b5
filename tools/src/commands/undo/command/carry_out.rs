//! Compares the selected changes with the cluster, asks, and takes them back.
use std::collections::{BTreeMap, BTreeSet, HashSet};

use bramble_core::shell;
use bramble_core::types::{KeyRange, LeaseId};
use bytes::Bytes;

use super::{Undo, UndoRun};
use crate::cli::report::{CommandResult, Failure, done};
use crate::commands::undo::action_list::when;
use crate::commands::undo::cluster_keys::ClusterKeys;
use crate::commands::undo::journal::{ChangeVerb, Journal};
use crate::commands::undo::kubernetes::{Container, ObjectKey, SecretValues, ValueFacts};
use crate::commands::undo::past::Past;
use crate::commands::undo::revert::Reverts;
use crate::commands::undo::selection::{ChangeSet, SelectedChanges, Selector};
use crate::commands::undo::spool::{Spool, SpooledValue};
use crate::commands::undo::undo_report::{Remainder, RemainderKind, UndoReport};
use crate::commands::undo::undo_set::{UndoSet, is_useless};
use crate::commands::undo::write::{
    DISCOVERY, EncryptionKeys, KeyStep, LiveWrite, Replaceable, SkipReason, WantedVersion, WriteReport,
};

impl UndoRun<'_> {
    /// Adds the objects that are left in a namespace or a CRD that is still being emptied, because Kubernetes may
    /// delete them at any moment.
    pub(super) async fn add_contents(
        &self,
        past: &Past<'_>,
        spool: &Spool,
        set: &mut UndoSet,
    ) -> Result<(), Failure> {
        let journal = &past.journal;
        let keys: Vec<Bytes> = set
            .versions
            .keys()
            .filter(|key| journal.last_version(key).is_some_and(|last| last.facts.is_terminating))
            .cloned()
            .collect();
        let emptied: HashSet<Container> =
            keys.iter().filter_map(|key| journal.root.name_of(key)?.as_container()).collect();
        if emptied.is_empty() {
            return Ok(());
        }

        let mut all = ClusterKeys::of(&self.session, &KeyRange::of_prefix(journal.root.prefix()))
            .at_revision(past.revision);
        while let Some(kv) = all.next().await? {
            let is_inside = |name: &ObjectKey| name.containers().any(|outer| emptied.contains(&outer));
            let Some(name) = journal.root.name_of(&kv.key).filter(is_inside) else { continue };
            let facts = ValueFacts::of(&kv.value);
            if !facts.is_terminating
                && (name.is_pod() || !name.is_transient(&facts))
                && !set.versions.contains_key(&kv.key)
            {
                let value = spool.keep(&kv.value)?;
                let wanted = WantedVersion {
                    value,
                    lease: LeaseId(kv.lease),
                    replaceable: Replaceable::Absence,
                    last_generation: 0,
                    undoes_deletion: true,
                    later_status: None,
                };
                set.versions.insert(Bytes::copy_from_slice(&kv.key), wanted);
            }
        }
        Ok(())
    }

    /// Returns the report with all that does not depend on the cluster's present state.
    pub(super) fn begin_report(
        &self,
        past: &Past,
        selector: &Selector,
        selected: SelectedChanges,
        set: &UndoSet,
    ) -> UndoReport {
        let journal = &past.journal;
        let is_missing = |index: &usize| {
            let change = &journal.changes[*index];
            !journal.is_derived(change)
                && !journal.exists(&change.key)
                && !set.versions.contains_key(&change.key)
        };
        let rest: ChangeSet = selected.rest.iter().copied().filter(is_missing).collect();
        let dependents = selector
            .possible_dependents(&selected.indexes)
            .difference(&rest)
            .copied()
            .filter(is_missing)
            .collect();

        let remainder = |kind: RemainderKind, indexes: &ChangeSet| {
            let keys: BTreeSet<Bytes> =
                indexes.iter().map(|index| journal.changes[*index].key.clone()).collect();
            let ids: Vec<_> = match kind {
                RemainderKind::SameAction => {
                    indexes.first().map(|index| selector.id_around(*index)).into_iter().collect()
                }
                _ => indexes.iter().rev().map(|index| selector.id_of_revision(*index)).collect(),
            };
            let commands = ids.iter().map(|id| self.command_for(&id.to_string())).collect();
            (!keys.is_empty()).then(|| Remainder { kind, keys: keys.into_iter().collect(), commands })
        };
        let remainders = [
            remainder(RemainderKind::SameAction, &rest),
            remainder(RemainderKind::PossibleDependents, &dependents),
            remainder(
                RemainderKind::PossibleTerminations,
                &selector.possible_terminations(&selected.indexes),
            ),
            remainder(RemainderKind::EarlierEdits, &set.remaining_edits),
        ];

        UndoReport {
            origin: self.origin_of(journal, &selected.indexes),
            keys: WriteReport::default(),
            remainders: remainders.into_iter().flatten().collect(),
            upgrades: selected.upgrades,
            created: set.created.clone(),
            older_versions: set
                .compacted
                .iter()
                .filter_map(|(key, gap)| self.older_version(past, key, *gap))
                .collect(),
            program: self.program.clone(),
            dry_run: self.arguments.dry_run,
            is_confirmed: false,
        }
    }

    /// Says when and by whom changes were made.
    fn origin_of(&self, journal: &Journal, indexes: &ChangeSet) -> Option<String> {
        let changes = || {
            indexes.iter().map(|index| &journal.changes[*index]).filter(|change| !is_useless(journal, change))
        };
        let first = changes().next()?;
        let writers: BTreeSet<String> = changes().filter_map(|change| change.writer_text()).collect();

        let by = if writers.is_empty() { "-".to_owned() } else { Vec::from_iter(writers).join(", ") };
        Some(format!("Revision: {}  Time: {}  By: {by}", first.revision, when(first.time, self.now_s)))
    }

    pub(super) async fn write(
        &self,
        past: &Past<'_>,
        spool: &Spool,
        set: UndoSet,
        mut report: UndoReport,
    ) -> CommandResult {
        let Undo { dry_run, overwrite, force, values, consent, .. } = *self.arguments;
        let UndoSet { mut versions, edits, compacted, .. } = set;
        let root = &past.journal.root;
        let names = past.journal.changes.iter().filter_map(|change| root.name_of(&change.key));
        let definitions: HashSet<String> =
            names.filter(ObjectKey::is_definition).map(|name| name.name.to_owned()).collect();
        let encryption_keys = if force { EncryptionKeys::Vouched } else { EncryptionKeys::OfThisCluster };

        let mut reverts =
            Reverts { session: &self.session, root, edits, values: SecretValues::of_flag(values) };
        if overwrite {
            versions.extend(reverts.take_for_overwrite().await?);
        }
        let whole_values: BTreeMap<Bytes, SpooledValue> =
            versions.iter().map(|(key, wanted)| (key.clone(), wanted.value.clone())).collect();
        let mut write = LiveWrite::new(&self.session, spool, root.clone(), definitions, encryption_keys);
        write.set_young_definitions(self.young_definitions(&past.journal));
        for (key, wanted) in versions {
            write.add(&key, wanted)?;
        }

        report.keys = write.compare(overwrite).await?;
        for (key, value) in &whole_values {
            reverts.explain_replacement(key, value, &mut report.keys).await?;
        }
        let kubectl = reverts.compare(&mut report.keys).await?;

        if !dry_run && report.keys.has_writes() {
            consent.confirm_interruptibly(report.question()).await?;
            report.is_confirmed = true;

            if !consent.is_given() {
                // Compare again, because the cluster has changed while the owner was reading the question.
                report.keys.update(write.compare(false).await?);
            }
            write.carry_out(&mut report.keys).await?;
            if let Some(kubectl) = kubectl {
                reverts.carry_out(kubectl, &mut report.keys).await?;
            }
        }
        report
            .keys
            .steps
            .extend(compacted.into_keys().map(|key| (key, KeyStep::Skip(SkipReason::VersionCompacted))));
        done(report)
    }

    /// Returns the CRDs that were created or restored so recently that the garbage collector may not watch their objects yet.
    fn young_definitions(&self, journal: &Journal) -> HashSet<String> {
        let since_s = self.now_s.saturating_sub(DISCOVERY.as_secs());
        let created = journal
            .changes
            .iter()
            .filter(|change| change.verb == ChangeVerb::Create && change.time.may_be_from(since_s));
        let names = created.filter_map(|change| journal.root.name_of(&change.key));
        names.filter(ObjectKey::is_definition).map(|name| name.name.to_owned()).collect()
    }

    /// Returns the command that restores a key from the last state before a gap.
    fn older_version(&self, past: &Past, key: &[u8], gap: usize) -> Option<String> {
        let root = &past.journal.root;
        let selection =
            match root.name_of(key).filter(|name| name.is_namespace() && !past.journal.exists(key)) {
                Some(namespace) => {
                    shell::command("--namespace={}", &[&namespace.name]) + &root.flag() + " --only-missing"
                }
                None => shell::command("--exact-key={} --overwrite", &[&std::str::from_utf8(key).ok()?]),
            };
        Some(format!(
            "{} snapshot restore {} --live {selection}",
            self.program,
            past.states_before.get(&gap)?
        ))
    }
}
