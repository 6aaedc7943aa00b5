//! Finds the devices that hold the data and the log.
use std::sync::Arc;

use bramble_core::data_dir::DataDir;
use bramble_core::disk::Disk;
use bramble_core::log::LogOptions;
use bramble_core::log_place::{FormatOptions, LogPlace, PlaceError};

use super::context::{StartContext, Storage};
use crate::config::Config;
use crate::metrics::Device;
use bramble_machine::media::Media;
use bramble_machine::volume::Volume;

/// The log's ring takes at most this fraction of its volume, unless its segments are as small as they may be.
const LOG_SHARE_DIVISOR: u64 = 8;
const SEGMENT_BYTES_MIN: u64 = 4 << 20;

/// Finds the location of the log: the data directory, or the configured partition.
pub(super) fn log_place(
    context: &StartContext,
    disk: Arc<dyn Disk>,
    dir: &DataDir,
    media: Media,
) -> Result<LogPlace, PlaceError> {
    let device = context.settings.log_partition.as_deref();
    let volume = if device.is_some() { Volume::UNLIMITED } else { context.disk_budget.volume() };
    let request_bytes_max = context.settings.request_bytes_max as u64;
    let options = context.log.clone().unwrap_or_else(|| log_options(media, volume, request_bytes_max));
    let format_options = |device| (device, FormatOptions::with_id(context.entropy.next_u64()));
    let place = LogPlace::find(disk, dir, device.map(format_options), options)?;
    if let Some(device) = device {
        let moved = place.moved;
        let segment_bytes = place.options.segment_bytes;
        tracing::info!(device = %device.display(), moved, segment_bytes, "the Raft log is on a dedicated partition");
    }
    Ok(place)
}

/// Returns the devices to report in the metrics: the data device, and the log device if it is different.
pub(super) fn devices(data: Option<&Device>, config: &Config) -> Vec<Device> {
    let of_log = config.log_partition.as_deref().and_then(Device::under);
    let of_log = of_log.filter(|device| Some(device) != data);
    data.cloned().into_iter().chain(of_log).collect()
}

/// Returns the device that holds the data, if it can be found.
pub(super) fn device(context: &StartContext) -> Option<Device> {
    match (&context.device_folder, &context.storage) {
        (Some(folder), _) => Some(Device::at(folder)),
        (None, Storage::Directory) => Device::under(&context.settings.data_dir),
        (None, Storage::Custom { .. }) => None,
    }
}

fn log_options(media: Media, volume: Volume, request_bytes_max: u64) -> LogOptions {
    let settings = media.settings();
    // An entry does not span segments.
    let segment_bytes_min = SEGMENT_BYTES_MIN.max(2 * request_bytes_max);
    let mut segment_bytes = settings.segment_bytes;
    while segment_bytes * u64::from(settings.ring_segments) > volume.bytes / LOG_SHARE_DIVISOR
        && segment_bytes / 2 >= segment_bytes_min
    {
        segment_bytes /= 2;
    }

    LogOptions {
        frame_align: settings.frame_align,
        segment_bytes,
        ring_segments: settings.ring_segments,
        spare_segments: settings.spare_segments,
        keep_free_bytes: volume.reserve_bytes_min(),
        // The `raft` module already caches the entries that may be read again.
        recent_bytes: 0,
        ..LogOptions::default()
    }
}
