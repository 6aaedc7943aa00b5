//! Machines on one switch, each with its own network namespace, working directory and `/var/lib`. Programs get exactly
//! the command lines of the manual.
use std::fs::{self};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::daemon::Daemon;
use crate::networks::Networks;
use crate::tools;
use crate::wait::until;

/// The machines. Dropping them kills their programs.
pub struct Machines {
    running: Vec<Option<Daemon>>,
    /// The arguments of each machine's last start.
    pub lines: Vec<String>,
    /// `NAME=VALUE` for all programs.
    pub environment: Vec<String>,
    /// `NAME=VALUE` for the member of each machine.
    pub member_environment: Vec<Vec<String>>,
    /// The `bramble` that machines start from now on.
    pub server: PathBuf,
    folder: tempfile::TempDir,
    /// Their network.
    pub networks: Networks,
}

impl Machines {
    /// Returns machines on which nothing runs; `None` if this machine cannot have them.
    pub fn new(count: usize) -> Option<Machines> {
        if !tools::require_namespaces() {
            return None;
        }

        let machines = Machines {
            running: (0..count).map(|_| None).collect(),
            lines: vec![String::new(); count],
            environment: Vec::new(),
            member_environment: vec![Vec::new(); count],
            server: tools::bramble(),
            folder: tempfile::tempdir().expect("a temporary directory"),
            networks: Networks::create(count),
        };

        for at in 0..count {
            fs::create_dir_all(machines.home(at).join("lib")).expect("a directory");
        }
        Some(machines)
    }

    /// Returns a cluster that was made with `bramble init` and the command that it prints.
    pub fn secure(count: usize) -> Option<Machines> {
        Machines::secure_with(tools::bramble(), count)
    }

    /// Like [`Machines::secure`], with another version of the server.
    pub fn secure_with(server: PathBuf, count: usize) -> Option<Machines> {
        let mut machines = Machines::new(count)?;
        machines.server = server;
        machines.found("init");
        until("the token", || machines.log(0).contains("bramble join"));
        let join = machines.printed_join(0);
        for at in 1..count {
            machines.start(at, &join);
        }
        machines.serves(&Vec::from_iter(0..count));
        Some(machines)
    }

    /// Returns a cluster that has grown by invitation, without `bramble init`. `flags` go to all members.
    pub fn invited(count: usize, scheme: &str, flags: &str) -> Option<Machines> {
        let mut machines = Machines::new(count)?;
        machines.found_with_peer_url(scheme, flags);

        for at in 1..count {
            machines.start(at, &format!("{} {flags}", machines.invitation(0)));
            machines.serves(&[at]);
        }
        Some(machines)
    }

    /// Like [`Machines::found`], with a peer listener at the first machine's address.
    pub fn found_with_peer_url(&mut self, scheme: &str, flags: &str) {
        let url = format!("{scheme}://{}:2380", self.networks.host(0));
        self.found(&format!(
            "--name=b0 --listen-peer-urls={url} --initial-advertise-peer-urls={url} {flags}"
        ));
    }

    /// Starts the first member, and sets `k` to `before`.
    pub fn found(&mut self, line: &str) {
        self.start(0, line);
        until("the first write", || {
            self.log(0).contains("ready to serve") && self.ctl(0, "put k before").is_ok()
        });
    }

    /// Returns the arguments of the `bramble join` that a member has printed.
    pub fn printed_join(&self, at: usize) -> String {
        join_line(&self.log(at))
    }

    /// Starts a machine with the command that `member invite` prints on another, and waits until it serves.
    pub fn invite(&mut self, from: usize, at: usize) {
        self.start(at, &self.invitation(from));
        self.serves(&[at]);
    }

    /// Returns the arguments of the `bramble join` that `member invite` prints on a machine.
    pub fn invitation(&self, from: usize) -> String {
        join_line(&self.ctl(from, "member invite").expect("an invitation"))
    }

    /// Waits until the membership has a peer URL at this address.
    pub fn is_listed(&self, address: IpAddr) {
        let url = format!("//{address}:2380");
        until(&url, || self.ctl(0, "member list").is_ok_and(|list| list.contains(&url)));
    }

    /// Sets the `/etc/hosts` of all machines.
    pub fn set_hosts(&self, lines: &str) {
        fs::write(self.folder.path().join("hosts"), format!("127.0.0.1 localhost\n{lines}"))
            .expect("written");
    }

    /// Returns a machine's working directory.
    pub fn home(&self, at: usize) -> PathBuf {
        self.folder.path().join(at.to_string())
    }

    /// Returns a command that runs a program on a machine.
    pub fn command(&self, at: usize, program: &Path, words: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.networks.file(at).display())).current_dir(self.home(at));
        let script = format!(
            r#"[ ! -d etc ] || mount --bind etc /etc
            [ ! -f ../hosts ] || mount --bind ../hosts /etc/hosts
            mount --bind lib /var/lib && echo b{at} >/proc/sys/kernel/hostname && exec "$0" "$@""#
        );
        command.args(["unshare", "--mount", "--uts", "sh", "-c", &script, "env", "ETCD_MEDIA=ssd"]);
        command.args(&self.environment).arg(program).args(words.split_whitespace());
        command
    }

    /// Runs a program on a machine. Returns all its output, as an error if it fails.
    pub fn run(&self, at: usize, program: &Path, words: &str) -> Result<String, String> {
        let output = self.command(at, program, words).output().expect("it runs");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    /// Runs `bramblectl` on a machine.
    pub fn ctl(&self, at: usize, words: &str) -> Result<String, String> {
        self.run(at, &tools::bramblectl(), words)
    }

    /// Starts `bramble` with these arguments, in place of the one that runs.
    pub fn start(&mut self, at: usize, line: &str) {
        self.kill(at);

        let mut command = self.command(at, Path::new("env"), "");
        command.args(&self.member_environment[at]).arg(&self.server).args(line.split_whitespace());
        self.running[at] = Some(Daemon::spawn(&mut command, &self.home(at).join("log")));
        line.clone_into(&mut self.lines[at]);
    }

    /// Starts `bramble` with its last arguments.
    pub fn restart(&mut self, at: usize) {
        self.start(at, &self.lines[at].clone());
    }

    /// Returns whether no member runs on a machine.
    pub fn has_ended(&mut self, at: usize) -> bool {
        self.running[at].as_mut().is_none_or(|member| member.exit_status().is_some())
    }

    /// Returns the process of a machine's member.
    pub fn member(&self, at: usize) -> &Daemon {
        self.running[at].as_ref().expect("it runs")
    }

    /// Ends a member with SIGKILL.
    pub fn kill(&mut self, at: usize) {
        self.running[at] = None;
    }

    /// Returns the data directory of a machine that has one.
    pub fn data_dir(&self, at: usize) -> PathBuf {
        let mut paths = fs::read_dir(self.home(at)).expect("a directory").flatten().map(|entry| entry.path());
        paths.find(|path| path.extension().is_some_and(|end| end == "bramble")).expect("a data directory")
    }

    /// Stops a member and removes its data.
    pub fn wipe(&mut self, at: usize) {
        self.kill(at);
        fs::remove_dir_all(self.data_dir(at)).expect("removed");
    }

    /// Returns the output of a member since its last start.
    pub fn log(&self, at: usize) -> String {
        fs::read_to_string(self.home(at).join("log")).unwrap_or_default()
    }

    /// Waits until these members are ready, have the data and take writes.
    pub fn serves(&self, members: &[usize]) {
        for &at in members {
            until(&format!("machine {at} serves"), || {
                self.log(at).contains("ready to serve")
                    && self.ctl(at, "get k").is_ok_and(|value| value.contains("before"))
                    && self.ctl(at, "put l v").is_ok()
            });
        }
    }
}

/// Returns the arguments of the `bramble join` in a text.
pub fn join_line(printed: &str) -> String {
    let line = printed
        .lines()
        .find_map(|line| line.trim().trim_start_matches("sudo ").strip_prefix("bramble join "));
    format!("join {}", line.expect("a line to paste"))
}
