//! One backup, as its name and the summary of its manifest describe it.
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bramble_core::auth::AuthStatus;
use bramble_retention::{History, StoreState};
use serde::{Deserialize, Serialize};

use super::change_files::BackupChanges;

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
    /// Why the manifest or the single file is unreadable, such as "is empty". A damaged file that has no intact sibling keeps
    /// its summary, so that a reader chooses it and reports the exact damage.
    pub(super) defect: Option<String>,
    /// For an unreadable file, the sequence number of the backup that it follows.
    pub(super) lost_sequence: u64,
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
    /// The oldest revision in its history, and the status of its users; `None` if only reading the whole file would tell.
    pub(super) oldest_revision: Option<i64>,
    pub(super) auth: Option<AuthStatus>,
    pub(super) has_checksums: bool,
    /// The size of a file, or of the data before compression.
    pub(super) bytes: u64,
    pub(super) is_encrypted: bool,
    pub(super) has_passphrase: bool,
}

/// The ancestry of a backup. Not recorded in format 1.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Descent {
    /// A sequence number, starting at 1, that orders backups with the same revision. Changes to leases and users, and
    /// compactions, alter the state without changing the revision.
    ///
    /// Without a history, only dates show that a backup continues another. So if a backup is dated before its parent,
    /// this field instead holds a Unix time that is not before the parent's date.
    pub(super) sequence: u64,
    /// `None` if the origin of the image is unknown.
    #[serde(with = "history_string")]
    pub(super) history: Option<History>,
}

impl Backup {
    pub(super) fn new(folder: &str, made_at_s: u64, revision: i64) -> Backup {
        Backup {
            made_at_s,
            revision,
            folder: folder.to_owned(),
            summary: None,
            defect: None,
            lost_sequence: 0,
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

    pub(super) fn of_stem(folder: &str, stem: &str) -> Option<Backup> {
        Backup::parse(folder, &format!("{stem}{SUFFIX}"))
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

    /// Returns the newest revision in the names of the backup and its changes, whether or not those files are readable.
    /// This says which data is newer.
    pub(crate) fn reach(&self) -> i64 {
        self.changes.last().map_or(self.revision, |last| last.revision.max(self.revision))
    }

    /// Returns whether a member ships changes for this backup, even if none has arrived yet.
    pub(super) fn has_chain(&self) -> bool {
        self.changes != BackupChanges::default()
    }

    /// Returns when the last of the backup's changes were shipped; `None` if it has none.
    fn changed_at_s(&self) -> Option<u64> {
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

    pub(super) fn path(&self) -> String {
        format!("{}{}", self.folder, self.name())
    }

    /// Returns the backup's creation time, in UTC.
    pub fn made_at(&self) -> String {
        // Clamp to the last second of the year 9999; later dates cannot be formatted.
        let at = UNIX_EPOCH + Duration::from_secs(self.made_at_s.min(253_402_300_799));
        humantime::format_rfc3339_seconds(at).to_string()
    }

    pub(super) fn made_at_time(&self) -> Option<SystemTime> {
        UNIX_EPOCH.checked_add(Duration::from_secs(self.made_at_s))
    }

    /// Returns the oldest revision whose state the backup is known to have.
    pub(crate) fn oldest_revision(&self) -> i64 {
        self.summary.as_ref().and_then(|summary| summary.oldest_revision).unwrap_or(self.revision)
    }

    pub(super) fn auth(&self) -> Option<AuthStatus> {
        self.summary.as_ref()?.auth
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

    /// Returns why the backup cannot be read, as the end of a sentence about its file.
    pub(crate) fn defect(&self) -> Option<&str> {
        self.defect.as_deref()
    }

    /// Returns a sentence that names the backup's file and its defect. `url` is that of the repository.
    pub(super) fn damage(&self, url: &str) -> Option<String> {
        let defect = self.defect()?;
        Some(match &self.file {
            Some(file) => format!("{} {defect}", file.display()),
            None => format!("{url}/{} {defect}", self.path()),
        })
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

    /// Returns the state at the end of its changes.
    pub(super) fn state(&self) -> StoreState<'_> {
        StoreState { history: self.history(), revision: self.reach() }
    }

    /// Returns whether a store with this history has passed through this backup's state.
    pub(crate) fn is_in(&self, history: &History) -> bool {
        self.history().is_some_and(|own| history.includes(own.timeline(), self.revision))
    }

    /// Returns the value of the `history` URL option that selects this backup and the later ones of its history.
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

/// Serializes a history as a string.
mod history_string {
    use bramble_retention::History;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<S: Serializer>(history: &Option<History>, to: S) -> Result<S::Ok, S::Error> {
        history.as_ref().map(History::to_string).serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<History>, D::Error> {
        Option::<String>::deserialize(from)?.map(|text| text.parse().map_err(D::Error::custom)).transpose()
    }
}
