//! How k3s was installed, as far as all its servers must agree. With an external datastore, k3s does not check that.
use std::collections::BTreeMap;
use std::path::Path;

use bramble_setup::layout::quoted;
use serde::{Deserialize, Serialize};

use super::tokens::write_fixture;
use crate::cli::report::Failure;
use crate::files::account;

const FILE: &str = "fixtures/k3s-installation.json";

/// Root runs a command with what a backup says about these. So none may name a file, a program or a server.
pub(crate) const CLUSTER_WIDE: [&str; 16] = [
    "cluster-cidr",
    "cluster-dns",
    "cluster-domain",
    "disable",
    "disable-cloud-controller",
    "disable-helm-controller",
    "disable-kube-proxy",
    "disable-network-policy",
    "egress-selector-mode",
    "embedded-registry",
    "flannel-backend",
    "flannel-external-ip",
    "flannel-ipv6-masq",
    "secrets-encryption",
    "secrets-encryption-provider",
    "service-cidr",
];

/// Flags with all their values. A flag that is only named has an empty value.
pub(crate) type K3sFlags = BTreeMap<String, Vec<String>>;

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct K3sInstallation {
    pub(crate) version: Option<String>,
    pub(crate) flags: K3sFlags,
}

impl K3sInstallation {
    pub(crate) fn read(data_dir: &Path) -> Option<K3sInstallation> {
        serde_json::from_str(&account::read_found(&data_dir.join(FILE)).ok()?).ok()
    }

    /// The caller acts as the owner of the data directory.
    pub(crate) fn write(&self, data_dir: &Path) -> Result<(), Failure> {
        write_fixture(data_dir, FILE, &serde_json::to_string(self)?)
    }

    /// Returns the command that installs such a server.
    pub(crate) fn command(&self, token: Option<&str>) -> String {
        let is_version =
            |text: &&String| text.chars().all(|it| it.is_ascii_alphanumeric() || ".+-".contains(it));
        let version = self.version.iter().filter(is_version).filter(|text| !text.contains(".."));

        let mut words = vec!["curl -sfL https://get.k3s.io |".to_owned()];
        words.extend(version.map(|version| format!("INSTALL_K3S_VERSION={version}")));
        words.extend(token.map(|token| format!("K3S_TOKEN={token}")));
        words.push("sh -s - server".to_owned());

        // The installer copies its arguments into a unit file.
        let is_plain =
            |value: &&String| value.chars().all(|it| it.is_ascii_alphanumeric() || " .,:/_-".contains(it));
        for (name, values) in self.flags.iter().filter(|(name, _)| CLUSTER_WIDE.contains(&name.as_str())) {
            words.extend(values.iter().filter(is_plain).map(|value| match value.as_str() {
                "" => format!("--{name}"),
                value => format!("--{name}={}", quoted(value)),
            }));
        }
        words.join(" ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forged_record_adds_nothing_to_the_command() {
        let command = |json| serde_json::from_str::<K3sInstallation>(json).expect("JSON").command(None);

        let honest =
            r#"{"version": "v1.35.3+k3s1", "flags": {"disable": ["a", "b"], "secrets-encryption": [""]}}"#;
        assert_eq!(
            command(honest),
            "curl -sfL https://get.k3s.io | INSTALL_K3S_VERSION=v1.35.3+k3s1 sh -s - server --disable=a --disable=b \
             --secrets-encryption"
        );

        let forged = r#"{"version": "v1; id", "flags": {"disable": ["a\n--b", "$(id)"], "write-kubeconfig-mode": ["644"]}}"#;
        assert_eq!(command(forged), "curl -sfL https://get.k3s.io | sh -s - server");
    }
}
