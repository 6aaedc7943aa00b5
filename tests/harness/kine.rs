//! kine, as k3s runs it. Dropping a [`Kine`] kills that process.
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::child;

/// How long kine may take to start or to stop on a busy machine.
const PATIENCE: Duration = Duration::from_secs(120);
/// What k3s opens its database with.
const OPTIONS: &str = "_journal_mode=WAL&_busy_timeout=30000&_synchronous=NORMAL&_txlock=immediate";

/// A running kine.
#[derive(Debug)]
pub struct Kine {
    child: Child,
    log: PathBuf,
}

impl Kine {
    /// Starts kine on a database, which it creates if it is missing, and waits until it serves. `listen` is HOST:PORT
    /// or unix://PATH; `log` is the file for its log.
    pub fn start(program: &Path, database: &Path, listen: &str, log: &Path) -> Kine {
        Kine::start_on(program, &format!("sqlite://{}?{OPTIONS}", database.display()), listen, log)
    }

    /// Like [`Kine::start`], with any of k3s's `datastore-endpoint`s.
    pub fn start_on(program: &Path, endpoint: &str, listen: &str, log: &Path) -> Kine {
        let output = File::create(log).expect("a log file");
        let mut command = child::command(program);
        command.args([
            "--listen-address",
            listen,
            "--metrics-bind-address",
            "0",
            "--compact-min-retain",
            "0",
        ]);

        command.args(["--endpoint", endpoint]);
        command.stdin(Stdio::null()).stdout(output.try_clone().expect("a second handle")).stderr(output);
        let mut kine = Kine { child: command.spawn().expect("kine runs"), log: log.to_owned() };
        let started = Instant::now();
        while !kine.log().contains("Kine available at") {
            let ended = kine.child.try_wait().expect("our own child").is_some();
            assert!(!ended && started.elapsed() < PATIENCE, "kine does not start:\n{}", kine.log());
            std::thread::sleep(Duration::from_millis(5));
        }
        kine
    }

    /// Returns everything that it has printed.
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Stops it (SIGTERM) and waits for its end, so that SQLite closes the database.
    pub fn stop(mut self) {
        let id = i32::try_from(self.child.id()).expect("a process id fits an i32");
        kill_process(Pid::from_raw(id).expect("a process id is not 0"), Signal::TERM).expect("our own child");
        let stopped = Instant::now();
        while self.child.try_wait().expect("our own child").is_none() {
            assert!(stopped.elapsed() < PATIENCE, "kine does not stop:\n{}", self.log());
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

impl Drop for Kine {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}
