//! `bramblectl set-aside`: makes a member give up its data, so that it joins the cluster that its former peers run.
use std::path::{Path, PathBuf};

use bramble_store::data_dir::DirectoryState;
use bramble_store::data_dir::aside::set_aside_for;
use bramble_store::disk::real::RealDisk;
use bramble_store::repair::former_cluster;
use serde_json::{Value, json};

use crate::cli::report::{CommandResult, Failure, Report, done};

struct SetAsideReport {
    data_dir: PathBuf,
    kept_at: PathBuf,
    has_peers: bool,
}

/// Moves the store in `data_dir` to a subdirectory. Settings and certificates stay.
///
/// # Errors
/// The directory holds no store, or a member uses it.
pub fn run(data_dir: &Path) -> CommandResult {
    if !DirectoryState::inspect(&RealDisk, data_dir)?.has_store() {
        return Err(Failure::new(format!("{} holds no store; check --data-dir", data_dir.display())));
    }

    let former = former_cluster(data_dir);
    let has_peers = !former.others.is_empty();
    let kept_at = set_aside_for(&RealDisk, data_dir, former, None)?.unwrap_or_default();
    done(SetAsideReport { data_dir: data_dir.to_owned(), kept_at, has_peers })
}

impl Report for SetAsideReport {
    fn text(&self) -> String {
        let next = if self.has_peers {
            "The member joins the cluster of its former peers. Start it, unless it is waiting already."
        } else {
            "The member had no peers. Unless it joins a cluster, its next start creates an empty store."
        };
        format!("The data was moved to {}.\n{next}\n", self.kept_at.display())
    }

    fn json(&self) -> Value {
        json!({ "data_dir": self.data_dir, "kept_at": self.kept_at })
    }
}
