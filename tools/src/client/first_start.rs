//! Waits for the certificates with which commands connect to the local member.
//!
//! A restored member writes them some seconds into its first start, and `systemctl --no-block` returns before that.
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bramble_setup::internal::waiting::WaitingMember;
use bramble_setup::layout;

use super::{Connection, local_member};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The first start of a local member with TLS.
pub struct FirstStart {
    data_dir: PathBuf,
}

impl FirstStart {
    /// Waits for at most the command's timeout, and only if no other member is within reach. Returns the start if the
    /// certificates are still missing then, or if the member itself waits.
    pub async fn wait(connection: &Connection) -> Option<FirstStart> {
        let mut starts = local_member::data_dirs().map(|data_dir| FirstStart { data_dir });
        let start = starts.find(FirstStart::is_pending)?;
        if local_member::is_within_reach(connection) {
            return None;
        }

        let begun = Instant::now();
        while start.is_pending() {
            if begun.elapsed() >= connection.command_timeout || WaitingMember::is_in(&start.data_dir) {
                return Some(start);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        None
    }

    /// Explains the failure of a command that had to go on without the certificates.
    pub fn text(&self) -> String {
        format!(
            "The member in {} had not begun to serve. Start it if necessary, and repeat this command.\n",
            self.data_dir.display()
        )
    }

    fn is_pending(&self) -> bool {
        let dir = &self.data_dir;
        // A card that rejoins its cluster has set the restored store aside.
        let is_joining = || layout::has_settings(dir) && !dir.join("IDENTITY").exists();
        !dir.join(layout::ENDPOINT).exists() && (layout::is_restored_with_tls(dir) || is_joining())
    }
}
