//! Checks that the data of a Kubernetes cluster is in use. Otherwise the store and its backups look healthy, while the
//! cluster runs on another datastore.
use crate::finding::{Finding, Severity};
use crate::network::Network;

/// Every Kubernetes cluster has this key, because that namespace cannot be deleted.
pub const KUBE_SYSTEM: &str = "/registry/namespaces/kube-system";
/// An API server keeps a key with a lease here, unless its endpoint reconciler is off.
pub const API_SERVERS: &str = "/registry/masterleases/";
/// The name of the check.
pub const UNUSED_KUBERNETES: &str = "unused Kubernetes data";
/// An API server writes every 10 s. This limit also leaves it time to start on a slow board.
const UNUSED_AFTER_S: u64 = 60;

pub(crate) fn unused_data(network: &Network<'_>) -> Option<Finding> {
    // A follower may lag behind the writes.
    let seen = network.observations.get(&network.leader?.id)?;
    let idle_s = seen.kubernetes_idle_s?;

    let refuses_writes = !network.facts.alarms.is_empty() || seen.write_stall.is_some();
    if idle_s < UNUSED_AFTER_S || refuses_writes || seen.copy_of.is_some() {
        return None;
    }

    let finding = Finding::new(
        Severity::Warning,
        UNUSED_KUBERNETES,
        "The store holds a Kubernetes cluster that no API server uses",
        "If Kubernetes is stopped, start it. If it runs, it uses another datastore, and its changes are in none of these \
         backups: run `sudo bramblectl connect k3s` or `sudo bramblectl connect microk8s`, or check `storage` in k0s.yaml, \
         or the API server's --etcd-servers.",
    );
    Some(finding.since(Some(idle_s)))
}
