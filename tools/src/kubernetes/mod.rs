//! Where the Kubernetes distributions keep their files, and the rules that hold for all of them.
pub(crate) mod kubeadm;
mod rancher;

pub(crate) use rancher::Rancher;
