//! `backup newer`: tells a starting member whether another copy of its card has made backups.
use bramble_retention::{History, StoreState};
use bramble_setup::backups::backup_call::NewerReply;
use clap::Args;
use serde_json::{Value, json};

use super::remote_save::ClusterArgument;
use crate::cli::report::{CommandResult, Report, done};
use crate::context::Context;
use crate::repository::{ClusterFolder, Recipients, Storage};

/// Arguments of `backup newer`.
#[derive(Debug, Args)]
pub struct FindNewer {
    /// That of --backup-to
    url: String,
    /// The cluster's id and its incarnation, in hexadecimal
    #[arg(long, value_name = "ID-INCARNATION")]
    of: ClusterArgument,
    /// The member's revision
    #[arg(long, value_name = "REVISION")]
    than: i64,
    /// The member's history
    #[arg(long, value_name = "TIMELINES")]
    history: Option<History>,
    /// The member's keys, with which its backups are signed
    #[arg(long, value_name = "KEY|FILE")]
    encrypt_to: Vec<String>,
}

impl FindNewer {
    pub(crate) async fn run(&self, context: Context) -> CommandResult {
        let ClusterArgument(cluster) = self.of;
        let recipients = Recipients::read(&self.encrypt_to)?;
        let folder = ClusterFolder::of(&Storage::open(&self.url, context)?, cluster);
        let own = StoreState { history: self.history.as_ref(), revision: self.than };
        done(folder.timelines_above(own, cluster, recipients.as_ref(), context).await?)
    }
}

impl Report for NewerReply {
    fn text(&self) -> String {
        self.backups
            .iter()
            .map(|backup| format!("{}  revision {}\n", backup.history, backup.revision))
            .collect()
    }

    fn json(&self) -> Value {
        json!(self)
    }
}
