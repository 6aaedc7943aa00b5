//! Keeps Kubernetes from running across a restore of its whole store. The controller of EndpointSlices remembers newer
//! objects than the restored ones, and then never updates the routes of a Service again.
use std::fs;
use std::path::Path;

use crate::cli::report::Failure;
use crate::commands::undo::kubernetes::KeyRoot;
use crate::context::{Context, EtcdInstallation};
use crate::files::account;
use crate::machine::LocalSetup;
use crate::repository::LocalImage;

/// A program that runs Kubernetes' controllers.
struct ControllerHost {
    name: &'static str,
    stop: &'static str,
    start: &'static str,
}

const K3S: ControllerHost =
    ControllerHost { name: "k3s", stop: "sudo systemctl stop k3s", start: "sudo systemctl start k3s" };
const K0S: ControllerHost = ControllerHost {
    name: "k0s",
    stop: "sudo systemctl stop k0scontroller",
    start: "sudo systemctl start k0scontroller",
};
const MICROK8S: ControllerHost = ControllerHost {
    name: "MicroK8s",
    stop: "sudo snap stop microk8s.daemon-kubelite",
    start: "sudo snap start microk8s.daemon-kubelite",
};
const KUBEADM: ControllerHost = ControllerHost {
    name: "kubeadm",
    stop: "sudo mv /etc/kubernetes/manifests/kube-controller-manager.yaml /etc/kubernetes/",
    start: "sudo mv /etc/kubernetes/kube-controller-manager.yaml /etc/kubernetes/manifests/",
};

const KUBEADM_MANIFEST: &str = "/etc/kubernetes/manifests/kube-controller-manager.yaml";
const OWN_UNIT: ControllerHost = ControllerHost {
    name: "Kubernetes",
    stop: "sudo systemctl stop kube-controller-manager",
    start: "sudo systemctl start kube-controller-manager",
};

impl ControllerHost {
    /// Takes the words of a process. k3s rewrites them into one.
    fn of_process(command_line: &str) -> Option<ControllerHost> {
        let mut words = command_line.split(['\0', ' ']);
        let program = words.next()?;
        match (program.rsplit('/').next()?, words.next()) {
            ("k3s", Some("server")) | ("k3s-server", _) => Some(K3S),
            ("kubelite", _) if !command_line.contains("--start-control-plane=false") => Some(MICROK8S),
            ("kube-controller-manager", _) if program.contains("/k0s/") => Some(K0S),
            ("kube-controller-manager", _) if Path::new(KUBEADM_MANIFEST).exists() => Some(KUBEADM),
            ("kube-controller-manager", _) => Some(OWN_UNIT),
            _ => None,
        }
    }

    /// Looks only at this network namespace: the cluster of a container is another machine's.
    fn running() -> Option<ControllerHost> {
        let _root = account::as_root();
        let network_of = |process: &Path| fs::read_link(process.join("ns/net")).ok();
        let own_network = network_of(Path::new("/proc/self"));

        let processes = fs::read_dir("/proc").ok()?.flatten().map(|entry| entry.path());
        let mut neighbours = processes.filter(|process| network_of(process) == own_network);
        neighbours.find_map(|process| {
            ControllerHost::of_process(&fs::read_to_string(process.join("cmdline")).ok()?)
        })
    }
}

/// Checks a restore that replaces the store in `data_dir`, and says what to do on the other machines.
pub(super) fn check_stopped(data_dir: &Path, backup: &LocalImage, context: Context) -> Result<(), Failure> {
    let running = ControllerHost::running();
    let is_of_kubernetes = if backup.is_of_etcd() { running.is_some() } else { has_kubernetes(backup)? };
    if !is_of_kubernetes {
        return Ok(());
    }

    // Nothing shows who uses a member that is started by hand.
    let is_installed = LocalSetup::of_dir(data_dir.to_owned(), context).service().is_some()
        || EtcdInstallation::of_bramble_in(data_dir, context).is_some();
    if let Some(ControllerHost { name, stop, start }) = running.filter(|_| is_installed) {
        return Err(Failure::new(format!(
            "the controllers of {name} are running, so nothing was restored. If the store is restored \
             while they run, Services no longer follow their Pods. To take back a single mistake while \
             Kubernetes runs, use `bramblectl undo`. To restore the whole store, run this on every board \
             of the control plane, and repeat this command:\n  \
             {stop}\n\
             Once all members serve again, run this on each:\n  \
             {start}"
        )));
    }

    eprintln!(
        "Stop Kubernetes' controllers on every board before you start a member, and start them once the members serve. \
         Otherwise Services no longer follow their Pods."
    );
    for ControllerHost { name, stop, start } in [K3S, MICROK8S, K0S, KUBEADM] {
        eprintln!("  {name}: `{stop}`, and then `{start}`");
    }
    Ok(())
}

fn has_kubernetes(backup: &LocalImage) -> Result<bool, Failure> {
    Ok(!KeyRoot::all_in(&backup.open()?, "/")?.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_control_plane_counts() {
        for (command_line, name) in [
            ("/usr/local/bin/k3s server\0\0\0", Some("k3s")),
            ("/usr/local/bin/k3s\0agent\0", None),
            ("/snap/microk8s/7/kubelite\0--start-control-plane=true\0", Some("MicroK8s")),
            ("/snap/microk8s/7/kubelite\0--start-control-plane=false\0", None),
            ("/var/lib/k0s/bin/kube-controller-manager\0", Some("k0s")),
            ("less\0kube-controller-manager\0", None),
        ] {
            assert_eq!(
                ControllerHost::of_process(command_line).map(|host| host.name),
                name,
                "{command_line:?}"
            );
        }
    }
}
