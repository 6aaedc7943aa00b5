//! Runs a program that stops after each durable write, until the test lets it go on or kills it.
//!
//! strace counts calls for each thread and system call, so it cannot kill a process at its n-th write. Instead it sends
//! SIGSTOP with every such call. The signal takes effect when the call returns, and stops all threads.
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use bramble_tests::daemon::{Daemon, Signal};
use rustix::process::{Pid, kill_process};

/// The log writes with `pwritev2` and `RWF_DSYNC`. A `?` marks the calls that only some architectures have.
const WRITES: &str = "fsync,fdatasync,pwritev2,?rename,?renameat,renameat2,?unlink,unlinkat";

/// Returns the arguments with which strace writes to the file `trace`.
pub fn arguments(trace: &Path) -> Vec<String> {
    // With --seccomp-bpf, the kernel would drop the signal.
    vec![
        "--follow-forks".to_owned(),
        "--quiet=attach".to_owned(),
        format!("--output={}", trace.display()),
        format!("--trace=execve,{WRITES}"),
        format!("--inject={WRITES}:signal=SIGSTOP"),
    ]
}

/// A thread whose write has stopped its process.
pub struct Stopped(i32);

impl Stopped {
    pub fn resume(self) {
        send(self.0, Signal::CONT);
    }
}

/// Dropping this kills the program and its children, and waits until they have released their locks and ports.
pub struct Traced {
    pub strace: Daemon,
    trace: BufReader<File>,
    /// The line that strace has not finished yet.
    line: String,
    processes: BTreeSet<i32>,
    /// The threads that have received the signal. The others only follow them.
    signalled: BTreeSet<i32>,
}

impl Traced {
    /// Starts strace with [`arguments`].
    pub fn spawn(strace: &mut Command, trace: &Path, log: &Path) -> Traced {
        File::create(trace).expect("a file for the trace");
        Traced {
            trace: BufReader::new(File::open(trace).expect("it was just created")),
            strace: Daemon::spawn(strace, log),
            line: String::new(),
            processes: BTreeSet::new(),
            signalled: BTreeSet::new(),
        }
    }

    /// Returns the next stop, if there has been one.
    pub fn next_stop(&mut self) -> Option<Stopped> {
        loop {
            self.trace.read_line(&mut self.line).expect("the trace is text");
            if !self.line.ends_with('\n') {
                return None;
            }

            let line = std::mem::take(&mut self.line);
            let (thread, event) = line.split_once(' ').expect("a line begins with its thread");
            let thread = thread.parse().expect("a thread ID");
            let event = event.trim_start();

            if event.starts_with("execve(") {
                self.processes.insert(thread);
            } else if event.starts_with("+++") {
                self.processes.remove(&thread);
            } else if event.starts_with("--- SIGSTOP") {
                self.signalled.insert(thread);
            } else if event.starts_with("--- stopped by SIGSTOP") && self.signalled.remove(&thread) {
                return Some(Stopped(thread));
            }
        }
    }
}

impl Drop for Traced {
    fn drop(&mut self) {
        // strace ends when its last process has.
        while self.strace.exit_status().is_none() {
            while self.next_stop().is_some() {}
            self.processes.iter().for_each(|process| send(*process, Signal::KILL));
            std::thread::sleep(Duration::from_millis(2));
        }
    }
}

fn send(process: i32, signal: Signal) {
    // The process may have ended by itself.
    let _ = kill_process(Pid::from_raw(process).expect("a process ID"), signal);
}
