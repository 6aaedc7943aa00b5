//! What objects need of the rest of the cluster, and what the cluster has: owners, CRDs, addresses, volumes and keys.
use std::collections::{HashMap, HashSet};

use bramble_core::types::KeyRange;
use bytes::Bytes;

use super::allocations::Allocation;
use super::layout::{CLAIMS, ObjectKey, VOLUMES};
use super::object::{FieldPath, OWNER_UIDS, StoredObject, UID};
use super::root::KeyRoot;
use crate::cli::report::Failure;
use crate::client::session::Session;
use crate::commands::undo::cluster_keys::ClusterKeys;

const CLAIM_VOLUME: FieldPath = "spec.volumeName";
const VOLUME_CLAIM_UID: FieldPath = "spec.claimRef.uid";
const VOLUME_RECLAIM_POLICY: FieldPath = "spec.persistentVolumeReclaimPolicy";
const DEFINITION_VERSIONS: FieldPath = "spec.versions.name";

/// What a saved object refers to.
#[derive(Default)]
pub(crate) struct References {
    pub(crate) owner_names: Vec<String>,
    /// The stored version of a custom resource, or all versions of a CRD.
    pub(crate) versions: Vec<String>,
    pub(crate) allocations: Vec<Allocation>,
    /// The volume of a claim.
    pub(crate) volume: Option<String>,
    pub(crate) is_unreadable: bool,
}

impl References {
    pub(crate) fn of(name: ObjectKey, value: &[u8]) -> References {
        let object = StoredObject::decode(value);
        let mut references = References {
            owner_names: object.all("metadata.ownerReferences.name"),
            allocations: Allocation::all_of(name, &object),
            is_unreadable: matches!(object, StoredObject::Unreadable),
            ..References::default()
        };
        match name.resource {
            CLAIMS => references.volume = object.first(CLAIM_VOLUME),
            _ if name.is_definition() => references.versions = object.all(DEFINITION_VERSIONS),
            _ => references
                .versions
                .extend(object.api_version().and_then(|name| name.rsplit('/').next()).map(str::to_owned)),
        }
        references
    }
}

/// The current state of the PersistentVolume that a saved claim refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VolumeState {
    /// The volume is unbound or still reserved for the claim.
    Available,
    /// The volume is terminating, or released with the reclaim policy `Delete`.
    Deleting,
    /// The volume is reserved for another claim.
    Taken,
    Missing,
    /// The volume object exists, but is encrypted.
    Unknown,
}

/// What the running cluster has.
#[derive(Default)]
pub(crate) struct ClusterSurvey {
    /// The UIDs of the objects that are not terminating.
    pub(crate) uids: HashSet<String>,
    /// The UIDs of the objects that have dependents.
    pub(crate) owners: HashSet<String>,
    /// The namespace and the name of each object that shows no UID, because it is encrypted.
    pub(crate) encrypted_names: HashSet<(Option<String>, String)>,
    pub(crate) encryption_keys: HashSet<String>,
    /// Whether each namespace is terminating.
    pub(crate) namespaces: HashMap<String, bool>,
    /// The versions of each CRD that is not terminating.
    pub(crate) definitions: HashMap<String, Vec<String>>,
    /// The versions in which the objects of each CRD may be stored.
    pub(crate) stored_versions: HashMap<String, Vec<String>>,
    /// The key of the object that has each allocation.
    pub(crate) allocations: HashMap<Allocation, Bytes>,
    volumes: HashMap<String, Bytes>,
}

impl ClusterSurvey {
    pub(crate) async fn read(session: &Session, root: &KeyRoot) -> Result<ClusterSurvey, Failure> {
        let mut found = ClusterSurvey::default();
        let mut all = ClusterKeys::of(session, &KeyRange::of_prefix(root.prefix()));
        while let Some(kv) = all.next().await? {
            if let Some(name) = root.name_of(&kv.key).filter(|name| !name.is_event()) {
                found.add(&kv.key, name, &kv.value);
            }
        }
        Ok(found)
    }

    fn add(&mut self, key: &[u8], name: ObjectKey, value: &[u8]) {
        let object = StoredObject::decode(value);
        let is_terminating = object.is_terminating();
        self.owners.extend(object.all(OWNER_UIDS));
        if !is_terminating {
            self.uids.extend(object.first(UID));
        }
        if let StoredObject::Encrypted(with) = &object {
            self.encryption_keys.insert(with.clone());
            self.encrypted_names.insert((name.namespace.map(str::to_owned), name.name.to_owned()));
        }

        // A slice would keep the whole response in memory.
        let allocations = Allocation::all_of(name, &object).into_iter();
        self.allocations.extend(allocations.map(|allocation| (allocation, Bytes::copy_from_slice(key))));

        if name.is_namespace() {
            self.namespaces.insert(name.name.to_owned(), is_terminating);
        } else if name.is_definition() && !is_terminating {
            self.definitions.insert(name.name.to_owned(), object.all(DEFINITION_VERSIONS));
            self.stored_versions.insert(name.name.to_owned(), object.all("status.storedVersions"));
        } else if name.resource == VOLUMES {
            self.volumes.insert(name.name.to_owned(), Bytes::copy_from_slice(value));
        }
    }

    /// `is_released` is set if the cluster has lost the claim with this UID.
    pub(crate) fn volume_state(&self, name: &str, claim_uid: Option<&str>, is_released: bool) -> VolumeState {
        let Some(value) = self.volumes.get(name) else { return VolumeState::Missing };
        let volume = StoredObject::decode(value);
        let deletes = volume.first(VOLUME_RECLAIM_POLICY).is_some_and(|policy| policy == "Delete");

        match volume.first(VOLUME_CLAIM_UID) {
            _ if volume.first(UID).is_none() => VolumeState::Unknown,
            _ if volume.is_terminating() => VolumeState::Deleting,
            Some(uid) if Some(uid.as_str()) != claim_uid => VolumeState::Taken,
            Some(_) if is_released && deletes => VolumeState::Deleting,
            Some(_) | None => VolumeState::Available,
        }
    }
}
