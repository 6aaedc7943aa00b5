//! Backups over SFTP: OpenSSH's own server, the failures of the real `ssh`, and the end of its process.
use std::fs;
use std::process::Stdio;
use std::time::{Duration, Instant};

use bramble_tests::child;
use bramble_tests::tools;

use crate::remote::{PATIENCE, Remote, filled_member, goes_there_and_back};
use crate::tools::done;

/// Returns a place where `ssh` runs `script` in the place's directory, and then `sftp-server`.
fn openssh(script: &str) -> Option<Remote> {
    let server = tools::sftp_server()?;
    let mut remote = Remote::at(String::new());
    let dir = remote.dir.path().display().to_string();
    remote.url = format!("sftp://pi@127.0.0.1{dir}/to/backups");
    remote.replace_ssh(&format!("cd {dir}\n{script}\nexec {}", server.display()));
    Some(remote)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_go_to_openssh_and_back_and_are_private() {
    let Some(remote) = openssh("umask 022") else { return };
    goes_there_and_back(&remote).await;
    let open = done(child::command("find").arg(remote.dir.path().join("to")).args(["-perm", "/077"]));
    assert_eq!(String::from_utf8_lossy(&open.stdout), "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_sftp_server_fails_the_save() {
    let Some(remote) = openssh("trap '' XFSZ; [ -e room ] || ulimit -f 0") else { return };
    let (server, _) = filled_member().await;
    remote.assert_refused(&mut remote.save(&server), &["disk is full", "free up space"]);
    fs::write(remote.dir.path().join("room"), "").expect("written");
    done(&mut remote.save(&server));
    done(&mut remote.bramblectl(&["snapshot", "verify", &remote.url]));
}

#[test]
fn a_failed_login_names_its_cause() {
    let Some(remote) = Remote::sftp() else { return };
    let file = |name: &str| remote.keys.as_ref().expect("keys").path().join(name);
    let read = |name: &str| fs::read_to_string(file(name)).expect("there");
    remote.assert_refused(remote.list().env("PATH", "/nowhere"), &["apt install openssh-client"]);

    let known = read("known_hosts");
    fs::write(file("known_hosts"), "").expect("written");
    remote.assert_refused(&mut remote.list(), &["host key of 127.0.0.1 is unknown", "`ssh -p "]);
    fs::write(file("known_hosts"), known.replace(&read("host.pub"), &read("user.pub"))).expect("written");
    remote.assert_refused(&mut remote.list(), &["has changed", "ssh-keygen"]);
    fs::write(file("known_hosts"), known).expect("written");

    let other_key = read("config").replace("/user\n", "/host\nIdentitiesOnly yes\n");
    fs::write(file("config"), other_key).expect("written");
    remote.assert_refused(&mut remote.list(), &["login was refused", "ssh-copy-id"]);
}

#[test]
fn ssh_and_its_children_end_with_a_killed_bramblectl() {
    let Some(remote) = openssh("sleep 100 & echo $$ $! >new; mv new pids; wait") else { return };
    let wait_until = |what: &str, is_true: &dyn Fn() -> bool| {
        let begun = Instant::now();
        while !is_true() {
            assert!(begun.elapsed() < PATIENCE, "{what}");
            std::thread::sleep(Duration::from_millis(20));
        }
    };

    let pids = remote.dir.path().join("pids");
    let mut list = remote.list().stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it runs");
    wait_until("ssh does not start", &|| pids.exists());
    list.kill().expect("killed");
    list.wait().expect("it ended");
    for pid in fs::read_to_string(pids).expect("written").split_whitespace() {
        let runs =
            || fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "));
        wait_until("a process is left behind", &|| !runs());
    }
}
