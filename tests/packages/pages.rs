//! Runs the commands of the manual's pages for Kubernetes distributions as they are written: a cluster moves to the
//! installed package and back. `node/prepare` says which programs are real.
//!
//! `BRAMBLE_PAGES=NAME,NAME` selects some of the ways.
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use bramble_tests::tools;
use tempfile::TempDir;

use crate::machine::Machine;
use crate::{package, prepared, processor};

/// The address of the node.
const ADDRESS: &str = "10.0.0.1";

/// A step of the person who follows a page.
enum Step {
    /// Runs a block of code: the one with this number under this heading.
    Block(&'static str, usize),
    /// Runs a block in which a text is replaced by another.
    Edited(&'static str, usize, &'static str, &'static str),
    /// Saves a block as the file with this path.
    Save(&'static str, usize, &'static str),
    /// Runs a command for what the page says in words.
    Words(&'static str),
}
use Step::{Block, Edited, Save, Words};

/// A way from a distribution's own store to Bramble and back.
struct Way {
    /// The argument of `node/prepare`.
    name: &'static str,
    page: &'static str,
    there: &'static [Step],
    back: &'static [Step],
}

const SEVERAL: &str = "Several servers";
const INIT: Step = Words("bramble init --service --initial-advertise-peer-urls=https://10.0.0.1:2380");
const CONNECT: Step =
    Words("rm -f /etc/rancher/k3s/config.yaml; bramblectl connect k3s; systemctl start k3s");
const CONNECT_MICROK8S: Step = Block("Several nodes", 1);
const K0S_CERTIFICATE: Step = Block("Move", 1);
const K0S_CONFIG: Step = Save("Move", 2, "/etc/k0s/k0s.yaml");
const K0S_START: Step = Block("Move", 3);
const BACK_TO_EMBEDDED_ETCD: &[Step] = &[
    Words(
        "systemctl stop k3s; bramblectl snapshot save back.db --format etcd; systemctl disable --now bramble",
    ),
    Words("rm /etc/rancher/k3s/config.yaml.d/zz-bramble.yaml /etc/systemd/system/k3s.service.d/bramble.conf"),
    Words("systemctl daemon-reload"),
    Block(SEVERAL, 3),
];

const WAYS: &[Way] = &[
    Way {
        name: "kube-apiserver",
        page: "kube-apiserver.md",
        there: &[
            Words("systemctl stop kube-apiserver"),
            Block("Move", 0),
            Words("systemctl stop etcd"),
            Block("Move", 1),
            Save("Move", 2, "/tmp/flags"),
            Words(
                r#"sed -i.before "s|--etcd-servers=.*|$(cat /tmp/flags)|" /etc/systemd/system/kube-apiserver.service"#,
            ),
            Words("systemctl daemon-reload; systemctl start kube-apiserver"),
        ],
        back: &[
            Words("systemctl stop kube-apiserver"),
            Block("Go back", 0),
            Edited(
                "Go back",
                1,
                "dir=DATA_DIR name=NAME peer_url=PEER_URL members=MEMBERS",
                "dir=/var/lib/etcd name=default peer_url=http://localhost:2380 members=default=http://localhost:2380",
            ),
            Block("Go back", 2),
            Words(
                "mv /etc/systemd/system/kube-apiserver.service.before /etc/systemd/system/kube-apiserver.service",
            ),
            Words("systemctl daemon-reload; systemctl start etcd kube-apiserver"),
        ],
    },
    Way { name: "k3s", page: "k3s.md", there: &[Block("Move", 0)], back: &[Block("Go back", 0)] },
    Way { name: "k3s-etcd", page: "k3s.md", there: &[Block("Move", 0)], back: &[Block("Go back", 0)] },
    Way {
        name: "k3s-several",
        page: "k3s.md",
        there: &[
            Block(SEVERAL, 0),
            Words("systemctl stop k3s"),
            Block(SEVERAL, 1),
            INIT,
            Block(SEVERAL, 2),
            CONNECT,
        ],
        back: BACK_TO_EMBEDDED_ETCD,
    },
    Way {
        name: "k3s-external",
        page: "k3s.md",
        there: &[Block("From an external datastore", 0), INIT, Block(SEVERAL, 2), CONNECT],
        back: BACK_TO_EMBEDDED_ETCD,
    },
    Way {
        name: "k0s",
        page: "k0s.md",
        // As after a failed import, k0s is stopped already.
        there: &[Words("k0s stop"), Block("Move", 0), K0S_CERTIFICATE, K0S_CONFIG, K0S_START],
        back: &[Words(": >/etc/k0s/k0s.yaml"), Block("Go back", 1), Block("Go back", 2)],
    },
    Way {
        name: "k0s-sqlite",
        page: "k0s.md",
        there: &[
            Edited("Move", 0, "import /var/lib/k0s/etcd", "import /var/lib/k0s/db/state.db"),
            K0S_CERTIFICATE,
            K0S_CONFIG,
            K0S_START,
        ],
        back: &[Words("echo 'type: kine' >/etc/k0s/k0s.yaml"), Block("Go back", 0), Block("Go back", 2)],
    },
    Way {
        name: "k0s-several",
        page: "k0s.md",
        there: &[
            Block("Several controllers", 0),
            Words("systemctl stop k0scontroller"),
            INIT,
            K0S_CERTIFICATE,
            K0S_CONFIG,
            K0S_START,
        ],
        back: &[],
    },
    Way { name: "microk8s", page: "microk8s.md", there: &[Block("Move", 0)], back: &[Block("Go back", 0)] },
    Way {
        name: "microk8s-several",
        page: "microk8s.md",
        there: &[
            Words("snap stop microk8s.daemon-kubelite"),
            Block("Several nodes", 0),
            INIT,
            CONNECT_MICROK8S,
            Words("microk8s status"),
        ],
        back: &[
            Words("! bramblectl migrate microk8s --back --copy-only || exit 1"),
            Block("Two datastores", 0),
            Block("Several nodes", 2),
            Words("snap start microk8s.daemon-kubelite; systemctl disable --now bramble"),
        ],
    },
    Way {
        name: "microk8s-etcd",
        page: "microk8s.md",
        there: &[
            Words("snap stop microk8s.daemon-kubelite"),
            Words("bramblectl import http://127.0.0.1:12379 --data-dir /var/lib/bramble"),
            Block("From etcd", 0),
            CONNECT_MICROK8S,
            Words("systemctl stop etcd"),
        ],
        back: &[],
    },
];

/// Returns the blocks of code under a heading.
pub fn blocks<'a>(page: &'a str, heading: &str) -> Vec<&'a str> {
    let section = page.split("\n## ").find(|section| section.lines().next() == Some(heading));
    let fenced = section.unwrap_or_else(|| panic!("no heading {heading}")).split("```").skip(1).step_by(2);
    fenced.map(|block| block.split_once('\n').expect("a line for the language").1).collect()
}

impl Way {
    /// Returns a script for the steps. It begins with the page's preparations, and ends at the first failure.
    fn script(&self, steps: &[Step]) -> String {
        let page =
            fs::read_to_string(tools::workspace().join("server/docs").join(self.page)).expect("a page");
        let steps = steps.iter().map(|step| match *step {
            Block(heading, number) => blocks(&page, heading)[number].replace("ADDRESS", ADDRESS),
            Edited(heading, number, old, new) => blocks(&page, heading)[number].replace(old, new),
            Save(heading, number, path) => format!("echo '{}' >{path}\n", blocks(&page, heading)[number]),
            Words(command) => format!("{command}\n"),
        });
        format!("set -e; cd\n{}{}", blocks(&page, "Before you begin").concat(), steps.collect::<String>())
    }

    fn follow(&self, debian: &Path, files: &Path) {
        println!("{}", self.name);
        let machine = Machine::boot(debian, files);
        machine.add_address(ADDRESS);
        machine.sh(&format!("/packages/prepare {}", self.name));

        // Returns the names of the earlier notes, and stores another one.
        let note = |name: &str| {
            machine.until("kubectl get --raw /readyz");
            machine.until("kubectl get namespace default");
            let earlier = machine.sh("kubectl get configmaps --output=jsonpath={..metadata.name}");
            machine.until(&format!("kubectl get configmap {name} || kubectl create configmap {name}"));
            earlier
        };

        assert_eq!(note("before"), "");
        machine.sh(&self.script(self.there));
        assert_eq!(note("between"), "before");
        let stored = self.script(&[
            Words("test ! -e /run/bramble || export ETCDCTL_ENDPOINTS=unix:///run/bramble/bramble.sock"),
            Words("bramblectl get --prefix --keys-only /registry/configmaps/default/"),
        ]);

        assert!(machine.sh(&stored).ends_with("/between"));
        machine.sh("pidof bramble && ! pidof etcd kine");
        if self.back.is_empty() {
            return;
        }

        machine.sh(&self.script(self.back));
        assert_eq!(note("later"), "before between");
        machine.sh("pidof etcd kine && ! pidof bramble");
    }
}

/// Returns a folder with the package, the scripts of `node/` and the other programs.
pub fn files(packages: &Path) -> Option<TempDir> {
    let [_, etcd] = tools::etcds_of_other_versions()?;
    let deb = package(packages, &format!("_{}.deb", processor())).expect("a package");
    let programs = [
        (packages.join(deb), "bramble.deb"),
        (tools::control_plane()?, "control-plane"),
        (tools::etcdutl_old()?, "etcdutl"),
        (tools::kine()?, "kine"),
        (etcd, "etcd"),
    ];

    let folder = tempfile::tempdir().expect("a folder");
    // k0s runs the API server without root.
    fs::set_permissions(&folder, Permissions::from_mode(0o755)).expect("our own folder");
    let put = |from: &Path, name: &Path| {
        let to = folder.path().join(name);
        fs::hard_link(from, &to).or_else(|_| fs::copy(from, &to).map(drop)).expect("a copy");
    };
    programs.iter().for_each(|(program, name)| put(program, name.as_ref()));
    for script in fs::read_dir(tools::workspace().join("tests/packages/node")).expect("the scripts").flatten()
    {
        put(&script.path(), script.file_name().as_ref());
    }
    Some(folder)
}

#[test]
fn a_cluster_moves_there_and_back_as_the_manual_says() {
    let Some((debian, packages)) = prepared() else { return };
    let Some(files) = files(packages) else { return };

    for way in bramble_tests::rows::selected("BRAMBLE_PAGES", WAYS, |row| row.name) {
        way.follow(&debian, files.path());
    }
}
