//! Commands that run in the background of a test, and the cluster that they run against.
use std::process::Command;

use bramble_tests::daemon::Daemon;
use bramble_tests::etcd::Etcd;
use bramble_tests::process::Setup;
use bramble_tests::tools;
use bramble_tests::wait::{retry, until};
use tempfile::TempDir;

/// The working directory of commands, which also has their logs.
pub struct Folder(TempDir);

impl Folder {
    pub fn new() -> Folder {
        Folder(tempfile::tempdir().expect("a temporary directory"))
    }

    /// Starts a command in this directory.
    pub fn start(&self, name: &str, mut command: Command) -> Daemon {
        Daemon::spawn(command.current_dir(self.0.path()), &self.0.path().join(format!("{name}.log")))
    }

    pub fn write(&self, name: &str, text: &str) {
        std::fs::write(self.0.path().join(name), text).expect("a file of the test");
    }

    pub fn has(&self, name: &str) -> bool {
        self.0.path().join(name).exists()
    }
}

/// Starts three members with TLS and users. A login that is not used expires within three seconds.
pub fn with_short_logins(setup: Option<Setup>) -> Option<Etcd> {
    tools::etcdctl_newest()?;
    let mut etcd = Etcd::start_with(setup?.arg("--auth-token-ttl=2").arg("--bcrypt-cost=4"), 3);
    etcd.enable_users();
    Some(etcd)
}

/// Waits until a login that begins now, and is not used, has expired.
pub fn outlast_logins() {
    std::thread::sleep(std::time::Duration::from_secs(4));
}

/// Runs an etcdctl command that is safe to repeat, with the members that a test never stops.
pub fn ask_survivors(etcd: &Etcd, words: &[&str]) -> String {
    let survivors = format!("--endpoints={}", etcd.endpoints()[1..].join(","));
    retry("the other members serve", || {
        let mut command = bramble_tests::child::command(tools::etcdctl_newest().expect("it was found"));
        let output = command.args(etcd.credentials()).arg(&survivors).args(words).output().expect("it runs");
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).into_owned());
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    })
}

/// Waits until a command has printed a text so often. The command must not end before.
pub fn printed(command: &mut Daemon, text: &str, times: usize) {
    until(&format!("{text:?} is printed {times} times"), || {
        let has_ended = command.exit_status().is_some();
        let is_done = command.log().matches(text).count() >= times;
        assert!(is_done || !has_ended, "it has ended without {text:?}: {}", command.log());
        is_done
    });
}

/// Waits for the end of a command, and returns its exit code.
pub fn exit_code(command: &mut Daemon) -> Option<i32> {
    retry("the command ends", || command.exit_status().ok_or_else(|| command.log())).code()
}
