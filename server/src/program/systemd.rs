//! Tells systemd how far the member has come, if systemd has started the process.

use sd_notify::NotifyState;
use tokio::sync::watch;
use tracing::warn;

/// systemd drops a message of more than 4,096 bytes.
const STATUS_CHARS_MAX: usize = 2000;

pub(super) fn has_started_this_process() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some()
}

/// Sends one notification.
pub(super) fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        warn!(%error, "cannot notify systemd");
    }
}

/// Lets `systemctl start` return once a new member waits for the other founders. A script that starts them one after the
/// other would otherwise never reach the last.
pub(super) async fn release_next_founder(mut awaits_founders: watch::Receiver<bool>) -> ! {
    if awaits_founders.wait_for(|awaits| *awaits).await.is_ok() {
        notify(NotifyState::Ready);
    }
    std::future::pending().await
}

/// The line that `systemctl status` shows.
#[derive(Default)]
pub(super) struct StatusLine {
    shown: String,
}

impl StatusLine {
    /// Replaces the line. An empty text removes it.
    pub(super) fn show(&mut self, text: &str) {
        let line = format!("{:.STATUS_CHARS_MAX$}", text.replace(char::is_control, " "));
        if line != self.shown {
            notify(NotifyState::Status(&line));
            self.shown = line;
        }
    }

    /// Shows why the start waits, whenever that changes.
    pub(super) async fn follow(&mut self, mut reason: watch::Receiver<String>) -> ! {
        while reason.changed().await.is_ok() {
            match reason.borrow_and_update().as_str() {
                "" => self.show(""),
                why => self.show(&format!("waiting: {why}")),
            }
        }
        std::future::pending().await
    }
}
