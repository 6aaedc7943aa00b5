//! Gives a real etcd cluster a random past. Then etcd starts on one copy of its directories and Bramble on another, and
//! both must show the same. `BRAMBLE_PASTS=N` runs N seeds for each version.
use std::path::PathBuf;
use std::time::Duration;

use bramble_tests::child;
use bramble_tests::process::{Server, Setup, free_port};
use bramble_tests::rng::Rng;
use bramble_tests::tools;
use bramble_tests::wait::retry;
use bramble_tests::witness::bramblectl;
use serde_json::Value;

use crate::tools::done;

const STEPS: usize = 6;
const MEMBERS_MAX: usize = 4;

struct Member {
    name: String,
    peer_url: String,
    is_learner: bool,
    server: Option<Server>,
}

struct Past {
    /// The running version first, then those that it can be upgraded to.
    versions: Vec<PathBuf>,
    members: Vec<Member>,
    /// After this many entries etcd takes a Raft snapshot.
    snapshot_count: usize,
    folder: tempfile::TempDir,
    rng: Rng,
}

/// What must be equal after the swap.
#[derive(Debug, PartialEq)]
struct Shown {
    cluster: Value,
    revision: Value,
    keys: Value,
    leases: Vec<String>,
    members: Vec<String>,
}

impl Past {
    fn dir(&self, at: usize) -> PathBuf {
        self.folder.path().join("data").join(&self.members[at].name)
    }

    fn initial_cluster(&self) -> String {
        let all: Vec<_> =
            self.members.iter().map(|member| format!("{}={}", member.name, member.peer_url)).collect();
        format!("--initial-cluster={}", all.join(","))
    }

    fn etcd(&self) -> Setup {
        Setup::plain_etcd_at(&self.versions[0])
            .arg(format!("--snapshot-count={}", self.snapshot_count))
            .arg("--strict-reconfig-check=false")
    }

    fn start(&mut self, at: usize, setup: Setup) {
        let Member { name, peer_url, .. } = &self.members[at];
        let setup = setup
            .data_dir(&self.dir(at))
            .arg(format!("--name={name}"))
            .arg(format!("--listen-peer-urls={peer_url}"))
            .arg(format!("--initial-advertise-peer-urls={peer_url}"))
            .arg(self.initial_cluster());
        self.members[at].server = Some(setup.spawn());
    }

    fn start_all(&mut self, setup: &Setup) {
        (0..self.members.len()).for_each(|at| self.start(at, setup.clone()));
    }

    fn stop_all(&mut self) {
        let is_clean = self.rng.percent(40);
        for mut server in self.members.iter_mut().filter_map(|member| member.server.take()) {
            if is_clean {
                server.terminate(Duration::from_secs(2));
            }
        }
    }

    fn url(&self, at: usize) -> &str {
        &self.members[at].server.as_ref().expect("it runs").url
    }

    fn ctl(&self, at: usize, line: &str) -> String {
        retry(line, || {
            bramblectl(self.url(at), line).map_err(|error| {
                let last = |member: &Member| Some(member.server.as_ref()?.log().lines().last()?.to_owned());
                format!("{error}{:#?}", self.members.iter().map(last).collect::<Vec<_>>())
            })
        })
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.ctl(0, &format!("{line} -w json"))).expect("JSON")
    }

    fn id(&self, at: usize) -> String {
        let list = self.ctl(0, "member list");
        let line = list.lines().find(|line| line.contains(&self.members[at].peer_url)).expect("a member");
        line.split(',').next().expect("an id").to_owned()
    }

    /// Writes until every member has applied a new key, and so has caught up.
    fn write(&mut self) {
        let key = format!("key{}", self.rng.next_u64());
        let lease = self.ctl(0, "lease grant 3600").split(' ').nth(1).expect("an id").to_owned();
        self.ctl(0, &format!("put {key} v --lease={lease}"));
        for at in 0..self.members.len() {
            retry("a member catches up", || {
                let found = self.ctl(at, &format!("get {key} --consistency=s"));
                if found.is_empty() { Err(found) } else { Ok(()) }
            });
        }
    }

    fn push_member(&mut self, is_learner: bool) {
        let port = free_port();
        self.members.push(Member {
            name: format!("m{port}"),
            peer_url: format!("http://127.0.0.1:{port}"),
            is_learner,
            server: None,
        });
    }

    /// Adds a learner, or promotes the one that there is, as kubeadm does.
    fn grow(&mut self) {
        if let Some(learner) = self.members.iter().position(|member| member.is_learner) {
            self.ctl(0, &format!("member promote {}", self.id(learner)));
            self.members[learner].is_learner = false;
        } else if self.members.len() < MEMBERS_MAX {
            self.push_member(true);
            let at = self.members.len() - 1;
            self.ctl(0, &format!("member add new --learner --peer-urls={}", self.members[at].peer_url));
            self.start(at, self.etcd().arg("--initial-cluster-state=existing"));
        }
    }

    fn restore(&mut self) {
        let file = self.folder.path().join("snapshot.db");
        self.ctl(0, &format!("snapshot save {} --format etcd", file.display()));
        self.stop_all();

        let etcdutl =
            if self.versions.len() == 1 { tools::etcdutl() } else { tools::etcdutl_old() }.expect("etcdutl");
        for at in 0..self.members.len() {
            std::fs::remove_dir_all(self.dir(at)).expect("removed");
            self.members[at].is_learner = false;
            let Member { name, peer_url, .. } = &self.members[at];

            let mut restore = child::command(&etcdutl);
            restore.args(["snapshot", "restore", "--name", name, "--initial-advertise-peer-urls", peer_url]);
            done(restore.arg(self.initial_cluster()).arg(&file).arg("--data-dir").arg(self.dir(at)));
        }
        self.start_all(&self.etcd());
    }

    fn step(&mut self) {
        let step = *self.rng.pick(&["grow", "grow", "remove", "restore", "upgrade", "restart"]);
        println!("{step}");
        match step {
            "remove" if self.members.len() > 2 => {
                let at = 1 + self.rng.below(self.members.len() - 1);
                self.ctl(0, &format!("member remove {}", self.id(at)));
                self.members.remove(at);
            }
            "restore" => self.restore(),
            "upgrade" | "restart" => {
                self.wait_for_cluster_version();
                self.stop_all();
                if step == "upgrade" && self.versions.len() > 1 {
                    self.versions.remove(0);
                }
                self.start_all(&self.etcd());
            }
            _ => self.grow(),
        }
    }

    fn http(&self, path: &str) -> Value {
        let answer = done(child::command("curl").args(["-s", &format!("{}{path}", self.url(0))]));
        serde_json::from_slice(&answer.stdout).expect("JSON")
    }

    /// etcd can be upgraded only one minor version above that of its cluster.
    fn wait_for_cluster_version(&self) {
        retry("the cluster has its members' version", || {
            let versions = self.http("/version");
            let minor = |key: &str| versions[key].as_str().and_then(|version| version.get(..3));
            if minor("etcdserver") == minor("etcdcluster") { Ok(()) } else { Err(versions.to_string()) }
        });
    }

    fn shown(&self) -> Shown {
        let sorted = |mut lines: Vec<String>| {
            lines.sort();
            lines
        };
        let member =
            |member: &Value| format!("{} {} {}", member["ID"], member["peerURLs"], member["isLearner"]);

        let range = self.json("get key --prefix");
        Shown {
            cluster: range["header"]["cluster_id"].clone(),
            revision: range["header"]["revision"].clone(),
            keys: range["kvs"].clone(),
            leases: sorted(self.ctl(0, "lease list").lines().map(str::to_owned).collect()),
            members: sorted(
                self.json("member list")["members"].as_array().expect("members").iter().map(member).collect(),
            ),
        }
    }

    fn counters(&self) -> [u64; 3] {
        let status = self.json("endpoint status");
        ["raftTerm", "raftIndex", "raftAppliedIndex"]
            .map(|name| status[0]["Status"][name].as_u64().expect(name))
    }
}

fn compare(versions: &[PathBuf], seed: u64) {
    let mut rng = Rng::from_seed(seed * 10 + versions.len() as u64);
    let snapshot_count = *rng.pick(&[7, 100_000]);
    let folder = tempfile::tempdir().expect("a temporary directory");
    let mut past = Past { versions: versions.to_vec(), members: Vec::new(), snapshot_count, folder, rng };

    past.push_member(false);
    past.start_all(&past.etcd());
    for step in 0..STEPS {
        past.write();
        if step < 2 { past.grow() } else { past.step() }
    }
    past.write();
    past.http("/health");
    let seen_by_clients = past.counters();
    past.stop_all();

    let sh = |past: &Past, script| {
        done(child::command("sh").current_dir(past.folder.path()).args(["-ec", script]))
    };
    sh(&past, "cp -a --sparse=always data copy");
    past.start_all(&past.etcd());
    let expected = past.shown();
    past.stop_all();

    sh(&past, "rm -r data; mv copy data");
    past.start_all(&Setup::bramble());
    assert_eq!(past.shown(), expected);
    let counters = past.counters();
    assert!(
        counters.iter().zip(seen_by_clients).all(|(now, before)| *now >= before),
        "{counters:?} after {seen_by_clients:?}"
    );
}

#[test]
fn bramble_shows_what_etcd_would_after_any_past() {
    let (Some(all), Some(debians)) = (tools::etcds(), tools::etcd_of_debian()) else { return };
    let mut versions = Vec::from(all);
    versions.insert(1, debians);

    for seed in (Rng::first_seed()..).take(Rng::number("BRAMBLE_PASTS").unwrap_or(1) as usize) {
        std::thread::scope(|scope| {
            for versions in (0..versions.len()).map(|first| &versions[first..]) {
                let thread = std::thread::Builder::new()
                    .name(format!("BRAMBLE_SEED={seed}, from {}", versions[0].display()));
                thread.spawn_scoped(scope, move || compare(versions, seed)).expect("a thread");
            }
        });
    }
}
