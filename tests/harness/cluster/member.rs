//! One member of a test cluster: its addresses, its disk and its process.
use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::Command;

use crate::daemon::{Daemon, Signal};
use crate::process::{Server, Setup, free_port};

/// A member. It keeps its ports, its data and its last log while it is stopped.
pub struct Member {
    /// Its `--name`, unless a typed command starts it.
    pub name: String,
    /// The arguments of the last typed command, which a restart repeats.
    pub line: String,
    /// `NAME=VALUE` for the typed command.
    pub environment: Vec<String>,
    /// The host name of its machine, for typed commands.
    pub host_name: String,
    /// The working directory of its machine.
    pub(super) home: PathBuf,
    /// `None` if the server chooses its data directory.
    pub(super) dir: Option<PathBuf>,
    pub(super) client_port: u16,
    pub(super) peer_port: u16,
    peer_scheme: &'static str,
    host: IpAddr,
    process: Option<Process>,
    last_log: String,
}

enum Process {
    /// The harness has chosen the flags, so it knows how to reach the server.
    Configured(Server),
    /// The test has given the whole command.
    Typed(Daemon),
}

impl Member {
    /// Returns a member that does not run yet, with free ports, and creates `home`.
    pub fn new(name: String, home: PathBuf, host: IpAddr, peer_scheme: &'static str) -> Member {
        fs::create_dir_all(&home).expect("a directory");

        Member {
            dir: Some(home.join(&name)),
            name,
            line: String::new(),
            environment: Vec::new(),
            host_name: String::new(),
            home,
            client_port: free_port(),
            peer_port: free_port(),
            peer_scheme,
            host,
            process: None,
            last_log: String::new(),
        }
    }

    /// Returns its client URL without TLS.
    pub fn client_url(&self) -> String {
        format!("http://{}:{}", self.host, self.client_port)
    }

    /// Returns its peer URL.
    pub fn peer_url(&self) -> String {
        format!("{}://{}:{}", self.peer_scheme, self.host, self.peer_port)
    }

    /// Returns its entry in `--initial-cluster`.
    pub fn initial_entry(&self) -> String {
        format!("{}={}", self.name, self.peer_url())
    }

    /// Gives it another peer URL for its next start, and returns that.
    pub fn change_peer_url(&mut self) -> String {
        self.peer_port = free_port();
        self.peer_url()
    }

    /// Returns its data directory. One that the server chooses must exist.
    pub fn dir(&self) -> PathBuf {
        self.dir.clone().unwrap_or_else(|| {
            let mut paths =
                fs::read_dir(&self.home).expect("a directory").flatten().map(|entry| entry.path());
            paths.find(|path| path.extension().is_some_and(|end| end == "bramble")).expect("a data directory")
        })
    }

    /// Returns the flags with its name and its peer URL.
    pub fn peer_flags(&self) -> [String; 3] {
        let url = self.peer_url();
        [
            format!("--name={}", self.name),
            format!("--listen-peer-urls={url}"),
            format!("--initial-advertise-peer-urls={url}"),
        ]
    }

    pub(super) fn start(&mut self, setup: Setup, flags: &[String]) {
        self.stop(Signal::KILL);

        let setup = self.peer_flags().iter().chain(flags).fold(setup.data_dir(&self.dir()), Setup::arg);
        self.process = Some(Process::Configured(setup.spawn_on(self.client_port, self.peer_port)));
    }

    /// Starts it with exactly this command, in place of the process that runs.
    pub fn start_typed(&mut self, command: &mut Command) {
        self.stop(Signal::KILL);
        self.process = Some(Process::Typed(Daemon::spawn(command, &self.home.join("log"))));
    }

    /// Ends its process, if it has one, and waits for that.
    pub fn stop(&mut self, signal: Signal) {
        if let Some(daemon) = self.daemon_mut() {
            if signal == Signal::KILL {
                // As under systemd. The check of a backup would otherwise keep writing to the data directory.
                daemon.kill_with_children();
            } else {
                daemon.stop(signal);
            }
            self.last_log = daemon.log();
        }
        self.process = None;
    }

    /// Returns whether it was started, and the test has not stopped it.
    pub fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// Returns whether no process of it runs.
    pub fn has_ended(&mut self) -> bool {
        self.daemon_mut().is_none_or(|daemon| daemon.exit_status().is_some())
    }

    /// Returns the exit code of a process that has ended by itself.
    pub fn exit_code(&mut self) -> Option<i32> {
        self.daemon_mut()?.exit_status()?.code()
    }

    /// Returns its output since its last start.
    pub fn log(&self) -> String {
        if self.is_up() { self.daemon().log() } else { self.last_log.clone() }
    }

    /// Returns the process of a member that is up.
    pub fn daemon(&self) -> &Daemon {
        match self.process.as_ref().expect("the member is up") {
            Process::Configured(server) => &server.daemon,
            Process::Typed(daemon) => daemon,
        }
    }

    fn daemon_mut(&mut self) -> Option<&mut Daemon> {
        match self.process.as_mut()? {
            Process::Configured(server) => Some(&mut server.daemon),
            Process::Typed(daemon) => Some(daemon),
        }
    }

    pub(super) fn server(&self) -> Option<&Server> {
        match self.process.as_ref()? {
            Process::Configured(server) => Some(server),
            Process::Typed(_) => None,
        }
    }

    pub(super) fn server_mut(&mut self) -> Option<&mut Server> {
        match self.process.as_mut()? {
            Process::Configured(server) => Some(server),
            Process::Typed(_) => None,
        }
    }
}
