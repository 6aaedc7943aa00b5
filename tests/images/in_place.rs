//! Starts Bramble on the data directory of a stopped etcd, or on one that etcdutl has restored.
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use bramble_proto::etcdserverpb::{MemberListRequest, PutRequest, RangeRequest};
use bramble_tests::child;
use bramble_tests::cluster::Cluster;
use bramble_tests::process::{Server, Setup};
use bramble_tests::rng::Rng;
use bramble_tests::tools;
use bramble_tests::wire::Wire;

use crate::changes;
use crate::content::Content;
use crate::data_dirs::contents;
use crate::tools::{Tools, done, etcdctl};

const PATIENCE: Duration = Duration::from_secs(60);
const IMPORTED: &str = "imported etcd's data";
pub const WAITS: &str = "waiting for a majority of etcd's members";

fn bramble(dir: &Path) -> Setup {
    Setup::bramble().data_dir(dir).arg("--bcrypt-cost=4")
}

pub fn put(server: &Server, value: &str) {
    done(&mut etcdctl(server, &["put", "lamp", value]));
}

pub fn get(server: &Server) -> String {
    let output = done(&mut etcdctl(server, &["get", "lamp", "--print-value-only"]));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

pub fn assert_refuses(server: &mut Server, text: &str) {
    let failed = server.wait_exit(PATIENCE).is_some_and(|status| !status.success());
    assert!(failed && server.log().contains(text), "{} instead of {text}", server.log());
}

pub fn assert_logs(server: &Server, text: &str) {
    let begun = Instant::now();
    while !server.log().contains(text) {
        assert!(begun.elapsed() < PATIENCE, "{} instead of {text}", server.log());
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Runs `etcdutl snapshot restore` beside `dir`, and moves `member/` into it.
fn restore_into(file: &Path, dir: &Path, arguments: &[&str]) {
    let beside = dir.with_extension("beside");
    let mut command = child::command(tools::etcdutl().expect("it was there"));
    done(command.args(["snapshot", "restore"]).arg(file).arg("--data-dir").arg(&beside).args(arguments));
    fs::create_dir_all(dir).expect("a directory");
    fs::remove_dir_all(dir.join("member")).ok();
    fs::rename(beside.join("member"), dir.join("member")).expect("moved");
}

/// Returns the id of the cluster and those of its members.
async fn ids(url: &str) -> (u64, Vec<u64>) {
    let list = Wire::connect(url).await.cluster().member_list(MemberListRequest::default()).await;
    let list = list.expect("a list").into_inner();
    let mut members: Vec<u64> = list.members.iter().map(|member| member.id).collect();
    members.sort_unstable();
    (list.header.expect("a header").cluster_id, members)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_etcd_is_continued_and_never_ignored() {
    let (Some(_), Some(programs)) = (Tools::found(), tools::etcds()) else { return };
    for program in programs {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let dir = scratch.path().join("data");
        let etcd = Setup::plain_etcd_at(&program).data_dir(&dir).arg("--backend-batch-interval=1h");
        let mut running = etcd.clone().start();
        let wire = Wire::connect(&running.url).await;
        changes::records(&wire, &mut Rng::from_seed(1), 100).await;
        put(&running, "etcd");
        let theirs = Content::of(&wire).await;
        let their_ids = ids(&running.url).await;
        assert_refuses(&mut bramble(&dir).spawn(), "etcd is running on");
        running.kill();
        let files = contents(&dir.join("member"));

        let server = bramble(&dir).start();
        assert_eq!(server.log().matches(IMPORTED).count(), 1, "{}", server.log());
        Content::of(&Wire::connect(&server.url).await).await.assert_same(&theirs, "Bramble in etcd's place");
        assert_eq!(ids(&server.url).await, their_ids);
        put(&server, "bramble");
        drop(server);
        let server = bramble(&dir).start();
        assert!(get(&server) == "bramble" && !server.log().contains(IMPORTED), "{}", server.log());
        drop(server);

        assert_refuses(&mut etcd.clone().spawn(), "proxy");
        assert!(fs::read(dir.join("member/snap/db")).is_err(), "a job that copies the database fails");
        assert_eq!(get(&bramble(&dir).start()), "bramble");

        done(
            child::command(tools::bramblectl()).args(["set-aside", "--restore-etcd", "--data-dir"]).arg(&dir),
        );
        assert!(contents(&dir.join("member")) == files, "etcd's files are unchanged");
        assert_eq!(get(&etcd.start()), "etcd");

        fs::rename(dir.join("member"), dir.join("aside-1/member")).expect("moved");
        assert_refuses(
            &mut bramble(&dir.join("aside-1")).spawn(),
            "each may have writes that the other lacks",
        );
    }
}

#[test]
fn the_log_of_etcd_is_read_in_its_wal_directory() {
    let (Some(_), Some(etcd)) = (Tools::found(), Setup::plain_etcd()) else { return };
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let [dir, wal, file] = ["data", "wal", "saved.db"].map(|name| scratch.path().join(name));
    let flag = format!("--wal-dir={}", wal.display());
    let running = etcd.data_dir(&dir).arg(&flag).arg("--backend-batch-interval=1h").start();
    done(etcdctl(&running, &["snapshot", "save"]).arg(&file));
    put(&running, "only in the log");
    drop(running);
    assert_refuses(&mut bramble(&dir).spawn(), "there is no etcd WAL");
    done(child::command(tools::bramble()).args(["--check-config", &flag, "--data-dir"]).arg(&dir));
    assert_eq!(get(&bramble(&dir).arg(&flag).start()), "only in the log");

    restore_into(&file, &dir, &[]);
    assert_refuses(&mut bramble(&dir).arg(&flag).spawn(), "contain an etcd WAL");
    fs::remove_dir_all(&wal).expect("removed");
    assert_eq!(get(&bramble(&dir).arg(&flag).start()), "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_restored_member_folder_replaces_the_store_once() {
    let Some(tools) = Tools::found() else { return };
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let [dir, file, copy] = ["data", "saved.db", "copy"].map(|name| scratch.path().join(name));
    let mut server = bramble(&dir).start();
    put(&server, "saved");
    tools.save(&mut Rng::from_seed(1), &server, &file);

    let bumped = ["--bump-revision=1000", "--mark-compacted"];
    for (round, arguments) in [&[][..], &[], &bumped].into_iter().enumerate() {
        put(&server, "later");
        drop(server);
        restore_into(&file, &dir, arguments);
        server = bramble(&dir).start();
        let content = Content::of(&Wire::connect(&server.url).await).await;
        let revisions = if arguments.is_empty() { (2, -1) } else { (1002, 1002) };
        assert_eq!((get(&server).as_str(), (content.revision, content.compacted)), ("saved", revisions));
        assert_eq!(get(&bramble(&dir.join(format!("aside-{}", round + 1))).start()), "later");
    }

    put(&server, "kept");
    drop(server);
    done(child::command("cp").arg("-a").arg(&dir).arg(&copy));
    assert_eq!(get(&bramble(&copy).start()), "kept", "a copy of the directory is no new restore");

    // A restore that cannot be imported leaves the store in place.
    restore_into(&file, &dir, &[]);
    fs::remove_dir_all(dir.join("member/wal")).expect("removed");
    assert_refuses(&mut bramble(&dir).spawn(), "there is no etcd WAL");
    fs::remove_dir_all(dir.join("member")).expect("removed");
    assert_refuses(&mut bramble(&dir).spawn(), "was removed or replaced");
    fs::remove_file(dir.join("MEMBER")).expect("removed");
    assert_eq!(get(&bramble(&dir).start()), "kept");
}

/// Writes keys until the server ends, and returns the number of those that it has acknowledged.
async fn write_until_it_ends(wire: Wire, prefix: usize) -> usize {
    let put = |number| PutRequest { key: format!("{prefix}/{number:08}").into(), ..PutRequest::default() };
    let mut written = 0;
    while wire.kv().put(put(written)).await.is_ok() {
        written += 1;
    }
    written
}

async fn count(url: &str, prefix: usize) -> usize {
    let key = format!("{prefix}/").into();
    let range_end = format!("{prefix}0").into();
    let range = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    Wire::connect(url).await.kv().range(range).await.expect("a count").into_inner().count as usize
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_majority_of_killed_members_keeps_every_acknowledged_write() {
    let Some(etcd) = Setup::plain_etcd() else { return };
    let mut cluster = Cluster::start(&etcd, 3);
    let leader = cluster.leader().await;
    let behind = (leader + 1) % 3;
    let follower = (leader + 2) % 3;
    let urls = cluster.all_endpoints();
    let their_ids = ids(&urls[leader]).await;
    cluster.kill(behind);

    let wire = Wire::connect(&urls[leader]).await;
    let writers: Vec<_> =
        (0..4).map(|prefix| tokio::spawn(write_until_it_ends(wire.clone(), prefix))).collect();
    while count(&urls[leader], 0).await < 20 {}
    cluster.kill(follower);
    cluster.kill(leader);

    let mut written = Vec::new();
    for writer in writers {
        written.push(writer.await.expect("it ends with the server"));
    }

    // The flags of kubeadm's first node name no other member.
    assert_refuses(&mut bramble(&cluster.dir(behind)).spawn(), "one of several etcd members");
    cluster.set_setup(&Setup::bramble());
    cluster.start_with_command(behind, &[]);
    cluster.server(behind).kill();
    cluster.restart(behind);
    assert_logs(cluster.server(behind), WAITS);

    for at in [follower, leader] {
        cluster.restart(at);
        cluster.wait_all();
        for at in cluster.up() {
            for (prefix, written) in written.iter().enumerate() {
                assert!(count(&urls[at], prefix).await >= *written, "member {at} lacks writes");
            }
            assert_eq!(ids(&urls[at]).await, their_ids);
        }
    }
    assert_survives_a_loss(&mut cluster, follower).await;
}

/// Waits until all members vote, kills one, and writes at another.
async fn assert_survives_a_loss(cluster: &mut Cluster, lost: usize) {
    let wire = Wire::connect(&cluster.all_endpoints()[(lost + 1) % 3]).await;
    let begun = Instant::now();
    loop {
        let list = wire.cluster().member_list(MemberListRequest::default()).await.expect("a list");
        if list.into_inner().members.iter().all(|member| !member.is_learner) {
            break;
        }
        assert!(begun.elapsed() < PATIENCE, "a member gets no vote");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    // The change of voters must be committed, too.
    let put = PutRequest { key: "after".into(), ..PutRequest::default() };
    wire.kv().put(put.clone()).await.expect("written");
    cluster.kill(lost);
    while wire.kv().put(put.clone()).await.is_err() {
        assert!(begun.elapsed() < PATIENCE, "the others do not continue");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Returns three stopped members: one that was elected and found nobody to copy its data, its voter, and a third.
async fn elected_and_lost(etcd: &Setup) -> (Cluster, [usize; 3]) {
    let mut cluster = Cluster::start(etcd, 3);
    let elected = cluster.leader().await;
    let voter = (elected + 1) % 3;
    let third = (elected + 2) % 3;
    put(cluster.server(voter), "first");
    cluster.kill(voter);
    put(cluster.server(elected), "newest");
    cluster.kill(third);
    cluster.kill(elected);

    // The voter cannot take its place in the cluster: it has no usable folder for backups.
    cluster
        .set_setup(&Setup::bramble().arg("--backup-dir=/dev/null/backups").arg("--backup-schedule=@daily"));
    cluster.start_with_command(voter, &[]);
    cluster.set_setup(&Setup::bramble());
    cluster.start_with_command(elected, &[]);
    assert_refuses(cluster.server(voter), "/dev/null/backups");

    cluster.kill(voter);
    let wire = Wire::connect(&cluster.all_endpoints()[elected]).await;
    for _ in 0..20 {
        let alone = wire.kv().put(PutRequest { key: "alone".into(), ..PutRequest::default() }).await;
        assert!(alone.is_err(), "a write on one disk of three");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    cluster.kill(elected);
    cluster.start_with_command(voter, &[]);
    assert_logs(cluster.server(voter), "waiting for the member that this member voted for");
    cluster.kill(voter);
    (cluster, [elected, voter, third])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_majority_repeats_the_election_and_keeps_the_first_winner_out() {
    let (Some(_), Some(etcd)) = (Tools::found(), Setup::plain_etcd()) else { return };
    let (mut cluster, [elected, voter, third]) = elected_and_lost(&etcd).await;
    done(
        child::command(tools::bramblectl())
            .args(["set-aside", "--restore-etcd", "--data-dir"])
            .arg(cluster.dir(voter)),
    );

    cluster.restart(voter);
    cluster.restart(third);
    cluster.wait_all();
    assert_eq!(get(cluster.server(voter)), "newest");
    cluster.restart(elected);
    assert_refuses(cluster.server(elected), "was bootstrapped without the etcd data");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_elected_member_neither_serves_alone_nor_replaces_later_writes_of_etcd() {
    let (Some(_), Some(etcd)) = (Tools::found(), Setup::plain_etcd()) else { return };
    let (mut cluster, [elected, voter, third]) = elected_and_lost(&etcd).await;
    cluster.set_setup(&etcd);
    cluster.restart(voter);
    cluster.restart(third);
    cluster.wait_all();
    for value in ["back", "on", "etcd"] {
        put(cluster.server(voter), value);
    }

    cluster.server(voter).terminate(PATIENCE).expect("it stops");
    cluster.kill(voter);
    cluster.kill(third);
    cluster.set_setup(&Setup::bramble());
    cluster.start_with_command(elected, &[]);
    cluster.start_with_command(voter, &[]);
    assert_refuses(cluster.server(voter), "etcd has run since");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_restored_from_one_snapshot_begin_together() {
    let Some(tools) = Tools::found() else { return };
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let [file, other] = ["saved.db", "other.db"].map(|name| scratch.path().join(name));
    let mut cluster = Cluster::start(&Setup::bramble(), 3);
    for (value, file) in [("saved", &file), ("other", &other)] {
        put(cluster.server(0), value);
        tools.save(&mut Rng::from_seed(1), cluster.server(0), file);
    }

    let urls = cluster.peer_urls();
    let all: Vec<_> = urls.iter().enumerate().map(|(at, url)| format!("n{}={url}", at + 1)).collect();
    let restore = |cluster: &Cluster, at: usize, file: &Path| {
        let name = format!("n{}", at + 1);
        let all = all.join(",");
        let flags = ["--name", &name, "--initial-cluster", &all, "--initial-advertise-peer-urls", &urls[at]];
        restore_into(file, &cluster.dir(at), &flags);
    };

    for (at, file) in [&file, &file, &other].into_iter().enumerate() {
        cluster.kill(at);
        restore(&cluster, at, file);
    }

    cluster.restart(0);
    cluster.restart(2);
    assert_logs(cluster.server(2), "restored from a different snapshot");
    cluster.restart(1);
    assert_refuses(cluster.server(2), "was bootstrapped without the etcd data");

    cluster.kill(2);
    restore(&cluster, 2, &file);
    cluster.restart(2);
    cluster.wait_all();
    for at in 0..3 {
        assert_eq!(get(cluster.server(at)), "saved");
    }
    assert_survives_a_loss(&mut cluster, 0).await;

    // A later restore by bramblectl counts, although member/ and the notes of the election are still there.
    let image = scratch.path().join("later.image");
    put(cluster.server(1), "later");
    let mut save = child::command(tools::bramblectl());
    done(save.args(["--endpoints", &cluster.server(1).url, "snapshot", "save"]).arg(&image));
    cluster.kill(1);
    cluster.kill(2);
    for at in 0..3 {
        let mut restore = child::command(tools::bramblectl());
        done(restore.args(["snapshot", "restore"]).arg(&image).arg("--data-dir").arg(cluster.dir(at)));
        cluster.restart(at);
    }
    cluster.wait_all();
    for at in 0..3 {
        assert_eq!(get(cluster.server(at)), "later");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_several_members_continues_alone_only_when_forced() {
    let (Some(_), Some(etcd)) = (Tools::found(), Setup::plain_etcd()) else { return };
    let mut cluster = Cluster::start(&etcd, 2);
    put(cluster.server(0), "etcd");
    cluster.kill(0);
    cluster.kill(1);
    cluster.set_setup(&Setup::bramble());
    cluster.start_with_command(0, &[]);
    assert_logs(cluster.server(0), WAITS);

    cluster.kill(0);
    cluster.force_new(0);
    cluster.wait_all();
    assert_eq!(get(cluster.server(0)), "etcd");

    put(cluster.server(0), "alone");
    cluster.kill(0);
    cluster.restart(0);
    cluster.wait_all();
    assert_eq!(get(cluster.server(0)), "alone");
}

#[test]
fn an_empty_member_that_starts_first_copies_the_data() {
    let (Some(_), Some(etcd)) = (Tools::found(), Setup::plain_etcd()) else { return };
    let starts = [
        (Setup::bramble(), "not all members in --initial-cluster have started"),
        (Setup::bramble().arg("--wait-for-all-members=false"), "creating a new store"),
    ];

    for (setup, first_step) in starts {
        let mut cluster = Cluster::start(&etcd, 3);
        (0..3).for_each(|at| put(cluster.server(at), "etcd"));
        (0..3).for_each(|at| cluster.kill(at));

        cluster.wipe(2);
        cluster.set_setup(&setup);
        cluster.restart(2);
        assert_logs(cluster.server(2), first_step);

        cluster.restart(0);
        cluster.restart(1);
        cluster.wait_all();
        assert_eq!(get(cluster.server(2)), "etcd");
    }
}
