//! Runs the command line tools of etcd and Bramble as operators do.
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use bramble_tests::child;
use bramble_tests::process::Server;
use bramble_tests::rng::Rng;
use bramble_tests::tools;

use crate::content::Content;

/// Flags of etcdctl and bramblectl. A busy machine takes longer to hash a password than they wait by default.
pub const PATIENT: [&str; 2] = ["--dial-timeout=60s", "--command-timeout=60s"];

/// Returns the command that runs the newest etcdctl against a server.
pub fn etcdctl(server: &Server, arguments: &[&str]) -> Command {
    let mut command = child::command(tools::etcdctl_newest().expect("it was there"));
    command.args(["--endpoints", &server.url]).args(PATIENT).args(arguments);
    command
}

/// The paths of etcd's tools.
pub struct Tools {
    etcdctls: [PathBuf; 2],
    etcdutl: PathBuf,
}

impl Tools {
    /// Finds the tools. Returns `None` if one is missing.
    pub fn found() -> Option<Tools> {
        tools::etcd()?;
        let etcdctls = [tools::etcdctl_debian()?, tools::etcdctl_newest()?];
        Some(Tools { etcdctls, etcdutl: tools::etcdutl()? })
    }

    /// Finds the tools, with the etcdutl of etcd 3.5.
    pub fn with_old_etcdutl() -> Option<Tools> {
        Some(Tools { etcdutl: tools::etcdutl_old()?, ..Tools::found()? })
    }

    /// Runs `etcdctl snapshot save` with a random version of etcdctl.
    pub fn save(&self, rng: &mut Rng, server: &Server, file: &Path) {
        let program = rng.pick(&self.etcdctls);
        let mut command = child::command(program);
        command.env("ETCDCTL_API", "3").args(["--endpoints", &server.url, "snapshot", "save"]).arg(file);
        done(&mut command);
    }

    /// Runs `etcdutl snapshot status`, which checks every page of the file.
    pub fn status(&self, file: &Path, content: &Content) {
        let mut command = child::command(&self.etcdutl);
        command.args(["snapshot", "status", "-w", "json"]).arg(file);
        let printed: serde_json::Value = serde_json::from_slice(&done(&mut command).stdout).expect("JSON");
        assert_eq!(printed["totalKey"].as_u64(), Some(content.keys.len() as u64), "{printed}");
        assert_eq!(printed["version"], "3.6.0", "{printed}");
        assert!(
            printed["revision"].as_i64().is_some_and(|revision| revision <= content.revision),
            "{printed}"
        );

        // The size of the database, without the hash at the end of the file.
        let bytes = std::fs::metadata(file).expect("it was saved").len();
        assert_eq!(printed["totalSize"].as_u64().map(|bytes| bytes + 32), Some(bytes), "{printed}");
    }

    /// Runs `etcdutl snapshot restore` for a member with this peer port.
    pub fn restore(&self, file: &Path, dir: &Path, peer: u16) {
        let url = format!("http://127.0.0.1:{peer}");
        let mut command = child::command(&self.etcdutl);
        command.args(["snapshot", "restore"]).arg(file).arg("--data-dir").arg(dir);
        command.args(["--name", "n1", "--initial-cluster", &format!("n1={url}")]);
        command.args(["--initial-advertise-peer-urls", &url]);
        done(&mut command);
    }

    /// Runs `bramblectl import`.
    pub fn import(&self, file: &Path, dir: &Path, arguments: &[&str]) {
        done(&mut import(file, dir, arguments));
    }
}

/// Returns a `bramblectl import` that is not run yet.
pub fn import(file: &Path, dir: &Path, arguments: &[&str]) -> Command {
    let mut command = child::command(tools::bramblectl());
    command.arg("import").arg(file).arg("--data-dir").arg(dir).args(arguments);
    command
}

/// Runs a command that has to succeed.
pub fn done(command: &mut Command) -> Output {
    let output = command.output().expect("it runs");
    let printed = [&output.stdout[..], &output.stderr[..]].concat();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&printed));
    output
}

/// The public key of [`example_key`].
pub const EXAMPLE_RECIPIENT: &str = "age1zvkyg2lqzraa2lnjvqej32nkuu0ues2s82hzrye869xeexvn73equnujwj";

/// Returns a file with a private key of age.
pub fn example_key() -> PathBuf {
    bramble_tests::tools::workspace().join("tools/tests/golden/repository.key")
}
