//! Estimates how long a device will last.
//!
//! A memory card does not report its wear. `--card-endurance` sets the endurance given in the card's data sheet.
//! Otherwise the endurance is estimated from the device's kind and size, and is always shown as an estimate.
use std::borrow::Cow;

use super::days::{Count, DayCounts};
use crate::config::Media;
use crate::metrics::{Device, DeviceKind};

const DAY_SECONDS: f64 = 86_400.0;
pub(super) const YEAR_DAYS: f64 = 365.25;
/// The minimum running time required to project a lifetime.
const RUNNING_SECONDS_MIN: u64 = 3600;

/// How many bytes can be written to a device before it wears out.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Endurance {
    pub(crate) bytes: u64,
    /// Whether the value is an estimate rather than taken from `--card-endurance`.
    pub(crate) estimate: bool,
    /// An explanation of where the value comes from.
    pub(crate) basis: Cow<'static, str>,
}

impl Endurance {
    /// Returns the configured endurance, else an estimate if the size of the device is known.
    pub(super) fn of(configured: Option<u64>, media: Media, device: Option<&Device>) -> Option<Endurance> {
        if let Some(bytes) = configured {
            return Some(Endurance { bytes, estimate: false, basis: "--card-endurance".into() });
        }

        let device = device?;
        let (times, what) = times_written(media, device.kind());
        let bytes = device.capacity_bytes()?.checked_mul(times).filter(|bytes| *bytes > 0)?;
        let basis = format!(
            "estimate: {times} times the size of the device, assumed for {what}; \
             set --card-endurance to the value from the data sheet"
        );
        Some(Endurance { bytes, estimate: true, basis: basis.into() })
    }
}

/// Returns how many times a device's full capacity can be overwritten with small writes such as the store's. The values
/// are conservative and based on published figures. They are either program/erase cycles (100 to 1,000 for cheap cards,
/// 3,000 for eMMC) divided by the device's internal write amplification, or the warranty limit (150 to 600 times for
/// SSDs).
fn times_written(media: Media, kind: DeviceKind) -> (u64, &'static str) {
    match (media, kind) {
        (Media::SdBasic, _) => (100, "a basic SD card"),
        (Media::SdA1, _) => (300, "an A1 or A2 SD card"),
        (Media::Emmc, _) | (Media::Ssd, DeviceKind::Emmc) => (1000, "eMMC"),
        (Media::Ssd, DeviceKind::Card) => (100, "an SD card whose class is not set with --media"),
        (Media::Ssd, DeviceKind::Other) => (300, "an SSD"),
    }
}

/// The projected lifetime of a device.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Life {
    pub(crate) years: f64,
    /// Bytes written per day of running time.
    pub(crate) bytes_per_day: f64,
    /// Which writes were counted: `device` (all programs), or `own` (only this member) if the device's counters are not
    /// available.
    pub(crate) of: &'static str,
}

impl Life {
    /// Projects the lifetime from `counts`. `None` if there is too little data.
    pub(super) fn project(endurance: &Endurance, counts: &DayCounts) -> Option<Life> {
        let running_s = counts.get(Count::RunningSeconds);
        let (of, bytes) = to_device(counts);
        if running_s < RUNNING_SECONDS_MIN || bytes == 0 {
            return None;
        }
        let bytes_per_day = bytes as f64 * DAY_SECONDS / running_s as f64;
        Some(Life { years: endurance.bytes as f64 / bytes_per_day / YEAR_DAYS, bytes_per_day, of })
    }
}

/// Returns the bytes written to the device. Uses the kernel's count, or the bytes that the member wrote to files if
/// that number is higher.
pub(super) fn to_device(counts: &DayCounts) -> (&'static str, u64) {
    let own = counts.own();
    let device = counts.get(Count::Device);
    if device >= own && device > 0 { ("device", device) } else { ("own", own) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(own: u64, device: u64, running_s: u64) -> DayCounts {
        let mut counts = DayCounts::default();
        counts.set(Count::Log, own);
        counts.set(Count::Device, device);
        counts.set(Count::RunningSeconds, running_s);
        counts
    }

    #[test]
    fn years_at_a_pace() {
        let endurance = Endurance { bytes: 10_000_000_000_000, estimate: false, basis: "".into() };
        let life = Life::project(&endurance, &counts(1_000_000_000, 0, 86_400)).expect("a day is enough");
        assert_eq!((life.of, life.bytes_per_day), ("own", 1e9));
        assert!((life.years - 10_000.0 / 365.25).abs() < 1e-9, "{}", life.years);
        let life = Life::project(&endurance, &counts(1_000_000_000, 2_000_000_000, 43_200)).expect("as well");
        assert_eq!((life.of, life.bytes_per_day), ("device", 4e9));
        assert_eq!(Life::project(&endurance, &counts(1, 1, RUNNING_SECONDS_MIN - 1)), None);
        assert_eq!(Life::project(&endurance, &counts(0, 0, 86_400)), None);
    }

    #[test]
    fn a_guess_is_called_one() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(dir.path().join("size"), "62500000\n").expect("written");
        let device = Device::at(dir.path());
        let guess = Endurance::of(None, Media::SdA1, Some(&device)).expect("its size is known");
        assert_eq!((guess.bytes, guess.estimate), (32_000_000_000 * 300, true));
        assert!(guess.basis.starts_with("estimate: 300 times"), "{}", guess.basis);
        let configured = Endurance::of(Some(5), Media::SdA1, Some(&device)).expect("told");
        assert_eq!((configured.bytes, configured.estimate), (5, false));
        assert_eq!(Endurance::of(None, Media::SdA1, None), None);
    }
}
