//! Waits for a disk in `/etc/fstab` before the settings are read, because the saved ones are on that disk. Until then, the
//! program has no log and no listener, and so writes nothing below the mount point.
use std::thread::sleep;
use std::time::{Duration, Instant};

use bramble_setup::installation::Installation;

use super::logging;
use super::systemd::StatusLine;
use crate::config::{LogFormat, LogSettings, ServerCommand};

const PAUSE: Duration = Duration::from_millis(500);
const WARN_INTERVAL: Duration = Duration::from_secs(30);

/// Returns once the member of this command line has its disks.
pub(super) fn wait(line: &ServerCommand, installation: &Installation) {
    let log = LogSettings { format: line.logs_json().then_some(LogFormat::Json), ..LogSettings::default() };
    let mut status = StatusLine::default();
    let mut reported = None;
    let mut reported_at = Instant::now();

    while let Some(missing) = line.missing_disk(installation) {
        if reported.as_ref() != Some(&missing) || reported_at.elapsed() >= WARN_INTERVAL {
            let text = format!("waiting: {missing}");
            eprint!("{}", logging::error_line(&log, &text));
            status.show(&text);
            reported = Some(missing);
            reported_at = Instant::now();
        }
        sleep(PAUSE);
    }
    status.show("");

    // The disk may now cover the working directory, and relative paths would still lead below it.
    if reported.is_some() {
        let _ = std::env::current_dir().and_then(std::env::set_current_dir);
    }
}
