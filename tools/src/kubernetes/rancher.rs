//! k3s and RKE2, which share the code of their embedded etcd.
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::k3s;
use crate::k3s::config::K3sConfig;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rancher {
    K3s,
    Rke2,
}

impl Rancher {
    pub(crate) const ALL: [Rancher; 2] = [Rancher::K3s, Rancher::Rke2];

    pub(crate) fn program(self) -> &'static str {
        match self {
            Rancher::K3s => "k3s",
            Rancher::Rke2 => "rke2",
        }
    }

    pub(crate) fn unit(self) -> &'static str {
        match self {
            Rancher::K3s => k3s::UNIT,
            Rancher::Rke2 => "rke2-server",
        }
    }

    /// Returns a key that is written only to an embedded etcd (`etcd.AddressKey`).
    pub(crate) fn embedded_etcd_key(self) -> String {
        format!("{}/apiaddresses", self.program())
    }

    pub(super) fn config_file(self) -> PathBuf {
        format!("/etc/rancher/{}/config.yaml", self.program()).into()
    }

    /// Returns the directory with the token and the datastore.
    pub(crate) fn server_dir(self) -> PathBuf {
        self.configured_server_dir()
            .unwrap_or_else(|| format!("/var/lib/rancher/{}/server", self.program()).into())
    }

    fn configured_server_dir(self) -> Option<PathBuf> {
        if self == Rancher::K3s {
            return Some(K3sConfig::read().ok()?.server_dir());
        }
        let config: Value =
            serde_saphyr::from_str(&std::fs::read_to_string(self.config_file()).ok()?).ok()?;
        Some(Path::new(config["data-dir"].as_str()?).join("server"))
    }
}
