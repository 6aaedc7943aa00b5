//! Describes the backup files in a folder or an archive, so that a [`Timeline`] can choose among them.
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use bramble_core::disk::real::RealDisk;
use bramble_core::disk::{Disk, Open};
use bramble_core::snapshot::bbolt::Bbolt;
use bramble_core::snapshot::etcd::{check_trailer, has_trailer, revisions_in};
use bramble_core::snapshot::image::{Head, open_image};
use bramble_machine::part_file::directory_of;
use bramble_retention::{BackupFolder, FileBackup, History};

use super::backup::{Descent, Summary};
use super::dated_name::DatedName;
use super::{Backup, BackupList, Choice, SavedCluster, Timeline, lineage};
use crate::cli::interruption::length;
use crate::cli::point_in_time::seconds;
use crate::cli::report::Failure;
use crate::files::unpack::{ArchivedFile, FileKind};

/// Returns a source as a URL, if it is one, or is the folder of a repository.
pub(crate) fn as_url(source: &Path) -> Option<String> {
    if let Some(url) = super::url(source) {
        return Some(url.to_owned());
    }
    let paths = paths_in(source).ok()?;
    let has_pieces = |folder: &Path| folder.join("pieces").is_dir();
    let is_repository = has_pieces(source) || paths.iter().any(|path| has_pieces(path));
    if !is_repository || paths.iter().any(|path| from_name(path).is_some()) {
        return None;
    }
    url::Url::from_file_path(source.canonicalize().ok()?).ok().map(String::from)
}

/// Returns whether a member has written backups into a folder.
pub(super) fn has_scheduled_backups(folder: &Path) -> bool {
    as_url(folder).is_some()
        || paths_in(folder).is_ok_and(|paths| paths.iter().any(|path| from_name(path).is_some()))
}

fn paths_in(folder: &Path) -> std::io::Result<Vec<PathBuf>> {
    folder.read_dir()?.map(|entry| Ok(entry?.path())).collect()
}

/// Reads the name that a member gives a file in its `--backup-dir`. The name identifies a backup whose content is damaged.
fn from_name(path: &Path) -> Option<FileBackup> {
    let name = path.file_name()?.to_str()?.strip_prefix("bramble-")?.strip_suffix(".image")?;
    let (rest, stamp) = name.rsplit_once('-')?;
    let (ids, revision) = rest.rsplit_once('-')?;
    let (cluster, incarnation) = ids.split_once('-').unwrap_or((ids, "0"));

    let part = |range| stamp.get(range);
    let date =
        format!("{}-{}-{}:{}:{}", part(0..4)?, part(4..6)?, part(6..11)?, part(11..13)?, part(13..16)?);
    let made_at_s = humantime::parse_rfc3339(&date).ok()?.duration_since(UNIX_EPOCH).ok()?.as_secs();
    let id = |hex| u64::from_str_radix(hex, 16).ok();
    Some(FileBackup::new(id(cluster)?, id(incarnation)?, revision.parse().ok()?, made_at_s))
}

/// A backup file. `name` is what the user knows it by.
struct BackupFile<'a> {
    name: &'a Path,
    path: &'a Path,
    /// `None` for etcd's files and packed ones, which do not record their store.
    store: Option<FileBackup>,
    keys: Option<u64>,
    head: Option<Head>,
    /// The revisions in an unpacked file of etcd.
    of_etcd: Option<RangeInclusive<i64>>,
    integrity: Integrity,
}

/// What the checksums of a whole file say. [`BackupFile::read`] looks only at its beginning and its end.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Integrity {
    Unchecked,
    Intact,
    Damaged,
}

impl<'a> BackupFile<'a> {
    fn read(name: &'a Path, path: &'a Path) -> BackupFile<'a> {
        let image = open_image(path).ok();
        let store = match (from_name(name), &image) {
            (Some(named), Some(image)) => Some(named.described_by(image)),
            (Some(named), None) => Some(named),
            (None, image) => image.as_ref().map(FileBackup::of_image),
        };
        BackupFile {
            name,
            path,
            store,
            keys: image.as_ref().map(|image| image.ended().totals.keys),
            head: image.map(|image| image.head().clone()),
            of_etcd: revisions_of_etcd(path),
            integrity: Integrity::Unchecked,
        }
    }

    /// Reads the whole file. Packed files and copies of etcd's database have no checksum that could be checked here.
    fn verify(&mut self) {
        let is_intact = if self.head.is_some() {
            open_image(self.path).is_ok_and(|image| image.verify().is_ok())
        } else if self.of_etcd.is_some() && has_trailer(length(self.path)) {
            RealDisk.open(self.path, Open::Read).is_ok_and(|file| check_trailer(&file).is_ok())
        } else {
            true
        };
        self.integrity = if is_intact { Integrity::Intact } else { Integrity::Damaged };
    }

    fn dated_name(&self) -> DatedName {
        // k3s and RKE2 write scheduled and manual snapshots of one server into one folder.
        let name = self.name.file_name().unwrap_or_default().to_string_lossy();
        DatedName::of(&name.replacen("on-demand-", "etcd-snapshot-", 1))
    }

    /// Files that differ only in their timestamps are a series, as k3s and cron jobs write them, if they can be ordered.
    fn series(&self) -> String {
        let name = self.dated_name();
        if self.name == self.path && (name.has_date() || self.of_etcd.is_some()) {
            name.series
        } else {
            self.name.display().to_string()
        }
    }

    fn is_damaged(&self) -> bool {
        let has_known_format = self.head.is_some()
            || self.of_etcd.is_some()
            || matches!(FileKind::of(self.path), FileKind::Packed(_));
        !has_known_format || self.integrity == Integrity::Damaged
    }

    /// Returns whether both are of one store, or else of one series by their names.
    fn is_beside(&self, other: &BackupFile<'_>) -> bool {
        match (&self.store, &other.store) {
            (Some(own), Some(its)) => own.is_of_same_store(its),
            _ if from_name(self.name).is_some() || from_name(other.name).is_some() => false,
            _ => {
                self.name == self.path
                    && self.dated_name().has_date()
                    && self.dated_name().series == other.dated_name().series
            }
        }
    }

    /// `has_revisions` says whether the revisions of all files in its series are known.
    fn backup(&self, folder: &BackupFolder<'_>, has_revisions: bool) -> Backup {
        let modified_s =
            || Some(self.path.metadata().ok()?.modified().ok()?.duration_since(UNIX_EPOCH).ok()?.as_secs());
        let of_etcd = self.of_etcd.as_ref().filter(|_| has_revisions);
        let name = self.dated_name();
        let backup = match &self.store {
            Some(own) => Backup::new(&directory(own), own.made_at_s, own.revision),
            None => Backup::new(
                &self.series(),
                name.made_at_s(modified_s().unwrap_or(0)),
                of_etcd.map_or(0, |range| *range.end()),
            ),
        };

        let sequence = if self.store.is_some() { 0 } else { name.order() };
        let summary = Summary {
            descent: Descent { sequence, history: self.store.as_ref().and_then(|own| history(own, folder)) },
            keys: self.keys,
            oldest_revision: self
                .head
                .as_ref()
                .map(|head| head.compacted.max(1))
                .or(of_etcd.map(|range| *range.start())),
            auth: self.head.as_ref().map(|head| head.auth),
            bytes: length(self.path),
            ..Summary::default()
        };
        let defect = self.is_damaged().then(|| "is damaged or incomplete".to_owned());
        Backup { summary: Some(summary), defect, file: Some(self.name.to_owned()), ..backup }
    }
}

impl Backup {
    /// Marks a file as unreadable. If its revision is unknown, it is placed right after the newest of its intact `siblings`
    /// that was made before it.
    fn lost_among(self, siblings: Vec<&Backup>) -> Backup {
        let before = siblings
            .iter()
            .filter(|other| other.made_at_s <= self.made_at_s)
            .max_by_key(|other| other.made_at_s);
        let revision =
            if self.revision > 0 { self.revision } else { before.map_or(0, |before| before.revision) };
        let folder = before.unwrap_or(&siblings[0]).folder.clone();
        let lost_sequence = before.and_then(|before| before.descent()).map_or(0, |descent| descent.sequence);
        Backup { revision, folder, summary: None, lost_sequence, ..self }
    }
}

fn revisions_of_etcd(path: &Path) -> Option<RangeInclusive<i64>> {
    revisions_in(Bbolt::open(RealDisk.open(path, Open::Read).ok()?).ok()?).ok()
}

fn directory(store: &FileBackup) -> String {
    SavedCluster { id: store.cluster, incarnation: store.incarnation }.folder()
}

/// Returns a history that expresses which stores a file continues, so that a [`BackupList`] chooses as a blank member does.
fn history(own: &FileBackup, folder: &BackupFolder<'_>) -> Option<History> {
    let trunk = own.store().parse().ok()?;
    let mut history = line_of(own, folder)?.continuing(&trunk, i64::MAX, usize::MAX);

    for tip in folder.tips() {
        if folder.replaces(own, tip) {
            history = history.continuing(&line_of(tip, folder)?, i64::MAX, usize::MAX);
        }
    }
    Some(history)
}

/// Names a file's history after the store, or after its newest timeline if a copy of the store has parted from it.
fn line_of(own: &FileBackup, folder: &BackupFolder<'_>) -> Option<History> {
    let tips = folder.tips().iter().filter(|tip| tip.is_of_same_store(own));
    let (in_line, parted): (Vec<&FileBackup>, Vec<&FileBackup>) =
        tips.copied().partition(|tip| tip.is_in_line_with(own));

    match in_line.first().and_then(|tip| tip.history.as_ref()) {
        Some(newest) if !parted.is_empty() => newest.timeline().parse().ok(),
        _ => own.store().parse().ok(),
    }
}

/// Returns what a restore from a scheduled backup supersedes: the files of its history in the same folder.
pub(super) fn replaced_by_restore_of(file: &Path) -> Vec<(String, i64)> {
    if from_name(file).is_none() {
        return Vec::new();
    }

    let folder = directory_of(file);
    let mut paths = paths_in(folder).unwrap_or_default();
    paths.retain(|path| from_name(path).is_some());
    let all = BackupList::of_files(&read_all(&paths), folder);

    let own =
        all.0.iter().find(|backup| backup.file.as_deref().and_then(Path::file_name) == file.file_name());
    own.map(|own| all.replaced_by_restore("", own)).unwrap_or_default()
}

/// Returns the backup files in a folder. Beside scheduled backups, only images count.
fn backups_in(folder: &Path) -> Result<Vec<PathBuf>, Failure> {
    let mut paths =
        paths_in(folder).map_err(|error| Failure::new(format!("{}: {error}", folder.display())))?;
    let is_scheduled = paths.iter().any(|path| from_name(path).is_some());
    paths.retain(|path| match FileKind::of(path) {
        _ if from_name(path).is_some() => true,
        _ if path.extension().is_some_and(|end| end == "part") => false,
        FileKind::Image => true,
        FileKind::Etcd | FileKind::Packed(_) => !is_scheduled,
        FileKind::Unknown => false,
    });
    Ok(paths)
}

fn read_all(paths: &[PathBuf]) -> Vec<BackupFile<'_>> {
    paths.iter().map(|path| BackupFile::read(path, path)).collect()
}

impl BackupList {
    /// Lists the backup files in a folder. It reads all of them completely, so that none passes for intact by mistake.
    pub(crate) fn in_folder(folder: &Path) -> Result<BackupList, Failure> {
        let paths = backups_in(folder)?;
        let mut files = read_all(&paths);
        files.iter_mut().for_each(BackupFile::verify);
        Ok(BackupList::of_files(&files, folder))
    }

    /// Like [`BackupList::in_folder`], but reads only the files that a command with this choice would use or advise.
    pub(crate) fn in_folder_for(folder: &Path, choice: Choice) -> Result<BackupList, Failure> {
        let paths = backups_in(folder)?;
        Ok(BackupList::verified_for(choice, read_all(&paths), folder))
    }

    /// A file that turns out to be damaged changes the choice, so this repeats until all chosen files are verified.
    fn verified_for(choice: Choice, mut files: Vec<BackupFile<'_>>, folder: &Path) -> BackupList {
        loop {
            let list = BackupList::of_files(&files, folder);
            let chosen = list.files_for(choice);
            let is_due = |file: &&mut BackupFile<'_>| {
                file.integrity == Integrity::Unchecked && chosen.iter().any(|name| name == file.name)
            };

            match files.iter_mut().find(is_due) {
                Some(file) => file.verify(),
                None => return list,
            }
        }
    }

    /// Returns the file that this choice selects in each history.
    fn files_for(&self, choice: Choice) -> Vec<PathBuf> {
        let mut files = Vec::new();
        for backups in lineage::lineages(&self.0, None) {
            let timeline = Timeline::of(&backups, seconds(SystemTime::now()));
            if let Ok(route) = timeline.select(choice).route {
                files.extend(timeline.backup(route.base).file.clone());
            }
        }
        files
    }

    fn of_files(files: &[BackupFile<'_>], folder: &Path) -> BackupList {
        let stores: Vec<_> = files.iter().filter_map(|file| file.store.clone()).collect();
        let folder = BackupFolder::new(folder, &stores);

        // A damaged file is listed as unreadable in the series of an intact one, so that a restore can name the backup
        // before it.
        let has_sibling =
            |file: &BackupFile<'_>| files.iter().any(|other| !other.is_damaged() && other.is_beside(file));
        let (damaged, intact): (Vec<_>, Vec<_>) =
            files.iter().partition(|file| file.is_damaged() && has_sibling(file));

        let unread: Vec<_> =
            intact.iter().filter(|file| file.of_etcd.is_none()).map(|file| file.series()).collect();
        let describe = |file: &&BackupFile<'_>| file.backup(&folder, !unread.contains(&file.series()));
        let mut backups: Vec<_> = intact.iter().map(describe).collect();

        let siblings_of = |file: &BackupFile<'_>| {
            let siblings = intact.iter().zip(&backups).filter(|(other, _)| other.is_beside(file));
            siblings.map(|(_, backup)| backup).collect()
        };
        let lost: Vec<_> =
            damaged.iter().map(|file| file.backup(&folder, false).lost_among(siblings_of(file))).collect();
        backups.extend(lost);
        backups.sort();
        BackupList(backups)
    }
}

pub(super) fn timeline_of_folder(
    folder: &Path,
    backups: &BackupList,
    choice: Choice,
) -> Result<Timeline, Failure> {
    let obstacle = if backups.0.is_empty() {
        "there is no scheduled backup, image or snapshot; a data directory is read by `bramblectl import`"
    } else if choice.revision.is_some()
        && backups.0.iter().any(|backup| backup.revision == 0 && backup.is_readable())
    {
        "some of these files are packed, and show no revision; use --at, or name a file"
    } else {
        return backups.timeline(&folder.to_string_lossy(), seconds(SystemTime::now()));
    };
    Err(Failure::new(format!("{}: {obstacle}", folder.display())))
}

pub(super) fn choose_in_archive(archive: &Path, files: Vec<ArchivedFile>) -> Result<ArchivedFile, Failure> {
    let candidates = files.iter().map(|entry| BackupFile::read(&entry.name, entry.file.path())).collect();
    let backups = BackupList::verified_for(Choice::default(), candidates, archive);
    let chosen =
        backups.newest(&archive.to_string_lossy()).map(|backup| backup.file.clone().unwrap_or_default());
    let chosen =
        chosen.map_err(|failure| failure.reworded(|text| format!("{text}\nUnpack the archive first.")))?;
    Ok(files.into_iter().rfind(|entry| entry.name == chosen).expect("it was chosen among these"))
}
