//! Finds the backups at a URL.
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bramble_retention::History;
use bramble_setup::internal::backup_url::BackupUrl;
use bramble_setup::layout::quoted;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};

use super::change_files::{BackupChanges, ChainRoute, Moment};
use super::copies::CopyMarkers;
use super::manifest::{Descent, Manifest};
use super::{CONCURRENCY, ClusterFolder, Storage, lineage};
use super::{IDENTITY_VARIABLE, SavedCluster};
use crate::cli::point_in_time::seconds;
use crate::cli::report::Failure;

const SUFFIX: &str = ".json";
/// The clock skew tolerated before a backup counts as dated in the future, in seconds.
const SKEW_S: u64 = 60;

/// A backup, as described by its file name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Backup {
    /// The creation time, in seconds since the Unix epoch.
    pub made_at_s: u64,
    /// Its newest revision.
    pub revision: i64,
    /// The cluster's directory, with a trailing slash; empty if the URL points to that directory.
    pub(super) folder: String,
    /// `None` if the manifest has not been read or is unreadable.
    pub(super) summary: Option<Summary>,
    /// Set if the backup is a single file.
    pub(super) file: Option<PathBuf>,
    /// The directories of stores that were restored from this one while it kept running.
    pub(super) outlived: Vec<String>,
    /// The directories of stores that the operator has preferred to this backup's data.
    pub(super) abandoned_for: Vec<String>,
    /// The changes that follow the backup. Only the listings for readers have them.
    pub(super) changes: BackupChanges,
}

/// A manifest without the list of pieces.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Summary {
    pub(super) descent: Descent,
    pub(super) member: String,
    /// `None` if only reading the whole file would tell.
    pub(super) keys: Option<u64>,
    pub(super) has_checksums: bool,
    /// The size of a file, or of the data before compression.
    pub(super) bytes: u64,
    pub(super) is_encrypted: bool,
    pub(super) has_passphrase: bool,
}

impl Backup {
    pub(super) fn new(folder: &str, made_at_s: u64, revision: i64) -> Backup {
        Backup {
            made_at_s,
            revision,
            folder: folder.to_owned(),
            summary: None,
            file: None,
            outlived: Vec::new(),
            abandoned_for: Vec::new(),
            changes: BackupChanges::default(),
        }
    }

    pub(super) fn parse(folder: &str, name: &str) -> Option<Backup> {
        let (made_at_s, revision) = name.strip_suffix(SUFFIX)?.split_once('-')?;
        let backup = Backup::new(folder, made_at_s.parse().ok()?, revision.parse().ok()?);
        (backup.name() == name).then_some(backup)
    }

    pub(super) fn described_by(self, manifest: Option<&Manifest>) -> Backup {
        let summary = manifest.map(|manifest| Summary {
            descent: manifest.descent.clone(),
            member: manifest.member.clone(),
            keys: Some(manifest.keys),
            bytes: manifest.content_bytes,
            is_encrypted: manifest.encrypted,
            has_passphrase: manifest.locked_key.is_some(),
            has_checksums: manifest.has_checksums(),
        });
        Backup { summary, ..self }
    }

    /// Returns the file name of the backup's manifest.
    pub fn name(&self) -> String {
        // Zero-padded, so that names sort chronologically in any listing.
        format!("{:011}-{}{SUFFIX}", self.made_at_s, self.revision)
    }

    /// Returns the name without its suffix.
    pub(super) fn stem(&self) -> String {
        self.name().trim_end_matches(SUFFIX).to_owned()
    }

    /// Returns the newest revision of the backup and its changes. This is what says which data is newer.
    pub(crate) fn reach(&self) -> i64 {
        self.changes.last().map_or(self.revision, |last| last.revision.max(self.revision))
    }

    /// Returns when the last of the backup's changes were shipped; `None` if it has none.
    pub(crate) fn changed_at_s(&self) -> Option<u64> {
        self.changes.last().map(|last| last.sealed_at_s)
    }

    /// Returns the backup's name for another state, such as one that its changes lead to.
    pub(crate) fn named_for(&self, revision: i64, made_at_s: u64) -> Backup {
        Backup { revision, made_at_s, changes: BackupChanges::default(), ..self.clone() }
    }

    /// Like [`Backup::named_for`], for the end of the changes.
    pub(crate) fn at_its_reach(&self) -> Backup {
        self.named_for(self.reach(), self.changed_at_s().unwrap_or(self.made_at_s))
    }

    pub(super) fn route(&self, choice: Choice) -> ChainRoute<'_> {
        self.changes.route(self.revision, choice.moment())
    }

    pub(super) fn path(&self) -> String {
        format!("{}{}", self.folder, self.name())
    }

    /// Returns the backup's creation time, in UTC.
    pub fn made_at(&self) -> String {
        // Clamp to the last second of the year 9999; later dates cannot be formatted.
        let at = UNIX_EPOCH + Duration::from_secs(self.made_at_s.min(253_402_300_799));
        humantime::format_rfc3339_seconds(at).to_string()
    }

    /// Returns whether the backup is dated after `now_s`, which means that either the local clock or the clock of the
    /// machine that created it is wrong.
    pub fn is_from_future(&self, now_s: u64) -> bool {
        self.made_at_s > now_s.saturating_add(SKEW_S)
    }

    /// Returns the name of the cluster's directory.
    pub fn cluster(&self) -> &str {
        self.folder.trim_end_matches('/')
    }

    /// Returns whether the backup's manifest is readable.
    pub fn is_readable(&self) -> bool {
        self.summary.is_some()
    }

    /// Returns whether the backup's pieces can be verified without a key.
    pub fn has_checksums(&self) -> bool {
        self.summary.as_ref().is_some_and(|summary| summary.has_checksums)
    }

    pub(crate) fn keys(&self) -> Option<u64> {
        self.summary.as_ref()?.keys
    }

    /// Returns whether the backup has no keys, and no changes that may have added some.
    pub(super) fn is_empty(&self) -> bool {
        self.keys() == Some(0) && self.reach() == self.revision
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.summary.as_ref().map_or(0, |summary| summary.bytes)
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.summary.as_ref().is_some_and(|summary| summary.is_encrypted)
    }

    /// Returns whether the backup is known not to be encrypted.
    pub(super) fn is_plain(&self) -> bool {
        self.is_readable() && !self.is_encrypted()
    }

    /// Returns whether only a private key opens the backup.
    pub(crate) fn needs_identity(&self) -> bool {
        self.summary.as_ref().is_some_and(|summary| summary.is_encrypted && !summary.has_passphrase)
    }

    /// Returns the name of the file, if the backup is a single one.
    pub(crate) fn file_name(&self) -> Option<String> {
        Some(self.file.as_ref()?.file_name()?.to_string_lossy().into_owned())
    }

    pub(super) fn descent(&self) -> Option<&Descent> {
        self.summary.as_ref().map(|summary| &summary.descent)
    }

    pub(super) fn member(&self) -> Option<&str> {
        self.summary.as_ref().map(|summary| summary.member.as_str())
    }

    pub(super) fn history(&self) -> Option<&History> {
        self.descent()?.history.as_ref()
    }

    /// Returns whether a store with this history has passed through this backup's state.
    pub(crate) fn is_in(&self, history: &History) -> bool {
        self.history().is_some_and(|own| history.includes(own.timeline(), self.revision))
    }

    /// Returns the value of the `history` URL option that selects this backup and its successors.
    pub fn history_name(&self) -> String {
        self.history().map_or_else(|| self.stem(), |history| history.timeline().to_owned())
    }
}

/// Returns a warning if some of these backups are dated in the future.
pub(super) fn future_warning<'a>(backups: impl Iterator<Item = &'a Backup>, now_s: u64) -> Option<String> {
    let future: Vec<_> = backups.filter(|backup| backup.is_from_future(now_s)).collect();
    let last = future.iter().max_by_key(|backup| backup.made_at_s)?;
    Some(format!(
        "{} dated in the future, up to {}: check the clocks of the members and of this machine (`timedatectl`)",
        if future.len() == 1 { "1 backup is".to_owned() } else { format!("{} backups are", future.len()) },
        last.made_at()
    ))
}

/// The backups at a URL, oldest first.
#[derive(Clone, Debug, Default)]
pub struct BackupList(pub Vec<Backup>);

/// Selects a backup; the newest by default.
#[derive(Clone, Copy, Debug, Default)]
pub struct Choice {
    /// The newest backup created at or before this time.
    pub at: Option<SystemTime>,
    /// The newest backup at or below this revision.
    pub revision: Option<i64>,
}

impl Choice {
    /// Returns whether the backup is old enough.
    pub(super) fn admits(self, backup: &Backup) -> bool {
        self.at.is_none_or(|at| backup.made_at_s <= seconds(at))
            && self.revision.is_none_or(|at| backup.revision <= at)
    }

    pub(super) fn moment(self) -> Moment {
        Moment { before_s: self.at.map(seconds), revision: self.revision }
    }

    /// Returns the backup whose changes get closest to the moment, given those of a lineage, newest first.
    fn closest<'a>(self, lineage: &[&'a Backup]) -> Option<&'a Backup> {
        let mut admitted = lineage.iter().copied().filter(|backup| self.admits(backup));
        let newest = admitted.next()?;
        if newest.route(self).ends_within && self.revision.is_none() {
            return Some(newest);
        }

        // A save by hand begins no chain, so the changes of the backup before it go on beyond it. Those of another timeline
        // may have gone another way.
        let timeline = |backup: &'a Backup| backup.history().map(History::timeline);
        let continues =
            |other: &&'a Backup| other.folder == newest.folder && timeline(other) == timeline(newest);
        let further = |best: &'a Backup, other: &'a Backup| {
            let route = other.route(self);
            if !route.files.is_empty() && route.rank() > best.route(self).rank() { other } else { best }
        };
        Some(admitted.filter(continues).fold(newest, further))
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

    async fn of(folders: Vec<ClusterFolder>) -> Result<BackupList, Failure> {
        let mut backups = Vec::new();
        for folder in &folders {
            let markers =
                &if folders.len() > 1 { folder.copy_markers().await? } else { CopyMarkers::default() };
            let read = |backup: Backup| async move {
                let abandoned_for = markers.abandoned_for(backup.revision);
                let backup = Backup { outlived: markers.outlived(), abandoned_for, ..backup };
                let read = folder.manifest_if_readable(&backup).await?;
                Ok::<_, Failure>(read.map(|decoded| backup.described_by(decoded.as_deref().ok())))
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
        let unreadable = self.0.iter().filter(|backup| !backup.is_readable());
        let unreadable =
            unreadable.map(|backup| format!("{}/{} cannot be read", storage.url(), backup.path()));
        future_warning(self.0.iter(), storage.now_s()).into_iter().chain(unreadable).collect()
    }

    /// Returns the backup that matches `choice`. If the backups belong to several timeline histories, `url` must select
    /// one.
    ///
    /// # Errors
    /// No backup matches, or the choice is ambiguous. The message lists the alternatives.
    pub fn choose(&self, url: &str, choice: Choice) -> Result<&Backup, Failure> {
        let url = BackupUrl(url);
        let lineages = lineage::lineages(&self.0, url.history());
        let backups = match (&lineages[..], url.history()) {
            ([backups], _) => backups,
            ([], None) => return Err(Failure::new(format!("{} has no backup", url.place()))),
            ([], Some(name)) => return Err(self.ambiguity_error(url, &format!("has no history {name}"))),
            _ => return Err(self.ambiguity_error(url, "has backups of several clusters or histories")),
        };

        choice.closest(backups).ok_or_else(|| {
            let oldest = backups[backups.len() - 1];
            Failure::new(format!(
                "{} has no backup that old: the oldest was made at {}, with revision {}",
                url.place(),
                oldest.made_at(),
                oldest.revision
            ))
        })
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
    pub(crate) fn lineages_json(&self, url: &str, own: Option<SavedCluster>) -> Value {
        let trusted = self.trusted();
        let lineages = lineage::lineages(&trusted.0, None);

        // Cluster IDs derive from name and address. If another machine has continued this one's backups, that may have
        // been a drill or a move, and only the operator knows.
        let is_of_this_machine =
            |backup: &&Backup| own.is_some_and(|own| backup.folder.starts_with(&own.prefix()));
        let mut newest = Vec::new();
        for backups in &lineages {
            let closest = Choice::default().closest(backups);
            let is_foreign = !closest.iter().any(is_of_this_machine);
            newest.extend(
                [closest, backups.iter().copied().find(|backup| is_foreign && is_of_this_machine(backup))]
                    .into_iter()
                    .flatten(),
            );
        }
        newest.dedup();

        let has_identity = std::env::var_os(IDENTITY_VARIABLE).is_some();
        let describe = |backup: &&Backup| {
            let end = backup.at_its_reach();
            json!({
                "url": if newest.len() == 1 { url.to_owned() } else { self.url_of(BackupUrl(url), backup) },
                "made_at": end.made_at(),
                "made_at_s": end.made_at_s,
                "encrypted": backup.is_encrypted(),
                "revision": end.revision,
                "keys": backup.keys(),
                "single_member": backup.history().is_some_and(History::is_of_single_member),
                "needs_identity": backup.needs_identity() && !has_identity,
            })
        };
        newest
            .iter()
            .filter(|backup| own.is_none_or(|own| own.folder() != backup.folder))
            .map(describe)
            .collect()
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
        match self.trusted().choose(storage.full_url(), Choice::default()) {
            Ok(newest) if newest.continues(backup) => storage.quoted(),
            _ => quoted(&self.url_of(BackupUrl(storage.full_url()), backup)),
        }
    }
}
