//! A real `bramble-witness` process, and the commands with which an operator adds it and looks at the cluster.
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::child;
use crate::daemon::Daemon;
use crate::networks::Networks;
use crate::process::free_port;
use crate::tools;
use crate::wait::{retry, until};

/// A witness. It keeps its address and its directory while it is stopped. Dropping it kills the process.
pub struct Witness {
    /// Where it listens.
    pub address: SocketAddr,
    /// The `bramble-witness` that it runs from its next start on.
    pub program: PathBuf,
    /// The file of its network namespace, if it has one.
    net: Option<PathBuf>,
    daemon: Option<Daemon>,
    folder: tempfile::TempDir,
}

impl Witness {
    /// Starts a witness on loopback.
    pub fn start() -> Witness {
        Witness::start_at(Witness::program(), (Ipv4Addr::LOCALHOST, free_port()).into(), None)
    }

    /// Starts a witness in the namespace with this number.
    pub fn start_in(networks: &Networks, at: usize) -> Witness {
        Witness::start_program_in(Witness::program(), networks, at)
    }

    /// Like [`Witness::start_in`], with another version of the program.
    pub fn start_program_in(program: PathBuf, networks: &Networks, at: usize) -> Witness {
        Witness::start_at(program, (networks.host(at), free_port()).into(), Some(networks.file(at)))
    }

    fn start_at(program: PathBuf, address: SocketAddr, net: Option<PathBuf>) -> Witness {
        let mut witness = Witness {
            address,
            program,
            net,
            folder: tempfile::tempdir().expect("a directory"),
            daemon: None,
        };
        witness.restart();
        witness
    }

    /// Returns the program under test.
    pub fn program() -> PathBuf {
        tools::bramble().with_file_name("bramble-witness")
    }

    /// Returns its data directory.
    pub fn dir(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    /// Returns its process id.
    pub fn pid(&self) -> u32 {
        self.daemon.as_ref().expect("it runs").pid()
    }

    /// Starts it again, and waits until it listens.
    pub fn restart(&mut self) {
        self.kill();
        let mut command =
            child::command(if self.net.is_some() { Path::new("nsenter") } else { Path::new("env") });
        command.args(self.net.iter().map(|net| format!("--net={}", net.display())));
        command
            .arg(&self.program)
            .arg("--data-dir")
            .arg(self.dir())
            .arg(format!("--listen={}", self.address));

        let daemon = self.daemon.insert(Daemon::spawn(&mut command, &self.folder.path().join("log")));
        until("the witness listens", || daemon.log().contains("listening at"));
    }

    /// Ends it with SIGKILL.
    pub fn kill(&mut self) {
        self.daemon = None;
    }

    /// Runs one of its commands, and returns the output.
    pub fn run(&self, words: &[&str]) -> String {
        let output = child::command(&self.program).args(words).arg("--data-dir").arg(self.dir()).output();
        let output = output.expect("it runs");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Returns the arguments of the `bramblectl` command that `invite` prints.
    pub fn invite(&self) -> String {
        self.run(&["invite"]).trim().strip_prefix("bramblectl ").expect("a command").to_owned()
    }

    /// Adds it to the cluster of this member, and waits until either member may fail.
    pub fn add_to(&self, url: &str) {
        let command = self.invite();
        retry("the witness is added", || bramblectl(url, &command));
        until_protected(url);
    }
}

/// Runs `bramblectl`, and returns its output, or everything that it has printed if it fails.
pub fn bramblectl(url: &str, line: &str) -> Result<String, String> {
    let output =
        child::command(tools::bramblectl()).args(["--endpoints", url]).args(line.split(' ')).output();
    let output = output.expect("it runs");
    let [text, errors] =
        [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    if output.status.success() { Ok(text) } else { Err(text + &errors) }
}

/// Waits until `bramblectl status` says that the cluster tolerates the failure of a member.
pub fn until_protected(url: &str) {
    retry("the cluster tolerates a failure", || {
        let text = bramblectl(url, "status -o json")?;
        let told: Value = serde_json::from_str(&text).map_err(|_| text.clone())?;
        told.to_string().contains(r#""tolerated_failures":1"#).then_some(()).ok_or(text)
    });
}

/// Waits until `bramblectl status` prints this text, and returns all that it prints.
pub fn until_status_says(url: &str, wanted: &str) -> String {
    retry(wanted, || {
        let text = bramblectl(url, "status").unwrap_or_else(|text| text);
        if text.contains(wanted) { Ok(text) } else { Err(text) }
    })
}
