//! Waits for a disk in `/etc/fstab` before the member starts, because its saved settings are on that disk. Until then, the
//! program opens no log file and generates no certificate, so it writes nothing below the mount point.
use std::io;
use std::time::{Duration, Instant};

use bramble_setup::installation::Installation;
use tokio::sync::watch;

use super::logging;
use super::systemd::StatusLine;
use crate::config::command_line::settings_beside;
use crate::config::{LogFormat, LogSettings, ServerCommand};
use crate::http::listener::listen::Listeners;

const PAUSE: Duration = Duration::from_millis(500);
const WARN_INTERVAL: Duration = Duration::from_secs(30);

/// Returns once the member of this command line has its disks. The program must then start again, because it has bound
/// ports and started threads for settings that lacked the saved ones.
///
/// # Errors
/// The runtime cannot be started.
pub(super) fn wait(line: &ServerCommand, installation: &Installation) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let reason = watch::Sender::default();
    let waiting = until_mounted(line, installation, &reason);

    // The start that follows reports invalid settings, and a port that is in use.
    let settings = settings_beside(line, installation).ok();
    match settings.and_then(|settings| Listeners::bind_without_writing(&settings).ok()) {
        Some(listeners) => runtime.block_on(listeners.answering_during(waiting, reason.subscribe())),
        None => runtime.block_on(waiting),
    }

    // The disk may now cover the working directory, and relative paths would still lead below it.
    let _ = std::env::current_dir().and_then(std::env::set_current_dir);
    Ok(())
}

async fn until_mounted(line: &ServerCommand, installation: &Installation, reason: &watch::Sender<String>) {
    let log = LogSettings { format: line.logs_json().then_some(LogFormat::Json), ..LogSettings::default() };
    let mut status = StatusLine::default();
    let mut logged_at = Instant::now();

    while let Some(missing) = line.missing_disk(installation) {
        let why = missing.to_string();
        if reason.send_replace(why.clone()) != why || logged_at.elapsed() >= WARN_INTERVAL {
            let text = format!("waiting: {why}");
            eprint!("{}", logging::error_line(&log, &text));
            status.show(&text);
            logged_at = Instant::now();
        }
        tokio::time::sleep(PAUSE).await;
    }
    status.show("");
}
