//! Locates the log of a data directory, which is either inside the directory or on a dedicated partition.
//!
//! On a partition, a 4 KiB frame costs one write of 4,096 bytes and one flush: see [`crate::disk::partition`]. The
//! directory and the partition record each other's IDs, so that a missing directory or partition is detected instead of
//! being treated as empty:
//!
//! ```text
//!   DIR/PLACE      "partition 0123…"  ◄─ id ─►  the partition's table: id, and cluster, member and instance
//!   DIR/IDENTITY   instance 4567…     ◄──────►  of the directory
//! ```
//! When a partition is specified for the first time, the log is moved from the directory to the partition:
//!
//! ```text
//!   partition    PLACE        log/       current log and action
//!   empty        –            –          none, in a new store: format the partition, write PLACE
//!   empty        –            segments   in the directory: write PLACE as "directory", and go on as in the next row
//!   either       directory    segments   in the directory: format, copy, write PLACE, remove the segments
//!   this log     –            –          on the partition: write PLACE
//!   this log     partition    any        on the partition (segments in log/ are left from an interrupted move)
//! ```
//! All other combinations are refused. So a partition's log is overwritten only if PLACE says that a repair has replaced
//! it, or that its copy was interrupted.
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::data_dir::marker::Marker;
use crate::data_dir::note::{self, PLACE};
use crate::data_dir::{DataDir, DataDirError, Ids};
use crate::disk::partition::{Contents, Label, LockedDevice, Owner, Partition, UNIT_BYTES};
use crate::disk::{AlignedBuf, Disk, Open};
use crate::error::Fatal;
use crate::log::{IfMissing, Log, LogOptions, Recovered, is_segment_name};
use crate::types::LogId;

mod error;

pub use error::PlaceError;
use error::failed;

/// The minimum size in bytes to which segments are reduced so that the log fits on a partition.
const SEGMENT_BYTES_MIN: u64 = 16 << 20;
/// Bytes that are copied at once.
const COPY_STEP: usize = 256 << 10;

/// The location of a log, ready to be opened.
pub struct LogPlace {
    /// The disk for [`Log::open`](crate::log::Log::open). It must not be used for other files.
    pub disk: Arc<dyn Disk>,
    /// The log's directory on that disk.
    pub dir: PathBuf,
    /// The log options, with sizes adjusted to the space available at this location.
    pub options: LogOptions,
    /// Number of segments that were just moved to this location.
    pub moved: usize,
}

/// The parameters for formatting a partition.
#[derive(Clone, Copy, Debug)]
pub struct FormatOptions {
    /// A random number.
    pub id: u64,
    /// See [`Label::unit_bytes`].
    pub unit_bytes: u32,
}

impl FormatOptions {
    /// Returns parameters with a unit size suitable for SD cards.
    pub fn with_id(id: u64) -> FormatOptions {
        FormatOptions { id, unit_bytes: UNIT_BYTES }
    }
}

/// The content of the PLACE file, which records the location of the log.
enum Recorded {
    /// The log is in the directory.
    Directory,
    /// The log is on the partition with this id, last seen at this path.
    Partition(u64, PathBuf),
}

impl LogPlace {
    /// Locates the log of an open data directory. If a partition is specified for the first time, moves the log to it.
    /// `options` holds the requested sizes.
    ///
    /// # Errors
    /// [`PlaceError`]: each message says what to do next.
    pub fn find(
        disk: Arc<dyn Disk>,
        dir: &DataDir,
        partition: Option<(&Path, FormatOptions)>,
        options: LogOptions,
    ) -> Result<LogPlace, PlaceError> {
        let recorded = recorded(&*disk, dir.path())?;
        let Some((device, format_options)) = partition else {
            return in_directory(disk, dir.path(), recorded.as_ref(), options);
        };
        let locked = lock(&*disk, device)?;
        let has_log = !segments(&*disk, &dir.log_path())?.is_empty();
        let label = label_of(&locked, device, dir.path(), dir.ids())?;
        let options =
            fit(&locked, device, label.map_or(format_options.unit_bytes, |label| label.unit_bytes), options)?;

        let mut moved = 0;
        let partition = match (&recorded, label) {
            (Some(Recorded::Partition(id, _)), found) => {
                expect(found, *id, dir.path(), device)?;
                mount(locked, device)?
            }
            (None, Some(_)) if !has_log => mount(locked, device)?,
            (None, Some(_)) => {
                let what = "a log of this data directory, which has a second one in log/ (to use the partition's, \
                            move log/ out of the data directory)";
                return Err(PlaceError::Occupied { path: device.to_owned(), what });
            }
            // There is nothing to move, and `open` reports the loss.
            _ if !has_log && dir.has_had_log() => {
                return in_directory(disk, dir.path(), recorded.as_ref(), options);
            }
            (None | Some(Recorded::Directory), _) => {
                if has_log && recorded.is_none() {
                    note_directory(&*disk, dir.path())?;
                }

                let label = Label {
                    id: format_options.id,
                    owner: owner(dir.ids()),
                    unit_bytes: format_options.unit_bytes,
                };
                let partition = locked.format(label).map_err(failed("write", device))?;
                moved = move_log(&*disk, &dir.log_path(), &partition)?;
                partition
            }
        };

        note_partition(&*disk, dir.path(), recorded.as_ref(), &partition)?;
        remove_segments(&*disk, &dir.log_path())?;
        Ok(LogPlace { moved, ..LogPlace::on(partition, options) })
    }

    /// Locates the log of a data directory without modifying anything, as required for a repair.
    ///
    /// # Errors
    /// As [`LogPlace::find`].
    pub fn look(
        disk: Arc<dyn Disk>,
        dir: &Path,
        ids: Ids,
        partition: Option<&Path>,
    ) -> Result<LogPlace, PlaceError> {
        let recorded = recorded(&*disk, dir)?;
        let options = LogOptions::default();
        match (&recorded, partition) {
            (Some(Recorded::Partition(id, _)), Some(device)) => {
                let locked = lock(&*disk, device)?;
                expect(label_of(&locked, device, dir, ids)?, *id, dir, device)?;
                Ok(LogPlace::on(mount(locked, device)?, options))
            }
            (None, Some(device)) if segments(&*disk, &dir.join("log"))?.is_empty() => {
                let locked = lock(&*disk, device)?;
                match label_of(&locked, device, dir, ids)? {
                    Some(_) => Ok(LogPlace::on(mount(locked, device)?, options)),
                    None => in_directory(disk, dir, None, options),
                }
            }
            (None | Some(Recorded::Directory), _) | (Some(Recorded::Partition(..)), None) => {
                in_directory(disk, dir, recorded.as_ref(), options)
            }
        }
    }

    /// Opens the log of `dir`, whose engine has applied the entries up to `applied`. Only a store that has never had a
    /// log gets a new one.
    ///
    /// # Errors
    /// As for [`Log::open`] and [`Recovered::fits`]; `Fatal::LostLog` if the log was lost.
    pub fn open(self, dir: &DataDir, applied: Option<LogId>) -> Result<(Log, Recovered), Fatal> {
        let if_missing = if dir.has_had_log() || applied.is_some() {
            IfMissing::Fail(Fatal::LostLog { path: self.dir.clone() })
        } else {
            IfMissing::Create
        };

        let (log, recovered) = Log::open_or(if_missing, self.disk, &self.dir, self.options)?;
        recovered.fits(applied)?;
        Ok((log, recovered))
    }

    fn on(partition: Partition, options: LogOptions) -> LogPlace {
        let dir = partition.path().to_owned();
        LogPlace { disk: Arc::new(partition), dir, options, moved: 0 }
    }
}

/// Returns the options, with the segment size reduced if the partition is too small for the requested size.
fn fit(
    locked: &LockedDevice,
    device: &Path,
    unit_bytes: u32,
    options: LogOptions,
) -> Result<LogOptions, PlaceError> {
    let unit_bytes = u64::from(unit_bytes);
    // Allow for one extra segment, because the ring grows instead of blocking writes. Also allow one allocation unit
    // for the partition's metadata table.
    let needed = |segment_bytes: u64| {
        (u64::from(options.ring_segments) + 1) * segment_bytes.next_multiple_of(unit_bytes) + unit_bytes
    };
    let mut segment_bytes = options.segment_bytes;
    while needed(segment_bytes) > locked.bytes() && segment_bytes / 2 >= SEGMENT_BYTES_MIN {
        segment_bytes /= 2;
    }

    let needed = needed(segment_bytes);
    if needed > locked.bytes() {
        return Err(PlaceError::TooSmall { path: device.to_owned(), bytes: locked.bytes(), needed });
    }
    // Nothing else uses the partition, so no space has to stay free.
    Ok(LogOptions { segment_bytes, spare_segments: 0, keep_free_bytes: 0, ..options })
}

fn in_directory(
    disk: Arc<dyn Disk>,
    dir: &Path,
    recorded: Option<&Recorded>,
    options: LogOptions,
) -> Result<LogPlace, PlaceError> {
    match recorded {
        None | Some(Recorded::Directory) => Ok(LogPlace { disk, dir: dir.join("log"), options, moved: 0 }),
        Some(Recorded::Partition(id, device)) => {
            let dir = dir.to_owned();
            let device = device.clone();
            Err(PlaceError::Elsewhere { dir, id: *id, device })
        }
    }
}

/// Returns where the log partition of a data directory was last seen; `None` if it has none, or that is unknown.
pub fn recorded_partition(disk: &dyn Disk, dir: &Path) -> Option<PathBuf> {
    match recorded(disk, dir) {
        Ok(Some(Recorded::Partition(_, device))) => Some(device),
        _ => None,
    }
}

fn recorded(disk: &dyn Disk, dir: &Path) -> Result<Option<Recorded>, PlaceError> {
    let damaged = |what: String| {
        let what = format!(
            "{what}; if log/ has no segments (*.seg), remove this file: the partition records which data \
             directory it belongs to"
        );
        DataDirError::Damaged { path: dir.join(PLACE), what }
    };

    let Some(text) = Marker::Place.read(disk, dir)? else { return Ok(None) };
    let value = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    let id = value("partition").and_then(|hex| u64::from_str_radix(hex, 16).ok());
    match (text.as_str(), id, value("device")) {
        (note::IN_DIRECTORY, _, _) => Ok(Some(Recorded::Directory)),
        (_, Some(id), Some(device)) => Ok(Some(Recorded::Partition(id, PathBuf::from(device)))),
        _ => Err(damaged("the file names no log location that this version supports".to_owned()).into()),
    }
}

/// Records in the data directory which partition holds the log, unless that is already recorded.
fn note_partition(
    disk: &dyn Disk,
    dir: &Path,
    recorded: Option<&Recorded>,
    partition: &Partition,
) -> Result<(), PlaceError> {
    let id = partition.label().id;
    let device = partition.path();
    match recorded {
        Some(Recorded::Partition(recorded, at)) if *recorded == id && at == device => Ok(()),
        Some(_) | None => {
            let text = format!("partition {id:016x}\ndevice {}\n", device.display());
            Ok(note::write(disk, dir, PLACE, &text)?)
        }
    }
}

/// Records that the log is in the directory, regardless of what any partition contains.
pub(crate) fn note_directory(disk: &dyn Disk, dir: &Path) -> Result<(), DataDirError> {
    note::write(disk, dir, PLACE, note::IN_DIRECTORY)
}

fn lock(disk: &dyn Disk, device: &Path) -> Result<LockedDevice, PlaceError> {
    LockedDevice::open(disk, device).map_err(failed("open", device))
}

fn mount(locked: LockedDevice, device: &Path) -> Result<Partition, PlaceError> {
    locked.mount().map_err(failed("read", device))
}

/// Returns the format parameters of a partition that belongs to this directory, or `None` if the partition is empty.
fn label_of(locked: &LockedDevice, device: &Path, dir: &Path, ids: Ids) -> Result<Option<Label>, PlaceError> {
    let path = device.to_owned();
    let label = match locked.contents().map_err(failed("read", device))? {
        Contents::Blank => return Ok(None),
        Contents::Log { label } => label,
        Contents::Newer { format } => return Err(PlaceError::Newer { path, format }),
        Contents::Damaged { what } => return Err(PlaceError::Damaged { path, what }),
        Contents::Foreign { what } => return Err(PlaceError::Occupied { path, what }),
    };

    if label.owner == owner(ids) {
        return Ok(Some(label));
    }

    let Owner { member, instance, .. } = label.owner;
    let dir = dir.to_owned();
    Err(PlaceError::Others { path, member, instance, dir, own_instance: ids.instance })
}

fn owner(Ids { cluster, member, instance }: Ids) -> Owner {
    Owner { cluster, member, instance }
}

/// Returns an error unless this is the partition that the data directory has recorded.
fn expect(found: Option<Label>, id: u64, dir: &Path, device: &Path) -> Result<(), PlaceError> {
    let found = found.map(|label| label.id);
    if found == Some(id) {
        return Ok(());
    }
    Err(PlaceError::Wrong { path: device.to_owned(), dir: dir.to_owned(), found, id })
}

/// Returns the names of the segments in a directory. The directory need not exist.
fn segments(disk: &dyn Disk, dir: &Path) -> Result<Vec<String>, PlaceError> {
    if !disk.exists(dir).map_err(failed("check for", dir))? {
        return Ok(Vec::new());
    }
    let mut names = disk.list(dir).map_err(failed("list", dir))?;
    names.retain(|name| is_segment_name(name));
    Ok(names)
}

/// Copies the segments in a directory to an empty partition. Returns the number of segments copied.
fn move_log(disk: &dyn Disk, dir: &Path, partition: &Partition) -> Result<usize, PlaceError> {
    let mut files = Vec::new();
    for name in segments(disk, dir)? {
        let path = dir.join(&name);
        let file = disk.open(&path, Open::Read).map_err(failed("open", &path))?;
        let bytes = file.len().map_err(failed("read", &path))?;
        files.push((name, path, file, bytes));
    }

    let unit_bytes = u64::from(partition.label().unit_bytes);
    let needed: u64 = files.iter().map(|(.., bytes)| bytes.next_multiple_of(unit_bytes)).sum();
    if needed > partition.capacity_bytes() {
        let path = partition.path().to_owned();
        let bytes = partition.capacity_bytes() + unit_bytes;
        return Err(PlaceError::TooSmall { path, bytes, needed: needed + unit_bytes });
    }

    let moved = files.len();
    for (name, path, from, bytes) in files {
        let to_path = partition.path().join(name);
        let to = partition.open(&to_path, Open::CreateNew).map_err(failed("write", &to_path))?;
        let mut offset = 0;
        while offset < bytes {
            let step = (bytes - offset).min(COPY_STEP as u64) as usize;
            // If a power cut has torn the end of the file, the last block is padded with zeros.
            let mut buf = AlignedBuf::zeroed(step);
            from.read_at(offset, &mut buf[..step]).map_err(failed("read", &path))?;
            to.fill_at(offset, buf.slice(0, buf.len())).map_err(failed("write", &to_path))?;
            offset += step as u64;
        }
        to.sync().map_err(failed("write", &to_path))?;
    }
    partition.sync_dir(partition.path()).map_err(failed("write", partition.path()))?;
    Ok(moved)
}

/// Removes the segments from a directory after they have been copied.
fn remove_segments(disk: &dyn Disk, dir: &Path) -> Result<(), PlaceError> {
    let names = segments(disk, dir)?;
    if names.is_empty() {
        return Ok(());
    }
    for name in names {
        let path = dir.join(name);
        disk.unlink(&path).map_err(failed("remove", &path))?;
    }
    disk.sync_dir(dir).map_err(failed("sync", dir))
}
