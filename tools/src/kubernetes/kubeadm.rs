//! The files of a control plane node of kubeadm.
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::Value;

/// The kubelet runs a static pod for each file in this directory.
pub(crate) const MANIFESTS: &str = "/etc/kubernetes/manifests";
/// Where the steps of a restore keep those files meanwhile.
pub(crate) const STOPPED_MANIFESTS: &str = "/etc/kubernetes/manifests.stopped";
pub(crate) const ETCD_MANIFEST: &str = "etcd.yaml";

/// The static pod of etcd, or of Bramble in its place.
pub(crate) struct EtcdPod {
    /// Whether its manifest is in [`STOPPED_MANIFESTS`].
    pub(crate) is_stopped: bool,
    container: Value,
    volumes: Value,
}

impl EtcdPod {
    /// Returns `None` if this machine has no such pod, or this user cannot read its manifest.
    pub(crate) fn read() -> Option<EtcdPod> {
        let is_stopped = !Path::new(MANIFESTS).join(ETCD_MANIFEST).exists();
        let folder = Path::new(if is_stopped { STOPPED_MANIFESTS } else { MANIFESTS });
        let pod: Value =
            serde_saphyr::from_str(&std::fs::read_to_string(folder.join(ETCD_MANIFEST)).ok()?).ok()?;

        let container = items(&pod["spec"]["containers"]).find(|container| container["name"] == "etcd")?;
        Some(EtcdPod { is_stopped, container: container.clone(), volumes: pod["spec"]["volumes"].clone() })
    }

    /// Returns whether it has Bramble's image, or mounts Bramble's program.
    pub(crate) fn runs_bramble(&self) -> bool {
        let mut mounted = items(&self.volumes).filter_map(|volume| volume["hostPath"]["path"].as_str());
        self.container["image"].as_str().is_some_and(|image| image.contains("bramble"))
            || mounted.any(|path| path.ends_with("/bin/bramble"))
    }

    pub(crate) fn command_line(&self) -> Vec<String> {
        let words = items(&self.container["command"]).chain(items(&self.container["args"]));
        words.filter_map(Value::as_str).map(str::to_owned).collect()
    }

    pub(crate) fn variables(&self) -> BTreeMap<String, String> {
        let pair =
            |entry: &Value| Some((entry["name"].as_str()?.to_owned(), entry["value"].as_str()?.to_owned()));
        items(&self.container["env"]).filter_map(pair).collect()
    }

    /// Returns where a path in the container is on this machine; `None` if that cannot be known.
    pub(crate) fn host_path(&self, inside: &str) -> Option<PathBuf> {
        // The kubelet would substitute a variable.
        if inside.contains("$(") {
            return None;
        }

        // The innermost mount hides the others.
        let mounts = items(&self.container["volumeMounts"]);
        let covering = mounts.filter_map(|mount| {
            Some((mount, Path::new(inside).strip_prefix(mount["mountPath"].as_str()?).ok()?))
        });
        let (mount, rest) = covering.min_by_key(|(_, rest)| rest.components().count())?;

        let volume = items(&self.volumes).find(|volume| volume["name"] == mount["name"])?;
        let folder = Path::new(volume["hostPath"]["path"].as_str()?);
        Some(folder.join(mount["subPath"].as_str().unwrap_or_default()).join(rest))
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
