//! Classifies a device from measured write latencies.
//!
//! Basic SD cards remap whole allocation units: a non-sequential page write makes the card copy a 4 MiB unit, which
//! takes 190 to 440 ms regardless of the write size. eMMC and cards of class A1 or better remap individual pages, so
//! all writes take about the same time. They transfer data at 18 to 100 MB/s; a faster device is not a card.
//!
//! Latency alone cannot distinguish eMMC from a good SD card, so the device type reported by the kernel is used. If the
//! kernel reports no type, the longer timeouts for SD cards apply, which is harmless.
use std::time::Duration;

use super::Media;
use super::device::Hint;

/// The shortest latencies of overwriting part of a file and syncing it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Measured {
    /// 4 KiB, sequential.
    pub small_in_row: Duration,
    /// 4 KiB writes at descending offsets.
    pub small_scattered: Duration,
    /// 16 KiB, sequential.
    pub page_in_row: Duration,
    /// 16 KiB writes at descending offsets, using the alignment that was slowest.
    pub page_scattered: Duration,
    /// 64 KiB, sequential.
    pub large_in_row: Duration,
    /// A flush with no new data to write. It is nearly instant if the device has no volatile cache.
    pub flush: Duration,
}

impl std::fmt::Display for Measured {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ms = |time: Duration| time.as_secs_f64() * 1e3;
        write!(
            f,
            "4 KiB {:.2} ms (scattered {:.2}), 16 KiB {:.2} (scattered {:.2}), 64 KiB {:.2}, a flush {:.2}",
            ms(self.small_in_row),
            ms(self.small_scattered),
            ms(self.page_in_row),
            ms(self.page_scattered),
            ms(self.large_in_row),
            ms(self.flush)
        )
    }
}

/// A scattered page write that takes this long indicates that the card copied an allocation unit.
pub(super) const UNIT_COPIED: Duration = Duration::from_millis(20);
/// On any card, adding 60 KiB to a write adds at least this much time, because the bus transfers at most 150 MB/s.
const CARD_MOVES_60_KIB: Duration = Duration::from_micros(400);

/// Classifies a device from its measured latencies and the kernel's hint.
pub fn judge(measured: &Measured, hint: Option<Hint>) -> Media {
    let moved = measured.large_in_row.saturating_sub(measured.small_in_row);
    match hint {
        _ if measured.page_scattered >= UNIT_COPIED => Media::SdBasic,
        Some(Hint::Mmc) => Media::Emmc,
        Some(Hint::Sd) => Media::SdA1,
        Some(Hint::Ssd) => Media::Ssd,
        None if moved < CARD_MOVES_60_KIB => Media::Ssd,
        None => Media::SdA1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(page_scattered: f64, small_in_row: f64, large_in_row: f64) -> Measured {
        let time = |ms: f64| Duration::from_secs_f64(ms / 1e3);
        Measured {
            page_scattered: time(page_scattered),
            small_in_row: time(small_in_row),
            large_in_row: time(large_in_row),
            ..Measured::default()
        }
    }

    #[test]
    fn a_copied_unit_gives_a_poor_card_away_whatever_it_is_called() {
        for hint in [None, Some(Hint::Sd), Some(Hint::Mmc)] {
            assert_eq!(judge(&ms(190.0, 1.9, 6.6), hint), Media::SdBasic);
            assert_ne!(judge(&ms(19.9, 1.9, 6.6), hint), Media::SdBasic);
        }
    }

    #[test]
    fn times_are_told_in_milliseconds() {
        let told = ms(403.011, 3.32, 8.8).to_string();
        assert_eq!(
            told,
            "4 KiB 3.32 ms (scattered 0.00), 16 KiB 0.00 (scattered 403.01), 64 KiB 8.80, a flush 0.00"
        );
    }

    #[test]
    fn the_kernel_tells_cards_from_emmc_and_speed_tells_either_from_an_ssd() {
        let good_card = ms(1.3, 1.1, 2.1);
        assert_eq!(judge(&good_card, Some(Hint::Sd)), Media::SdA1);
        assert_eq!(judge(&good_card, Some(Hint::Mmc)), Media::Emmc);
        assert_eq!(judge(&good_card, None), Media::SdA1);
        // Slow flushes, but fast transfers.
        assert_eq!(judge(&ms(4.1, 4.0, 4.2), None), Media::Ssd);
        assert_eq!(judge(&ms(4.1, 4.0, 4.2), Some(Hint::Sd)), Media::SdA1);
        // The larger write was faster: noise of a fast device.
        assert_eq!(judge(&ms(0.1, 0.2, 0.1), None), Media::Ssd);
    }
}
