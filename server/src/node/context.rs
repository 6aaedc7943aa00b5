//! What the steps of a start work with: the settings, and the disk, clocks, threads and network.
use std::path::PathBuf;
use std::sync::Arc;

use bramble_store::disk::Disk;
use bramble_store::disk::real::RealDisk;
use bramble_store::engine::mem::Mem;
use bramble_store::log::LogOptions;
use bramble_store::seams::{Clock, Entropy};
use bramble_store::watch::HubOptions;

use super::seams::{Calendar, SystemCalendar, SystemClock, SystemEntropy, Threads};
use crate::config::Settings;
use crate::media::Kernel;
use crate::peer::PeerNet;
use crate::threads::SystemThreads;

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
}

impl Default for StartContext {
    fn default() -> Self {
        StartContext {
            settings: Settings::default(),
            storage: Storage::Directory,
            clock: Arc::new(SystemClock::start()),
            calendar: Arc::new(SystemCalendar),
            entropy: Arc::new(SystemEntropy),
            threads: Arc::new(SystemThreads),
            net: None,
            device_folder: None,
            log: None,
            watch: None,
            kernel: Kernel::default(),
        }
    }
}

impl StartContext {
    /// Returns whether other members can reach this one.
    pub(super) fn has_peers(&self) -> bool {
        self.net.is_some() || !self.settings.cluster.listen.is_empty()
    }

    pub(super) fn disk(&self) -> Arc<dyn Disk> {
        match &self.storage {
            Storage::Directory => Arc::new(RealDisk),
            Storage::Custom { disk, .. } => disk.clone(),
        }
    }
}
