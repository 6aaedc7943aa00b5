//! The real kubeadm follows the manual: see `tests/kubeadm`.
use std::path::Path;
use std::process::Command;

use bramble_tests::tools;

use crate::prepared;

#[test]
fn kubeadm_needs_no_flag_after_the_migration() {
    let Some(kubernetes) = tools::kubernetes_programs() else { return };
    let Some((_, packages)) = prepared() else { return };
    if !Path::new("/sys/fs/cgroup/unified").exists() {
        return tools::skip(
            "kubeadm's nodes need the hybrid cgroup layout",
            "boot with systemd.unified_cgroup_hierarchy=0",
        );
    }

    let lab = tempfile::tempdir().expect("a directory");
    for (name, program) in
        [("etcd", tools::etcd()), ("etcdctl", tools::etcdctl_newest()), ("etcdutl", tools::etcdutl())]
    {
        let Some(program) = program else { return };
        std::os::unix::fs::symlink(program, lab.path().join(name)).expect("a link");
    }

    let run = |script: &str, arguments: &[&Path]| {
        let mut command = Command::new(tools::workspace().join("tests/kubeadm").join(script));
        command
            .args(arguments)
            .env("LAB", lab.path())
            .env("LAB_NAME", format!("kubeadm-{}", std::process::id()));
        assert!(command.status().expect("it runs").success(), "{script} {arguments:?}");
    };
    run("prepare", &[packages, &kubernetes, lab.path()]);
    for scenario in ["new", "one", "three"] {
        run("scenario", &[scenario.as_ref()]);
    }
}
