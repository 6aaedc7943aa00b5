//! A loop device, empty or with an ext4 file system, and the kernel's count of its requests.
use std::fs::File;
use std::io;
use std::ops::Sub;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tempfile::TempDir;

use crate::cardsim::{CardError, doing, run};

/// The requests to a disk since it was attached, from `/sys/block/*/stat`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IoCounts {
    /// Write requests. Some kernels also count flushes without data here.
    pub writes: u64,
    /// Bytes written.
    pub bytes: u64,
    /// Flushes.
    pub flushes: u64,
}

impl Sub for IoCounts {
    type Output = IoCounts;

    fn sub(self, before: IoCounts) -> IoCounts {
        IoCounts {
            writes: self.writes - before.writes,
            bytes: self.bytes - before.bytes,
            flushes: self.flushes - before.flushes,
        }
    }
}

impl IoCounts {
    /// Returns the counts per operation, as [`crate::versus::Figures`].
    pub fn figures(self, operations: f64) -> [(&'static str, f64); 3] {
        [
            ("device B/op", self.bytes as f64 / operations),
            ("writes/op", self.writes as f64 / operations),
            ("flushes/op", self.flushes as f64 / operations),
        ]
    }

    /// Parses a `stat` file: the 5th field counts writes, the 7th the sectors written, the 16th flushes.
    fn parse(text: &str) -> Option<IoCounts> {
        let words: Vec<u64> = text.split_whitespace().map_while(|word| word.parse().ok()).collect();
        Some(IoCounts { writes: *words.get(4)?, bytes: words.get(6)? * 512, flushes: *words.get(15)? })
    }
}

/// A block device whose requests the kernel counts.
#[derive(Clone, Debug)]
pub struct Device {
    stat: PathBuf,
}

impl Device {
    /// Returns the device of this name in `/sys/block`. It must be a whole disk: the kernel counts no flushes for
    /// partitions.
    pub fn named(name: &str) -> Device {
        Device { stat: Path::new("/sys/block").join(name).join("stat") }
    }

    /// Returns the counts so far.
    ///
    /// # Errors
    /// The kernel has no counts for this device.
    pub fn io_counts(&self) -> io::Result<IoCounts> {
        let text = std::fs::read_to_string(&self.stat)?;
        IoCounts::parse(&text)
            .ok_or_else(|| io::Error::other(format!("unexpected format of the stat file: {text}")))
    }
}

/// A new loop device, empty or with an ext4 file system. Dropping it unmounts and detaches it.
pub struct Disk {
    device: String,
    dir: TempDir,
    mounted: bool,
}

impl Disk {
    /// Creates a disk of `bytes` with an ext4 file system. Its image is in `within`, so it is as fast as the disk
    /// there.
    ///
    /// # Errors
    /// A system call or command failed.
    pub fn make(bytes: u64, within: &Path, mount_options: &str) -> Result<Disk, CardError> {
        let mut disk = Disk::bare(bytes, within)?;
        std::fs::create_dir(disk.files()).map_err(doing("files"))?;
        run("mkfs.ext4", ["-q", "-F", "-b", "4096", "-E", "nodiscard,lazy_itable_init=0", &disk.device])?;
        let files = disk.files();
        let options = if mount_options.is_empty() { "defaults" } else { mount_options };
        run("mount", ["-o", options, &disk.device, &files.to_string_lossy()])?;
        disk.mounted = true;
        Ok(disk)
    }

    /// Creates an empty disk of `bytes`, whose image is in `within`.
    ///
    /// # Errors
    /// A system call or command failed.
    pub fn bare(bytes: u64, within: &Path) -> Result<Disk, CardError> {
        let dir = tempfile::Builder::new()
            .prefix("bramble-disk-")
            .tempdir_in(within)
            .map_err(doing("a directory"))?;
        let image = dir.path().join("image");
        File::create(&image).and_then(|file| file.set_len(bytes)).map_err(doing("the image"))?;

        let arguments = ["--find", "--show", "--direct-io=on"].map(Into::into);
        let device = run("losetup", arguments.into_iter().chain([image.into_os_string()]))?;
        let disk = Disk { device, dir, mounted: false };
        let name = disk.device.trim_start_matches("/dev/");
        let setting = format!("/sys/block/{name}/queue/write_cache");
        std::fs::write(&setting, "write back").map_err(doing(setting))?;
        Ok(disk)
    }

    /// Returns the path of the device.
    pub fn path(&self) -> &Path {
        Path::new(&self.device)
    }

    /// Returns the mount point.
    pub fn files(&self) -> PathBuf {
        self.dir.path().join("files")
    }

    /// Returns the device, whose requests the kernel counts.
    pub fn device(&self) -> Device {
        Device::named(self.device.trim_start_matches("/dev/"))
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Processes that have just exited may keep the mount point busy for a moment.
        for _ in 0..200 {
            if !self.mounted || run("umount", [self.files()]).is_ok() {
                break;
            }
            std::thread::sleep(Duration::from_millis(25));
        }
        if let Err(error) = run("losetup", ["--detach", &self.device]) {
            eprintln!("cannot detach {}: {error}", self.device);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_counts_are_read() {
        let text = "   1 2 3 4 50 6 70 8 9 10 11 12 13 14 15 160 17\n";
        let asked = IoCounts { writes: 50, bytes: 70 * 512, flushes: 160 };
        assert_eq!(IoCounts::parse(text), Some(asked));
        assert_eq!(IoCounts::parse("1 2 3 4 5"), None);
        assert_eq!((asked - IoCounts { writes: 20, bytes: 512, flushes: 100 }).flushes, 60);
    }
}
