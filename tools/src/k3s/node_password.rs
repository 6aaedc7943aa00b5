//! k3s keeps a hash of each node's `/etc/rancher/node/password` in a Secret, and rejects a node of that name with another
//! password. A new card makes a new one. Without the Secret, k3s records the next password that it gets
//! (`nodepassword.Ensure`).
use super::config::K3sConfig;

/// The Secret for the name that this board's node will have.
pub(crate) struct NodeSecret {
    node: String,
}

impl NodeSecret {
    /// The name is that of `util.GetHostnameAndIPs`.
    pub(crate) fn of(config: &K3sConfig) -> NodeSecret {
        let host_name = rustix::system::uname().nodename().to_string_lossy().into_owned();
        NodeSecret { node: config.text("node-name", "K3S_NODE_NAME").unwrap_or(&host_name).to_lowercase() }
    }

    fn name(&self) -> String {
        format!("{}.node-password.k3s", self.node)
    }

    pub(crate) fn key(&self) -> String {
        format!("/registry/secrets/kube-system/{}", self.name())
    }

    pub(crate) fn describe_reset(&self) -> String {
        format!("Reset the node password of {}, so that k3s accepts this card", self.node)
    }

    /// For a board that may only share its name with a node that still runs.
    pub(crate) fn advice(&self) -> String {
        format!(
            "k3s already knows a node named {}, and rejects another node password for it. If this board replaces that \
             node, run `sudo k3s kubectl -n kube-system delete secret {}` on another server. Otherwise, give this board \
             another host name.",
            self.node,
            self.name()
        )
    }
}
