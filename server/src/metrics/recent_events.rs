//! A member's recent events, as human-readable sentences. They are kept in memory only.
use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Maximum number of events kept. New events replace the oldest.
const EVENTS_MAX: usize = 100;
/// Longer texts are truncated, because they may contain user-chosen names.
const CHARS_MAX: usize = 400;

/// The most recent events, oldest first.
#[derive(Debug, Default)]
pub(crate) struct RecentEvents(Mutex<VecDeque<(Instant, String)>>);

impl RecentEvents {
    /// Records an event at the current time.
    pub(crate) fn note(&self, text: &str) {
        self.note_late(Duration::ZERO, text);
    }

    /// Records a past event; `ago` is the time that has elapsed since the event.
    pub(crate) fn note_late(&self, ago: Duration, text: &str) {
        let now = Instant::now();
        let at = now.checked_sub(ago).unwrap_or(now);
        let mut events = self.0.lock();
        let place = events.partition_point(|(other, _)| *other <= at);
        events.insert(place, (at, text.chars().take(CHARS_MAX).collect()));
        if events.len() > EVENTS_MAX {
            events.pop_front();
        }
    }

    /// Returns the events with their ages, newest first.
    pub(crate) fn newest_first(&self) -> Vec<(Duration, String)> {
        self.0.lock().iter().rev().map(|(at, text)| (at.elapsed(), text.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_in_the_order_in_which_they_happened_and_the_oldest_go() {
        // Longer than a busy machine may take between the two notes.
        let events = RecentEvents::default();
        let minute = Duration::from_secs(60);
        events.note("later");
        events.note_late(minute, "earlier");
        events.note(&"x".repeat(CHARS_MAX + 1));

        let told = events.newest_first();
        let texts: Vec<usize> = told.iter().map(|(_, text)| text.len()).collect();
        assert_eq!(texts, [CHARS_MAX, 5, 7]);
        assert!(told[2].0 >= minute, "{told:?}");

        (0..EVENTS_MAX).for_each(|n| events.note(&n.to_string()));
        let told = events.newest_first();
        assert_eq!(
            (told.len(), told[0].1.as_str(), told[EVENTS_MAX - 1].1.as_str()),
            (EVENTS_MAX, "99", "0")
        );
    }
}
