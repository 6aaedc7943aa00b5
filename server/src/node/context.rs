//! What the steps of a start work with: the settings, and the disk, clocks, threads and network.
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bramble_core::data_dir::{self, DataDirError};
use bramble_core::disk::Disk;
use bramble_core::disk::held::HeldDir;
use bramble_core::engine::mem::Mem;
use bramble_core::log::LogOptions;
use bramble_core::seams::{Clock, Entropy};
use bramble_core::watch::HubOptions;
use bramble_setup::host::waiting::WaitReports;

use super::seams::{Calendar, SystemCalendar, SystemClock, SystemEntropy, Threads};
use crate::config::{Config, Settings};
use crate::disk_budget::DiskBudget;
use crate::peer::PeerNet;
use crate::threads::SystemThreads;
use bramble_machine::media::{Kernel, MissingDisk};

/// The time between two looks for a disk that is not mounted.
const DISK_PAUSE: Duration = Duration::from_millis(500);

/// Where the log and the state are stored.
pub(super) enum Storage {
    /// In the data directory, with RocksDB as the engine.
    Directory,
    /// The log is on a disk that the caller provides, and the state is in an in-memory engine.
    Custom { disk: Arc<dyn Disk>, engine: Mem },
}

pub(super) struct StartContext {
    pub(super) settings: Settings,
    pub(super) storage: Storage,
    /// `None` until the member may serve. While it waits, it looks at whatever directory the path names.
    pub(super) held: Option<HeldDir>,
    pub(super) disk_budget: Arc<DiskBudget>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) calendar: Arc<dyn Calendar>,
    pub(super) entropy: Arc<dyn Entropy>,
    pub(super) threads: Arc<dyn Threads>,
    /// `None` = TCP.
    pub(super) net: Option<Arc<dyn PeerNet>>,
    /// `None` = detected.
    pub(super) device_folder: Option<PathBuf>,
    /// `None` = derived from the kind of storage device.
    pub(super) log: Option<LogOptions>,
    pub(super) watch: Option<HubOptions>,
    pub(super) kernel: Kernel,
    pub(super) waits: WaitReports,
    /// Why the last run has ended, if the member was excluded from its cluster.
    pub(super) exclusion: Option<String>,
    /// Whether this is the `bramble` program, and not one that embeds a member.
    pub(super) is_command_line: bool,
}

impl Default for StartContext {
    fn default() -> Self {
        StartContext {
            settings: Settings::default(),
            storage: Storage::Directory,
            held: None,
            disk_budget: Arc::default(),
            clock: Arc::new(SystemClock::start()),
            calendar: Arc::new(SystemCalendar),
            entropy: Arc::new(SystemEntropy),
            threads: Arc::new(SystemThreads),
            net: None,
            device_folder: None,
            log: None,
            watch: None,
            exclusion: None,
            is_command_line: false,
            kernel: Kernel::default(),
            waits: WaitReports::default(),
        }
    }
}

impl StartContext {
    /// Returns whether other members can reach this one.
    pub(super) fn has_peers(&self) -> bool {
        self.net.is_some() || !self.settings.cluster.listen.is_empty()
    }

    /// Returns the entry of `/etc/fstab` that the member needs, if it is not mounted.
    pub(super) fn missing_disk(&self, config: &Config) -> Option<MissingDisk> {
        match self.storage {
            Storage::Directory => self.kernel.missing_disk(&config.data_dir, config.log_partition.as_deref()),
            Storage::Custom { .. } => None,
        }
    }

    /// Waits until the disks that `/etc/fstab` has for the data directory are mounted.
    pub(super) async fn until_mounted(&self, config: &Config) {
        while let Some(missing) = self.missing_disk(config) {
            let why = missing.to_string();
            if self.waits.reason.send_replace(why.clone()) != why {
                tracing::warn!("waiting: {why}");
            }

            tokio::time::sleep(DISK_PAUSE).await;
            if self.missing_disk(config).is_none() {
                self.waits.reason.send_replace(String::new());
            }
        }
    }

    /// Creates and opens the directory that the path names now.
    pub(super) fn hold(&self) -> Result<HeldDir, DataDirError> {
        match &self.storage {
            Storage::Directory => data_dir::hold(&self.settings.data_dir),
            Storage::Custom { .. } => Ok(self.dir()),
        }
    }

    pub(super) fn dir(&self) -> HeldDir {
        self.held.clone().unwrap_or_else(|| HeldDir::by_name(&self.settings.data_dir))
    }

    pub(super) fn disk(&self) -> Arc<dyn Disk> {
        self.disk_in(self.dir())
    }

    pub(super) fn disk_in(&self, dir: HeldDir) -> Arc<dyn Disk> {
        match &self.storage {
            Storage::Directory => Arc::new(dir),
            Storage::Custom { disk, .. } => disk.clone(),
        }
    }
}
