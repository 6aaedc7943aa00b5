//! Selects the device profile at startup, and warns if other programs write heavily to a flash card. If the embedding
//! application provides the disk, as in a simulation, there is no device.
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bramble_core::disk::Disk;
use bramble_core::seams::Clock;
use bramble_machine::volume::Volume;
use tokio::time::sleep;

use crate::config::Config;
use crate::environment::Environment;
use crate::metrics::{Kind, Scrape};
use crate::threads::run_blocking;
use bramble_machine::media::others::{self, Others};
use bramble_machine::media::{
    BlockDevice, Choice, Kernel, Media, MediaSource, Remembered, choose, detect, probe, warnings,
};

/// What is known about the device before any file on it is opened.
pub(crate) struct FoundDevice {
    pub(crate) choice: Choice,
    device: Option<BlockDevice>,
    kernel: Kernel,
    is_custom_disk: bool,
}

/// Checks the settings of a device and its mount. The settings are reread for each check, because an operator may have
/// corrected them.
pub(crate) struct DeviceSettings {
    kind: Media,
    kernel: Kernel,
    dir: PathBuf,
}

impl DeviceSettings {
    /// Omits what is unknown, because a check without a problem is presented as a confirmation.
    pub(crate) fn checks(&self) -> Vec<(warnings::Check, Option<String>)> {
        warnings::conclusive_checks(
            self.kind,
            self.kernel.device(&self.dir).as_ref(),
            self.kernel.mount(&self.dir).as_ref(),
        )
    }

    /// Reports the checks as metrics.
    pub(crate) fn export_metrics(&self, scrape: &mut Scrape) {
        let device = self.kernel.device(&self.dir);
        let checks = warnings::checks(self.kind, device.as_ref(), self.kernel.mount(&self.dir).as_ref());
        scrape.family(
            Kind::Gauge,
            "bramble_device_problem",
            "1 if flushes do not reach the device (barriers), the journal writes all data again (journal), \
             the partition is not aligned (alignment), or the data is in RAM (in_memory); otherwise 0.",
            &["problem"],
            checks.iter().map(|(check, problem)| ([check.word()], f64::from(u8::from(problem.is_some())))),
        );
    }
}

impl FoundDevice {
    /// Returns the checker for the device and mount settings; `None` if the embedder provides the disk.
    pub(crate) fn settings(&self, data_dir: &Path) -> Option<DeviceSettings> {
        let kind = self.choice.kind;
        let kernel = self.kernel.clone();
        (!self.is_custom_disk).then(|| DeviceSettings { kind, kernel, dir: data_dir.to_owned() })
    }

    /// Returns whether writes by other programs are worth a warning. Cards wear out; SSDs hardly do.
    pub(crate) fn is_monitored(&self) -> bool {
        self.device.is_some() && self.choice.kind != Media::Ssd
    }
}

/// Determines the kind of device from the command-line flag, a probe and information from the kernel, and logs
/// warnings about the device. `is_custom_disk` means that the embedding application provides the disk, so there is no
/// device.
pub(crate) fn find(
    config: &Config,
    kernel: Kernel,
    disk: &dyn Disk,
    clock: &dyn Clock,
    is_custom_disk: bool,
) -> FoundDevice {
    let flag = config.media;
    let dir = &config.data_dir;
    if is_custom_disk {
        let source = if flag.is_some() { MediaSource::Flag } else { MediaSource::Default };
        let choice = Choice { kind: flag.unwrap_or_default(), source, probe: false };
        return FoundDevice { choice, device: None, kernel, is_custom_disk };
    }

    if let Err(error) = probe::clear(disk, dir) {
        tracing::warn!(%error, "cannot remove the files left by a device probe");
    }

    let device = kernel.device(dir);
    let remembered = if flag.is_none() { remembered(disk, dir) } else { None };
    let mut choice = choose(flag, remembered.as_ref(), device.as_ref());
    if choice.probe {
        choice = choose(flag, measure(disk, clock, dir, device.as_ref()).as_ref(), device.as_ref());
    }

    let name = device.as_ref().map_or("unknown", |device| &device.name);
    let kind = choice.kind.word();
    let source = choice.source.word();
    tracing::info!(kind, source, device = name, "using device profile");

    for warning in warnings::warnings(choice.kind, device.as_ref(), kernel.mount(dir).as_ref()) {
        tracing::warn!("{warning}");
    }
    check_log_partition(config, &kernel, choice.kind, device.as_ref());
    FoundDevice { choice, device, kernel, is_custom_disk }
}

/// Logs warnings about the device that holds the log, if the log has a partition of its own.
fn check_log_partition(config: &Config, kernel: &Kernel, kind: Media, data: Option<&BlockDevice>) {
    let Some(partition) = &config.log_partition else { return };
    let Some(device) = kernel.device(partition) else { return };
    if data.is_some_and(|data| data.name != device.name) {
        let log = &device.name;
        let kind = kind.word();
        tracing::info!(
            log,
            kind,
            "the log is on a separate device, but its frames are sized by the profile of the data device"
        );
    }

    for warning in warnings::warnings(kind, Some(&device), None) {
        tracing::warn!("{warning}");
    }
}

/// Returns the saved result of an earlier probe. A damaged result file is harmless, because the probe can be repeated.
fn remembered(disk: &dyn Disk, dir: &Path) -> Option<Remembered> {
    Remembered::read(disk, dir).unwrap_or_else(|error| {
        tracing::warn!(%error, "ignoring the stored device probe result; the device will be probed again");
        None
    })
}

/// Probes the device, and stores the result for later starts.
fn measure(
    disk: &dyn Disk,
    clock: &dyn Clock,
    dir: &Path,
    device: Option<&BlockDevice>,
) -> Option<Remembered> {
    if disk.free_bytes(dir).ok()? <= Volume::of(dir).reserve_bytes_min() + probe::WRITTEN_BYTES_MAX {
        return None;
    }

    match detect(disk, clock, dir, device) {
        Ok(found) => {
            let is_stored = found.write(disk, dir).is_ok();
            tracing::info!(measured = %found.measured, is_stored, "device probe finished");
            Some(found)
        }
        Err(error) => {
            tracing::info!(%error, "device probe has no result; the next start repeats it, unless you set --media");
            None
        }
    }
}

pub(crate) async fn monitor_other_writers(found: FoundDevice, environment: Environment) {
    let found = Arc::new(found);
    let mut others = Others::default();
    loop {
        let found = found.clone();
        let counts = run_blocking(&*environment.threads, move || {
            let device = found.device.as_ref()?.written_bytes()?;
            Some(others::Counts { device, own: found.kernel.own_written_bytes()? })
        });
        let Some(counts) = counts.await.flatten() else { return };
        if let Some(warning) = others.look(environment.clock.now(), counts) {
            tracing::warn!("{warning}");
        }
        sleep(others::LOOK_EVERY).await;
    }
}
