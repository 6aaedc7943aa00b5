//! Decides which saved keys are written, and in which order.
use std::collections::{BTreeMap, HashMap, HashSet};

use bramble_core::types::LeaseId;
use bytes::Bytes;

use crate::commands::undo::kubernetes::{
    Allocation, CLAIMS, ClusterSurvey, DEFINITIONS, KeyRoot, NAMESPACES, ObjectKey, References, ReleasePart,
    SERVICES, ValueFacts,
};
use crate::commands::undo::spool::SpooledValue;

/// The maximum depth to which owner references are followed when ordering objects. A limit is needed because they can
/// form a cycle.
pub(super) const OWNER_DEPTH_MAX: usize = 16;

/// k3s keeps its CAs and encryption keys there, under 12 digits of the hash of its token.
const K3S_BOOTSTRAP: &[u8] = b"/bootstrap/";

/// The state of a key that a write may replace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Replaceable {
    /// The key is missing, or Kubernetes is deleting the saved object.
    Absence,
    /// The value with this fingerprint.
    Value(u64),
    /// No state may be replaced, because the key was used for something else since.
    Nothing,
}

/// A version that is to come back.
pub(super) struct SavedKey {
    pub(super) value: SpooledValue,
    pub(super) lease: LeaseId,
    pub(super) facts: ValueFacts,
    pub(super) references: References,
    pub(super) replaceable: Replaceable,
    /// The highest generation that the object is known to have had.
    pub(super) last_generation: u64,
    pub(super) undoes_deletion: bool,
}

/// A key in the cluster.
pub(super) struct CurrentKey {
    pub(super) facts: ValueFacts,
    pub(super) revision: i64,
    /// Set for an object that differs from the saved one.
    pub(super) value: Option<SpooledValue>,
}

/// Why a key is not written.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SkipReason {
    /// The saved object was being deleted.
    Terminating,
    /// None of the object's owners will exist, so the garbage collector would delete it.
    OwnerMissing,
    /// The object exists, and a controller derives it. The controller of EndpointSlices stops if one goes back.
    Derived,
    /// A kubelet is stopping the Pod, and would not start it again.
    Stopping,
    NamespaceMissing(String),
    NamespaceTerminating(String),
    /// The cluster lacks this CustomResourceDefinition.
    DefinitionMissing(String),
    /// The CRD lacks the object's stored version. A single such object makes every list request for the resource fail.
    VersionMissing {
        definition: String,
        version: String,
    },
    /// The saved CRD lacks a version in which objects may be stored now.
    VersionInUse(String),
    /// What Kubernetes had given to the object now belongs to another.
    Taken {
        allocation: Allocation,
        holder: String,
    },
    /// The object was recreated, and a volume or dependents are tied to the new UID. Overwriting it would release the
    /// volume, or leave the dependents without a controller.
    InUse,
    /// No value in the cluster is encrypted with this key. If it was retired, every list request for the resource fails.
    KeyUnused(String),
    /// The value was encrypted by another Kubernetes cluster, with a key of this name.
    KeyOfOtherCluster(String),
    LeaseEnded,
    /// A compaction has removed the version that an undo needs.
    VersionCompacted,
    /// Helm refuses every operation on a release while such a record exists.
    HelmPending,
    /// k3s does not start if its files differ from this key.
    K3sBootstrap,
    /// The patch would change a field that is newer than this program.
    UnknownField,
    /// No kubectl can send the patch, for this reason.
    NoKubectl(String),
    /// The API server has refused the patch, with this message.
    Refused(String),
    /// kubectl has succeeded, but the store does not have the result.
    NotKept,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum KeyStep {
    Create,
    CancelDeletion,
    Overwrite,
    /// An edit is taken back through the API server.
    Patch,
    /// The cluster has another state than the one that may be replaced.
    Keep,
    Same,
    Skip(SkipReason),
}

impl KeyStep {
    pub(crate) fn writes(&self) -> bool {
        matches!(self, KeyStep::Create | KeyStep::CancelDeletion | KeyStep::Overwrite | KeyStep::Patch)
    }
}

pub(super) struct PlannedKey {
    pub(super) step: KeyStep,
    /// The write order: keys with a lower stage are written first.
    pub(super) stage: usize,
}

pub(super) type WritePlan = BTreeMap<Bytes, PlannedKey>;

/// What is known about the keys with which the API server has encrypted the saved values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum EncryptionKeys {
    #[default]
    OfThisCluster,
    /// Another Kubernetes cluster has encrypted the values. Equal key names prove nothing then, because k3s gives its
    /// first key the same name everywhere.
    OfOtherCluster,
    /// The owner says that the API server has the keys.
    Vouched,
}

/// The inputs of the plan.
#[derive(Default)]
pub(super) struct Inventory {
    pub(super) root: KeyRoot,
    pub(super) saved: BTreeMap<Bytes, SavedKey>,
    /// Those of the saved keys that the cluster has.
    pub(super) current: HashMap<Bytes, CurrentKey>,
    pub(super) around: ClusterSurvey,
    pub(super) ended_leases: HashSet<LeaseId>,
    /// The CRDs that the source knows. A resource that has never had one belongs to an aggregated API server.
    pub(super) known_definitions: HashSet<String>,
    /// `None` if the age of the CRDs is unknown.
    pub(super) young_definitions: Option<HashSet<String>>,
    pub(super) encryption_keys: EncryptionKeys,
    /// Whether the owner wants the saved values, whatever the keys are now.
    pub(super) overwrites: bool,
}

impl Inventory {
    pub(super) fn plan(&self) -> WritePlan {
        let mut plan = WritePlan::new();
        for (key, saved) in &self.saved {
            let stage = self.root.name_of(key).map_or(0, earliest_stage);
            plan.insert(key.clone(), PlannedKey { step: self.step_of(key, saved), stage });
        }

        self.follow_owners(&mut plan);
        for key in self.saved.keys() {
            if plan[key].step.writes()
                && let Some(reason) = self.lacking_container(key, &plan)
            {
                plan.entry(key.clone()).and_modify(|planned| planned.step = KeyStep::Skip(reason));
            }
        }
        self.follow_owners(&mut plan);
        plan
    }

    /// Returns the state in which a key is now.
    pub(super) fn state_of(&self, key: &Bytes) -> Replaceable {
        match self.current.get(key) {
            Some(current) if !self.is_being_deleted(key) => {
                Replaceable::Value(self.root.fingerprint(key, &current.facts))
            }
            _ => Replaceable::Absence,
        }
    }

    pub(super) fn is_being_deleted(&self, key: &Bytes) -> bool {
        let is_saved_object =
            |now: &ValueFacts| self.root.name_of(key).is_some() && !now.replaces(&self.saved[key].facts);
        self.current.get(key).is_some_and(|now| now.facts.is_terminating && is_saved_object(&now.facts))
    }

    /// Returns whether the key is that of an object that a controller derives, and creates again if it is needed.
    pub(super) fn is_derived(&self, key: &Bytes) -> bool {
        self.root.name_of(key).is_some_and(|name| name.is_derived(&self.saved[key].facts))
    }

    /// Looks at one key by itself.
    fn step_of(&self, key: &Bytes, saved: &SavedKey) -> KeyStep {
        let name = self.root.name_of(key);
        let current = self.current.get(key).map(|current| &current.facts);
        let state = self.state_of(key);

        let step = match current {
            _ if name.is_some() && saved.facts.is_terminating => KeyStep::Skip(SkipReason::Terminating),
            _ if state == Replaceable::Value(self.root.fingerprint(key, &saved.facts)) => KeyStep::Same,
            Some(now)
                if name.is_some()
                    && saved.undoes_deletion
                    && now.is_version_of(&saved.facts)
                    && !now.is_terminating =>
            {
                KeyStep::Same
            }
            Some(_) if self.is_derived(key) => KeyStep::Skip(SkipReason::Derived),
            _ if state != saved.replaceable => KeyStep::Keep,
            None => KeyStep::Create,
            Some(now) if now.is_terminating && name.is_some_and(|name| name.is_pod()) => {
                KeyStep::Skip(SkipReason::Stopping)
            }
            Some(_) if self.is_being_deleted(key) => KeyStep::CancelDeletion,
            Some(now) if name.is_some_and(|name| self.is_in_use(name, now, &saved.facts)) => {
                KeyStep::Skip(SkipReason::InUse)
            }
            Some(_) => KeyStep::Overwrite,
        };

        match self.obstacle(key, saved) {
            Some(reason) if step.writes() => KeyStep::Skip(reason),
            _ => step,
        }
    }

    fn is_in_use(&self, name: ObjectKey, now: &ValueFacts, saved: &ValueFacts) -> bool {
        let is_owner = now.uid.as_ref().is_some_and(|uid| self.around.owners.contains(uid));
        let is_another = now.replaces(saved) || now.uid.is_none();
        is_another && (is_owner || name.resource == CLAIMS)
    }

    fn obstacle(&self, key: &Bytes, saved: &SavedKey) -> Option<SkipReason> {
        if self.ended_leases.contains(&saved.lease) {
            return Some(SkipReason::LeaseEnded);
        }
        if self.is_k3s_bootstrap(key) {
            return Some(SkipReason::K3sBootstrap);
        }
        let name = self.root.name_of(key)?;

        if saved.facts.release.as_ref().is_some_and(|release| release.part == ReleasePart::Pending) {
            return Some(SkipReason::HelmPending);
        }
        if name.is_definition()
            && let Some(stored) = self.around.stored_versions.get(name.name)
            && let Some(version) = stored.iter().find(|version| !saved.references.versions.contains(version))
        {
            return Some(SkipReason::VersionInUse(version.clone()));
        }
        if let Some(with) = &saved.facts.encrypted_with {
            return match self.encryption_keys {
                EncryptionKeys::Vouched => None,
                _ if !self.around.encryption_keys.contains(with) => Some(SkipReason::KeyUnused(with.clone())),
                EncryptionKeys::OfOtherCluster => Some(SkipReason::KeyOfOtherCluster(with.clone())),
                EncryptionKeys::OfThisCluster => None,
            };
        }

        saved.references.allocations.iter().find_map(|allocation| {
            let holder = self.around.allocations.get(allocation).filter(|holder| *holder != key)?;
            Some(SkipReason::Taken { allocation: allocation.clone(), holder: self.root.describe(holder) })
        })
    }

    fn is_k3s_bootstrap(&self, key: &[u8]) -> bool {
        let is_hash = |name: &[u8]| name.len() == 12 && name.iter().all(u8::is_ascii_hexdigit);
        key.strip_prefix(K3S_BOOTSTRAP).is_some_and(|name| self.root.0.is_some() || is_hash(name))
    }

    /// Returns whether the saved object at this key is in the cluster after the plan.
    fn is_back(&self, key: &[u8], plan: &WritePlan) -> bool {
        let Some(saved) = self.saved.get(key) else { return false };
        let remains = |now: &CurrentKey| !now.facts.is_terminating && !now.facts.replaces(&saved.facts);
        plan[key].step.writes() || self.current.get(key).is_some_and(remains)
    }

    /// Checks that an object's namespace and CRD will be active.
    fn lacking_container(&self, key: &Bytes, plan: &WritePlan) -> Option<SkipReason> {
        let name = self.root.name_of(key)?;
        if let Some(namespace) = name.namespace
            && !self.is_back(self.root.key(NAMESPACES, namespace).as_bytes(), plan)
        {
            match self.around.namespaces.get(namespace) {
                None => return Some(SkipReason::NamespaceMissing(namespace.to_owned())),
                Some(true) => return Some(SkipReason::NamespaceTerminating(namespace.to_owned())),
                Some(false) => {}
            }
        }

        let definition = name.definition()?;
        let definition_key = self.root.key(DEFINITIONS, &definition);
        let versions =
            match (self.saved.get(definition_key.as_bytes()), self.around.definitions.get(&definition)) {
                (Some(saved), _) if plan[definition_key.as_bytes()].step.writes() => {
                    &saved.references.versions
                }
                (_, Some(versions)) => versions,
                (Some(saved), None) if self.is_back(definition_key.as_bytes(), plan) => {
                    &saved.references.versions
                }
                _ => {
                    return self
                        .known_definitions
                        .contains(&definition)
                        .then_some(SkipReason::DefinitionMissing(definition));
                }
            };

        let version = self.saved[key].references.versions.first()?;
        let is_unknown = !versions.is_empty() && !versions.contains(version);
        is_unknown.then(|| SkipReason::VersionMissing { definition, version: version.clone() })
    }

    /// Orders each object after its owners, or skips it if none of them will exist.
    fn follow_owners(&self, plan: &mut WritePlan) {
        let objects =
            || self.saved.iter().filter_map(|(key, saved)| Some((key, saved, self.root.name_of(key)?)));
        let keys: HashMap<&String, &Bytes> =
            objects().filter_map(|(key, saved, _)| Some((saved.facts.uid.as_ref()?, key))).collect();

        // An encrypted object shows no UID, so one with an owner's name is taken for that owner.
        let mut encrypted = self.around.encrypted_names.clone();
        for (_, _, name) in objects().filter(|(_, saved, _)| saved.facts.encrypted_with.is_some()) {
            encrypted.insert((name.namespace.map(str::to_owned), name.name.to_owned()));
        }
        let mut dependents = Vec::new();
        for (key, saved, name) in objects().filter(|(_, saved, _)| !saved.facts.owners.is_empty()) {
            let is_encrypted = |owner: &String| {
                [None, name.namespace]
                    .iter()
                    .any(|home| encrypted.contains(&(home.map(str::to_owned), owner.clone())))
            };
            dependents.push((
                key,
                &saved.facts.owners,
                saved.references.owner_names.iter().any(is_encrypted),
            ));
        }

        for _ in 0..OWNER_DEPTH_MAX {
            for (key, owners, has_encrypted_owner) in &dependents {
                let will_exist = |uid: &String| match keys.get(uid) {
                    Some(owner) => self.is_back(owner, plan),
                    None => self.around.uids.contains(uid),
                };
                let is_orphan = !has_encrypted_owner && !owners.iter().any(will_exist);
                let stages =
                    owners.iter().filter_map(|uid| keys.get(uid)).map(|owner| plan[*owner].stage + 1);
                let after_owners = stages.max().unwrap_or(0);

                let Some(object) = plan.get_mut(*key) else { continue };
                object.stage = object.stage.max(after_owners);
                if is_orphan && object.step.writes() {
                    object.step = KeyStep::Skip(SkipReason::OwnerMissing);
                }
            }
        }
    }
}

/// Returns an object's stage in the write order, ignoring owner references because they cannot be read from an
/// encrypted value.
fn earliest_stage(key: ObjectKey) -> usize {
    match key.resource {
        _ if key.is_container() => 0,
        // Controllers create these as soon as they see the namespace, so they must be written in the same transaction.
        _ if key.comes_with_namespace() => 1,
        // The token controller deletes a token Secret whose ServiceAccount is missing.
        "serviceaccounts" => 2,
        // Resources that Pods depend on or are constrained by.
        "configmaps" | "secrets" | "roles" | "rolebindings" | CLAIMS | SERVICES => 3,
        "limitranges" | "networkpolicies" | "resourcequotas" => 3,
        "controllerrevisions" | "endpointslices" | "jobs" | "replicasets" => 5,
        "pods" => 6,
        _ => 4,
    }
}
