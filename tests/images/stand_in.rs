//! etcd's procedure for a restore, with `bramblectl` under the names of etcd's tools, as in the container image.
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use bramble_tests::child;
use bramble_tests::cluster::Cluster;
use bramble_tests::process::{Server, Setup};
use bramble_tests::tools;

use crate::in_place::{WAITS, assert_logs, assert_refuses, get, put};
use crate::refused::snapshot;
use crate::tools::done;

fn linked(program: &Path, dir: &Path, name: &str) -> PathBuf {
    let link = dir.join(name);
    if !link.exists() {
        std::os::unix::fs::symlink(program, &link).expect("a link");
    }
    link
}

/// Returns a command line that runs in `dir`, and whose first word is `etcdctl` or `etcdutl`.
fn tool(dir: &Path, line: &str) -> Command {
    let mut words = line.split(' ');
    let mut command = child::command(linked(&tools::bramblectl(), dir, words.next().expect("a program")));
    command.current_dir(dir).args(words);
    command
}

fn save(dir: &Path, server: &Server) {
    put(server, "saved");
    done(&mut tool(dir, &format!("etcdctl --endpoints {} snapshot save saved.db", server.url)));
    put(server, "later");
}

#[test]
fn a_restored_member_folder_is_started_on_or_moved() {
    let Some(_) = tools::etcdctl_newest() else { return };
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let dir = scratch.path();
    let etcd = |name| Setup::bramble_at(&linked(&tools::bramble(), dir, "etcd")).data_dir(&dir.join(name));
    let rename = |from, to| fs::rename(dir.join(from), dir.join(to)).expect("moved");
    let restore = |line: &str| tool(dir, &format!("etcdutl snapshot restore {line}"));
    let fails = |line| !restore(line).output().expect("it runs").status.success();
    let server = etcd("data").start();
    save(dir, &server);
    assert!(fails("saved.db --data-dir data"), "the server runs there");
    drop(server);

    done(&mut restore("saved.db --data-dir new"));
    assert_eq!(get(&etcd("new").start()), "saved");

    done(&mut restore("saved.db --data-dir beside"));
    rename("data/member", "member.old");
    rename("beside/member", "data/member");
    let server = etcd("data").start();
    assert_eq!(get(&server), "saved");
    put(&server, "kept");
    drop(server);
    assert_eq!(get(&etcd("data/aside-1").start()), "later");
    assert!(fails("missing.db --data-dir data"));
    assert_eq!(get(&etcd("data").start()), "kept", "a restore counts once, and a failed one not at all");

    fs::create_dir(dir.join("data/member/restored.new")).expect("made");
    assert_refuses(&mut etcd("data").spawn(), "is an unfinished restore");
    snapshot(dir);
    done(&mut restore("snapshot.db --data-dir data"));
    let server = etcd("data").start();
    let found = done(&mut tool(dir, &format!("etcdctl --endpoints {} get lamp/199", server.url))).stdout;
    assert!(String::from_utf8_lossy(&found).contains("value 199") && get(&server).is_empty());
}

#[test]
fn the_members_are_those_that_the_restore_was_told() {
    let Some(_) = tools::etcdctl_newest() else { return };
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let dir = scratch.path();
    let mut cluster = Cluster::start(&Setup::bramble(), 3);
    save(dir, cluster.server(0));

    let urls = cluster.peer_urls();
    let all: Vec<_> = urls.iter().enumerate().map(|(at, url)| format!("n{at}={url}")).collect();
    let line = format!(
        "etcdutl snapshot restore saved.db --initial-cluster {} --initial-cluster-token t",
        all.join(",")
    );
    assert_eq!(tool(dir, &line).output().expect("it runs").status.code(), Some(2), "--name is missing");

    for (at, url) in urls.iter().enumerate() {
        cluster.kill(at);
        done(&mut tool(dir, &format!("{line} --name n{at} --initial-advertise-peer-urls {url}")));
        fs::rename(dir.join(format!("n{at}.etcd/member")), cluster.dir(at).join("member")).expect("moved");
    }

    // The flags of kubeadm's first node name no other member.
    cluster.start_with_command(0, &[]);
    assert_logs(cluster.server(0), WAITS);
    for at in [1, 2] {
        cluster.restart(at);
        cluster.wait_all();
        assert_eq!(get(cluster.server(at)), "saved");
    }
    put(cluster.server(0), "together");
    assert_eq!(get(cluster.server(2)), "together");
}

#[test]
fn a_runbook_that_takes_member_for_the_data_fails() {
    let (Some(_), Some(real)) = (tools::etcdctl_newest(), Setup::plain_etcd()) else { return };
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let dir = scratch.path();
    let etcd = |name| Setup::bramble_at(&linked(&tools::bramble(), dir, "etcd")).data_dir(&dir.join(name));
    let sh = |script| done(child::command("sh").current_dir(dir).args(["-ec", script]));

    put(&etcd("data").start(), "first");
    sh("mkdir new; cp -a data/member new; cp -r data whole");
    assert_refuses(&mut etcd("new").spawn(), "holds no data");
    assert_eq!(get(&etcd("whole").start()), "first");

    sh("rm -r data/member");
    assert_refuses(&mut etcd("data").spawn(), "was removed or replaced");
    assert_refuses(&mut real.data_dir(&dir.join("data")).spawn(), "roxy");
    sh("cp -a new/member data");
    assert_refuses(&mut etcd("data").spawn(), "was removed or replaced");
    done(child::command(tools::bramblectl()).current_dir(dir).args(["set-aside", "--data-dir=data"]));
    assert_eq!(get(&etcd("data").start()), "");

    if tools::require_namespaces() {
        sh("mkdir -p volume container/member");
        let mount =
            format!(r#"cd {} && mount --bind volume container/member && exec "$0" "$@""#, dir.display());
        assert_refuses(
            &mut etcd("container").through(&["unshare", "-m", "sh", "-c", &mount]).spawn(),
            "is a mount point",
        );
    }
}
