//! A member that waits answers on its ports, and tells `status` and the doctor why, whatever it waits for.
use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use bramble_core::data_dir::{member_ids, note};
use bramble_core::disk::real::RealDisk;
use bramble_tests::cluster::Cluster;
use bramble_tests::http_get::fetch;
use bramble_tests::process::{Setup, free_port};
use bramble_tests::wait::{retry, until};
use bramble_tests::witness::bramblectl;
use bramble_tests::{child, tools};

const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// Runs a program with the `fstab` of the directory that follows as its first argument.
const WITH_FSTAB: [&str; 5] =
    ["unshare", "--mount", "sh", "-c", r#"mount --bind "$0/fstab" /etc/fstab && exec "$@""#];

/// Returns a cluster whose first member waits; `None` if this machine cannot have that wait.
type Scene = fn() -> Option<Cluster>;

/// Three members that have never been started.
fn blank(setup: &Setup) -> Cluster {
    let mut cluster = Cluster::start(setup, 0);
    (0..3).for_each(|_| drop(cluster.add_member_slot()));
    cluster
}

/// Three members that have served together.
fn stopped(setup: &Setup) -> Cluster {
    let mut cluster = Cluster::start(setup, 3);
    retry("a write", || bramblectl(&cluster.all_endpoints()[0], "put lamp on"));
    (0..3).for_each(|at| cluster.kill(at));
    cluster
}

fn with_first_started(mut cluster: Cluster) -> Option<Cluster> {
    cluster.restart(0);
    Some(cluster)
}

fn founder() -> Option<Cluster> {
    with_first_started(blank(&Setup::bramble()))
}

fn restored_founder() -> Option<Cluster> {
    let source = Setup::bramble().start();
    let cluster = blank(&Setup::bramble());
    let image = cluster.home(0).join("image");
    bramblectl(&source.url, "put lamp on").expect("written");
    bramblectl(&source.url, &format!("snapshot save {}", image.display())).expect("saved");

    let restore = format!("snapshot restore {} --data-dir {}", image.display(), cluster.dir(0).display());
    bramblectl(&source.url, &restore).expect("restored");
    with_first_started(cluster)
}

fn joiner() -> Option<Cluster> {
    with_first_started(blank(&Setup::bramble().arg("--initial-cluster-state=existing")))
}

fn without_authentication() -> Option<Cluster> {
    let setup = Setup::bramble().arg("--wait-for-all-members=false").env("ETCD_ROOT_PASSWORD", "plum anchor");
    with_first_started(blank(&setup))
}

fn without_backups() -> Option<Cluster> {
    let mut cluster = Cluster::start(&Setup::bramble(), 0);
    cluster.add_member_slot();
    let unplugged = cluster.home(0).join("stick/backups");
    cluster.set_setup(&Setup::bramble().arg(format!("--backup-dir={}", unplugged.display())));
    with_first_started(cluster)
}

fn with_damaged_marker() -> Option<Cluster> {
    let cluster = stopped(&Setup::bramble());
    fs::write(cluster.dir(0).join("PEERS"), "damaged").expect("written");
    with_first_started(cluster)
}

fn set_aside() -> Option<Cluster> {
    let cluster = stopped(&Setup::bramble());
    let command = format!("set-aside --data-dir {}", cluster.dir(0).display());
    bramblectl(&cluster.all_endpoints()[0], &command).expect("set aside");
    with_first_started(cluster)
}

/// A peer has found its data stale, and has then stopped.
fn stale(cluster_state: &str) -> Cluster {
    let mut cluster = stopped(&Setup::bramble());
    let instance = member_ids(&RealDisk, &cluster.dir(0)).expect("it has served").instance;
    let peers = cluster.peer_urls();
    let belongs = format!("data {instance:016x}\nmember n2 {}\nmember n3 {}\n", peers[1], peers[2]);
    note::write(&RealDisk, &cluster.dir(0), note::BELONGS, &belongs).expect("written");

    cluster.set_setup(&Setup::bramble().arg(format!("--initial-cluster-state={cluster_state}")));
    cluster.restart(0);
    cluster
}

fn with_etcds_data() -> Option<Cluster> {
    let mut cluster = Cluster::start(&Setup::plain_etcd()?, 3);
    (0..3).for_each(|at| cluster.kill(at));
    cluster.set_setup(&Setup::bramble());
    with_first_started(cluster)
}

fn without_disk() -> Option<Cluster> {
    if !tools::require_root("mounting a file system") {
        return None;
    }

    let mut cluster = blank(&Setup::bramble());
    let home = cluster.home(0).display().to_string();
    let entry = format!("UUID=0000-0000 {} ext4 nofail 0 2\n", cluster.dir(0).display());
    fs::write(cluster.home(0).join("fstab"), entry).expect("written");
    cluster.set_setup(&Setup::bramble().through(&[&WITH_FSTAB[..], &[&home]].concat()));
    with_first_started(cluster)
}

/// Returns all that `bramblectl` prints on the machine of the first member.
fn on_board(cluster: &Cluster, words: &str) -> String {
    let home = cluster.home(0);
    let mut command = child::command(WITH_FSTAB[0]);
    if home.join("fstab").exists() {
        command.args(&WITH_FSTAB[1..]).arg(&home).arg(tools::bramblectl());
    } else {
        command = child::command(tools::bramblectl());
    }

    let output =
        command.args(words.split(' ')).env("ETCD_DATA_DIR", cluster.dir(0)).output().expect("it runs");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

fn assert_ports_say(port: u16, reason: &str) {
    let get =
        |path| fetch(("127.0.0.1", port), path, ANSWER_WITHIN).map_err(|error| format!("{path}: {error}"));
    retry(reason, || {
        get("/").and_then(|page| if page.body.contains(reason) { Ok(()) } else { Err(page.body) })
    });

    assert_eq!(get("/livez").map(|page| page.status), Ok(200), "{reason}");
    for path in ["/", "/status.json", "/readyz", "/health", "/metrics"] {
        let page = get(path).expect(reason);
        assert!(page.status == 503 && page.body.contains(reason), "{path}: {page:?}");
    }

    let status = bramblectl(&format!("http://127.0.0.1:{port}"), "status").expect_err(reason);
    assert!(status.contains(reason), "{status}");
}

#[test]
fn every_wait_is_answered_on_the_ports_and_on_the_board() {
    let waits: [(Scene, &str); 9] = [
        (founder, "These do not answer: n2"),
        (restored_founder, "These do not answer: n2"),
        (joiner, "no member of the cluster that it joins answers"),
        (without_authentication, "has not enabled authentication yet"),
        (without_backups, "cannot look for its backups"),
        (with_damaged_marker, "PEERS is damaged"),
        (set_aside, "was set aside"),
        (with_etcds_data, "too few of etcd's members"),
        (without_disk, "sudo mount "),
    ];

    std::thread::scope(|scope| {
        for (scene, reason) in waits {
            scope.spawn(move || {
                let Some(mut cluster) = scene() else { return };
                assert_ports_say(cluster.server(0).ports.0, reason);

                for command in ["status", "doctor --time=0s"] {
                    let printed = on_board(&cluster, command);
                    let words: Vec<_> = printed.split_whitespace().collect();
                    assert!(words.join(" ").contains(reason), "{command}: {reason}: {printed}");
                }
            });
        }
    });
}

#[test]
fn a_stale_member_waits_for_peers_that_are_off_and_then_joins_them() {
    let has_outwaited_a_joiner = "waiting: this member has no data, and no member of the cluster";
    for mut cluster in ["new", "existing"].map(stale) {
        until("it has asked in vain", || cluster.log(0).contains(has_outwaited_a_joiner));

        (1..3).for_each(|at| cluster.restart(at));
        let read = retry("a read", || bramblectl(&cluster.all_endpoints()[0], "get lamp"));
        assert!(read.contains("lamp\non"), "{read}");
    }
}

#[test]
fn a_start_that_takes_long_without_a_reason_is_answered_too() {
    let inviter = TcpListener::bind("127.0.0.1:0").expect("a port that never answers");
    let address = format!("http://{}", inviter.local_addr().expect("an address"));
    let join = ["join", &address, "--token", "b1.-.0123456789abcdef0123456789abcdef"].map(str::to_owned);

    let listener = format!("--listen-peer-urls=http://127.0.0.1:{}", free_port());
    let server = Setup::bramble().begin_with(&join).arg(listener).spawn();
    assert_ports_say(server.ports.0, "the member is starting");
}

#[test]
fn a_member_without_a_certificate_leaves_no_client_hanging() {
    let Some(mut board) = Cluster::machines(1) else { return };
    board.start_typed(0, "init --backup-dir=stick/backups");
    until("it waits", || board.log(0).contains("cannot look for its backups"));

    let curl = |url: &str| board.run(0, Path::new("curl"), &format!("-sSk --noproxy * -m 20 {url}"));
    let page = curl("http://127.0.0.1:2379/").expect("an answer");
    assert!(page.contains("sudo bramblectl status") && !page.contains("stick"), "{page}");

    let refusal = curl("https://127.0.0.1:2379/livez").expect_err("there is no certificate");
    assert!(refusal.starts_with("curl: (35)"), "{refusal}");
}
