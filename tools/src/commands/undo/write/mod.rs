//! Writes saved versions into a running cluster. `undo` and `snapshot restore --live` differ only in how they select them.
//!
//! Each put is guarded by the key's revision, and nothing is deleted. Values are written back byte for byte, so objects
//! keep their UIDs and encrypted values need no key. The exceptions are `metadata.generation`, which never falls, and the
//! status of an object that exists.
mod collector;
mod plan;
mod report;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::{Duration, Instant};

use bramble_core::shell;
use bramble_core::types::LeaseId;
use bramble_health::text::count;
use bytes::Bytes;

use super::cluster_keys::{
    GuardedPut, GuardedWriter, OPERATIONS_MAX, TRANSACTION_BYTES_MAX, get_each, is_lease_alive,
};
use super::kubernetes::{
    ClusterSurvey, KeyRoot, ObjectKey, References, ValueFacts, reserve, with_generation, with_status_of,
    without_deletion,
};
use super::spool::{Spool, SpooledValue};
use crate::cli::report::Failure;
use crate::client::session::Session;
pub(super) use collector::DISCOVERY;
use plan::{CurrentKey, Inventory, SavedKey, WritePlan};
pub(super) use plan::{EncryptionKeys, KeyStep, Replaceable, SkipReason};
pub(super) use report::WriteReport;

/// The garbage collector remembers deleted owners, and deletes a dependent that it sees before the restored owner. The
/// write is complete once nothing has vanished for this long.
const QUIET: Duration = Duration::from_secs(3);
/// A controller that has begun to empty a namespace or a CRD finishes its pass, although the deletion is cancelled.
const QUIET_AFTER_CANCELLING: Duration = Duration::from_secs(10);
const ROUNDS: usize = 6;
/// Three times the default grace period of a Pod.
const POD_PATIENCE: Duration = Duration::from_secs(90);
const POD_CHECK_PAUSE: Duration = Duration::from_secs(1);

/// A version that is to come back.
pub(super) struct WantedVersion {
    pub(super) value: SpooledValue,
    pub(super) lease: LeaseId,
    pub(super) replaceable: Replaceable,
    /// The highest generation that the object is known to have had since.
    pub(super) last_generation: u64,
    /// Whether only the object's existence is wanted, so that any later version of the same object will do.
    pub(super) undoes_deletion: bool,
    /// A later version of the object, whose status is written with this version.
    pub(super) later_status: Option<SpooledValue>,
}

pub(super) struct LiveWrite<'a> {
    session: &'a Session,
    spool: &'a Spool,
    inventory: Inventory,
}

impl<'a> LiveWrite<'a> {
    /// `known_definitions` has the names of the CRDs that the source has, or has had.
    pub(super) fn new(
        session: &'a Session,
        spool: &'a Spool,
        root: KeyRoot,
        known_definitions: HashSet<String>,
        encryption_keys: EncryptionKeys,
    ) -> LiveWrite<'a> {
        LiveWrite {
            session,
            spool,
            inventory: Inventory { root, known_definitions, encryption_keys, ..Inventory::default() },
        }
    }

    pub(super) fn add(&mut self, key: &[u8], wanted: WantedVersion) -> Result<(), Failure> {
        let WantedVersion { mut value, lease, replaceable, last_generation, undoes_deletion, later_status } =
            wanted;
        let mut bytes = value.read()?;
        if let Some(later) = later_status
            && let Some(updated) = with_status_of(&bytes, &later.read()?)
        {
            value = self.spool.keep(&updated)?;
            bytes = updated.into();
        }

        let references =
            self.inventory.root.name_of(key).map(|name| References::of(name, &bytes)).unwrap_or_default();
        let saved = SavedKey {
            value,
            lease,
            facts: ValueFacts::of(&bytes),
            references,
            replaceable,
            last_generation,
            undoes_deletion,
        };

        // A slice would keep its whole record in memory.
        self.inventory.saved.insert(Bytes::copy_from_slice(key), saved);
        Ok(())
    }

    pub(super) fn root(&self) -> &KeyRoot {
        &self.inventory.root
    }

    pub(super) fn saved(&self, key: &[u8]) -> Option<&ValueFacts> {
        self.inventory.saved.get(key).map(|saved| &saved.facts)
    }

    pub(super) fn current(&self, key: &[u8]) -> Option<&ValueFacts> {
        self.inventory.current.get(key).map(|current| &current.facts)
    }

    /// Returns the UIDs of the saved objects' owners.
    pub(super) fn owners(&self) -> HashSet<&String> {
        self.inventory.saved.values().flat_map(|saved| &saved.facts.owners).collect()
    }

    /// Compares the saved keys with the cluster. With `overwrites`, whatever they are now may be replaced.
    pub(super) async fn compare(&mut self, overwrites: bool) -> Result<WriteReport, Failure> {
        let Inventory { root, saved, around, ended_leases, .. } = &mut self.inventory;
        if saved.keys().any(|key| root.name_of(key).is_some()) {
            *around = ClusterSurvey::read(self.session, root).await?;
        }

        let leases: HashSet<LeaseId> = saved.values().map(|saved| saved.lease).collect();
        for lease in leases.into_iter().filter(|lease| *lease != LeaseId::NONE) {
            if !is_lease_alive(self.session, lease).await? {
                ended_leases.insert(lease);
            }
        }

        let keys: BTreeSet<Bytes> = saved.keys().cloned().collect();
        self.read_current(&keys).await?;
        if overwrites {
            self.inventory.overwrites = true;
            for key in keys {
                let state = self.inventory.state_of(&key);
                self.inventory.saved.entry(key).and_modify(|saved| saved.replaceable = state);
            }
        }
        Ok(WriteReport::of(&self.inventory, &self.inventory.plan()))
    }

    async fn read_current(&mut self, keys: &BTreeSet<Bytes>) -> Result<(), Failure> {
        let mut keys = keys.iter().peekable();
        while keys.peek().is_some() {
            // The current values are about as large as the saved ones.
            let mut batch: Vec<&Bytes> = Vec::new();
            let mut bytes = 0;
            while let Some(key) =
                keys.next_if(|_| batch.len() < OPERATIONS_MAX && bytes < TRANSACTION_BYTES_MAX)
            {
                bytes += key.len() + self.inventory.saved[key].value.length();
                self.inventory.current.remove(key);
                batch.push(key);
            }

            for kv in get_each(self.session, &batch).await? {
                let current = self.current_key(&kv.key, &kv.value, kv.mod_revision)?;
                self.inventory.current.insert(Bytes::copy_from_slice(&kv.key), current);
            }
        }
        Ok(())
    }

    fn current_key(&self, key: &[u8], value: &[u8], revision: i64) -> Result<CurrentKey, Failure> {
        let facts = ValueFacts::of(value);
        let saved = &self.inventory.saved[key].facts;
        let is_needed =
            self.root().name_of(key).is_some() && facts.is_version_of(saved) && facts.intent != saved.intent;
        let value = if is_needed { Some(self.spool.keep(value)?) } else { None };
        Ok(CurrentKey { facts, revision, value })
    }

    /// Names the CRDs that may be too new for the garbage collector. Without this call, any may be.
    pub(super) fn set_young_definitions(&mut self, names: HashSet<String>) {
        self.inventory.young_definitions = Some(names);
    }

    /// Carries out the plan of the last comparison, and adds the result to its report.
    pub(super) async fn carry_out(&mut self, report: &mut WriteReport) -> Result<(), Failure> {
        let root = &self.inventory.root;
        let cancelled = report
            .keys_with(|step| *step == KeyStep::CancelDeletion)
            .into_iter()
            .filter_map(|key| root.name_of(key));
        let cancelled: HashSet<&str> =
            cancelled.filter(ObjectKey::is_namespace).map(|name| name.name).collect();
        let is_affected = |key: &&Bytes| {
            self.inventory.saved.contains_key(*key)
                && root.name_of(key).is_some_and(|name| {
                    name.is_pod() && name.namespace.is_some_and(|home| cancelled.contains(home))
                })
        };
        let pods: BTreeSet<Bytes> = report.steps.keys().filter(is_affected).cloned().collect();

        self.write_definitions_first(report).await?;
        self.write_until_stable(report).await?;
        self.replace_pods(pods, report).await
    }

    /// Lets the garbage collector begin to watch the kinds that it must know: see [`collector`].
    async fn write_definitions_first(&mut self, report: &mut WriteReport) -> Result<(), Failure> {
        let plan = self.inventory.plan();
        let definitions = collector::definitions_to_await(&self.inventory, &plan);
        if definitions.is_empty() {
            return Ok(());
        }

        let missing = definitions
            .into_iter()
            .filter(|key| plan.get(key).is_some_and(|planned| planned.step.writes()))
            .collect();
        report.written.extend(self.write(&plan, &missing).await?);
        eprintln!(
            "Waiting {} s until the garbage collector watches the new CRDs. Before that, it would delete their objects again",
            DISCOVERY.as_secs()
        );
        tokio::time::sleep(DISCOVERY).await;

        let compared = self.compare(false).await?;
        let is_lost = |key: &&Bytes| !compared.steps[*key].writes() && compared.steps[*key] != KeyStep::Same;
        let planned =
            plan.iter().filter(|(key, planned)| planned.step.writes() && !self.inventory.is_derived(key));
        report.changed_meanwhile.extend(planned.map(|(key, _)| key).filter(is_lost).cloned());
        Ok(())
    }

    /// Brings back the Pods of a namespace that was terminating, each once it has stopped. The API server has refused
    /// their controllers new Pods, and the controllers do not try again until they have seen as many Pods appear as
    /// they expect.
    async fn replace_pods(
        &mut self,
        mut pods: BTreeSet<Bytes>,
        report: &mut WriteReport,
    ) -> Result<(), Failure> {
        let deadline = Instant::now() + POD_PATIENCE;
        let mut has_announced = false;
        while !pods.is_empty() {
            self.read_current(&pods).await?;
            let plan = self.inventory.plan();
            let gone = pods.iter().filter(|key| plan[*key].step == KeyStep::Create).cloned().collect();
            report.add_recreated(self.write(&plan, &gone).await?);

            pods.retain(|key| {
                self.inventory.is_being_deleted(key)
                    && plan[key].step != KeyStep::Skip(SkipReason::Terminating)
            });
            let Some(pod) = pods.first() else { break };
            if Instant::now() > deadline {
                let namespace =
                    self.inventory.root.name_of(pod).and_then(|name| name.namespace).unwrap_or_default();
                return Err(Failure::new(format!(
                    "the deletion is cancelled, but {} has not stopped, and its controller may not replace it. To get new \
                     Pods, run `{}`",
                    self.inventory.root.describe(pod),
                    shell::command(
                        "kubectl rollout restart deployment,daemonset --namespace={}",
                        &[&namespace]
                    )
                )));
            }
            if !std::mem::replace(&mut has_announced, true) {
                eprintln!(
                    "Waiting for {} to stop, so that they can be started again",
                    count(pods.len() as u64, "Pod")
                );
            }
            tokio::time::sleep(POD_CHECK_PAUSE).await;
        }
        Ok(())
    }

    /// Repeats a put if only a status was written meanwhile, or if a controller has deleted the object again.
    async fn write_until_stable(&mut self, report: &mut WriteReport) -> Result<(), Failure> {
        let mut plan = self.inventory.plan();
        let mut due: BTreeSet<Bytes> =
            plan.iter().filter(|(_, planned)| planned.step.writes()).map(|(key, _)| key.clone()).collect();
        let mut unwritten = due.clone();
        let (at_risk, quiet) = self.at_risk(&plan);

        for _ in 0..ROUNDS {
            let mut written = BTreeMap::new();
            for (number, keys) in collector::waves(&self.inventory, &due).iter().enumerate() {
                if number > 0 {
                    tokio::time::sleep(collector::DELIVERY).await;
                }
                written.extend(self.write(&plan, keys).await?);
            }

            let again = written.keys().filter(|key| !unwritten.contains(*key)).count() as u64;
            if again > 0 {
                eprintln!(
                    "Note: something deleted restored objects at once, so they were written again ({})",
                    count(again, "object")
                );
            }
            unwritten.retain(|key| !written.contains_key(key));
            report.written.extend(written);

            if !at_risk.is_empty() {
                tokio::time::sleep(quiet).await;
            }
            due = &unwritten | &at_risk;
            self.read_current(&due).await?;
            plan = self.inventory.plan();
            due.retain(|key| plan[key].step.writes());
            if due.is_empty() {
                unwritten.retain(|key| plan[key].step != KeyStep::Same && !self.inventory.is_derived(key));
                report.changed_meanwhile.extend(unwritten);
                return Ok(());
            }
        }

        let list: String =
            due.iter().map(|key| format!("\n  {}", self.inventory.root.describe(key))).collect();
        Err(Failure::new(format!(
            "the restore is incomplete: these objects keep being changed or deleted, perhaps by the garbage collector. \
             Check that their owners exist, and run the command again, which finishes the work:{list}"
        )))
    }

    /// Returns the keys that a controller may delete just after the write, and how long to watch them.
    fn at_risk(&self, plan: &WritePlan) -> (BTreeSet<Bytes>, Duration) {
        let Inventory { root, saved, .. } = &self.inventory;
        let is_container = |key: &Bytes| root.name_of(key).is_some_and(|name| name.is_container());
        let cancels =
            plan.iter().any(|(key, planned)| planned.step == KeyStep::CancelDeletion && is_container(key));

        let mut keys = BTreeSet::new();
        for (key, planned) in plan.iter().filter(|(key, _)| root.name_of(key).is_some()) {
            let facts = &saved[key].facts;
            let may_have_owner = !facts.owners.is_empty() || facts.encrypted_with.is_some();
            let is_collectable =
                may_have_owner && matches!(planned.step, KeyStep::Create | KeyStep::CancelDeletion);
            if (cancels || is_collectable) && !self.inventory.is_derived(key) {
                keys.insert(key.clone());
            }
        }
        (keys, if cancels { QUIET_AFTER_CANCELLING } else { QUIET })
    }

    /// Returns the saved value, with what it must keep of the object that exists.
    fn value_to_write(&self, key: &Bytes) -> Result<Bytes, Failure> {
        let Inventory { root, saved, current, overwrites, .. } = &self.inventory;
        let value = saved[key].value.read()?;
        let Some(CurrentKey { facts, value: Some(existing), .. }) = current.get(key) else {
            return Ok(value);
        };
        let existing = existing.read()?;

        // The present status of a terminating namespace or CRD says that it is being deleted, so it is not kept. The
        // status of other objects is kept, because some controllers have their only record there.
        let is_emptied = facts.is_terminating && root.name_of(key).is_some_and(|name| name.is_container());
        let only_cancels =
            facts.is_terminating && facts.can_be_patched && (saved[key].undoes_deletion || !overwrites);
        let merged = match (only_cancels, is_emptied) {
            (true, true) => without_deletion(&existing, &value)
                .map(|whole| with_status_of(&whole, &value).unwrap_or(whole)),
            (true, false) => without_deletion(&existing, &value),
            (false, true) => None,
            (false, false) => with_status_of(&value, &existing),
        };
        Ok(merged.map_or(value, Bytes::from))
    }

    /// Writes keys in the planned order. A transaction may have several stages, so that controllers have little time to
    /// create their own dependents.
    async fn write(
        &mut self,
        plan: &WritePlan,
        keys: &BTreeSet<Bytes>,
    ) -> Result<BTreeMap<Bytes, i64>, Failure> {
        let Inventory { root, saved, current, .. } = &self.inventory;
        let allocations: Vec<_> =
            keys.iter().flat_map(|key| saved[key].references.allocations.clone()).collect();
        reserve(self.session, root, &allocations).await?;

        let mut ordered = Vec::from_iter(keys);
        ordered.sort_by_key(|key| plan[*key].stage);
        let mut writer = GuardedWriter::new(self.session);
        for key in ordered {
            let version = &saved[key];
            let now = current.get(key);
            let mut value = self.value_to_write(key)?;

            // Unless the generation has risen, controllers assume that the object is unchanged, or that their cache is
            // stale.
            let last_generation = version.last_generation.max(now.map_or(0, |now| now.facts.generation));
            if last_generation > version.facts.generation && root.name_of(key).is_some() {
                value = with_generation(&value, last_generation + 1).map_or(value, Bytes::from);
            }
            writer
                .put(GuardedPut {
                    key: key.clone(),
                    value,
                    lease: version.lease,
                    seen: now.map_or(0, |now| now.revision),
                })
                .await?;
        }

        let written = writer.finish().await?;
        let Inventory { saved, current, .. } = &mut self.inventory;
        for (key, revision) in &written {
            let Some(version) = saved.get_mut(key) else { continue };
            version.replaceable = Replaceable::Absence;
            current.insert(
                key.clone(),
                CurrentKey { facts: version.facts.clone(), revision: *revision, value: None },
            );
        }
        Ok(written)
    }
}
