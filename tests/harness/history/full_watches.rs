//! The watches of all keys, which show what happened at revisions that are in no answer.
use std::collections::BTreeMap;

use super::{Event, History, Watch, What};

/// The events of each revision, as seen by the watches of all keys.
#[derive(Debug, Default)]
pub struct FullWatches {
    pub(super) seen: BTreeMap<i64, Vec<Event>>,
    /// The first and last revision that each watch saw.
    stretches: Vec<(i64, i64)>,
}

impl FullWatches {
    /// Collects the history's watches of all keys without filters.
    pub fn of(history: &History) -> FullWatches {
        let mut full_watches = FullWatches::default();
        let whole = |watch: &&Watch| watch.keys.is_all() && !watch.no_put && !watch.no_delete;
        for watch in history.watches.iter().filter(whole) {
            let mut own: BTreeMap<i64, Vec<Event>> = BTreeMap::new();
            let mut first = watch.start;
            for message in &watch.messages {
                if message.what == What::Created && watch.start == 0 {
                    first = message.revision + 1;
                }
                let What::Events { events, .. } = &message.what else { continue };
                for event in events {
                    own.entry(event.kv.modified).or_default().push(event.clone());
                }
            }

            full_watches.stretches.extend(own.keys().next_back().map(|last| (first, *last)));
            for (revision, events) in own {
                full_watches.seen.entry(revision).or_insert(events);
            }
        }
        full_watches
    }

    /// Returns the events of a revision.
    pub fn at(&self, revision: i64) -> Option<&Vec<Event>> {
        self.seen.get(&revision)
    }

    /// Whether a watch covered this revision and saw no event, so that nothing can have changed.
    pub fn excludes(&self, revision: i64) -> bool {
        let within = |(first, last): &(i64, i64)| (*first..=*last).contains(&revision);
        !self.seen.contains_key(&revision) && self.stretches.iter().any(within)
    }

    /// Returns all events.
    pub fn events(&self) -> impl Iterator<Item = &Event> {
        self.seen.values().flatten()
    }

    /// Returns the newest revision that a watch saw.
    pub fn last(&self) -> i64 {
        self.seen.keys().next_back().copied().unwrap_or(1)
    }
}
