//! Every file and folder of a data directory is lost in five ways. The member then serves all acknowledged keys, or does
//! not serve and names a way out, which the test follows.
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use bramble_core::data_dir::marker::Marker;
use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::wait::{retry, until};
use bramble_tests::witness::bramblectl;
use bramble_tests::{child, tools};

const KEYS: [&str; 2] = ["lamp/hall", "lamp/stairs"];
/// One row loses both, so that nothing but the small files is left.
const ALL_DATA: &str = "log engine";
/// A row may need one way out after another: an unreadable file is moved away, and is missing then.
const STARTS_MAX: usize = 4;
/// What a member logs once it has opened its store: with a leader, without one, and if a peer has found the store stale first.
const OPENED: [&str; 3] = ["ready to serve", "not ready yet", "is stale: the cluster has seen"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Age {
    /// All keys are only in the log.
    Young,
    /// The first key is in the engine's tables.
    Flushed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Missing,
    Empty,
    Unreadable,
    Irreplaceable,
    /// The entry can be neither read, replaced nor moved. No change to a live file system does all that.
    CorruptInode,
}

impl Fault {
    fn strike(self, path: &Path) {
        let is_folder = path.is_dir();
        let remove = || if is_folder { fs::remove_dir_all(path) } else { fs::remove_file(path) };

        match self {
            Fault::Missing => remove(),
            Fault::Empty if is_folder => remove().and_then(|()| fs::create_dir(path)),
            Fault::Empty => fs::write(path, ""),
            // Like a bad sector under an inode, a loop makes both stat and open fail, also for root.
            Fault::Unreadable => remove().and_then(|()| std::os::unix::fs::symlink(path, path)),
            Fault::Irreplaceable => return run(&format!("chattr +i {}", path.display())),
            Fault::CorruptInode => unreachable!("it takes a file system of its own"),
        }
        .expect("the fault is set up");
    }
}

/// Returns whether a command succeeds, and all that it prints.
fn shell(command: &str) -> (bool, String) {
    let program = tools::bramblectl();
    let path = format!("{}:/usr/bin:/bin:/usr/sbin:/sbin", program.parent().expect("a directory").display());
    let output = child::command("/bin/sh").env("PATH", path).args(["-c", command]).output().expect("a shell");
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

fn run(command: &str) {
    let (has_succeeded, printed) = shell(command);
    assert!(has_succeeded, "{command}: {printed}");
}

/// Returns the first command in backticks that begins with one of these words.
fn quoted<'a>(message: &'a str, beginnings: &[&str]) -> Option<&'a str> {
    message.split('`').skip(1).step_by(2).find(|part| beginnings.iter().any(|words| part.starts_with(words)))
}

enum Start {
    /// The member runs, although it may lack a quorum.
    Ready,
    /// The member waits or has exited with this message.
    Stopped(String),
}

/// A stopped cluster, and a copy of its directories. The first member is the one that loses files. In a cluster of three,
/// the last one lacks all keys, so that it would elect a first member that has forgotten them.
struct Scene {
    cluster: Cluster,
    url: String,
    dir: PathBuf,
    scratch: tempfile::TempDir,
}

impl Scene {
    fn new(setup: Setup, members: usize, age: Age) -> Scene {
        let setup = if members == 1 {
            setup.arg("--heartbeat-interval=20").arg("--election-timeout=200")
        } else {
            setup
        };
        let cluster = Cluster::start(&setup, members);
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let mut scene =
            Scene { url: cluster.all_endpoints()[0].clone(), dir: cluster.dir(0), cluster, scratch };

        for member in 0..members {
            let peers = scene.cluster.dir(member).join("PEERS");
            until("an incarnation", || {
                fs::read_to_string(&peers).is_ok_and(|it| !it.starts_with("incarnation 0 "))
            });
        }
        if members > 1 {
            scene.cluster.kill(2);
        }

        scene.ctl(&format!("put {} on", KEYS[0]));
        if age == Age::Flushed {
            scene.ctl("defrag");
        }
        scene.ctl(&format!("put {} on", KEYS[1]));
        scene.ctl(&format!("snapshot save {}", scene.backup().display()));

        scene.stop();
        (0..members).for_each(|member| copy(&scene.cluster.dir(member), &scene.original(member)));
        scene
    }

    fn ctl(&self, words: &str) {
        retry(words, || bramblectl(&self.url, words));
    }

    fn backup(&self) -> PathBuf {
        self.scratch.path().join("backup")
    }

    fn original(&self, member: usize) -> PathBuf {
        self.scratch.path().join(member.to_string())
    }

    fn is_alone(&self) -> bool {
        self.cluster.members.len() == 1
    }

    fn stop(&mut self) {
        (0..self.cluster.members.len()).for_each(|member| self.cluster.kill(member));
    }

    /// Stops the members, and puts their directories back.
    fn reset(&mut self) {
        self.stop();
        self.unmount();
        for member in 0..self.cluster.members.len() {
            let dir = self.cluster.dir(member);
            // A restore keeps the old store beside the directory.
            let home = dir.parent().expect("a directory");
            if fs::remove_dir_all(home).is_err() {
                shell(&format!("chattr -R -i {}", home.display()));
                fs::remove_dir_all(home).expect("removed");
            }
            fs::create_dir(home).expect("created");
            copy(&self.original(member), &dir);
        }
    }

    fn strike(&self, entry: &str, fault: Fault) {
        if fault != Fault::CorruptInode {
            return entry.split(' ').for_each(|name| fault.strike(&self.dir.join(name)));
        }

        let image = self.image();
        let image = image.display();
        let dir = self.dir.display();
        run(&format!("rm -f {image} && truncate -s 1G {image} && mkfs.ext4 -q -d {dir} {image}"));
        entry.split(' ').for_each(|name| run(&format!("debugfs -w -R 'clri /{name}' {image}")));
        run(&format!("mount -o loop {image} {dir}"));
    }

    /// The file system of the first member, if its fault needs one.
    fn image(&self) -> PathBuf {
        self.scratch.path().join("card")
    }

    fn unmount(&self) {
        if self.image().exists() {
            shell(&format!("umount {}", self.dir.display()));
        }
    }

    fn check_file_system(&self) {
        let image = self.image();
        let image = image.display();
        let dir = self.dir.display();

        // The mount namespaces of other tests may keep the file system mounted, so a copy takes its place.
        run(&format!("sync -f {dir} && cp --sparse=always {image} {image}.new && mv {image}.new {image}"));
        self.unmount();
        // Its exit code says that it has changed something.
        shell(&format!("fsck.ext4 -fy {image}"));
        run(&format!("mount -o loop {image} {dir}"));
    }

    fn entries(&self) -> Vec<String> {
        let (_, listed) = shell(&format!("find {} -mindepth 1 -printf '%P\\n'", self.original(0).display()));
        listed.lines().chain([ALL_DATA]).map(str::to_owned).collect()
    }

    fn start(&mut self) -> Start {
        self.cluster.restart(0);
        retry("the member is ready, waits or exits", || match self.reason_to_stop() {
            Some(message) => Ok(Start::Stopped(message)),
            None if OPENED.iter().any(|text| self.cluster.log(0).contains(text)) => Ok(Start::Ready),
            None => Err(self.cluster.log(0)),
        })
    }

    fn reason_to_stop(&mut self) -> Option<String> {
        let has_ended = self.cluster.members[0].has_ended();
        let log = self.cluster.log(0);
        log.lines().rev().find(|line| has_ended || line.contains("waiting: ")).map(str::to_owned)
    }

    /// Returns whether the member answers. An answer must have all keys.
    fn serves(&self) -> bool {
        let Ok(listed) = bramblectl(&self.url, "get --prefix lamp/ --keys-only --command-timeout=3s") else {
            return false;
        };
        assert_eq!(listed.split_whitespace().collect::<Vec<_>>(), KEYS, "{}", self.cluster.log(0));
        true
    }

    /// Waits until a ready member serves, or returns why it has stopped after all.
    fn await_service(&mut self) -> Option<String> {
        retry("a read", || {
            if self.serves() {
                return Ok(None);
            }
            self.start_second();
            self.reason_to_stop().map(Some).ok_or_else(|| self.cluster.log(0))
        })
    }

    /// Starts the other member that has the keys.
    fn start_second(&mut self) {
        if !self.is_alone() && !self.cluster.members[1].is_up() {
            self.cluster.restart(1);
        }
    }

    /// Does what the message says, as far as it is not just to start the member again.
    fn follow(&mut self, message: &str) {
        self.cluster.kill(0);
        if !self.is_alone() {
            self.start_second();
            let second = self.cluster.all_endpoints()[1].clone();
            retry("the others serve", || bramblectl(&second, "get lamp"));
        }

        if message.contains("fsck") {
            self.check_file_system();
        } else if let Some(command) = quoted(message, &["mv ", "chattr ", "bramblectl set-aside --marker"]) {
            run(command);
        } else if let Some(command) = quoted(message, &["bramblectl rebuild"]) {
            self.rebuild(command);
        } else if let Some(command) = quoted(message, &["bramblectl repair"]) {
            self.follow_report(&shell(command).1);
        } else {
            assert!(message.contains("Restart the member"), "no way out: {message}");
        }
    }

    fn follow_report(&self, report: &str) {
        let restore = |command: &str| run(&command.replace("BACKUP", &self.backup().to_string_lossy()));

        if let Some(command) = quoted(report, &["bramblectl snapshot restore", "bramblectl set-aside"]) {
            assert_eq!(command.contains("restore"), self.is_alone(), "{report}");
            restore(command);
        } else if !self.is_alone() {
            let mut parts = report.split(['`', '\n']).map(str::trim);
            self.rebuild(parts.find(|part| part.starts_with("bramblectl rebuild")).expect(report));
        } else if report.contains("nothing would be lost") {
            run(report.lines().find(|line| line.ends_with("--accept-loss")).expect(report));
        } else {
            assert!(report.contains("restore it instead"), "{report}");
            restore(&format!("bramblectl snapshot restore BACKUP --data-dir {}", self.dir.display()));
        }
    }

    /// The command refuses until one of the others has confirmed its leader.
    fn rebuild(&self, command: &str) {
        assert!(!self.is_alone(), "{command}");
        retry(command, || match shell(command) {
            (true, _) => Ok(()),
            (false, printed) => Err(printed),
        });
    }

    fn check(&self) -> (bool, String) {
        shell(&format!("bramblectl check --data-dir {}", self.dir.display()))
    }

    fn run_row(&mut self, entry: &str, fault: Fault) {
        self.reset();
        self.strike(entry, fault);
        let (is_whole, report) = self.check();

        if !self.is_alone() {
            self.cluster.restart(2);
        }
        let mut start = self.start();
        assert_eq!(is_whole, matches!(start, Start::Ready), "{report}\n{}", self.cluster.log(0));

        for _ in 0..STARTS_MAX {
            let message = match start {
                Start::Ready => self.await_service(),
                Start::Stopped(message) => Some(message),
            };
            let Some(message) = message else { return };
            self.follow(&message);
            start = self.start();
        }
        panic!("the ways out do not end: {}", self.cluster.log(0));
    }

    /// Returns the rows that fail.
    fn run_rows(&mut self, faults: &[Fault], is_chosen: fn(&str) -> bool) -> Vec<String> {
        let mut entries = self.entries();
        entries.retain(|entry| is_chosen(entry));
        assert!(entries.len() > 1, "{entries:?}");

        let mut failed = Vec::new();
        for entry in &entries {
            for &fault in faults {
                if catch_unwind(AssertUnwindSafe(|| self.run_row(entry, fault))).is_err() {
                    failed.push(format!("{entry}: {fault:?}"));
                }
            }
        }
        println!("{} rows", entries.len() * faults.len());

        // An immutable file would outlast the test.
        self.reset();
        failed
    }
}

fn copy(from: &Path, to: &Path) {
    run(&format!("cp -a --sparse=always {} {}", from.display(), to.display()));
}

fn all_faults() -> Vec<Fault> {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    let mut faults = vec![Fault::Missing, Fault::Empty, Fault::Unreadable];

    if shell(&format!("chattr +i {0} && chattr -i {0}", file.path().display())).0 {
        faults.push(Fault::Irreplaceable);
    } else {
        tools::skip("no file can be made immutable", tools::PRIVILEGED);
    }
    faults.extend(corrupt_inode());
    faults
}

fn corrupt_inode() -> Option<Fault> {
    if !shell("losetup --find && command -v debugfs").0 {
        tools::skip("no ext4 file system can be made and mounted", tools::PRIVILEGED);
        return None;
    }
    Some(Fault::CorruptInode)
}

fn run_table(scenes: &[(usize, Age)], is_chosen: fn(&str) -> bool) {
    let faults = all_faults();
    let run_scene = |&(members, age): &(usize, Age)| {
        let failed = Scene::new(Setup::bramble(), members, age).run_rows(&faults, is_chosen);
        failed.iter().map(|row| format!("{members} members, {age:?}, {row}")).collect::<Vec<_>>()
    };

    // The rows mostly wait for elections.
    let failed: Vec<_> = std::thread::scope(|scope| {
        let workers: Vec<_> = scenes.iter().map(|scene| scope.spawn(|| run_scene(scene))).collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("the scene is set up")).collect()
    });
    assert!(failed.is_empty(), "{failed:#?}");
}

#[test]
fn every_file_and_folder_may_be_lost() {
    run_table(&[(1, Age::Young), (1, Age::Flushed), (3, Age::Young), (3, Age::Flushed)], |_| true);
}

/// The quick part of the table.
#[test]
fn a_young_store_never_serves_without_its_log() {
    run_table(&[(1, Age::Young), (3, Age::Young)], |entry| {
        ["log", "log/00000000.seg", ALL_DATA].contains(&entry)
    });
}

#[test]
fn an_only_member_serves_or_names_the_marker_whose_inode_is_corrupt() {
    let Some(fault) = corrupt_inode() else { return };
    let is_marker = |entry: &str| Marker::named(entry).is_some();
    let failed = Scene::new(Setup::bramble(), 1, Age::Young).run_rows(&[fault], is_marker);
    assert!(failed.is_empty(), "{failed:#?}");
}

#[test]
fn a_directory_of_the_last_release_is_protected_and_can_go_back() {
    is_protected_and_can_go_back(tools::Release::LAST);
}

#[test]
fn a_directory_of_earlier_releases_is_protected_and_can_go_back() {
    is_protected_and_can_go_back(tools::Release::NINTH);
    is_protected_and_can_go_back(tools::Release::TENTH);
}

fn is_protected_and_can_go_back(release: tools::Release) {
    let Some((server, released_tool)) = release.server().zip(release.bramblectl()) else { return };
    let mut scene = Scene::new(Setup::bramble_at(&server), 1, Age::Young);
    let serves_with = |scene: &mut Scene, setup: Setup| {
        scene.cluster.set_setup(&setup);
        assert!(matches!(scene.start(), Start::Ready), "{}", scene.cluster.log(0));
        assert_eq!(scene.await_service(), None);
        scene.stop();
    };

    // The log may be lost before this version has ever run.
    scene.cluster.set_setup(&Setup::bramble());
    scene.run_row("log", Fault::Missing);

    // Afterwards, the proof depends on no other file.
    scene.reset();
    serves_with(&mut scene, Setup::bramble());
    serves_with(&mut scene, Setup::bramble_at(&server));
    ["log", "PEERS"].iter().for_each(|name| Fault::Missing.strike(&scene.dir.join(name)));
    scene.cluster.set_setup(&Setup::bramble());
    assert!(matches!(scene.start(), Start::Stopped(message) if message.contains("log files are missing")));

    // Version 0.1.6 leaves the proof behind when it sets a store aside.
    run(&format!("{} set-aside --data-dir {}", released_tool.display(), scene.dir.display()));
    assert!(matches!(scene.start(), Start::Ready), "{}", scene.cluster.log(0));
}
