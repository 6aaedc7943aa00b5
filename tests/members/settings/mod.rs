//! The owner sets a thing once, for the whole cluster.
mod backups;
mod chance;
mod config;
mod secrets;

use std::fs;

use bramble_tests::cluster::Cluster;
use bramble_tests::wait::retry;
use serde_json::Value;

use crate::new_card::url;

const PASSPHRASE: &str = "plum-anchor-lantern";
const NAMES: [&str; 4] = ["b0", "b1", "b2", "b3"];

/// Returns four machines, of which the first `members` form a cluster by `bramble init`.
fn boards(members: usize) -> Option<Cluster> {
    let mut boards = Cluster::machines(NAMES.len())?;
    boards.environment = vec!["ETCD_DATA_DIR=data".into()];
    boards.found("init");
    (1..members).for_each(|at| join(&mut boards, 0, at, ""));
    Some(boards)
}

/// Adds a board with the printed command and these flags, and waits until it votes.
fn join(boards: &mut Cluster, from: usize, at: usize, flags: &str) {
    boards.start_typed(at, &format!("{} {flags}", boards.invitation(from)));
    boards.serves(&[at]);
    retry("its vote", || {
        let members = boards.ctl(at, "member list")?;
        if members.contains(", true") { Err(members) } else { Ok(()) }
    });
}

/// Runs `bramblectl` with a passphrase that only this command gets.
fn ctl_with(boards: &Cluster, at: usize, passphrase: &str, words: &str) -> Result<String, String> {
    let program = bramble_tests::tools::bramblectl();
    let line = format!("BRAMBLE_BACKUP_PASSPHRASE={passphrase} {} {words}", program.display());
    boards.run(at, "env".as_ref(), &line)
}

/// Sets up backups to a share that all boards have, with a file of changes every second.
fn set_up_backups(boards: &Cluster, at: usize) -> String {
    boards.ctl(at, "config set backup-changes-every 1s").expect("set");
    ctl_with(boards, at, PASSPHRASE, &format!("backup setup {} --yes", url(boards))).expect("set up")
}

fn schedule_every_second(boards: &Cluster) {
    let mut command = boards.command(0, &bramble_tests::tools::bramblectl(), "config set backup-schedule");
    assert!(command.arg("@every 1s").status().expect("it runs").success());
}

/// Reads a key from the backups as somebody who has nothing but their URL and a passphrase.
fn read_backup(boards: &Cluster, passphrase: &str, key_and_flags: &str) -> Result<String, String> {
    let program = bramble_tests::tools::bramblectl();
    let line = format!(
        "BRAMBLE_BACKUP_SERVICE=off BRAMBLE_BACKUP_PASSPHRASE={passphrase} {} cat {} {key_and_flags}",
        program.display(),
        url(boards)
    );
    boards.run(0, "env".as_ref(), &line)
}

/// Writes a key, and waits until the backups have it.
fn is_saved(boards: &Cluster, at: usize, passphrase: &str, key: &str) {
    retry("the write", || boards.ctl(at, &format!("put {key} written")));
    retry(&format!("the backup of {key}"), || read_backup(boards, passphrase, key));
}

fn lead(boards: &Cluster, at: usize) {
    retry("the new leader", || boards.ctl(at, &format!("move-leader {}", NAMES[at])));
}

fn json_of(boards: &Cluster, at: usize, words: &str) -> Result<Value, String> {
    let mut command = boards.command(at, &bramble_tests::tools::bramblectl(), &format!("{words} -w json"));
    let output = command.output().expect("it runs");
    serde_json::from_slice(&output.stdout).map_err(|_| String::from_utf8_lossy(&output.stderr).into_owned())
}

fn revision(boards: &Cluster, at: usize) -> i64 {
    let answer = retry("the revision", || json_of(boards, at, "get k"));
    answer["header"]["revision"].as_i64().expect("a revision")
}

/// Returns the line of a setting in what `bramblectl config` prints, or its lines, with single spaces.
fn listed(boards: &Cluster, at: usize, name: &str) -> String {
    let listing = boards.ctl_output(at, "config");
    let lines = listing.lines().filter(|line| line.starts_with(name));
    lines
        .map(|line| line.split_whitespace().skip(1).collect::<Vec<_>>().join(" "))
        .collect::<Vec<_>>()
        .join("; ")
}

#[track_caller]
fn until_listed(boards: &Cluster, at: usize, name: &str, expected: &str) {
    retry(&format!("{name} is {expected}"), || {
        let listed = listed(boards, at, name);
        if listed == expected { Ok(()) } else { Err(listed) }
    });
}

#[track_caller]
fn until_status(boards: &Cluster, at: usize, expected: &str) -> String {
    retry(expected, || {
        let status = boards.ctl_output(at, "status");
        if status.contains(expected) { Ok(status) } else { Err(status) }
    })
}

fn change_passphrase(boards: &Cluster, at: usize, passphrase: &str) -> Result<String, String> {
    fs::write(boards.home(at).join("new-passphrase"), format!("{passphrase}\n")).expect("written");
    boards.ctl(at, "backup passwd --new-passphrase-file new-passphrase")
}
