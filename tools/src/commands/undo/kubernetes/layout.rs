//! The key layout of kube-apiserver. Under the root prefix (its `--etcd-prefix`), keys have these forms:
//!
//! | | cluster-wide | in a namespace |
//! |---|---|---|
//! | built in | `RESOURCE/NAME` | `RESOURCE/NAMESPACE/NAME` |
//! | Services, Endpoints | | `services/specs/NAMESPACE/NAME`, `services/endpoints/NAMESPACE/NAME` |
//! | custom | `GROUP/PLURAL/NAME` | `GROUP/PLURAL/NAMESPACE/NAME` |
//!
//! A group name always contains a dot, a built-in resource name never does, and no name contains a slash.
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bramble_core::snapshot::Source;
use bramble_core::snapshot::image::Image;
use bramble_core::types::KeyRange;
use bytes::Bytes;

use super::facts::ValueFacts;
use super::root::KeyRoot;
use crate::cli::report::Failure;
use crate::commands::inspect::image_file::of_file;

pub(crate) const DEFAULT_ROOT: &str = "/registry/";
/// A key that exists under the root prefix of every Kubernetes cluster, because the kube-system namespace cannot be
/// deleted.
pub(crate) const ROOT_MARKER: &str = "namespaces/kube-system";
/// The maximum number of namespaces listed in an error message.
const LISTED_MAX: usize = 50;

pub(super) const API_SERVICES: &str = "apiregistration.k8s.io/apiservices";
pub(crate) const CLAIMS: &str = "persistentvolumeclaims";
pub(crate) const DEFINITIONS: &str = "apiextensions.k8s.io/customresourcedefinitions";
pub(super) const ENDPOINTS: &str = "services/endpoints";
const EVENTS: &str = "events";
pub(crate) const NAMESPACES: &str = "namespaces";
pub(crate) const SERVICES: &str = "services/specs";
pub(super) const VOLUMES: &str = "persistentvolumes";

/// The parts of an object's key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ObjectKey<'a> {
    /// The resource, such as `pods`, `services/specs` or `example.com/widgets`.
    pub(crate) resource: &'a str,
    pub(crate) namespace: Option<&'a str>,
    pub(crate) name: &'a str,
}

/// An object whose deletion makes Kubernetes delete others that do not name it as their owner.
#[derive(PartialEq, Eq, Hash)]
pub(crate) enum Container<'a> {
    Namespace(&'a str),
    Definition(String),
}

impl<'a> ObjectKey<'a> {
    pub(crate) fn parse(root: &str, key: &'a [u8]) -> Option<ObjectKey<'a>> {
        let path = std::str::from_utf8(key).ok()?.strip_prefix(root)?;
        let (first, rest) = path.split_once('/')?;
        let (resource, rest) = if first.contains('.') || first == "services" {
            let (second, rest) = rest.split_once('/')?;
            (&path[..first.len() + 1 + second.len()], rest)
        } else {
            (first, rest)
        };
        let (namespace, name) = rest.split_once('/').map_or((None, rest), |(one, other)| (Some(one), other));
        (!name.contains('/')).then_some(ObjectKey { resource, namespace, name })
    }

    pub(crate) fn is_namespace(&self) -> bool {
        self.resource == NAMESPACES && self.namespace.is_none()
    }

    /// Returns the namespace that the object is, or is in.
    pub(crate) fn home(&self) -> Option<&'a str> {
        if self.is_namespace() { Some(self.name) } else { self.namespace }
    }

    pub(crate) fn is_pod(&self) -> bool {
        self.resource == "pods"
    }

    pub(crate) fn is_event(&self) -> bool {
        self.resource == EVENTS
    }

    pub(crate) fn is_lease(&self) -> bool {
        ["leases", "masterleases"].contains(&self.resource)
    }

    pub(crate) fn is_definition(&self) -> bool {
        self.resource == DEFINITIONS
    }

    pub(crate) fn is_container(&self) -> bool {
        self.as_container().is_some()
    }

    pub(crate) fn as_container(&self) -> Option<Container<'a>> {
        if self.is_namespace() {
            Some(Container::Namespace(self.name))
        } else {
            self.is_definition().then(|| Container::Definition(self.name.to_owned()))
        }
    }

    /// Returns the containers whose deletion includes this object: its namespace, and then its CRD.
    pub(crate) fn containers(&self) -> impl Iterator<Item = Container<'a>> + use<'a> {
        self.namespace
            .map(Container::Namespace)
            .into_iter()
            .chain(self.definition().map(Container::Definition))
    }

    /// Returns whether these are Endpoints, which the API server deletes with the Service of the same name.
    pub(crate) fn is_endpoints(&self) -> bool {
        self.resource == ENDPOINTS
    }

    /// Returns whether controllers create this object in each namespace.
    pub(crate) fn comes_with_namespace(&self) -> bool {
        matches!(
            (self.resource, self.name),
            ("serviceaccounts", "default") | ("configmaps", "kube-root-ca.crt")
        )
    }

    /// Returns whether a controller derives the object from others. Such a controller may remember what it has written.
    pub(crate) fn is_derived(&self, value: &ValueFacts) -> bool {
        self.is_transient(value)
            || !value.owners.is_empty()
                && ["replicasets", "controllerrevisions", "jobs"].contains(&self.resource)
    }

    /// Returns whether the object is derived, and describes what runs now, so that an old version is of no use.
    pub(crate) fn is_transient(&self, value: &ValueFacts) -> bool {
        match self.resource {
            "pods" | "endpointslices" => !value.owners.is_empty(),
            // These are not always derived: the owner writes the Endpoints of a Service without a selector, and the
            // APIService of an aggregated API server.
            ENDPOINTS | API_SERVICES => value.is_maintained,
            "ipaddresses" | "ranges" => true,
            _ => self.is_event() || self.is_lease(),
        }
    }

    /// Returns the name of the CustomResourceDefinition, if this is a custom resource.
    pub(crate) fn definition(&self) -> Option<String> {
        let (group, plural) = self.resource.split_once('/').filter(|(group, _)| group.contains('.'))?;
        Some(format!("{plural}.{group}"))
    }
}

/// The key ranges of one namespace.
pub(crate) struct NamespaceKeys {
    pub(crate) name: String,
    /// The root prefix, with a trailing slash.
    pub(crate) root: String,
    /// Keys without this prefix are not selected.
    prefix: String,
    /// The Namespace object and one range for each resource, indexed by start key.
    pub(crate) ranges: BTreeMap<Bytes, KeyRange>,
    /// The resources that have cluster-wide objects.
    pub(super) cluster_wide: BTreeSet<String>,
}

impl NamespaceKeys {
    /// Finds the namespace's keys that begin with `prefix`, without reading values. Fails if no image has the namespace.
    pub(crate) fn find<S: Source>(
        images: &[(&Image<S>, &Path)],
        name: &str,
        prefix: &str,
    ) -> Result<NamespaceKeys, Failure> {
        let mut roots = BTreeSet::new();
        for (image, path) in images {
            roots.extend(KeyRoot::all_in(image, "/").map_err(of_file(path))?);
        }

        let root = choose_root(&roots, prefix)?;
        let mut found = NamespaceKeys {
            name: name.to_owned(),
            root: root.clone(),
            prefix: prefix.to_owned(),
            ranges: BTreeMap::new(),
            cluster_wide: BTreeSet::new(),
        };

        let mut names = BTreeSet::new();
        each_key(images, &root, |key| {
            found.include(key);
            if let Some(ObjectKey { resource, namespace: None, name }) = ObjectKey::parse(&root, key) {
                found.cluster_wide.insert(resource.to_owned());
                names.extend((resource == NAMESPACES).then(|| name.to_owned()));
            }
        })?;

        if found.ranges.is_empty() && !names.contains(name) {
            return Err(unknown(name, &root, &names));
        }
        Ok(found)
    }

    /// Returns whether a key belongs to the namespace, and begins with the prefix.
    pub(crate) fn selects(&self, key: &[u8]) -> bool {
        key.starts_with(self.prefix.as_bytes()) && self.parse(key).home() == Some(&self.name)
    }

    /// Adds the range that contains this key, if the key belongs to the namespace.
    fn include(&mut self, key: &[u8]) {
        let object = self.parse(key);
        let range = if !key.starts_with(self.prefix.as_bytes()) {
            return;
        } else if object.namespace == Some(&self.name) {
            let folder = key.len() - object.name.len();
            KeyRange::of_prefix(&key[..folder.max(self.prefix.len())])
        } else if object == (ObjectKey { resource: NAMESPACES, namespace: None, name: &self.name }) {
            KeyRange::of_key(key)
        } else {
            return;
        };
        self.ranges.insert(range.start.clone(), range);
    }

    /// Splits a key into its parts. All parts are empty if the key does not belong to an object.
    pub(super) fn parse<'a>(&self, key: &'a [u8]) -> ObjectKey<'a> {
        ObjectKey::parse(&self.root, key).unwrap_or_default()
    }

    /// Returns the key of a cluster-wide object.
    pub(super) fn key(&self, resource: &str, name: &str) -> String {
        format!("{}{resource}/{name}", self.root)
    }

    /// Returns the range of a resource's objects in all namespaces.
    pub(super) fn all(&self, resource: &str) -> KeyRange {
        KeyRange::of_prefix(self.key(resource, ""))
    }
}

/// Returns the shortest root prefix that a key begins with.
pub(crate) fn root_of<'a, S: Source>(
    image: &Image<S>,
    path: &Path,
    key: &'a str,
) -> Result<Option<&'a str>, Failure> {
    for (slash, _) in key.match_indices('/') {
        let root = &key[..=slash];
        let mut marker = image.live_keys(KeyRange::of_key(format!("{root}{ROOT_MARKER}")));
        if marker.next_key().map_err(of_file(path))?.is_some() {
            return Ok(Some(root));
        }
    }
    Ok(None)
}

fn each_key<S: Source>(
    images: &[(&Image<S>, &Path)],
    prefix: &str,
    mut visit: impl FnMut(&[u8]),
) -> Result<(), Failure> {
    for (image, path) in images {
        let mut keys = image.live_keys(KeyRange::of_prefix(prefix));
        while let Some((key, _)) = keys.next_key().map_err(of_file(path))? {
            visit(&key);
        }
    }
    Ok(())
}

/// Returns the root prefix that `prefix` falls under, or else the only root prefix that begins with `prefix`.
fn choose_root(roots: &BTreeSet<String>, prefix: &str) -> Result<String, Failure> {
    let folder = format!("{}/", prefix.trim_end_matches('/'));
    if let Some(root) = roots.iter().rfind(|root| folder.starts_with(*root)) {
        return Ok(root.clone());
    }

    // A cluster-wide custom resource with the plural name `namespaces` looks like a second root prefix nested inside
    // the real one.
    let is_nested = |root: &str| roots.iter().any(|outer| outer != root && root.starts_with(outer));
    let roots: Vec<&str> = roots
        .iter()
        .map(String::as_str)
        .filter(|root| root.starts_with(prefix) && !is_nested(root))
        .collect();

    match roots[..] {
        [] if prefix.is_empty() => Ok(DEFAULT_ROOT.to_owned()),
        [] => Ok(folder),
        [root] => Ok(root.to_owned()),
        _ => Err(Failure::new(format!(
            "the backup has several Kubernetes clusters; choose one with --prefix: {}",
            roots.join(", ")
        ))),
    }
}

fn unknown(name: &str, root: &str, names: &BTreeSet<String>) -> Failure {
    if names.is_empty() {
        return Failure::new(format!(
            "the backup has no Kubernetes namespaces under {root}; --prefix must match the API server's --etcd-prefix"
        ));
    }

    let mut listed: Vec<String> = names.iter().take(LISTED_MAX).cloned().collect();
    if names.len() > LISTED_MAX {
        listed.push(format!("and {} more under {root}{NAMESPACES}/", names.len() - LISTED_MAX));
    }

    Failure::new(format!(
        "the backup has no namespace {name:?}; if it was deleted earlier, use an older backup. Its namespaces: {}",
        listed.join(", ")
    ))
}
