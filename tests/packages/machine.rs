//! A machine of its own for the packages: a program as process 1 of new namespaces.
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use bramble_tests::tools::workspace;
use bramble_tests::wait::retry_for;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

/// How long anything may take on a busy machine.
const WITHIN: Duration = Duration::from_secs(180);
const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";

/// Dropping it ends all its processes and forgets what they have written.
pub struct Machine {
    start: Child,
    /// The process id of the first program.
    first: Pid,
    cgroup: PathBuf,
    _scratch: TempDir,
}

impl Machine {
    /// Boots the Debian in this folder.
    pub fn boot(debian: &Path, packages: &Path) -> Machine {
        let systemd = ["/lib/systemd/systemd", "--unit=basic.target", "--show-status=no"];
        let machine = Machine::start(debian, packages, "0:0", &systemd);
        machine.until("systemctl is-system-running | grep -qx 'running\\|degraded'");
        machine
    }

    /// Starts a program in a copy of this folder. It also sees the folder of the packages, as `/packages`.
    pub fn start(root: &Path, packages: &Path, user: &str, program: &[&str]) -> Machine {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        // With version 1, the folder of version 2 lies beside those of the controllers.
        let mounts = ["/sys/fs/cgroup/unified", "/sys/fs/cgroup"].map(Path::new);
        let mount = mounts.into_iter().find(|mount| mount.join("cgroup.procs").exists()).expect("cgroups");
        let cgroup = mount.join(format!("bramble-packages-{}-{number}", std::process::id()));
        std::fs::create_dir(&cgroup).expect("root may make a cgroup");

        let scratch = tempfile::tempdir().expect("a folder");
        let mut start = Command::new(workspace().join("tests/packages/start"));
        start.args([root, scratch.path(), packages, &cgroup]).arg(user).args(program);
        let mut start = start.stdout(Stdio::piped()).spawn().expect("bash runs");
        let mut line = String::new();
        let output = start.stdout.take().expect("it was asked for");
        BufReader::new(output).read_line(&mut line).expect("its output is text");

        let first = line.trim().parse().ok().and_then(Pid::from_raw).expect("it prints the process id");
        let machine = Machine { start, first, cgroup, _scratch: scratch };
        // Before that, a command would run on the machine of the test.
        let name = program[0].rsplit('/').next().expect("a path has a last part");
        let running = PathBuf::from(format!("/proc/{}/comm", first.as_raw_nonzero()));
        wait(name, || std::fs::read_to_string(&running).is_ok_and(|running| running.trim() == name));
        machine
    }

    /// Returns the path at which the test sees the machine's files.
    pub fn root(&self) -> PathBuf {
        PathBuf::from(format!("/proc/{}/root", self.first.as_raw_nonzero()))
    }

    /// Runs a program in the machine, as root.
    pub fn run(&self, program: &[&str]) -> Output {
        self.enter(&["--all", "--root", "--wd"], program)
    }

    /// Gives the machine an address besides 127.0.0.1. Only its own programs reach it.
    pub fn add_address(&self, address: &str) {
        self.configure_network(&format!("address add {address} dev lo"));
    }

    /// Gives the machine a network that others can be plugged into.
    pub fn become_switch(&self, address: &str) {
        self.configure_network("link add lan up address 02:00:00:00:01:00 type bridge");
        self.configure_network(&format!("address add {address} dev lan"));
    }

    /// Connects the machine to a switch.
    pub fn plug_into(&self, switch: &Machine, address: &str) {
        let pid = self.first.as_raw_nonzero();
        switch.configure_network(&format!(
            "link add port{pid} up master lan type veth peer name eth0 netns {pid}"
        ));
        // A board keeps its MAC address when it gets a new card.
        let number: u8 = address.split(['.', '/']).nth(3).and_then(|last| last.parse().ok()).expect("IPv4");
        self.configure_network(&format!("link set eth0 address 02:00:00:00:00:{number:02x}"));
        self.configure_network(&format!("address add {address} dev eth0"));
        self.configure_network("link set eth0 up");
    }

    fn configure_network(&self, words: &str) {
        let output = self.enter(&["--net"], &Vec::from_iter(["ip"].into_iter().chain(words.split(' '))));
        assert!(output.status.success(), "{output:?}");
    }

    fn enter(&self, namespaces: &[&str], program: &[&str]) -> Output {
        let mut enter = Command::new("nsenter");
        enter.arg("--target").arg(self.first.as_raw_nonzero().to_string()).args(namespaces).arg("--");
        let variables = [("PATH", PATH), ("HOME", "/root"), ("DEBIAN_FRONTEND", "noninteractive")];
        enter.args(program).env_clear().envs(variables);
        enter.stdin(Stdio::null()).output().expect("Linux has nsenter")
    }

    /// Runs a command line, which must succeed, and returns what it prints.
    pub fn sh(&self, line: &str) -> String {
        // On a busy machine, a request may take longer than the five seconds that bramblectl waits by default.
        let patient = format!("export ETCDCTL_COMMAND_TIMEOUT=60s\n{line}");
        let output = self.run(&["/bin/sh", "-c", &patient]);
        let printed = String::from_utf8_lossy(&output.stdout);
        let why = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{line}\n{printed}{why}");
        printed.trim().to_owned()
    }

    /// Waits until a command line succeeds.
    pub fn until(&self, line: &str) {
        retry_for(WITHIN, line, || {
            let output = self.run(&["/bin/sh", "-c", line]);
            if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
        });
    }

    fn journal(&self) -> String {
        let output = self.run(&["journalctl", "--no-pager", "--lines=30", "--output=cat"]);
        String::from_utf8_lossy(&output.stdout).into_owned()
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- end of the journal\n{}", self.journal());
        }

        // The kernel ends all other processes of the namespace with its first.
        let _ = kill_process(self.first, Signal::KILL);
        let _ = self.start.wait();
        let deadline = Instant::now() + WITHIN;
        while !removed(&self.cgroup) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

/// Removes a cgroup and those that systemd made in it. That fails while it has processes.
pub fn removed(cgroup: &Path) -> bool {
    let inner = std::fs::read_dir(cgroup).into_iter().flatten().flatten().map(|entry| entry.path());
    inner.filter(|path| path.is_dir()).all(|path| removed(&path)) && std::fs::remove_dir(cgroup).is_ok()
}

/// Waits until the condition is true.
pub fn wait(what: &str, mut is_true: impl FnMut() -> bool) {
    retry_for(WITHIN, what, || is_true().then_some(()).ok_or_else(String::new));
}
