//! Each marker file of the data directory is made unreadable, and then damaged. `BRAMBLE_FAULT=PEERS` selects rows.
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bramble_core::data_dir::marker::Marker;
use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::wait::{retry, until};
use bramble_tests::witness::{Witness, bramblectl, until_status_says};
use bramble_tests::{child, tools};

use self::Effect::*;
use self::State::*;

/// The state of the first member when its marker is spoiled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The only member, with a peer listener, scheduled backups and the placeholder in `member/`.
    Alone,
    PairWithWitness,
    /// Its last start had `--force-new-cluster`.
    Recovered,
    /// Restored onto a blank card, and not started yet.
    NewCard,
    /// Its store was set aside.
    WithoutStore,
    BesideEtcdFiles,
}

#[derive(Clone, Copy, Debug)]
enum Effect {
    Waits,
    Serves,
    /// It serves, and its status has this text.
    Reports(&'static str),
    FailsBackups,
    /// It exits with this text.
    Refuses(&'static str),
}

const ROWS: &[(&str, State, Effect)] = &[
    ("PEERS", PairWithWitness, Waits),
    ("WITNESS", PairWithWitness, Waits),
    ("START", PairWithWitness, Waits),
    ("BELONGS", Alone, Waits),
    ("BELONGS", WithoutStore, Waits),
    ("FORMER", WithoutStore, Waits),
    ("FORMER", NewCard, Waits),
    ("ORIGIN", Recovered, Waits),
    ("RESTORED", NewCard, Waits),
    ("CARD", NewCard, Waits),
    ("TRUST", NewCard, Waits),
    ("YIELDED", Alone, Waits),
    ("ROLLBACK", Alone, Waits),
    ("PLACE", Alone, Waits),
    ("MEMBER", Alone, Waits),
    ("ETCD", BesideEtcdFiles, Waits),
    ("MOUNTS", Alone, FailsBackups),
    ("DAMAGE", Alone, Reports("is damaged")),
    ("IMPORT", WithoutStore, Refuses("was interrupted")),
    ("REPAIR", Alone, Refuses("was interrupted")),
    ("member/snap", Alone, Refuses("/member")),
    ("FORCED", Recovered, Serves),
    ("SECURE", NewCard, Serves),
    ("LOGGED", Alone, Serves),
    ("JOINED", Alone, Serves),
    ("BLANK", Alone, Serves),
    ("REPLACED", Alone, Serves),
    ("proxy", Alone, Serves),
    (".needs-backups", Alone, Serves),
    ("ASIDE", Alone, Serves),
    ("YOUNG", Alone, Serves),
    ("CRASHES", Alone, Serves),
    ("WRITTEN", Alone, Serves),
    ("BOOT", Alone, Serves),
    ("HISTORY", Alone, Serves),
    ("MEDIA", Alone, Serves),
    ("WEAR", Alone, Serves),
    ("ROSTER", Alone, Serves),
    ("fixtures/local-addresses", Alone, Serves),
    // These guard nothing in this state.
    ("WITNESS", Alone, Serves),
    ("START", Alone, Serves),
    ("RESTORED", Alone, Serves),
    ("ETCD", Alone, Serves),
];

#[derive(Clone, Copy, Debug)]
enum Fault {
    Unreadable,
    Damaged,
}

impl Fault {
    /// Leaves the intact file at `saved`, if there is one.
    fn strike(self, path: &Path, saved: &Path) {
        let mut bytes = fs::read(path).unwrap_or_default();
        if path.symlink_metadata().is_ok() {
            fs::rename(path, saved).expect("moved");
        }

        fs::create_dir_all(path.parent().expect("a directory")).expect("created");
        match self {
            // Like a bad sector under an inode, a loop makes both stat and open fail, also for root.
            Fault::Unreadable => std::os::unix::fs::symlink(path, path).expect("linked"),
            Fault::Damaged => {
                bytes.insert(0, b'#');
                fs::write(path, bytes).expect("written");
            }
        }
    }
}

struct Scene {
    state: State,
    cluster: Cluster,
    url: String,
    dir: PathBuf,
    scratch: tempfile::TempDir,
    _witness: Option<Witness>,
}

impl Scene {
    /// The first member is stopped afterwards.
    fn new(state: State) -> Scene {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let witness = (state == PairWithWitness).then(Witness::start);
        let cluster = Cluster::start(&Setup::bramble(), if witness.is_some() { 2 } else { 1 });
        let url = cluster.all_endpoints()[0].clone();
        let dir = cluster.dir(0);
        retry("a write", || bramblectl(&url, "put lamp on"));

        let peers = || fs::read_to_string(dir.join("PEERS")).unwrap_or_default();
        until("an incarnation", || !peers().is_empty() && !peers().starts_with("incarnation 0 "));
        if let Some(witness) = &witness {
            witness.add_to(&url);
            until("the witness is on record", || peers().contains("witness") && dir.join("WITNESS").exists());
        }

        let mut scene = Scene { state, cluster, url, dir, scratch, _witness: witness };
        scene.reach_state();
        scene.cluster.kill(0);
        scene
    }

    fn reach_state(&mut self) {
        match self.state {
            PairWithWitness => {}
            Alone => {
                let backups = format!("--backup-dir={}", self.scratch.path().join("backups").display());
                self.cluster.set_setup(&Setup::bramble().arg("--backup-schedule=@hourly").arg(backups));
                fs::create_dir(self.dir.join("member")).expect("created");
                self.cluster.restart(0);
                self.goes_on();
            }
            Recovered => {
                self.cluster.kill(0);
                self.cluster.force_new(0);
                self.goes_on();
            }
            NewCard => {
                self.ctl(&format!("snapshot save {}/image", self.scratch.path().display()));
                self.cluster.wipe(0);
                self.restore();
            }
            WithoutStore => {
                self.cluster.kill(0);
                self.ctl(&format!("set-aside --data-dir {}", self.dir.display()));
            }
            BesideEtcdFiles => {
                for folder in ["member/snap", "member/wal"] {
                    fs::create_dir_all(self.dir.join(folder)).expect("created");
                }
                fs::write(self.dir.join("member/snap/db"), "etcd's").expect("written");
            }
        }
    }

    fn ctl(&self, words: &str) {
        bramblectl(&self.url, words).expect(words);
    }

    fn restore(&self) {
        self.ctl(&format!(
            "snapshot restore {}/image --data-dir {}",
            self.scratch.path().display(),
            self.dir.display()
        ));
    }

    fn logs(&self, text: &str) -> String {
        retry(text, || {
            let log = self.cluster.log(0);
            log.lines().find(|line| line.contains(text)).map(str::to_owned).ok_or(log)
        })
    }

    fn refuses(&mut self, text: &str) {
        self.logs(text);
        until("it exits", || !self.cluster.server(0).alive());
    }

    /// Waits until the member does what it would do without the fault.
    fn goes_on(&mut self) {
        if self.state == BesideEtcdFiles {
            return self.refuses("contains both a Bramble store and different etcd data");
        }

        let value = retry("a read", || {
            // A member that its peers find stale exits, and systemd starts it again.
            if self.state == PairWithWitness && !self.cluster.server(0).alive() {
                self.cluster.restart(0);
            }
            bramblectl(&self.url, "get lamp").map_err(|error| error + &self.cluster.log(0))
        });
        assert_eq!(value, if self.state == WithoutStore { "" } else { "lamp\non\n" });
    }

    /// Returns the way out, which the log, the clients and the doctor must all be given.
    fn waits_for(&self, name: &str) -> String {
        let command = way_out(&self.logs(&format!("--marker {name} ")));

        let refusal = bramblectl(&self.url, "get lamp").expect_err("it waits");
        assert!(refusal.contains(&command), "{refusal}");
        let doctor = format!("doctor --data-dir {} -w json", self.dir.display());
        let findings = bramblectl(&self.url, &doctor).expect_err("a fault");
        assert!(findings.contains(&command), "{findings}");
        command
    }
}

fn way_out(message: &str) -> String {
    message.split('`').find(|part| part.starts_with("bramblectl set-aside")).expect(message).to_owned()
}

fn succeeds(command: &str) -> bool {
    let program = tools::bramblectl();
    let mut shell = child::command("/bin/sh");
    shell.env("PATH", program.parent().expect("a directory")).args(["-c", command]);
    shell.output().expect("a shell").status.success()
}

fn check(scene: &mut Scene, name: &str, fault: Fault, effect: Effect) {
    let path = scene.dir.join(name);
    let saved = scene.scratch.path().join("intact");
    scene.cluster.kill(0);
    fault.strike(&path, &saved);
    if matches!(effect, FailsBackups) {
        // This makes a backup due.
        let backups = scene.scratch.path().join("backups");
        fs::remove_dir_all(&backups).and_then(|()| fs::create_dir(&backups)).expect("emptied");
    }
    scene.cluster.restart(0);

    match (effect, fault) {
        (Serves, _) => {}
        (Reports(text), _) => drop(until_status_says(&scene.url, text)),
        (Refuses(text), _) => return scene.refuses(text),
        (FailsBackups, _) => assert!(succeeds(&way_out(&scene.logs("--marker MOUNTS ")))),
        (Waits, Fault::Unreadable) => {
            let command = scene.waits_for(name);
            if saved.exists() {
                fs::rename(&saved, &path).expect("it reads again");
            } else if scene.state == NewCard {
                fs::remove_file(&path).expect("it is known to be missing again");
            } else {
                assert!(succeeds(&command.replace(name, &name.to_lowercase())), "{command}");
            }
            assert!(!succeeds(&command), "only an unusable marker is set aside");

            if scene.state == NewCard && ["CARD", "TRUST"].contains(&name) {
                scene.logs("restarting with the settings");
            }
        }
        (Waits, Fault::Damaged) => follow_way_out(scene, name),
    }
    scene.goes_on();
}

fn follow_way_out(scene: &mut Scene, name: &str) {
    let command = scene.waits_for(name);
    let damaged = fs::read(scene.dir.join(name)).expect("a file");
    if scene.state == NewCard {
        scene.logs("repeat the restore");
        assert!(!succeeds(&command), "the waiting member would serve without its guards");
        scene.cluster.kill(0);
    }

    if ["PEERS", "FORMER", "YIELDED", "CARD"].contains(&name) {
        let keep = format!("keep --data-dir {}", scene.dir.display());
        let refusal = bramblectl(&scene.url, &keep).expect_err("a command does not guess either");
        assert!(refusal.contains(&command), "{refusal}");
    }

    if scene.state == Alone {
        let check = format!("check --data-dir {}", scene.dir.display());
        let report = bramblectl(&scene.url, &check).expect_err("the check finds it");
        assert!(report.contains(&command), "{report}");
    }

    assert!(succeeds(&command), "{command}");
    assert_eq!(fs::read(scene.dir.join(format!("{name}.unusable-1"))).expect("it is kept"), damaged);
    if scene.state == NewCard {
        scene.restore();
        scene.cluster.restart(0);
    }
}

/// Returns the cases that fail.
fn failures(rows: &[&(&str, State, Effect)], fault: Fault) -> Vec<String> {
    let mut failed = Vec::new();
    for &&(name, state, effect) in rows {
        if std::panic::catch_unwind(|| check(&mut Scene::new(state), name, fault, effect)).is_err() {
            failed.push(format!("{name}, {fault:?}, {state:?}: {effect:?}"));
        }
    }
    failed
}

#[test]
fn an_unusable_marker_stops_a_member_only_if_it_guards_the_store() {
    for marker in Marker::ALL {
        assert!(ROWS.iter().any(|(name, ..)| *name == marker.name()), "{marker:?} has no row");
    }

    // The cases mostly wait for elections and timeouts.
    let mut workers = Vec::new();
    for rows in bramble_tests::rows::selected("BRAMBLE_FAULT", ROWS, |(name, ..)| name).chunks(20) {
        for fault in [Fault::Unreadable, Fault::Damaged] {
            let rows = rows.to_vec();
            workers.push(std::thread::spawn(move || failures(&rows, fault)));
        }
    }

    let failed: Vec<_> = workers.into_iter().flat_map(|worker| worker.join().expect("no panic")).collect();
    assert!(failed.is_empty(), "{failed:#?}");
}

#[test]
fn an_only_member_that_has_lost_its_starts_is_not_stale_once_others_join() {
    /// Several rounds in which a member has its start recorded. No client can see that record.
    const ANNOUNCED_WITHIN: Duration = Duration::from_secs(3);

    for former_members in [3, 1] {
        let mut cluster = Cluster::start(&Setup::bramble(), former_members);
        let url = cluster.all_endpoints()[0].clone();
        let dir = cluster.dir(0);
        retry("a write", || bramblectl(&url, "put lamp on"));
        std::thread::sleep(ANNOUNCED_WITHIN);

        (0..former_members).for_each(|member| cluster.kill(member));
        fs::write(dir.join("START"), "damaged").expect("written");
        if former_members > 1 {
            for words in ["set-aside --marker START", "recover --single --yes"] {
                bramblectl(&url, &format!("{words} --data-dir {}", dir.display())).expect(words);
            }
        }
        cluster.restart(0);
        cluster.wait_all();

        let (second, peer_url) = cluster.add_member_slot();
        retry("a second member", || bramblectl(&url, &format!("member add second --peer-urls={peer_url}")));
        cluster.join_single(second);
        retry("a write of both", || bramblectl(&url, "put lamp off"));
        std::thread::sleep(ANNOUNCED_WITHIN);
        assert!(!cluster.log(0).contains("old copy"), "{}", cluster.log(0));

        cluster.kill(0);
        cluster.restart(0);
        assert_eq!(retry("a read", || bramblectl(&url, "get lamp")), "lamp\noff\n");
    }
}
