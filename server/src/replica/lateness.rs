//! Measures the scheduling delay of timers. The timers run on the same runtime as Raft's heartbeats, so a delay means
//! that heartbeats are missed or sent late. Delays are caused by CPU overload or a paused process.
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

/// Length of a measurement window. Each recorded delay is retained for between one and two windows.
const WINDOW: Duration = Duration::from_secs(60);

/// The longest timer delay observed in the last one to two minutes.
pub(crate) struct Lateness(Mutex<Windows>);

struct Windows {
    begun: Instant,
    /// The longest delay in the current window.
    current: Duration,
    /// The longest delay in the previous window.
    last: Duration,
}

impl Default for Lateness {
    fn default() -> Lateness {
        Lateness(Mutex::new(Windows { begun: Instant::now(), current: Duration::ZERO, last: Duration::ZERO }))
    }
}

impl Lateness {
    fn windows(&self) -> MutexGuard<'_, Windows> {
        let mut windows = self.0.lock();
        let elapsed = windows.begun.elapsed();
        if elapsed >= WINDOW {
            windows.last = if elapsed < 2 * WINDOW { windows.current } else { Duration::ZERO };
            windows.begun = Instant::now();
            windows.current = Duration::ZERO;
        }
        windows
    }

    /// Records that a timer fired with a delay of `late`.
    pub(crate) fn note(&self, late: Duration) {
        let mut windows = self.windows();
        windows.current = windows.current.max(late);
    }

    /// Returns the longest delay.
    pub(crate) fn longest(&self) -> Duration {
        let windows = self.windows();
        windows.current.max(windows.last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_delay_is_remembered_for_a_minute_and_then_forgotten() {
        let lateness = Lateness::default();
        let ms = Duration::from_millis;
        lateness.note(ms(900));
        lateness.note(ms(2));
        assert_eq!(lateness.longest(), ms(900));

        tokio::time::advance(WINDOW).await;
        lateness.note(ms(3));
        assert_eq!(lateness.longest(), ms(900));
        tokio::time::advance(WINDOW).await;
        assert_eq!(lateness.longest(), ms(3));
        tokio::time::advance(3 * WINDOW).await;
        assert_eq!(lateness.longest(), Duration::ZERO);
    }
}
