//! Real server processes: Bramble, and etcd as the reference, each on free loopback ports and with its own
//! directory. A server is ready when its log says so and its port accepts connections. Dropping a [`Server`]
//! kills that process, by its id, and removes the directory.
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use rustix::net::{self, AddressFamily, SocketFlags, SocketType};
use rustix::process::Signal;

use crate::child;
use crate::daemon::Daemon;
use crate::tools;

/// How long a server may take to become ready on a busy machine.
const READY_WITHIN: Duration = Duration::from_secs(120);

/// Linux's file system in memory.
const MEMORY: &str = "/dev/shm";
/// Servers reserve space for their logs; with less free memory than this, their data go to the disk.
const MEMORY_FREE_MIN_BYTES: u64 = 512 << 20;

/// The profile with etcd's timeouts. A measured profile would make the election timeout, the minimum TTL and the size of
/// the log depend on this machine's disk and on its load.
pub const DEVICE_PROFILE: &str = "--media=ssd";

/// The ports that servers get.
const PORTS: std::ops::Range<u32> = 12_000..32_000;

/// The kind of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The server under test, built from this workspace.
    Bramble,
    /// etcd, the reference.
    Etcd,
}

/// How to start a server.
#[derive(Clone, Debug)]
pub struct Setup {
    kind: Kind,
    pub(crate) program: PathBuf,
    scheme: &'static str,
    data_dir: Option<PathBuf>,
    scratch_in: Option<&'static str>,
    first_words: Vec<String>,
    arguments: Vec<String>,
    environment: Vec<(&'static str, String)>,
    /// A program with its arguments that becomes the server, such as `prlimit`.
    wrapper: Vec<String>,
    cgroup: Option<PathBuf>,
    host: IpAddr,
    /// The network namespace to start it in; `None` = this machine's own.
    net: Option<PathBuf>,
}

impl Setup {
    /// Returns settings for this workspace's server.
    pub fn bramble() -> Self {
        Setup::of(Kind::Bramble, tools::bramble())
    }

    /// Returns settings for the server of an earlier version.
    pub fn bramble_at(program: &Path) -> Self {
        Setup::of(Kind::Bramble, program.to_owned())
    }

    /// Returns settings for etcd without TLS, if this machine has it. Owners run it as [`crate::etcd::Etcd`] does.
    pub fn plain_etcd() -> Option<Self> {
        tools::etcd().map(|program| Setup::of(Kind::Etcd, program))
    }

    /// Returns settings for an etcd of another version.
    pub fn plain_etcd_at(program: &Path) -> Self {
        Setup::of(Kind::Etcd, program.to_owned())
    }

    fn of(kind: Kind, program: PathBuf) -> Self {
        let arguments = Vec::new();
        let environment = Vec::new();
        Setup {
            kind,
            program,
            scheme: "http",
            data_dir: None,
            scratch_in: None,
            first_words: Vec::new(),
            arguments,
            environment,
            wrapper: Vec::new(),
            cgroup: None,
            host: Ipv4Addr::LOCALHOST.into(),
            net: None,
        }
    }

    /// Adds an argument.
    pub fn arg(mut self, argument: impl Into<String>) -> Self {
        self.arguments.push(argument.into());
        self
    }

    /// Puts these words before all flags.
    pub fn begin_with(mut self, words: &[String]) -> Self {
        self.first_words = words.to_vec();
        self
    }

    /// Adds an environment variable.
    pub fn env(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.environment.push((name, value.into()));
        self
    }

    /// Listens with TLS; the arguments must name the certificates.
    pub fn https(mut self) -> Self {
        self.scheme = "https";
        self
    }

    /// Lets the server measure its device, as it does for users.
    pub fn probing_device(self) -> Self {
        self.arg("--media=auto")
    }

    /// Uses this directory instead of a new one, and leaves it there.
    pub fn data_dir(mut self, dir: &Path) -> Self {
        self.data_dir = Some(dir.to_path_buf());
        self
    }

    /// Starts it through a program that becomes the server, such as `prlimit`.
    pub fn through(mut self, words: &[&str]) -> Self {
        self.wrapper = words.iter().map(|word| (*word).to_owned()).collect();
        self
    }

    /// Starts it inside this cgroup.
    pub fn in_cgroup(mut self, folder: &Path) -> Self {
        self.cgroup = Some(folder.to_path_buf());
        self
    }

    /// Starts it in a network namespace, in which it has this address.
    pub(crate) fn in_net(mut self, net: &Path, host: IpAddr) -> Self {
        self.net = Some(net.to_path_buf());
        self.host = host;
        self
    }

    /// Returns the command. To start in a cgroup or a namespace, a helper program enters that and then
    /// becomes the server.
    fn command(&self) -> Command {
        let mut command = match (&self.cgroup, &self.net) {
            (None, None) => match self.wrapper.split_first() {
                Some((wrapper, words)) => {
                    let mut command = child::command(wrapper);
                    command.args(words).arg(&self.program);
                    command
                }
                None => child::command(&self.program),
            },
            (None, Some(net)) => {
                let mut command = child::command("nsenter");
                command.arg(format!("--net={}", net.display())).arg("--").arg(&self.program);
                command
            }
            (Some(folder), _) => {
                let mut command = child::command("sh");
                command
                    .args(["-c", r#"echo 0 > "$0/cgroup.procs" && exec "$@""#])
                    .arg(folder)
                    .arg(&self.program);
                command
            }
        };
        command.args(&self.first_words);
        command
    }

    /// Keeps the new data directory in memory if there is enough, so that comparisons of answers wait for no
    /// disk.
    pub fn in_memory(mut self) -> Self {
        let free = rustix::fs::statvfs(MEMORY).map_or(0, |fs| fs.f_bavail * fs.f_frsize);
        self.scratch_in = (free >= MEMORY_FREE_MIN_BYTES).then_some(MEMORY);
        self
    }

    /// Starts the server on free ports and waits until it serves. Panics with its log if it does not.
    pub fn start(self) -> Server {
        let ports = (free_port(), free_port());
        self.start_on(ports)
    }

    /// Starts the server on these ports (client, peer), so that clients find it again after a restart.
    pub fn start_on(self, ports: (u16, u16)) -> Server {
        let mut server = self.spawn_on(ports.0, ports.1);
        server.wait_ready();
        server
    }

    /// Starts the server without waiting, for tests in which it has to fail.
    pub fn spawn(self) -> Server {
        self.spawn_on(free_port(), free_port())
    }

    fn has_flag(&self, name: &str) -> bool {
        self.arguments.iter().any(|argument| argument.starts_with(name))
    }

    pub(crate) fn spawn_on(self, client: u16, peer: u16) -> Server {
        let scratch = match self.scratch_in {
            Some(dir) => tempfile::tempdir_in(dir),
            None => tempfile::tempdir(),
        };
        let scratch = scratch.expect("a temporary directory");
        let data_dir = self.data_dir.clone().unwrap_or_else(|| scratch.path().join("data"));
        let log = scratch.path().join("log");
        let url = format!("{}://{}:{client}", self.scheme, self.host);
        let peer_url = format!("http://{}:{peer}", self.host);

        let initial = format!("n1={peer_url}");
        // With a peer listener, Bramble waits for the other members before it starts. Without one, it runs
        // alone.
        let has_peers = self.has_flag("--listen-peer-urls");
        let peers: &[&str] = if self.kind == Kind::Etcd || has_peers {
            &["--listen-peer-urls", &peer_url, "--initial-cluster", &initial]
        } else {
            &[]
        };

        let needs_profile = self.kind == Kind::Bramble && !self.has_flag("--media");

        let mut command = self.command();
        command
            .args(["--name", "n1", "--data-dir"])
            .arg(&data_dir)
            .args(["--listen-client-urls", &url, "--advertise-client-urls", &url])
            .args(["--initial-advertise-peer-urls", &peer_url])
            .args(peers)
            .args(needs_profile.then_some(DEVICE_PROFILE))
            .args(&self.arguments)
            .envs(self.environment.iter().map(|(name, value)| (name, value)));

        let daemon = Daemon::spawn(&mut command, &log);
        let started = Instant::now();
        Server {
            kind: self.kind,
            daemon,
            url,
            data_dir,
            host: self.host,
            ports: (client, peer),
            started,
            _scratch: scratch,
        }
    }
}

/// A running server.
#[derive(Debug)]
pub struct Server {
    /// Bramble or etcd.
    pub kind: Kind,
    /// The client URL.
    pub url: String,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The client and the peer port.
    pub ports: (u16, u16),
    /// When it was started.
    pub started: Instant,
    host: IpAddr,
    pub(crate) daemon: Daemon,
    _scratch: tempfile::TempDir,
}

impl Server {
    /// Returns the address of the client listener.
    pub fn address(&self) -> SocketAddr {
        SocketAddr::new(self.host, self.ports.0)
    }

    /// Returns everything that the server has printed.
    pub fn log(&self) -> String {
        self.daemon.log()
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.daemon.pid()
    }

    /// Sends SIGTERM and waits. Returns `None` if the server still runs after `within`.
    pub fn terminate(&mut self, within: Duration) -> Option<ExitStatus> {
        self.daemon.signal(Signal::TERM);
        self.wait_exit(within)
    }

    /// Suspends the process (SIGSTOP).
    pub fn pause(&self) {
        self.daemon.signal(Signal::STOP);
    }

    /// Resumes it after [`Server::pause`].
    pub fn resume(&self) {
        self.daemon.signal(Signal::CONT);
    }

    /// Kills the process and its children (SIGKILL), and waits for its end.
    pub fn kill(&mut self) {
        self.daemon.kill_with_children();
    }

    /// Waits for the end of the process. Returns `None` if it still runs after `within`.
    pub fn wait_exit(&mut self, within: Duration) -> Option<ExitStatus> {
        let deadline = Instant::now() + within;
        loop {
            if let Some(status) = self.daemon.exit_status() {
                return Some(status);
            }
            if Instant::now() >= deadline {
                return None;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Whether the process still runs.
    pub fn alive(&mut self) -> bool {
        self.daemon.exit_status().is_none()
    }

    pub(crate) fn wait_ready(&mut self) {
        let deadline = self.started + READY_WITHIN;
        loop {
            let is_ready = self.log().contains("ready to serve client requests");
            if is_ready && TcpStream::connect_timeout(&self.address(), Duration::from_secs(1)).is_ok() {
                return;
            }

            let gone = !self.alive();
            if gone || Instant::now() >= deadline {
                let what = if gone { "ended" } else { "is not ready" };
                panic!("{:?} {what}; its log:\n{}", self.kind, self.log());
            }

            // Each look reads the whole log, so a slow start gets fewer of them.
            let pause = self.started.elapsed() / 50;
            std::thread::sleep(pause.clamp(Duration::from_millis(2), Duration::from_millis(20)));
        }
    }
}

/// Returns a free port below the range that the kernel assigns to outgoing connections. Each process begins
/// to count at a different port.
pub fn free_port() -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    for _ in PORTS {
        let next = NEXT.fetch_add(1, Ordering::Relaxed);
        let port = PORTS.start + (std::process::id().wrapping_mul(97) + next) % (PORTS.end - PORTS.start);
        let port = u16::try_from(port).expect("the range holds ports");
        if is_free(port).expect("this machine has sockets") {
            return port;
        }
    }
    panic!("every port is taken")
}

/// Binds without listening: a process that another thread starts meanwhile inherits this socket until it
/// becomes its own program, and an inherited listener would keep the port in use.
fn is_free(port: u16) -> rustix::io::Result<bool> {
    let tried = net::socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    net::sockopt::set_socket_reuseaddr(&tried, true)?;
    Ok(net::bind(&tried, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, port)).is_ok())
}
