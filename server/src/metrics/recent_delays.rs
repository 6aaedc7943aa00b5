//! The mean of the delays of the last few seconds, by which the voters are ranked.
use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// How long a delay counts.
pub(crate) const DELAY_WINDOW: Duration = Duration::from_secs(6);
/// Delays that differ by this much show losses or queues.
const UNEVEN_FROM: Duration = Duration::from_millis(50);

/// The delays within [`DELAY_WINDOW`], each with the time at which it ended, oldest first.
#[derive(Debug, Default)]
pub(crate) struct RecentDelays(VecDeque<(Instant, Duration)>);

impl RecentDelays {
    pub(crate) fn record(&mut self, delay: Duration, now: Instant) {
        self.0.retain(|(at, _)| now < *at + DELAY_WINDOW);
        self.0.push_back((now, delay));
    }

    fn current(&self, now: Instant) -> impl Iterator<Item = Duration> {
        self.0.iter().filter(move |(at, _)| now < *at + DELAY_WINDOW).map(|(_, delay)| *delay)
    }

    /// Returns the mean in milliseconds. It leaves out the longest delay, because any machine has one now and then.
    pub(crate) fn mean_ms(&self, now: Instant) -> Option<u64> {
        let longest = self.current(now).max()?;
        let others = self.current(now).count() as u32 - 1;
        let mean = (self.current(now).sum::<Duration>() - longest).checked_div(others).unwrap_or(longest);
        Some(mean.as_millis() as u64)
    }

    /// Returns whether the delays differ so much that the mean needs more of them.
    pub(crate) fn is_uneven(&self, now: Instant) -> bool {
        let extremes = self.current(now).min().zip(self.current(now).max());
        extremes.is_some_and(|(shortest, longest)| longest >= shortest + UNEVEN_FROM)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losses_count_but_a_single_or_old_delay_does_not() {
        let cases: [(&[u64], _, _); 6] = [
            (&[], None, false),
            (&[300], Some(300), false),
            (&[300, 300, 300], Some(300), false),
            (&[2, 2500, 2], Some(2), true),
            (&[0, 200, 0, 400, 200], Some(100), true),
            (&[900, 900, 2, 2, 2, 2, 2, 2], Some(2), false),
        ];

        for (delays_ms, mean_ms, is_uneven) in cases {
            let mut now = Instant::now();
            let mut delays = RecentDelays::default();
            for delay_ms in delays_ms {
                now += Duration::from_secs(1);
                delays.record(Duration::from_millis(*delay_ms), now);
            }
            assert_eq!((delays.mean_ms(now), delays.is_uneven(now)), (mean_ms, is_uneven), "{delays_ms:?}");
            assert_eq!(delays.mean_ms(now + DELAY_WINDOW), None);
        }
    }
}
