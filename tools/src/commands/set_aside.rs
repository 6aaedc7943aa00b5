//! `bramblectl set-aside`: makes a member give up its data, so that it joins the cluster that its former peers run.
use std::path::{Path, PathBuf};

use bramble_store::data_dir::aside::set_aside_for;
use bramble_store::data_dir::{DirectoryState, etcd_guard};
use bramble_store::disk::real::RealDisk;
use bramble_store::repair::former_cluster;
use serde_json::{Value, json};

use crate::cli::report::{CommandResult, Failure, Report, done};

struct SetAsideReport {
    data_dir: PathBuf,
    kept_at: PathBuf,
    next_step: &'static str,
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
    let next_step = if former.others.is_empty() {
        "The member had no peers. Unless it joins a cluster, its next start creates an empty store."
    } else {
        "The member joins the cluster of its former peers. Start it, unless it is waiting already."
    };

    let kept_at = set_aside_for(&RealDisk, data_dir, former, None)?.unwrap_or_default();
    done(SetAsideReport { data_dir: data_dir.to_owned(), kept_at, next_step })
}

/// Like [`run`], and puts back the files of etcd that the member has imported.
///
/// # Errors
/// There are no such files, or a member uses the directory.
pub fn restore_etcd(data_dir: &Path) -> CommandResult {
    let kept_at = etcd_guard::return_to_etcd(data_dir)?.unwrap_or_default();
    let next_step =
        "member/ holds etcd's files again, without the writes since the import. Do the same on all members.";
    done(SetAsideReport { data_dir: data_dir.to_owned(), kept_at, next_step })
}

impl Report for SetAsideReport {
    fn text(&self) -> String {
        let next = self.next_step;
        format!("The data was moved to {}.\n{next}\n", self.kept_at.display())
    }

    fn json(&self) -> Value {
        json!({ "data_dir": self.data_dir, "kept_at": self.kept_at })
    }
}
