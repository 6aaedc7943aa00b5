//! Warns if other programs write heavily to the same card: they wear it out and delay Bramble's flushes.
use std::time::Duration;

/// The time between two checks.
pub const LOOK_EVERY: Duration = Duration::from_secs(60);
/// Write rates below this many bytes per minute (6 GB per day) are not reported.
pub const MINUTE_BYTES: u64 = 4 << 20;
/// Other programs' writes are reported only if they exceed Bramble's by this factor, because they include the file
/// system journal entries that Bramble's writes cause.
const TIMES_OWN: u64 = 2;
/// The time between two warnings.
const SAY_EVERY: Duration = Duration::from_secs(24 * 3600);

/// Bytes written so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counts {
    /// Bytes written by all programs to the whole device.
    pub device: u64,
    /// By this process.
    pub own: u64,
}

/// Compares the write counters once a minute.
#[derive(Debug, Default)]
pub struct Others {
    last: Option<(Duration, Counts)>,
    said_at: Option<Duration>,
}

impl Others {
    /// Records the counters at the monotonic time `now`. Returns a warning if one is due, at most once a day.
    pub fn look(&mut self, now: Duration, counts: Counts) -> Option<String> {
        let (then, before) = self.last.replace((now, counts))?;
        let seconds = now.saturating_sub(then).as_secs().max(1);
        let own = counts.own.saturating_sub(before.own);
        // If the device was removed and reinserted, its counter resets, and this minute counts as zero bytes.
        let others = counts.device.saturating_sub(before.device).saturating_sub(own);
        let a_minute = others / seconds * 60;
        let quiet = self.said_at.is_some_and(|said| now.saturating_sub(said) < SAY_EVERY);
        if quiet || a_minute < MINUTE_BYTES || others <= TIMES_OWN * own {
            return None;
        }

        self.said_at = Some(now);
        Some(format!(
            "other programs wrote {:.1} MB to this card in the last {seconds} s (Bramble wrote {:.1} MB), which \
             wears it out and delays Bramble's writes; identify them with `iotop -aoP`, then keep journald in \
             memory (Storage=volatile), move swap to zram, and limit container logs",
            others as f64 / 1e6,
            own as f64 / 1e6,
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;

    /// Returns the warning for a minute with these writes.
    fn minute(others: &mut Others, at_s: u64, device: u64, own: u64) -> Option<String> {
        others.look(Duration::from_secs(at_s), Counts { device, own })
    }

    #[test]
    fn others_are_told_with_figures_and_at_most_once_a_day() {
        let mut others = Others::default();
        assert_eq!(minute(&mut others, 60, 500 * MB, 0), None, "what was before is nobody's");
        let said = minute(&mut others, 120, 520 * MB, 2 * MB).expect("18 MB of others");
        assert!(
            said.contains("18.0 MB") && said.contains("Bramble wrote 2.0 MB") && said.contains("60 s"),
            "{said}"
        );

        assert_eq!(minute(&mut others, 180, 620 * MB, 2 * MB), None, "said already");
        let next_day = 120 + 24 * 3600;
        assert_eq!(minute(&mut others, next_day - 60, 10_000_000 * MB, 2 * MB), None);
        assert!(minute(&mut others, next_day, 10_000_100 * MB, 2 * MB).is_some());
    }

    #[test]
    fn little_is_not_told_nor_what_goes_with_our_own() {
        let mut others = Others::default();
        minute(&mut others, 60, 0, 0);
        assert_eq!(minute(&mut others, 120, 3 * MB, 0), None, "little");
        assert_eq!(minute(&mut others, 180, 33 * MB, 10 * MB), None, "twice our own, and no more");
        assert_eq!(minute(&mut others, 240, MB, 10 * MB), None, "the card was taken out");
        assert!(minute(&mut others, 300, 32 * MB, 20 * MB).is_some());
    }
}
