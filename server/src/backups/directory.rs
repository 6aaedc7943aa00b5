//! The backup directory. It may be on a removable disk that is full, unplugged or read-only, and it may hold other
//! files.
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bramble_core::data_dir::Ids;
use bramble_core::disk::held::HeldDir;
use bramble_core::members::Roster;
use bramble_core::snapshot::image::{
    Ended, Head, Image, ImageError, ImageFileError, Item, Totals, open_image,
};
use bramble_machine::part_file;
use bramble_retention::{
    AbandonedMarker, BackupFolder, FileBackup, History, Retention, StoreState, TIMELINES_MAX,
};
use bramble_setup::backups::abandoned::AbandonedStore;
use bramble_setup::rollback::RollbackRecord;
use parking_lot::Mutex;

use super::error::BackupError;
use super::mount::Mount;
use super::name::Name;
use super::old_copy::Baseline;
use crate::disk_budget::DiskBudget;
use crate::threads::unless_hung;

/// Bytes written between two syncs. If the Raft log is on the same device, its next flush has to wait until these bytes
/// are written.
const SYNC_INTERVAL_BYTES: usize = 1 << 20;
/// Bytes read back between two pauses during verification.
const VERIFY_STEP_BYTES: usize = 256 << 10;
/// The subdirectory for the backups that a rollback has undone.
pub(super) const UNDONE: &str = "rolled-back";

/// Why a backup cannot be written. Each message says what to do.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the names of the fields suffice")]
pub enum FolderError {
    /// The parent directory does not exist.
    #[error("--backup-dir {}: {} is not a directory; create it, or mount the backup disk", dir.display(), parent.display())]
    NoParent { dir: PathBuf, parent: PathBuf },
    /// The path is not a directory.
    #[error("--backup-dir {}: not a directory; specify another path", dir.display())]
    NoFolder { dir: PathBuf },
    /// The directory is on a share whose server is off, or on a disk that hangs.
    #[error("{} does not respond; check its server or its disk, and the kernel log", dir.display())]
    Hung { dir: PathBuf },
    /// The directory existed at startup and is missing now.
    #[error("{} does not exist; mount the backup disk, or create the directory", dir.display())]
    Gone { dir: PathBuf },
    /// The file system that holds the directory is not mounted.
    #[error(
        "{} is no longer on its disk, which was mounted at {}; mount the backup disk again. If you have moved the \
         directory on purpose, run `{}`",
        dir.display(),
        point.display(),
        bramble_core::shell::command("sudo mv {} {}", &[record, &record.with_extension("old")])
    )]
    Elsewhere { dir: PathBuf, point: PathBuf, record: PathBuf },
    /// The directory is below an entry of `/etc/fstab` that is not mounted.
    #[error("{} is in /etc/fstab, but is not mounted; mount the backup disk with `{}`", point.display(), bramble_core::shell::command("sudo mount {}", &[point]))]
    Unmounted { point: PathBuf },
    /// The disk is full, or its only free space is reserved for the member's data.
    #[error("{} has no space for another backup; free up space, or lower --backup-keep and remove the oldest backups", dir.display())]
    Full { dir: PathBuf },
    /// The directory is mounted read-only, or belongs to another user.
    #[error("{} is not writable: {source}; check its mount options, owner and device", dir.display())]
    NotWritable { dir: PathBuf, source: io::Error },
    /// Any other I/O error.
    #[error("{}: {source}; check the device and the kernel log", path.display())]
    Io { path: PathBuf, source: io::Error },
    /// The written file cannot be read back.
    #[error("backup verification failed: {0}; check the backup device")]
    NotWhole(#[source] ImageFileError),
    /// The data read back from the file differs from what was written.
    #[error("backup verification failed: the contents of {} differ from what was written; check the backup device", path.display())]
    Differs { path: PathBuf },
}

/// The backup directory.
#[derive(Debug)]
pub(crate) struct BackupDir {
    dir: PathBuf,
    ids: Ids,
    /// The incarnation of the cluster; 0 while it is unknown.
    incarnation: AtomicU64,
    /// The history of the running store; `None` while it is unknown.
    history: Mutex<Option<History>>,

    mount: Mount,
    /// Says what to leave free if the directory shares a device with the data.
    disk_budget: Arc<DiskBudget>,
}

/// Like [`check`], for a caller that must go on if the directory hangs.
///
/// # Errors
/// Also [`FolderError::Hung`].
pub(crate) fn check_unless_hung(dir: &Path) -> Result<(), FolderError> {
    let path = dir.to_owned();
    unless_hung(move || check(&path)).unwrap_or_else(|| Err(FolderError::Hung { dir: dir.to_owned() }))
}

/// Checks that the directory exists or can be created.
///
/// # Errors
/// [`FolderError::NoParent`], [`FolderError::NoFolder`], [`FolderError::NotWritable`].
pub(crate) fn check(dir: &Path) -> Result<(), FolderError> {
    if dir.is_dir() {
        return Ok(());
    }
    if fs::symlink_metadata(dir).is_ok() {
        return Err(FolderError::NoFolder { dir: dir.to_owned() });
    }

    let is_closed =
        |path: &Path| fs::metadata(path).is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied);
    if is_closed(dir) {
        let closed = dir.ancestors().find(|path| !is_closed(path)).unwrap_or(dir).display();
        let why = format!(
            "permission denied, because this account may not enter {closed}; mount the disk elsewhere, such as in /mnt"
        );
        let source = io::Error::new(io::ErrorKind::PermissionDenied, why);
        return Err(FolderError::NotWritable { dir: dir.to_owned(), source });
    }

    let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
    let parent = parent.unwrap_or(Path::new("."));
    if parent.is_dir() {
        Ok(())
    } else {
        Err(FolderError::NoParent { dir: dir.to_owned(), parent: parent.to_owned() })
    }
}

impl BackupDir {
    /// Does not touch the directory.
    pub(crate) fn open(
        dir: &Path,

        ids: Ids,
        incarnation: u64,
        data_dir: &HeldDir,
        disk_budget: Arc<DiskBudget>,
    ) -> BackupDir {
        let mount = Mount::new(dir, data_dir);
        let incarnation = AtomicU64::new(incarnation);
        BackupDir { dir: dir.to_owned(), ids, incarnation, history: Mutex::default(), mount, disk_budget }
    }

    /// Creates the directory if it does not exist, and removes any incomplete backup left by the previous run. Errors are
    /// only logged, because they may be resolved before the first backup is due.
    pub(crate) fn clean_up(&self) {
        if let Err(error) = self.mount.check().and_then(|()| self.remove_partial()) {
            tracing::warn!(%error, "the backup directory is unusable; backups will fail until this is fixed");
        }
        if self.is_beside_data() {
            tracing::warn!(
                dir = %self.dir.display(),
                "backups are on the same device as the data and would be lost with it; set --backup-dir to another device"
            );
        }
    }

    /// Returns whether the backups are on the same device as the data.
    pub(crate) fn is_beside_data(&self) -> bool {
        self.mount.is_beside_data()
    }

    /// Returns whether a reboot loses the backups.
    pub(crate) fn is_in_memory(&self) -> bool {
        self.mount.is_in_memory()
    }

    /// Sets the incarnation of the cluster for later backups.
    pub(crate) fn set_incarnation(&self, incarnation: u64) {
        self.incarnation.store(incarnation, Ordering::Relaxed);
    }

    /// Removes an unfinished backup.
    fn remove_partial(&self) -> Result<(), FolderError> {
        let part = self.partial_path();
        match fs::remove_file(&part) {
            Ok(()) => {
                tracing::info!(file = %part.display(), "removed an incomplete backup");
                Ok(())
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(self.classify(&part, error)),
        }
    }

    fn partial_path(&self) -> PathBuf {
        self.dir.join(Name::part(self.ids))
    }

    /// Returns the path of a backup.
    pub(crate) fn path(&self, name: &Name) -> PathBuf {
        self.dir.join(name.to_string())
    }

    /// Returns the backups of this cluster, oldest first. Only the cluster id has to match if the file name has no
    /// incarnation (as in older versions).
    ///
    /// # Errors
    /// [`FolderError`].
    fn names(&self) -> Result<Vec<Name>, FolderError> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.dir).map_err(|error| self.classify(&self.dir, error))? {
            let entry = entry.map_err(|error| self.classify(&self.dir, error))?;
            let name = entry.file_name().to_str().and_then(Name::parse);
            let is_file = entry.file_type().is_ok_and(|kind| kind.is_file());
            let known = self.incarnation.load(Ordering::Relaxed);
            let is_own = |name: &Name| {
                let is_foreign = ![0, known].contains(&name.incarnation);
                name.cluster == self.ids.cluster && !is_foreign
            };
            names.extend(name.filter(|name| is_file && is_own(name)));
        }
        names.sort_by_key(|name| (name.made_at_s, name.revision));
        Ok(names)
    }

    /// Like [`BackupDir::names`], without the backups of a clone of this store.
    fn own_names(&self) -> Result<Vec<Name>, FolderError> {
        let mut names = self.names()?;
        names.retain(|name| !self.is_of_clone(name));
        Ok(names)
    }

    fn is_of_clone(&self, name: &Name) -> bool {
        let own = self.history.lock().clone();
        own.is_some()
            && StoreState::running(own.as_ref()).has_parted_from(name.read_backup(&self.dir).state())
    }

    /// Returns whether the running store is known to have had the state of this backup.
    fn has_passed_through(&self, name: &Name) -> bool {
        // This is known only for a single member. A whole cluster that was rolled back is still on the timeline of the
        // backups whose writes it has lost.
        let Some(own) = self.history.lock().clone().filter(History::is_of_single_member) else {
            return false;
        };
        let saved = name.read_backup(&self.dir).history;
        saved.is_some_and(|saved| own.includes(saved.timeline(), name.revision))
    }

    /// Returns the last backup that a clone of this store has made.
    pub(crate) fn newest_of_clone(&self) -> Option<Name> {
        self.names().ok()?.into_iter().rfind(|name| self.is_of_clone(name))
    }

    /// Sets the history of the running store. Returns the history for its next backup.
    pub(crate) fn follow(&self, noted: Option<History>) -> Option<History> {
        // An unreadable directory fails the backup later.
        let files: Vec<_> =
            self.names().unwrap_or_default().iter().map(|name| name.read_backup(&self.dir)).collect();
        let history = noted.map(|noted| with_older_timelines(noted, &files));
        self.history.lock().clone_from(&history);
        history
    }

    /// Returns the newest backup and its length.
    ///
    /// # Errors
    /// [`FolderError`].
    pub(crate) fn newest(&self) -> Result<Option<(Name, u64)>, FolderError> {
        let names = self.own_names()?;
        // The timestamp is used only to find the latest incarnation. Within that incarnation, choose the highest
        // revision, because the clock may have been fast when an earlier backup was taken.
        let own =
            names.iter().filter(|name| names.last().is_some_and(|last| last.incarnation == name.incarnation));
        let Some(newest) = own.max_by_key(|name| (name.revision, name.made_at_s)).copied() else {
            return Ok(None);
        };
        let path = self.path(&newest);
        let found = fs::metadata(&path).map_err(|error| self.classify(&path, error))?;
        Ok(Some((newest, found.len())))
    }

    /// Returns the highest backup that suggests that a store is an old copy. Fails if the disk is not mounted.
    pub(crate) fn highest_above(&self, baseline: &Baseline) -> Result<Option<Name>, FolderError> {
        self.mount.check()?;
        let mut names = Name::all_in(&self.dir).map_err(|error| self.classify(&self.dir, error))?;
        names.retain(|name| name.cluster == self.ids.cluster && name.incarnation == baseline.incarnation);
        if names.iter().all(|name| name.revision <= baseline.revision) {
            return Ok(None);
        }

        let (above, below): (Vec<_>, Vec<_>) = names
            .iter()
            .map(|name| name.read_backup(&self.dir))
            .partition(|file| file.revision > baseline.revision);
        let history = baseline.history().map(|noted| with_older_timelines(noted, &below));
        let own = StoreState { history: history.as_ref(), revision: baseline.revision };

        let newer = above.iter().filter(|file| own.is_behind(file.state()));
        Ok(newer.max_by_key(|file| (file.revision, file.made_at_s)).map(Name::of))
    }

    /// Returns the newest backup and its trailer, provided that the backup has this header and roster. A damaged
    /// backup is treated as missing.
    pub(crate) fn newest_with(&self, head: &Head, roster: &Roster) -> Option<(Name, Ended)> {
        let (newest, _) = self.newest().ok()??;
        // An image without an incarnation has no roster either.
        let has_roster =
            |image: &Image<_>| image.incarnation().is_none() || image.roster().encode() == roster.encode();

        let damaged = |error: &dyn std::fmt::Display| {
            tracing::warn!(%error, "the newest backup is damaged; creating a new one");
        };

        let image = open_image(&self.path(&newest)).inspect_err(|error| damaged(error)).ok()?;
        if image.head() != head || !has_roster(&image) {
            return None;
        }

        // Opening an image checks only its beginning and its end.
        image.verify().inspect_err(|error| damaged(error)).ok()?;
        Some((newest, image.ended().clone()))
    }

    /// Moves the backups that an accepted rollback has undone to a subdirectory. A restore would prefer them, because
    /// their revisions are higher.
    ///
    /// # Errors
    /// [`FolderError`].
    pub(crate) fn retire_undone(&self, rollback: &RollbackRecord) -> Result<(), FolderError> {
        let is_undone = |name: &Name| {
            (rollback.own_revision + 1..=rollback.backup_revision).contains(&name.revision)
                && name.made_at_s <= rollback.found_at_s
                && !self.has_passed_through(name)
        };

        let undone = self.dir.join(UNDONE);
        for name in self.names()?.into_iter().filter(is_undone) {
            let path = self.path(&name);
            let moved =
                fs::create_dir_all(&undone).and_then(|()| fs::rename(&path, undone.join(name.to_string())));
            moved.map_err(|error| self.classify(&path, error))?;
            tracing::info!(file = %path.display(), "moved a backup from before the rollback to {UNDONE}/");
        }
        Ok(())
    }

    /// Creates the file of a new backup.
    ///
    /// # Errors
    /// [`FolderError`].
    pub(crate) fn create_partial(self: &Arc<Self>) -> Result<PartialBackup, FolderError> {
        self.mount.check()?;
        self.remove_partial()?;
        self.check_free_space()?;
        let path = self.partial_path();
        let opened = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
        let file = opened.map_err(|error| self.classify(&path, error))?;
        Ok(PartialBackup { directory: self.clone(), path, file, bytes: 0, unsynced: 0, renamed: false })
    }

    /// Records that a backup is of a cluster, so that no blank member restores it by itself.
    pub(crate) fn mark_peers(&self, name: &Name) -> Result<(), FolderError> {
        let path = self.dir.join(name.peers_marker());
        fs::write(&path, "").map_err(|error| self.classify(&path, error))
    }

    /// Returns the time of the newest backup that existed at the first call for the store of `own`; 0 for none.
    pub(crate) fn keep_earlier(&self, own: &Name) -> Result<u64, FolderError> {
        let path = self.dir.join(own.kept_marker());
        if let Some(until_s) = fs::read_to_string(&path).ok().and_then(|text| text.trim().parse().ok()) {
            return Ok(until_s);
        }

        let until_s = self.names()?.last().map_or(0, |newest| newest.made_at_s);
        let written = part_file::replace(&path, format!("{until_s}\n").as_bytes());
        written.map(|()| until_s).map_err(|error| self.classify(&path, error))
    }

    /// Records that the store of `own` still runs, if other stores look like its continuations. Returns a file of one
    /// such store.
    pub(crate) fn mark_copies(&self, own: &Name) -> Option<Name> {
        let own = own.backup();
        let mut names = Name::all_in(&self.dir).ok()?;
        if names.iter().all(|name| name.backup().is_of_same_store(&own)) {
            return None;
        }
        let all: Vec<_> = names.iter().map(|name| name.read_backup(&self.dir)).collect();
        let folder = BackupFolder::new(&self.dir, &all);

        names.retain(|other| !folder.is_abandoned_for(&other.backup(), &own));
        names.retain(|other| {
            let marker = own.outlived_marker(&other.backup(), &self.dir);
            // If the marker cannot be written, the backup fails too, and reports why.
            marker.exists()
                || own.incarnation != 0
                    && folder.competes_with(&other.backup(), &own)
                    && fs::write(marker, "").is_ok()
        });
        names.into_iter().max_by_key(|name| name.revision)
    }

    /// Records the store that this member has left for the present one, if there is one.
    pub(crate) fn mark_abandoned(&self, store: Option<AbandonedStore>) {
        let own = self.incarnation.load(Ordering::Relaxed);
        if let Some(store) = store
            && self.mount.check().is_ok()
        {
            // If this fails, a restore asks which of the two stores is meant.
            let _ = AbandonedMarker::new(store.incarnation, own, &self.dir).write(store.revision);
        }
    }

    /// Checks that the reserved space is still free on a disk that also holds the member's data.
    fn check_free_space(&self) -> Result<(), FolderError> {
        let free = rustix::fs::statvfs(&self.dir).map(|fs| fs.f_bavail.saturating_mul(fs.f_frsize));
        match free {
            Ok(free) if self.is_beside_data() && free < self.disk_budget.limits().optional_bytes => {
                Err(FolderError::Full { dir: self.dir.clone() })
            }
            // If statvfs fails, continue: the write itself will fail if the disk is full.
            _ => Ok(()),
        }
    }

    /// Applies the retention policy after `made` was added. Ignores backups with a different incarnation or a higher
    /// revision, because they belong to another cluster that had the same id, those of a clone, and those that were
    /// made until `kept_until_s`.
    pub(crate) fn prune(
        &self,
        made: &Name,
        retention: &Retention,
        kept_until_s: u64,
    ) -> Result<(), FolderError> {
        let is_older = |name: &Name| {
            name != made
                && name.made_at_s > kept_until_s
                && name.revision <= made.revision
                && [0, made.incarnation].contains(&name.incarnation)
        };
        let mut newest_first: Vec<Name> = self.own_names()?.into_iter().filter(is_older).collect();
        newest_first.sort_by_key(|name| std::cmp::Reverse((name.revision, name.made_at_s)));

        let all: Vec<Name> = std::iter::once(*made).chain(newest_first).collect();
        let kept = retention.kept_across_losses(&all, |name| name.revision, |name| name.made_at_s);
        // The new backup is always kept, regardless of its timestamp. The oldest backup is removed first.
        for (_, name) in all.iter().enumerate().skip(1).rev().filter(|(place, _)| !kept.contains(place)) {
            let path = self.path(name);
            fs::remove_file(&path).map_err(|error| self.classify(&path, error))?;
            tracing::info!(file = %path.display(), "removed an old backup");
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), FolderError> {
        let synced = fs::File::open(&self.dir).and_then(|dir| dir.sync_all());
        synced.map_err(|error| self.classify(&self.dir, error))
    }

    fn classify(&self, path: &Path, source: io::Error) -> FolderError {
        use io::ErrorKind::{NotFound, PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
        let dir = self.dir.clone();
        match source.kind() {
            StorageFull | QuotaExceeded => FolderError::Full { dir },
            ReadOnlyFilesystem | PermissionDenied => FolderError::NotWritable { dir, source },
            NotFound if !self.dir.is_dir() => FolderError::Gone { dir },
            _ => FolderError::Io { path: path.to_owned(), source },
        }
    }
}

/// A data directory records only its newest timelines. Adds the older ones from the last of `files` that it continues.
fn with_older_timelines(noted: History, files: &[FileBackup]) -> History {
    let recorded = files.iter().filter_map(|file| Some((file.history.as_ref()?, file.revision)));
    let own = recorded.filter(|(history, revision)| noted.includes(history.timeline(), *revision));

    match own.max_by_key(|(_, revision)| *revision) {
        Some((earlier, revision)) => noted.continuing(earlier, revision, TIMELINES_MAX),
        None => noted,
    }
}

/// An unfinished backup. Dropping it removes the file.
pub(crate) struct PartialBackup {
    directory: Arc<BackupDir>,
    path: PathBuf,
    file: fs::File,
    bytes: u64,
    /// Bytes written since the last sync.
    unsynced: usize,
    renamed: bool,
}

impl PartialBackup {
    /// Appends to the file.
    ///
    /// # Errors
    /// [`FolderError`]; the backup cannot be continued after an error.
    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<(), FolderError> {
        for piece in bytes.chunks(SYNC_INTERVAL_BYTES) {
            if self.unsynced + piece.len() > SYNC_INTERVAL_BYTES {
                self.sync()?;
            }
            self.file.write_all(piece).map_err(|error| self.directory.classify(&self.path, error))?;
            self.unsynced += piece.len();
            self.bytes += piece.len() as u64;
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<(), FolderError> {
        self.file.sync_data().map_err(|error| self.directory.classify(&self.path, error))?;
        self.unsynced = 0;
        self.directory.check_free_space()
    }

    /// Flushes the file, reads it back from the device, and verifies its contents. Periodically calls `pause`, which
    /// can cancel the verification.
    ///
    /// # Errors
    /// A [`FolderError`], or the error returned by `pause`.
    pub(crate) fn verify(
        &self,
        made: (u32, Totals),
        mut pause: impl FnMut() -> Result<(), BackupError>,
    ) -> Result<(), BackupError> {
        self.file.sync_all().map_err(|error| self.directory.classify(&self.path, error))?;
        // Drops the cached pages, so that the data is read from the device. If the kernel keeps the pages, the
        // verification reads from memory instead.
        let _ = rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::DontNeed);
        let image = open_image(&self.path).map_err(FolderError::NotWhole)?;
        if (image.ended().content, image.ended().totals) != made {
            return Err(FolderError::Differs { path: self.path.clone() }.into());
        }

        match walk(&image, &mut pause) {
            Ok(()) => Ok(()),
            Err(WalkError::Cancelled(error)) => Err(error),
            Err(WalkError::Damaged(source)) => {
                let path = self.path.clone();
                Err(FolderError::NotWhole(ImageFileError::Image { path, source }).into())
            }
        }
    }

    /// Renames the file to its final name. Returns the file's length.
    ///
    /// # Errors
    /// [`FolderError`].
    pub(crate) fn finish(mut self, name: &Name) -> Result<u64, FolderError> {
        let path = self.directory.path(name);
        fs::rename(&self.path, &path).map_err(|error| self.directory.classify(&path, error))?;
        self.renamed = true;
        // Until the directory is synced, a power cut may undo the rename, so old backups are removed only afterwards.
        self.directory.sync()?;
        Ok(self.bytes)
    }
}

impl Drop for PartialBackup {
    fn drop(&mut self) {
        if !self.renamed {
            // If the removal fails, it is retried before the next backup.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Why an image could not be read to the end.
enum WalkError {
    Cancelled(BackupError),
    Damaged(ImageError),
}

impl From<ImageError> for WalkError {
    fn from(error: ImageError) -> WalkError {
        WalkError::Damaged(error)
    }
}

/// Reads a whole image, calling `pause` periodically.
fn walk<S: bramble_core::snapshot::Source>(
    image: &Image<S>,
    pause: &mut impl FnMut() -> Result<(), BackupError>,
) -> Result<(), WalkError> {
    let mut read = 0;
    image.walk(|item| {
        read += match &item {
            Item::Row { name, value, .. } => name.len() + value.len(),
            Item::Record { record, .. } => record.len(),
            Item::Key { key, .. } => key.len(),
        };
        if read < VERIFY_STEP_BYTES {
            return Ok(());
        }
        read = 0;
        pause().map_err(WalkError::Cancelled)
    })
}
