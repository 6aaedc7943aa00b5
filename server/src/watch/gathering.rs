//! Delays catching up while watchers are resuming, so that they share one scan of the history.
//!
//! A client creates its watchers one after the other. Without the delay, each would wait for a step of the scan, and
//! just miss it.
use std::time::Duration;

/// How long to wait for the client's next watcher.
pub(super) const NEXT_WATCHER_WITHIN: Duration = Duration::from_millis(3);
/// While watchers keep arriving, the first part of each period is for them, and the rest for the scan.
const PERIOD: Duration = Duration::from_millis(150);
const DELAY_MAX: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Gathering {
    period_start: Option<Duration>,
}

impl Gathering {
    /// Returns whether to wait for another watcher, after one has arrived that needs the history.
    pub(super) fn waits_for_more(&mut self, now: Duration) -> bool {
        self.period_start.take_if(|start| now >= *start + PERIOD);
        now < *self.period_start.get_or_insert(now) + DELAY_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watchers_that_keep_arriving_leave_a_third_of_the_time_to_the_scan() {
        let mut gathering = Gathering::default();
        let waits =
            [7, 106, 107, 156, 157, 257].map(|ms| gathering.waits_for_more(Duration::from_millis(ms)));
        assert_eq!(waits, [true, true, false, false, true, false]);
    }
}
