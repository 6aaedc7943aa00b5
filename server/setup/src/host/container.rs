//! How the programs know that they run in the container image.

/// The image sets this variable to its volume, which turns on the image's defaults.
pub const VOLUME: &str = "BRAMBLE_IMAGE_VOLUME";

/// Returns the volume, if this process runs in the image.
pub fn volume() -> Option<std::path::PathBuf> {
    std::env::var_os(VOLUME).filter(|path| !path.is_empty()).map(Into::into)
}

/// Returns whether this process runs in the image as a workload of Kubernetes. kubeadm's static pod does not count, because
/// `kubectl` fails whenever that store does.
pub fn is_pod() -> bool {
    let has_kubelet = std::env::var_os("KUBERNETES_SERVICE_HOST").is_some();
    volume().is_some() && has_kubelet && !std::path::Path::new("/etc/kubernetes/pki/etcd").exists()
}
