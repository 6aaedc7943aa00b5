//! Two members of three lose their data, and start before the third.
use std::os::unix::net::UnixDatagram;

use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::wait::{retry, until};
use bramble_tests::witness::bramblectl;

const BLANK: [usize; 2] = [1, 2];
const PRECIOUS: &str = "precious\none\n";

fn ctl(cluster: &Cluster, at: usize, words: &str) -> String {
    retry(words, || bramblectl(&cluster.all_endpoints()[at], words).map_err(|error| error + &cluster.log(at)))
}

/// Runs a command on a member's data directory.
fn on_disk(cluster: &Cluster, at: usize, words: &str) {
    ctl(cluster, at, &format!("{words} --data-dir {}", cluster.dir(at).display()));
}

fn logs(cluster: &Cluster, at: usize, text: &str) {
    retry(text, || cluster.log(at).contains(text).then_some(()).ok_or_else(|| cluster.log(at)));
}

/// Waits until the member has recorded its cluster's incarnation.
fn until_founded(cluster: &Cluster, at: usize) {
    let peers = cluster.dir(at).join("PEERS");
    until("an incarnation", || {
        std::fs::read_to_string(&peers).is_ok_and(|it| !it.starts_with("incarnation 0 "))
    });
}

/// Returns a stopped cluster, in which only the first member still has the key.
fn with_one_survivor() -> Cluster {
    let mut cluster = Cluster::start(&Setup::bramble(), 3);
    until_founded(&cluster, 0);

    // After the kill, this write may be only in the log, and not known to be committed.
    ctl(&cluster, 0, "put precious one");
    cluster.kill(0);
    BLANK.into_iter().for_each(|at| cluster.wipe(at));
    cluster
}

fn impatient() -> Setup {
    Setup::bramble().arg("--wait-for-all-members=false")
}

fn found_empty_cluster(cluster: &mut Cluster) {
    cluster.set_setup(&impatient());
    BLANK.into_iter().for_each(|at| cluster.restart(at));
    BLANK.into_iter().for_each(|at| assert_eq!(ctl(cluster, at, "get precious"), ""));
}

fn empty_cluster_yields(cluster: &Cluster) {
    for at in BLANK {
        logs(cluster, at, "has data that clients wrote");
        let refusal = bramblectl(&cluster.all_endpoints()[at], "get precious --consistency=s");
        assert!(refusal.is_err(), "{refusal:?}");
    }
}

fn all_serve_the_data(cluster: &Cluster) {
    for at in 0..3 {
        until("the member serves the data", || {
            bramblectl(&cluster.all_endpoints()[at], "get precious").is_ok_and(|value| value == PRECIOUS)
        });
    }
}

#[test]
fn an_empty_cluster_yields_to_the_member_with_data_and_joins_it() {
    let mut cluster = with_one_survivor();
    found_empty_cluster(&mut cluster);
    cluster.restart(0);
    empty_cluster_yields(&cluster);
    logs(&cluster, 0, "not ready yet");

    // Neither silence nor a restart brings the empty store back.
    cluster.kill(0);
    BLANK.into_iter().for_each(|at| cluster.restart(at));
    empty_cluster_yields(&cluster);

    logs(&cluster, 1, "bramblectl recover --data-dir DIR --single");
    on_disk(&cluster, 0, "recover --single --yes");
    cluster.restart(0);
    all_serve_the_data(&cluster);
}

#[test]
fn the_operator_may_keep_the_empty_cluster() {
    let mut cluster = with_one_survivor();
    found_empty_cluster(&mut cluster);
    cluster.restart(0);
    empty_cluster_yields(&cluster);

    cluster.kill(0);
    on_disk(&cluster, 0, "set-aside");
    cluster.restart(0);
    BLANK.into_iter().for_each(|at| on_disk(&cluster, at, "keep"));
    assert_eq!(ctl(&cluster, 0, "get precious"), "");
}

#[test]
fn if_both_stores_have_writes_neither_is_given_up() {
    for write in ["put newer two", "role add reader"] {
        let mut cluster = with_one_survivor();
        found_empty_cluster(&mut cluster);
        ctl(&cluster, 1, write);

        cluster.restart(0);
        logs(&cluster, 0, "only one of the two stores may serve");
        ctl(&cluster, 2, "put still served");
        assert!((0..3).all(|at| !cluster.dir(at).join("aside-1").exists()), "{write}");
    }
}

#[test]
fn a_root_password_is_no_write_of_a_client() {
    let mut cluster = with_one_survivor();
    cluster.set_setup(&impatient().env("ETCD_ROOT_PASSWORD", "correct horse"));
    BLANK.into_iter().for_each(|at| cluster.restart(at));
    BLANK.into_iter().for_each(|at| logs(&cluster, at, "ready to serve"));

    cluster.restart(0);
    empty_cluster_yields(&cluster);
}

/// The data has never run with the other two, so it has a quorum.
#[test]
fn a_single_member_outranks_the_empty_cluster_of_a_longer_list() {
    let mut cluster = Cluster::start(&Setup::bramble(), 1);
    ctl(&cluster, 0, "put precious one");
    cluster.kill(0);

    BLANK.into_iter().for_each(|_| drop(cluster.add_member_slot()));
    found_empty_cluster(&mut cluster);
    cluster.restart(0);
    all_serve_the_data(&cluster);
}

#[test]
fn restored_data_outranks_an_empty_cluster() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let backup = scratch.path().join("backup").display().to_string();
    let mut cluster = Cluster::start(&Setup::bramble(), 3);
    ctl(&cluster, 0, "put precious one");
    ctl(&cluster, 0, &format!("snapshot save {backup}"));
    (0..3).for_each(|at| cluster.kill(at));
    (0..3).for_each(|at| cluster.wipe(at));

    on_disk(&cluster, 0, &format!("snapshot restore {backup} --yes"));
    found_empty_cluster(&mut cluster);
    cluster.restart(0);
    all_serve_the_data(&cluster);
}

#[test]
fn a_late_founder_without_writes_stops_nobody() {
    let mut cluster = with_one_survivor();
    cluster.wipe(0);
    found_empty_cluster(&mut cluster);

    for _ in 0..2 {
        cluster.restart(0);
        assert_eq!(ctl(&cluster, 0, "get precious"), "");
    }
    assert!((0..3).all(|at| !cluster.log(at).contains("restarting the member")));
}

#[test]
fn blank_members_create_a_cluster_without_a_silent_one_only_if_told_to() {
    let mut cluster = with_one_survivor();
    BLANK.into_iter().for_each(|at| cluster.restart(at));
    BLANK.into_iter().for_each(|at| waits_for_silent_member(&cluster, at));

    cluster.set_setup(&Setup::bramble().arg("--wait-for-all-members=false"));
    BLANK.into_iter().for_each(|at| cluster.restart(at));
    assert_eq!(ctl(&cluster, 1, "get precious"), "");
}

/// The message comes after the time for which the member would wait otherwise.
fn waits_for_silent_member(cluster: &Cluster, at: usize) {
    logs(cluster, at, "not all members in --initial-cluster have started");
    assert!(!cluster.dir(at).join("IDENTITY").exists());
}

/// `systemctl start` returns when the member has sent `READY=1`.
#[test]
fn systemd_starts_the_founders_one_after_the_other() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = with_one_survivor();
    cluster.wipe(0);

    for at in 0..3 {
        let path = scratch.path().join(at.to_string());
        let systemd = UnixDatagram::bind(&path).expect("a socket");
        systemd.set_nonblocking(true).expect("set");
        cluster.set_setup(&Setup::bramble().env("NOTIFY_SOCKET", path.to_str().expect("UTF-8")));
        cluster.restart(at);

        until("the start returns", || {
            let mut message = [0; 4096];
            systemd.recv(&mut message).is_ok_and(|length| message[..length].starts_with(b"READY=1"))
        });
    }
    (0..3).for_each(|at| drop(ctl(&cluster, at, "put lamp on")));
}

#[test]
fn blank_members_go_on_as_soon_as_all_have_answered() {
    let mut cluster = with_one_survivor();
    BLANK.into_iter().for_each(|at| cluster.restart(at));
    BLANK.into_iter().for_each(|at| waits_for_silent_member(&cluster, at));

    cluster.wipe(0);
    cluster.restart(0);
    ctl(&cluster, 1, "put first write");
    until("all have started", || !ctl(&cluster, 1, "member list").contains("unstarted"));

    // A blank member joins a running cluster without waiting for anybody.
    cluster.kill(0);
    cluster.wipe(2);
    cluster.restart(2);
    logs(&cluster, 2, "joining an existing cluster");
}
