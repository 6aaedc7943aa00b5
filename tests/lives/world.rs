//! The machines, the clients that write to each of them, and the operators' commands.
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bramble_tests::child;
use bramble_tests::rng::Rng;
use bramble_tests::tools;
use rustix::process::Signal;

use crate::machine::Machine;

/// Nothing counts as settled before this time has passed.
const CALM: Duration = Duration::from_secs(6);
/// With a majority, a write is acknowledged within the first time, and every member serves within the second.
const WRITES: Duration = Duration::from_secs(30);
const ALL: Duration = Duration::from_secs(60);

pub struct World {
    folder: tempfile::TempDir,
    machines: Vec<Machine>,
    /// The acknowledged keys, with the machine that acknowledged each.
    acked: Arc<Mutex<BTreeMap<Vec<u8>, usize>>>,
    leaders: BTreeMap<u64, usize>,
    /// The revision that created each acknowledged key, as the first machine told it.
    revisions: BTreeMap<Vec<u8>, i64>,
    writers: Vec<tokio::task::JoinHandle<()>>,
    /// The machine whose disk is an old copy. If it was alone then, it may serve until the others contact it,
    /// and its writes would be set aside; so no client writes to it.
    old_copy: Option<usize>,
}

fn named(machines: &[&Machine]) -> Vec<String> {
    let all: Vec<_> = machines.iter().map(|machine| machine.member.initial_entry()).collect();
    vec!["--initial-cluster".into(), all.join(",")]
}

fn existing(mut flags: Vec<String>) -> Vec<String> {
    flags.extend(["--initial-cluster-state".into(), "existing".into()]);
    flags
}

fn copy(from: &Path, to: &Path) {
    let copied = child::command("cp").args(["-a"]).args([from, to]).status().expect("cp runs");
    assert!(copied.success(), "{} is copied", from.display());
}

impl World {
    /// Creates machines whose peer URLs have this scheme.
    pub fn new(scheme: &'static str) -> World {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let machines = (0..5).map(|number| Machine::new(folder.path(), number, scheme)).collect();
        let acked = Arc::default();
        let leaders = BTreeMap::new();
        let writers = Vec::new();
        World { folder, machines, acked, leaders, revisions: BTreeMap::new(), writers, old_copy: None }
    }

    /// Starts a client for each running machine.
    fn write(&mut self) {
        self.rest();
        for at in 0..self.machines.len() {
            if !self.machines[at].member.is_up() || self.old_copy == Some(at) {
                continue;
            }

            let client = self.machines[at].member.client_url();
            let acked = self.acked.clone();
            let begun = acked.lock().expect("no panic").len();
            self.writers.push(tokio::spawn(async move {
                for number in begun..usize::MAX {
                    let key = format!("w{at}/{number}");
                    if Machine::put(&client, key.clone()).await {
                        acked.lock().expect("no panic").insert(key.into_bytes(), at);
                    }
                    tokio::time::sleep(Duration::from_millis(200)).await;
                }
            }));
        }
    }

    fn rest(&mut self) {
        self.writers.drain(..).for_each(|writer| writer.abort());
    }

    /// Returns whether a majority of the voters is running with all its data.
    fn serves(&self) -> bool {
        self.serves_without(usize::MAX)
    }

    fn serves_without(&self, one: usize) -> bool {
        let votes = self.machines.iter().enumerate().filter(|(at, machine)| *at != one && machine.votes);
        2 * votes.clone().filter(|(_, machine)| machine.member.is_up() && machine.has_all_data).count()
            > votes.count()
    }

    /// Returns what is still wrong with a machine.
    async fn missing(&mut self, at: usize) -> Option<String> {
        if self.machines[at].has_ended_by_itself() {
            let machine = &mut self.machines[at];
            let words = machine.last_error();
            assert!(
                !(machine.has_all_data && machine.is_in_cluster),
                "a member with data has ended: {words}"
            );
            machine.start(None);
            return machine.is_in_cluster.then_some(words);
        }

        let known: Vec<_> = self.acked.lock().expect("no panic").keys().cloned().collect();
        let machine = &self.machines[at];
        let Some(printed) = machine.status().await else {
            return machine.is_in_cluster.then(|| machine.last_error());
        };
        if printed.leads {
            let leads = *self.leaders.entry(printed.term).or_insert(at);
            assert_eq!(leads, at, "two machines lead in term {}", printed.term);
        }

        let Some(keys) = printed.keys else { return machine.is_in_cluster.then(|| machine.last_error()) };
        let lost = known.iter().filter(|key| !keys.contains_key(*key)).count();
        assert_eq!(lost, 0, "{} serves, and lacks so many of {} writes", machine.member.name, known.len());
        for key in known {
            let revision = keys[&key];
            assert_eq!(
                *self.revisions.entry(key).or_insert(revision),
                revision,
                "at {}",
                machine.member.name
            );
        }
        None
    }

    /// Waits until everything works, or returns why it cannot.
    pub async fn settle(&mut self) -> &'static str {
        self.write();
        let begun = Instant::now();
        let before = self.acked.lock().expect("no panic").len();
        loop {
            self.do_as_told().await;
            let mut missing = Vec::new();
            for at in 0..self.machines.len() {
                if self.machines[at].member.is_up() {
                    missing.extend(self.missing(at).await);
                }
            }

            let passed = begun.elapsed();
            let serves = self.serves();
            if !serves && passed > 2 * CALM {
                return "no majority";
            }

            if serves && missing.is_empty() && passed > CALM {
                for machine in
                    self.machines.iter_mut().filter(|machine| machine.is_in_cluster && machine.member.is_up())
                {
                    machine.votes = true;
                    machine.has_all_data = true;
                }
                self.old_copy = None;
                return "well";
            }

            let writes = self.acked.lock().expect("no panic").len() > before;
            let late = serves && (passed > ALL || !writes && passed > WRITES);
            assert!(!late, "after {passed:?}, writes {writes}: {}", missing.join("; "));
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    }

    /// Does what the log of a machine without certificates asks for: starts it once with an invitation.
    async fn do_as_told(&mut self) {
        for at in 0..self.machines.len() {
            if self.machines[at].member.is_up() && self.machines[at].waits_for_an_invitation() {
                let line = self.invitation().await;
                let service = self.machines[at].service.clone();
                let is_founder = service.first().is_some_and(|word| word != "join");
                let flags = if is_founder { service.as_slice() } else { &[] };
                self.machines[at].start(Some([&line, flags].concat()));
                if is_founder {
                    self.machines[at].service = service;
                }
            }
        }
    }

    /// Returns the arguments that `bramblectl member invite` prints.
    async fn invitation(&self) -> Vec<String> {
        let said = self.ctl(&["member", "invite"]).await;
        let line = said.lines().find_map(|line| line.trim().strip_prefix("bramble "));
        line.expect("a line to paste").split(' ').map(str::to_owned).collect()
    }

    /// Runs a bramblectl command on a member that accepts it.
    async fn ctl(&self, words: &[&str]) -> String {
        let mut printed = String::new();
        for _ in 0..60 {
            for machine in self
                .machines
                .iter()
                .filter(|machine| machine.is_in_cluster && machine.member.is_up() && machine.has_all_data)
            {
                let mut ctl = child::command(tools::bramblectl());
                let ran = ctl
                    .args(["--endpoints", &machine.member.client_url()])
                    .args(words)
                    .output()
                    .expect("it runs");
                if ran.status.success() {
                    return String::from_utf8_lossy(&ran.stdout).into_owned();
                }
                printed = String::from_utf8_lossy(&ran.stderr).into_owned();
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        panic!("{words:?}: {printed}")
    }

    async fn id(&self, at: usize) -> String {
        let all = self.ctl(&["member", "list"]).await;
        let line =
            all.lines().find(|line| line.contains(&self.machines[at].member.peer_url())).expect("a member");
        line.split(',').next().unwrap_or_default().to_owned()
    }

    /// Starts a cluster of these machines, with the data on their disks.
    fn begin(&mut self, these: &[usize], service: Option<Vec<String>>) {
        self.leaders.clear();
        let all: Vec<_> = these.iter().map(|at| &self.machines[*at]).collect();
        let flags = service.unwrap_or_else(|| named(&all));
        for (at, machine) in self.machines.iter_mut().enumerate() {
            let is_in = these.contains(&at);
            machine.is_in_cluster = is_in;
            machine.votes = is_in;
            machine.has_all_data = is_in;
        }
        these.iter().for_each(|at| self.machines[*at].start(Some(flags.clone())));
    }

    /// Chooses a random step that never takes the data of a majority.
    pub fn draw(&self, rng: &mut Rng) -> String {
        let all = || self.machines.iter().enumerate().skip(1);
        let members = || all().filter(|(_, machine)| machine.is_in_cluster);
        if members().count() == 0 {
            return (*rng.pick(&["begin1", "begin123"])).to_owned();
        }

        let count = |is: fn(&Machine) -> bool| members().filter(|(_, machine)| is(machine)).count();
        let votes = count(|machine| machine.votes);
        let whole = count(|machine| machine.has_all_data);
        let mut may = Vec::new();

        for (at, machine) in members() {
            may.extend(["kill", "copy"].map(|verb| (verb, at)));
            may.extend(if machine.member.is_up() { vec![("down", at)] } else { vec![("up", at); 3] });
            if self.serves() && machine.member.is_up() {
                may.extend(["move", "name", "load", "restore", "recover"].map(|verb| (verb, at)));
            }
            if self.serves_without(at) {
                may.push(("remove", at));
            }
            if 2 * whole > votes + 2 {
                may.extend(["wipe", "renew"].map(|verb| (verb, at)));
                may.extend(machine.copy().exists().then_some(("back", at)));
            }
        }

        if self.serves() {
            for (at, _) in all().filter(|(_, machine)| !machine.is_in_cluster) {
                may.extend(["add", "join"].map(|verb| (verb, at)));
            }
        }
        let (verb, at) = rng.pick(&may);
        format!("{verb}{at}")
    }

    /// Carries out an operator's action; see the module `main`.
    pub async fn step(&mut self, verb: &str, these: &[usize]) {
        let one = these[0];
        match verb {
            "begin" => self.begin(these, None),
            "up" | "kill" => self.machines[one].start(None),
            "down" => self.machines[one].member.stop(Signal::KILL),
            "wipe" | "renew" => {
                let machine = &mut self.machines[one];
                machine.member.stop(Signal::KILL);
                machine.wipe();
                let members: Vec<_> = self.machines.iter().filter(|machine| machine.is_in_cluster).collect();
                let service = (verb == "renew").then(|| existing(named(&members)));
                self.machines[one].start(service);
            }
            "add" | "obey" => {
                let name = self.machines[one].member.name.clone();
                let peer = self.machines[one].member.peer_url();
                let answer = self.ctl(&["member", "add", &name, &format!("--peer-urls={peer}")]).await;
                let line = answer.lines().find_map(|line| line.strip_prefix("ETCD_INITIAL_CLUSTER=\""));
                let all = line.expect("the flags of the new one").trim_end_matches('"').to_owned();
                let machine = &mut self.machines[one];
                machine.is_in_cluster = true;
                machine.member.stop(Signal::KILL);
                machine.wipe();
                machine.start((verb == "add").then(|| existing(vec!["--initial-cluster".into(), all])));
            }
            "join" => {
                let line = self.invitation().await;
                let machine = &mut self.machines[one];
                machine.is_in_cluster = true;
                machine.member.stop(Signal::KILL);
                machine.wipe();
                machine.start(Some(line));
            }
            "remove" => {
                let id = self.id(one).await;
                self.ctl(&["member", "remove", &id]).await;
                self.machines[one].is_in_cluster = false;
                self.machines[one].votes = false;
            }
            "copy" => {
                let machine = &mut self.machines[one];
                machine.member.stop(Signal::TERM);
                copy(&machine.member.dir(), &machine.copy());
                machine.start(None);
            }
            "snap" => {
                let machine = &self.machines[one];
                machine.member.daemon().signal(Signal::STOP);
                copy(&machine.member.dir(), &machine.copy());
                machine.member.daemon().signal(Signal::CONT);
            }
            "back" => {
                let machine = &mut self.machines[one];
                machine.member.stop(Signal::KILL);
                machine.wipe();
                copy(&machine.copy(), &machine.member.dir());
                machine.start(None);
                self.old_copy = Some(one);
            }
            "move" | "name" => self.change(verb, one).await,
            "load" => {
                // Linux limits a word of a command line to 128 KiB.
                for number in 0..60 {
                    let value: String = (0..15_000_u32)
                        .map(|at| format!("{:08x}", at.wrapping_mul(2_654_435_761) ^ number))
                        .collect();
                    self.ctl(&["put", &format!("load{number}"), &value]).await;
                }
            }
            "half" | "restore" | "over" | "recover" => self.go_on_with(verb, these).await,
            "apart" => self.restore_apart(these).await,
            _ => panic!("there is no action {verb}"),
        }
    }

    /// Changes a machine's address or name.
    async fn change(&mut self, verb: &str, one: usize) {
        let id = self.id(one).await;
        let old = named(&[&self.machines[one]])[1].clone();
        if verb == "move" {
            self.machines[one].member.change_peer_url();
            let peer = format!("--peer-urls={}", self.machines[one].member.peer_url());
            self.ctl(&["member", "update", &id, &peer]).await;
        } else {
            self.machines[one].member.name.push('x');
        }

        let machine = &mut self.machines[one];
        let new = named(&[machine])[1].clone();
        let service = machine.service.iter().map(|word| word.replace(&old, &new)).collect();
        machine.member.stop(Signal::TERM);
        machine.start(Some(service));
    }

    /// Starts a new cluster from a snapshot or from one machine's disk.
    async fn go_on_with(&mut self, verb: &str, these: &[usize]) {
        self.rest();
        tokio::time::sleep(Duration::from_secs(1)).await;
        let image = self.folder.path().join("image").display().to_string();
        let of_image = verb != "recover";
        if of_image {
            self.ctl(&["snapshot", "save", &image]).await;
        }
        if verb == "over" {
            self.ctl(&["put", "after", "the snapshot"]).await;
        }

        for (at, machine) in self.machines.iter_mut().enumerate() {
            machine.member.stop(Signal::KILL);
            if ["half", "restore"].contains(&verb) || at != these[0] {
                machine.wipe();
            }
        }

        for at in if ["restore", "over"].contains(&verb) { these } else { &these[..1] } {
            let words: &[&str] = if of_image {
                &["snapshot", "restore", &image, "--yes"]
            } else {
                &["recover", "--single", "--yes"]
            };
            self.on_disk(*at, words);
        }
        let service = (!of_image).then(|| self.machines[these[0]].service.clone());
        self.begin(these, service);
    }

    /// Restores another snapshot on each machine. When they refuse, does what they say.
    async fn restore_apart(&mut self, these: &[usize]) {
        self.rest();
        let images: Vec<_> =
            these.iter().map(|at| format!("{}/image{at}", self.folder.path().display())).collect();
        for image in &images {
            self.ctl(&["put", "before", image]).await;
            self.ctl(&["snapshot", "save", image]).await;
        }

        self.machines.iter_mut().for_each(|machine| machine.member.stop(Signal::KILL));
        for (at, image) in these.iter().zip(&images) {
            self.on_disk(*at, &["snapshot", "restore", image]);
        }

        self.begin(these, None);
        let begun = Instant::now();
        let refuses = |machine: &mut Machine| {
            machine.has_ended_by_itself() && machine.last_error().contains("different backups")
        };
        while !self.machines.iter_mut().any(refuses) {
            assert!(begun.elapsed() < WRITES, "nobody refuses");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }

        for at in these {
            assert!(self.machines[*at].status().await.is_none(), "machine {at} serves");
            self.machines[*at].member.stop(Signal::KILL);
            self.on_disk(*at, &["snapshot", "restore", &images[these.len() - 1]]);
        }
        self.begin(these, None);
    }

    /// Runs a bramblectl command on a machine's data directory.
    fn on_disk(&self, at: usize, words: &[&str]) {
        let mut ctl = child::command(tools::bramblectl());
        let ran =
            ctl.args(words).arg("--data-dir").arg(self.machines[at].member.dir()).output().expect("it runs");
        assert!(ran.status.success(), "{ran:?}");
    }
}

impl Drop for World {
    fn drop(&mut self) {
        self.rest();
        if std::thread::panicking() {
            self.machines
                .iter()
                .filter(|machine| machine.member.is_up())
                .for_each(|machine| eprintln!("{}", machine.last_error()));
        }
    }
}
