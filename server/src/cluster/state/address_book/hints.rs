//! Unverified URLs at which a member might be listening.
use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// Maximum number of hints. A new one evicts the oldest.
pub(super) const HINTS_MAX: usize = 32;
/// A hint expires after this time unless it is repeated.
pub(super) const HINT_TTL: Duration = Duration::from_secs(30);

struct AddressHint {
    urls: Vec<String>,
    learned_at: Instant,
}

/// The hints, oldest first.
#[derive(Default)]
pub(super) struct AddressHints(VecDeque<AddressHint>);

impl AddressHints {
    pub(super) fn insert(&mut self, urls: &[String], now: Instant) {
        self.0.retain(|known| known.urls != urls);
        if self.0.len() == HINTS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(AddressHint { urls: urls.to_vec(), learned_at: now });
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.0.retain(|hint| now < hint.learned_at + HINT_TTL);
    }

    pub(super) fn urls(&self) -> impl Iterator<Item = &Vec<String>> {
        self.0.iter().map(|hint| &hint.urls)
    }
}
