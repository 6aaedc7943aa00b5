//! The host services that a member uses: monotonic clock, wall clock, random numbers, threads and disk. Simulations
//! substitute their own implementations.
use std::sync::Arc;

use bramble_core::disk::Disk;
use bramble_core::disk::held::HeldDir;
use bramble_core::seams::{Clock, Entropy};

use crate::calendar::Calendar;
use crate::disk_budget::DiskBudget;
use crate::free_space::FreeSpace;
use crate::threads::Threads;

/// The host services of one member. Clones share them.
#[derive(Clone)]
pub(crate) struct Environment {
    /// The monotonic clock, on which leases and elections depend.
    pub(crate) clock: Arc<dyn Clock>,
    /// The wall-clock date, used only in backup names and daily wear statistics.
    pub(crate) calendar: Arc<dyn Calendar>,
    pub(crate) entropy: Arc<dyn Entropy>,
    pub(crate) threads: Arc<dyn Threads>,
    /// The disk that holds the data directory. It keeps to the directory that was locked, whatever happens to its path.
    pub(crate) disk: Arc<dyn Disk>,
    /// That directory. File operations that bypass `disk` must resolve their paths with it.
    pub(crate) dir: HeldDir,
    pub(crate) free_space: Arc<FreeSpace>,
    /// How much of that disk each writer must leave free.
    pub(crate) disk_budget: Arc<DiskBudget>,
}
