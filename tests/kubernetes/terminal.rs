//! The shell of an operator who backs up an etcd.
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use bramble_tests::etcd::Etcd;
use bramble_tests::{child, tools};
use tempfile::TempDir;

/// The public key of the file `key.txt`.
pub const RECIPIENT: &str = "age1zvkyg2lqzraa2lnjvqej32nkuu0ues2s82hzrye869xeexvn73equnujwj";

/// A working directory with `key.txt`. `$URL` is a place for backups, and `$ETCD` has the flags for the connection.
pub struct Terminal {
    dir: TempDir,
    pub variables: Vec<(&'static str, String)>,
}

/// What a command has printed.
#[derive(Debug)]
pub struct Printed {
    pub stdout: String,
    pub stderr: String,
}

impl Printed {
    /// Returns the commands that it advises.
    pub fn commands(&self) -> Vec<&str> {
        let indented =
            self.stdout.lines().chain(self.stderr.lines()).filter_map(|line| line.strip_prefix("  "));
        let commands = indented.map(|line| line.trim_start_matches("sudo "));
        commands.filter(|line| line.starts_with("bramblectl ") || line.starts_with("etcdutl ")).collect()
    }

    /// Returns the only command that it advises.
    pub fn command(&self) -> &str {
        let commands = self.commands();
        assert_eq!(commands.len(), 1, "{self:?}");
        commands[0]
    }

    #[track_caller]
    pub fn says(&self, part: &str) {
        assert!(self.stdout.contains(part) || self.stderr.contains(part), "no {part:?} in {self:?}");
    }
}

impl Terminal {
    pub fn new() -> Option<Terminal> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let bin = dir.path().join("bin");
        std::fs::create_dir(&bin).expect("a directory");
        for (name, program) in [
            ("bramblectl", tools::bramblectl()),
            ("etcdctl", tools::etcdctl_newest()?),
            ("etcdutl", tools::etcdutl()?),
        ] {
            symlink(program, bin.join(name)).expect("a link");
        }

        let key = tools::workspace().join("tools/tests/golden/repository.key");
        std::fs::copy(key, dir.path().join("key.txt")).expect("a copy");

        let home = dir.path().display();
        let variables = vec![
            ("PATH", format!("{}:{}", bin.display(), std::env::var("PATH").unwrap_or_default())),
            ("HOME", home.to_string()),
            ("URL", format!("file://{home}/backups")),
            ("ETCDCTL_DIAL_TIMEOUT", "60s".into()),
            ("ETCDCTL_COMMAND_TIMEOUT", "60s".into()),
        ];
        Some(Terminal { dir, variables })
    }

    pub fn of(etcd: &Etcd) -> Option<Terminal> {
        let mut terminal = Terminal::new()?;
        terminal.variables.push(("ETCD", etcd.flags().join(" ")));
        Some(terminal)
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Runs a line that has to succeed.
    #[track_caller]
    pub fn run(&self, line: &str) -> Printed {
        self.run_through(child::command("bash"), line, 0)
    }

    /// Runs a line that has to exit with 1.
    #[track_caller]
    pub fn fail(&self, line: &str) -> Printed {
        self.run_through(child::command("bash"), line, 1)
    }

    /// Runs a line in a command that ends with a shell, and checks its exit code.
    #[track_caller]
    pub fn run_through(&self, mut shell: Command, line: &str, code: i32) -> Printed {
        shell.current_dir(&self.dir).envs(self.variables.iter().cloned()).args(["-ec", line]);
        let output = shell.output().expect("bash runs");

        let printed = Printed {
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        };
        assert_eq!(output.status.code(), Some(code), "{line}: {printed:?}");
        printed
    }
}

/// Makes etcd forget all but the current values, as the API server does every five minutes.
pub fn compact(etcd: &Etcd) {
    let answer: serde_json::Value =
        serde_json::from_str(&etcd.ask(&["put", "compacted", "now", "-w", "json"])).expect("JSON");
    etcd.ask(&["compaction", "--physical", &answer["header"]["revision"].to_string()]);
}
