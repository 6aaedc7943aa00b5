//! Each Kubernetes distribution loses its machine twice. The owner has the backups, the archive of the keys, the report of the
//! first `backup setup`, and the manual. The API server is real, and encrypts its Secrets with a key in an unusual place.
//!
//! `BRAMBLE_PAGES=NAME,NAME` selects some of the distributions.
use std::fs;
use std::path::Path;
use std::process::Command;

use bramble_tests::tools;

use crate::machine::Machine;
use crate::pages::{blocks, files};
use crate::recovery::printed;
use crate::three_boards::SHELL;
use crate::{prepared, succeeds};

/// It is on the same device as the data, so `backup setup` needs `--yes`.
const URL: &str = "file:///var/backups/home";
const ARCHIVE: &str = "var/backups/kubernetes-keys.tar.gz";
/// What outlives a machine.
const KEPT: [&str; 2] = ["var/backups/home", ARCHIVE];
const KUBECTL: &str = "kubectl --kubeconfig=/etc/kubernetes/super-admin.conf";
const ENCRYPTION: &str = "apiVersion: apiserver.config.k8s.io/v1\nkind: EncryptionConfiguration\nresources: [{resources: \
    [secrets], providers: [{aescbc: {keys: [{name: a, secret: MDEyMzQ1Njc4OWFiY2RlZg==}]}}]}]";
const ENCRYPT_K3S: &str = "echo 'kube-apiserver-arg: encryption-provider-config=/srv/secrets.yaml' \
    >>/etc/rancher/k3s/config.yaml; systemctl restart k3s";

struct Distribution {
    name: &'static str,
    /// The argument of `node/prepare` for the first machine.
    first: &'static str,
    /// The same for its replacements.
    blank: &'static str,
    /// Moves it to Bramble; `None` if it stays on etcd.
    migrate: Option<fn(&Machine)>,
    /// Gives the API server the key in `/srv/secrets.yaml`.
    encrypt: &'static str,
    /// A file of its own that must come back.
    key_file: &'static str,
    /// Gets the report of `backup setup`.
    restore: fn(&Machine, &str),
}

const DISTRIBUTIONS: [Distribution; 5] = [
    Distribution {
        name: "k3s", first: "k3s-etcd",
        blank: "nothing",
        migrate: Some(|node| drop(follow(node, "k3s.md", "Move", 0))),
        encrypt: ENCRYPT_K3S,
        key_file: "/var/lib/rancher/k3s/server/token",
        restore: |node, report| {
            run(node, printed(report, "sudo tar -x"));
            run(node, printed(&follow(node, "three-boards.md", "A new card", 0), "curl "));
        },
    },
    Distribution {
        name: "microk8s", first: "microk8s",
        blank: "microk8s",
        migrate: Some(|node| drop(follow(node, "microk8s.md", "Move", 0))),
        encrypt: "echo --encryption-provider-config=/srv/secrets.yaml >>/var/snap/microk8s/current/args/kube-apiserver
            snap restart microk8s.daemon-kubelite",
        key_file: "/var/snap/microk8s/current/certs/ca.key",
        restore: |node, _| drop(follow(node, "microk8s.md", "A new card", 0)),
    },
    Distribution {
        name: "k0s", first: "k0s",
        blank: "nothing",
        migrate: Some(|node| {
            follow(node, "k0s.md", "Move", 0);
            follow(node, "k0s.md", "Move", 1);
            node.sh(&format!("echo '{}' >/etc/k0s/k0s.yaml", block("k0s.md", "Move", 2)));
        }),
        encrypt: r"printf '  api:\n    extraArgs:\n      encryption-provider-config: /srv/secrets.yaml\n' >>/etc/k0s/k0s.yaml
            systemctl restart k0scontroller",
        key_file: "/var/lib/k0s/pki/ca.key",
        restore: |node, _| {
            follow(node, "k0s.md", "A new card", 0);
            follow(node, "k0s.md", "A new card", 1);
        },
    },
    Distribution {
        name: "kubeadm", first: "kubeadm",
        blank: "kubelet",
        migrate: None,
        encrypt: r"sed -i 's|^    - kube-apiserver|&\n    - --encryption-provider-config=/srv/secrets.yaml|' \
            /etc/kubernetes/manifests/kube-apiserver.yaml; systemctl stop pod-kube-apiserver",
        key_file: "/etc/kubernetes/pki/sa.key",
        restore: |node, report| {
            // The kubelet starts an empty etcd, which the steps must stop and move aside.
            run(node, printed(report, "sudo tar -x"));
            node.until("bramblectl endpoint health");
            restore_etcd(node, report);
            node.sh("test -d /var/lib/etcd.before-*/member");
        },
    },
    Distribution {
        name: "k3s-etcd", first: "k3s-etcd",
        blank: "nothing",
        migrate: None,
        encrypt: ENCRYPT_K3S,
        key_file: "/var/lib/rancher/k3s/server/token",
        restore: |node, report| {
            run(node, printed(report, "sudo tar -x"));
            node.sh("/packages/install-k3s server");
            restore_etcd(node, report);
        },
    },
];

/// The owner types the passphrase when a command asks for it.
fn run(node: &Machine, commands: &str) -> String {
    node.sh(&format!("{SHELL}; cd; export BRAMBLE_BACKUP_PASSPHRASE=plum KUBECONFIG=/etc/kubernetes/super-admin.conf\n{commands}"))
}

pub(crate) fn block(page: &str, heading: &str, number: usize) -> String {
    let page = fs::read_to_string(tools::workspace().join("server/docs").join(page)).expect("a page");
    blocks(&page, heading)[number].replace("URL", URL)
}

fn follow(node: &Machine, page: &str, heading: &str, number: usize) -> String {
    run(node, &block(page, heading, number))
}

fn restore_etcd(node: &Machine, report: &str) {
    let steps = run(node, printed(report, "bramblectl export"));
    let (own_steps, _) = steps.split_once("uses an external etcd").unwrap_or((&steps, ""));
    for command in own_steps.lines().filter_map(|line| line.strip_prefix("  ")) {
        run(node, command);
    }

    wait_for_api(node);
    run(node, &printed(&steps, "sudo bramblectl backup setup").replace("URL", &format!("{URL} --yes")));
}

fn wait_for_api(node: &Machine) {
    node.until(&format!("{KUBECTL} get --raw /readyz && {KUBECTL} get namespace default"));
}

/// Returns the revision of the write.
fn create_secret(node: &Machine, name: &str) -> i64 {
    let create = format!("{KUBECTL} create secret generic {name} --from-literal=name={name}");
    node.sh(&format!("{create} --output=jsonpath={{.metadata.resourceVersion}}")).parse().expect("a revision")
}

fn copy_kept(from: &Path, to: &Path) {
    succeeds(Command::new("cp").current_dir(from).args(["-a", "--parents"]).args(KEPT).arg(to));
}

impl Distribution {
    fn live(&self, debian: &Path, files: &Path) {
        println!("{}", self.name);
        let boot = |kind: &str| {
            let node = Machine::boot(debian, files);
            node.add_address("10.0.0.1");
            node.sh(&format!("mount --make-rshared / && /packages/prepare {kind}"));
            node
        };

        let mut node = boot(self.first);
        let report = self.set_up(&node);
        let key = node.sh(&format!("cat {}", self.key_file));

        for month in ["january", "june"] {
            create_secret(&node, month);
            self.back_up(&node);
            let shelf = tempfile::tempdir().expect("a folder");
            copy_kept(&node.root(), shelf.path());
            let lost_revision = create_secret(&node, &format!("lost-in-{month}"));
            drop(node);

            node = boot(self.blank);
            copy_kept(shelf.path(), &node.root());
            (self.restore)(&node, &report);

            wait_for_api(&node);
            assert_eq!(
                node.sh(&format!(
                    "{KUBECTL} get secret {month} --output=jsonpath={{.data.name}} | base64 -d"
                )),
                month
            );
            assert_eq!(node.sh(&format!("cat {}", self.key_file)), key);
            assert!(create_secret(&node, &format!("after-{month}")) > lost_revision + 1_000);
        }
    }

    /// Returns the report of `backup setup`.
    fn set_up(&self, node: &Machine) -> String {
        wait_for_api(node);
        if let Some(migrate) = self.migrate {
            migrate(node);
        }
        node.sh(&format!("test -e {0} || install -D /proc/sys/kernel/random/uuid {0}", self.key_file));
        run(node, &format!("echo '{ENCRYPTION}' >/srv/secrets.yaml\n{}", self.encrypt));

        wait_for_api(node);
        create_secret(node, "first");
        node.sh("bramblectl get /registry/secrets/default/first | grep -q k8s:enc:aescbc");

        let report = run(node, &format!("sudo bramblectl backup setup {URL} --yes"));
        node.sh(&format!("echo earlier >/{ARCHIVE}"));
        run(node, printed(&report, "sudo sh -c"));
        assert_eq!(node.sh(&format!("stat -c %a /{ARCHIVE}; cat /{ARCHIVE}.~1~")), "600\nearlier");

        wait_for_api(node);
        report
    }

    fn back_up(&self, node: &Machine) {
        if self.migrate.is_some() {
            node.until(&format!("bramblectl snapshot save {URL} && bramblectl backup check"));
        } else {
            node.sh("systemctl start bramble-etcd-backup");
        }
    }
}

#[test]
fn every_distribution_comes_back_twice_with_its_newest_secret() {
    let Some((debian, packages)) = prepared() else { return };
    let Some(files) = files(packages) else { return };

    for distribution in bramble_tests::rows::selected("BRAMBLE_PAGES", &DISTRIBUTIONS, |row| row.name) {
        distribution.live(&debian, files.path());
    }
}
