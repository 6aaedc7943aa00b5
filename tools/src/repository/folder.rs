//! The backup directory of one cluster, which holds manifests, pieces, and deletion markers for pieces.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;

use super::backend::{BackendError, BackendErrorKind, Entry};
use super::backup::{Backup, future_warning};
use super::change_files::{BackupChanges, CHANGES, ChangeLabel};
use super::manifest::{Manifest, ManifestError};
use super::piece::{Checksum, IdKey, PieceFile, PieceId, unpack};
use super::storage::is_temporary;
use super::{CONCURRENCY, SavedCluster, Storage, Verification};
use crate::cli::report::Failure;

const PIECES: &str = "pieces/";
const MARKS: &str = "marks/";

/// A decoded manifest, or the decoding error.
pub(super) type Decoded = Result<Arc<Manifest>, ManifestError>;

/// The backup directory of a cluster. Reads are cached, so use an instance for only one save and the prune that follows
/// it.
#[derive(Debug)]
pub struct ClusterFolder {
    pub(super) storage: Storage,
    /// The directory's path, with a trailing slash; empty if the URL points to this directory.
    pub(super) path: String,
    cache: Mutex<Cache>,
}

/// A read cache. Files never change, so each is read only once.
#[derive(Debug, Default)]
struct Cache {
    manifests: BTreeMap<String, Decoded>,
    /// Whether each piece file is intact, keyed by file name.
    pieces: BTreeMap<String, bool>,
    /// Piece files that were listed, but no longer existed when they were read.
    gone: BTreeSet<String>,
    /// Piece files that are downloaded whatever the listing says; chosen at the first listing.
    sample: Option<BTreeSet<String>>,
    /// Whether a file that was read has not been intact. Then the sample is all files.
    has_sample_failed: bool,
}

/// The files of a directory.
pub(super) struct Listing {
    pub(super) backups: Vec<(Backup, Entry)>,
    /// The marker files, keyed by the name of the file that they refer to.
    pub(super) marks: BTreeMap<String, Vec<Entry>>,
    pub(super) pieces: BTreeMap<PieceId, Vec<PieceFile>>,
    /// Temporary files that have not been renamed yet, with their paths.
    pub(super) temporary: Vec<(String, Entry)>,
    pub(super) has_changes: bool,
}

/// Which files are acceptable as a copy of a piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Requirement<'a> {
    /// Only files with a checksum.
    Checksum,
    /// Any file, including files in format 1. Those can be verified only if the backup is unencrypted, by using its
    /// key.
    Any(Option<&'a IdKey>),
}

impl<'a> Requirement<'a> {
    /// Returns which piece files are acceptable for a backup. `key` is the backup's [`Manifest::plain_key`].
    pub(super) fn of(manifest: &Manifest, key: Option<&'a IdKey>) -> Requirement<'a> {
        if manifest.has_checksums() { Requirement::Checksum } else { Requirement::Any(key) }
    }
}

impl Listing {
    pub(super) fn is_marked(&self, file: &PieceFile) -> bool {
        self.marks.contains_key(&file.entry.name)
    }

    /// Returns the files that hold a piece, in order of preference: files with a checksum come first, and files marked
    /// for deletion come after unmarked ones.
    pub(super) fn files(&self, id: PieceId, need: Requirement<'_>) -> Vec<&PieceFile> {
        let files = self.pieces.get(&id).into_iter().flatten();
        let mut files: Vec<_> =
            files.filter(|file| file.checksum.is_some() || need != Requirement::Checksum).collect();
        files.sort_by_key(|file| (file.checksum.is_none(), self.is_marked(file)));
        files
    }

    /// Returns the files that hold a piece and are not marked for deletion.
    pub(super) fn unmarked(&self, id: PieceId, need: Requirement<'_>) -> Vec<&PieceFile> {
        self.files(id, need).into_iter().filter(|file| !self.is_marked(file)).collect()
    }

    /// Returns whether each piece of a backup has a file that is of the expected size and is not marked for deletion.
    pub(super) fn is_complete(&self, manifest: &Manifest) -> bool {
        let need = Requirement::of(manifest, None);
        manifest.pieces.iter().all(|id| self.unmarked(*id, need).iter().any(|file| file.has_expected_size()))
    }

    /// Returns a warning if backups are dated in the future.
    pub(super) fn warning(&self, now_s: u64) -> Option<String> {
        future_warning(self.backups.iter().map(|(backup, _)| backup), now_s)
    }

    /// Returns whether a file was written after the last manifest, and so may belong to a save in progress.
    pub(super) fn is_after_backups(&self, entry: &Entry) -> bool {
        self.backups.iter().all(|(_, manifest)| manifest.modified < entry.modified)
    }
}

/// Sorts a listing of the marks by the name that each refers to.
pub(super) fn marks_among(entries: Vec<Entry>) -> BTreeMap<String, Vec<Entry>> {
    let mut marks = BTreeMap::<_, Vec<_>>::new();
    for entry in entries {
        if let Some((target, _nonce)) = entry.name.rsplit_once('.') {
            marks.entry(target.to_owned()).or_default().push(entry);
        }
    }
    marks
}

impl ClusterFolder {
    /// Returns the directory of a cluster, which need not exist.
    pub fn of(storage: &Storage, cluster: SavedCluster) -> ClusterFolder {
        ClusterFolder::at(storage, &cluster.folder())
    }

    pub(crate) fn beside(storage: &Storage, backup: &Backup) -> ClusterFolder {
        ClusterFolder::at(storage, &backup.folder)
    }

    pub(super) fn at(storage: &Storage, path: &str) -> ClusterFolder {
        ClusterFolder { storage: storage.clone(), path: path.to_owned(), cache: Mutex::default() }
    }

    /// Returns the directories of all clusters at a URL, or just one if the URL points to a cluster's directory.
    ///
    /// # Errors
    /// The URL cannot be read.
    pub async fn all(storage: &Storage) -> Result<Vec<ClusterFolder>, Failure> {
        Ok(ClusterFolder::among(storage, &storage.list("").await?))
    }

    /// Like [`ClusterFolder::all`], by [`Storage::list_unless_known`].
    pub(super) async fn all_known(storage: &Storage) -> Result<Vec<ClusterFolder>, Failure> {
        Ok(ClusterFolder::among(storage, &storage.list_unless_known("").await?))
    }

    fn among(storage: &Storage, entries: &[Entry]) -> Vec<ClusterFolder> {
        let paths = entries.iter().filter_map(|Entry { name, .. }| {
            let is_inside = name == PIECES || name == CHANGES || Backup::parse("", name).is_some();
            let is_cluster = name.starts_with("bramble-") && name.ends_with('/');
            is_inside.then_some("").or(is_cluster.then_some(name))
        });
        paths.collect::<BTreeSet<_>>().into_iter().map(|path| ClusterFolder::at(storage, path)).collect()
    }

    pub(super) async fn of_incarnation(storage: &Storage, id: u64) -> Result<Option<ClusterFolder>, Failure> {
        let ending = format!("-{}/", bramble_retention::store_digits(id));
        Ok(ClusterFolder::all(storage).await?.into_iter().find(|folder| folder.path.ends_with(&ending)))
    }

    pub(super) fn piece_path(&self, name: &str) -> String {
        format!("{}{PIECES}{name}", self.path)
    }

    pub(super) fn mark_path(&self, name: &str) -> String {
        format!("{}{MARKS}{name}", self.path)
    }

    /// Lists the backups, without reading their manifests.
    pub(super) async fn backups(&self) -> Result<Vec<(Backup, Entry)>, BackendError> {
        Ok(self.backups_among(&self.storage.list(&self.path).await?))
    }

    /// Like [`ClusterFolder::backups`], by [`Storage::list_unless_known`].
    pub(super) async fn known_backups(&self) -> Result<Vec<(Backup, Entry)>, BackendError> {
        Ok(self.backups_among(&self.storage.list_unless_known(&self.path).await?))
    }

    /// Returns whether the URL is known to have no other directory of backups.
    pub(crate) async fn is_alone(&self) -> Result<bool, Failure> {
        let folders = ClusterFolder::all_known(&self.storage).await?;
        Ok(matches!(&folders[..], [only] if only.path == self.path))
    }

    /// Lists the backups with their changes, without reading a file.
    pub(super) async fn backups_with_changes(&self) -> Result<Vec<Backup>, BackendError> {
        let entries = self.storage.list(&self.path).await?;
        let has_changes = entries.iter().any(|entry| entry.name == CHANGES);
        let mut changes = if has_changes { self.list_changes().await? } else { BTreeMap::new() };

        let with_changes = |(backup, _): (Backup, _)| Backup {
            changes: changes.remove(&backup.stem()).unwrap_or_default(),
            ..backup
        };
        let mut backups: Vec<_> = self.backups_among(&entries).into_iter().map(with_changes).collect();

        // A prune removes the changes first. So if some go beyond all backups, their manifest is lost, and not dropped.
        let reach = backups.iter().map(Backup::reach).max();
        let made_at_s = backups.iter().map(|backup| backup.made_at_s).max();
        for (stem, changes) in changes {
            let is_beyond = |last: &ChangeLabel| {
                reach.is_some() && Some(last.revision) > reach && Some(last.sealed_at_s) >= made_at_s
            };
            if let Some(lost) =
                Backup::of_stem(&self.path, &stem).filter(|_| changes.last().is_some_and(is_beyond))
            {
                backups.push(Backup { changes, ..lost });
            }
        }
        Ok(backups)
    }

    /// Returns the changes by the name of their backup.
    pub(super) async fn list_changes(&self) -> Result<BTreeMap<String, BackupChanges>, BackendError> {
        Ok(BackupChanges::of_listing(&self.storage.list(&self.change_path("")).await?))
    }

    pub(super) fn change_path(&self, name: &str) -> String {
        format!("{}{CHANGES}{name}", self.path)
    }

    /// Returns the backup with the highest revision, without reading its manifest.
    pub(super) async fn highest_backup(&self) -> Result<Option<Backup>, BackendError> {
        Ok(self.backups().await?.into_iter().map(|(backup, _)| backup).max_by_key(Backup::rank))
    }

    pub(super) fn backups_among(&self, entries: &[Entry]) -> Vec<(Backup, Entry)> {
        entries
            .iter()
            .filter_map(|entry| Some((Backup::parse(&self.path, &entry.name)?, entry.clone())))
            .collect()
    }

    pub(super) async fn marks(&self) -> Result<BTreeMap<String, Vec<Entry>>, BackendError> {
        Ok(marks_among(self.storage.list(&self.mark_path("")).await?))
    }

    /// Lists the manifests, then the deletion markers, then the pieces. This order guarantees that a piece listed as
    /// unmarked is not deleted while a listed manifest references it. A prune can mark the piece only after this
    /// listing, and will then see that manifest.
    pub(super) async fn list(&self) -> Result<Listing, BackendError> {
        let own = self.storage.list(&self.path).await?;
        let marks = self.marks().await?;
        let in_pieces = self.storage.list(&self.piece_path("")).await?;
        let mut pieces = BTreeMap::<_, Vec<_>>::new();
        for file in in_pieces.iter().filter_map(PieceFile::parse) {
            pieces.entry(file.id).or_default().push(file);
        }
        let backups = self.backups_among(&own);
        let has_changes = own.iter().any(|entry| entry.name == CHANGES);
        let own = own.into_iter().map(|entry| (format!("{}{}", self.path, entry.name), entry));
        let in_pieces = in_pieces.into_iter().map(|entry| (self.piece_path(&entry.name), entry));
        let temporary = own.chain(in_pieces).filter(|(path, _)| is_temporary(path)).collect();

        let listing = Listing { backups, marks, pieces, temporary, has_changes };
        if self.storage.verification == Verification::Checksum {
            let choose = || super::sample::choose(&listing.pieces, &listing.backups, &self.storage);
            self.cache.lock().sample.get_or_insert_with(choose);
        }
        Ok(listing)
    }

    fn is_sampled(&self, file: &PieceFile) -> bool {
        let cache = self.cache.lock();
        cache
            .sample
            .as_ref()
            .is_some_and(|sample| cache.has_sample_failed || sample.contains(&file.entry.name))
    }

    /// Reads the sampled pieces of an earlier backup, before a save relies on any of the others.
    pub(super) async fn read_sample(&self, earlier: &Manifest, listing: &Listing) {
        let files = earlier.pieces.iter().flat_map(|id| listing.unmarked(*id, Requirement::Checksum));
        let sample: Vec<_> = files.filter(|file| self.is_sampled(file)).collect();

        // The first failure decides, and a storage that has gone away is not tried for each piece.
        let reads = stream::iter(sample).map(|file| self.is_intact(file, Requirement::Checksum));
        reads.buffer_unordered(CONCURRENCY).all(|read| std::future::ready(matches!(read, Ok(true)))).await;
    }

    /// Spares a remote storage that lists no checksums the download of what the save of `earlier` has verified.
    pub(super) fn rely_on(&self, earlier: &Manifest, listing: &Listing) {
        let is_confirmed =
            |file: &PieceFile| file.checksum.is_some_and(|checksum| file.entry.md5 == Some(checksum.md5));
        let is_cheap =
            self.storage.url().starts_with("file:") || listing.pieces.values().flatten().any(is_confirmed);
        if is_cheap || self.storage.verification != Verification::Checksum {
            return;
        }

        for id in &earlier.pieces {
            if let [file] = listing.files(*id, Requirement::Checksum)[..]
                && !self.is_sampled(file)
                && !listing.is_after_backups(&file.entry)
            {
                self.cache.lock().pieces.insert(file.entry.name.clone(), true);
            }
        }
    }

    /// Marks the files of a piece that the storage lists and cannot read, so that no later backup relies on them.
    pub(super) async fn mark_unreadable(&self, listing: &Listing, id: PieceId) -> Result<(), BackendError> {
        for file in listing.unmarked(id, Requirement::Checksum) {
            self.mark(&file.entry.name).await?;
        }
        Ok(())
    }

    /// Reads a manifest; `None` if it was removed concurrently.
    pub(super) async fn manifest(&self, backup: &Backup) -> Result<Option<Decoded>, BackendError> {
        let path = backup.path();
        if let Some(known) = self.cache.lock().manifests.get(&path) {
            return Ok(Some(known.clone()));
        }
        let read = self.storage.read_as(&path, |bytes| Manifest::decode(bytes).map(Arc::new)).await?;
        self.cache.lock().manifests.extend(read.clone().map(|read| (path, read)));
        Ok(read)
    }

    /// Like [`ClusterFolder::manifest`], but a file that the storage refuses to read counts as damaged: one bad sector must not
    /// block access to other backups.
    pub(super) async fn manifest_if_readable(
        &self,
        backup: &Backup,
    ) -> Result<Option<Decoded>, BackendError> {
        match self.manifest(backup).await {
            Err(BackendError { kind: BackendErrorKind::Permanent, text, .. }) => {
                Ok(Some(Err(ManifestError::Damaged(text, Vec::new()))))
            }
            read => read,
        }
    }

    /// Reads the manifests of the given backups.
    pub(super) async fn manifests(
        &self,
        backups: impl IntoIterator<Item = Backup>,
    ) -> Result<Vec<(Backup, Decoded)>, BackendError> {
        let read = |backup: Backup| async move {
            let decoded = self.manifest(&backup).await?;
            Ok(decoded.map(|decoded| (backup.described_by(decoded.as_deref()), decoded)))
        };
        let read: Vec<_> = stream::iter(backups).map(read).buffered(CONCURRENCY).try_collect().await?;
        Ok(read.into_iter().flatten().collect())
    }

    /// Reads a piece file, like [`Storage::read_as`].
    pub(super) async fn read_file<T>(
        &self,
        file: &PieceFile,
        decode: impl Fn(&Bytes) -> Result<T, ()>,
    ) -> Result<Option<Result<T, ()>>, BackendError> {
        let read = self.storage.read_as(&self.piece_path(&file.entry.name), decode).await?;
        if read.is_none() {
            self.cache.lock().gone.insert(file.entry.name.clone());
        }
        Ok(read)
    }

    /// Returns the error to report when no intact copy of a piece exists.
    pub(super) fn missing_piece_error(
        &self,
        listing: &Listing,
        id: PieceId,
        need: Requirement<'_>,
    ) -> Failure {
        let url = self.storage.url();
        let exists = |file: &&PieceFile| !self.cache.lock().gone.contains(&file.entry.name);
        Failure::new(match listing.files(id, need).into_iter().find(exists) {
            Some(file) => format!("{url}/{} is damaged", self.piece_path(&file.entry.name)),
            None => format!(
                "{url}/{}* is missing (turn off any lifecycle rule that removes old files there)",
                self.piece_path(&id.to_string())
            ),
        })
    }

    /// Checks a file against its recorded size and checksum, at the storage's [`Verification`] level.
    pub(super) async fn is_intact(
        &self,
        file: &PieceFile,
        need: Requirement<'_>,
    ) -> Result<bool, BackendError> {
        let name = &file.entry.name;
        let key = if let Requirement::Any(key) = need { key } else { None };
        let known = self.cache.lock().pieces.get(name).copied();
        let is_trusted = match file.checksum {
            Some(checksum) => self.storage.trusts(&file.entry, &checksum.md5) && !self.is_sampled(file),
            None => key.is_none() || self.storage.verification == Verification::Size,
        };

        if known == Some(false) {
            return Ok(false);
        }
        if file.has_expected_size() && (known.is_some() || is_trusted) {
            return Ok(true);
        }

        let matches = |stored: &Bytes| match (file.checksum, key) {
            (Some(checksum), _) => checksum == Checksum::of(stored),
            (None, Some(key)) => unpack(stored, file.id, key, None).is_some(),
            (None, None) => !stored.is_empty(),
        };
        let read = self.read_file(file, |stored| matches(stored).then_some(()).ok_or(())).await;
        self.cache.lock().has_sample_failed |= matches!(read, Err(_) | Ok(Some(Err(()))));

        let read = read?;
        self.cache.lock().pieces.extend(read.map(|read| (name.clone(), read.is_ok())));
        Ok(read == Some(Ok(())))
    }

    /// Returns the first intact copy of a piece. Fails if none is intact and at least one could not be read.
    pub(super) async fn first_intact<'a>(
        &self,
        files: Vec<&'a PieceFile>,
        need: Requirement<'_>,
    ) -> Result<Option<&'a PieceFile>, BackendError> {
        let mut none = Ok(None);
        for file in files {
            match self.is_intact(file, need).await {
                Ok(true) => return Ok(Some(file)),
                Ok(false) => {}
                Err(error) => none = Err(error),
            }
        }
        none
    }

    /// Returns the pieces whose files are all missing, damaged or marked for deletion.
    pub(super) async fn missing_pieces(
        &self,
        listing: &Listing,
        pieces: &[PieceId],
        need: Requirement<'_>,
    ) -> Result<Vec<PieceId>, BackendError> {
        let check = |id| async move {
            Ok(self.first_intact(listing.unmarked(id, need), need).await?.is_none().then_some(id))
        };
        let looked: Vec<_> =
            stream::iter(pieces.to_vec()).map(check).buffered(CONCURRENCY).try_collect().await?;
        Ok(looked.into_iter().flatten().collect())
    }

    /// Returns the names of the files that were read and found damaged.
    pub(super) fn damaged(&self) -> Vec<String> {
        self.cache
            .lock()
            .pieces
            .iter()
            .filter(|(_, is_intact)| !**is_intact)
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Stores a piece under a new name.
    pub(super) async fn store(&self, id: PieceId, packed: &Bytes) -> Result<(), BackendError> {
        let checksum = Checksum::of(packed);
        let attempt = || async {
            let name = PieceFile::name(id, checksum, &self.storage.nonce());
            // A bucket's next listing shows what it has kept.
            if self.storage.create(&self.piece_path(&name), packed).await? && !self.storage.is_bucket() {
                self.cache.lock().pieces.insert(name, true);
            }
            Ok(())
        };
        self.storage.retried(attempt).await
    }

    /// Marks a piece file for deletion: later backups do not rely on it, and a prune deletes it once no backup needs
    /// it.
    pub(super) async fn mark(&self, name: &str) -> Result<(), BackendError> {
        self.storage.touch(&self.mark_path(name)).await.map(drop)
    }
}
