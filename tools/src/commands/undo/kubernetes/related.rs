//! Finds the cluster-wide objects that a restore of a namespace leaves out, although they belong with it.
use std::collections::HashSet;
use std::path::Path;

use super::layout::{NAMESPACES, NamespaceKeys, VOLUMES};
use super::object::{OWNER_UIDS, StoredObject, UID};
use crate::cli::report::{Failure, printable};
use crate::client::session::Session;
use crate::commands::inspect::image_file::{OnDisk, of_file};
use crate::commands::undo::cluster_keys::get;

/// Resources that are omitted from the report of related objects. Volumes are reported with their claims, and the API
/// server recreates IPAddress objects.
const NOT_REPORTED: [&str; 3] = [NAMESPACES, VOLUMES, "ipaddresses"];

/// A cluster-wide object in the backup that is related to the namespace.
pub(crate) struct RelatedObject {
    pub(crate) key: String,
    pub(crate) in_cluster: bool,
}

/// Returns the backup's cluster-wide objects that refer to the namespace, are owned by it, or are among the `owners` of
/// its objects.
pub(crate) async fn related_objects(
    image: &OnDisk,
    path: &Path,
    session: &Session,
    keys: &NamespaceKeys,
    namespace_uid: Option<&String>,
    owners: &HashSet<&String>,
) -> Result<Vec<RelatedObject>, Failure> {
    let mut related = Vec::new();
    for resource in keys.cluster_wide.iter().filter(|resource| !NOT_REPORTED.contains(&resource.as_str())) {
        let mut saved = image.live_keys(keys.all(resource));
        while let Some(kv) = saved.next_kv().map_err(of_file(path))? {
            let object = StoredObject::decode(&kv.value);
            let is_related = object.first(UID).is_some_and(|uid| owners.contains(&uid))
                || object.names_namespace(&keys.name)
                || namespace_uid.is_some_and(|uid| object.all(OWNER_UIDS).contains(uid));

            if is_related && !object.is_terminating() {
                let in_cluster = get(session, &kv.key).await?.is_some();
                related.push(RelatedObject { key: printable(&kv.key), in_cluster });
            }
        }
    }
    Ok(related)
}
