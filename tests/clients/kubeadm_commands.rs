//! The commands that take `--endpoints`, against three members of etcd with TLS. etcdctl is the oracle.
//!
//! `long_commands.rs` has the commands that do not end by themselves.
use std::io::Write;
use std::process::{Command, Stdio};

use bramble_tests::child;
use bramble_tests::etcd::Etcd;
use bramble_tests::process::Setup;
use bramble_tests::tools;
use bramble_tests::wait::retry;

use crate::etcd_names::Renamed;

/// Commands that leave the same state when they are repeated. Both programs must print the same, and exit alike.
const SAME: &[&str] = &[
    "put lamp on",
    "get lamp",
    "get l --prefix --keys-only",
    "del absent",
    "watch lamp --rev=1 -- false",
    "lease list",
    "lease timetolive 1234",
    "lease revoke 1234",
    "lease keep-alive 1234",
    "lease keep-alive 1234 --once",
    "lock job echo plain",
    "lock job -- echo -n flag",
    "lock job --ttl 30 echo ttl",
    "lock job --ttl 30 --dial-timeout=60s -- echo -n both",
    "lock job false",
    "lock",
    "member list",
    "member promote 1234",
    "alarm list",
    "alarm disarm",
    "downgrade cancel",
    "auth status",
    "user list",
    "role list",
];

/// Commands of bramblectl, each with a text that it prints, and how often.
const PRINTS: &[(&str, &str, usize)] = &[
    ("endpoint health", "is healthy", 3),
    ("endpoint health --cluster", "is healthy", 3),
    ("endpoint status --cluster", "https://", 3),
    ("endpoint hashkv", "https://", 3),
    ("defrag --cluster", "Finished defragmenting", 3),
    ("downgrade validate 3.6", "Downgrade validate success", 1),
    ("status", " of cluster ", 3),
    ("status", "tolerates", 1),
];

/// Commands of bramblectl, each with an etcdctl command that shows its effect.
const EFFECTS: &[(&str, &str, &str)] = &[
    ("put door open", "get door", "open"),
    ("del door", "get door --count-only -w fields", "\"Count\" : 0"),
    ("role add reader", "role list", "reader"),
    ("role grant-permission reader read lamp", "role get reader", "lamp"),
    ("user add ann:pass", "user list", "ann"),
    ("user grant-role ann reader", "user get ann", "Roles: reader"),
    ("user revoke-role ann reader", "user get ann", "Roles:\n"),
    ("role revoke-permission reader lamp", "role get reader", "KV Read:\nKV Write:"),
    ("compaction 2", "get lamp --rev=1", "has been compacted"),
    ("user delete ann", "user get ann", "user name not found"),
    ("role delete reader", "role get reader", "role name not found"),
];

/// Commands that need Bramble, and have to say so.
const NEED_BRAMBLE: &[&str] =
    &["cert list", "cert revoke ann", "cert rotate-ca", "witness remove", "member invite"];

#[derive(Debug, PartialEq)]
struct Ended {
    code: Option<i32>,
    output: String,
    errors: String,
}

fn run(mut command: Command, input: &str) -> Ended {
    let mut process =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it runs");
    process.stdin.take().expect("piped").write_all(input.as_bytes()).expect("it reads");
    let ended = process.wait_with_output().expect("it ends");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ended { code: ended.status.code(), output: text(&ended.stdout), errors: text(&ended.stderr) }
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn ours(etcd: &Etcd, line: &str) -> Ended {
    run(etcd.bramblectl(&words(&format!("--command-timeout=60s {line}"))), "")
}

fn succeeds(etcd: &Etcd, line: &str) -> String {
    let ended = ours(etcd, line);
    assert_eq!(ended.code, Some(0), "{line}: {ended:?}");
    ended.output
}

fn start() -> Option<Etcd> {
    tools::etcdctl_newest()?;
    Some(Etcd::start_with(Setup::plain_etcd()?.arg("--bcrypt-cost=4"), 3))
}

#[test]
fn every_command_works_with_certificates() {
    let Some(etcd) = start() else { return };
    every_command(&etcd);

    succeeds(&etcd, "user add root:secret");
    succeeds(&etcd, "auth enable");
    assert!(etcd.ask(&["--user=root:secret", "auth", "status"]).contains("Status: true"));
}

#[test]
fn every_command_works_with_users() {
    let Some(mut etcd) = start() else { return };
    etcd.enable_users();
    every_command(&etcd);

    succeeds(&etcd, "auth disable");
    assert!(etcd.ask(&["auth", "status"]).contains("Status: false"));
}

fn every_command(etcd: &Etcd) {
    // The members agree on the cluster's version some time after their start.
    retry("etcd knows its version", || {
        let ended = run(etcd.etcdctl(&["downgrade", "validate", "3.6"]), "");
        if ended.code == Some(0) { Ok(()) } else { Err(ended.errors) }
    });

    for line in SAME {
        // A member may not know a new token yet, and etcdctl's watch does not log in again.
        let expected = retry(line, || {
            let ended = run(etcd.etcdctl(&words(line)), "");
            if ended.errors.contains("invalid auth token") { Err(ended.errors) } else { Ok(ended) }
        });
        let found = ours(etcd, line);
        assert_eq!(
            (found.code, &found.output),
            (expected.code, &expected.output),
            "{line}: {found:?}, {expected:?}"
        );
    }

    let txn = "value(\"lamp\") = \"on\"\n\nget lamp\n\n\n";
    assert_eq!(run(etcd.bramblectl(&["txn"]), txn).output, run(etcd.etcdctl(&["txn"]), txn).output);

    for (line, text, times) in PRINTS {
        let output = succeeds(etcd, line);
        assert_eq!(output.matches(text).count(), *times, "{line}: {output}");
    }

    for (line, question, text) in EFFECTS {
        succeeds(etcd, line);
        // Some of etcd's answers come from one member's state, which may be behind.
        retry(line, || {
            let Ended { output, errors, .. } = run(etcd.etcdctl(&words(question)), "");
            let answer = output + &errors;
            if answer.contains(text) { Ok(()) } else { Err(answer) }
        });
    }

    for line in NEED_BRAMBLE {
        let ended = ours(etcd, line);
        assert!(ended.code == Some(1) && ended.errors.contains("etcd"), "{line}: {ended:?}");
    }

    let doctor = ours(etcd, "doctor");
    assert!(matches!(doctor.code, Some(0 | 1)) && doctor.errors.is_empty(), "{doctor:?}");

    leases(etcd);
    import(etcd);
    members(etcd);
}

fn leases(etcd: &Etcd) {
    let granted = succeeds(etcd, "lease grant 600");
    let id = granted.split(' ').nth(1).expect("an ID");
    assert_eq!(
        succeeds(etcd, &format!("lease keep-alive {id} --once")),
        etcd.ask(&["lease", "keep-alive", id, "--once"])
    );

    succeeds(etcd, &format!("lease revoke {id}"));
    retry("the lease is gone", || {
        let answer = etcd.ask(&["lease", "timetolive", id]);
        if answer.contains("already expired") { Ok(()) } else { Err(answer) }
    });
}

fn import(etcd: &Etcd) {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let line = format!("import {} --data-dir={}", etcd.endpoints()[0], folder.path().join("new").display());
    let report = succeeds(etcd, &line);
    assert!(report.contains("  1 key in "), "{report}");
}

fn members(etcd: &Etcd) {
    for name in ["n2", "n3"] {
        succeeds(etcd, &format!("move-leader {name}"));
    }
    let status = etcd.ask(&["endpoint", "status"]);
    assert!(status.lines().nth(2).is_some_and(|line| line.contains(", true, false,")), "{status}");

    // etcd refuses a new member until the others have been connected for some seconds.
    let [first, second] =
        [(); 2].map(|()| format!("https://127.0.0.1:{}", bramble_tests::process::free_port()));
    let added = retry("a learner is added", || {
        let ended = ours(etcd, &format!("member add n4 --learner --peer-urls={first}"));
        if ended.code == Some(0) { Ok(ended.output) } else { Err(ended.errors) }
    });
    let id = added.split_whitespace().nth(1).expect("an ID");

    succeeds(etcd, &format!("member update {id} --peer-urls={second}"));
    assert!(etcd.ask(&["member", "list"]).contains(&second));
    succeeds(etcd, &format!("member remove {id}"));
    assert_eq!(etcd.ask(&["member", "list"]).lines().count(), 3);
}

#[test]
fn a_command_asks_for_the_password_once() {
    let Some(mut etcd) = start() else { return };
    etcd.enable_users();

    // Under this name, the program reads the password from its standard input.
    let program = Renamed::to("etcdctl");
    for line in [
        "endpoint health",
        "endpoint status --cluster",
        "endpoint hashkv",
        "defrag",
        "move-leader n2",
        "status",
    ] {
        let mut command = child::command(&program.path);
        command.args(etcd.flags()).args(["--user=root", "--command-timeout=60s"]).args(words(line));
        let ended = run(command, "secret\n");
        assert_eq!(
            (ended.code, ended.output.matches("Password:").count()),
            (Some(0), 1),
            "{line}: {ended:?}"
        );
    }
}
