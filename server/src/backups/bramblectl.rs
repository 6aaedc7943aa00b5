//! Runs jobs in `bramblectl backup worker`. A process keeps the server small, and can be killed if a storage hangs.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bramble_setup::backups::backup_call::{Job, WorkerFailure, WorkerReply, WorkerRequest};
use bramble_setup::settings::Variables;
use bramble_setup::shared::names;
use serde::de::DeserializeOwned;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{sleep, timeout};

use super::error::BackupError;
use super::image_maker::ImageSink;
use crate::cluster::state::shared_settings::AppliedSettings;
use crate::config::{LiveSettings, Settings};
use crate::replica::{Holder, Released};
use crate::threads::{Threads, run_blocking};

const PROGRAM: &str = "bramblectl";
/// The exit code of `bramblectl` for invalid arguments.
const USAGE_ERROR: i32 = 2;
/// How often to check whether the process has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a process that has replied may take to exit. One of its threads may wait for a hung disk.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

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
    #[error(
        "an earlier {PROGRAM} hangs and cannot be killed, so no further backup can start; check the \
         destination's disk and the kernel log"
    )]
    StillRunning,
    #[error("cannot wait for {PROGRAM}: {0}")]
    Wait(#[source] io::Error),
    #[error("cannot parse the output of {PROGRAM} ({0}); install the same version as the server")]
    Output(#[source] serde_json::Error),
    #[error("{PROGRAM} rejected its arguments; install the same version as the server")]
    Usage,
    #[error(transparent)]
    Reported(WorkerFailure),
    #[error("{PROGRAM} failed with {0}")]
    Exited(ExitStatus),
}

/// Admits one process at a time. A process that waits for a hung disk cannot be killed, so retries would add up.
#[derive(Clone)]
pub(super) struct ProcessSlot(Arc<Semaphore>);

impl Default for ProcessSlot {
    fn default() -> ProcessSlot {
        ProcessSlot(Arc::new(Semaphore::new(1)))
    }
}

struct RunningProcess {
    child: Child,
    _slot: OwnedSemaphorePermit,
}

/// Starts workers with a member's settings.
#[derive(Clone)]
pub(crate) struct Workers {
    pub(super) variables: Variables,
    ssh_files: BTreeMap<String, String>,
    pub(super) threads: Arc<dyn Threads>,
}

impl Workers {
    pub(crate) fn new(live: &LiveSettings, threads: Arc<dyn Threads>) -> Workers {
        Workers { variables: live.worker_variables.clone(), ssh_files: BTreeMap::new(), threads }
    }

    /// Like [`Workers::new`], with the files of the cluster's login.
    pub(crate) fn of(applied: &AppliedSettings, threads: Arc<dyn Threads>) -> Workers {
        let mut ssh_files = applied.record.secrets.clone().unwrap_or_default().files;
        ssh_files.retain(|name, _| bramble_setup::portable::SSH_FILES.contains(&name.as_str()));
        Workers { ssh_files, ..Workers::new(&applied.live, threads) }
    }

    /// Returns whether both would give a job the same login, keys and flags for backups.
    pub(crate) fn have_same_backups(&self, other: &Workers) -> bool {
        let of_backups = |workers: &Workers| {
            let mut variables = workers.variables.clone();
            variables.retain(|name, _| names::is_of_backups(name));
            variables
        };
        of_backups(self) == of_backups(other) && self.ssh_files == other.ssh_files
    }

    pub(super) fn request(&self, job: Job) -> WorkerRequest {
        WorkerRequest { variables: self.variables.clone(), ssh_files: self.ssh_files.clone(), job }
    }

    /// Starts a process. This may block on disk I/O.
    pub(super) fn start(&self, job: Job, slot: &ProcessSlot) -> Result<Bramblectl, BackupError> {
        Ok(Bramblectl::start(&self.request(job), &*self.threads, slot)?)
    }

    /// Tells the owner's monitor that a run has succeeded.
    pub(crate) async fn ping(&self) -> Result<(), BackupError> {
        run_job(self.request(Job::Ping), &self.threads).await
    }
}

/// Runs a job that has no further input.
pub(crate) async fn run_job<T: DeserializeOwned>(
    request: WorkerRequest,
    threads: &Arc<dyn Threads>,
) -> Result<T, BackupError> {
    let shared = threads.clone();
    let start = move || Bramblectl::start(&request, &*shared, &ProcessSlot::default());
    let process = run_blocking(&**threads, start).await.ok_or(BackupError::Stopped)??;
    process.result_unless_hung().await
}

/// A running `bramblectl`. Dropping it kills the process, and does not block.
pub(super) struct Bramblectl {
    /// `None` only during the drop.
    process: Option<RunningProcess>,
    /// The first line of its output; empty if it has ended without one.
    reply: oneshot::Receiver<String>,
    /// Sends a killed process to the thread that waits for its exit.
    reaper: mpsc::Sender<RunningProcess>,
}

impl Bramblectl {
    pub(super) fn start(
        request: &WorkerRequest,
        threads: &dyn Threads,
        slot: &ProcessSlot,
    ) -> Result<Bramblectl, BramblectlError> {
        let mut command = Command::new(program());
        command.args(["backup", "worker"]);
        // Do not pass on the member's backup variables, which may have a login that the cluster has replaced.
        for name in names::backup_variables() {
            command.env_remove(name).env_remove(format!("{name}_FILE"));
        }
        // A path that was set on another board may not exist here.
        let paths = names::LIBRARY_PATHS.iter().filter_map(|name| request.variables.get_key_value(*name));
        command.envs(paths.filter(|(_, path)| std::path::Path::new(path).exists()));

        let mut process = Bramblectl::spawn(&mut command, threads, slot)?;
        if let Some(input) = &mut process.child().stdin {
            // If the process has ended already, `result` reports why.
            let _ = input.write_all(request.line().as_bytes());
        }
        Ok(process)
    }

    fn spawn(
        command: &mut Command,
        threads: &dyn Threads,
        slot: &ProcessSlot,
    ) -> Result<Bramblectl, BramblectlError> {
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => BramblectlError::NotFound,
            _ => BramblectlError::Start(error),
        };
        let slot = slot.0.clone().try_acquire_owned().map_err(|_| BramblectlError::StillRunning)?;
        let (reaper, killed) = mpsc::channel::<RunningProcess>();
        let reap = move || killed.into_iter().for_each(|mut process| drop(process.child.wait()));
        threads.spawn(PROGRAM, Box::new(reap)).map_err(failed)?;

        let started = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
        let mut child = started.map_err(failed)?;
        let output = child.stdout.take();
        let (reply_sender, reply) = oneshot::channel();
        let running = Bramblectl { process: Some(RunningProcess { child, _slot: slot }), reply, reaper };

        let read = move || {
            let line = output.and_then(|pipe| BufReader::new(pipe).lines().next()?.ok());
            let _ = reply_sender.send(line.unwrap_or_default());
        };
        threads.spawn(PROGRAM, Box::new(read)).map_err(failed)?;
        Ok(running)
    }

    fn child(&mut self) -> &mut Child {
        &mut self.process.as_mut().expect("only the drop takes it").child
    }

    pub(super) fn take_stdin(&mut self) -> Option<ChildStdin> {
        self.child().stdin.take()
    }

    /// Waits for the reply, and then for the exit that frees the slot.
    pub(super) async fn result<T: DeserializeOwned>(mut self) -> Result<T, BackupError> {
        drop(self.take_stdin());
        let line = (&mut self.reply).await.unwrap_or_default();
        if line.is_empty() {
            let status = self.exit().await.map_err(BramblectlError::Wait)?;
            let is_usage = status.code() == Some(USAGE_ERROR);
            return Err(
                if is_usage { BramblectlError::Usage } else { BramblectlError::Exited(status) }.into()
            );
        }

        let _ = timeout(EXIT_TIMEOUT, self.exit()).await;
        let reply: WorkerReply<T> = serde_json::from_str(&line).map_err(BramblectlError::Output)?;
        Ok(reply.map_err(BramblectlError::Reported)?)
    }

    async fn exit(&mut self) -> io::Result<ExitStatus> {
        loop {
            match self.child().try_wait()? {
                Some(status) => return Ok(status),
                None => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Like [`Bramblectl::result`], but gives up on a process that takes too long.
    pub(super) async fn result_unless_hung<T: DeserializeOwned>(self) -> Result<T, BackupError> {
        let limit = Holder::Transfer.age_max();
        timeout(limit, self.result()).await.unwrap_or_else(|_| Err(Released::TooOld(limit).into()))
    }
}

impl ImageSink for ChildStdin {
    fn accept(&mut self, bytes: &[u8]) -> Result<bool, BackupError> {
        // If the process has closed its stdin, `result` reports the reason.
        Ok(self.write_all(bytes).is_ok())
    }
}

impl Drop for Bramblectl {
    fn drop(&mut self) {
        let Some(mut process) = self.process.take() else { return };
        let _ = process.child.kill();
        // This may be Raft's thread, which must not wait for a process that hangs in the kernel.
        if let Ok(None) = process.child.try_wait() {
            let _ = self.reaper.send(process);
        }
    }
}

/// Describes the problem if these settings need `bramblectl`, and it is not installed.
pub(crate) fn missing_bramblectl(settings: &Settings) -> Option<String> {
    let flag = if settings.backup_destinations.url.is_some() {
        "backup-to"
    } else if settings.backup.is_some() && !settings.backup_check_every.is_zero() {
        "backup-check-every"
    } else {
        return None;
    };

    let search_path = std::env::var_os("PATH").unwrap_or_default();
    let is_in_path = std::env::split_paths(&search_path).any(|dir| dir.join(PROGRAM).is_file());
    let is_installed = is_in_path || program().is_absolute();
    (!is_installed).then(|| {
        format!(
            "--{flag} needs {PROGRAM}: install it next to this program or in PATH, or use only --backup-dir"
        )
    })
}

/// Returns the path of `bramblectl` next to the running executable, or else its bare name for a PATH lookup.
fn program() -> PathBuf {
    let sibling = std::env::current_exe().ok().map(|own| own.with_file_name(PROGRAM));
    sibling.filter(|path| path.is_file()).unwrap_or_else(|| PROGRAM.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::threads::SystemThreads;

    fn shell(script: &str, slot: &ProcessSlot) -> Result<Bramblectl, BramblectlError> {
        Bramblectl::spawn(Command::new("sh").args(["-c", script]), &SystemThreads, slot)
    }

    #[tokio::test]
    async fn a_slot_admits_one_process_at_a_time() {
        let slot = ProcessSlot::default();
        let first = shell(r#"cat; echo '{"Ok":7}'"#, &slot).expect("it starts");
        assert!(matches!(shell("true", &slot), Err(BramblectlError::StillRunning)));

        assert_eq!(first.result_unless_hung::<u8>().await.expect("it succeeds"), 7);
        shell("true", &slot).expect("the slot is free at once");
    }

    #[tokio::test(start_paused = true)]
    async fn a_process_that_cannot_exit_is_given_up_and_killed() {
        let slot = ProcessSlot::default();
        let script = r#"echo '{"Err":{"text":"the disk hangs"}}'; exec sleep 600"#;
        let mut process = shell(script, &slot).expect("it starts");
        // The paused clock must not run out before the process has printed.
        let (sender, reply) = oneshot::channel();
        let line = std::mem::replace(&mut process.reply, reply).await.expect("it replies");
        sender.send(line).expect("the receiver exists");

        let error = process.result_unless_hung::<u8>().await.expect_err("it has failed");
        assert_eq!(error.to_string(), "the disk hangs");
        slot.0.acquire().await.map(drop).expect("the process is gone");
    }
}
