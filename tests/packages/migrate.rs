//! `bramblectl migrate` with the real systemd, kine and etcd, under failures and kills. These nodes have no API server:
//! the tests write to the datastore that the distribution has chosen. `pages.rs` has the moves with an API server.
//!
//! Kills meet k3s with SQLite, k3s with embedded etcd, and MicroK8s.
use serde_json::json;
use tempfile::TempDir;

use crate::distribution_lives::block;
use crate::machine::Machine;
use crate::recovery::printed;
use crate::{pages, prepared};

const SOCKET: &str = "unix:///run/bramble/bramble.sock";
const KUBE_SYSTEM: &str = "/registry/namespaces/kube-system";
const TWO: &str = "there are two datastores";
/// Prints all that a migration changes, except for the contents of the datastores.
const STATE: &str = "find /etc/rancher /etc/default /etc/systemd/system /var/snap/microk8s/current/args \
     /var/snap/microk8s/current/var/lock -printf '%p %m %u\\n' -type f -exec md5sum {} ';' 2>/dev/null | sort; \
     ls -d /var/lib/bramble* /var/lib/bramble/FORMAT /var/lib/rancher/k3s/server/db/etcd/* 2>/dev/null; \
     systemctl is-active bramble k3s snap.microk8s.daemon-kubelite snap.microk8s.daemon-k8s-dqlite; cat /run/store";

struct Node {
    machine: Machine,
    distribution: &'static str,
    /// The names of the keys that were written.
    written: Vec<String>,
    _files: TempDir,
}

impl Node {
    /// Boots a node. `way` is the argument of `node/prepare`, and `config` the configuration of k3s.
    fn boot(way: &'static str, config: &str) -> Option<Node> {
        let (debian, packages) = prepared()?;
        let files = pages::files(packages)?;
        let machine = Machine::boot(&debian, files.path());
        machine
            .sh(&format!("mkdir -p /etc/rancher/k3s /faulty; echo '{config}' >/etc/rancher/k3s/config.yaml"));
        machine.sh("ln -s /packages/faulty-systemctl /faulty/systemctl; touch /no-api; echo 1 >/uid");
        machine.sh(&format!("/packages/prepare {way}"));

        let distribution = way.trim_end_matches("-etcd");
        let mut node = Node { machine, distribution, written: Vec::new(), _files: files };
        node.check_and_write();
        Some(node)
    }

    fn ctl(&self, arguments: &str) -> String {
        let ctl = "bramblectl --endpoints \"$(cat /run/store)\"";
        self.machine.until(&format!("test -s /run/store && {ctl} --dial-timeout=200ms get /registry/health"));
        self.machine.sh(&format!("{ctl} {arguments}"))
    }

    /// Checks that the datastore in use has exactly the keys that were written, and writes another.
    fn check_and_write(&mut self) {
        let keys = self.ctl("get --prefix --keys-only /test/");
        assert_eq!(keys.split_whitespace().collect::<Vec<_>>(), self.written);
        let key =
            format!("/test/{:03}", self.written.last().map_or(0, |last| last[6..].parse().unwrap_or(0) + 1));
        // kine has only the transactions of an API server.
        self.ctl(&format!("txn <<END\nmod(\"{key}\") = \"0\"\n\nput {key} secret\n\n\nEND"));
        self.written.push(key);
    }

    fn migrate(&self, flags: &str) -> String {
        self.machine.sh(&format!("bramblectl migrate {} {flags}", self.distribution))
    }

    /// Runs a migration in which this call of `systemctl` runs `fault` first. Returns the exit code and the output.
    fn migrate_with(&self, flags: &str, call: usize, fault: &str) -> (Option<i32>, String) {
        let line = format!(
            "echo {call} >/calls; echo '{fault}' >/fault; PATH=/faulty:$PATH bramblectl migrate {} {flags} 2>&1",
            self.distribution
        );
        let output = self.machine.run(&["/bin/sh", "-c", &line]);
        (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
    }

    fn state(&self) -> String {
        self.ctl("get /registry/health");
        self.machine.sh(STATE)
    }

    fn is_on_bramble(&self) -> bool {
        self.ctl("get /registry/health");
        self.machine.sh("cat /run/store") == SOCKET
    }

    /// Lets each call of `systemctl` fail in turn, until the migration has no more calls and succeeds.
    fn fail_at_each_call(&mut self, flags: &str) {
        let before = self.state();
        for call in 1.. {
            let (code, output) = self.migrate_with(flags, call, "echo no such luck >&2; exit 1");
            self.check_and_write();
            if code == Some(0) {
                return assert!(call > 6, "{output}");
            }
            assert!(code == Some(1) && output.contains("no such luck\nrolled back"), "{output}");
            assert_eq!(self.state(), before, "{output}");
        }
    }

    /// Kills a migration at each step. Each run is the second one of that before, and the cluster is used between them.
    fn kill_at_each_step(&mut self, flags: &str) {
        let steps = self.migrate(&format!("{flags} --dry-run"));
        let was_on_bramble = self.is_on_bramble();
        let distribution = self.distribution;
        let count = steps.lines().count() - 2;
        for step in 1..=count {
            let output = self.machine.sh(&format!(
                "rm -f /steps; mkfifo /steps; bramblectl migrate {distribution} {flags} >/steps 2>&1 & \
                 while read -r line; do echo \"$line\"; case $line in '[{step}/'*) kill -9 $!; esac; done </steps; wait"
            ));
            assert!(!output.contains("Error") && !output.contains("Failed"), "{output}");
            // As after a reboot. An interrupted restore of etcd keeps k3s from starting.
            let unit = if distribution == "k3s" { "k3s" } else { "snap.microk8s.daemon-kubelite" };
            if self.machine.run(&["systemctl", "restart", unit]).status.success() {
                self.check_and_write();
            }
        }

        self.migrate(flags);
        self.check_and_write();
        assert_ne!(self.is_on_bramble(), was_on_bramble);
        self.machine.sh("test ! -e /var/lib/bramble-migration");
    }
}

#[test]
fn k3s_moves_from_sqlite_past_a_trial_import_and_each_failure_rolls_back() {
    let Some(mut node) = Node::boot("k3s", "") else { return };
    node.machine.sh("test -e /var/lib/rancher/k3s/server/db/etcd/name");
    node.machine.sh("bramblectl import /var/lib/rancher/k3s/server/db/state.db --data-dir /var/lib/bramble");
    node.machine.sh("systemctl start bramble && bramblectl put /test/stale trial");

    // A store with k3s's key may be the one that the owner wants. One with only other keys is moved aside.
    node.machine.sh("bramblectl migrate k3s 2>&1 | grep 'there are two datastores'");
    node.machine.sh("bramblectl del --prefix /bootstrap/");
    let before = node.state();
    assert!(node.migrate("--dry-run").starts_with("Would move k3s from SQLite to Bramble\n[1/"));
    assert!(node.migrate("--back").contains("nothing to do"));
    assert_eq!(node.state(), before);

    // The fourth call starts Bramble, after the objects were listed.
    for (fault, code, text) in [
        ("echo 2 >/uid", 1, "the API is missing 1 of 1 objects"),
        ("kill -INT $PPID; sleep 60", 5, "interrupted\nrolled back"),
    ] {
        let (ended, output) = node.migrate_with("", 4, fault);
        assert!(ended == Some(code) && output.contains(text), "{output}");
        assert_eq!(node.state(), before);
    }
    node.fail_at_each_call("");

    assert!(node.is_on_bramble() && node.migrate("").contains("nothing to do"));
    node.machine.sh(&format!("bramblectl --endpoints {SOCKET} status"));
    let other =
        format!("chroot --userspec=65534:65534 / bramblectl --endpoints {SOCKET} get /test/000 2>&1 || true");
    assert!(node.machine.sh(&other).contains("ermission denied"));
    assert_eq!(
        node.machine.sh("cat /proc/net/tcp /proc/net/tcp6 | grep -c ' 0A ' || true"),
        "0",
        "no TCP listener"
    );
    node.machine.until("ls /var/backups/bramble/*.image");
    node.machine.sh("bramblectl check --data-dir /var/lib/bramble/before-migration-1");
    node.machine
        .sh("cd /var/lib/rancher/k3s/server/db && test ! -e state.db -a -s before-migration-1/state.db");
    node.machine.sh("systemctl show --property=After k3s | grep -w bramble.service");
}

#[test]
fn a_kill_at_each_step_loses_nothing_there_and_back() {
    for way in ["k3s", "k3s-etcd", "microk8s"] {
        let Some(mut node) = Node::boot(way, "data-dir: /srv/k3s") else { return };
        node.kill_at_each_step("");
        node.kill_at_each_step("--back");
    }
}

#[test]
fn k3s_moves_from_embedded_etcd_and_back() {
    let Some(mut node) = Node::boot("k3s-etcd", "") else { return };
    // The newest write is then only in etcd's log.
    let (code, output) = node.migrate_with("", 3, "/bin/systemctl kill --signal=KILL k3s");
    assert!(code == Some(0) && output.contains("from embedded etcd") && output.contains("token"), "{output}");
    node.check_and_write();
    assert!(node.is_on_bramble());
    let before = node.state();
    // The last call starts k3s on the restored etcd.
    let (code, output) = node.migrate_with("--back", 8, "exit 1");
    assert!(code == Some(1) && output.contains("Error: `systemctl start k3s` failed"), "{output}");
    assert_eq!(node.state(), before);
    node.check_and_write();
    node.migrate("--back");
    node.check_and_write();
    assert!(!node.is_on_bramble());

    node.ctl("member add other --learner --peer-urls=http://127.0.0.1:1");
    node.machine.until("bramblectl migrate k3s --dry-run 2>&1 | grep '2 members.*Several servers'");
}

#[test]
fn microk8s_moves_and_returns_with_writes_and_deletions() {
    let Some(mut node) = Node::boot("microk8s", "") else { return };
    let before = node.state();
    // The last call starts the API server.
    let (code, output) = node.migrate_with("", 8, "exit 1");
    assert!(
        code == Some(1) && output.contains("Error: `snap start microk8s.daemon-kubelite` failed"),
        "{output}"
    );

    assert_eq!(node.state(), before);
    node.check_and_write();
    node.migrate("");
    node.check_and_write();
    assert!(node.is_on_bramble());

    let deleted = node.written.remove(0);
    node.ctl(&format!("del {deleted}"));
    node.ctl("put /test/001 changed");
    node.migrate("--back");
    node.check_and_write();
    assert_eq!(node.ctl("get /test/001 --print-value-only"), "changed");

    let without_folders = |state: String| -> Vec<String> {
        state
            .lines()
            .filter(|line| !line.contains(".d 755") && !line.contains(".wants"))
            .map(String::from)
            .collect()
    };
    assert_eq!(without_folders(node.state()), without_folders(before));
}

impl Node {
    /// Returns the error of a command that changes nothing.
    #[track_caller]
    fn refuses(&self, command: &str, why: &str) -> String {
        let before = self.state();
        let error = self.machine.sh(&format!("! bramblectl {command} 2>&1"));
        assert!(error.contains(why), "{error}");
        assert_eq!(self.state(), before);
        error
    }

    /// Runs the commands under the line of an error that has these words.
    fn choose(&self, error: &str, words: &str) {
        let (_, rest) = error.split_once(words).expect("the choice");
        for command in rest.lines().skip(2).map_while(|line| line.strip_prefix("  ")) {
            self.machine.sh(command.trim_start_matches("sudo "));
        }
    }

    fn create_cluster(&self, name: &str) {
        self.ctl(&format!("txn <<END\nmod(\"{KUBE_SYSTEM}\") = \"0\"\n\nput {KUBE_SYSTEM} {name}\n\n\nEND"));
    }

    fn cluster(&self) -> String {
        self.ctl(&format!("get {KUBE_SYSTEM} --print-value-only"))
    }

    fn list_nodes(&self, roles: &[&str]) {
        let node =
            |role| json!({ "metadata": { "labels": { format!("node.kubernetes.io/microk8s-{role}"): "" } } });
        let nodes: Vec<_> = roles.iter().map(node).collect();
        let list = json!({ "metadata": { "resourceVersion": "900000000000" }, "items": nodes });
        self.machine.sh(&format!("echo '{list}' >/nodes"));
    }
}

#[test]
fn the_owner_of_microk8s_chooses_between_two_clusters_and_can_undo_each_choice() {
    let Some(node) = Node::boot("microk8s", "") else { return };
    node.create_cluster("own");
    node.refuses("connect microk8s", "holds no Kubernetes cluster");
    node.migrate("");
    node.ctl(&format!("put {KUBE_SYSTEM} restored"));

    let to_dqlite = block("microk8s.md", "Two datastores", 0) + "snap start microk8s.daemon-kubelite";
    node.machine.sh(&to_dqlite);
    node.refuses("migrate microk8s", TWO);
    let status = node.machine.sh("bramblectl status");
    assert!(status.contains("fault: MicroK8s on this machine uses dqlite"), "{status}");
    node.refuses(printed(&status, "migrate microk8s"), TWO);
    node.machine.sh("systemctl stop bramble");
    node.choose(&node.refuses("migrate microk8s", TWO), "To use Bramble's data");
    assert_eq!(node.cluster(), "restored");
    node.machine.sh("bramblectl connect microk8s | grep 'nothing to do'");
    node.machine.sh("! bramblectl status | grep dqlite");

    node.machine.sh(&to_dqlite);
    assert_eq!(node.cluster(), "own");
    node.choose(&node.refuses("migrate microk8s", TWO), "To use MicroK8s's data");
    assert!(node.is_on_bramble() && node.cluster() == "own");
    node.machine.sh("bramblectl snapshot save /own.db --format etcd");

    node.machine.sh(&block("microk8s.md", "Two datastores", 1));
    assert_eq!(node.cluster(), "restored");

    node.choose(&node.refuses("import /own.db --data-dir /var/lib/bramble", TWO), "To use the source's data");
    node.machine.sh("systemctl start bramble");
    assert_eq!(node.cluster(), "own");
}

#[test]
fn microk8s_with_workers_moves_gets_tls_and_returns() {
    let Some(mut node) = Node::boot("microk8s", "") else { return };
    node.machine.add_address("10.0.0.1");
    node.create_cluster("own");
    let arguments = "cat /var/snap/microk8s/current/args/*";
    let before = node.machine.sh(arguments);

    node.list_nodes(&["controlplane", "controlplane", "worker"]);
    node.refuses("migrate microk8s", "several control plane nodes");
    node.list_nodes(&["controlplane", "worker", "worker"]);
    assert!(node.migrate("").contains("--worker"));
    node.check_and_write();

    let initialized =
        node.machine.sh("bramble init --service --initial-advertise-peer-urls=https://10.0.0.1:2380 2>&1");
    node.machine.sh(printed(&initialized, "bramblectl connect"));
    node.machine.sh("bramblectl cert list | grep microk8s@");
    node.machine
        .sh(&format!("microk8s status && grep ^https /run/store && ! {arguments} | grep elect=false"));

    node.migrate("--back");
    node.check_and_write();
    assert_eq!(node.machine.sh(arguments), before);
    node.machine.sh("test -s /var/snap/microk8s/current/var/kubernetes/backend.before-1/cluster.yaml");
}
