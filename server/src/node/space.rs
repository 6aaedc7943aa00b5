//! Tells the operator how much disk space a member needs, at its start and before.
use std::path::Path;

use bramble_core::disk::Disk;
use bramble_core::disk::real::RealDisk;
use bramble_core::log_place::LogPlace;
use bramble_core::repair::StoreCopy;
use bramble_core::types::AlarmKind;
use bramble_machine::volume::Volume;
use bramble_setup::startup::look_beside_member;
use tracing::{info, warn};

use crate::config::Config;
use crate::disk_budget::{DiskLimits, Footprint};
use crate::upkeep::disk_usage::bytes_below;
use crate::upkeep::footprint;

/// Logs the need, as a warning if the log alone would bring the file system to the NOSPACE alarm.
pub(super) fn report(config: &Config, disk: &dyn Disk, log: &LogPlace, limits: DiskLimits) {
    let Ok(free_bytes) = disk.free_bytes(&config.data_dir) else { return };
    let has_partition = config.log_partition.is_some();
    let segment_bytes = if has_partition { 0 } else { log.options.segment_bytes };
    let ring_bytes = segment_bytes * u64::from(log.options.ring_segments);
    let spare_bytes = segment_bytes * u64::from(log.options.spare_segments);
    let reserve_bytes = limits.resume_bytes;

    let needed_bytes = ring_bytes + reserve_bytes;
    let available_bytes = free_bytes.saturating_add(if has_partition { 0 } else { bytes_below(&log.dir) });
    let need = format!(
        "besides its data, this member needs {} MiB in {}: {} MiB for the log, and {} MiB that must stay free. While \
         another member lags, the log takes up to {} MiB more if there is room. {} MiB are available",
        needed_bytes >> 20,
        config.data_dir.display(),
        ring_bytes >> 20,
        reserve_bytes >> 20,
        spare_bytes >> 20,
        available_bytes >> 20,
    );

    if available_bytes < needed_bytes {
        warn!(
            "{need}, so expect the NOSPACE alarm, which refuses writes: free some space, or enlarge the volume"
        );
    } else {
        info!("{need}");
    }
}

/// Returns why a start would refuse the puts that the store in `dir` accepts now. Its member may keep a smaller reserve.
///
/// # Errors
/// The answer depends on the store, and that cannot be read.
pub(super) fn shortage(dir: &Path) -> Result<Option<String>, Box<dyn std::error::Error>> {
    let free_bytes = RealDisk.free_bytes(dir).unwrap_or(u64::MAX);
    let reserve_for = |store: Footprint| DiskLimits::of(Volume::of(dir), store).reserve_bytes;

    // Reading the store takes seconds on a card, and none of its parts is larger than the directory.
    let all = bytes_below(dir);
    let at_worst =
        Footprint { file_bytes: all, index_bytes: all, long_key_bytes: all, is_half_erased: false };
    if !(reserve_for(Footprint::default())..reserve_for(at_worst)).contains(&free_bytes) {
        return Ok(None);
    }

    look_beside_member(dir, |StoreCopy { view, size }| {
        let long_key_bytes = footprint::long_key_bytes(view, &|_| true).ok().flatten().unwrap_or(u64::MAX);
        let reserve_bytes = reserve_for(Footprint { long_key_bytes, ..footprint::of_size(*size) });
        let refuses_already = view.alarms().iter().any(|(_, kind)| *kind == AlarmKind::NoSpace);
        (free_bytes < reserve_bytes && !refuses_already).then(|| {
            format!(
                "the member would refuse puts, because {} has {} MiB free, and deleting its keys would need {} MiB. \
                 Free some space, or enlarge the volume",
                dir.display(),
                free_bytes >> 20,
                reserve_bytes.div_ceil(1 << 20)
            )
        })
    })
}
