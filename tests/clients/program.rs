//! Runs client programs in their own languages (`go/`, `python/`, `rust/`, `java/`) against etcd and Bramble
//! at the same time. On both servers they must print the same and succeed.
//!
//! `BRAMBLE_ENDPOINT` tells a program where the server is. If the program prints a line `RESTART` or `KILL`,
//! the test does that, starts the server again on the same ports and data, and answers with a line.
use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use bramble_tests::child;
use bramble_tests::process::{Server, Setup};

use crate::ours;

/// How long a server may take to stop.
const STOPS_WITHIN: Duration = Duration::from_secs(60);

/// A program with its arguments, and the flags of its servers.
pub struct Program {
    command: Command,
    flags: &'static [&'static str],
}

impl Program {
    /// Runs this program on servers with cheap password hashes.
    pub fn new(program: &Path) -> Program {
        Program { command: child::command(program), flags: &["--bcrypt-cost=4"] }
    }

    /// Starts the servers with these flags instead.
    pub fn flags(mut self, flags: &'static [&'static str]) -> Program {
        self.flags = flags;
        self
    }

    /// Adds an argument.
    pub fn arg(mut self, argument: impl AsRef<OsStr>) -> Program {
        self.command.arg(argument);
        self
    }

    /// Runs the program against both servers and compares the output.
    pub fn same_on_both(mut self) {
        let Some(etcd) = Setup::plain_etcd() else { return };
        let dirs = [tempfile::tempdir(), tempfile::tempdir()].map(|dir| dir.expect("a temporary directory"));
        let setups = [(etcd, &dirs[0]), (ours(), &dirs[1])].map(|(setup, dir)| {
            let setup = setup.data_dir(&dir.path().join("data"));
            self.flags.iter().fold(setup, |setup, flag| setup.arg(*flag))
        });
        let runs = setups.map(|setup| {
            let server = setup.clone().start();
            let client = self.spawn(&server);
            Run { setup, server, client, printed: String::new() }
        });

        let [theirs, ours] = std::thread::scope(|scope| {
            let threads = runs.map(|run| scope.spawn(move || run.finish()));
            threads.map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        });
        println!("{theirs}");
        assert_eq!(theirs, ours, "etcd's answers on the left, Bramble's on the right");
    }

    fn spawn(&mut self, server: &Server) -> Child {
        let command = self.command.env("BRAMBLE_ENDPOINT", &server.url);
        let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        piped.spawn().unwrap_or_else(|error| panic!("{:?} does not start: {error}", self.command))
    }
}

/// A program that runs against a server.
struct Run {
    setup: Setup,
    server: Server,
    client: Child,
    printed: String,
}

impl Run {
    fn finish(mut self) -> String {
        let started = Instant::now();
        let mut input = self.client.stdin.take().expect("its input was asked for");
        let output = BufReader::new(self.client.stdout.take().expect("its output was asked for"));
        for line in output.lines() {
            let line = line.expect("text");
            self.printed.push_str(&line);
            self.printed.push('\n');
            if line == "RESTART" || line == "KILL" {
                self.again(&line);
                writeln!(input, "done").expect("the program waits for this line");
            }
        }

        let status = self.client.wait().expect("our own child");
        let kind = self.server.kind;
        assert!(status.success(), "the program failed on {kind:?} ({status}); it printed\n{}", self.printed);
        println!("{kind:?}: {:?}", started.elapsed());
        std::mem::take(&mut self.printed)
    }

    fn again(&mut self, how: &str) {
        if how == "KILL" {
            self.server.kill();
        } else {
            assert!(self.server.terminate(STOPS_WITHIN).is_some(), "the server does not stop");
        }
        self.server = self.setup.clone().start_on(self.server.ports);
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        self.client.kill().ok();
        self.client.wait().ok();
    }
}
