//! The files of a control plane node of kubeadm.
use std::path::{Path, PathBuf};

use serde_json::Value;

/// The kubelet runs a static pod for each file in this directory.
pub(crate) const MANIFESTS: &str = "/etc/kubernetes/manifests";
/// Where the steps of a restore keep those files meanwhile.
pub(crate) const STOPPED_MANIFESTS: &str = "/etc/kubernetes/manifests.stopped";
pub(crate) const ETCD_DATA_DIR: &str = "/var/lib/etcd";

/// Returns the directory that etcd's static pod mounts, if this machine has that pod.
pub(crate) fn etcd_data_dir() -> Option<PathBuf> {
    let places = [MANIFESTS, STOPPED_MANIFESTS].map(|dir| Path::new(dir).join("etcd.yaml"));
    let manifest = places.iter().find(|path| path.exists())?;
    Some(data_volume(manifest).unwrap_or_else(|| ETCD_DATA_DIR.into()))
}

fn data_volume(manifest: &Path) -> Option<PathBuf> {
    let pod: Value = serde_saphyr::from_str(&std::fs::read_to_string(manifest).ok()?).ok()?;
    let volume = pod["spec"]["volumes"].as_array()?.iter().find(|volume| volume["name"] == "etcd-data")?;
    Some(volume["hostPath"]["path"].as_str()?.trim_end_matches('/').into())
}
