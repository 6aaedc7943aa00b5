//! A program that runs in the background of a test: a member, a witness, an emulator.
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process};

/// The number of log lines that a failed test shows.
const TAIL_LINES: usize = 15;

/// A process and its log. Dropping it kills the process, and shows the end of the log if the test has failed.
#[derive(Debug)]
pub struct Daemon {
    child: Child,
    log: PathBuf,
}

impl Daemon {
    /// Starts a command. Its output replaces the file `log`.
    pub fn spawn(command: &mut Command, log: &Path) -> Daemon {
        let output = File::create(log).expect("a log file");
        command.stdin(Stdio::null()).stdout(output.try_clone().expect("a second handle")).stderr(output);

        let child = command.spawn().unwrap_or_else(|error| panic!("{command:?} does not start: {error}"));
        Daemon { child, log: log.to_owned() }
    }

    /// Returns everything that it has printed.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal to a process whose exit has not been observed.
    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("the process exists");
    }

    /// Kills it together with its children, which would otherwise finish their work, and waits for its end.
    pub fn kill_with_children(&mut self) {
        if self.exit_status().is_some() {
            return;
        }

        self.signal(Signal::STOP);
        let own = self.pid().to_string();

        for entry in fs::read_dir("/proc").expect("/proc is mounted").flatten() {
            let status = fs::read_to_string(entry.path().join("status")).unwrap_or_default();
            let is_child = status.lines().any(|line| line.strip_prefix("PPid:\t") == Some(&own));
            if is_child
                && let Some(pid) = entry.file_name().to_string_lossy().parse().ok().and_then(Pid::from_raw)
            {
                kill_process(pid, Signal::KILL).ok();
            }
        }
        self.stop(Signal::KILL);
    }

    /// Returns `None` while it runs.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("our own child can be waited for")
    }

    /// Ends the process with this signal, and waits for that.
    pub fn stop(&mut self, signal: Signal) {
        if self.exit_status().is_none() {
            self.signal(signal);
            self.child.wait().expect("our own child can be waited for");
        }
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        self.stop(Signal::KILL);

        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<_> = log.lines().collect();
            let tail = lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n");
            let _ = writeln!(std::io::stderr(), "--- end of {}\n{tail}", self.log.display());
        }
    }
}
