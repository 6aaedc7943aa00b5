//! Reports a member on this machine that waits. It may have no certificate yet, and then answers no client.
use std::path::PathBuf;

use bramble_machine::media::Kernel;
use serde_json::{Value, json};

use crate::cli::report::Report;
use crate::context::Context;
use crate::machine::local_member;

/// Why the local member does not serve.
pub(crate) struct LocalWait {
    data_dir: PathBuf,
    reason: String,
}

impl LocalWait {
    /// Returns `None` unless the member that commands use by default is waiting.
    pub(crate) async fn find(context: Context) -> Option<LocalWait> {
        if let Some((data_dir, member)) = local_member::waiting(context).await {
            return Some(LocalWait { data_dir, reason: member.reason });
        }

        // A member is reached through its directory, so one that lacks its disk cannot be asked.
        let data_dir = local_member::configured_dir(context)?;
        let reason = Kernel::default().missing_disk(&data_dir, None)?.to_string();
        Some(LocalWait { data_dir, reason })
    }
}

impl Report for LocalWait {
    fn text(&self) -> String {
        format!("The member in {} does not serve yet. It waits: {}.\n", self.data_dir.display(), self.reason)
    }

    fn json(&self) -> Value {
        json!({ "data_dir": self.data_dir, "waiting": self.reason })
    }

    fn code(&self) -> u8 {
        1
    }
}
