//! What a live write has planned and done, what it has skipped, and how to resolve that.
use std::collections::{BTreeMap, BTreeSet};

use bramble_core::shell;
use bramble_health::text::count;
use bytes::Bytes;
use serde_json::{Value, json};

use super::plan::{Inventory, KeyStep, SkipReason, WritePlan};
use crate::cli::report::printable;
use crate::commands::undo::kubernetes::{Difference, KeyRoot, VolumeState};

struct ClaimedVolume {
    claim: String,
    volume: String,
    state: VolumeState,
}

#[derive(Default)]
pub(crate) struct WriteReport {
    pub(crate) root: KeyRoot,
    pub(crate) steps: BTreeMap<Bytes, KeyStep>,
    /// The revision of each key that was written.
    pub(crate) written: BTreeMap<Bytes, i64>,
    /// The keys that were to be written, until somebody else changed them.
    pub(crate) changed_meanwhile: BTreeSet<Bytes>,
    /// How objects change.
    pub(crate) differences: BTreeMap<Bytes, Vec<Difference>>,
    /// Why the edits of objects cannot be taken back.
    pub(crate) conflicts: BTreeMap<Bytes, String>,
    /// The commands that do for skipped objects what this one could not.
    pub(crate) commands: BTreeMap<Bytes, String>,
    /// The skipped keys that a controller takes care of.
    derived: BTreeSet<Bytes>,
    /// The number of values for each encryption provider and key.
    encrypted: BTreeMap<String, u64>,
    unreadable: u64,
    volumes: Vec<ClaimedVolume>,
    /// Whether a claim comes back without its data.
    lacks_volume: bool,
}

impl WriteReport {
    pub(super) fn of(inventory: &Inventory, plan: &WritePlan) -> WriteReport {
        let mut report = WriteReport { root: inventory.root.clone(), ..WriteReport::default() };
        for (key, saved) in &inventory.saved {
            let step = &plan[key].step;
            report.steps.insert(key.clone(), step.clone());
            let Some(name) = inventory.root.name_of(key) else { continue };

            if matches!(step, KeyStep::Skip(_)) && inventory.is_derived(key) {
                report.derived.insert(key.clone());
            }
            if let Some(with) = &saved.facts.encrypted_with {
                *report.encrypted.entry(with.clone()).or_default() += 1;
            }
            report.unreadable += u64::from(saved.references.is_unreadable);

            if let Some(volume) = saved.references.volume.as_ref().filter(|_| !saved.facts.is_terminating) {
                let is_released =
                    inventory.current.get(key).is_none_or(|now| now.facts.replaces(&saved.facts));
                let state = inventory.around.volume_state(volume, saved.facts.uid.as_deref(), is_released);
                report.lacks_volume |=
                    step.writes() && !matches!(state, VolumeState::Available | VolumeState::Unknown);
                report.volumes.push(ClaimedVolume {
                    claim: name.name.to_owned(),
                    volume: volume.clone(),
                    state,
                });
            }
        }
        report
    }

    /// Takes a later comparison, and keeps what is known about the objects that are patched.
    pub(crate) fn update(&mut self, later: WriteReport) {
        let earlier = std::mem::replace(self, later);
        for (key, step) in earlier.steps {
            self.steps.entry(key).or_insert(step);
        }
        self.differences = earlier.differences;
        self.conflicts = earlier.conflicts;
        self.commands = earlier.commands;
    }

    /// Takes the revisions of keys that were written after all.
    pub(super) fn add_recreated(&mut self, written: BTreeMap<Bytes, i64>) {
        for (key, revision) in written {
            self.derived.remove(&key);
            self.steps.insert(key.clone(), KeyStep::Create);
            self.written.insert(key, revision);
        }
    }

    pub(crate) fn keys_with(&self, is_wanted: impl Fn(&KeyStep) -> bool) -> Vec<&Bytes> {
        self.steps.iter().filter(|(_, step)| is_wanted(step)).map(|(key, _)| key).collect()
    }

    pub(crate) fn missing(&self) -> Vec<&Bytes> {
        self.keys_with(|step| matches!(step, KeyStep::Create | KeyStep::CancelDeletion))
    }

    pub(crate) fn different(&self) -> Vec<&Bytes> {
        self.keys_with(|step| matches!(step, KeyStep::Overwrite | KeyStep::Patch | KeyStep::Keep))
    }

    pub(crate) fn same(&self) -> usize {
        self.keys_with(|step| *step == KeyStep::Same).len()
    }

    pub(crate) fn has_writes(&self) -> bool {
        self.steps.values().any(KeyStep::writes)
    }

    pub(crate) fn skipped(&self) -> BTreeMap<&SkipReason, Vec<&Bytes>> {
        let mut skipped: BTreeMap<&SkipReason, Vec<&Bytes>> = BTreeMap::new();
        for (key, step) in &self.steps {
            if let KeyStep::Skip(reason) = step {
                skipped.entry(reason).or_default().push(key);
            }
        }
        skipped
    }

    /// Returns whether something is not back, and no controller will make it.
    pub(crate) fn is_incomplete(&self) -> bool {
        let has_skipped = self.skipped().into_values().flatten().any(|key| !self.derived.contains(key));
        has_skipped || self.lacks_volume || !self.changed_meanwhile.is_empty()
    }

    /// Says what is not written, or not checked. `program` begins a command for this cluster.
    pub(crate) fn remarks(&self, program: &str) -> Vec<String> {
        let mut lines = Vec::new();
        let listed = |key: &Bytes| format!("  {}", self.root.describe(key));
        if !self.changed_meanwhile.is_empty() {
            let keys = count(self.changed_meanwhile.len() as u64, "key");
            lines.push(format!("{keys} modified concurrently, and not overwritten:"));
            lines.extend(self.changed_meanwhile.iter().map(listed));
        }

        if !self.derived.is_empty() {
            lines
                .push(format!("Left to controllers: {}", count(self.derived.len() as u64, "derived object")));
        }
        for (reason, mut keys) in self.skipped() {
            keys.retain(|key| !self.derived.contains(*key));
            if !keys.is_empty() {
                lines.push(format!("Skipped {}: {}", keys.len(), reason.explain(program)));
                for key in keys {
                    lines.push(listed(key));
                    lines.extend(self.commands.get(key).map(|command| format!("    {command}")));
                }
            }
        }

        for (key, count) in &self.encrypted {
            lines.push(format!(
                "Encrypted with {key}: {count}; the API server must still have that key. These values \
                 cannot be read, so their termination and owners were not checked"
            ));
        }
        if self.unreadable > 0 {
            let count = self.unreadable;
            lines.push(format!(
                "In an unknown format: {count}; these values cannot be read, so their termination and \
                 owners were not checked"
            ));
        }

        if !self.volumes.is_empty() {
            lines.push("Volumes and their data are not restored:".into());
        }
        for ClaimedVolume { claim, volume, state } in &self.volumes {
            let names = format!("{volume} of claim {claim}");
            lines.push(format!("  {} {}", printable(names.as_bytes()), describe_volume(*state).1));
        }
        lines
    }

    pub(crate) fn json(&self, program: &str) -> Value {
        let texts =
            |keys: Vec<&Bytes>| -> Vec<String> { keys.into_iter().map(|key| printable(key)).collect() };
        let mut skipped = Vec::new();
        for (reason, keys) in self.skipped() {
            let message = reason.explain(program);
            for key in keys {
                let mut entry = json!({ "key": printable(key), "reason": reason.name(), "message": message });
                if let Some(command) = self.commands.get(key) {
                    entry["command"] = json!(command);
                }
                skipped.push(entry);
            }
        }
        let volumes = self.volumes.iter().map(|ClaimedVolume { claim, volume, state }| {
            json!({ "claim": claim, "volume": volume, "state": describe_volume(*state).0 })
        });

        json!({
            "missing": texts(self.missing()),
            "different": texts(self.different()),
            "same": self.same(),
            "leased": self.keys_with(|step| *step == KeyStep::Skip(SkipReason::LeaseEnded)).len(),
            "written": self.written.len(),
            "changed_meanwhile": self.changed_meanwhile.len(),
            "skipped": skipped,
            "encrypted": self.encrypted,
            "unreadable": self.unreadable,
            "volumes": volumes.collect::<Vec<_>>(),
        })
    }
}

impl SkipReason {
    /// Returns its name in JSON.
    fn name(&self) -> &'static str {
        match self {
            SkipReason::Terminating => "terminating",
            SkipReason::OwnerMissing => "owner_missing",
            SkipReason::Derived => "derived",
            SkipReason::Stopping => "pod_stopping",
            SkipReason::NamespaceMissing(_) | SkipReason::NamespaceTerminating(_) => "namespace_missing",
            SkipReason::DefinitionMissing(_) => "crd_missing",
            SkipReason::VersionMissing { .. } => "crd_version_missing",
            SkipReason::VersionInUse(_) => "crd_version_in_use",
            SkipReason::Taken { .. } => "address_taken",
            SkipReason::InUse => "in_use",
            SkipReason::KeyUnused(_) => "encryption_key_unused",
            SkipReason::KeyOfOtherCluster(_) => "encrypted_by_other_cluster",
            SkipReason::LeaseEnded => "lease_ended",
            SkipReason::VersionCompacted => "version_compacted",
            SkipReason::HelmPending => "helm_pending",
            SkipReason::K3sBootstrap => "k3s_bootstrap",
            SkipReason::UnknownField => "unknown_field",
            SkipReason::NoKubectl(_) => "no_kubectl",
            SkipReason::Refused(_) => "refused",
            SkipReason::NotKept => "not_kept",
        }
    }

    pub(crate) fn explain(&self, program: &str) -> String {
        let text = |name: &String| printable(name.as_bytes());
        let undo =
            |name: &String| format!("`{program} undo {}`", shell::quoted(&format!("namespace/{name}")));
        match self {
            SkipReason::Terminating => "that version was already being deleted, and an undo or a restore deletes nothing".into(),
            SkipReason::OwnerMissing => {
                "the owner is missing or was recreated, so Kubernetes would delete its dependents".into()
            }
            SkipReason::Derived => "a controller derives it from other objects; restore those instead".into(),
            SkipReason::Stopping => {
                "its containers are being stopped; run the command again in a minute".into()
            }
            SkipReason::NamespaceMissing(name) => {
                format!(
                    "namespace {} is not in the cluster; bring it back first, with {}",
                    text(name),
                    undo(name)
                )
            }
            SkipReason::NamespaceTerminating(name) => {
                format!("namespace {} is terminating; cancel that first, with {}", text(name), undo(name))
            }
            SkipReason::DefinitionMissing(name) => {
                format!("the cluster has no CRD {}; install it, then run the command again", text(name))
            }
            SkipReason::VersionMissing { definition, version } => {
                format!(
                    "CRD {} has no version {}; add it, then run the command again",
                    text(definition),
                    text(version)
                )
            }
            SkipReason::VersionInUse(version) => format!(
                "the saved CRD has no version {}, in which objects may be stored now; with that CRD, none \
                 of its objects could be listed any more",
                text(version)
            ),
            SkipReason::Taken { allocation, holder } => {
                format!("{allocation} now belongs to {holder}; {}", allocation.remedy())
            }
            SkipReason::InUse => {
                "the object was recreated, and has a volume or dependents, which the saved object would \
                 lose; edit the new object instead".into()
            }
            SkipReason::KeyUnused(key) => format!(
                "no value in the cluster is encrypted with {key}, and without that key the API server could not list the \
                 resource any more; add it to the EncryptionConfiguration, then run again with --force"
            ),
            SkipReason::KeyOfOtherCluster(key) => format!(
                "another Kubernetes cluster has encrypted this with its {key}, and if this cluster's key of that name \
                 differs, the API server could not list the resource any more; add the old key to the \
                 EncryptionConfiguration, then run again with --force"
            ),
            SkipReason::LeaseEnded => {
                "its lease has ended, so only the client that wrote it can bring it back".into()
            }
            SkipReason::VersionCompacted => "the version from before is compacted, and in no backup".into(),
            SkipReason::HelmPending => {
                "Helm was in the middle of an operation, and with this record of the release it would \
                 refuse every later operation; choose an earlier moment, or the whole action"
                    .into()
            }
            SkipReason::K3sBootstrap => {
                "k3s keeps its CAs and encryption keys under this key, and does not start if they differ \
                 from its files; only a rollback of the whole store takes them back"
                    .into()
            }
            SkipReason::UnknownField => {
                "the edit concerns a field that this version of bramblectl knows only by its number; upgrade bramblectl, or \
                 take the edit back with kubectl"
                    .into()
            }
            SkipReason::NoKubectl(why) => format!(
                "an edit is taken back through the API server, but {why}. Run these commands where kubectl \
                 reaches this cluster. Each of them fails if its object has changed in the meantime; then \
                 repeat the undo to get a new command"
            ),
            SkipReason::Refused(message) => format!("the API server has refused the patch: {message}"),
            SkipReason::NotKept => {
                "kubectl has sent the patch, but the store does not have its result; a webhook or a controller has set \
                 some of these fields again"
                    .into()
            }
        }
    }
}

/// Returns the JSON value and the human-readable text.
fn describe_volume(state: VolumeState) -> (&'static str, &'static str) {
    match state {
        VolumeState::Available => ("available", "still exists, and the claim can bind to it"),
        VolumeState::Deleting => {
            ("deleting", "is about to be deleted; set its reclaim policy to Retain and copy its data at once")
        }
        VolumeState::Taken => (
            "taken",
            "belongs to another claim, so this one will be Lost; if the data is still there, remove the volume's claimRef",
        ),
        VolumeState::Missing => (
            "missing",
            "is gone, so the claim will be Lost; recreate the volume from a storage backup, or recreate the claim",
        ),
        VolumeState::Unknown => ("unknown", "exists but cannot be read; check it with kubectl"),
    }
}
