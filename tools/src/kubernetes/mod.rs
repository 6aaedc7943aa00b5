//! Where the Kubernetes distributions keep their files, and the rules that hold for all of them.
pub(crate) mod conflict;
pub(crate) mod key_files;
pub(crate) mod kubeadm;
pub(crate) mod microk8s;
mod rancher;

pub(crate) use rancher::Rancher;
