//! Collects the versions of one key: from the running member, and then back through the backups until it has the version before
//! the key's deletion or last change.
use std::collections::BTreeSet;

use bramble_core::snapshot::image::Item;
use bramble_core::types::{KeyRange, KeyValue};
use bramble_health::text::count;
use bytes::Bytes;

use crate::cli::report::{Failure, printable};
use crate::client::Connection;
use crate::client::session::Session;
use crate::commands::undo::cluster_keys::ClusterKeys;
use crate::commands::undo::deletion::is_restorable;
use crate::commands::undo::journal::TimeRange;
use crate::commands::undo::kubernetes::{DEFAULT_ROOT, KeyRoot, ROOT_MARKER, ValueFacts};
use crate::commands::undo::target::{NamedKey, find_key};
use crate::commands::undo::unshipped::{self, MemberChange, MemberTimes, UnshippedError};
use crate::commands::undo::versions::Version;
use crate::context::Context;
use crate::repository::{Backup, BackupSeries, ImageOrigin};

/// The number of similar keys that an error lists.
const SIMILAR_MAX: usize = 20;

/// A version of a key that the name may stand for, or that shows where Kubernetes has its keys.
#[derive(Clone)]
pub(super) struct KeyMatch {
    pub(super) version: Version,
    pub(super) time: TimeRange,
}

/// The versions of the key in one backup.
pub(super) struct BackupVersions {
    /// Oldest first.
    pub(super) versions: Vec<KeyMatch>,
    /// `None` if the command has named a single backup.
    pub(super) backup: Option<Backup>,
    pub(super) segment: usize,
}

#[derive(Default)]
pub(super) struct KeySearch {
    typed: String,
    namespace: Option<String>,
    pub(super) root: KeyRoot,
    /// The key that the name stands for, once a source has had it.
    pub(super) key: Option<Bytes>,
    /// The versions that the member has, oldest first.
    pub(super) live: Vec<KeyMatch>,
    /// The backups that know the key, newest first.
    pub(super) found: Vec<BackupVersions>,
    similar: BTreeSet<String>,
    /// Whether the key exists in the newest readable backup; `None` before that is read.
    pub(super) is_present: Option<bool>,
    /// The flags that select the newest backup that was not searched.
    pub(super) older: Option<String>,
}

/// A version that is worth restoring, in one backup that has it.
#[derive(Clone, Copy)]
pub(super) struct Restorable<'a> {
    pub(super) kv: &'a KeyValue,
    /// The key's next version in that backup.
    pub(super) next: Option<&'a Version>,
    pub(super) read: &'a BackupVersions,
}

/// Selects the keys that are worth reading.
#[derive(Clone)]
struct KeyFilter {
    typed: String,
    /// `/NAME`.
    ending: String,
}

impl KeyFilter {
    fn selects(&self, key: &[u8]) -> bool {
        key == self.typed.as_bytes()
            || key.ends_with(self.ending.as_bytes())
            || key.ends_with(ROOT_MARKER.as_bytes())
    }

    fn match_of(&self, item: Item) -> Option<KeyMatch> {
        Some(KeyMatch { version: Version::of(item, |key| self.selects(key))?, time: TimeRange::default() })
    }
}

impl KeySearch {
    pub(super) fn new(typed: String, namespace: Option<String>, root: KeyRoot) -> KeySearch {
        KeySearch { typed, namespace, root, ..KeySearch::default() }
    }

    /// Returns the revision of the key's newest known change.
    pub(super) fn last_revision(&self) -> i64 {
        let saved = self.found.iter().flat_map(|read| &read.versions);
        saved.chain(&self.live).map(|found| found.version.kv.mod_revision).max().unwrap_or_default()
    }

    fn filter(&self) -> KeyFilter {
        KeyFilter {
            typed: self.typed.clone(),
            ending: format!("/{}", self.typed.rsplit('/').next().unwrap_or_default()),
        }
    }

    /// Returns the versions of the key among these.
    fn own_versions(&mut self, mut matches: Vec<KeyMatch>) -> Result<Vec<KeyMatch>, Failure> {
        if self.root.0.is_none() {
            self.root = KeyRoot::among(matches.iter().map(|found| &found.version.kv.key[..]));
        }

        if self.key.is_none() {
            let kinds: Vec<Option<String>> =
                matches.iter().map(|found| ValueFacts::of(&found.version.kv.value).kind).collect();
            let keys = matches
                .iter()
                .zip(&kinds)
                .map(|(found, kind)| NamedKey { key: &found.version.kv.key, kind: kind.as_deref() });
            self.key =
                find_key(&self.root, keys.clone(), &self.typed.clone().into(), self.namespace.as_deref())?;

            let ending = object_ending(&self.typed);
            self.similar.extend(
                keys.filter(|named| named.key.ends_with(ending.as_bytes())).map(|named| printable(named.key)),
            );
        }

        matches.retain(|found| Some(&found.version.kv.key) == self.key.as_ref());
        Ok(matches)
    }

    /// Reads the member's changes after revision `since`, and the version that was current before them.
    pub(super) async fn add_member(
        &mut self,
        session: &Session,
        connection: &Connection,
        mut since: i64,
        through: i64,
    ) -> Result<(), Failure> {
        if self.root.0.is_none() {
            let key = if self.typed.starts_with('/') { &self.typed } else { DEFAULT_ROOT };
            self.root = KeyRoot::of_key(session, key.as_bytes()).await;
        }

        let filter = self.filter();
        let mut versions = self.current_versions(session, through).await?;
        loop {
            let take = |MemberChange { version, previous }| {
                if filter.selects(&version.kv.key) {
                    versions.extend(previous.into_iter().chain([version]));
                }
                Ok(())
            };
            match unshipped::each_change(session, since, through, take).await {
                Ok(()) => break,
                Err(UnshippedError::Compacted(revision)) => since = revision.max(since + 1),
                Err(error) => return Err(Failure::new(format!("cannot read the history, because {error}"))),
            }
        }

        versions.sort_by(|one, other| {
            (one.kv.mod_revision, &one.kv.key).cmp(&(other.kv.mod_revision, &other.kv.key))
        });
        versions.dedup_by(|one, other| {
            one.kv.mod_revision == other.kv.mod_revision && one.kv.key == other.kv.key
        });
        let times = MemberTimes::of(session, connection).await;
        let dated = |version: Version| KeyMatch {
            time: times.of_revision(version.kv.mod_revision).map(TimeRange::at).unwrap_or_default(),
            version,
        };
        self.live = self.own_versions(versions.into_iter().map(dated).collect())?;
        Ok(())
    }

    async fn current_versions(&self, session: &Session, revision: i64) -> Result<Vec<Version>, Failure> {
        let filter = self.filter();
        let mut keys = vec![Bytes::from(self.typed.clone())];
        if self.root.0.is_some() && !self.typed.starts_with('/') {
            let mut all = ClusterKeys::of(session, &KeyRange::of_prefix(self.root.prefix())).keys_only();
            while let Some(kv) = all.next().await? {
                keys.extend(filter.selects(&kv.key).then(|| Bytes::copy_from_slice(&kv.key)));
            }
        }

        let mut versions = Vec::new();
        for key in keys {
            let found = ClusterKeys::of(session, &KeyRange::of_key(key)).next().await?;
            versions.extend(found.filter(|kv| kv.mod_revision <= revision).map(Version::from));
        }
        Ok(versions)
    }

    fn add_backup(
        &mut self,
        matches: Vec<KeyMatch>,
        backup: Option<Backup>,
        segment: usize,
    ) -> Result<(), Failure> {
        let versions = self.own_versions(matches)?;
        self.is_present.get_or_insert(versions.last().is_some_and(|last| is_restorable(&last.version)));
        if !versions.is_empty() {
            self.found.push(BackupVersions { versions, backup, segment });
        }
        Ok(())
    }

    pub(super) async fn add_single(&mut self, origin: &ImageOrigin, context: Context) -> Result<(), Failure> {
        let filter = self.filter();
        self.add_backup(origin.search(|item| filter.match_of(item), context).await?, None, 0)?;
        self.require_key(|key| {
            format!(
                "{}: key {key} not found in any revision; to search older backups, name their URL or folder",
                origin.file.display()
            )
        })
    }

    pub(super) async fn add_series(
        &mut self,
        origin: &ImageOrigin,
        series: &mut BackupSeries<'_, KeyMatch>,
        context: Context,
    ) -> Result<(), Failure> {
        let backups = series.count();
        let mut unreadable = 0;

        for segment in (0..backups).rev() {
            if self.has_enough() {
                self.older = Some(series.flags_before(segment + 1));
                break;
            }

            let backup = series.backup(segment).clone();
            eprintln!("Searching backup {} of {backups}: {}", backups - segment, describe(&backup));
            match self.read_segment(series, segment, context).await {
                Ok(matches) => self.add_backup(matches, Some(backup), segment)?,
                Err(failure) if series.can_skip(segment).await => {
                    unreadable += 1;
                    eprintln!("Warning: skipping this backup, which may have the key: {}", failure.text);
                }
                Err(failure) => return Err(failure),
            }
        }

        let place = origin.file.display();
        let all = count(backups as u64, "backup");
        self.require_key(|key| match unreadable {
            0 => format!("{place}: key {key} not found in any revision of {all}; `bramblectl keys BACKUP` lists the keys of a backup"),
            _ => format!("{place}: {unreadable} of {all} could not be searched for the key {key}, and no other has it; see the warnings"),
        })
    }

    async fn read_segment(
        &self,
        series: &mut BackupSeries<'_, KeyMatch>,
        segment: usize,
        context: Context,
    ) -> Result<Vec<KeyMatch>, Failure> {
        let filter = self.filter();
        let mut matches = series.search_backup(segment, |item| filter.match_of(item), context).await?;
        for found in &mut matches {
            found.time.to_s = Some(series.backup(segment).made_at_s);
        }

        let read = series.each_batch(segment, |mut batch| {
            for mut found in
                std::mem::take(&mut batch.records).into_iter().filter_map(|item| filter.match_of(item))
            {
                found.time =
                    batch.time_of(found.version.kv.mod_revision).map(TimeRange::at).unwrap_or_default();
                matches.push(found);
            }
        });
        read.await?;
        Ok(matches)
    }

    /// Fails unless a source has had the key. `problem` says that it is missing.
    pub(super) fn require_key(&self, problem: impl FnOnce(&str) -> String) -> Result<(), Failure> {
        if self.key.is_some() { Ok(()) } else { Err(Failure::new(problem(&self.typed) + &self.suggestion())) }
    }

    fn has_enough(&self) -> bool {
        let Some(last) = self.restorable().next() else { return false };
        let was_changed = self.is_present == Some(true) && last.kv.version > 1;
        !was_changed || self.before_last_change().is_some()
    }

    /// Newest first.
    pub(super) fn restorable(&self) -> impl Iterator<Item = Restorable<'_>> {
        self.found.iter().flat_map(|read| {
            let versions =
                read.versions.iter().enumerate().rev().filter(|(_, found)| is_restorable(&found.version));
            versions.map(move |(index, found)| Restorable {
                kv: &found.version.kv,
                next: read.versions.get(index + 1).map(|next| &next.version),
                read,
            })
        })
    }

    /// Returns the version before the last edit of a key that still exists. The owner wants to undo that edit, and not
    /// a status that a controller has written since.
    pub(super) fn before_last_change(&self) -> Option<Restorable<'_>> {
        if self.is_present != Some(true) {
            return None;
        }
        let intent = |version: &Restorable<'_>| ValueFacts::of(&version.kv.value).intent;
        let last = intent(&self.restorable().next()?);
        self.restorable().find(|earlier| intent(earlier) != last)
    }

    fn suggestion(&self) -> String {
        if self.similar.is_empty() {
            return String::new();
        }
        let keys: Vec<_> = self.similar.iter().take(SIMILAR_MAX).map(String::as_str).collect();
        format!(
            "\nThese keys end in the same name. Repeat the command with one of them:\n  {}",
            keys.join("\n  ")
        )
    }
}

/// Returns `/NAMESPACE/NAME`, or `/NAME` for the key of a cluster-wide object. Kubernetes stores some resources under
/// another name than kubectl's, so only this part of a typed key is reliable.
fn object_ending(key: &str) -> String {
    match key.trim_matches('/').split('/').collect::<Vec<_>>()[..] {
        ["registry", _, name] => format!("/{name}"),
        [.., namespace, name] => format!("/{namespace}/{name}"),
        _ => format!("/{key}"),
    }
}

pub(super) fn describe(backup: &Backup) -> String {
    let detail = backup.file_name().unwrap_or_else(|| format!("revision {}", backup.revision));
    format!("{} ({detail})", backup.made_at())
}
