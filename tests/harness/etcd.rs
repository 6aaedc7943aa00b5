//! etcd as its owners run it. kubeadm gives it TLS between all parties, and requires client certificates.
//!
//! Tests of `bramblectl` against etcd use this. [`Setup::plain_etcd`] is for comparisons of the two servers' answers.
use std::process::Command;

use crate::certs::Certs;
use crate::cluster::Cluster;
use crate::process::Setup;
use crate::wire::Wire;
use crate::{child, tools};

/// The value for `--user` after [`Etcd::enable_users`].
pub const ROOT_LOGIN: &str = "root:secret";

/// A running cluster. Dropping it kills the members.
pub struct Etcd {
    /// Stops and restarts the members.
    pub cluster: Cluster,
    /// The certificates of the members and of a client.
    pub certs: Certs,
    has_users: bool,
    _certs_folder: tempfile::TempDir,
}

impl Etcd {
    /// Starts this many members of the reference version, if this machine has it and its etcdctl.
    pub fn start(members: usize) -> Option<Etcd> {
        tools::etcdctl_newest()?;
        Some(Etcd::start_with(Setup::plain_etcd()?, members))
    }

    /// Like [`Etcd::start`], for another version, further flags, or Bramble in etcd's place.
    pub fn start_with(setup: Setup, members: usize) -> Etcd {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let certs = Certs::make(folder.path());

        let flags = [certs.server_flags(), certs.peer_flags()].concat();
        let setup = flags.into_iter().fold(setup.https(), Setup::arg);
        Etcd {
            cluster: Cluster::start_secured(&setup, members),
            certs,
            has_users: false,
            _certs_folder: folder,
        }
    }

    /// Turns authentication on. The client's certificate belongs to no user, so the commands of this type then log in.
    pub fn enable_users(&mut self) {
        for words in
            [&["user", "add", ROOT_LOGIN][..], &["user", "grant-role", "root", "root"], &["auth", "enable"]]
        {
            self.ask(words);
        }
        self.has_users = true;
    }

    /// Returns the client URLs of all members, also of the stopped ones.
    pub fn endpoints(&self) -> Vec<String> {
        self.cluster.all_endpoints().iter().map(|url| url.replacen("http", "https", 1)).collect()
    }

    /// Returns the flags that etcdctl and `bramblectl` need besides `--endpoints`.
    pub fn credentials(&self) -> Vec<String> {
        let mut flags = vec![
            format!("--cacert={}", self.certs.authority.display()),
            format!("--cert={}", self.certs.client_cert.display()),
            format!("--key={}", self.certs.client_key.display()),
        ];
        if self.has_users {
            flags.push(format!("--user={ROOT_LOGIN}"));
        }
        flags
    }

    /// Returns the flags with which etcdctl and `bramblectl` reach all members.
    pub fn flags(&self) -> Vec<String> {
        let mut flags = self.credentials();
        flags.push(format!("--endpoints={}", self.endpoints().join(",")));
        flags
    }

    /// Returns a `bramblectl` command for all members.
    pub fn bramblectl(&self, words: &[&str]) -> Command {
        let mut command = child::command(tools::bramblectl());
        command.args(self.flags()).args(words);
        command
    }

    /// Returns an etcdctl command for all members.
    pub fn etcdctl(&self, words: &[&str]) -> Command {
        let mut command = child::command(tools::etcdctl_newest().expect("the start has found it"));
        // A busy machine takes longer to hash a password than etcdctl waits by default.
        command.args(self.flags()).args(["--dial-timeout=60s", "--command-timeout=60s"]).args(words);
        command
    }

    /// Runs an etcdctl command that has to succeed, and returns its output.
    pub fn ask(&self, words: &[&str]) -> String {
        let output = self.etcdctl(words).output().expect("it runs");
        assert!(output.status.success(), "etcdctl {words:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Connects to one member with the client's certificate, and without a login.
    pub async fn wire(&self, at: usize) -> Wire {
        Wire::connect_as(&self.endpoints()[at], &self.certs, "client").await
    }
}
