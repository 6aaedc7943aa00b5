//! The names and the format of the data directory's marker files.
//!
//! A marker is a text file with a checksum on its last line, and is written atomically. The table in `marker.rs` says
//! what each means if it is damaged or unreadable.
use std::io;
use std::path::Path;

use super::marker::Marker;
use super::{DataDirError, failed, read_small, write_whole};
use crate::disk::{Disk, Open};
use crate::error::Fatal;

/// The name of the metadata file that describes the directory's underlying storage device.
pub const MEDIA: &str = Marker::Media.name();

/// The name of the metadata file that records the location of the log: see [`crate::log_place`].
pub const PLACE: &str = Marker::Place.name();
/// The text of [`PLACE`] for a log in the data directory.
pub(crate) const IN_DIRECTORY: &str = "directory\n";

/// The name of the marker file that records that a member joined an existing cluster rather than bootstrapping one.
/// In a directory without a store, the join has not finished.
pub const JOINED: &str = Marker::Joined.name();

/// The name of the metadata file that records which cluster a member belongs to, and the addresses for reaching that
/// cluster.
pub const BELONGS: &str = Marker::Belongs.name();

/// The name of the metadata file that describes restored data: the cluster incarnation that the data replaces, and what
/// the initial members agreed on.
pub const RESTORED: &str = Marker::Restored.name();

/// The name of the marker file that records that the etcd files in the directory have already been imported.
pub const ETCD: &str = Marker::Etcd.name();
/// The prefix of the lines in [`RESTORED`] that describe the etcd cluster.
const OF_ETCD: &str = "etcd ";

/// The name of the metadata file that records the backups taken from this directory.
pub const HISTORY: &str = Marker::History.name();

/// The name of the metadata file that records which backup directories are on other devices.
pub const MOUNTS: &str = Marker::Mounts.name();

/// The name of the metadata file that records the newest generation seen of the witness's record.
pub const WITNESS: &str = Marker::Witness.name();

/// The name of the marker file that a server uses to detect that its directory was replaced. The file is never flushed.
pub const BOOT: &str = Marker::Boot.name();
/// The name of the metadata file that describes damage that a member has found in the store.
pub const DAMAGE: &str = Marker::Damage.name();
/// The maximum length of the description in [`DAMAGE`].
const DAMAGE_CHARS_MAX: usize = 1000;
/// The line after that description if the damage is a lost log.
const LOST_LOG_LINE: &str = "cause lost-log\n";
/// How 0.2.0, which writes no such line, ends the record of a lost log. This is a stored format: do not reword it.
const LOST_LOG_OF_0_2_0: &str = ": log files are missing or empty, although this store has had a log (if that is on a \
    partition, pass --log-partition)\n";
/// The name of the marker file of a store that was created empty, although its backup destination may hold data. If
/// the member restored a backup instead, the file describes that.
pub const BLANK: &str = Marker::Blank.name();
/// The Unix times of recent starts after a crash, one per line.
pub const CRASHES: &str = Marker::Crashes.name();
/// The CAs that a restore has chosen. The file is JSON, and has no checksum line.
pub const TRUST: &str = Marker::Trust.name();
/// The marker of a store that was restored from a cluster with its own CAs, although the backup lacked them.
/// In a directory without a store, `bramble init` has not saved its settings yet.
pub const SECURE: &str = Marker::Secure.name();
/// The store to which this one has yielded.
pub const YIELDED: &str = Marker::Yielded.name();
/// The marker with which the operator allows the member to set its store aside for another one that serves, or to create
/// an empty one.
pub const ASIDE: &str = Marker::Aside.name();
/// The peer URLs at which a restored or recovered store was first opened; empty until then.
pub const ORIGIN: &str = Marker::Origin.name();
/// The marker of a machine whose last start had `--force-new-cluster`.
pub const FORCED: &str = Marker::Forced.name();
/// The record of a store that is older than its own backup.
pub const ROLLBACK: &str = Marker::Rollback.name();
/// What a restore into a directory without peers has announced.
pub const CARD: &str = Marker::Card.name();
/// The present and former members, as this machine knows them.
pub const ROSTER: &str = Marker::Roster.name();
/// The Unix time of the last write of a store that is stopped, or has had no leader since its start.
pub const WRITTEN: &str = Marker::Written.name();

/// Records the damage that `fatal` reports, until the store is repaired or replaced, or its lost log is found.
///
/// # Errors
/// As for [`write()`].
pub fn record_fatal(disk: &dyn Disk, dir: &Path, fatal: &Fatal) -> Result<(), DataDirError> {
    let what = fatal.to_string();
    let cause = if matches!(fatal, Fatal::LostLog { .. }) { LOST_LOG_LINE } else { "" };
    write(disk, dir, DAMAGE, &format!("{what:.DAMAGE_CHARS_MAX$}\n{cause}"))
}

/// Returns whether the damage that is on record is a lost log.
pub(super) fn has_recorded_lost_log(disk: &dyn Disk, dir: &Path) -> bool {
    let Ok(Some(body)) = Marker::Damage.read(disk, dir) else { return false };
    body.ends_with(LOST_LOG_LINE) || body.ends_with(LOST_LOG_OF_0_2_0)
}

/// Returns the damage that is on record for the store in `dir`.
pub fn recorded_damage(disk: &dyn Disk, dir: &Path) -> Option<String> {
    let what = Marker::Damage.read(disk, dir).ok()??;
    if what.is_empty() {
        // A caller that may not read the directory learns nothing about the store.
        super::DirectoryState::inspect(disk, dir).ok()?;
        return Some(format!("{} is damaged or unreadable", dir.join(DAMAGE).display()));
    }

    let description = what.strip_suffix(LOST_LOG_LINE).unwrap_or(&what);
    Some(description.trim_end().to_owned())
}

/// Returns whether the log of `dir` is on a partition. The presence of [`PLACE`] is not enough, because repair and
/// recovery also write it when the log is in the data directory.
pub(crate) fn log_is_elsewhere(disk: &dyn Disk, dir: &Path) -> Result<bool, DataDirError> {
    Ok(Marker::Place.read(disk, dir)?.is_some_and(|place| place != IN_DIRECTORY))
}

/// Returns the [`RESTORED`] line recording that the data replaces the given incarnation.
pub fn replaces_line(incarnation: u64) -> String {
    format!("replaces {incarnation:016x}\n")
}

/// Returns the ID of the cluster incarnation that the restored data in `dir` replaces.
///
/// # Errors
/// The file is unusable and matters.
pub fn replaced_incarnation(disk: &dyn Disk, dir: &Path) -> Result<Option<u64>, DataDirError> {
    let body = Marker::Restored.read(disk, dir)?.unwrap_or_default();
    Ok(body.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("replaces ")?, 16).ok()))
}

/// Records that the restored store in `dir`, which has never run, replaces this incarnation.
///
/// # Errors
/// The file cannot be read or written.
pub fn set_replaced_incarnation(disk: &dyn Disk, dir: &Path, incarnation: u64) -> Result<(), DataDirError> {
    let of_etcd: String = etcd_lines(disk, dir)?.iter().map(|text| etcd_line(text)).collect();
    write(disk, dir, RESTORED, &(of_etcd + &replaces_line(incarnation)))
}

/// Returns a [`RESTORED`] line that describes the source etcd cluster.
pub fn etcd_line(text: &str) -> String {
    format!("{OF_ETCD}{text}\n")
}

/// Returns the text of every line that describes the source etcd cluster. These lines exist only for data that was
/// imported from `member/` in the same directory.
///
/// # Errors
/// The file is damaged or unreadable, and the store still depends on it.
pub fn etcd_lines(disk: &dyn Disk, dir: &Path) -> Result<Vec<String>, DataDirError> {
    let body = Marker::Restored.read(disk, dir)?.unwrap_or_default();
    Ok(body.lines().filter_map(|line| line.strip_prefix(OF_ETCD)).map(str::to_owned).collect())
}

/// Reads the metadata file `name` in the directory `dir`; `None` if it does not exist.
///
/// # Errors
/// [`DataDirError::Damaged`] if the checksum does not match; other variants if the file cannot be read.
pub fn read(disk: &dyn Disk, dir: &Path, name: &str) -> Result<Option<String>, DataDirError> {
    let path = dir.join(name);
    match disk.open(&path, Open::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed("open", &path)(error)),
        Ok(_) => {}
    }

    let text = read_small(disk, &path)?;
    let body = text.rfind("crc32 ").map(|at| &text[..at]).filter(|body| sealed(body) == text);
    match body {
        Some(body) => Ok(Some(body.to_owned())),
        None => {
            let what = "checksum mismatch".to_owned();
            Err(DataDirError::Damaged { path, what })
        }
    }
}

/// Writes the metadata file `name`, replacing any existing file. `body` must consist of complete lines.
///
/// # Errors
/// [`DataDirError`]: an I/O error occurred; the error names the file.
pub fn write(disk: &dyn Disk, dir: &Path, name: &str, body: &str) -> Result<(), DataDirError> {
    write_whole(disk, dir, name, &sealed(body))
}

/// Removes the metadata file `name` durably, if it exists.
///
/// # Errors
/// An I/O error occurred.
pub fn remove(disk: &dyn Disk, dir: &Path, name: &str) -> Result<(), DataDirError> {
    let path = dir.join(name);
    match disk.unlink(&path) {
        Ok(()) => disk.sync_dir(dir).map_err(failed("sync", dir)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(failed("remove", &path)(error)),
    }
}

fn sealed(body: &str) -> String {
    format!("{body}crc32 {:08x}\n", crc32fast::hash(body.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::sim::SimDisk;

    #[test]
    fn a_lost_log_is_told_from_other_damage() {
        let disk = SimDisk::new(1);
        let dir = Path::new("/data");
        disk.create_dir(dir).expect("a directory");

        let lost = Fatal::LostLog { path: dir.join("log") };
        record_fatal(&disk, dir, &lost).expect("written");
        assert!(has_recorded_lost_log(&disk, dir));
        assert_eq!(recorded_damage(&disk, dir), Some(lost.to_string()));

        let cut_off = Fatal::LostLog { path: dir.join("x".repeat(DAMAGE_CHARS_MAX)) };
        record_fatal(&disk, dir, &cut_off).expect("written");
        assert!(has_recorded_lost_log(&disk, dir), "the description does not matter");

        record_fatal(&disk, dir, &Fatal::EngineDamaged("checksum mismatch".to_owned())).expect("written");
        assert!(!has_recorded_lost_log(&disk, dir));
    }

    #[test]
    fn a_lost_log_that_an_earlier_release_has_recorded_is_recognized() {
        let disk = SimDisk::new(1);
        let dir = Path::new("/data");
        disk.create_dir(dir).expect("a directory");

        let body = "inconsistent state: /data/log: log files are missing or empty, although this store has had a log \
                    (if that is on a partition, pass --log-partition)\n";
        write(&disk, dir, DAMAGE, body).expect("written");
        assert!(has_recorded_lost_log(&disk, dir));
    }

    #[test]
    fn a_note_is_read_as_it_was_written_or_called_damaged() {
        let disk = SimDisk::new(1);
        let dir = Path::new("/data");
        disk.create_dir(dir).expect("a directory");
        assert!(matches!(read(&disk, dir, MEDIA), Ok(None)));

        for body in ["kind ssd\n", "kind sd-basic\ncrc32 of something else\n"] {
            write(&disk, dir, MEDIA, body).expect("written");
            assert_eq!(read(&disk, dir, MEDIA).expect("whole").as_deref(), Some(body));
        }

        let whole = sealed("kind ssd\n");
        for damaged in [&whole[..whole.len() - 2], &whole.replace("ssd", "sdd"), "", "kind ssd\n"] {
            write_whole(&disk, dir, MEDIA, damaged).expect("written");
            let error = read(&disk, dir, MEDIA).expect_err("damaged").to_string();
            assert!(error.contains("/data/MEDIA is damaged"), "{error}");
        }
    }
}
