//! `bramblectl new-store`: the operator's consent to an empty store.
use std::path::{Path, PathBuf};

use bramble_setup::operator::StoreChoice;
use bramble_setup::startup::store_choice;
use clap::{ArgGroup, Args};
use serde_json::{Value, json};

use crate::cli::report::{CommandResult, Report, done};

/// Arguments of `new-store`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("signs").required(true).multiple(true)))]
pub struct NewStore {
    /// The data directory of a server that is stopped or waiting
    #[arg(long, env = "ETCD_DATA_DIR")]
    data_dir: PathBuf,
    /// Allows an empty store although there are backups, or their storage does not answer
    #[arg(long, group = "signs")]
    despite_backups: bool,
    /// Allows an empty store although members in --initial-cluster do not answer
    #[arg(long, group = "signs")]
    despite_silent_members: bool,
}

impl NewStore {
    pub(crate) fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Records the consent. Only the member creates the store.
    ///
    /// # Errors
    /// The directory is not blank, or cannot be written.
    pub(crate) fn run(self) -> CommandResult {
        let data_dir = self.data_dir;
        if self.despite_backups {
            store_choice::record(StoreChoice::NewDespiteBackups, &data_dir)?;
        }
        if self.despite_silent_members {
            store_choice::record(StoreChoice::NewDespiteSilentMembers, &data_dir)?;
        }
        done(ConsentReport { data_dir })
    }
}

struct ConsentReport {
    data_dir: PathBuf,
}

impl Report for ConsentReport {
    fn text(&self) -> String {
        format!(
            "The member may now create an empty store in {}. This consent ends when it has done so. Start it, unless \
             it is waiting already.\n",
            self.data_dir.display()
        )
    }

    fn json(&self) -> Value {
        json!({ "data_dir": self.data_dir })
    }
}
