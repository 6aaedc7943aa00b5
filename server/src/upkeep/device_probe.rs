//! Selects the device profile. A probe measures the device's performance, and the result is used from the next startup.
//! A separate check runs once a minute and warns if other programs write heavily to a flash card.
//!
//! The probe waits, without a time limit, until the member has a leader and is idle. A measurement that overlapped with
//! other writes is discarded. If the embedding application provides the disk, as in a simulation, there is no device to
//! probe.
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bramble_store::disk::Disk;
use tokio::time::sleep;

use super::quota::Quota;
use crate::config::Config;
use crate::environment::Environment;
use crate::limits::DISK_RESERVE_BYTES;
use crate::media::judge::judge;
use crate::media::others::{self, Others};
use crate::media::{BlockDevice, Choice, Kernel, Media, MediaSource, Remembered, choose, probe, warnings};
use crate::metrics::{Kind, Scrape};
use crate::replica::Replica;
use crate::threads::run_blocking;

/// A member is considered idle when its writes have stayed below the idle thresholds for this long.
const IDLE_PERIOD: Duration = Duration::from_secs(5);
/// The maximum number of bytes that may be written during the idle period. The first threshold applies to the log and
/// the engine, and corresponds to a dozen maximum-size log frames per second. The second applies to all programs that
/// use the device.
const OWN_BYTES_MAX: u64 = 1 << 20;
const DEVICE_BYTES_MAX: u64 = 4 << 20;
/// Pause before the next attempt, after a measurement that overlapped with other writes.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);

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
    pub(crate) fn checks(&self) -> Vec<(warnings::Check, Option<String>)> {
        warnings::checks(
            self.kind,
            self.kernel.device(&self.dir).as_ref(),
            self.kernel.mount(&self.dir).as_ref(),
        )
    }

    /// Reports the checks as metrics.
    pub(crate) fn export_metrics(&self, scrape: &mut Scrape) {
        scrape.family(
            Kind::Gauge,
            "bramble_device_problem",
            "1 if flushes do not reach the device (barriers), the journal writes all data again (journal), \
             or the partition is not aligned (alignment); otherwise 0.",
            &["problem"],
            self.checks()
                .iter()
                .map(|(check, problem)| ([check.word()], f64::from(u8::from(problem.is_some())))),
        );
    }
}

impl FoundDevice {
    /// Returns whether the device needs a probe or monitoring.
    pub(crate) fn has_work(&self) -> bool {
        self.choice.probe || self.watched().is_some()
    }

    /// Returns the checker for the device and mount settings; `None` if the embedder provides the disk.
    pub(crate) fn settings(&self, data_dir: &Path) -> Option<DeviceSettings> {
        let kind = self.choice.kind;
        let kernel = self.kernel.clone();
        (!self.is_custom_disk).then(|| DeviceSettings { kind, kernel, dir: data_dir.to_owned() })
    }

    /// Returns the device if it should be monitored for writes by other programs. Flash cards are monitored because
    /// they wear out; SSDs are not.
    fn watched(&self) -> Option<&BlockDevice> {
        self.device.as_ref().filter(|_| self.choice.kind != Media::Ssd)
    }
}

/// Determines the kind of device from the command-line flag, an earlier probe and information from the kernel, and logs
/// warnings about the device. `is_custom_disk` means that the embedding application provides the disk, so there is no
/// device.
pub(crate) fn find(config: &Config, kernel: Kernel, disk: &dyn Disk, is_custom_disk: bool) -> FoundDevice {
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
    let choice = choose(flag, remembered.as_ref(), device.as_ref());
    let name = device.as_ref().map_or("unknown", |device| &device.name);
    let kind = choice.kind.word();
    let source = choice.source.word();
    tracing::info!(kind, source, device = name, "using device profile");
    if kernel.mount(dir).is_some_and(|mount| mount.is_in_memory()) {
        tracing::info!("the data directory is in RAM, so a reboot loses the data");
    }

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
    if data.is_some_and(|data| data.identity != device.identity) {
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

/// The parts of a member that the probe needs, and what is known about its device.
pub(crate) struct ProbedMember {
    pub(crate) replica: Arc<Replica>,
    pub(crate) quota: Arc<Quota>,
    pub(crate) environment: Environment,
    pub(crate) data_dir: PathBuf,
    pub(crate) found: FoundDevice,
}

/// Probes the device once if necessary, and monitors writes by other programs for as long as the member runs.
pub(crate) async fn keep(member: ProbedMember) {
    let member = Arc::new(member);
    let measured = async {
        if member.found.choice.probe {
            measure(&member).await;
        }
    };
    tokio::join!(measured, monitor_other_writers(&member));
}

async fn measure(member: &Arc<ProbedMember>) {
    loop {
        let Some(before) = wait_until_idle(member).await else { return };
        let probing = member.clone();
        let probed = run_blocking(&*member.environment.threads, move || {
            let Environment { disk, clock, .. } = &probing.environment;
            probe::run(&**disk, &**clock, &probing.data_dir)
        });

        let measured = match probed.await {
            Some(Ok(measured)) => measured,
            Some(Err(error)) => {
                tracing::warn!(%error, "device probe failed; retrying at the next startup");
                return;
            }
            None => return,
        };

        let Some(after) = written(member).await else { return };
        if after.is_idle_since(before, probe::WRITTEN_BYTES_MAX) {
            let found = &member.found;
            let media = judge(&measured, found.device.as_ref().and_then(BlockDevice::hint));
            let device = found.device.as_ref().map_or(String::new(), |device| device.identity.clone());
            return remember(member, Remembered { media, device, measured }).await;
        }
        tracing::info!("device probe was disturbed by other writes; retrying later");
        sleep(RETRY_INTERVAL).await;
    }
}

/// Waits until the member is serving and idle, and there is enough disk space for a probe. Returns `None` if the member
/// stops.
async fn wait_until_idle(member: &Arc<ProbedMember>) -> Option<Written> {
    let mut before = written(member).await?;
    loop {
        sleep(IDLE_PERIOD).await;
        let after = written(member).await?;
        let serves = member.replica.raft.standing().leader.is_some();
        if serves && after.has_room && after.is_idle_since(before, 0) {
            return Some(after);
        }
        before = after;
    }
}

async fn remember(member: &ProbedMember, found: Remembered) {
    let kind = found.media.word();
    let used = member.found.choice.kind.word();
    let measured = found.measured;
    let disk = member.environment.disk.clone();
    let dir = member.data_dir.clone();
    let written = run_blocking(&*member.environment.threads, move || found.write(&*disk, &dir)).await;
    match written {
        Some(Ok(())) => tracing::info!(
            kind,
            used,
            %measured,
            "device probe finished; its profile applies from the next startup"
        ),
        Some(Err(error)) => {
            tracing::warn!(%error, kind, "cannot save the device probe result; the device will be probed again at the next startup");
        }
        None => {}
    }
}

/// The bytes written so far, and whether there is enough disk space for a probe.
#[derive(Clone, Copy)]
struct Written {
    /// Bytes written by the log and the engine, excluding the probe's writes.
    own: u64,
    /// Bytes written to the whole device; 0 if that is unknown.
    device: u64,
    /// Whether the file system has room for a probe in addition to the reserve.
    has_room: bool,
}

impl Written {
    /// Returns whether the writes since `before` are within the idle thresholds, excluding the `probed` bytes written
    /// by the probe itself.
    fn is_idle_since(&self, before: Written, probed: u64) -> bool {
        self.own.saturating_sub(before.own) <= OWN_BYTES_MAX
            && self.device.saturating_sub(before.device) <= DEVICE_BYTES_MAX + probed
    }
}

/// Returns the current counts; `None` if the member has stopped.
async fn written(member: &Arc<ProbedMember>) -> Option<Written> {
    let asked = member.clone();
    let looked = run_blocking(&*member.environment.threads, move || {
        let (_, engine) = asked.replica.size_and_work().ok()?;
        let log: u64 = asked.replica.metrics.disk.written().iter().map(|(_, bytes)| bytes).sum();
        Some(Written {
            own: log + engine.flush_bytes + engine.compaction_written_bytes,
            device: asked.found.device.as_ref().and_then(BlockDevice::written_bytes).unwrap_or(0),
            has_room: asked.quota.free_bytes() > DISK_RESERVE_BYTES + probe::WRITTEN_BYTES_MAX,
        })
    });
    looked.await.flatten()
}

async fn monitor_other_writers(member: &Arc<ProbedMember>) {
    if member.found.watched().is_none() {
        return;
    }

    let mut others = Others::default();
    loop {
        let looking = member.clone();
        let counts = run_blocking(&*member.environment.threads, move || {
            let device = looking.found.device.as_ref()?.written_bytes()?;
            Some(others::Counts { device, own: looking.found.kernel.own_written_bytes()? })
        });
        let Some(counts) = counts.await.flatten() else { return };
        if let Some(warning) = others.look(member.environment.clock.now(), counts) {
            tracing::warn!("{warning}");
        }
        sleep(others::LOOK_EVERY).await;
    }
}
