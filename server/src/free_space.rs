//! The free space on the file system that holds the data.
//!
//! Asking the kernel may wait for a disk. Raft's thread must not, so its tasks have another thread ask, and then use the
//! last reading.
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bramble_core::disk::Disk;

use crate::threads::{Threads, run_blocking};

/// See the module documentation. A file system that does not report its space counts as unlimited.
pub(crate) struct FreeSpace {
    disk: Arc<dyn Disk>,
    data_dir: PathBuf,
    threads: Arc<dyn Threads>,
    last_bytes: AtomicU64,
}

impl FreeSpace {
    pub(crate) fn of(data_dir: &Path, disk: Arc<dyn Disk>, threads: Arc<dyn Threads>) -> Arc<FreeSpace> {
        Arc::new(FreeSpace { disk, data_dir: data_dir.to_owned(), threads, last_bytes: u64::MAX.into() })
    }

    /// Takes a reading on this thread.
    pub(crate) fn read_blocking(&self) -> u64 {
        let bytes = self.disk.free_bytes(&self.data_dir).unwrap_or(u64::MAX);
        self.last_bytes.store(bytes, Ordering::Relaxed);
        bytes
    }

    /// Takes a reading on another thread.
    pub(crate) async fn read(self: &Arc<Self>) -> u64 {
        let this = self.clone();
        run_blocking(&*self.threads, move || this.read_blocking()).await;
        self.last_bytes()
    }

    pub(crate) fn last_bytes(&self) -> u64 {
        self.last_bytes.load(Ordering::Relaxed)
    }
}
