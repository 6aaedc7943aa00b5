//! Delays every flush of a running process.
use std::time::Duration;

use crate::child;
use crate::daemon::Daemon;
use crate::tools;
use crate::wait::until;

/// Dropping this ends the delays.
pub struct SlowFlushes {
    _tracer: Daemon,
    _folder: tempfile::TempDir,
}

impl SlowFlushes {
    /// Returns `None`, and skips the test, if the process cannot be traced.
    pub fn of(pid: u32, delay: Duration) -> Option<SlowFlushes> {
        let mut strace = child::command(tools::strace()?);
        if !tools::require_root("tracing a running process") {
            return None;
        }

        let calls = "fsync,fdatasync,pwritev2";
        strace.args(["--follow-forks", &format!("--attach={pid}"), &format!("--trace={calls}")]);
        strace.arg(format!("--inject={calls}:delay_exit={}", delay.as_micros()));

        let folder = tempfile::tempdir().expect("a directory");
        let tracer = Daemon::spawn(&mut strace, &folder.path().join("trace"));
        until("strace is attached", || tracer.log().contains("attached"));
        Some(SlowFlushes { _tracer: tracer, _folder: folder })
    }
}
