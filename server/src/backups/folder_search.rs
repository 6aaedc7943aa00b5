//! Finds the backups in the `--backup-dir` of a member that has no data.
//!
//! Every image there counts, whatever its name is: the owner or a program may have saved the newest one by hand. Such an
//! image records no history. It continues the scheduled images of its store, unless those show that the store has had
//! several histories. Then the operator must choose.
use std::cmp::Reverse;
use std::io;
use std::path::{Path, PathBuf};

use bramble_core::snapshot::image::{ImageError, ImageFileError, open_image};
use bramble_retention::{BackupFolder, FileBackup};
use bramble_setup::layout::has_tls;
use bramble_setup::startup::{Lineage, LineageDamage};

use super::blank::{Candidate, StoreId, check_folder};
use super::directory::UNDONE;
use super::{FolderError, Name};
use crate::calendar::date_time;

/// The endings of the files that a save has not finished.
const UNFINISHED: [&str; 2] = [".part", ".bramble-part"];

struct SavedImage {
    backup: FileBackup,
    path: PathBuf,
    is_scheduled: bool,
}

/// What a file in the folder is.
enum Content {
    Backup(SavedImage),
    /// An image that was saved by hand, and does not say which store it is of.
    Unreadable(ImageFileError),
    Other,
}

/// Returns the newest backup of each history in `dir`, except for those of `own`.
pub(super) fn find_in(dir: &Path, own: StoreId) -> Result<Vec<Candidate>, FolderError> {
    check_folder(dir)?;
    let entries = match dir.read_dir() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(|source| FolderError::Io { path: dir.to_owned(), source })?,
    };

    let mut images = Vec::new();
    let mut candidates = Vec::new();
    for path in entries.flatten().map(|entry| entry.path()) {
        match content_of(path, dir) {
            Content::Backup(image) if image.backup.revision > 1 && store_of(&image.backup) != own => {
                images.push(image)
            }
            Content::Unreadable(error) => candidates.push(unreadable(&error)),
            Content::Backup(_) | Content::Other => {}
        }
    }
    images.sort_by_key(|image| Reverse((image.backup.revision, image.backup.made_at_s)));

    let scheduled = backups_of(images.iter().filter(|image| image.is_scheduled));
    let (unplaced, placed): (Vec<_>, Vec<_>) = images
        .into_iter()
        .partition(|image| !image.is_scheduled && has_parted(&image.backup, &scheduled, dir));
    let is_overtaken = |image: &SavedImage| {
        scheduled
            .iter()
            .any(|other| other.is_of_same_store(&image.backup) && other.revision >= image.backup.revision)
    };
    let ahead: Vec<_> = unplaced.into_iter().filter(|image| !is_overtaken(image)).collect();

    for images in [placed, ahead] {
        let backups = backups_of(images.iter());
        let tips = BackupFolder::new(dir, &backups).candidates();
        candidates.extend(tips.into_iter().filter_map(|tip| newest_intact(tip, &images, dir)));
    }
    Ok(candidates)
}

fn backups_of<'a>(images: impl Iterator<Item = &'a SavedImage>) -> Vec<FileBackup> {
    images.map(|image| image.backup.clone()).collect()
}

/// Returns whether the store of a backup has a copy that has gone its own way, or has been rolled back.
fn has_parted(backup: &FileBackup, scheduled: &[FileBackup], dir: &Path) -> bool {
    let undone = Name::all_in(&dir.join(UNDONE)).unwrap_or_default();
    undone.iter().any(|name| name.backup().is_of_same_store(backup))
        || BackupFolder::new(dir, scheduled).has_several_histories(backup)
}

fn content_of(path: PathBuf, dir: &Path) -> Content {
    let file_name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    if let Some(name) = Name::parse(&file_name) {
        return Content::Backup(SavedImage { backup: name.read_backup(dir), path, is_scheduled: true });
    }
    if !path.is_file() || UNFINISHED.iter().any(|ending| file_name.ends_with(ending)) {
        return Content::Other;
    }

    let error = match open_image(&path) {
        Ok(image) => {
            return Content::Backup(SavedImage {
                backup: FileBackup::of_image(&image),
                path,
                is_scheduled: false,
            });
        }
        Err(error) => error,
    };
    let begins_as_image = matches!(&error, ImageFileError::Image { source, .. } if !matches!(source, ImageError::Foreign { .. }));
    if begins_as_image || file_name.ends_with(".image") { Content::Unreadable(error) } else { Content::Other }
}

fn unreadable(error: &ImageFileError) -> Candidate {
    let why = format!(
        "A file that may be the newest backup cannot be read ({error}). If it is not, move it elsewhere"
    );
    let lineage = Lineage { damage: Some(LineageDamage::Unrestorable(why)), ..Lineage::default() };
    Candidate { lineage, ..Candidate::default() }
}

/// Describes the newest file in the history of `tip` that can be restored. `images` begins with the newest.
fn newest_intact(tip: &FileBackup, images: &[SavedImage], dir: &Path) -> Option<Candidate> {
    let newest = images.iter().find(|image| image.backup == *tip)?;
    let mut history = images.iter().filter(|image| image.backup.is_in_line_with(tip));
    let intact = history.find(|image| open_image(&image.path).is_ok_and(|image| image.verify().is_ok()));
    if let Some(intact) = intact.filter(|intact| intact.backup.revision >= tip.revision) {
        return Some(describe(intact, dir));
    }

    let damaged = newest.path.display().to_string();
    let mut candidate = Candidate { state: tip.into(), ..describe(intact.unwrap_or(newest), dir) };
    candidate.lineage.damage = Some(match intact {
        Some(_) => LineageDamage::NewestFile(damaged),
        None => LineageDamage::Unrestorable(format!(
            "{damaged} is damaged, and that directory has no intact backup of the same store that holds any data. If \
             you have a copy elsewhere, restore that"
        )),
    });
    Some(candidate)
}

fn describe(SavedImage { backup, path, .. }: &SavedImage, dir: &Path) -> Candidate {
    let image = open_image(path).ok();
    let roster = image.as_ref().map(|image| image.roster()).unwrap_or_default();
    let has_peers = dir.join(Name::of(backup).peers_marker()).exists()
        || roster.members.iter().filter(|member| !member.is_absent).count() > 1;

    let lineage = Lineage {
        source: path.display().to_string(),
        made_at: date_time(backup.made_at_s),
        revision: backup.revision,
        is_encrypted: false,
        needs_identity: false,
        keys: image.as_ref().map(|image| image.ended().totals.keys),
        is_of_single_member: !has_peers,
        damage: None,
    };
    let lacks_authorities = image.is_some_and(|image| has_tls(&image.ended().label.version));
    Candidate { lineage, state: backup.into(), lacks_authorities }
}

fn store_of(backup: &FileBackup) -> StoreId {
    StoreId { cluster: backup.cluster, incarnation: backup.incarnation }
}
