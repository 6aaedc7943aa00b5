//! The real kubeadm and Helm follow the manual: see `tests/kubeadm`.
use std::path::Path;
use std::process::Command;

use bramble_tests::tools;
use tempfile::TempDir;

use crate::prepared;

/// A folder with the programs and images of a node.
struct Lab(TempDir);

impl Lab {
    fn prepare() -> Option<Lab> {
        let kubernetes = tools::kubernetes_programs()?;
        let (_, packages) = prepared()?;
        if !Path::new("/sys/fs/cgroup/unified").exists() {
            tools::skip(
                "kubeadm's nodes need the hybrid cgroup layout",
                "boot with systemd.unified_cgroup_hierarchy=0",
            );
            return None;
        }

        let lab = Lab(tempfile::tempdir().expect("a directory"));
        for (name, program) in
            [("etcd", tools::etcd()), ("etcdctl", tools::etcdctl_newest()), ("etcdutl", tools::etcdutl())]
        {
            std::os::unix::fs::symlink(program?, lab.0.path().join(name)).expect("a link");
        }
        lab.run("prepare", &[packages, &kubernetes, lab.0.path()]);
        Some(lab)
    }

    fn run(&self, script: &str, arguments: &[&Path]) {
        let name = self.0.path().file_name().expect("a name").to_string_lossy();
        let mut command = Command::new(tools::workspace().join("tests/kubeadm").join(script));
        command.args(arguments).env("LAB", self.0.path()).env("LAB_NAME", format!("kubeadm{name}"));
        assert!(command.status().expect("it runs").success(), "{script} {arguments:?}");
    }
}

#[test]
fn kubeadm_needs_no_flag_after_the_migration() {
    let Some(lab) = Lab::prepare() else { return };
    for scenario in ["new", "one", "three"] {
        lab.run("scenario", &[scenario.as_ref()]);
    }
}

#[test]
fn the_charts_pods_keep_their_data_through_every_event() {
    let (Some(helm), Some(network)) = (tools::helm_programs(), tools::pod_network()) else { return };
    let Some(lab) = Lab::prepare() else { return };
    lab.run("chart", &[&helm, &network]);
}
