//! Backups of an etcd that is set up as kubeadm does it. etcdctl and etcdutl judge them, and the printed commands are run.
use std::fs;
use std::os::unix::fs::{FileTypeExt, lchown, symlink};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::Output;

use bramble_tests::certs::Certs;
use bramble_tests::etcd::Etcd;
use bramble_tests::process::Setup;
use bramble_tests::wait::retry;
use bramble_tests::{child, tools};
use serde_json::Value;
use tempfile::TempDir;

use crate::in_place::assert_refuses;
use crate::tools::{EXAMPLE_RECIPIENT, example_key};

/// An etcd with the key `lamp`, and a shell in which `bramblectl`, `etcdctl` and `etcdutl` are installed.
struct Operator {
    etcd: Etcd,
    home: TempDir,
}

impl Operator {
    fn with_members(members: usize) -> Option<Operator> {
        let programs = [
            ("etcdctl", tools::etcdctl_newest()?),
            ("etcdutl", tools::etcdutl()?),
            ("bramblectl", tools::bramblectl()),
        ];
        let home = tempfile::tempdir().expect("a temporary directory");
        for folder in ["bin", "tmp"] {
            fs::create_dir(home.path().join(folder)).expect("a directory");
        }
        for (name, program) in programs {
            symlink(program, home.path().join("bin").join(name)).expect("a link");
        }

        let etcd = Etcd::start_with(Setup::plain_etcd()?.arg("--bcrypt-cost=4"), members);
        etcd.ask(&["put", "lamp", "on"]);
        Some(Operator { etcd, home })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// Runs a line in which `$ALL` are the flags for all members, `$LOGIN` those without the endpoints, and `$URL` a
    /// place for backups.
    fn run(&self, line: &str) -> Output {
        let path = format!("{}:{}", self.path("bin").display(), std::env::var("PATH").expect("a PATH"));
        let mut shell = child::command("bash");
        shell.args(["-o", "pipefail", "-c", line]).current_dir(self.home.path());
        shell.env("PATH", path).env("HOME", self.home.path()).env("TMPDIR", self.path("tmp"));
        shell.env("ETCDCTL_DIAL_TIMEOUT", "20s").env("ETCDCTL_COMMAND_TIMEOUT", "20s");
        shell.env("ALL", self.etcd.flags().join(" ")).env("LOGIN", self.etcd.credentials().join(" "));
        shell.env("URL", format!("file://{}", self.path("backups").display()));
        shell.output().expect("bash runs")
    }

    /// Returns the standard output.
    #[track_caller]
    fn succeeds(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    #[track_caller]
    fn fails(&self, line: &str, reason: &str) {
        let output = self.run(line);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains(reason), "{line}: {output:?}");
    }

    fn lamp_in(&self, backup: &str) -> String {
        self.succeeds(&format!("bramblectl cat {backup} lamp"))
    }

    /// Runs the one command that a report says to keep, and returns the steps that it prints.
    fn export(&self, report: &str) -> String {
        assert!(!report.contains("etcdutl"), "{report}");
        self.succeeds(&kept_command(report).replace("KEY_FILE", &example_key().to_string_lossy()))
    }

    /// Restores etcd as an export says. Each of `dirs` gets the steps for all members, and the next etcdutl line.
    fn follow(&self, steps: &str, dirs: &[PathBuf]) {
        let commands = || steps.lines().filter_map(|line| line.strip_prefix("  sudo "));
        let restores: Vec<_> = commands().filter(|line| line.starts_with("etcdutl ")).collect();
        assert_eq!(restores.len(), dirs.len(), "{steps}");

        for (dir, own) in dirs.iter().zip(&restores) {
            for command in commands().filter(|line| line == own || !restores.contains(line)) {
                self.succeeds(&with_dir(command, dir));
            }
        }
    }

    /// Stops all members, and restores them over their old data.
    fn restore(&mut self, report: &str) {
        self.restore_by(&self.export(report));
    }

    fn restore_by(&mut self, steps: &str) {
        let members = 0..self.etcd.cluster.members.len();
        members.clone().for_each(|at| self.etcd.cluster.kill(at));
        self.follow(steps, &Vec::from_iter(members.clone().map(|at| self.etcd.cluster.dir(at))));
        members.for_each(|at| self.etcd.cluster.restart(at));
        self.etcd.cluster.wait_all();
    }

    fn revision(&self) -> i64 {
        json(&self.etcd.ask(&["get", "lamp", "-w=json"]))["header"]["revision"].as_i64().expect("a revision")
    }

    /// Gives all members but the first the peer certificates of another CA. The first keeps serving its clients.
    fn cut_off_first(&mut self) {
        fs::create_dir(self.path("other")).expect("a directory");
        let flags = [self.etcd.certs.server_flags(), Certs::make(&self.path("other")).peer_flags()].concat();
        let setup = flags.into_iter().fold(Setup::plain_etcd().expect("it was there").https(), Setup::arg);

        let cluster = &mut self.etcd.cluster;
        cluster.set_setup(&setup);
        (1..3).for_each(|at| cluster.kill(at));
        (1..3).for_each(|at| cluster.restart(at));
        cluster.wait_all();

        let put = format!("etcdctl $LOGIN --endpoints={} put lamp off", self.etcd.endpoints()[1]);
        retry("the majority writes", || {
            self.run(&put).status.success().then_some(()).ok_or_else(String::new)
        });
    }
}

fn kept_command(report: &str) -> &str {
    report[report.find("bramblectl export").expect("a command")..].lines().next().expect("a line")
}

fn with_dir(line: &str, dir: &Path) -> String {
    line.replace(" DIR", &format!(" {}/", dir.display()))
}

fn json(text: &str) -> Value {
    serde_json::from_str(text).expect("JSON")
}

#[test]
fn etcd_is_saved_in_every_format_with_and_without_users() {
    let Some(mut operator) = Operator::with_members(3) else { return };

    for value in ["open", "locked"] {
        if value == "locked" {
            let anonymous = operator.etcd.flags().join(" ");
            operator.etcd.enable_users();
            for target in ["refused.db", "$URL"] {
                operator.fails(&format!("bramblectl {anonymous} snapshot save {target}"), "the role root");
            }
        }
        operator.etcd.ask(&["put", "lamp", value]);
        let revision = json(&operator.etcd.ask(&["get", "lamp", "-w=json"]))["header"]["revision"].clone();

        for format in ["", "--format etcd"] {
            let report =
                json(&operator.succeeds(&format!("bramblectl $ALL snapshot save a.db {format} -o json")));
            assert_eq!((&report["format"], &report["may_be_stale"]), (&"etcd".into(), &false.into()));
            assert_eq!(
                json(&operator.succeeds("etcdutl snapshot status a.db -w json"))["revision"],
                revision
            );
        }
        operator.fails("bramblectl $ALL snapshot save refused.db --format image", "--format etcd");
        assert!(!operator.path("refused.db").exists());

        for format in ["", "--format etcd", "--format image"] {
            operator.succeeds(&format!("rm -rf backups && bramblectl $ALL snapshot save $URL {format}"));
            assert_eq!(operator.lamp_in("$URL"), value);
        }
        operator.succeeds("bramblectl backup check $URL && bramblectl snapshot fetch $URL a.image");
        operator.succeeds("bramblectl export a.image --format etcd --to b.db");
        assert_eq!(json(&operator.succeeds("etcdutl snapshot status b.db -w json"))["revision"], revision);
    }
}

#[test]
fn the_printed_commands_bring_etcd_back() {
    let Some(mut operator) = Operator::with_members(3) else { return };
    operator.etcd.enable_users();

    // The second backup has no write since the first restore, so its newest record is far behind its revision.
    for target in ["'my backup.db'".to_owned(), format!("$URL --encrypt-to {EXAMPLE_RECIPIENT}")] {
        let printed = operator.succeeds(&format!("bramblectl $ALL snapshot save {target}"));
        assert!(
            printed.find("bramblectl export").expect("a command")
                < printed.find("into Bramble").expect("a command")
        );
        let lost = json(&operator.etcd.ask(&["put", "lamp", "lost", "-w=json"]))["header"].clone();

        operator.restore(&printed);

        assert_eq!(operator.etcd.ask(&["get", "lamp", "--print-value-only"]), "on\n");
        assert_eq!(operator.etcd.ask(&["member", "list"]).lines().count(), 3, "one cluster");
        let header = &json(&operator.etcd.ask(&["get", "lamp", "-w=json"]))["header"];
        assert!(header["revision"].as_i64() > lost["revision"].as_i64(), "{header}");
        assert_ne!(header["cluster_id"], lost["cluster_id"]);
        operator.fails(&format!("etcdctl $ALL get lamp --rev {}", lost["revision"]), "compacted");
    }
}

#[test]
fn the_kept_command_restores_the_newest_backup_each_time_at_a_higher_revision() {
    let Some(mut operator) = Operator::with_members(1) else { return };
    let save = format!("bramblectl $ALL snapshot save $URL --keep 1 --encrypt-to {EXAMPLE_RECIPIENT}");
    let kept = operator.succeeds(&save);

    let mut newest = "on";
    for (month, is_saved) in
        [("march", false), ("april", false), ("may", true), ("june", false), ("july", true)]
    {
        operator.etcd.ask(&["put", "lamp", month]);
        if is_saved {
            operator.succeeds(&save);
            newest = month;
        }

        let before = operator.revision();
        operator.restore(&kept);
        assert_eq!(operator.etcd.ask(&["get", "lamp", "--print-value-only"]).trim(), newest);
        assert!(operator.revision() > before, "{month}");
    }
}

#[test]
fn a_wrong_clock_does_not_lower_the_revision() {
    let Some((mut operator, faketime)) = Operator::with_members(1).zip(tools::faketime()) else { return };
    let kept = operator.succeeds("bramblectl $ALL snapshot save $URL");
    let export_in = |year: u32| {
        let clock = format!("LD_PRELOAD={} FAKETIME='@{year}-01-02 00:00:00'", faketime.display());
        format!("{clock} DONT_FAKE_MONOTONIC=1 {}", kept_command(&kept))
    };
    operator.fails(&export_in(1970), "clock is not set");

    let steps = operator.succeeds(&export_in(2099));
    assert!(steps.contains("which shows 2099-"), "{steps}");
    operator.restore_by(&steps);
    operator.succeeds("bramblectl $ALL snapshot save $URL");

    for _ in 0..2 {
        operator.etcd.ask(&["put", "lamp", "lost"]);
        let before = operator.revision();
        operator.restore(&kept);
        assert!(operator.revision() > before);
    }
}

#[test]
fn a_restored_etcd_supersedes_neither_a_stranger_nor_an_original_that_runs_on() {
    let Some(mut operator) = Operator::with_members(1) else { return };
    let put_uid = |operator: &Operator, uid: &str| {
        let namespace = format!(r#"{{"metadata":{{"uid":"{uid}"}}}}"#);
        operator.etcd.ask(&["put", "/registry/namespaces/kube-system", &namespace]);
    };
    put_uid(&operator, "shop");
    let kept = operator.succeeds("bramblectl $ALL snapshot save $URL");
    let original = Operator::with_members(1).expect("it was there");
    put_uid(&original, "shop");
    let save_original = format!("bramblectl {} snapshot save $URL-drill", original.etcd.flags().join(" "));
    operator.succeeds(&save_original);

    operator.restore(&kept);
    operator.etcd.ask(&["put", "lamp", "drill"]);
    let read =
        operator.succeeds("bramblectl $ALL snapshot save $URL-drill && bramblectl keys $URL-drill 2>&1");
    let (_, former) = read.split_once("only a drill, use the URL ").expect("a note");
    assert_eq!(operator.lamp_in(former.split(' ').next().expect("a URL")), "on");

    // The original's first save is unchanged.
    for _ in 0..2 {
        operator.succeeds(&format!("{save_original} && bramblectl $ALL snapshot save $URL-drill"));
        operator.fails("bramblectl keys $URL-drill", "several clusters");
        original.etcd.ask(&["put", "lamp", "off"]);
    }

    put_uid(&operator, "home");
    operator.succeeds("bramblectl $ALL snapshot save $URL");
    operator.fails("bramblectl keys $URL", "several clusters");
}

#[test]
fn a_blank_start_after_a_restore_is_offered_until_the_next_restore() {
    let Some(mut operator) = Operator::with_members(1) else { return };
    // Backups are dated in whole seconds.
    let save = "sleep 1 && bramblectl $ALL snapshot save $URL";
    operator.etcd.ask(&["put", "lamp", "old"]);
    operator.restore(&operator.succeeds(save));
    operator.succeeds(save);

    let cluster = &mut operator.etcd.cluster;
    cluster.kill(0);
    fs::remove_dir_all(cluster.dir(0)).expect("removed");
    cluster.restart(0);
    cluster.wait_all();
    operator.etcd.ask(&["put", "lamp", "new"]);
    let kept = operator.succeeds(save);
    assert_eq!(operator.succeeds("ls backups").lines().count(), 2, "it has the first cluster ID");
    operator.fails("bramblectl keys $URL", "several clusters");

    operator.restore(&kept);
    operator.succeeds(save);
    assert_eq!(operator.lamp_in("$URL"), "new");
}

#[test]
fn an_etcd_that_has_lost_its_data_displaces_no_backup() {
    for members in [1, 3] {
        let Some(operator) = Operator::with_members(members) else { return };
        lose_all_data_and_restore(operator);
    }
}

fn lose_all_data_and_restore(mut operator: Operator) {
    let save = "sleep 1 && bramblectl $ALL snapshot save $URL --keep last=1";
    let write =
        |operator: &Operator, value| (0..5).for_each(|_| drop(operator.etcd.ask(&["put", "lamp", value])));
    write(&operator, "real");
    assert!(!operator.succeeds(save).contains("Warning"));

    let cluster = &mut operator.etcd.cluster;
    let members = 0..cluster.members.len();
    for member in members.clone() {
        cluster.kill(member);
        fs::remove_dir_all(cluster.dir(member)).expect("removed");
    }
    members.for_each(|member| cluster.restart(member));
    cluster.wait_all();

    for _ in 0..2 {
        operator.succeeds(save);
        write(&operator, "blank");
    }

    let report = operator.succeeds(save);
    operator.fails("bramblectl keys $URL", "several clusters");
    let (_, advice) = report.split_once("To get that data back, restore ").expect(&report);
    let real = advice.split(' ').next().expect("a URL");
    assert_eq!(operator.lamp_in(real), "real");

    operator.restore(&format!(
        "  sudo bramblectl export {real} --format etcd --to etcd-restore.db --for-restore"
    ));
    assert!(!operator.succeeds(save).contains("Warning"));
    assert_eq!(operator.lamp_in("$URL"), "real");
}

#[test]
fn an_etcd_that_was_never_restored_supersedes_none() {
    let Some(first) = Operator::with_members(1) else { return };
    let second = Operator::with_members(1).expect("it was there");
    second.etcd.ask(&["put", "lamp", "off"]);

    for operator in [&first, &second] {
        operator.etcd.ask(&["put", "/registry/namespaces/kube-system", r#"{"metadata":{"uid":"shop"}}"#]);
        first.succeeds(&format!("bramblectl {} snapshot save $URL", operator.etcd.flags().join(" ")));
    }
    first.fails("bramblectl keys $URL", "several clusters");
}

#[test]
fn the_data_says_which_steps_restore_it() {
    let Some(operator) = Operator::with_members(1) else { return };
    let members = json(&operator.etcd.ask(&["member", "list", "-w=json"]));
    let pod = format!(
        "/registry/pods/kube-system/etcd-{}",
        members["members"][0]["name"].as_str().expect("a name")
    );

    for (key, present, absent) in [
        (pod.as_str(), "--data-dir DIR\n", "/var/lib/etcd"),
        ("k3s/apiaddresses", "sudo k3s server --cluster-reset ", "etcdutl"),
        ("rke2/apiaddresses", "sudo rke2 server --cluster-reset ", "etcdutl"),
        ("/bootstrap/0123456789ab", "uses an external etcd", "/var/lib/etcd"),
    ] {
        operator.etcd.ask(&["put", key, "x"]);
        let steps = operator.export(&operator.succeeds("bramblectl $ALL snapshot save a.db"));
        assert!(steps.contains(present) && !steps.contains(absent), "{steps}");

        let keeps_revision = |file: &str| {
            let status = operator.succeeds(&format!("bramblectl snapshot status {file} -o json"));
            json(&status)["revision"] == operator.revision()
        };
        assert_eq!(keeps_revision("etcd-restore.db"), key == pod, "{key}");
        let plain = operator.succeeds("bramblectl export a.db --format etcd --to plain.db");
        assert!(keeps_revision("plain.db") && !plain.contains("--cluster-reset"), "{plain}");
        operator.etcd.ask(&["del", key]);
    }
}

#[test]
fn each_report_on_a_file_of_etcd_leads_to_its_restore() {
    let Some(operator) = Operator::with_members(1) else { return };
    operator.succeeds("etcdctl $ALL snapshot save a.db && gzip <a.db >a.gz && head -c -32 a.db >db");

    let commands = [
        "snapshot status a.db",
        "snapshot status a.gz",
        "snapshot status db",
        // An exported file lists no members.
        "export a.db --format etcd --to b.db >steps && bramblectl snapshot status b.db",
        "snapshot save $URL --from a.db",
    ];
    for (number, command) in commands.into_iter().enumerate() {
        let printed = operator.succeeds(&format!("bramblectl {command}"));
        let steps = operator.export(&printed);
        assert!(steps.contains("--initial-cluster"), "{steps}");
        operator.follow(&steps, &[operator.path(&format!("etcd{number}"))]);
        assert_eq!(operator.lamp_in(&format!("etcd{number}/member/snap/db")), "on");
    }
}

#[test]
fn etcd_does_not_start_on_a_restored_directory() {
    let Some(operator) = Operator::with_members(1) else { return };
    let printed =
        operator.succeeds("bramblectl $ALL snapshot save a.db && bramblectl $ALL snapshot save $URL");
    let mut lines: Vec<_> =
        printed.lines().filter_map(|line| line.strip_prefix("Or restore it into Bramble: ")).collect();
    assert_eq!(lines.len(), 2, "{printed}");

    symlink(tools::bramblectl(), operator.path("etcdutl")).expect("a link");
    lines.push("bramblectl snapshot restore a.db --data-dir DIR");
    lines.push("./etcdutl snapshot restore a.db --data-dir DIR");

    for (number, line) in lines.into_iter().enumerate() {
        let dir = operator.path(&format!("data{number}"));
        operator.succeeds(&with_dir(line, &dir));
        assert_refuses(&mut Setup::plain_etcd().expect("it was there").data_dir(&dir).spawn(), "roxy");

        let bramble = Setup::bramble().data_dir(&dir).start();
        let get = format!("etcdctl --endpoints={} get lamp --print-value-only", bramble.url);
        assert_eq!(operator.succeeds(&get), "on\n", "{line}");
    }
}

#[test]
fn a_member_that_is_cut_off_is_the_last_choice() {
    let Some(mut operator) = Operator::with_members(3) else { return };
    operator.cut_off_first();
    let cut_off = format!("$LOGIN --endpoints={}", operator.etcd.endpoints()[0]);

    for target in ["a.db", "$URL"] {
        let printed = operator.succeeds(&format!("bramblectl {cut_off} snapshot save {target} 2>&1"));
        assert!(printed.contains("Warning: the backup may be stale"), "{printed}");
        assert_eq!(operator.lamp_in(target), "on");

        let printed = operator.succeeds(&format!("bramblectl $ALL snapshot save {target} 2>&1"));
        assert!(!printed.contains("stale"), "{printed}");
        assert_eq!(operator.lamp_in(target), "off");
    }

    // Without any quorum, the member that has seen most is the best.
    operator.etcd.cluster.kill(2);
    let both = operator.etcd.endpoints()[..2].join(",");
    let save = format!("bramblectl $LOGIN --endpoints={both} snapshot save b.db -o json");
    assert_eq!(json(&operator.succeeds(&save))["may_be_stale"], true);
    assert_eq!(operator.lamp_in("b.db"), "off");
}

#[test]
fn a_member_that_is_too_cut_off_for_a_login_is_passed_over() {
    let Some(mut operator) = Operator::with_members(3) else { return };
    operator.etcd.enable_users();
    operator.cut_off_first();

    let printed = operator.succeeds("bramblectl $ALL snapshot save a.db 2>&1");
    assert!(!printed.contains("stale"), "{printed}");
    assert_eq!(operator.lamp_in("a.db"), "off");
}

/// Commands that write a backup to the path that follows them.
const WRITERS: [&str; 3] = [
    "bramblectl $ALL snapshot save",
    "bramblectl snapshot fetch $URL",
    "bramblectl export $URL --format etcd --to",
];

#[test]
fn backups_are_streamed_to_pipes() {
    let Some(operator) = Operator::with_members(1) else { return };
    operator.succeeds("bramblectl $ALL snapshot save $URL && mkfifo fifo && ln -s /proc/self/fd/1 stdout");

    let receivers = [
        "- | gzip >got",
        "- -o json >got",
        "stdout | cat >got",
        "stdout >got",
        "/dev/fd/3 3>&1 >/dev/null | cat >got",
        "fifo & timeout 60 cat fifo >got; wait $!",
    ];
    for writer in WRITERS {
        for receiver in receivers {
            operator.succeeds(&format!("rm -f got; {writer} {receiver}"));
            assert_eq!(operator.lamp_in("got"), "on", "{writer} {receiver}");
        }
        operator.fails(&format!("{writer} - >/dev/full"), "No space left");
    }
    operator.succeeds("bramblectl $ALL snapshot save - >got && etcdutl snapshot restore got --data-dir etcd");
    operator.fails("bramblectl export $URL --format kine --to -", "needs --to FILE");

    assert!(operator.path("stdout").is_symlink() && !operator.path("-").exists());
    assert!(operator.path("fifo").metadata().expect("it is there").file_type().is_fifo());
    assert_eq!(operator.succeeds("ls -A tmp"), "", "no copy is left");
}

#[test]
fn only_regular_files_are_replaced() {
    let Some(operator) = Operator::with_members(1) else { return };
    operator.succeeds("bramblectl $ALL snapshot save $URL && mkdir links && ln -s ../real links/own");
    let _socket = UnixListener::bind(operator.path("socket")).expect("a socket");

    for writer in WRITERS {
        operator.succeeds(&format!("echo old >real && {writer} links/own && test -L links/own"));
        assert_eq!(operator.lamp_in("real"), "on");
        operator.fails(&format!("{writer} socket"), "neither a regular file nor a pipe");
    }

    if tools::require_namespaces() {
        operator.succeeds("mkfifo foreign");
        lchown(operator.path("foreign"), Some(4321), Some(4321)).expect("this is root");
        for writer in WRITERS {
            operator.fails(&format!("timeout 60 {writer} foreign"), "belongs to the user 4321");
        }
    }
}
