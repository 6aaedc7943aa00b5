//! A Docker of the test's own, with a folder in which its commands run.
use std::fs;
use std::net::UdpSocket;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use bramble_tests::daemon::Daemon;
use bramble_tests::wait::retry_for;
use bramble_tests::{networks, tools};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::machine::removed;
use crate::{package, prepared, processor};

/// How long anything may take on a busy machine.
const WITHIN: Duration = Duration::from_secs(180);
pub const IMAGE: &str = concat!("localhost/bramble:", env!("CARGO_PKG_VERSION"));

/// Dropping it ends the daemon and its containers, and forgets their data.
pub struct Docker {
    daemon: Daemon,
    cgroup: String,
    folder: TempDir,
    packages: &'static Path,
}

impl Docker {
    /// Starts a daemon that has no image yet.
    pub fn start() -> Option<Docker> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        tools::docker()?;
        let compose = tools::docker_compose()?;
        let (_, packages) = prepared()?;

        let folder = tempfile::tempdir().expect("a folder");
        let plugins = folder.path().join("client/cli-plugins");
        fs::create_dir_all(&plugins).expect("a folder");
        symlink(compose, plugins.join("docker-compose")).expect("a link");

        let cgroup =
            format!("bramble-docker-{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
        let mut command = Command::new(tools::workspace().join("tests/packages/docker/dockerd"));
        let daemon = Daemon::spawn(command.arg(folder.path()).arg(&cgroup), &folder.path().join("log"));
        let docker = Docker { daemon, cgroup, folder, packages };
        retry_for(WITHIN, "the daemon's socket", || {
            docker.path("socket").metadata().map_err(|why| why.to_string())
        });
        docker.until("docker info");
        Some(docker)
    }

    /// Starts a daemon that has the image under test.
    pub fn with_image() -> Option<Docker> {
        let docker = Docker::start()?;
        docker.load_image();
        Some(docker)
    }

    /// Makes [`IMAGE`] name the image under test.
    pub fn load_image(&self) {
        let image = package(self.packages, &format!("_{}.oci.tar", processor())).expect("an image");
        self.sh(&format!("docker load -i {}", self.packages.join(image).display()));
    }

    /// Returns the path of a file in the folder of the commands.
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Binds a socket on the daemon's network, which containers with `--network host` share.
    pub fn bind_udp(&self, address: &'static str) -> UdpSocket {
        let network = format!("/proc/{}/ns/net", self.daemon.pid());
        let binding = std::thread::spawn(move || {
            networks::enter(network.as_ref());
            UdpSocket::bind(address).expect("a free port")
        });
        binding.join().expect("a socket")
    }

    /// Runs a command line on the daemon's network, where the published ports are. `$IMAGE` is [`IMAGE`].
    fn run(&self, line: &str) -> Output {
        let mut shell = Command::new("nsenter");
        shell.arg(format!("--net=/proc/{}/ns/net", self.daemon.pid()));
        shell.args(["timeout", "600", "bash", "-eo", "pipefail", "-c", line]).current_dir(self.folder.path());

        shell.env_clear().env("PATH", "/usr/bin:/bin").env("IMAGE", IMAGE);
        shell.env("DOCKER_HOST", format!("unix://{}", self.path("socket").display()));
        shell.env("DOCKER_CONFIG", self.path("client"));
        shell.stdin(Stdio::null()).output().expect("Linux has nsenter")
    }

    /// Runs a command line, which must succeed, and returns what it prints.
    pub fn sh(&self, line: &str) -> String {
        let output = self.run(line);
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{line}\n{printed}{}", String::from_utf8_lossy(&output.stderr));
        printed.trim().to_owned()
    }

    /// Waits until a command line succeeds, and returns what it prints.
    pub fn until(&self, line: &str) -> String {
        retry_for(WITHIN, line, || match self.run(line) {
            output if output.status.success() => {
                Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
            }
            output => Err(format!("{output:?}")),
        })
    }

    /// Waits until Docker's own health check of a container passes, in a run that has begun after this call.
    pub fn is_healthy(&self, container: &str) {
        let health = format!("docker inspect --format '{{{{json .State.Health}}}}' {container}");
        let before = self.sh(&format!("{health} | jq '.Log[-1].Start'"));
        self.until(&format!("{health} | jq -e '.Log[-1] | .Start != {before} and .ExitCode == 0'"));
    }
}

impl Drop for Docker {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let logs =
                self.run("for id in $(docker ps -aq); do echo \"--- $id\"; docker logs -n 15 $id 2>&1; done");
            eprintln!("{}", String::from_utf8_lossy(&logs.stdout));
        }

        // The kernel ends all processes of the namespace with its first.
        self.daemon.stop(Signal::KILL);
        let deadline = Instant::now() + WITHIN;
        let root = Path::new("/sys/fs/cgroup");
        let hierarchies = fs::read_dir(root).into_iter().flatten().flatten().map(|entry| entry.path());
        for cgroup in hierarchies.chain([root.to_owned()]).map(|hierarchy| hierarchy.join(&self.cgroup)) {
            while cgroup.exists() && !removed(&cgroup) && Instant::now() < deadline {
                std::thread::sleep(Duration::from_millis(20));
            }
        }
    }
}
