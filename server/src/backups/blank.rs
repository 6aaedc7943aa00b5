//! Looks for the backups of a member that has no data: see `--if-blank`.
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use bramble_setup::startup::Lineage;
use bramble_store::snapshot::image::open_image;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::bramblectl::{Bramblectl, ProcessSlot};
use super::error::BackupError;
use super::{FolderError, Name};
use crate::calendar::date_time;
use crate::config::Config;
use crate::threads::{Threads, run_blocking};

/// The store that a backup was taken from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StoreId {
    pub(crate) cluster: u64,
    pub(crate) incarnation: u64,
}

/// No store has this incarnation.
pub(crate) const NO_STORE: u64 = u64::MAX;

/// An entry in the output of `bramblectl snapshot list --lineages`.
#[derive(Deserialize)]
struct ListedLineage {
    url: String,
    made_at: String,
    revision: i64,
    keys: Option<u64>,
    single_member: bool,
    #[serde(default)]
    needs_identity: bool,
}

pub(crate) fn has_destination(config: &Config) -> bool {
    config.backup.is_some() || config.remote_backup.is_some()
}

/// Returns the lineages at the member's destinations, newest first, without those of `own` and of stores that were
/// never written to. A member without a store passes the cluster ID that its flags give, and [`NO_STORE`].
pub(crate) async fn find(
    config: &Config,
    own: StoreId,
    threads: &dyn Threads,
) -> Result<Vec<Lineage>, BackupError> {
    let mut in_folder = Vec::new();
    if let Some(dir) = config.backup.as_ref().map(|backup| backup.dir.clone()) {
        in_folder = run_blocking(threads, move || find_in(&dir, own)).await.ok_or(BackupError::Stopped)??;
    }
    let mut at_url = Vec::new();
    if let Some(remote) = &config.remote_backup {
        if let Some(dir) = remote.folder() {
            run_blocking(threads, move || super::check(&dir)).await.ok_or(BackupError::Stopped)??;
        }
        at_url = find_at(&remote.url, own, threads).await?;
    }

    // A member with two destinations writes the same store to both.
    let is_one_store = in_folder.len() == 1 && at_url.len() == 1;
    let mut all = [in_folder, at_url].concat();
    all.sort_by(|one, other| other.made_at.cmp(&one.made_at));
    if is_one_store {
        all.truncate(1);
    }
    Ok(all)
}

pub(crate) async fn restore(source: &str, data_dir: &Path, threads: &dyn Threads) -> Result<(), BackupError> {
    let words = ["snapshot", "restore", source, "--if-empty", "--data-dir"].map(Path::new);
    let process = Bramblectl::start(&[&words[..], &[data_dir]].concat(), threads, &ProcessSlot::default())?;
    process.result::<IgnoredAny>().await.map(drop)
}

async fn find_at(url: &str, own: StoreId, threads: &dyn Threads) -> Result<Vec<Lineage>, BackupError> {
    let mut arguments = ["snapshot", "list", url, "--lineages"].map(String::from).to_vec();
    arguments.push(format!("--except={:x}-{:x}", own.cluster, own.incarnation));

    let listed: Vec<ListedLineage> =
        Bramblectl::start(&arguments, threads, &ProcessSlot::default())?.result().await?;
    Ok(listed.into_iter().filter(|listed| listed.revision > 1).map(Lineage::from).collect())
}

impl From<ListedLineage> for Lineage {
    fn from(listed: ListedLineage) -> Lineage {
        let mut lineage = Lineage::default();
        lineage.source = listed.url;
        lineage.made_at = listed.made_at;
        lineage.needs_identity = listed.needs_identity;
        lineage.keys = listed.keys;
        lineage.is_of_single_member = listed.single_member;
        lineage
    }
}

fn find_in(dir: &Path, own: StoreId) -> Result<Vec<Lineage>, FolderError> {
    super::check(dir)?;
    let mut names = match Name::all_in(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        names => names.map_err(|source| FolderError::Io { path: dir.to_owned(), source })?,
    };

    names.retain(|name| name.revision > 1 && store_of(name) != own);

    let describe = |name: Name| {
        let path = dir.join(name.to_string());
        Lineage::from(ListedLineage {
            url: path.display().to_string(),
            made_at: date_time(name.made_at_s),
            revision: name.revision,
            keys: open_image(&path).ok().map(|image| image.ended().totals.keys),
            needs_identity: false,
            single_member: !dir.join(name.peers_marker()).exists(),
        })
    };
    Ok(newest_of_each_lineage(names, dir).into_iter().map(describe).collect())
}

fn store_of(name: &Name) -> StoreId {
    StoreId { cluster: name.cluster, incarnation: name.incarnation }
}

fn newest_of_each_lineage(mut names: Vec<Name>, dir: &Path) -> Vec<Name> {
    names.sort_by_key(|name| (name.revision, name.made_at_s));
    let all: Vec<_> = names.iter().map(Name::backup).collect();
    let newest: BTreeMap<_, _> = names.iter().map(|name| (store_of(name), *name)).collect();

    let is_replaced =
        |last: &Name| newest.values().any(|later| later.backup().replaces(&last.backup(), &all, dir));
    newest.values().copied().filter(|last| !is_replaced(last)).collect()
}
