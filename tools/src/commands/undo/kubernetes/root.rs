//! Tells Kubernetes' objects from the other keys of a store.
use std::collections::BTreeSet;

use bramble_core::snapshot::Source;
use bramble_core::snapshot::image::{Image, ImageError};
use bramble_core::types::KeyRange;

use super::facts::ValueFacts;
use super::layout::{DEFAULT_ROOT, ObjectKey, ROOT_MARKER};
use crate::client::session::Session;
use crate::commands::undo::cluster_keys::ClusterKeys;

/// The maximum number of slashes in a root prefix. Each costs a request.
const ROOT_DEPTH_MAX: usize = 5;

/// The API server's `--etcd-prefix`, with a trailing slash; `None` if no Kubernetes uses the store.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeyRoot(pub(crate) Option<String>);

impl KeyRoot {
    /// Takes the value of `--prefix`.
    pub(crate) fn of_flag(prefix: Option<&str>) -> KeyRoot {
        KeyRoot(prefix.map(|prefix| format!("{}/", prefix.trim_end_matches('/'))))
    }

    /// Finds the root among a store's keys.
    pub(crate) fn among<'a>(keys: impl Iterator<Item = &'a [u8]>) -> KeyRoot {
        KeyRoot::preferred(keys.filter_map(root_marked_by))
    }

    /// With several clusters, the usual root wins, and else the shortest.
    pub(crate) fn preferred<'a>(roots: impl Iterator<Item = &'a str>) -> KeyRoot {
        KeyRoot(roots.min_by_key(|root| (*root != DEFAULT_ROOT, root.len())).map(str::to_owned))
    }

    /// Returns the roots that an image's keys with this prefix show. Reads no values.
    pub(crate) fn all_in(image: &Image<impl Source>, prefix: &str) -> Result<BTreeSet<String>, ImageError> {
        let mut roots = BTreeSet::new();
        let mut keys = image.live_keys(KeyRange::of_prefix(prefix));
        while let Some((key, _)) = keys.next_key()? {
            roots.extend(root_marked_by(&key).map(str::to_owned));
        }
        Ok(roots)
    }

    /// Asks a running store for the root of the Kubernetes cluster that `key` belongs to.
    pub(crate) async fn of_key(session: &Session, key: &[u8]) -> KeyRoot {
        let key = std::str::from_utf8(key).unwrap_or_default();
        for (slash, _) in key.match_indices('/').take(ROOT_DEPTH_MAX) {
            let root = &key[..=slash];
            let marker = KeyRange::of_key(format!("{root}{ROOT_MARKER}"));
            if matches!(ClusterKeys::of(session, &marker).next().await, Ok(Some(_))) {
                return KeyRoot(Some(root.to_owned()));
            }
        }
        KeyRoot(None)
    }

    /// Returns the root and the name, if the key looks like that of a Namespace.
    pub(crate) fn of_namespace(key: &str) -> Option<(KeyRoot, &str)> {
        let (root, name) = key.rsplit_once("/namespaces/")?;
        // A custom resource may have the same plural, below its group.
        let is_custom = root.strip_prefix(DEFAULT_ROOT).is_some_and(|group| group.contains('.'));
        (root.starts_with('/') && !is_custom && !name.contains('/'))
            .then(|| (KeyRoot(Some(format!("{root}/"))), name))
    }

    pub(crate) fn prefix(&self) -> &str {
        self.0.as_deref().unwrap_or(DEFAULT_ROOT)
    }

    pub(crate) fn name_of<'a>(&self, key: &'a [u8]) -> Option<ObjectKey<'a>> {
        ObjectKey::parse(self.0.as_ref()?, key)
    }

    /// Returns the key of a cluster-wide object.
    pub(crate) fn key(&self, resource: &str, name: &str) -> String {
        format!("{}{resource}/{name}", self.prefix())
    }

    /// Returns a hash that is equal for two values of a key unless somebody has edited it.
    pub(crate) fn fingerprint(&self, key: &[u8], value: &ValueFacts) -> u64 {
        if self.name_of(key).is_some() { value.intent } else { value.digest }
    }

    /// Returns the flag that selects this root in a restore of a namespace, after a space; nothing for the usual one.
    pub(crate) fn flag(&self) -> String {
        if self.prefix() == DEFAULT_ROOT {
            String::new()
        } else {
            bramble_core::shell::command(" --prefix {}", &[&self.prefix()])
        }
    }
}

fn root_marked_by(key: &[u8]) -> Option<&str> {
    let root = std::str::from_utf8(key.strip_suffix(ROOT_MARKER.as_bytes())?).ok()?;
    root.ends_with('/').then_some(root)
}
