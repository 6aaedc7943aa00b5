//! What a value says about itself: who has written it, and what was asked of it, as opposed to what controllers report.
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};

use serde_json::Value;

use super::helm::HelmRelease;
use super::object::{
    ANNOTATIONS, DELETION_TIMESTAMP, FieldPath, GENERATION, LABELS, OWNER_UIDS, StoredObject, UID,
};
use super::protobuf::EncodedMessage;
use super::schema::MessageSchema;
use super::wire::{WireValue, all_fields, bytes_field};

/// The fields of the metadata that change without an edit. Without the status subresource, each write of the status raises the
/// generation.
pub(super) const BOOKKEEPING: [&str; 3] = ["generation", "managedFields", "resourceVersion"];
/// Kubernetes counts the rollouts of Deployments and DaemonSets in these.
pub(super) const ROLLOUT_ANNOTATIONS: [&str; 2] =
    ["deployment.kubernetes.io/revision", "deprecated.daemonset.template.generation"];
/// The token controller deletes a Secret with this annotation as if that account were its owner.
const ACCOUNT_ANNOTATION: &str = "kubernetes.io/service-account.uid";

/// The names under which the control plane's own programs write. k3s and MicroK8s run them all in one, and k3s appends `@NODE`.
const CONTROL_PLANE: [&str; 10] = [
    "clusterrole-aggregation-controller",
    "deploy",
    "helm-controller",
    "k3s",
    "k3s-supervisor",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    "kubelet",
    "kubelite",
];

/// An entry of `metadata.managedFields`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WriterStamp {
    pub(crate) manager: String,
    /// When the writer last set a field. The subresource `scale` records no time.
    pub(crate) at_s: Option<u64>,
    subresource: Option<String>,
    /// A number that grows with the fields that the writer owns.
    owned: usize,
}

impl WriterStamp {
    fn of(entry: &StoredObject) -> Option<WriterStamp> {
        Some(WriterStamp {
            manager: entry.first("manager")?,
            at_s: entry.time("time"),
            subresource: entry.first("subresource"),
            owned: entry.size("fieldsV1"),
        })
    }

    pub(crate) fn is_of_control_plane(&self) -> bool {
        self.manager.split('@').next().is_some_and(|program| CONTROL_PLANE.contains(&program))
    }

    /// Returns whether this stamp shows no write since the stamp `old`. A stamp can shrink without a write of its own,
    /// because a write takes fields away from other managers.
    fn is_covered_by(&self, old: &WriterStamp) -> bool {
        let is_same =
            self.manager == old.manager && self.subresource == old.subresource && self.at_s == old.at_s;
        is_same && self.owned <= old.owned || old.at_s > self.at_s
    }
}

impl fmt::Display for WriterStamp {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.subresource {
            Some(subresource) => write!(out, "{} ({subresource})", self.manager),
            None => out.write_str(&self.manager),
        }
    }
}

/// What is kept in memory of a value. Any value has these, also one that is no object.
#[derive(Clone, Debug, Default)]
pub(crate) struct ValueFacts {
    /// A hash of all bytes.
    pub(crate) digest: u64,
    /// A hash that is equal for versions of an object that differ only in their status.
    pub(crate) intent: u64,
    pub(crate) kind: Option<String>,
    pub(crate) uid: Option<String>,
    /// Whether the value shows all that a request to the API server needs.
    pub(crate) can_be_patched: bool,
    /// The UIDs of the objects with which it is deleted.
    pub(crate) owners: Vec<String>,
    pub(crate) generation: u64,
    pub(crate) is_terminating: bool,
    /// When its deletion was requested.
    pub(crate) terminating_since_s: Option<u64>,
    pub(crate) stamps: Vec<WriterStamp>,
    pub(crate) release: Option<HelmRelease>,
    /// The provider and key, if the value is encrypted at rest.
    pub(crate) encrypted_with: Option<String>,
    /// Whether the object says that a controller keeps it up to date. Only Endpoints and APIServices say that.
    pub(super) is_maintained: bool,
    replicas: u64,
}

impl ValueFacts {
    pub(crate) fn of(value: &[u8]) -> ValueFacts {
        let object = StoredObject::decode(value);
        let number =
            |path: FieldPath| object.first(path).and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);

        let digest = hash_of(value);
        let uid = object.first(UID);
        let mut facts = ValueFacts {
            digest,
            intent: digest,
            kind: object.kind().map(str::to_owned),
            can_be_patched: uid.is_some() && object.api_version().is_some(),
            uid,
            owners: object.all(OWNER_UIDS),
            generation: number(GENERATION),
            is_terminating: object.is_terminating(),
            terminating_since_s: object
                .time(DELETION_TIMESTAMP)
                .map(|end_s| end_s.saturating_sub(number("metadata.deletionGracePeriodSeconds"))),
            stamps: object.parts("metadata.managedFields").iter().filter_map(WriterStamp::of).collect(),
            release: HelmRelease::of(&object),
            encrypted_with: None,
            is_maintained: is_maintained(&object),
            replicas: number("spec.replicas"),
        };
        if object.kind() == Some("Secret") {
            facts.owners.extend(object.entry(ANNOTATIONS, ACCOUNT_ANNOTATION));
        }

        match object {
            StoredObject::Protobuf(message) => facts.intent = intent_of_message(&message),
            StoredObject::Tree(tree) if tree["metadata"].is_object() => {
                facts.intent = hash_of(without_status(tree))
            }
            StoredObject::Encrypted(key) => facts.encrypted_with = Some(key),
            StoredObject::Tree(_) | StoredObject::Unreadable => {}
        }
        facts
    }

    /// Returns who has turned the earlier version into this one, if the object shows it. The object does not show it if
    /// the write has only removed fields, or if the same program has already written the same fields in that second.
    pub(crate) fn writer_since(&self, earlier: Option<&ValueFacts>) -> Option<&WriterStamp> {
        let Some(earlier) = earlier else {
            // An object that is created with the stamps of several writers was restored, so none of them has made this
            // write.
            return self.stamps.first().filter(|_| self.stamps.len() == 1);
        };

        // Any other write of the replicas would have removed this stamp.
        let scaler = self.stamps.iter().find(|stamp| stamp.subresource.as_deref() == Some("scale"));
        if scaler.is_some() && self.replicas != earlier.replicas {
            return scaler;
        }

        let is_new = |stamp: &&WriterStamp| !earlier.stamps.iter().any(|old| stamp.is_covered_by(old));
        self.stamps.iter().filter(is_new).max_by_key(|stamp| stamp.at_s)
    }

    /// Returns who has already written the object in this second, and would therefore leave no trace by writing it
    /// again. The API server stamps a write shortly before the store has it. It does not stamp a change of replicas
    /// that no manager owns.
    pub(crate) fn writer_in(&self, second: u64, earlier: &ValueFacts) -> Option<&WriterStamp> {
        let newest =
            self.stamps.iter().filter(|stamp| stamp.subresource.is_none()).max_by_key(|stamp| stamp.at_s)?;
        let at_s = newest.at_s?;
        ((at_s..=at_s + 1).contains(&second) && self.replicas == earlier.replicas).then_some(newest)
    }

    pub(crate) fn is_version_of(&self, other: &ValueFacts) -> bool {
        self.uid.is_some() && self.uid == other.uid
    }

    /// Returns whether this is another object than one with the same name.
    pub(crate) fn replaces(&self, other: &ValueFacts) -> bool {
        self.uid.is_some() && other.uid.is_some() && self.uid != other.uid
    }
}

/// Returns whether a controller keeps the object up to date. Such Endpoints have had a label since Kubernetes 1.33.
/// Before that version, they name Pods, or are empty.
fn is_maintained(object: &StoredObject) -> bool {
    match object.kind() {
        Some("APIService") => object.entry(LABELS, "kube-aggregator.kubernetes.io/automanaged").is_some(),
        Some("Endpoints") => {
            let pods = ["subsets.addresses.targetRef.uid", "subsets.notReadyAddresses.targetRef.uid"];
            object.first("subsets.ports.port").is_none()
                || object.entry(LABELS, "endpoints.kubernetes.io/managed-by").is_some()
                || pods.into_iter().any(|path| object.first(path).is_some())
        }
        _ => false,
    }
}

fn hash_of(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn intent_of_message(object: &EncodedMessage) -> u64 {
    let mut hasher = DefaultHasher::new();
    for (number, value) in all_fields(&object.bytes) {
        let field = object.schema.numbered(number);
        match (field.map(|field| field.name), field.and_then(|field| field.message()), value) {
            (Some("metadata"), Some(schema), WireValue::Bytes(metadata)) => {
                let intended =
                    all_fields(metadata).filter(|(number, value)| is_intended(schema, *number, *value));
                intended.for_each(|field| field.hash(&mut hasher));
            }
            (Some("status"), ..) => {}
            _ => (number, value).hash(&mut hasher),
        }
    }
    hasher.finish()
}

fn is_intended(metadata: &MessageSchema, number: u64, value: WireValue<'_>) -> bool {
    match (metadata.numbered(number).map(|field| field.name), value) {
        (Some("annotations"), WireValue::Bytes(entry)) => {
            ROLLOUT_ANNOTATIONS.iter().all(|name| bytes_field(entry, 1) != Some(name.as_bytes()))
        }
        (name, _) => name.is_none_or(|name| !BOOKKEEPING.contains(&name)),
    }
}

fn without_status(mut tree: Value) -> Value {
    let mut annotations = tree["metadata"]["annotations"].as_object().cloned().unwrap_or_default();
    annotations.retain(|name, _| !ROLLOUT_ANNOTATIONS.contains(&name.as_str()));

    tree["metadata"]["annotations"] = annotations.into();
    for field in BOOKKEEPING {
        tree["metadata"][field] = Value::Null;
    }
    tree["status"] = Value::Null;
    tree
}
