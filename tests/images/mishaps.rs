//! Backups at a URL after ordinary mishaps, with real members: wrong clocks, copied directories, restores, a disk that is
//! not mounted, and damage that the last release has left.
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bramble_tests::child;
use bramble_tests::etcd::Etcd;
use bramble_tests::process::{Server, Setup, free_port};
use bramble_tests::tools;
use bramble_tests::wait::retry;
use serde_json::Value;
use tempfile::TempDir;

use crate::tools::{EXAMPLE_RECIPIENT, done, example_key};

/// A folder with data directories, and with backups in `there`.
struct Site(TempDir);

impl Site {
    fn new() -> Site {
        Site(tempfile::tempdir().expect("a directory"))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn url(&self) -> String {
        format!("file://{}", self.path("there").display())
    }

    fn member(&self, name: &str) -> Setup {
        Setup::bramble().data_dir(&self.path(name))
    }

    fn sender(&self, name: &str) -> Server {
        let setup = self.member(name).arg("--backup-schedule=@yearly").arg("--backup-changes-every=0s");
        setup.arg("--if-blank=warn").arg(format!("--backup-to={}", self.url())).start()
    }

    /// Runs a command line of a shell, in which `bramblectl` is this program and `$URL` the backups.
    fn run_with(&self, program: &Path, line: &str) -> Result<String, String> {
        let mut shell = child::command("sh");
        shell.args(["-c", &line.replace("bramblectl", "\"$0\"")]).arg(program);
        let output = shell.current_dir(self.0.path()).env("URL", self.url()).output().expect("it runs");
        let text = |bytes| String::from_utf8(bytes).expect("text");
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    fn run(&self, line: &str) -> Result<String, String> {
        self.run_with(&tools::bramblectl(), line)
    }

    /// Writes a key, and saves with these arguments.
    fn save(&self, server: &Server, key: &str, arguments: &str) -> String {
        let ctl = format!("bramblectl --endpoints={}", server.url);
        self.run(&format!("{ctl} put {key} 1 && {ctl} snapshot save $URL {arguments}")).expect("saved")
    }

    /// Returns the keys of the backup that the arguments choose.
    fn keys(&self, arguments: &str) -> Result<String, String> {
        let keys = self
            .run(&format!("bramblectl snapshot fetch {arguments} got >/dev/null && bramblectl keys got"))?;
        Ok(keys.split_whitespace().collect::<Vec<_>>().join(" "))
    }

    fn count(&self) -> usize {
        self.run("bramblectl snapshot list $URL").expect("listed").lines().count()
    }

    /// Gives every manifest another time, as a wrong clock would have.
    fn redate(&self, by_s: i64) {
        for path in self.run("ls there/*/*.json").expect("manifests").lines() {
            let (folder, name) = path.rsplit_once('/').expect("a path");
            let (at_s, rest) = name.split_once('-').expect("a name");
            let at_s = at_s.parse::<i64>().expect("a time") + by_s;
            fs::rename(self.path(path), self.path(&format!("{folder}/{at_s:011}-{rest}"))).expect("renamed");
        }
    }
}

/// Where a member's report describes its `--backup-dir` and its `--backup-to`.
const PLACES: [&str; 2] = ["", "/remote"];

fn until_saved(server: &Server, place: &str) {
    retry("a backup succeeds", || {
        let report = report(server, place);
        if report["error"].is_null() { Ok(()) } else { Err(report.to_string()) }
    });
}

#[track_caller]
fn says(text: impl ToString, part: &str) {
    assert!(text.to_string().contains(part), "no {part:?} in: {}", text.to_string());
}

/// Returns the member's report on its backups after its first attempt in the folder or at the URL.
fn report(server: &Server, place: &str) -> Value {
    let begun = Instant::now();
    loop {
        let output = done(child::command("curl").args(["-sS", &format!("{}/debug/backups", server.url)]));
        let all: Value = serde_json::from_slice(&output.stdout).expect("JSON");
        let report = all.pointer(place).expect("a schedule").clone();
        if report["outcomes"].as_object().expect("counts").values().any(|count| count != 0) {
            return report;
        }
        assert!(begun.elapsed() < Duration::from_secs(60), "no attempt: {report}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Returns the URLs that an error offers.
fn offered(error: &str) -> Vec<&str> {
    let lines = error.lines().filter_map(|line| line.strip_prefix("  "));
    lines.map(|line| line.split_once("  newest backup: 20").expect("a date").0).collect()
}

#[test]
fn a_backup_from_the_future_is_reported_and_holds_nothing_up() {
    let site = Site::new();
    site.save(&site.member("a").start(), "old", "");
    site.redate(-3600);
    let server = site.sender("a");
    let skipped = report(&server, "/remote");
    assert_eq!(skipped["last"]["current_at"], skipped["last"]["made_at"], "it was not compared: {skipped}");
    site.run(&format!("bramblectl --endpoints={} put new 1", server.url)).expect("written");
    drop(server);

    site.redate(400 * 86_400);
    let server = site.sender("a");
    let sent = report(&server, "/remote");
    assert!(
        sent["outcomes"]["made"] == 1
            && sent["last"]["made_at"].as_str() <= sent["last"]["current_at"].as_str()
    );
    let status = site.run(&format!("bramblectl --endpoints={} status", server.url)).expect("a status");
    says(&status, "1 backup is dated in the future");
    says(&status, "not encrypted");
    says(server.log(), "not encrypted");
    says(site.run("bramblectl backup check $URL").expect("whole"), "dated in the future");
    assert_eq!(site.keys("$URL").as_deref(), Ok("new old"));
    site.run("bramblectl snapshot prune $URL --keep 1").expect("pruned");
    assert_eq!((site.count(), site.keys("$URL").as_deref()), (1, Ok("new old")));
}

#[test]
fn a_copied_directory_and_its_original_keep_their_own_backups() {
    let site = Site::new();
    site.save(&site.member("a").start(), "both", "--keep 1");
    site.run("cp -a a b").expect("copied");
    site.save(&site.member("a").start(), "a1", "--keep 1");

    // The copy overtakes the original, and is restarted between its backups.
    for key in ["b1", "b2", "b3"] {
        site.save(&site.member("b").start(), key, "--keep 1");
    }

    let saved = site.save(&site.member("a").start(), "a2", "--keep 1");
    site.run("bramblectl snapshot prune $URL --keep 1 --grace 0s").expect("pruned");
    assert_eq!(site.count(), 2);
    let error = site.keys("$URL").expect_err("two histories");
    let mut keys: Vec<_> = offered(&error).iter().map(|url| site.keys(url).expect("whole")).collect();
    keys.sort();
    assert_eq!(keys, ["a1 a2 both", "b1 b2 b3 both"]);
    let printed = saved.split_once("snapshot restore ").and_then(|(_, rest)| rest.split_once(" --data-dir"));
    assert_eq!(site.keys(printed.expect("a command").0).as_deref(), Ok("a1 a2 both"));
}

#[test]
fn images_of_two_members_with_the_same_ids_keep_their_own_backups() {
    let site = Site::new();
    let ports = (free_port(), free_port());
    for (name, key) in [("a", "a1"), ("b", "b1"), ("b", "b2"), ("b", "b3"), ("a", "a2")] {
        let server = site.member(name).start_on(ports);
        let ctl = format!("bramblectl --endpoints={}", server.url);
        let line = format!(
            "{ctl} put {key} 1 && {ctl} snapshot save image && {ctl} snapshot save $URL --from image --keep 1"
        );
        site.run(&line).expect("saved");
    }

    assert_eq!((site.run("ls there | wc -l").as_deref(), site.count()), (Ok("1\n"), 2));
    let error = site.keys("$URL").expect_err("two histories");
    let mut keys: Vec<_> = offered(&error).iter().map(|url| site.keys(url).expect("whole")).collect();
    keys.sort();
    assert_eq!(keys, ["a1 a2", "b1 b2 b3"]);
}

#[test]
fn the_same_url_restores_after_each_loss() {
    let site = Site::new();
    site.save(&site.member("a").start(), "a", "");
    for name in ["b", "c"] {
        site.run(&format!("bramblectl snapshot restore $URL --data-dir {name}")).expect("restored");
        says(
            site.save(&site.member(name).start(), name, "--keep 1"),
            &format!("restore {} --data-dir", site.url()),
        );
    }
    assert_eq!(site.keys("$URL").as_deref(), Ok("a b c"));
    assert_eq!(site.keys("$URL --revision 2").as_deref(), Ok("a"));

    // It was the wrong point, and the service on the new card has started with an empty store. Dates do not matter.
    site.redate(400 * 86_400);
    let first = site.run("ls -d $PWD/there/*").expect("three folders");
    site.save(&site.member("d").start(), "empty", "");
    let error = site.keys("$URL").expect_err("the empty store is another cluster");
    let newest = offered(&error)[0];
    assert!(first.contains(&newest["file://".len()..]), "{error}");
    site.run(&format!("bramblectl snapshot restore {newest} --data-dir d")).expect("restored");
    site.save(&site.member("d").start(), "d", "");
    site.run("bramblectl snapshot restore $URL --revision 1000000003 --data-dir e").expect("restored");
    site.save(&site.member("e").start(), "e", "");
    assert_eq!(site.keys("$URL").as_deref(), Ok("a b e"));

    // Neither a drill nor a cluster that was not lost after all is taken for the one to restore.
    site.run("bramblectl snapshot restore $URL --keep-revisions --data-dir drill").expect("restored");
    site.save(&site.member("drill").start(), "drill", "");
    site.save(&site.member("a").start(), "again", "");
    let error = site.keys("$URL").expect_err("three run");
    let mut keys: Vec<_> = offered(&error).iter().map(|url| site.keys(url).expect("whole")).collect();
    keys.sort();
    assert_eq!(keys, ["a again", "a b drill e", "a b e"]);
}

#[test]
fn a_member_that_has_moved_to_another_machine_continues_its_backups() {
    let site = Site::new();
    let listening = |name, (_, peer): (u16, u16)| {
        site.member(name).arg(format!("--listen-peer-urls=http://127.0.0.1:{peer}"))
    };
    let [old_ports, ports] = [(); 2].map(|()| (free_port(), free_port()));
    let old = listening("a", old_ports).start_on(old_ports);
    site.save(&old, "a", "");

    let ctl = format!("bramblectl --endpoints={}", old.url);
    let added =
        site.run(&format!("{ctl} member add n2 --peer-urls=http://127.0.0.1:{}", ports.1)).expect("added");
    let members =
        added.lines().find_map(|line| line.strip_prefix("ETCD_INITIAL_CLUSTER=")).expect("settings");
    let joiner = listening("b", ports).arg("--name=n2").arg("--initial-cluster-state=existing");
    let new = joiner.arg(format!("--initial-cluster={}", members.trim_matches('"'))).start_on(ports);
    let remove = format!("{ctl} member remove $({ctl} member list | grep ', n1,' | cut -d, -f1)");
    site.run(&format!("for try in $(seq 60); do {remove} && exit; sleep 0.5; done; false")).expect("removed");
    site.save(&new, "b", "");
    assert_eq!(site.keys("$URL").as_deref(), Ok("a b"));
}

#[test]
fn a_disk_that_is_not_mounted_fails_the_backup() {
    let site = Site::new();
    let start = || {
        let stick = site.path("stick");
        let setup = site.member("a").arg("--backup-schedule=@yearly").arg("--if-blank=new");
        let setup = setup.arg(format!("--backup-to=file://{}/url", stick.display()));
        (setup, format!("--backup-dir={}/dir", stick.display()))
    };
    says(&report(&start().0.start(), "/remote")["error"], "mount the backup disk");
    assert!(!site.path("stick").exists());

    let other_device = tempfile::tempdir_in("/dev/shm").expect("a directory");
    symlink(other_device.path(), site.path("stick")).expect("linked");
    let both = || start().0.arg(start().1).start();
    let server = both();
    assert!(["", "/remote"].iter().all(|place| report(&server, place)["outcomes"]["made"] == 1));
    drop(server);

    // The mount point is there, and the disk is not.
    site.run("rm stick && mkdir stick").expect("replaced");
    let server = both();
    for place in ["", "/remote"] {
        says(&report(&server, place)["error"], "mount the backup disk");
    }
    assert_eq!(site.run("ls stick").as_deref(), Ok(""));
    drop(server);
    site.run("mkdir stick/url && touch stick/url/left").expect("made");
    let server = start().0.start();
    let failed = report(&server, "/remote");
    says(&failed["error"], "no longer on its disk");

    // The owner has meant it.
    let command = failed["error"].as_str().and_then(|error| error.split('`').nth(1)).expect("a command");
    site.run(command.strip_prefix("sudo ").expect("it needs root")).expect("it works as printed");
    until_saved(&server, "/remote");
}

#[test]
fn a_directory_that_was_missing_at_the_start_is_used_once_it_is_there() {
    let site = Site::new();
    let stick = site.path("stick");
    let start = || {
        let setup = site.member("a").arg("--backup-schedule=@every 1s").arg("--if-blank=new");
        let setup = setup.arg(format!("--backup-to=file://{}/url", stick.display()));
        setup.arg(format!("--backup-dir={}/dir", stick.display())).start()
    };
    site.run("mkdir stick").expect("made");
    let server = start();
    PLACES.iter().for_each(|place| until_saved(&server, place));
    drop(server);

    site.run("mv stick away").expect("moved");
    let server = start();
    PLACES.iter().for_each(|place| says(&report(&server, place)["error"], "mount the backup disk"));

    site.run("mv away stick").expect("moved back");
    PLACES.iter().for_each(|place| until_saved(&server, place));
}

#[test]
fn a_prune_that_fails_is_reported_beside_the_saved_backup() {
    let site = Site::new();
    site.save(&site.member("a").start(), "k", "");
    site.redate(-400 * 86_400);
    site.run("echo '{\"format\": 99}' >$(echo there/*)/01700000000-1.json").expect("written");
    let server = site.sender("a");
    let sent = report(&server, "/remote");
    assert!(sent["error"].is_null() && sent["last"]["revision"] == 2, "{sent}");
    says(&sent["prune_error"], "format 99");
    says(site.save(&server, "more", "--keep 1"), "the backup was saved, but pruning failed");
    assert_eq!(site.count(), 3);
}

#[test]
fn the_next_save_repairs_what_the_last_release_has_left() {
    let Some(released) = tools::Release::SECOND.bramblectl() else { return };
    let site = Site::new();
    let encrypted = format!("--encrypt-to {EXAMPLE_RECIPIENT}");
    let identity = format!("--identity {}", example_key().display());
    let server = site.member("a").start();
    let old = |line: &str| site.run_with(&released, &format!("bramblectl --endpoints={} {line}", server.url));
    old(&format!("put old 1 && bramblectl --endpoints={} snapshot save $URL {encrypted}", server.url))
        .expect("saved");
    says(site.run("bramblectl backup check $URL --key-optional").expect("it cannot tell"), "no checksums");

    old(&format!("put also 1 && bramblectl --endpoints={} snapshot save $URL {encrypted}", server.url))
        .expect("saved");
    says(
        site.run("bramblectl snapshot prune $URL --keep 1").expect("it cannot tell"),
        "no older backup was removed",
    );
    site.run("bramblectl snapshot prune $URL --keep 1 --verify size --grace 0s").expect("pruned");

    // What a full disk leaves: empty pieces, and an empty manifest of a later state.
    site.run("for piece in there/*/pieces/*; do : >$piece; done").expect("emptied");
    says(site.run("bramblectl backup check $URL --key-optional").expect_err("empty"), "is damaged");
    site.run(": >$(echo there/*)/01900000000-3.json").expect("written");
    let refusal = site.keys(&format!("$URL {identity}")).expect_err("empty");
    says(&refusal, "01900000000-3.json is empty");
    says(&refusal, "no earlier backup of this cluster is intact");

    let ctl = format!("bramblectl --endpoints={}", server.url);
    says(site.run(&format!("{ctl} snapshot save $URL {encrypted} --keep 5")).expect("saved"), "were damaged");
    assert_eq!(
        (site.run("find there -empty -type f ! -path '*/marks/*'").as_deref(), site.count()),
        (Ok(""), 2)
    );

    site.run("rm $(grep -l '\"format\":2' there/*/*.json)").expect("removed");
    assert_eq!(
        site.keys(&format!("$URL {identity}")).as_deref(),
        Ok("also old"),
        "the old backup is whole again"
    );

    // During an upgrade both versions send. The older one does not prune what it cannot read.
    site.save(&server, "new", &encrypted);
    old("put later 1").expect("written");
    site.run("touch -d '2 days ago' there/*/pieces/*").expect("touched");
    says(
        old(&format!("snapshot save $URL {encrypted} --keep 2")).expect_err("saved, not pruned"),
        "newer version",
    );
    assert_eq!(site.keys(&format!("$URL {identity}")).as_deref(), Ok("also later new old"));
    assert_eq!(site.keys(&format!("$URL {identity} --revision 4")).as_deref(), Ok("also new old"));
}

#[test]
fn every_command_takes_every_source() {
    let Some(etcd) = Etcd::start(1) else { return };
    let site = Site::new();
    let ctl = format!("bramblectl {}", etcd.flags().join(" "));
    etcd.ask(&["put", "key", "1"]);
    let prepare = format!(
        "{ctl} snapshot save $URL && {ctl} snapshot save snapshot && bramblectl snapshot fetch $URL image && \
         head -c -32 snapshot >db && gzip <snapshot >gzipped && xz <image >xzipped && echo text >notes && \
         tar czf archive notes snapshot && mkdir folder && cp gzipped notes folder"
    );
    site.run(&prepare).expect("prepared");

    let commands = [
        ("snapshot status SOURCE", "1 key"),
        ("snapshot verify SOURCE", "1 key"),
        ("backup check SOURCE", "1 key"),
        ("keys SOURCE", "key\n"),
        ("cat SOURCE key -o json", r#""value":"1""#),
        ("history SOURCE key", "version 1"),
        ("export SOURCE", r#""key":"key""#),
        ("snapshot diff image SOURCE", "1 unchanged"),
        ("snapshot save $URL-copy --from SOURCE", "1 key"),
        ("snapshot restore SOURCE --live --prefix k", "1 unchanged"),
        (
            "snapshot restore SOURCE --data-dir restored --skip-hash-check 2>&1 && rm -r restored",
            "revision 2, 1 key",
        ),
    ];

    for source in ["image", "snapshot", "db", "gzipped", "xzipped", "archive", "folder", "-", "there", "$URL"]
    {
        for (command, expected) in commands {
            let line = format!("cat archive | {ctl} {}", command.replace("SOURCE", source));
            says(site.run(&line).expect(&line), expected);
        }
    }

    says(
        site.run("gzip </dev/zero | head -c 99999 | bramblectl keys -").expect_err("no backup"),
        "contains no",
    );
}

#[test]
fn encrypted_backups_of_etcd_are_incremental() {
    let Some(etcd) = Etcd::start(3) else { return };
    let site = Site::new();
    let ctl = format!("XDG_STATE_HOME=$PWD bramblectl {}", etcd.flags().join(" "));
    let save = format!("{ctl} snapshot save $URL --encrypt-to {EXAMPLE_RECIPIENT}");
    says(site.run(&format!("{ctl} put a 1 && {save} && {save}")).expect("saved"), "unchanged since");
}

#[test]
fn a_damaged_piece_costs_only_its_own_keys() {
    let site = Site::new();
    let server = site.member("a").start();
    // A value of this size ends its piece.
    let put_large = |key: &str, bytes: u32| {
        site.run(&format!("head -c {bytes} /dev/urandom | bramblectl --endpoints={} put {key}", server.url))
            .expect("written")
    };

    let spoil = |rank: u32| {
        site.run(&format!(
            "echo rot | dd of=$(ls -S there/*/pieces/* | sed -n {rank}p) bs=1 seek=500 conv=notrunc"
        ))
        .expect("spoiled")
    };
    put_large("shared", 200_000);
    site.save(&server, "first", "");
    put_large("own", 300_000);
    site.save(&server, "last", "");

    spoil(1);
    let error = site.keys("$URL").expect_err("damaged");
    let advised = error.split('`').nth(1).expect("flags");
    assert_eq!(site.keys(&format!("$URL {advised}")).expect("intact"), "first shared");

    spoil(2);
    says(site.keys("$URL").expect_err("damaged"), "no earlier backup of this cluster is intact");
    assert_eq!(site.keys("$URL --accept-loss").expect("salvaged"), "last");
    says(
        site.run("bramblectl snapshot restore $URL --data-dir b --accept-loss 2>&1").expect("restored"),
        "1 key instead of 4",
    );
}

#[test]
fn a_repair_names_the_few_lost_keys_and_their_backup_stays() {
    let site = Site::new();
    let seed = site.member("seed").start();
    let ctl = format!("bramblectl --endpoints={}", seed.url);
    let puts = "for n in $(seq 100); do echo put k$n $(head -c 3000 /dev/urandom | base64 -w0); done";
    site.run(&format!(
        "(echo; {puts}; echo; echo) | {ctl} txn && {ctl} snapshot save image && {ctl} snapshot restore \
         image --data-dir a"
    ))
    .expect("in table files");
    let server = site.member("a").start();
    site.save(&server, "before", "");
    drop(server);

    site.run("echo rot | dd of=$(ls -S a/engine/*.sst | head -1) bs=1 seek=99999 conv=notrunc")
        .expect("spoiled");
    let report = site.run("bramblectl repair --data-dir a --accept-loss -o json").expect("repaired");
    let lost =
        serde_json::from_str::<Value>(&report).expect("JSON")["lost_keys"].as_array().expect("names").len();
    site.save(&site.member("a").start(), "after", "--keep 1");

    assert!(lost <= 16, "{report}");
    assert_eq!(site.keys("$URL").expect("saved").split(' ').count(), 102 - lost);
    assert_eq!(site.count(), 2);
}
