//! Runs kube-apiserver, kube-controller-manager, kube-scheduler and a node without containers on Bramble. `plane/` has
//! their program. `BRAMBLE_KILLS` sets how often the leader is killed, and adds a run on a single member.
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use bramble_tests::certs::Certs;
use bramble_tests::cluster::Cluster;
use bramble_tests::machines::Machines;
use bramble_tests::networks;
use bramble_tests::process::{Setup, free_port};
use bramble_tests::rng::Rng;
use bramble_tests::tools;
use bramble_tests::witness::{Witness, until_protected};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::KilledOnDrop;

/// How long the control plane may take to reach a state, on a busy machine.
const PATIENCE: Duration = Duration::from_secs(300);
const TOKEN: &str = "token-of-the-test";
const DEPLOYMENT: &str = "/apis/apps/v1/namespaces/default/deployments/shop";
const PODS: &str = "/api/v1/namespaces/default/pods";

pub struct ControlPlane {
    parts: Vec<(&'static str, KilledOnDrop)>,
    program: PathBuf,
    url: String,
    dir: TempDir,
}

impl ControlPlane {
    /// Starts all parts. `more` has further flags for the API server.
    pub fn start(program: &Path, endpoints: &str, more: &str) -> ControlPlane {
        let mut plane = ControlPlane::api_server(program, endpoints, more);
        // They end when they cannot renew their lease in time, and a busy machine is no fault of the store.
        let flags = "--kubeconfig=config --secure-port=0 --leader-elect-lease-duration=120s --leader-elect-renew-deadline=100s";
        plane.run("kube-controller-manager", flags);
        plane.run("kube-scheduler", flags);
        plane.run("hollow-node", "node");
        plane
    }

    /// Starts only the API server.
    pub fn api_server(program: &Path, endpoints: &str, more: &str) -> ControlPlane {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let port = free_port();
        let url = format!("https://127.0.0.1:{port}");
        let certs = Certs::make(dir.path());
        let config = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "x",
            "contexts": [{ "name": "x", "context": { "cluster": "x", "user": "x" } }],
            "clusters": [{ "name": "x", "cluster": { "server": url, "insecure-skip-tls-verify": true } }],
            "users": [{ "name": "x", "user": { "token": TOKEN } }],
        });

        fs::write(dir.path().join("config"), config.to_string()).expect("written");
        fs::write(dir.path().join("tokens"), format!("{TOKEN},admin,admin,system:masters\n"))
            .expect("written");
        let mut plane = ControlPlane { parts: Vec::new(), program: program.to_owned(), url, dir };
        let key = certs.client_key.display();
        let certificate = certs.client_cert.display();
        let flags = format!(
            "--etcd-servers={endpoints} --etcd-compaction-interval=10s --secure-port={port} --cert-dir=certs \
             --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --endpoint-reconciler-type=none \
             --service-cluster-ip-range=10.96.0.0/16 --token-auth-file=tokens --service-account-issuer=test \
             --service-account-key-file={certificate} --service-account-signing-key-file={key} {more}"
        );

        plane.run("kube-apiserver", &flags);
        plane.until("the API server is ready", |plane| plane.call("/readyz", &[]));
        plane
    }

    fn run(&mut self, part: &'static str, flags: &str) {
        let log = File::create(self.dir.path().join(part)).expect("made");
        let mut command = Command::new(&self.program);
        command.arg(part).args(flags.split_whitespace()).current_dir(&self.dir).env("KUBECONFIG", "config");
        // The API server compares its caches with the store this often, and ends if they differ.
        command.env("KUBE_WATCHCACHE_CONSISTENCY_CHECKER", "true").env("CACHE_CHECK_PERIOD", "10s");
        let process = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn();
        self.parts.push((part, KilledOnDrop(process.expect("it runs"))));
    }

    /// Returns what a part has logged.
    pub fn log(&self, part: &str) -> String {
        fs::read_to_string(self.dir.path().join(part)).unwrap_or_default()
    }

    /// Sends a request with these arguments of curl; `None` unless it succeeds.
    pub fn call(&self, path: &str, arguments: &[&str]) -> Option<Value> {
        let mut curl = Command::new("curl");
        curl.args(["-fsk", "--max-time", "30", "--oauth2-bearer", TOKEN]).args(arguments);
        let output = curl.arg(format!("{}{path}", self.url)).output().expect("curl runs");
        output.status.success().then(|| serde_json::from_slice(&output.stdout).unwrap_or_default())
    }

    /// Waits for a result. No part of the control plane may end meanwhile.
    pub fn until<T>(&mut self, what: &str, look: impl Fn(&ControlPlane) -> Option<T>) -> T {
        let begun = Instant::now();
        loop {
            let found = look(self);
            for (part, process) in &mut self.parts {
                let ended = process.0.try_wait().expect("our own child");
                if ended.is_some() || begun.elapsed() > PATIENCE {
                    let log = fs::read_to_string(self.dir.path().join(*part)).unwrap_or_default();
                    let last: Vec<_> = log.lines().rev().take(40).collect();
                    panic!(
                        "not reached: {what}; {part} ({ended:?}) said, newest first:\n{}",
                        last.join("\n")
                    );
                }
            }

            match found {
                Some(found) => return found,
                None => std::thread::sleep(Duration::from_millis(500)),
            }
        }
    }

    /// Asks for so many pods of a new image. Controllers, scheduler and node then replace the old ones.
    fn deploy(&mut self, pods: usize) {
        let labels = json!({ "app": "shop" });
        let pod = json!({ "containers": [{ "name": "shop", "image": format!("shop:{pods}") }] });
        let deployment = json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": "shop" },
            "spec": {
                "replicas": pods,
                "selector": { "matchLabels": labels },
                "template": { "metadata": { "labels": labels }, "spec": pod },
            },
        });
        self.apply(DEPLOYMENT, &deployment);
    }

    /// Creates or changes an object, and returns it as stored.
    pub fn apply(&mut self, path: &str, object: &Value) -> Value {
        let path = format!("{path}?fieldManager=test");
        let body = object.to_string();
        let apply = ["-X", "PATCH", "-H", "Content-Type: application/apply-patch+yaml", "-d", &body];
        self.until(&format!("{path} is stored"), |plane| plane.call(&path, &apply))
    }

    /// Waits until exactly the pods of that deployment run.
    fn rolled_out(&mut self, pods: usize) {
        let runs = |pod: &Value| {
            pod["status"]["phase"] == "Running"
                && pod["spec"]["containers"][0]["image"] == format!("shop:{pods}")
        };
        self.until(&format!("{pods} new pods run, and no others"), |plane| {
            let list = plane.call(PODS, &[])?;
            list["items"].as_array().filter(|found| found.len() == pods && found.iter().all(runs)).map(drop)
        });
    }
}

/// Kills the leader in the middle of each rolling update.
fn rolls_out_while_leaders_die(members: usize) {
    let (Some(program), Some(_)) = (tools::control_plane(), tools::curl()) else { return };
    let setup = Setup::bramble().arg("--watch-progress-notify-interval=5s");
    let mut cluster = Cluster::start(&setup, members);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let mut plane = ControlPlane::start(&program, &cluster.all_endpoints().join(","), "");
    let mut rng = Rng::from_seed(Rng::first_seed());
    plane.deploy(3);
    plane.rolled_out(3);

    for pods in (4..).take(Rng::number("BRAMBLE_KILLS").unwrap_or(1) as usize) {
        let leader = runtime.block_on(cluster.leader());
        plane.deploy(pods);
        std::thread::sleep(Duration::from_millis(rng.below(300) as u64));
        cluster.kill(leader);
        if members > 1 {
            plane.rolled_out(pods);
        }
        cluster.restart(leader);
        cluster.wait_all();
        plane.rolled_out(pods);
    }
    plane.until("the API server is ready again", |plane| plane.call("/readyz", &[]));
}

#[test]
fn a_control_plane_rolls_out_while_its_leader_is_killed() {
    rolls_out_while_leaders_die(3);
    if Rng::number("BRAMBLE_KILLS").is_some() {
        rolls_out_while_leaders_die(1);
    }
}

/// Kills the leader and the follower in turn, each in the middle of a rolling update and of a series of writes.
#[test]
fn a_control_plane_on_two_members_and_a_witness_loses_no_write() {
    let (Some(program), Some(_)) = (tools::control_plane(), tools::curl()) else { return };
    let setup = Setup::bramble().arg("--watch-progress-notify-interval=5s");
    let mut cluster = Cluster::start(&setup, 2);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let urls = cluster.all_endpoints();
    let witness = Witness::start();
    witness.add_to(&urls[0]);

    let mut plane = ControlPlane::start(&program, &urls.join(","), "");
    plane.until("the namespace exists", |plane| plane.call("/api/v1/namespaces/default", &[]));
    let mut acknowledged = Vec::new();
    for round in 0..Rng::number("BRAMBLE_KILLS").unwrap_or(2) as usize {
        let dies = (runtime.block_on(cluster.leader()) + round) % 2;
        let pods = 2 + round % 3;
        plane.deploy(pods);
        for number in 0..10 {
            if number == 5 {
                cluster.kill(dies);
            }
            let name = format!("map-{round}-{number}");
            let path = format!("/api/v1/namespaces/default/configmaps/{name}");
            let map = plane.apply(
                &path,
                &json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": name } }),
            );
            acknowledged.push((path, map["metadata"]["uid"].clone()));
        }

        plane.rolled_out(pods);
        cluster.restart(dies);
        cluster.wait_all();
        until_protected(&urls[dies]);
    }

    for (path, uid) in &acknowledged {
        assert_eq!(plane.until(path, |plane| plane.call(path, &[]))["metadata"]["uid"], *uid, "{path}");
    }
    println!("all {} acknowledged objects exist", acknowledged.len());
}

/// The API server has the role `data`, and is never restarted.
#[test]
fn an_api_server_serves_through_a_rotation_of_the_cas() {
    let (Some(program), Some(_)) = (tools::control_plane(), tools::curl()) else { return };
    let Some(cluster) = Machines::secure(3) else { return };
    networks::enter(&cluster.networks.file(0));
    let printed = cluster.ctl(0, "cert issue kube-apiserver --role data").expect("issued");
    let flags = printed.lines().find_map(|line| line.strip_prefix("  --etcd-servers=")).expect("its flags");
    let mut plane = ControlPlane::api_server(&program, flags, "");
    plane.until("the namespace exists", |plane| plane.call("/api/v1/namespaces/default", &[]));

    let map = r#"{"metadata":{"generateName":"map-"}}"#;
    for words in ["cert rotate-ca", "cert renew", "cert rotate-ca --finish"] {
        cluster.ctl(0, words).expect(words);
        for _ in 0..20 {
            let created = plane.call(
                "/api/v1/namespaces/default/configmaps",
                &["-H", "Content-Type: application/json", "-d", map],
            );
            assert!(created.is_some(), "after {words}: {}", plane.log("kube-apiserver"));
            std::thread::sleep(Duration::from_millis(30));
        }
    }

    plane.until("the API server is ready", |plane| plane.call("/readyz", &[]));
    assert!(!plane.log("kube-apiserver").contains("PermissionDenied"));
}
