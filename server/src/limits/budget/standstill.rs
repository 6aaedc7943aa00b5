//! Times how long a connection has stood still while its calls wait for request data that they have the memory for.
//!
//! Behind a proxy that forwards frames in order, one waiting call after the other blocks the connection. So they share
//! this timer, and only the awaited data resets it.
use std::time::Duration;

use tokio::time::Instant;

use crate::limits::stall::STALLED_AFTER_S;

/// The calls that have memory must get their data before they count as stalled.
const GIVES_WAY_AFTER_S: u32 = STALLED_AFTER_S - 2;
/// For this long after a call had to give way, the connection is known to forward in order, and one second is enough.
const IN_ORDER_FOR: Duration = Duration::from_secs(60);
/// Several calls may report the same second. This is a little less, because their timers are not exact.
const SAME_SECOND: Duration = Duration::from_millis(900);

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct Standstill {
    quiet_s: u32,
    counted_at: Option<Instant>,
    gave_way_at: Option<Instant>,
}

impl Standstill {
    /// Records that nothing has moved on the connection for a second.
    pub(crate) fn count_quiet_second(&mut self, now: Instant) {
        if self.counted_at.is_none_or(|at| now >= at + SAME_SECOND) {
            self.counted_at = Some(now);
            self.quiet_s += 1;
        }
    }

    pub(super) fn end(&mut self) {
        self.quiet_s = 0;
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.quiet_s > 0
    }

    /// Returns whether a call that blocks the connection must fail now, and remembers it if so.
    pub(crate) fn demands_way(&mut self, now: Instant) -> bool {
        let is_in_order = self.gave_way_at.is_some_and(|at| now < at + IN_ORDER_FOR);
        let is_due = self.quiet_s >= if is_in_order { 1 } else { GIVES_WAY_AFTER_S };
        if is_due {
            self.gave_way_at = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns the seconds until one of two blocked calls must give way.
    fn seconds_to_wait(standstill: &mut Standstill, now: &mut Instant) -> u32 {
        let mut seconds = 0;
        while !standstill.demands_way(*now) {
            *now += SECOND;
            standstill.count_quiet_second(*now);
            standstill.count_quiet_second(*now + SECOND / 2);
            seconds += 1;
        }
        seconds
    }

    #[test]
    fn only_the_first_call_of_a_burst_waits_long() {
        let mut standstill = Standstill::default();
        let mut now = Instant::now();
        assert_eq!(seconds_to_wait(&mut standstill, &mut now), 6);
        assert_eq!(seconds_to_wait(&mut standstill, &mut now), 0, "the awaited data has not arrived");

        standstill.end();
        assert_eq!(seconds_to_wait(&mut standstill, &mut now), 1);

        standstill.end();
        now += IN_ORDER_FOR;
        assert_eq!(seconds_to_wait(&mut standstill, &mut now), 6);
    }
}
