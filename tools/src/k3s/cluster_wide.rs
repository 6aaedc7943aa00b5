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
pub(super) const SWITCHES: [&str; 9] = [
    "disable-cloud-controller",
    "disable-helm-controller",
    "disable-kube-proxy",
    "disable-network-policy",
    "embedded-registry",
    "flannel-external-ip",
    "flannel-ipv6-masq",
    "secrets-encryption",
    "supervisor-metrics",
];
/// The cluster-wide settings that exist only as variables (`config.CriticalControlArgs`, `flannel.renderVXLAN`).
pub(super) const ONLY_VARIABLES: [&str; 3] =
    ["K3S_FLANNEL_VXLAN_DIRECT_ROUTING", "K3S_FLANNEL_VXLAN_PORT", "K3S_FLANNEL_VXLAN_VNI"];

/// Returns whether a flag, or a key of k3s's configuration, is cluster-wide.
pub(super) fn is_cluster_wide(name: &str) -> bool {
    WITH_VALUES.contains(&name) || SWITCHES.contains(&name)
}
