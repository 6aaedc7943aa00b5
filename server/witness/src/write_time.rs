//! How long a write of the witness takes, and when to measure that again with a rehearsal.
//!
//! A rehearsal delays votes as a real write does. So only the first slow write, which may be an exception, is checked at
//! once. A disk that stays slow gets one rehearsal per interval, and none while real writes measure it.
use std::time::{Duration, Instant};

const SLOW_WRITE: Duration = Duration::from_millis(500);
const REHEARSAL_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct WriteTime {
    last: Duration,
    rehearsal: Rehearsal,
}

#[derive(Default)]
enum Rehearsal {
    #[default]
    Due,
    At(Instant),
    NotNeeded,
}

impl WriteTime {
    /// Returns the duration of the last write or rehearsal; zero before the first.
    pub(crate) fn last(&self) -> Duration {
        self.last
    }

    pub(crate) fn needs_rehearsal(&self, now: Instant) -> bool {
        match self.rehearsal {
            Rehearsal::Due => true,
            Rehearsal::At(due_at) => now >= due_at,
            Rehearsal::NotNeeded => false,
        }
    }

    /// Records a write or a rehearsal.
    pub(crate) fn record(&mut self, begun: Instant, ended: Instant) {
        let was_slow = self.last >= SLOW_WRITE;
        self.last = ended - begun;

        self.rehearsal = if self.last < SLOW_WRITE {
            Rehearsal::NotNeeded
        } else if was_slow {
            Rehearsal::At(ended + REHEARSAL_INTERVAL)
        } else {
            Rehearsal::Due
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_write_is_checked_at_once_and_a_slow_disk_once_per_interval() {
        let mut time = WriteTime::default();
        let mut now = Instant::now();
        assert!(time.needs_rehearsal(now), "nothing is known at startup");

        let writes = [
            ("a fast write", 499, false, false),
            ("the first slow one", 500, true, true),
            ("its rehearsal", 2000, false, true),
            ("another slow write", 2000, false, true),
            ("the disk has recovered", 10, false, false),
        ];
        for (write, took_ms, is_due_at_once, is_due_later) in writes {
            let begun = now;
            now += Duration::from_millis(took_ms);
            time.record(begun, now);

            assert_eq!(time.last(), now - begun, "{write}");
            assert_eq!(time.needs_rehearsal(now), is_due_at_once, "{write}");
            assert_eq!(time.needs_rehearsal(now + REHEARSAL_INTERVAL), is_due_later, "{write}");
        }
    }
}
