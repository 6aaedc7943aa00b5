//! A small file system in memory that a test can fill. Needs root.
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{FallocateFlags, fallocate, statvfs};

use crate::child;

/// A mounted tmpfs. Dropping it unmounts it.
#[derive(Debug)]
pub struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    /// Mounts a file system of this size.
    pub fn mount(bytes: u64) -> SmallDisk {
        let disk = SmallDisk(tempfile::tempdir().expect("a directory"));
        let size = format!("size={bytes}");
        run(child::command("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(disk.path()));
        disk
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Returns the free space.
    pub fn free_bytes(&self) -> u64 {
        statvfs(self.path()).map(|fs| fs.f_bavail * fs.f_frsize).expect("a file system")
    }

    /// Creates a file that leaves only `free_bytes`, and returns its path.
    pub fn fill(&self, free_bytes: u64) -> PathBuf {
        let path = self.path().join("photos");
        let file = std::fs::File::create(&path).expect("a file");
        // A new member may still be preallocating its log, so the free space shrinks meanwhile.
        let is_filled = (0..100)
            .any(|_| fallocate(&file, FallocateFlags::empty(), 0, self.free_bytes() - free_bytes).is_ok());
        assert!(is_filled, "{} cannot be filled", self.path().display());
        path
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        run(child::command("umount").arg("--lazy").arg(self.path()));
    }
}

fn run(command: &mut Command) {
    let status = command.status().expect("the program starts");
    assert!(status.success(), "{command:?}: {status}");
}
