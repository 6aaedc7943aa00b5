//! Determines what kind of device holds the data, and derives the settings for that kind.
//!
//! ```text
//!   --media ───────────────────────────────────► the kind from the flag; nothing is measured
//!   auto ─ result of an earlier probe (MEDIA) ─► the measured kind
//!        └ a probe, before the log is opened ───► the measured kind, which is stored
//!        └ the kernel (/sys), or else ssd ──────► if the probe was disturbed; the next start probes again
//! ```
//! The rules:
//! - Explicit flags override both the detected kind and the settings derived from it.
//! - The kind of device does not change while the member is running.
//! - An SD card that has not been probed is treated as a basic card: large log frames only waste some bytes on a good
//!   card, whereas small frames can add 0.4 s to each write on a basic card. An unknown device is treated as an SSD,
//!   whose settings match etcd's.
use std::time::Duration;

mod detect;
pub mod device;
pub mod fstab;
pub mod judge;
pub mod kernel;
pub mod mounts;
pub mod others;
pub mod probe;
pub mod remembered;
pub mod warnings;

pub use detect::detect;
pub use device::{BlockDevice, EmmcLife};
pub use fstab::MissingDisk;
pub use judge::Measured;
pub use kernel::Kernel;
pub use remembered::Remembered;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

/// The kind of device that holds the data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Media {
    /// A solid-state disk, or an unknown device.
    #[default]
    Ssd,
    /// Soldered flash memory.
    Emmc,
    /// An SD card of application class A1 or A2, or one with equivalent performance.
    SdA1,
    /// Any other SD card.
    SdBasic,
}

/// The timing of Raft's leader election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The time between two heartbeats.
    pub heartbeat: Duration,
    /// The election timeout; at least five heartbeat intervals.
    pub election: Duration,
}

/// The settings for a kind of device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The alignment of frames in the log: the device's page size, or 4 KiB.
    pub frame_align: u32,
    /// The size of a log segment: a multiple of the device's allocation unit.
    pub segment_bytes: u64,
    /// The number of segments that the log reuses in rotation (the ring).
    pub ring_segments: u32,
    /// The number of additional segments that may be created while a follower lags. These segments must be read at
    /// startup.
    pub spare_segments: u32,
    /// Upper bound on the bytes of proposals in flight. The measured rate sets the limit below it, so this only bounds
    /// the delay when the device suddenly slows down. More would not make the device any faster.
    pub in_flight_bytes: u64,
    /// The rate limit for scheduled backups, in bytes per second; `None` means no limit.
    pub background_bytes_per_s: Option<u64>,
    /// The rate limit, in bytes per second, for sending a snapshot to a member that is too far behind. The limit leaves
    /// the leader enough CPU time to serve clients.
    pub image_bytes_per_s: u64,
    /// A received snapshot is written and synced in chunks of this many bytes. A concurrent log sync has to wait for
    /// one chunk. Each chunk also causes additional file system writes, which are expensive on an SD card.
    pub step_bytes: usize,
    /// Where a new partition should start. An existing one only needs to start at a multiple of `frame_align`.
    pub partition_align: u64,
    /// The heartbeat interval and election timeout, chosen to exceed the device's typical stalls.
    pub timing: Timing,
}

const fn timing(heartbeat_ms: u64, election_ms: u64) -> Timing {
    Timing { heartbeat: Duration::from_millis(heartbeat_ms), election: Duration::from_millis(election_ms) }
}

/// The SSD settings, which match etcd's.
const SSD: Settings = Settings {
    frame_align: 4096,
    segment_bytes: 16 * MIB,
    ring_segments: 4,
    spare_segments: 12,
    in_flight_bytes: 4 * MIB,
    background_bytes_per_s: None,
    image_bytes_per_s: 32 * MIB,
    step_bytes: 256 << 10,
    partition_align: 4 * KIB,
    timing: timing(100, 1000),
};

const EMMC: Settings = Settings { partition_align: 4 * MIB, ..SSD };

/// An A1 card writes at least 10 MB/s sequentially, and sometimes stalls for 15 to 200 ms.
const SD_A1: Settings = Settings {
    spare_segments: 4,
    background_bytes_per_s: Some(8 * MIB),
    image_bytes_per_s: 8 * MIB,
    step_bytes: 1 << 20,
    timing: timing(250, 2000),
    ..EMMC
};

/// Basic cards write 16 KiB pages, and would rewrite the whole page for a smaller frame. A second write stream reduces
/// their throughput from 10 to 1.5 MB/s, and a single non-sequential write takes 0.4 s.
const SD_BASIC: Settings = Settings {
    frame_align: 16 << 10,
    segment_bytes: 64 * MIB,
    spare_segments: 1,
    background_bytes_per_s: Some(4 * MIB),
    image_bytes_per_s: 4 * MIB,
    timing: timing(500, 5000),
    ..SD_A1
};

impl Media {
    /// All kinds of device, from best to worst.
    pub const ALL: [Media; 4] = [Media::Ssd, Media::Emmc, Media::SdA1, Media::SdBasic];

    /// Returns the settings for this kind of device.
    pub fn settings(self) -> &'static Settings {
        match self {
            Media::Ssd => &SSD,
            Media::Emmc => &EMMC,
            Media::SdA1 => &SD_A1,
            Media::SdBasic => &SD_BASIC,
        }
    }

    /// Returns the value for `--media`.
    pub fn word(self) -> &'static str {
        match self {
            Media::Ssd => "ssd",
            Media::Emmc => "emmc",
            Media::SdA1 => "sd-a1",
            Media::SdBasic => "sd-basic",
        }
    }

    /// Parses a value of `--media`.
    pub fn named(word: &str) -> Option<Media> {
        Media::ALL.into_iter().find(|media| media.word() == word)
    }
}

/// How the kind of device was determined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MediaSource {
    /// The flag `--media`.
    Flag,
    /// The device was probed.
    Probe,
    /// The kind was derived from the kernel's description of the device.
    Kernel,
    /// Nothing is known.
    Default,
}

impl MediaSource {
    /// Returns the name for metrics and logs.
    pub fn word(self) -> &'static str {
        match self {
            MediaSource::Flag => "flag",
            MediaSource::Probe => "probe",
            MediaSource::Kernel => "kernel",
            MediaSource::Default => "default",
        }
    }
}

/// The kind of device for this run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Choice {
    /// The kind.
    pub kind: Media,
    /// How the kind was determined.
    pub source: MediaSource,
    /// Whether the device has yet to be measured.
    pub probe: bool,
}

impl std::fmt::Display for Choice {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let says = match self.source {
            MediaSource::Flag => "set by --media",
            MediaSource::Probe => "as measured",
            MediaSource::Kernel => "as reported by the kernel",
            MediaSource::Default => "not yet measured",
        };
        write!(f, "{}, {says}", self.kind.word())
    }
}

/// Chooses the kind of device for this run, based on the flag (`None` for `auto`), the result of an earlier probe, and
/// the kernel's description of the device.
pub fn choose(flag: Option<Media>, remembered: Option<&Remembered>, device: Option<&BlockDevice>) -> Choice {
    if let Some(media) = flag {
        return Choice { kind: media, source: MediaSource::Flag, probe: false };
    }

    // If the data directory was copied to another card, the stored result describes the old card.
    let identity = device.map_or("", |device| &device.identity);
    if let Some(remembered) = remembered.filter(|remembered| remembered.device == identity) {
        return Choice { kind: remembered.media, source: MediaSource::Probe, probe: false };
    }

    match device.and_then(BlockDevice::hint) {
        Some(device::Hint::Ssd) => Choice { kind: Media::Ssd, source: MediaSource::Kernel, probe: false },
        Some(device::Hint::Mmc) => Choice { kind: Media::Emmc, source: MediaSource::Kernel, probe: true },
        Some(device::Hint::Sd) => Choice { kind: Media::SdBasic, source: MediaSource::Kernel, probe: true },
        None => Choice { kind: Media::Ssd, source: MediaSource::Default, probe: true },
    }
}

#[cfg(test)]
mod tests {
    use super::device::{Hint, tests::hinting};
    use super::*;

    fn remembered(media: Media, device: &str) -> Remembered {
        Remembered { media, device: device.into(), measured: Measured::default() }
    }

    #[test]
    fn the_flag_wins_then_the_probe_then_the_kernel() {
        let card = hinting(Hint::Sd);
        let note = remembered(Media::SdA1, &card.identity);
        let choice = |kind, source, probe| Choice { kind, source, probe };
        let cases = [
            (Some(Media::Ssd), Some(&note), Some(&card), choice(Media::Ssd, MediaSource::Flag, false)),
            (None, Some(&note), Some(&card), choice(Media::SdA1, MediaSource::Probe, false)),
            (None, None, Some(&card), choice(Media::SdBasic, MediaSource::Kernel, true)),
            (None, None, Some(&hinting(Hint::Mmc)), choice(Media::Emmc, MediaSource::Kernel, true)),
            (None, None, Some(&hinting(Hint::Ssd)), choice(Media::Ssd, MediaSource::Kernel, false)),
            (None, None, None, choice(Media::Ssd, MediaSource::Default, true)),
            (
                None,
                Some(&remembered(Media::SdBasic, "")),
                None,
                choice(Media::SdBasic, MediaSource::Probe, false),
            ),
        ];

        for (flag, note, device, expected) in cases {
            assert_eq!(choose(flag, note, device), expected);
        }
    }

    #[test]
    fn what_was_found_of_another_card_is_not_believed() {
        let note = remembered(Media::SdA1, "mmcblk0 another card");
        let choice = choose(None, Some(&note), Some(&hinting(Hint::Sd)));
        assert_eq!(choice, Choice { kind: Media::SdBasic, source: MediaSource::Kernel, probe: true });
    }

    #[test]
    fn every_kind_has_a_word_and_settings_that_hang_together() {
        for media in Media::ALL {
            assert_eq!(Media::named(media.word()), Some(media));
            let settings = media.settings();
            let Timing { heartbeat, election } = settings.timing;
            assert!(election >= 5 * heartbeat && election <= Duration::from_secs(50), "{media:?}");
            assert!(settings.segment_bytes.is_multiple_of(u64::from(settings.frame_align)), "{media:?}");
            // The largest request that the default limits allow must fit.
            assert!(settings.in_flight_bytes >= 2 * 1_572_864, "{media:?}");
        }
        assert_eq!(Media::named("auto"), None);
    }
}
