//! The `bramble` program: runs the library's member, and adds flag parsing, logging, signal handling and systemd
//! integration.
//!
//! Exit statuses: 0 after `--help`, 1 after an error, 2 for a command line that cannot be parsed, 4 if the member was
//! removed from its cluster or excluded by a cluster recovery; in a pod, it waits instead. When a signal stops the
//! member, the process re-raises that signal (143, 130); as PID 1 it exits with 0.
use std::io::{ErrorKind, IsTerminal, Write};
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::time::Duration;

use crate::config::command_line::settings_beside;
use crate::config::invited::TOKEN_VARIABLE;
use crate::config::{
    Config, InvalidSettings, LogFormat, LogOutput, LogSettings, Notice, ServerCommand, Settings,
};
use crate::node::{Node, StartError};
use crate::version;
use bramble_core::data_dir::DataDirError;
use bramble_setup::host::waiting::WaitReports;
use bramble_setup::host::{container, waiting};
use bramble_setup::installation::Installation;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use sd_notify::NotifyState;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::{error, info, warn};

use crate::program::systemd::{StatusLine, notify};

mod banner;
mod cgroup;
mod check_config;
mod hand_over;
mod late_disk;
mod liveness;
mod logging;
mod service_user;
mod set_up;
mod systemd;
mod token;

/// The exit status after an error.
const FAILED: i32 = 1;
/// The exit status of a member that no longer belongs to its cluster. It tells service managers not to restart it.
const EXCLUDED: i32 = 4;

/// Shutdown timeout. Exiting when it expires is safe, because acknowledged writes are already on disk.
const STOP_WITHIN: Duration = Duration::from_millis(4500);

/// Runs the `bramble` program with the arguments and the environment of this process. `--version` prints `commit`.
pub fn main(commit: Option<&str>) -> ExitCode {
    let mut argv: Vec<String> = std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
    let env = std::env::vars_os()
        .map(|(name, value)| (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned()));

    if argv.len() == 2 && argv[1] == liveness::FLAG {
        return liveness::check();
    }
    if argv.len() == 2 && argv[1] == set_up::FLAG {
        return set_up::record_if_due(&Installation::of_process());
    }
    if let Err(error) = token::move_to_environment(&argv) {
        eprintln!(
            "bramble: cannot remove the token from the process list: {error}. Set {TOKEN_VARIABLE} in place of --token"
        );
        return ExitCode::FAILURE;
    }

    // The peer client library takes part of its TLS configuration from the process's default crypto provider, and only
    // this provider supports all certificate types. The call cannot fail, because no provider was installed earlier.
    let _ = bramble_tls::provider().install_default();
    raise_descriptor_limit();
    ignore_signals();
    limit_arenas();
    crate::limits::memory::enable_heap_trimming();

    let is_for_service = hand_over::take_flag(&mut argv);
    let installation = Installation::of_process();
    let result = ServerCommand::parse(&argv, env)
        .and_then(|line| execute(&line, &argv, is_for_service, &installation, commit));
    result.unwrap_or_else(|invalid| {
        let log =
            LogSettings { format: invalid.logs_json().then_some(LogFormat::Json), ..LogSettings::default() };
        let why = invalid.first().to_string();
        eprint!("{}", logging::error_line(&log, &why));
        StatusLine::default().show(&why);
        service_user::record_failed_join(&argv, &installation);
        ExitCode::from(invalid.first().exit_code())
    })
}

/// `is_for_service` says whether `argv` had `--service`.
fn execute(
    line: &ServerCommand,
    argv: &[String],
    is_for_service: bool,
    installation: &Installation,
    commit: Option<&str>,
) -> Result<ExitCode, InvalidSettings> {
    if let Some(text) = line.text() {
        // A closed pipe (`bramble --help | head`) is not an error.
        let _ = std::io::stdout().write_all(text.as_bytes());
        if let Some(commit) = commit.filter(|_| line.asks_for_version()) {
            let _ = writeln!(std::io::stdout(), "Git SHA: {commit}");
        }
        return Ok(ExitCode::SUCCESS);
    }
    if line.only_checks() {
        return Ok(check_config::run(line, argv, installation));
    }

    if line.missing_disk(installation).is_some() {
        let error = late_disk::wait(line, installation).err().unwrap_or_else(start_again);
        eprintln!("bramble: cannot continue after the wait for its disk: {error}");
        return Ok(ExitCode::FAILURE);
    }

    let mut settings = settings_beside(line, installation)?;
    if settings.secure().is_some_and(|setup| setup.is_init) {
        // Root can do this only before it becomes the service's user. If it fails, the banner has no token.
        let _ = token::make_output_private();
    }
    if is_for_service || hand_over::is_awaited_join(argv, &settings) {
        return Ok(hand_over::run(argv, &settings, installation));
    }
    if settings.take_question().is_some_and(|question| !is_confirmed(&question, &settings.log)) {
        return Ok(ExitCode::FAILURE);
    }

    let mut notices = settings.take_notices();
    notices.extend(cgroup::apply(&mut settings));
    notices.extend(set_up::record_start(&settings, installation));
    Ok(run(&settings, &notices, installation))
}

/// Prints a warning, and asks whether to go on. Without a terminal, the answer is no.
fn is_confirmed(warning: &str, log: &LogSettings) -> bool {
    eprint!("{}", logging::error_line(log, warning));
    if !std::io::stdin().is_terminal() || !std::io::stderr().is_terminal() {
        return false;
    }

    eprint!("Continue? [y/N] ");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer).is_ok() && answer.trim_start().starts_with(['y', 'Y'])
}

/// Limits glibc to two heap arenas, unless the environment sets a limit. By default each thread gets its own, and memory
/// that is free in one arena cannot be used by the others.
#[allow(unsafe_code)]
fn limit_arenas() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    if std::env::var_os("MALLOC_ARENA_MAX").is_none() {
        // SAFETY: `mallopt` takes no pointer, and no other thread runs yet.
        unsafe { libc::mallopt(libc::M_ARENA_MAX, 2) };
    }
}

/// Raises the soft open file limit to the hard limit, as etcd does. If that fails, the member runs with the lower
/// limit.
fn raise_descriptor_limit() {
    let limit = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}

/// Ignores the same signals as etcd, whose Go runtime ignores several signals that terminate a process by default. Log
/// rotation scripts send some of them. With SIGXFSZ ignored, a write beyond the file size limit fails with an error
/// that is logged.
#[allow(unsafe_code)]
fn ignore_signals() {
    use libc::{SIGALRM, SIGIO, SIGPROF, SIGPWR, SIGUSR1, SIGUSR2, SIGVTALRM, SIGXCPU, SIGXFSZ};
    let named = [SIGUSR1, SIGUSR2, SIGALRM, SIGVTALRM, SIGPROF, SIGXCPU, SIGXFSZ, SIGIO, SIGPWR];
    for signal in named.into_iter().chain(libc::SIGRTMIN()..=libc::SIGRTMAX()) {
        // SAFETY: no handler is installed, and nothing else in this program uses these signals.
        unsafe { libc::signal(signal, libc::SIG_IGN) };
    }
}

/// tokio panics if it cannot spawn a thread. That would silently kill the calling task, so the process exits instead.
fn fail_without_threads(config: &Config) {
    let config = config.clone();
    let other_panics = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let text = panic.payload().downcast_ref::<String>().map_or("", String::as_str);
        match text.strip_prefix("OS can't spawn worker thread: ") {
            Some(why) => {
                let error = StartError::Thread(std::io::Error::new(ErrorKind::WouldBlock, why));
                fail(&config, &error.to_string(), FAILED)
            }
            None => other_panics(panic),
        }
    }));
}

fn run(config: &Settings, notices: &[Notice], installation: &Installation) -> ExitCode {
    if config.secure().is_some_and(|setup| setup.runs_as_service)
        && let Err(why) = service_user::become_service(&config.data_dir, installation)
    {
        let why =
            format!("cannot run as the owner of {}: {why}; start it as that user", config.data_dir.display());
        eprint!("{}", logging::error_line(&config.log, &why));
        return ExitCode::FAILURE;
    }

    if let Err(error) = logging::begin(&hand_over::log_settings(&config.log)) {
        eprint!("{}", logging::error_line(&config.log, &error.to_string()));
        return ExitCode::FAILURE;
    }

    info!(version = version::BRAMBLE, etcd = version::ETCD_SERVER, name = config.name, "starting bramble");
    notices.iter().for_each(Notice::log);
    fail_without_threads(config);

    // This runtime handles signals and timers, and accepts connections. The connections are served on separate threads.
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = match builder.worker_threads(1).thread_name("main").enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => fail(config, &StartError::Thread(error).to_string(), FAILED),
    };
    let ended = runtime.block_on(live(config, installation));

    // The remaining tasks need not finish.
    runtime.shutdown_background();
    match ended {
        Ok(stop) => stop.end(),
        Err(LaunchError::Start(error)) if matches!(*error, StartError::Excluded(_)) => {
            fail(config, &error.to_string(), EXCLUDED)
        }
        Err(LaunchError::Start(error)) if needs_new_settings(&error) => {
            info!("restarting with the settings that the store requires");
            let failure = start_again();
            fail(config, &format!("{error}: {failure}"), FAILED)
        }
        Err(error) if error.is_address_in_use() && config.secure().is_some_and(|it| it.runs_as_service) => {
            let advice =
                "If that process is the service, run `sudo systemctl stop bramble`, and repeat this command";
            fail(config, &format!("{error}. {advice}"), FAILED)
        }
        Err(error) => fail(config, &error.to_string(), FAILED),
    }
}

fn needs_new_settings(error: &StartError) -> bool {
    match error {
        StartError::IncompleteSettings => true,
        // A restore may have changed the service's variables too, which only systemd reads again.
        StartError::DataDir(DataDirError::Replaced { .. }) => !systemd::has_started_this_process(),
        _ => false,
    }
}

/// Replaces the process, so that it reads its settings again. Returns only if that fails.
fn start_again() -> std::io::Error {
    logging::finish();
    let mut words = std::env::args_os();
    match std::env::current_exe() {
        Ok(program) => Command::new(program).arg0(words.next().unwrap_or_default()).args(words).exec(),
        Err(error) => error,
    }
}

/// Reports the error to both stderr and the log, and exits with `status`.
fn fail(config: &Config, why: &str, status: i32) -> ! {
    StatusLine::default().show(why);
    error!("{why}");
    if !config.log.outputs.contains(&LogOutput::Stderr) {
        logging::say(std::io::stderr(), logging::error_line(&config.log, why));
    }
    leave(status);
}

/// Exits the process as soon as the last log lines are written. Returning from `main` would wait for the threads of a
/// failed member, which may be stuck in disk I/O. `std::process::exit` would run the C++ exit handlers, which wait for
/// RocksDB's threads. Those threads sleep for a second after each error.
fn leave(status: i32) -> ! {
    logging::finish();
    signal_hook::low_level::exit(status)
}

/// Why the member did not start.
#[derive(Debug, thiserror::Error)]
enum LaunchError {
    #[error("cannot handle signals: {0}")]
    Signals(std::io::Error),
    #[error(transparent)]
    Start(Box<StartError>),
}

impl LaunchError {
    fn is_address_in_use(&self) -> bool {
        let cause = std::error::Error::source(self).and_then(|cause| cause.downcast_ref::<std::io::Error>());
        cause.is_some_and(|cause| cause.kind() == ErrorKind::AddrInUse)
    }
}

/// Starts a member and runs it until a signal arrives or the member fails.
async fn live(config: &Settings, installation: &Installation) -> Result<Stop, LaunchError> {
    let mut stops = Stops::new().map_err(LaunchError::Signals)?;
    let mut status = StatusLine::default();
    let liveness = liveness::LivenessSocket::bind();
    let mut exclusion = None;

    loop {
        let waits = WaitReports::default();
        let reason = waits.reason.subscribe();
        let awaits_founders = waits.awaits_founders.subscribe();
        let builder = Node::builder().settings(config.clone()).report_waits(waits);
        let starting = builder.after_exclusion(exclusion.take()).build();
        let node = tokio::select! {
            started = starting => started.map_err(|error| LaunchError::Start(Box::new(error)))?,
            stop = stops.next() => return Ok(stop),
            never = status.follow(reason.clone()) => match never {},
            never = systemd::release_next_founder(awaits_founders) => match never {},
            never = waiting::answer(&config.data_dir, reason.clone()) => match never {},
            never = liveness.answer(None) => match never {},
        };
        status.show("");

        let why = tokio::select! {
            why = node.failure() => why,
            never = liveness.answer(Some(&node)) => match never {},
            stop = stops.next() => return Ok(shut_down(node, stop, stops).await),
            never = serve(config, &node, installation, &mut status) => match never {},
        };

        // A pod is removed before it is deleted. If it kept exiting meanwhile, `helm upgrade --wait` would fail.
        if why.excluded && container::is_pod() {
            exclusion = Some(why.reason.to_string());
        }

        // Exit the process here. Returning would close the engine, which waits for its threads.
        let restarts = why.yielded || exclusion.is_some();
        if !restarts || tokio::time::timeout(STOP_WITHIN, node.shutdown()).await.is_err() {
            fail(config, &why.reason, if why.excluded { EXCLUDED } else { FAILED });
        }
        info!("restarting the member");
    }
}

async fn shut_down(node: Node, stop: Stop, mut stops: Stops) -> Stop {
    notify(NotifyState::Stopping);
    info!(signal = stop.name(), "stopping");
    tokio::select! {
        stopped = tokio::time::timeout(STOP_WITHIN, node.shutdown()) => match stopped {
            Ok(()) => info!("stopped"),
            Err(_) => warn!("shutdown timed out; all acknowledged writes are on disk"),
        },
        _ = stops.next() => warn!("received a second signal; exiting immediately"),
    }
    stop
}

/// Waits until the member is ready and reports that to the log, systemd and the terminal. Never returns.
async fn serve(config: &Settings, node: &Node, installation: &Installation, status: &mut StatusLine) -> ! {
    while node.ready(Duration::from_secs(10)).await.is_err() {
        let reason = node.waits_for();
        warn!(reason, "not ready yet");
        status.show(&format!("not ready yet: {reason}"));
        // `ready` returns immediately on a failed member, so yield to let the caller exit the process.
        tokio::time::sleep(Duration::from_millis(100)).await;
    }

    let addrs = node.client_addrs();
    let listening: Vec<String> = config.listen_client.iter().map(ToString::to_string).collect();
    info!(addresses = ?addrs, urls = listening.join(","), data_dir = %config.data_dir.display(), "ready to serve client requests");
    status.show("");
    notify(NotifyState::Ready);

    let is_watched = std::io::stdout().is_terminal() && config.log.format != Some(LogFormat::Json);
    match config.secure() {
        Some(setup) if is_watched || setup.is_init => {
            logging::say(std::io::stdout(), banner::secure(config, setup, node, installation))
        }
        None if is_watched => logging::say(std::io::stdout(), banner::text(config, node).await),
        _ => {}
    }
    std::future::pending().await
}

/// The signals that ask the member to stop.
struct Stops {
    terminate: Signal,
    interrupt: Signal,
}

/// The signal that stopped the member.
#[derive(Clone, Copy)]
struct Stop(SignalKind);

impl Stops {
    fn new() -> std::io::Result<Stops> {
        Ok(Stops { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    async fn next(&mut self) -> Stop {
        tokio::select! {
            _ = self.terminate.recv() => Stop(SignalKind::terminate()),
            _ = self.interrupt.recv() => Stop(SignalKind::interrupt()),
        }
    }
}

impl Stop {
    fn name(self) -> &'static str {
        if self.0 == SignalKind::interrupt() { "SIGINT" } else { "SIGTERM" }
    }

    /// Re-raises the signal, so that the sender sees the usual exit status. The kernel does not deliver unhandled
    /// signals to PID 1, so PID 1 exits with 0.
    fn end(self) -> ! {
        if std::process::id() == 1 {
            leave(0);
        }
        logging::finish();
        let raised = signal_hook::low_level::emulate_default_handler(self.0.as_raw_value());
        // Reached only if the signal could not be raised. The exit status then identifies the signal.
        let _ = raised;
        leave(128 + self.0.as_raw_value());
    }
}
