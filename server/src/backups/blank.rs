//! Looks for the backups of a member that has no data: see `--if-blank`.
use std::cmp::Ordering;
use std::path::Path;
use std::sync::Arc;

use bramble_retention::NewestState;
use bramble_setup::backups::backup_call::{Job, SavedStore};
use bramble_setup::startup::{IfBlank, Lineage, LineageDamage};
use serde::Deserialize;

use super::bramblectl::{ProcessSlot, Workers};
use super::error::BackupError;
use super::mount::check_mounted;
use super::{FolderError, folder_search};
use crate::config::Settings;
use crate::threads::{Threads, run_blocking};

/// The store that a backup was taken from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StoreId {
    pub(crate) cluster: u64,
    pub(crate) incarnation: u64,
}

/// No store has this incarnation.
pub(crate) const NO_STORE: u64 = u64::MAX;

/// The newest backup of a lineage.
#[derive(Clone, Debug, Default)]
pub(super) struct Candidate {
    pub(super) lineage: Lineage,
    pub(super) state: NewestState,
    /// Whether its store has CAs of its own, which the backup lacks.
    pub(super) lacks_authorities: bool,
}

/// An entry in the reply to [`Job::Survey`].
#[derive(Deserialize)]
struct ListedLineage {
    url: String,
    made_at: String,
    #[serde(default)]
    store: String,
    history: Option<String>,
    #[serde(default)]
    encrypted: bool,
    revision: i64,
    keys: Option<u64>,
    single_member: bool,
    #[serde(default)]
    needs_identity: bool,
    /// Why nothing can be restored from a directory that has no manifest.
    unrestorable: Option<String>,
}

/// Returns the newest backup of each store at the member's destinations, newest first. It omits those of `own`, and those
/// of stores that no client has written to. A member without a store passes the cluster ID that its flags give, and
/// [`NO_STORE`].
pub(crate) async fn find(
    config: &Settings,
    own: StoreId,
    threads: &Arc<dyn Threads>,
) -> Result<Vec<Lineage>, BackupError> {
    let live = config.as_recorded();
    let workers = Workers::new(&live, threads.clone());
    let threads = &**threads;

    let mut in_folder = Vec::new();
    if let Some(dir) = live.destinations.dir.clone() {
        in_folder = run_blocking(threads, move || folder_search::find_in(&dir, own))
            .await
            .ok_or(BackupError::Stopped)??;
    }
    let mut at_url = Vec::new();
    if let Some(url) = &live.destinations.url {
        if let Some(dir) = live.destinations.folder_of_url() {
            run_blocking(threads, move || check_folder(&dir)).await.ok_or(BackupError::Stopped)??;
        }
        at_url = find_at(url, own, &workers, &ProcessSlot::default()).await?;
    }

    if let ([file], [remote]) = (&in_folder[..], &at_url[..])
        && let Some(chosen) = choose(file, remote, config.if_blank)
    {
        return Ok(vec![chosen.lineage.clone()]);
    }

    let mut all: Vec<_> = in_folder.into_iter().chain(at_url).map(|candidate| candidate.lineage).collect();
    all.sort_by(|one, other| other.made_at.cmp(&one.made_at));
    Ok(all)
}

/// Returns the better of a backup in the folder and one at the URL; `None` if each has something that the other lacks. Only
/// an encrypted backup has the CAs and the settings.
fn choose<'a>(file: &'a Candidate, remote: &'a Candidate, if_blank: IfBlank) -> Option<&'a Candidate> {
    if remote.lineage.damage.is_some() {
        return None;
    }
    if file.lineage.damage.is_some() {
        // `state` is that of the damaged file.
        return file.state.order(&remote.state)?.is_le().then_some(remote);
    }

    // The member restores by itself only what it can decrypt.
    let is_locked = remote.lineage.needs_identity && if_blank == IfBlank::Restore;
    let has_secrets = remote.lineage.is_encrypted && !is_locked;

    match file.state.order(&remote.state)? {
        Ordering::Less => Some(remote),
        Ordering::Equal if has_secrets => Some(remote),
        Ordering::Greater if has_secrets && file.lacks_authorities => None,
        Ordering::Equal | Ordering::Greater => Some(file),
    }
}

/// Returns whether a URL has backups of another store.
pub(super) async fn has_others_at(
    url: &str,
    own: StoreId,
    workers: &Workers,
    slot: &ProcessSlot,
) -> Result<bool, BackupError> {
    Ok(!find_at(url, own, workers, slot).await?.is_empty())
}

pub(crate) async fn restore(
    source: &str,
    config: &Settings,
    threads: &Arc<dyn Threads>,
) -> Result<(), BackupError> {
    let job = Job::Restore { source: source.to_owned(), data_dir: config.data_dir.clone() };
    let workers = Workers::new(&config.as_recorded(), threads.clone());
    workers.start(job, &ProcessSlot::default())?.result().await
}

async fn find_at(
    url: &str,
    own: StoreId,
    workers: &Workers,
    slot: &ProcessSlot,
) -> Result<Vec<Candidate>, BackupError> {
    let except = SavedStore { cluster: own.cluster, incarnation: own.incarnation };
    let job = Job::Survey { url: url.to_owned(), except };
    let listed: Vec<ListedLineage> = workers.start(job, slot)?.result_unless_hung().await?;
    let may_have_data = |listed: &ListedLineage| listed.revision > 1 || listed.unrestorable.is_some();
    Ok(listed.into_iter().filter(may_have_data).map(Candidate::from).collect())
}

impl From<ListedLineage> for Candidate {
    fn from(listed: ListedLineage) -> Candidate {
        let lineage = Lineage {
            source: listed.url,
            made_at: listed.made_at,
            revision: listed.revision,
            is_encrypted: listed.encrypted,
            needs_identity: listed.needs_identity,
            keys: listed.keys,
            is_of_single_member: listed.single_member,
            damage: listed.unrestorable.map(LineageDamage::Unrestorable),
        };
        let history = listed.history.and_then(|text| text.parse().ok());
        let state = NewestState { store: listed.store, history, revision: listed.revision };
        Candidate { lineage, state, lacks_authorities: false }
    }
}

pub(super) fn check_folder(dir: &Path) -> Result<(), FolderError> {
    check_mounted(dir)?;
    super::check(dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backup(revision: i64, is_encrypted: bool) -> Candidate {
        let lineage = Lineage { revision, is_encrypted, ..Lineage::default() };
        Candidate {
            lineage,
            state: NewestState { revision, ..NewestState::default() },
            lacks_authorities: false,
        }
    }

    #[test]
    fn only_a_backup_that_has_all_that_the_other_has_is_chosen() {
        let open = backup(10, false);
        let secure = Candidate { lacks_authorities: true, ..open.clone() };
        let mut locked = backup(10, true);
        locked.lineage.needs_identity = true;
        let mut unrelated = backup(11, false);
        unrelated.state.store = "another".into();
        let mut damaged = backup(10, false);
        damaged.lineage.damage = Some(LineageDamage::NewestFile("file".into()));

        for (file, remote, if_blank, expected) in [
            (&secure, backup(10, true), IfBlank::Restore, "remote"),
            (&secure, backup(11, true), IfBlank::Restore, "remote"),
            (&secure, backup(9, true), IfBlank::Restore, "neither"),
            (&secure, backup(9, false), IfBlank::Restore, "file"),
            (&open, backup(9, true), IfBlank::Restore, "file"),
            (&open, backup(11, false), IfBlank::Restore, "remote"),
            (&open, backup(10, false), IfBlank::Restore, "file"),
            (&open, locked.clone(), IfBlank::Refuse, "remote"),
            (&open, locked, IfBlank::Restore, "file"),
            (&open, unrelated, IfBlank::Restore, "neither"),
            (&damaged, backup(10, false), IfBlank::Restore, "remote"),
            (&damaged, backup(9, false), IfBlank::Restore, "neither"),
        ] {
            let chosen = match choose(file, &remote, if_blank) {
                Some(chosen) if std::ptr::eq(chosen, file) => "file",
                Some(_) => "remote",
                None => "neither",
            };
            assert_eq!(chosen, expected, "{file:?} {remote:?}");
        }
    }
}
