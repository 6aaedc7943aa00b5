//! Runs `bramblectl` for remote backups and backup checks. Using a subprocess keeps the server small and isolates it
//! from failures in those operations.
use std::ffi::OsStr;
use std::io::{self, BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use serde::de::DeserializeOwned;
use tokio::sync::oneshot;

use super::error::BackupError;
use super::image_maker::ImageSink;
use crate::threads::Threads;

const PROGRAM: &str = "bramblectl";
/// The exit code of `bramblectl` for invalid arguments.
const USAGE_ERROR: i32 = 2;
/// How often to check whether the process has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long to wait for the last stderr line of a failed process. The wait is limited because an `ssh` child process
/// may keep the pipe open.
const STDERR_TIMEOUT: Duration = Duration::from_secs(10);

/// Why `bramblectl` produced no result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BramblectlError {
    #[error(
        "{PROGRAM} was not found next to the server or in PATH; install it, or build it with \
         `cargo build --release -p bramble-tools`"
    )]
    NotFound,
    #[error("cannot start {PROGRAM}: {0}")]
    Start(#[source] io::Error),
    #[error("cannot wait for {PROGRAM}: {0}")]
    Wait(#[source] io::Error),
    #[error("cannot parse the output of {PROGRAM} ({0}); install the same version as the server")]
    Output(#[source] serde_json::Error),
    #[error(
        "{PROGRAM} rejected its arguments; install the same version as the server, and check BRAMBLE_BACKUP_VERIFY"
    )]
    Usage,
    /// The error message that the process printed.
    #[error("{0}")]
    Reported(String),
    #[error("{PROGRAM} failed with {0}")]
    Exited(ExitStatus),
}

/// A running `bramblectl`. Dropping it kills the process.
pub(super) struct Bramblectl {
    process: Child,
    /// The last line on standard error.
    last_stderr_line: oneshot::Receiver<String>,
}

impl Bramblectl {
    /// Starts the process. This may block on disk I/O.
    pub(super) fn start(
        arguments: &[impl AsRef<OsStr>],
        threads: &dyn Threads,
    ) -> Result<Bramblectl, BackupError> {
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => BramblectlError::NotFound,
            _ => BramblectlError::Start(error),
        };
        let mut command = Command::new(program());
        command.args(arguments).args(["-o", "json"]).env("BRAMBLE_BACKUP_SERVICE", "off");

        let started = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let (line_sender, last_stderr_line) = oneshot::channel();
        let mut running = Bramblectl { process: started.map_err(failed)?, last_stderr_line };
        // Drain stderr: the process prints its progress there, and would block once the pipe is full.
        let lines = running.process.stderr.take().into_iter().flat_map(|pipe| BufReader::new(pipe).lines());
        let read = move || drop(line_sender.send(lines.map_while(Result::ok).last().unwrap_or_default()));
        threads.spawn(PROGRAM, Box::new(read)).map_err(failed)?;
        Ok(running)
    }

    /// Waits for the process to exit, and parses the line of JSON that it printed.
    pub(super) async fn result<T: DeserializeOwned>(mut self) -> Result<T, BackupError> {
        self.process.stdin = None;
        let status = loop {
            match self.process.try_wait().map_err(BramblectlError::Wait)? {
                Some(status) => break status,
                None => tokio::time::sleep(POLL_INTERVAL).await,
            }
        };

        if let Some(output) = self.process.stdout.take().filter(|_| status.success()) {
            let line = BufReader::new(output).lines().next().and_then(Result::ok).unwrap_or_default();
            return Ok(serde_json::from_str(&line).map_err(BramblectlError::Output)?);
        }

        let line = tokio::time::timeout(STDERR_TIMEOUT, &mut self.last_stderr_line).await;
        let error =
            line.ok().and_then(Result::ok).and_then(|line| Some(line.strip_prefix("Error: ")?.to_owned()));
        Err(BackupError::Bramblectl(match (error, status.code()) {
            (Some(message), _) => BramblectlError::Reported(message),
            (None, Some(USAGE_ERROR)) => BramblectlError::Usage,
            (None, _) => BramblectlError::Exited(status),
        }))
    }
}

impl ImageSink for Bramblectl {
    fn accept(&mut self, bytes: &[u8]) -> Result<bool, BackupError> {
        // If the process has closed its stdin, `result` reports the reason.
        Ok(self.process.stdin.as_mut().is_some_and(|input| input.write_all(bytes).is_ok()))
    }
}

impl Drop for Bramblectl {
    fn drop(&mut self) {
        // Both calls are no-ops if the process has already exited.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Returns the path of `bramblectl` next to the running executable, or else its bare name for a PATH lookup.
fn program() -> PathBuf {
    let sibling = std::env::current_exe().ok().map(|own| own.with_file_name(PROGRAM));
    sibling.filter(|path| path.is_file()).unwrap_or_else(|| PROGRAM.into())
}
