//! The settings on which all servers of a k3s cluster must agree.

/// The cluster-wide settings that take a value. Root runs a command with what a backup says about these and the
/// [`SWITCHES`]. So none may name a file, a program or a server.
const WITH_VALUES: [&str; 8] = [
    "cluster-cidr",
    "cluster-dns",
    "cluster-domain",
    "disable",
    "egress-selector-mode",
    "flannel-backend",
    "secrets-encryption-provider",
    "service-cidr",
];
/// The cluster-wide settings that are booleans in `cmds.ServerFlags`.
pub(super) const SWITCHES: [&str; 8] = [
    "disable-cloud-controller",
    "disable-helm-controller",
    "disable-kube-proxy",
    "disable-network-policy",
    "embedded-registry",
    "flannel-external-ip",
    "flannel-ipv6-masq",
    "secrets-encryption",
];

pub(super) fn is_cluster_wide(name: &str) -> bool {
    WITH_VALUES.contains(&name) || SWITCHES.contains(&name)
}
