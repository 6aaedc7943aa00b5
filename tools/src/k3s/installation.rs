//! How k3s was installed. With an external datastore, k3s does not check that its servers agree: `cluster.bootstrap` calls
//! `compareConfig` only for embedded etcd.
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bramble_core::shell::quoted;
use serde::{Deserialize, Serialize};

use super::cluster_wide::{ONLY_VARIABLES, SWITCHES, is_cluster_wide};
use super::config::K3sFlags;
use super::tokens::write_fixture;
use crate::cli::report::Failure;
use crate::files::account;

const FILE: &str = "fixtures/k3s-installation.json";

/// These settings are not recorded. Either `connect` takes care of them, or they would lead k3s to another datastore.
const NOT_NEEDED: [&str; 11] = [
    "agent-token",
    "agent-token-file",
    "cluster-init",
    "config",
    "datastore-cafile",
    "datastore-certfile",
    "datastore-endpoint",
    "datastore-keyfile",
    "server",
    "token",
    "token-file",
];
/// The other settings whose values are recorded. Any further one might hold a secret, or weaken a server if it is forged.
const SHOWN: [&str; 3] = ["data-dir", "default-local-storage-path", "tls-san"];

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct K3sInstallation {
    pub(crate) version: Option<String>,
    /// The cluster-wide flags.
    pub(crate) flags: K3sFlags,
    /// The cluster-wide settings that exist only as variables.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) variables: BTreeMap<String, String>,
    /// The remaining settings, most of them without values. Version 0.1.4 did not record them.
    pub(crate) other_settings: Option<K3sFlags>,
    pub(crate) agent_token: Option<String>,
    /// A secret of the cluster, so that the hash in the name of a backup's file confirms no guess of the agent token.
    pub(crate) salt: u64,
}

/// Returns whether a value is safe in a unit file, into which the installer copies its arguments
/// (`create_systemd_service_file`).
fn is_plain(value: &str) -> bool {
    value.chars().all(|it| it.is_ascii_alphanumeric() || " .,:/_-".contains(it))
}

impl K3sInstallation {
    pub(crate) fn of(version: Option<String>, settings: K3sFlags, agent_token: Option<String>) -> Self {
        let mut flags = K3sFlags::new();
        let mut variables = BTreeMap::new();
        let mut others = K3sFlags::new();
        for (name, values) in settings {
            if is_cluster_wide(&name) {
                flags.insert(name, values);
            } else if ONLY_VARIABLES.contains(&name.as_str()) {
                variables.insert(name, values.concat());
            } else if SHOWN.contains(&name.as_str()) {
                others.insert(name, values);
            } else if !NOT_NEEDED.contains(&name.as_str()) {
                others.insert(name, Vec::new());
            }
        }
        K3sInstallation { version, flags, variables, other_settings: Some(others), agent_token, salt: 0 }
    }

    pub(crate) fn read(data_dir: &Path) -> Option<K3sInstallation> {
        serde_json::from_str(&account::read_found(&data_dir.join(FILE)).ok()?).ok()
    }

    /// The caller acts as the owner of the data directory.
    pub(crate) fn write(&self, data_dir: &Path) -> Result<(), Failure> {
        write_fixture(data_dir, FILE, &serde_json::to_string(self)?)
    }

    /// Returns whether both have the same version and cluster-wide settings, as far as that is known.
    pub(super) fn agrees_with(&self, other: &K3sInstallation) -> bool {
        let versions = self.version.as_ref().zip(other.version.as_ref());
        versions.is_none_or(|(own, others)| own == others)
            && BTreeSet::from_iter(arguments(&self.flags)) == BTreeSet::from_iter(arguments(&other.flags))
            && self.assignments() == other.assignments()
    }

    /// Returns the cluster-wide variables, each as `NAME=VALUE`. The installer saves them for the unit (`create_env_file`).
    fn assignments(&self) -> Vec<String> {
        let mut assignments = Vec::new();
        for name in ONLY_VARIABLES {
            // Each is a number or a boolean. Any other value may be forged.
            if let Some(value) = self.variables.get(name)
                && value.chars().all(|it| it.is_ascii_alphanumeric())
            {
                assignments.push(format!("{name}={value}"));
            }
        }
        assignments
    }

    /// Returns the command that installs such a server. It does not repeat what is `in_files`, because k3s would take a
    /// CIDR twice.
    pub(super) fn command(&self, variables: &[&str], in_files: &K3sFlags) -> String {
        let is_version =
            |text: &&String| text.chars().all(|it| it.is_ascii_alphanumeric() || ".+-".contains(it));
        let version = self.version.iter().filter(is_version).filter(|text| !text.contains(".."));

        let mut words = vec!["curl -sfL https://get.k3s.io |".to_owned()];
        words.extend(version.map(|version| format!("INSTALL_K3S_VERSION={version}")));
        words.extend(variables.iter().map(ToString::to_string));
        words.extend(self.assignments());
        words.push("sh -s - server".to_owned());

        let present = arguments(in_files);
        words.extend(arguments(&self.flags).into_iter().filter(|argument| !present.contains(argument)));
        words.join(" ")
    }

    /// Returns the settings that neither the command nor `present` has, as lines for k3s's configuration.
    pub(super) fn left_out(&self, present: &K3sFlags) -> Vec<String> {
        let unprintable = self.flags.iter().filter(|(_, values)| !values.iter().all(|it| is_plain(it)));
        let is_word = |text: &String| !text.is_empty() && is_plain(text) && !text.contains(' ');

        let mut lines = Vec::new();
        for (name, values) in self.other_settings.iter().flatten().chain(unprintable) {
            if present.contains_key(name) || !is_word(name) {
                continue;
            }

            let is_shown = SHOWN.contains(&name.as_str()) && values.iter().all(is_word);
            match values.as_slice() {
                [value] if is_shown => lines.push(format!("{name}: {value}")),
                [_, ..] if is_shown => {
                    lines.push(format!("{name}:"));
                    lines.extend(values.iter().map(|value| format!("  - {value}")));
                }
                _ => lines.push(format!("# {name}, whose value you must supply")),
            }
        }
        lines
    }
}

/// Returns the cluster-wide settings, each as `--name=value`. A bare flag could take the next word as its value.
fn arguments(settings: &K3sFlags) -> Vec<String> {
    let mut arguments = Vec::new();
    for (name, values) in settings.iter().filter(|(name, _)| is_cluster_wide(name)) {
        for value in values.iter().filter(|value| is_plain(value)) {
            if !value.is_empty() {
                arguments.push(format!("--{name}={}", quoted(value)));
            } else if SWITCHES.contains(&name.as_str()) {
                arguments.push(format!("--{name}=true"));
            }
        }
    }
    arguments
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse<T: serde::de::DeserializeOwned>(json: &str) -> T {
        serde_json::from_str(json).expect("JSON")
    }

    #[test]
    fn each_flag_has_a_value_and_is_given_once() {
        let recorded: K3sInstallation = parse(
            r#"{"version": "v1.35.3+k3s1", "flags": {"disable": ["a", "", "b"], "secrets-encryption": [""]}}"#,
        );
        let start = "curl -sfL https://get.k3s.io | INSTALL_K3S_VERSION=v1.35.3+k3s1 sh -s - server";

        assert_eq!(
            recorded.command(&[], &K3sFlags::new()),
            format!("{start} --disable=a --disable=b --secrets-encryption=true")
        );
        assert_eq!(
            recorded.command(&[], &parse(r#"{"disable": ["a"], "secrets-encryption": ["true"]}"#)),
            format!("{start} --disable=b")
        );
    }

    #[test]
    fn a_variable_of_flannel_is_part_of_the_command_and_must_agree() {
        let with = |settings| K3sInstallation::of(None, parse(settings), None);
        let recorded = with(r#"{"K3S_FLANNEL_VXLAN_PORT": ["4789"], "supervisor-metrics": [""]}"#);
        let none = K3sFlags::new();

        assert_eq!(
            recorded.command(&[], &none),
            "curl -sfL https://get.k3s.io | K3S_FLANNEL_VXLAN_PORT=4789 sh -s - server --supervisor-metrics=true"
        );
        assert!(recorded.left_out(&none).is_empty());
        assert!(recorded.agrees_with(&recorded));
        assert!(!recorded.agrees_with(&with(r#"{"supervisor-metrics": [""]}"#)));
    }

    #[test]
    fn every_other_setting_is_named_and_no_secret_is_recorded() {
        let settings = parse(
            r#"{"disable": ["a"], "data-dir": ["/d"], "tls-san": ["b", "c"], "vpn-auth": ["secret"], "token": ["secret"],
                "node-ip": ["10.0.0.1"]}"#,
        );
        let recorded = K3sInstallation::of(None, settings, None);

        assert!(!serde_json::to_string(&recorded).expect("JSON").contains("secret"));
        assert_eq!(
            recorded.left_out(&parse(r#"{"node-ip": ["10.0.0.2"]}"#)),
            ["data-dir: /d", "tls-san:", "  - b", "  - c", "# vpn-auth, whose value you must supply"]
        );
    }

    #[test]
    fn a_forged_record_adds_nothing_to_the_command_or_the_configuration() {
        let forged: K3sInstallation = parse(
            r#"{"version": "v1; id", "flags": {"disable": ["a\n--b", "$(id)"], "write-kubeconfig-mode": ["644"]},
                "variables": {"K3S_FLANNEL_VXLAN_PORT": "1 K3S_URL=a", "INSTALL_K3S_EXEC": "agent"},
                "other_settings": {"a\nb: c": [], "data-dir": ["/d\nb: c"], "write-kubeconfig-mode": ["644"]}}"#,
        );
        let none = K3sFlags::new();

        assert_eq!(forged.command(&[], &none), "curl -sfL https://get.k3s.io | sh -s - server");
        assert!(forged.left_out(&none).iter().all(|line| line.starts_with('#') && !line.contains('\n')));
    }
}
