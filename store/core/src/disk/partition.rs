//! A [`Disk`] on a raw partition. It provides the file system features that the log needs, without the extra writes of
//! a real file system.
//!
//! ```text
//!   unit 0: table · · · its copy · · ·  │ unit 1: 00000000.seg … │ unit 2: 00000000.seg … │ unit 3: …
//! ```
//! The partition acts as a single directory. A write to a file results in one device write of the same length and one
//! flush: there is no journal and there are no timestamps. The file table is written only when a file is created,
//! removed or extended. These operations stop once the log's ring of segments has reached its full size.
//!
//! Invariants:
//! - the file table is stored twice, and the second copy is written only after the first is synced. If a power failure
//!   or a bad block destroys one copy, the other holds the last synced table or a newer one;
//! - a file's length is recorded in the table only after its data is durable. An allocation unit is reused only after
//!   the removal of its previous file is durable in the table;
//! - a partition is written to only if it is empty or holds a Bramble log ([`LockedDevice::contents`]).
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{ALIGN, AlignedBuf, AlignedSlice, Disk, File, LockError, LockGuard, Open};

mod foreign;
mod table;

use parking_lot::{Mutex, MutexGuard};
pub use table::{Label, Owner};
use table::{PartitionTable, Read, TABLE_BYTES};

/// The size of an allocation unit in bytes. An SD card's internal allocation units start at multiples of this size.
pub const UNIT_BYTES: u32 = 4 << 20;
/// The minimum allocation unit size in bytes. The second copy of the file table must fit within the first unit.
const UNIT_BYTES_MIN: u32 = 64 << 10;
/// Offset of the second copy of the table, far enough from the first copy that the two do not share a flash page.
const COPY_AT: u64 = 32 << 10;
/// Number of leading bytes that must be zero for a partition to be considered empty. All known file systems have their
/// signature in this region.
const HEAD_BYTES: u64 = 1 << 20;

/// A device that this process has opened exclusively and whose contents are not yet known.
pub struct LockedDevice {
    path: PathBuf,
    file: Arc<dyn File>,
    bytes: u64,
}

/// The content of a partition.
#[derive(Debug)]
#[allow(missing_docs, reason = "the names of the fields suffice")]
pub enum Contents {
    /// The partition is empty: the region that would hold any signature is all zeros.
    Blank,
    /// A log.
    Log {
        /// The parameters that it was formatted with.
        label: Label,
    },
    /// A log written by a newer version.
    Newer { format: u16 },
    /// A log that has no readable copy of its file table, or that is larger than the device.
    Damaged { what: String },
    /// Foreign data.
    Foreign {
        /// The kind of data, if it is known.
        what: &'static str,
    },
}

impl LockedDevice {
    /// Opens a block device, or a regular file that already has its full size.
    ///
    /// # Errors
    /// The OS error; `ResourceBusy` if the device is mounted or another process has opened it exclusively.
    pub fn open(disk: &dyn Disk, path: &Path) -> io::Result<LockedDevice> {
        let file = disk.open(path, Open::WriteAlone)?;
        // An earlier process may have exited between a write and its sync, so sync before reading.
        file.settle()?;
        let bytes = file.len()?;
        Ok(LockedDevice { path: path.to_owned(), file, bytes })
    }

    /// The length of the device in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Detects the content of the device. Writes nothing.
    ///
    /// # Errors
    /// The system's error.
    pub fn contents(&self) -> io::Result<Contents> {
        let copies = self.copies()?;
        for copy in &copies {
            if let Read::Newer(format) = copy {
                return Ok(Contents::Newer { format: *format });
            }
        }

        let has_mark = copies.contains(&Read::Damaged);
        if !matches!(copies[0], Read::Table(_)) {
            // Check for other signatures even if the second copy of the file table is valid, because reformatting the
            // partition may have left that copy intact.
            if let Some(what) = foreign::named(&self.head()?) {
                return Ok(Contents::Foreign { what });
            }
        }

        if let Some(table) = newest(copies) {
            let label = table.label;
            if u64::from(table.highest_unit()) >= self.bytes / table.unit_bytes() {
                let what = format!(
                    "the partition has {} bytes, but its table lists files beyond the end",
                    self.bytes
                );
                return Ok(Contents::Damaged { what });
            }
            return Ok(Contents::Log { label });
        }

        if has_mark {
            return Ok(Contents::Damaged { what: "both copies of its file table are invalid".to_owned() });
        }

        if self.head()?.iter().all(|byte| *byte == 0) {
            Ok(Contents::Blank)
        } else {
            Ok(Contents::Foreign { what: "unrecognized data" })
        }
    }

    /// Mounts the partition that holds the log. If the two copies of the file table differ, rewrites both.
    ///
    /// # Errors
    /// The OS error; `InvalidData` for anything other than [`Contents::Log`].
    pub fn mount(self) -> io::Result<Partition> {
        let [first, copy] = self.copies()?;
        let alike = first == copy;
        let table = newest([first, copy]).ok_or(io::ErrorKind::InvalidData)?;
        let partition = Partition::over(self, table);
        if !alike {
            partition.shared.save(&mut partition.shared.state())?;
        }
        Ok(partition)
    }

    /// Formats the device as an empty disk, regardless of its contents. The caller must have checked
    /// [`LockedDevice::contents`].
    ///
    /// # Errors
    /// The system's error.
    pub fn format(self, label: Label) -> io::Result<Partition> {
        // Continue from the sequence number of any old table, so that the new table takes precedence if the power fails
        // between writing the two copies.
        let before = newest(self.copies()?).map_or(0, |table| table.sequence);
        let mut table = PartitionTable::new(label);
        table.sequence = before;
        let partition = Partition::over(self, table);
        partition.shared.save(&mut partition.shared.state())?;
        Ok(partition)
    }

    fn copies(&self) -> io::Result<[Read; 2]> {
        Ok([self.copy_at(0)?, self.copy_at(COPY_AT)?])
    }

    fn copy_at(&self, offset: u64) -> io::Result<Read> {
        if self.bytes < offset + TABLE_BYTES as u64 {
            return Ok(Read::Other);
        }
        let mut buf = AlignedBuf::zeroed(TABLE_BYTES);
        self.file.read_at(offset, &mut buf)?;
        Ok(PartitionTable::decode(&buf))
    }

    fn head(&self) -> io::Result<AlignedBuf> {
        let whole = self.bytes.min(HEAD_BYTES) / ALIGN as u64 * ALIGN as u64;
        let mut head = AlignedBuf::zeroed(whole as usize);
        self.file.read_at(0, &mut head)?;
        Ok(head)
    }
}

/// Returns the newest readable copy of the table.
fn newest(copies: [Read; 2]) -> Option<PartitionTable> {
    let tables = copies.into_iter().filter_map(|copy| match copy {
        Read::Table(table) => Some(table),
        Read::Newer(_) | Read::Damaged | Read::Other => None,
    });
    tables.max_by_key(|table| table.sequence)
}

/// A mounted log partition, shared by all clones of this value. The device is closed when the last clone and the last
/// file are dropped.
#[derive(Clone)]
pub struct Partition {
    shared: Arc<Shared>,
}

struct Shared {
    path: PathBuf,
    device: Arc<dyn File>,
    /// Number of allocation units, including the first unit, which holds the file table.
    units: u16,
    state: Mutex<PartitionState>,
}

struct PartitionState {
    table: PartitionTable,
    /// Whether the in-memory table differs from the table on the device.
    unsaved: bool,
    /// Allocation units of removed files. They cannot be reused yet, because the table on the device still assigns them
    /// to those files.
    kept: Vec<u16>,
}

impl Partition {
    fn over(locked: LockedDevice, table: PartitionTable) -> Partition {
        let units = u16::try_from(locked.bytes / table.unit_bytes()).unwrap_or(u16::MAX);
        let state = Mutex::new(PartitionState { table, unsaved: false, kept: Vec::new() });
        Partition { shared: Arc::new(Shared { path: locked.path, device: locked.file, units, state }) }
    }

    /// The parameters that the partition was formatted with.
    pub fn label(&self) -> Label {
        self.shared.state().table.label
    }

    /// Returns the total capacity available to files, in bytes.
    pub fn capacity_bytes(&self) -> u64 {
        u64::from(self.shared.units.saturating_sub(1)) * u64::from(self.label().unit_bytes)
    }

    /// The path of the partition, which is its only directory.
    pub fn path(&self) -> &Path {
        &self.shared.path
    }

    fn name<'a>(&self, path: &'a Path) -> io::Result<&'a str> {
        let inside = path.parent() == Some(&self.shared.path);
        let name = path.file_name().and_then(|name| name.to_str()).filter(|_| inside);
        name.ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl Shared {
    // A panic elsewhere cannot leave the table half-updated, because every update is a single method call.
    fn state(&self) -> MutexGuard<'_, PartitionState> {
        self.state.lock()
    }

    /// Writes both copies of the table.
    fn save(&self, state: &mut PartitionState) -> io::Result<()> {
        state.table.sequence += 1;
        let buf = state.table.encode();
        for offset in [0, COPY_AT] {
            self.device.fill_at(offset, buf.slice(0, buf.len()))?;
            self.device.sync()?;
        }
        state.unsaved = false;
        state.kept.clear();
        Ok(())
    }

    fn save_if_unsaved(&self) -> io::Result<()> {
        let mut state = self.state();
        if state.unsaved { self.save(&mut state) } else { Ok(()) }
    }
}

impl Disk for Partition {
    fn open(&self, path: &Path, how: Open) -> io::Result<Arc<dyn File>> {
        let name = self.name(path)?.to_owned();
        let mut state = self.shared.state();
        match how {
            Open::CreateNew => {
                state.table.add(&name)?;
                state.unsaved = true;
            }
            Open::Read | Open::Write | Open::WriteAlone if state.table.has(&name) => {}
            Open::Read | Open::Write | Open::WriteAlone => return Err(io::ErrorKind::NotFound.into()),
        }
        Ok(Arc::new(PartitionFile { shared: self.shared.clone(), name }))
    }

    /// A partition has no directories.
    fn create_dir(&self, _path: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        Ok(path == self.shared.path || self.name(path).is_ok_and(|name| self.shared.state().table.has(name)))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        if dir != self.shared.path {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(self.shared.state().table.names().map(str::to_owned).collect())
    }

    /// The log never renames a file.
    fn rename(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn unlink(&self, path: &Path) -> io::Result<()> {
        let name = self.name(path)?;
        let mut state = self.shared.state();
        let units = state.table.remove(name)?;
        state.kept.extend(units);
        state.unsaved = true;
        Ok(())
    }

    fn sync_dir(&self, _dir: &Path) -> io::Result<()> {
        self.shared.save_if_unsaved()
    }

    fn free_bytes(&self, _dir: &Path) -> io::Result<u64> {
        let state = self.shared.state();
        Ok(state.table.free(self.shared.units).len() as u64 * state.table.unit_bytes())
    }

    /// `LockedDevice::open` has already locked the whole device.
    fn lock(&self, _path: &Path) -> Result<Box<dyn LockGuard>, LockError> {
        Err(LockError::Io(io::ErrorKind::Unsupported.into()))
    }
}

struct PartitionFile {
    shared: Arc<Shared>,
    name: String,
}

impl PartitionFile {
    /// Calls `write` for each extent on the device that `data` covers.
    fn write_pieces(
        &self,
        offset: u64,
        data: AlignedSlice<'_>,
        write: impl Fn(u64, AlignedSlice<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        let end = offset + data.len() as u64;
        let mut state = self.shared.state();
        if offset > state.table.length(&self.name)? {
            // Reject a write that would leave a gap: unlike in a file system, the gap would not read as zeros.
            return Err(io::ErrorKind::InvalidInput.into());
        }

        let PartitionState { table, kept, .. } = &mut *state;
        table.make_room(&self.name, end, self.shared.units, kept)?;
        let pieces = table.locate(&self.name, offset, data.len())?;
        drop(state);

        let mut from = 0;
        for (lies_at, length) in pieces {
            write(lies_at, data.part(from, from + length))?;
            from += length;
        }

        let mut state = self.shared.state();
        state.unsaved |= state.table.lengthen(&self.name, end)?;
        Ok(())
    }
}

impl File for PartitionFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        let state = self.shared.state();
        if offset + buf.len() as u64 > state.table.length(&self.name)? {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        let pieces = state.table.locate(&self.name, offset, buf.len())?;
        drop(state);
        let mut rest = buf;
        for (lies_at, length) in pieces {
            let (piece, behind) = rest.split_at_mut(length);
            self.shared.device.read_at(lies_at, piece)?;
            rest = behind;
        }
        Ok(())
    }

    fn write_at(&self, offset: u64, data: AlignedSlice<'_>) -> io::Result<()> {
        self.write_pieces(offset, data, |lies_at, piece| self.shared.device.write_at(lies_at, piece))
    }

    fn fill_at(&self, offset: u64, data: AlignedSlice<'_>) -> io::Result<()> {
        self.write_pieces(offset, data, |lies_at, piece| self.shared.device.fill_at(lies_at, piece))
    }

    /// The log writes whole blocks only.
    fn write_small(&self, _data: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync(&self) -> io::Result<()> {
        self.shared.device.sync()?;
        self.shared.save_if_unsaved()
    }

    fn settle(&self) -> io::Result<()> {
        self.shared.device.settle()?;
        self.shared.save_if_unsaved()
    }

    fn len(&self) -> io::Result<u64> {
        self.shared.state().table.length(&self.name)
    }
}
