//! Lists objects in the Kubernetes API, using the distribution's kubectl.
use std::collections::BTreeMap;

use serde::Deserialize;

use super::program::{Invocation, Supervisor};
use crate::cli::report::Failure;

/// Resource kinds that controllers do not routinely delete (unlike pods, leases and events).
const LISTS: [&str; 10] = [
    "/api/v1/namespaces",
    NODES,
    "/api/v1/configmaps",
    "/api/v1/secrets",
    "/api/v1/services",
    "/api/v1/persistentvolumes",
    "/api/v1/persistentvolumeclaims",
    "/apis/apps/v1/deployments",
    "/apis/apps/v1/daemonsets",
    "/apis/apps/v1/statefulsets",
];
const NODES: &str = "/api/v1/nodes";
/// The name suffix of a Secret that k3s recreates after a restore.
const NODE_PASSWORD: &str = ".node-password.k3s";

/// Object names, keyed by UID.
pub(super) type ObjectNames = BTreeMap<String, String>;

#[derive(Deserialize)]
struct ObjectList {
    #[serde(default)]
    metadata: ObjectMeta,
    items: Option<Vec<ListedObject>>,
}

#[derive(Deserialize)]
struct ListedObject {
    metadata: ObjectMeta,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ObjectMeta {
    name: String,
    namespace: Option<String>,
    uid: String,
    labels: BTreeMap<String, String>,
    resource_version: String,
    deletion_timestamp: Option<String>,
}

pub(super) struct KubeApi<'a> {
    pub(super) kubectl: &'a Invocation,
    pub(super) supervisor: &'a Supervisor,
}

impl KubeApi<'_> {
    async fn get(&self, path: &str) -> Result<Vec<u8>, Failure> {
        self.supervisor.run(&self.kubectl.with(&["get", "--raw", path])).await
    }

    async fn list(&self, path: &str) -> Result<ObjectList, Failure> {
        serde_json::from_slice(&self.get(path).await?).map_err(|error| {
            Failure::new(format!(
                "`{} get --raw {path}` did not print a valid list: {error}",
                self.kubectl.shown()
            ))
        })
    }

    /// Counts the nodes, without waiting for the API.
    pub(super) async fn nodes(&self) -> Result<usize, Failure> {
        Ok(self.list(NODES).await?.items.map_or(0, |items| items.len()))
    }

    /// Like [`KubeApi::nodes`], for those that lack this label.
    pub(super) async fn nodes_without(&self, label: &str) -> Result<usize, Failure> {
        let nodes = self.list(NODES).await?.items.unwrap_or_default();
        Ok(nodes.iter().filter(|node| !node.metadata.labels.contains_key(label)).count())
    }

    /// Waits for the API, and returns the revision of its datastore.
    pub(super) async fn revision(&self) -> Result<i64, Failure> {
        self.wait_until_ready().await?;
        let list = self.supervisor.retry(async || self.list(NODES).await).await?;
        Ok(list.metadata.resource_version.parse().unwrap_or(0))
    }

    pub(super) async fn wait_until_ready(&self) -> Result<(), Failure> {
        let ready = self.supervisor.retry(async || self.get("/readyz").await).await;
        ready
            .map(drop)
            .map_err(|failure| failure.reworded(|text| format!("the API did not become ready: {text}")))
    }

    /// Waits for the API. Returns its revision, and the objects that are not being deleted.
    pub(super) async fn objects(&self) -> Result<(i64, ObjectNames), Failure> {
        self.wait_until_ready().await?;
        let mut revision = 0;
        let mut objects = ObjectNames::new();
        for path in LISTS {
            let list = self.supervisor.retry(async || self.list(path).await).await?;
            revision = revision.max(list.metadata.resource_version.parse().unwrap_or(0));
            let kind = path.rsplit('/').next().unwrap_or(path);
            for ListedObject { metadata } in list.items.into_iter().flatten() {
                if metadata.deletion_timestamp.is_none() && !metadata.name.ends_with(NODE_PASSWORD) {
                    let namespace = metadata.namespace.map(|name| name + "/").unwrap_or_default();
                    objects.insert(metadata.uid, format!("{kind}/{namespace}{}", metadata.name));
                }
            }
        }
        Ok((revision, objects))
    }
}

/// Describes the missing objects. A recreated object has a different UID, so it counts as missing.
pub(super) fn missing(before: &ObjectNames, now: &ObjectNames) -> Option<String> {
    let gone: Vec<&str> =
        before.iter().filter(|(uid, _)| !now.contains_key(*uid)).map(|(_, name)| name.as_str()).collect();
    let examples = gone[..gone.len().min(3)].join(", ");
    (!gone.is_empty())
        .then(|| format!("the API is missing {} of {} objects, such as {examples}", gone.len(), before.len()))
}
