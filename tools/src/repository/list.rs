//! Finds the backups at a URL.
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::manifest::Manifest;
use super::{PIECES, Storage, passphrase};
use crate::report::Failure;

const SUFFIX: &str = ".json";

/// A backup, as its name describes it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Backup {
    /// When the backup was made, in seconds since 1970.
    pub made_at_s: u64,
    /// Its newest revision.
    pub revision: i64,
    /// The folder of its cluster, with a slash at the end; empty if the URL names that folder.
    pub(super) folder: String,
}

impl Backup {
    pub(super) fn path(&self) -> String {
        // Names sort by time, in every listing.
        format!("{}{:011}-{}{SUFFIX}", self.folder, self.made_at_s, self.revision)
    }

    fn parse(folder: &str, name: &str) -> Option<Backup> {
        let (made_at_s, revision) = name.strip_suffix(SUFFIX)?.split_once('-')?;
        let (made_at_s, revision) = (made_at_s.parse().ok()?, revision.parse().ok()?);
        Some(Backup { made_at_s, revision, folder: folder.to_owned() })
    }

    /// Returns when it was made, in UTC.
    pub fn made_at(&self) -> String {
        let at = UNIX_EPOCH.checked_add(Duration::from_secs(self.made_at_s)).unwrap_or(UNIX_EPOCH);
        humantime::format_rfc3339_seconds(at).to_string()
    }

    /// Returns the name of the cluster's folder.
    pub fn cluster(&self) -> &str {
        self.folder.trim_end_matches('/')
    }

    /// Checks that all pieces of the backup are there, which needs no key.
    ///
    /// # Errors
    /// Names a piece that is missing.
    pub async fn inventory(&self, storage: &Storage) -> Result<Inventory, Failure> {
        let (manifest, folder) = (self.manifest(storage).await?, format!("{}{PIECES}", self.folder));
        let found = storage.list(&folder).await?.into_iter();
        let there: BTreeMap<_, _> = found.map(|found| (found.name, found.bytes)).collect();
        if let Some(missing) = manifest.pieces.iter().find(|name| !there.contains_key(*name)) {
            return Err(Failure::new(format!(
                "the backup of {} lacks {}/{folder}{missing}: turn off any lifecycle rule that removes old files there, \
                 and save again",
                self.made_at(),
                storage.url()
            )));
        }
        let has_passphrase = manifest.locked_key.is_some() && passphrase::given().is_some();
        Ok(Inventory {
            keys: manifest.keys,
            bytes: manifest.pieces.iter().filter_map(|name| there.get(name)).sum(),
            needs_key: manifest.encrypted && !has_passphrase,
        })
    }

    pub(super) async fn manifest(&self, storage: &Storage) -> Result<Manifest, Failure> {
        let path = self.path();
        Manifest::read(&storage.read(&path).await?, &format!("{}/{path}", storage.url()))
    }
}

/// What is known of a complete backup without reading its pieces.
#[derive(Clone, Copy, Debug)]
pub struct Inventory {
    /// Number of keys.
    pub keys: u64,
    /// The length of its pieces, as they are stored.
    pub bytes: u64,
    /// Whether it is encrypted, and the environment has no passphrase for it.
    pub needs_key: bool,
}

/// The backups at a URL, oldest first.
#[derive(Clone, Debug, Default)]
pub struct BackupList(pub Vec<Backup>);

/// Which backup is wanted; the newest if nothing is given.
#[derive(Clone, Copy, Debug, Default)]
pub struct Choice {
    /// The newest backup that was made by then.
    pub at: Option<SystemTime>,
    /// The newest backup up to this revision.
    pub revision: Option<i64>,
}

impl BackupList {
    /// Lists the backups of all clusters at a URL, or of one cluster if the URL names its folder.
    ///
    /// # Errors
    /// The URL cannot be read.
    pub async fn find(storage: &Storage) -> Result<BackupList, Failure> {
        let entries = storage.list("").await?;
        let mut backups: Vec<_> = entries.iter().filter_map(|entry| Backup::parse("", &entry.name)).collect();
        let is_of_cluster = |name: &str| name.starts_with("bramble-") && name.ends_with('/');
        for folder in entries.iter().filter(|entry| is_of_cluster(&entry.name)) {
            backups.extend(BackupList::of(storage, &folder.name).await?.0);
        }
        backups.sort();
        Ok(BackupList(backups))
    }

    /// Lists the backups in the folder of a cluster.
    pub(super) async fn of(storage: &Storage, folder: &str) -> Result<BackupList, Failure> {
        let entries = storage.list(folder).await?;
        let mut backups: Vec<_> =
            entries.iter().filter_map(|entry| Backup::parse(folder, &entry.name)).collect();
        backups.sort();
        Ok(BackupList(backups))
    }

    /// Lists the backups of the same cluster.
    ///
    /// # Errors
    /// The URL cannot be read.
    pub async fn beside(storage: &Storage, backup: &Backup) -> Result<BackupList, Failure> {
        BackupList::of(storage, &backup.folder).await
    }

    /// Returns the folders that have backups.
    pub fn clusters(&self) -> Vec<&str> {
        let mut clusters: Vec<_> = self.0.iter().map(Backup::cluster).collect();
        clusters.sort_unstable();
        clusters.dedup();
        clusters
    }

    /// Returns the backup that was chosen. If there are several clusters, the URL has to name the folder of one.
    ///
    /// # Errors
    /// Says which backups there are.
    pub fn choose(&self, url: &str, choice: Choice) -> Result<&Backup, Failure> {
        let clusters = self.clusters();
        if clusters.len() > 1 {
            let urls: Vec<_> = clusters.iter().map(|cluster| format!("  {url}/{cluster}")).collect();
            return Err(Failure::new(format!(
                "{url} has backups of several clusters; name one of them:\n{}",
                urls.join("\n")
            )));
        }
        let is_wanted = |backup: &&Backup| {
            let made_at = UNIX_EPOCH + Duration::from_secs(backup.made_at_s);
            choice.at.is_none_or(|at| made_at <= at) && choice.revision.is_none_or(|at| backup.revision <= at)
        };
        self.0.iter().rev().find(is_wanted).ok_or_else(|| {
            Failure::new(match self.0.first() {
                None => format!("{url} has no backup"),
                Some(Backup { revision, .. }) => format!(
                    "{url} has no backup that old: the oldest was made at {}, with revision {revision}",
                    self.0[0].made_at()
                ),
            })
        })
    }
}
