//! Finds the backups at a URL.
use std::time::SystemTime;

use bramble_core::shell::quoted;
use bramble_retention::History;
use bramble_setup::backups::backup_url::BackupUrl;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};

use super::backup::{Backup, future_warning};
use super::copies::CopyMarkers;
use super::{CONCURRENCY, Choice, ClusterFolder, SavedCluster, Storage, Timeline, lineage};
use crate::cli::point_in_time::seconds;
use crate::cli::report::Failure;

/// The backups at a URL, oldest first.
#[derive(Clone, Debug, Default)]
pub struct BackupList(pub Vec<Backup>);

/// The newest backup of a lineage, and its name for the newest state.
#[derive(PartialEq)]
struct LastState<'a> {
    backup: &'a Backup,
    end: Backup,
}

/// Takes the backups of a lineage, newest first.
fn last_state<'a>(lineage: &[&'a Backup]) -> LastState<'a> {
    let timeline = Timeline::of(lineage, seconds(SystemTime::now()));
    let backup = lineage[0];
    let route =
        timeline.select(Choice::default()).route.ok().filter(|route| route.revision() >= backup.revision);
    let end = match route {
        Some(route) => backup.named_for(route.revision(), route.at_s.unwrap_or(backup.made_at_s)),
        None => backup.named_for(backup.revision, backup.made_at_s),
    };
    LastState { backup, end }
}

impl Backup {
    /// Returns the backup's name for the state that its own changes lead to without a gap; `None` if it has none.
    pub(crate) fn end_of_changes(&self) -> Option<Backup> {
        let timeline = Timeline::of(&[self], seconds(SystemTime::now())).without_files_after_gaps();
        let route =
            timeline.select(Choice::default()).route.ok().filter(|route| route.files().next().is_some());
        let last = self.changes.last().filter(|last| last.revision == self.revision && self.is_readable());
        match route {
            Some(route) => Some(self.named_for(route.revision(), route.at_s?)),
            None => last.map(|last| self.named_for(last.revision, last.sealed_at_s)),
        }
    }
}

impl BackupList {
    /// Lists the backups of all clusters at a URL, or of one cluster if the URL names its directory.
    ///
    /// # Errors
    /// The URL cannot be read.
    pub async fn find(storage: &Storage) -> Result<BackupList, Failure> {
        BackupList::of(ClusterFolder::all(storage).await?).await
    }

    /// Lists the backups of the cluster that `backup` belongs to.
    ///
    /// # Errors
    /// The URL cannot be read.
    pub async fn beside(storage: &Storage, backup: &Backup) -> Result<BackupList, Failure> {
        BackupList::of(vec![ClusterFolder::at(storage, &backup.folder)]).await
    }

    pub(super) async fn of(folders: Vec<ClusterFolder>) -> Result<BackupList, Failure> {
        let mut backups = Vec::new();
        for folder in &folders {
            let markers =
                &if folders.len() > 1 { folder.copy_markers().await? } else { CopyMarkers::default() };
            let read = |backup: Backup| async move {
                let abandoned_for = markers.abandoned_for(backup.revision);
                let backup = Backup { outlived: markers.outlived(), abandoned_for, ..backup };
                let read = folder.manifest_if_readable(&backup).await?;
                Ok::<_, Failure>(match read {
                    Some(decoded) => Some(backup.described_by(decoded.as_deref())),
                    // Unless a prune has just removed it, its changes show that it is lost.
                    None if backup.reach() > backup.revision => {
                        Some(Backup { defect: Some("is missing".to_owned()), ..backup })
                    }
                    None => None,
                })
            };
            let listed = stream::iter(folder.backups_with_changes().await?);
            backups.extend(
                listed.map(read).buffered(CONCURRENCY).try_collect::<Vec<_>>().await?.into_iter().flatten(),
            );
        }
        backups.sort();
        Ok(BackupList(backups))
    }

    /// Keeps the directory that the member with this history saves to, if it has saved here.
    pub(crate) fn keep_own(&mut self, own: &History) {
        let is_own = |backup: &&Backup| backup.is_in(own);
        if let Some(newest) = self.0.iter().filter(is_own).max_by_key(|backup| backup.rank()).cloned() {
            self.0.retain(|backup| backup.folder == newest.folder);
        }
    }

    /// Returns the directories that contain backups.
    pub fn clusters(&self) -> Vec<&str> {
        let mut clusters: Vec<_> = self.0.iter().map(Backup::cluster).collect();
        clusters.sort_unstable();
        clusters.dedup();
        clusters
    }

    /// Returns warnings about backups that are dated in the future or have an unreadable manifest.
    pub fn warnings(&self, storage: &Storage) -> Vec<String> {
        let unreadable = self.0.iter().filter_map(|backup| backup.damage(storage.url()));
        future_warning(self.0.iter(), storage.now_s()).into_iter().chain(unreadable).collect()
    }

    /// Returns the newest backup of the one history, or of the one that `url` selects.
    ///
    /// # Errors
    /// There is no backup, or there are several histories. The message lists them.
    pub fn newest(&self, url: &str) -> Result<&Backup, Failure> {
        Ok(self.lineage(url)?[0])
    }

    /// Returns the states of that history. `now_s` is this machine's Unix time.
    ///
    /// # Errors
    /// As for [`BackupList::newest`].
    pub fn timeline(&self, url: &str, now_s: u64) -> Result<Timeline, Failure> {
        Ok(Timeline::of(&self.lineage(url)?, now_s))
    }

    fn lineage(&self, url: &str) -> Result<Vec<&Backup>, Failure> {
        let url = BackupUrl(url);
        let mut lineages = lineage::lineages(&self.0, url.history());
        match (lineages.len(), url.history()) {
            (1, _) => Ok(lineages.remove(0)),
            (0, None) => Err(Failure::new(format!("{} has no backup", url.place()))),
            (0, Some(name)) => Err(self.ambiguity_error(url, &format!("has no history {name}"))),
            _ => Err(self.ambiguity_error(url, "has backups of several clusters or histories")),
        }
    }

    /// Returns the newest backup of the lineage that `backup` belongs to.
    pub(super) fn newest_since<'a>(&'a self, backup: &'a Backup) -> &'a Backup {
        let lineage = lineage::lineages(&self.0, None).into_iter().find(|lineage| lineage.contains(&backup));
        lineage.map_or(backup, |lineage| lineage[0])
    }

    /// Returns the backups that a restore from `backup` supersedes, namely its lineage up to the newest backup. Each is
    /// identified by its timeline (or directory) and its revision.
    pub(super) fn replaced_by_restore(&self, url: &str, backup: &Backup) -> Vec<(String, i64)> {
        let url = BackupUrl(url);
        let lineages =
            lineage::lineages(&self.0, url.history()).into_iter().filter(|lineage| lineage.contains(&backup));
        let name = |backup: &Backup| match (backup.history(), backup.cluster()) {
            (Some(history), _) => history.timeline().to_owned(),
            (None, "") => url.place().rsplit('/').next().unwrap_or_default().to_owned(),
            (None, folder) => folder.to_owned(),
        };
        lineages.flatten().map(|backup| (name(backup), backup.reach())).collect()
    }

    /// Describes the newest backup of each lineage for the server `own`, without its own.
    pub(crate) fn lineages_json(
        &self,
        url: &str,
        own: Option<SavedCluster>,
        has_identity: bool,
    ) -> Vec<Value> {
        let trusted = self.trusted();
        let lineages = lineage::lineages(&trusted.0, None);

        // Cluster IDs derive from name and address. If another machine has continued this one's backups, that may have
        // been a drill or a move, and only the operator knows.
        let is_of_this_machine =
            |backup: &&Backup| own.is_some_and(|own| backup.folder.starts_with(&own.prefix()));
        let mut newest = Vec::new();
        for backups in &lineages {
            newest.push(last_state(backups));
            if !is_of_this_machine(&backups[0]) {
                newest.extend(
                    backups.iter().position(is_of_this_machine).map(|first| last_state(&backups[first..])),
                );
            }
        }
        newest.dedup();

        let is_foreign = |last: &&LastState<'_>| own.is_none_or(|own| own.folder() != last.backup.folder);
        let is_alone = newest.iter().filter(is_foreign).count() == 1;

        let describe = |LastState { backup, end }: &LastState<'_>| {
            json!({
                "url": if newest.len() == 1 { url.to_owned() } else { self.url_of(BackupUrl(url), backup) },
                "made_at": end.made_at(),
                "made_at_s": end.made_at_s,
                "encrypted": backup.is_encrypted(),
                "revision": end.revision,
                "keys": backup.keys(),
                "store": backup.cluster(),
                // The server compares histories only if there is one lineage.
                "history": backup.history().filter(|_| is_alone).map(|history| history.shortened().to_string()),
                "single_member": backup.history().is_some_and(History::is_of_single_member),
                "needs_identity": backup.needs_identity() && !has_identity,
            })
        };
        newest.iter().filter(is_foreign).map(describe).collect()
    }

    /// Returns an error that lists the backup histories to choose from, newest first.
    fn ambiguity_error(&self, url: BackupUrl<'_>, problem: &str) -> Failure {
        let mut newest: Vec<_> =
            lineage::lineages(&self.0, None).into_iter().map(|backups| backups[0]).collect();
        // An empty store is most likely that of a blank card.
        let is_suspect = |backup: &Backup| backup.is_empty() || self.last_good(backup).is_some();
        newest.sort_by_key(|backup| (is_suspect(backup), std::cmp::Reverse(*backup)));

        let line = |backup: &&Backup| {
            let mut contents = match backup.keys() {
                Some(keys) => {
                    format!(", revision {}, {}", backup.revision, bramble_health::text::count(keys, "key"))
                }
                None if backup.file.is_some() => String::new(),
                None => format!(", revision {}, damaged", backup.revision),
            };
            if backup.reach() > backup.revision {
                contents += &format!(", with changes up to revision {}", backup.reach());
            }
            format!(
                "\n  {}  newest backup: {}{contents}",
                quoted(&self.url_of(url, backup)),
                backup.made_at()
            )
        };

        let kind = if url.0.contains("://") { "URLs" } else { "files" };
        let lines: String = newest.iter().map(line).collect();
        let losses: String =
            self.warnings_of_loss(url.0).iter().map(|text| format!("\nWarning: {text}")).collect();
        Failure::new(format!("{} {problem}; specify one of these {kind}:{lines}{losses}", url.place()))
    }

    /// Returns the URL of a backup's directory. If the directory holds several timeline histories, the URL
    /// selects the one that contains the backup.
    pub(super) fn url_of(&self, url: BackupUrl<'_>, backup: &Backup) -> String {
        if let Some(file) = &backup.file {
            return file.display().to_string();
        }

        let beside: Vec<_> = self.0.iter().filter(|other| other.folder == backup.folder).cloned().collect();
        let history = (lineage::lineages(&beside, None).len() > 1).then(|| backup.history_name());
        url.at(&backup.folder, history.as_deref())
    }

    /// Returns the shortest URL at which a restore gets `backup` or a later one of its history, quoted for a shell.
    pub fn shortest_url(&self, storage: &Storage, backup: &Backup) -> String {
        match self.trusted().newest(storage.full_url()) {
            Ok(newest) if newest.continues(backup) => storage.quoted(),
            _ => quoted(&self.url_of(BackupUrl(storage.full_url()), backup)),
        }
    }
}
