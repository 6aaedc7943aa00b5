//! Maintenance tasks of a member: the storage quota, auto-compaction and the device probe.
pub(crate) mod auto_compaction;
pub(crate) mod device_probe;
pub(crate) mod disk_usage;
pub(crate) mod footprint;
mod history_space;
pub(crate) mod quota;
pub(crate) mod revision_clock;

use bramble_core::store::{Applied, OmittedChanges};

use crate::replica::Observer;
use crate::wear::Wear;

/// Counts changed keys for the disk wear report.
pub(crate) struct WearObserver(pub(crate) std::sync::Arc<Wear>);

impl Observer for WearObserver {
    fn applied(&mut self, applied: &mut Applied) {
        self.0.changed(&applied.changes);
    }

    fn omitted(&mut self, omitted: &OmittedChanges) {
        self.0.changed_many(omitted);
    }
}
