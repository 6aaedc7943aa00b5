//! Machines on one switch, each with its own network namespace, working directory and `/var/lib`. Programs get exactly
//! the command lines of the manual.
use std::fs;
use std::io::Write;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::Cluster;
use crate::child;
use crate::networks::Networks;
use crate::process::Setup;
use crate::tools;
use crate::wait::until;

impl Cluster {
    /// Returns machines on which nothing runs; `None` if this machine cannot have them.
    pub fn machines(count: usize) -> Option<Cluster> {
        if !tools::require_namespaces() {
            return None;
        }

        let mut cluster = Cluster::new(&Setup::bramble(), count, "http", Some(Networks::create(count)));
        cluster.is_typed = true;

        for (at, member) in cluster.members.iter_mut().enumerate() {
            member.host_name = format!("b{at}");
            fs::create_dir(member.home.join("lib")).expect("a directory");
            member.dir = None;
            member.client_port = 2379;
            member.peer_port = 2380;
        }
        Some(cluster)
    }

    /// Returns a cluster that was made with `bramble init` and the command that it prints.
    pub fn secure(count: usize) -> Option<Cluster> {
        Cluster::secure_with(tools::bramble(), count)
    }

    /// Like [`Cluster::secure`], with another version of the server.
    pub fn secure_with(server: PathBuf, count: usize) -> Option<Cluster> {
        let mut machines = Cluster::machines(count)?;
        machines.set_setup(&Setup::bramble_at(&server));
        machines.found("init");
        until("the token", || machines.log(0).contains("bramble join"));
        let join = machines.printed_join(0);
        for at in 1..count {
            machines.start_typed(at, &join);
        }
        machines.serves(&Vec::from_iter(0..count));
        Some(machines)
    }

    /// Returns a cluster that has grown by invitation, without `bramble init`. `flags` go to all members.
    pub fn invited(count: usize, scheme: &str, flags: &str) -> Option<Cluster> {
        let mut machines = Cluster::machines(count)?;
        machines.found_with_peer_url(scheme, flags);

        for at in 1..count {
            machines.start_typed(at, &format!("{} {flags}", machines.invitation(0)));
            machines.serves(&[at]);
        }
        Some(machines)
    }

    /// Like [`Cluster::found`], with a peer listener at the first machine's address.
    pub fn found_with_peer_url(&mut self, scheme: &str, flags: &str) {
        let url = format!("{scheme}://{}:2380", self.networks().host(0));
        self.found(&format!(
            "--name=b0 --listen-peer-urls={url} --initial-advertise-peer-urls={url} {flags}"
        ));
    }

    /// Starts the first member, and sets `k` to `before`.
    pub fn found(&mut self, line: &str) {
        self.start_typed(0, line);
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
        self.start_typed(at, &self.invitation(from));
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
        self.members[at].home.clone()
    }

    /// Returns a command that runs a program on a machine. A machine with a folder `etc` or `lib/bramble` has the service.
    pub fn command(&self, at: usize, program: &Path, words: &str) -> Command {
        let mut command = child::command("nsenter");
        command.arg(format!("--net={}", self.networks().file(at).display())).current_dir(self.home(at));
        let host_name = &self.members[at].host_name;
        let script = format!(
            r#"[ ! -d etc ] || mount --bind etc /etc
            [ ! -d run ] || mount --bind run /run
            [ ! -d etc -a ! -d lib/bramble ] || unset BRAMBLE_SERVICE
            [ ! -f ../hosts ] || mount --bind ../hosts /etc/hosts
            mount --bind lib /var/lib && echo {host_name} >/proc/sys/kernel/hostname && exec "$0" "$@""#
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

    /// Runs `bramblectl` on a machine's terminal, and types this answer. Returns like [`Cluster::run`].
    pub fn ctl_on_terminal(&self, at: usize, words: &str, answer: &str) -> Result<String, String> {
        let mut script = self.command(at, Path::new("script"), "-qec");
        script.arg(format!("'{}' {words}", tools::bramblectl().display())).arg("/dev/null");

        let mut child = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("script runs");
        let mut keyboard = child.stdin.take().expect("a pipe");
        writeln!(keyboard, "{answer}").expect("script reads");

        let output = child.wait_with_output().expect("script ends");
        let text = String::from_utf8_lossy(&output.stdout).replace('\r', "");
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    /// Runs `bramblectl` on a machine.
    pub fn ctl(&self, at: usize, words: &str) -> Result<String, String> {
        self.run(at, &tools::bramblectl(), words)
    }

    /// Runs `bramblectl` on a machine, and returns what it printed, whatever its exit code.
    pub fn ctl_output(&self, at: usize, words: &str) -> String {
        self.ctl(at, words).unwrap_or_else(|text| text)
    }

    /// Starts the server with exactly these arguments, in place of the one that runs.
    pub fn start_typed(&mut self, at: usize, line: &str) {
        let mut command = self.command(at, Path::new("env"), "");
        let member = &mut self.members[at];
        command.args(&member.environment).arg(&self.setup.program).args(line.split_whitespace());

        member.start_typed(&mut command);
        line.clone_into(&mut member.line);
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

/// Returns the arguments of the `bramble join` in a text, for a member that the test runs itself.
pub fn join_line(printed: &str) -> String {
    let line = printed
        .lines()
        .find_map(|line| line.trim().trim_start_matches("sudo ").strip_prefix("bramble join "));
    format!("join {}", line.expect("a line to paste").trim_end_matches(" --service"))
}
