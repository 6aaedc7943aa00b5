//! `--check-config` beside a running member of the last release foresees what the upgrade does to it and to its clients.
//!
//! `cluster/new_store.rs` does the same for the rules about mounts and etcd's directory.
use std::fs;
use std::path::Path;
use std::time::Duration;

use bramble_proto::etcdserverpb as pb;
use bramble_tests::child;
use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::rng::Rng;
use bramble_tests::small_disk::SmallDisk;
use bramble_tests::tools::{self, Release};
use bramble_tests::wait::{eventually, retry, until};
use bramble_tests::wire::Wire;
use bramble_tests::witness::{bramblectl, until_status_says};

const PASSWORD: &str = "ETCD_ROOT_PASSWORD=plum ETCD_BCRYPT_COST=4";
const LOGIN: &str = "--user=root:plum";
const IMAGE: &str = "BRAMBLE_IMAGE_VOLUME=/var/lib/image";
const UNVERIFIED: &str = "--endpoints=https://127.0.0.1:2379 --insecure-skip-tls-verify";
const BACKUPS: &str = "--backup-dir=stick/backups --backup-schedule=@hourly";
const LOCKOUT: &str = "the store has no authentication";

/// What happens under the last release.
#[derive(Clone, Copy)]
enum Step<'a> {
    /// A start with these variables and arguments, in place of the member that runs.
    Start(&'a str),
    Ctl(&'a str),
    Kill,
    AwaitBackup,
    UnplugStick,
}
use Step::{AwaitBackup, Ctl, Kill, Start, UnplugStick};

#[derive(Clone, Copy)]
enum Outcome {
    /// The client is served, and the check says this.
    Serves(&'static str),
    /// The member exits, and the check gives this reason.
    Exits(&'static str),
    LocksOut,
}
use Outcome::{Exits, LocksOut, Serves};

struct Board {
    machines: Cluster,
    /// The client's flags.
    client: String,
}

impl Board {
    fn command(&self, server: &Path, line: &str) -> std::process::Command {
        let is_variable = |word: &&str| word.starts_with(char::is_uppercase);
        let (variables, arguments): (Vec<_>, Vec<_>) = line.split_whitespace().partition(is_variable);
        let mut command = self.machines.command(0, Path::new("env"), "");
        command.args(variables).arg(server).args(arguments);
        command
    }

    fn start(&mut self, server: &Path, line: &str) {
        let mut command = self.command(server, line);
        self.machines.members[0].start_typed(&mut command);
    }

    fn ctl(&self, words: &str) -> Result<String, String> {
        self.machines.ctl(0, &format!("{} {words}", self.client))
    }

    fn take(&mut self, released: &Path, step: Step<'_>) {
        let stick = self.machines.home(0).join("stick");
        match step {
            Start(line) => {
                self.start(released, line);
                retry(line, || self.ctl("put lamp on"));
            }
            Ctl(words) => drop(retry(words, || self.ctl(words))),
            Kill => self.machines.kill(0),
            AwaitBackup => until("a backup", || {
                let mut files = fs::read_dir(stick.join("backups")).into_iter().flatten().flatten();
                files.any(|file| file.path().extension().is_some_and(|extension| extension == "image"))
            }),
            UnplugStick => fs::remove_dir_all(stick).expect("removed"),
        }
    }
}

/// `line` starts this version.
fn upgrade(released: &Path, steps: &[Step<'_>], client: &str, line: &str, outcome: Outcome) {
    let Some(machines) = Cluster::machines(1) else { return };
    for folder in ["stick", "lib/image"] {
        fs::create_dir(machines.home(0).join(folder)).expect("a folder");
    }
    let mut board = Board { machines, client: client.to_owned() };
    steps.iter().for_each(|step| board.take(released, *step));

    let checked = board.command(&tools::bramble(), line).arg("--check-config").output().expect("it runs");
    let said = String::from_utf8_lossy(&[checked.stdout, checked.stderr].concat()).into_owned();
    let (code, reason) = match outcome {
        Serves(note) => (0, note),
        Exits(reason) => (1, reason),
        LocksOut => (1, LOCKOUT),
    };
    assert!(checked.status.code() == Some(code) && said.contains(reason), "{line}: {said}");
    assert!(!said.contains("cannot read the store"), "{line}: {said}");

    board.start(&tools::bramble(), line);
    match outcome {
        Serves(_) => assert!(retry(line, || board.ctl("get lamp")).contains("lamp\non"), "{line}"),
        Exits(reason) => {
            until(line, || board.machines.members[0].has_ended());
            assert!(board.machines.log(0).contains(reason), "{line}: {}", board.machines.log(0));
        }
        LocksOut => {
            until(line, || board.ctl("get lamp").is_err_and(|why| why.contains("user name is empty")))
        }
    }
}

#[test]
fn the_check_foresees_each_new_default_that_stops_a_member_or_its_clients() {
    let Some(released) = Release::TENTH.server() else { return };
    let valid = Serves("is valid");
    let open_image = format!("{IMAGE} ALLOW_NONE_AUTHENTICATION=yes");
    let guarded_image = format!("{IMAGE} {PASSWORD}");
    let blank = format!("{BACKUPS} --data-dir=blank");
    let waived = "init --auto-tls --client-cert-auth=false";

    let rows: &[(&[Step<'_>], &str, &str, Outcome)] = &[
        (&[Start("")], "", "", Serves("unless --cors lists it")),
        (&[Start("")], "", "--cors=https://page.example", Serves("unless --host-whitelist lists it")),
        // The last release gave the password only to a new store.
        (&[Start(""), Start(PASSWORD)], "", PASSWORD, LocksOut),
        (&[Start(""), Start(PASSWORD), Kill], "", PASSWORD, LocksOut),
        (&[Start(PASSWORD)], LOGIN, PASSWORD, valid),
        (&[Start(""), Ctl("user add root:plum"), Ctl("auth enable")], LOGIN, PASSWORD, valid),
        (&[Start("ETCD_ROOT_PASSWORD=")], "", "ETCD_ROOT_PASSWORD=", Exits("ETCD_ROOT_PASSWORD is empty")),
        (&[Start(IMAGE)], "", IMAGE, Exits("would serve its data to everybody")),
        (&[Start(&open_image)], "", &open_image, valid),
        (&[Start(&guarded_image)], LOGIN, &guarded_image, valid),
        (&[Start("init --auto-tls")], UNVERIFIED, "", Exits("requires client certificates")),
        (&[Start(waived)], UNVERIFIED, "", valid),
        (&[Start("init")], "", "", valid),
        (&[Start("--data-dir=default.etcd")], "", "", valid),
        (&[Start(""), Start(BACKUPS), AwaitBackup], "", &blank, Exits("has no data, but there are backups")),
        (&[Start(BACKUPS), AwaitBackup], "", BACKUPS, valid),
        (&[Start(BACKUPS), AwaitBackup, UnplugStick], "", BACKUPS, Serves("but make no backups")),
    ];
    for (steps, client, line, outcome) in rows {
        upgrade(&released, steps, client, line, *outcome);
    }
}

/// The end of authentication is only in the log, and the engine has its beginning.
#[test]
fn the_check_sees_that_authentication_was_just_disabled() {
    let Some(released) = Release::TENTH.server() else { return };
    let steps = [
        Start(""),
        Ctl("user add root:plum"),
        Ctl("auth enable"),
        Ctl("--user=root:plum defrag"),
        Ctl("--user=root:plum auth disable"),
    ];
    upgrade(&released, &steps, "", PASSWORD, LocksOut);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_check_foresees_a_disk_that_lacks_the_reserve_for_the_keys() {
    let Some(released) = Release::TENTH.server() else { return };
    if !tools::require_namespaces() {
        return;
    }

    // The same 10 MiB, as keys or as values.
    for (key_bytes, free_mib, is_short) in [(64 << 10, 130, true), (64 << 10, 400, false), (16, 130, false)] {
        let disk = SmallDisk::mount(600 << 20);
        let dir = disk.path().join("data");
        let mut earlier = Setup::bramble_at(&released).data_dir(&dir).start();
        let wire = Wire::connect(&earlier.url).await;
        let mut rng = Rng::from_seed(1);
        for _ in 0..160 {
            let mut key: Vec<u8> = (0..8 << 10).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
            let value = key.split_off(key_bytes);
            let put = pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() };
            wire.kv().put(put).await.expect("written");
        }
        let filler = disk.fill(free_mib << 20);
        bramblectl(&earlier.url, "put lamp on").expect("the earlier release has room");

        let check = || {
            let mut command = child::command(tools::bramble());
            command.args(["--check-config", "--data-dir"]).arg(&dir).output().expect("it runs")
        };
        let checked = check();
        let said = format!("{key_bytes} bytes, {free_mib} MiB: {checked:?}");
        assert_eq!(said.contains("would refuse puts"), is_short, "{said}");
        assert_eq!(checked.status.success(), !is_short, "{said}");

        earlier.terminate(Duration::from_secs(60)).expect("it stops");
        let server = Setup::bramble().data_dir(&dir).start();
        let put = || bramblectl(&server.url, "put lamp off");
        if is_short {
            until("a refusal", || put().is_err_and(|why| why.contains("space exceeded")));
            until_status_says(&server.url, "is full, so puts are refused");
            assert!(check().status.success(), "a restart changes nothing now: {:?}", check());
            fs::remove_file(filler).expect("removed");
        }
        eventually("a put", async || put().ok()).await;
    }
}
