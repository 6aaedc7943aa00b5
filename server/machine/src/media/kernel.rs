//! Reads information about devices, mounts and this process from the kernel.
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use super::device::BlockDevice;
use super::fstab::{self, MissingDisk};
use super::mounts::{Mount, MountTable};

/// The `/sys` and `/proc` file systems, or a copy of them for tests.
#[derive(Clone, Debug)]
pub struct Kernel {
    root: PathBuf,
}

impl Default for Kernel {
    fn default() -> Kernel {
        Kernel::at("/")
    }
}

impl Kernel {
    /// Uses the directories `sys`, `proc` and `etc` in `root`.
    pub fn at(root: impl Into<PathBuf>) -> Kernel {
        Kernel { root: root.into() }
    }

    /// Returns the block device that holds `path`.
    pub fn device(&self, path: &Path) -> Option<BlockDevice> {
        BlockDevice::find(&self.root.join("sys"), self.device_number(path)?)
    }

    /// Returns the number of the block device that takes the writes to `path`.
    pub fn device_number(&self, path: &Path) -> Option<(u32, u32)> {
        // Overlays and btrfs have anonymous numbers, whose major number is 0.
        let own = number(path)?;
        let is_real = |(major, _): &(u32, u32)| *major != 0;
        let below = || {
            let mount = self.mount(path)?;
            [mount.source, mount.point]
                .iter()
                .filter(|name| name.starts_with('/'))
                .filter_map(|name| number(name.as_ref()))
                .find(is_real)
        };
        Some(own).filter(is_real).or_else(below).or(Some(own))
    }

    /// Returns the mount that takes the writes to `path`. That of an overlay is its upper layer, if it is visible.
    pub fn mount(&self, path: &Path) -> Option<Mount> {
        let mountinfo = self.process("mountinfo")?;
        let holding = |path: &Path| {
            Mount::find(&mountinfo, number(path)?)
                .or_else(|| Mount::containing(&mountinfo, &path.canonicalize().ok()?))
        };

        let mount = holding(path)?;
        let Some(upper) = mount.upper_dir() else { return Some(mount) };
        let mut layer = holding(upper.as_ref()).unwrap_or(mount);
        layer.is_upper_layer = true;
        Some(layer)
    }

    /// Returns whether a reboot loses the writes to `path`, although it looks like a disk. The path need not exist.
    pub fn is_on_overlay_in_ram(&self, path: &Path) -> bool {
        let mount = fstab::resolve(path).ancestors().find_map(|part| self.mount(part));
        mount.is_some_and(|mount| mount.is_overlay_in_ram())
    }

    /// Returns the entry of `/etc/fstab` above `path` that is not mounted. The path need not exist.
    pub fn unmounted_above(&self, path: &Path) -> Option<PathBuf> {
        let listed = fs::read(self.root.join("etc/fstab")).ok()?;
        let read_mounts = || self.process("mountinfo").map(|text| MountTable::parse(&text));
        fstab::unmounted_above(path, &String::from_utf8_lossy(&listed), &read_mounts)
    }

    /// Returns the disk that a member lacks for its data directory, or for the file with its log.
    pub fn missing_disk(&self, data_dir: &Path, log_partition: Option<&Path>) -> Option<MissingDisk> {
        let mut paths = [data_dir].into_iter().chain(log_partition);
        paths.find_map(|path| Some(MissingDisk { point: self.unmounted_above(path)?, path: path.to_owned() }))
    }

    /// Returns the bytes that this process has written to devices.
    pub fn own_written_bytes(&self) -> Option<u64> {
        let io = self.process("io")?;
        let written = io.lines().find_map(|line| line.strip_prefix("write_bytes: "));
        written.and_then(|bytes| bytes.parse().ok())
    }

    fn process(&self, file: &str) -> Option<String> {
        // The label of a stick, and so its mount point, need not be UTF-8.
        let bytes = fs::read(self.root.join("proc/self").join(file)).ok()?;
        Some(String::from_utf8_lossy(&bytes).into_owned())
    }
}

/// Returns the major and minor number of the device that holds `path`, or of `path` itself if it is a device.
pub fn number(path: &Path) -> Option<(u32, u32)> {
    let found = fs::metadata(path).ok()?;
    let number = if found.file_type().is_block_device() { found.rdev() } else { found.dev() };
    Some((rustix::fs::major(number), rustix::fs::minor(number)))
}
