//! The machine on which a procedure runs: a working directory, and the programs that are started in it.
//!
//! A command line is a text as a shell would get it, with leading variables. `$HOME` is the working directory. The member
//! under test has the directory `data` and the default ports, and other members have other ports.
use std::cell::Cell;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use bramble_tests::cluster::join_line;
use bramble_tests::daemon::{Daemon, Signal};
use bramble_tests::wait::{retry, until};
use bramble_tests::{child, tools};
use tempfile::TempDir;

use crate::tracer::{self, Traced};

const VARIABLES: [(&str, &str); 5] = [
    ("ETCD_MEDIA", "ssd"),
    ("ETCD_BCRYPT_COST", "4"),
    ("BRAMBLE_BACKUP_PASSPHRASE", "made up for this test"),
    ("AWS_ACCESS_KEY_ID", "none"),
    ("AWS_SECRET_ACCESS_KEY", "none"),
];

/// What a member logs when it does not serve yet.
pub const WAITING: &str = "waiting: ";
pub const READY: &str = "ready to serve";

/// A step that makes the state before a procedure.
#[derive(Clone, Copy)]
pub enum Step {
    /// Starts these members, runs each command until it succeeds, and stops the members.
    Serve {
        members: &'static [&'static str],
        commands: &'static [&'static str],
    },
    /// Starts a member, and stops it once it waits.
    Wait(&'static str),
    Run(&'static str),
}

/// A running member. Dropping it kills the member and its children.
pub struct Member(pub Daemon);

impl Drop for Member {
    fn drop(&mut self) {
        self.0.kill_with_children();
    }
}

pub struct Site {
    folder: TempDir,
    logs: Cell<usize>,
}

impl Site {
    /// Takes the steps, and keeps the result for [`Site::reset`].
    pub fn prepare(steps: impl IntoIterator<Item = Step>) -> Site {
        // A kill loses nothing that was written, so flushes would only take time.
        let folder = tempfile::tempdir_in("/dev/shm").expect("a temporary directory");
        let site = Site { folder, logs: Cell::new(0) };
        fs::create_dir(site.home()).expect("a directory");

        for step in steps {
            site.take(step);
        }
        fs::rename(site.home(), site.folder.path().join("prepared")).expect("renamed");
        site
    }

    fn take(&self, step: Step) {
        match step {
            Step::Serve { members, commands } => {
                let mut members: Vec<_> = members.iter().map(|line| self.start(line)).collect();
                until("the members are ready", || {
                    members.iter().all(|member| member.0.log().contains(READY))
                });
                for line in commands {
                    retry(line, || self.run(line));
                }
                members.iter_mut().for_each(|member| member.0.stop(Signal::TERM));
            }
            Step::Wait(line) => {
                let member = self.start(line);
                until("the member waits", || member.0.log().contains(WAITING));
            }
            Step::Run(line) => drop(self.run(line).unwrap_or_else(|output| panic!("{line}: {output}"))),
        }
    }

    /// Brings back the state before the procedure.
    pub fn reset(&self) {
        if self.home().exists() {
            fs::remove_dir_all(self.home()).expect("nothing runs there");
        }
        let prepared = self.folder.path().join("prepared");
        let copied =
            child::command("cp").args(["-a", "--sparse=always"]).arg(prepared).arg(self.home()).status();
        assert!(copied.is_ok_and(|status| status.success()), "cp is a part of coreutils");
    }

    fn home(&self) -> PathBuf {
        self.folder.path().join("home")
    }

    /// Returns the directory of the member under test.
    pub fn data(&self) -> PathBuf {
        self.home().join("data")
    }

    /// Replaces `$JOIN` in a line with the arguments of a new invitation from the member in `second`.
    pub fn with_invitation(&self, line: &str) -> String {
        if !line.contains("$JOIN") {
            return line.to_owned();
        }
        let printed = retry("an invitation", || self.run("ETCD_DATA_DIR=second bramblectl member invite"));
        line.replace("$JOIN", &join_line(&printed))
    }

    /// Returns all output, as an error if the command fails.
    pub fn run(&self, line: &str) -> Result<String, String> {
        let output = self.command(&[], line).output().expect("it runs");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    pub fn start(&self, line: &str) -> Member {
        Member(Daemon::spawn(&mut self.command(&[], line), &self.new_log()))
    }

    pub fn trace(&self, strace: &Path, line: &str) -> Traced {
        let trace = self.folder.path().join("trace");
        let wrapper = [vec![strace.display().to_string()], tracer::arguments(&trace)].concat();
        Traced::spawn(&mut self.command(&wrapper, line), &trace, &self.new_log())
    }

    fn new_log(&self) -> PathBuf {
        self.logs.set(self.logs.get() + 1);
        self.folder.path().join(format!("{}.log", self.logs.get()))
    }

    fn command(&self, wrapper: &[String], line: &str) -> Command {
        let line = line.replace("$HOME", &self.home().display().to_string());
        let words: Vec<_> = line.split_whitespace().collect();
        let variables: Vec<_> = words.iter().map_while(|word| word.split_once('=')).collect();
        let (name, arguments) = words[variables.len()..].split_first().expect("a program");

        let mut programs = wrapper.iter().map(PathBuf::from).chain([self.program(name)]);
        let mut command = child::command(programs.next().expect("a program"));
        command.args(programs).args(arguments).current_dir(self.home());
        if *name != "etcd" {
            command.envs(VARIABLES);
        }
        command.envs(variables);
        command
    }

    fn program(&self, name: &str) -> PathBuf {
        match name {
            "bramble" => tools::bramble(),
            "bramblectl" => tools::bramblectl(),
            "etcd" => tools::etcd().expect("the sweep has looked for it"),
            // `bramblectl` acts as this program if it has its name.
            "etcdutl" => {
                let link = self.folder.path().join(name);
                if !link.exists() {
                    std::os::unix::fs::symlink(tools::bramblectl(), &link).expect("a link");
                }
                link
            }
            other => other.into(),
        }
    }
}
