//! Raises a connection's limit on streams by the number of its streams that may never end.
//!
//! The limit keeps a burst of calls waiting in the client, where they cost the member nothing. Behind keep-alives and
//! watches, they would wait there for ever.
//!
//! h2 cannot change this setting on an open connection. So h2 enforces only the total, and is made to send a SETTINGS
//! frame, into which [`super::own_frames`] writes the limit.
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::own_frames::Announcements;

/// The limit changes only by at least this much.
const STEP: u32 = 32;

#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamLimits {
    /// For calls that end by themselves.
    pub(crate) calls: u32,
    pub(crate) total: u32,
}

/// The limit that the client knows.
pub(super) struct StreamLimit {
    limits: StreamLimits,
    announcements: Arc<Announcements>,
    changes: u32,
}

impl StreamLimit {
    pub(super) fn new(limits: StreamLimits, announcements: Arc<Announcements>) -> StreamLimit {
        announcements.stream_limit.store(limits.calls.min(limits.total), Relaxed);
        StreamLimit { limits, announcements, changes: 0 }
    }

    /// Returns whether there is a new limit to write. `queue_settings` gets the number of the change, and fails until
    /// the last frame is acknowledged.
    pub(super) fn follow(&mut self, open_streams: usize, queue_settings: impl FnOnce(u32) -> bool) -> bool {
        let announced = self.announcements.stream_limit.load(Relaxed);
        let wanted = self.limits.calls.saturating_add(open_streams as u32).min(self.limits.total);
        let reaches_total = wanted == self.limits.total && wanted > announced;
        let change = self.changes.wrapping_add(1);

        let is_changed = (reaches_total || wanted.abs_diff(announced) >= STEP) && queue_settings(change);
        if is_changed {
            self.changes = change;
            self.announcements.stream_limit.store(wanted, Relaxed);
        }
        is_changed
    }
}
