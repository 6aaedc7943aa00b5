//! Watches: delivers changes to the matching watchers.
//!
//! The [`Hub`] tracks every watcher on this node. A watcher is in one of two states: *synced* (everything up to the
//! hub's revision has been queued for it) or *behind at a revision* (it still needs that revision and all later ones).
//! No events are kept in memory for a watcher that is behind: [`Hub::catch_up`] reads them from the history in bounded
//! steps.
//!
//! ```text
//!  apply ── publish(view, changes) ──► groups find watchers by key ──► queue of each stream ── take ──► client
//!                                              │ queue full                     ▲
//!                                              ▼                                │
//!                                     behind at a revision ── catch_up(view) ───┘
//! ```
//!
//! A revision that is too large for a queue is read by the caller instead: see [`LargeRevision`].
//!
//! Invariants:
//! - a watcher's events are ordered by (main, sub), without gaps or duplicates, and a main revision is never split;
//! - the queue is in chronological order, and a watcher's header revisions never decrease. A header carries the hub's
//!   revision at the time of queuing, or the revision of the watcher's `created` response if that is higher;
//! - a progress notification for revision R is queued only after all events up to R;
//! - a full queue, a gap in the feed or a slow client costs only one revision number of memory per watcher;
//! - the hub reads no clock, holds no lock and starts no thread: the same calls produce the same deliveries.
//!
//! In each iteration of its loop, the caller must do the following:
//!
//! 1. call `publish` with all new changes from the feed, in revision order, or `missed` if the feed lost changes;
//! 2. handle requests: `watch`, `cancel`, `progress`, `tick_progress`. Their responses (`created`, `canceled`) go into
//!    the same outgoing buffer as the deliveries of that stream;
//! 3. call `catch_up` once or a few times, with a view taken after step 1;
//! 4. for each stream in `ready`, and each stream with a partly drained queue, `take` as many deliveries as fit in its
//!    outgoing buffer. Skip streams whose buffer is full: their queues in the hub are bounded, and their watchers fall
//!    behind when a queue fills up;
//! 5. repeat immediately if [`Hub::wants_catch_up`], because step 4 may have made room in the queues.
use std::sync::Arc;

use crate::types::{Event, KeyRange};

mod catch_up;
mod event;
mod fragment;
mod groups;
mod history;
mod hub;
mod interval_tree;
mod large;
mod queue;

pub use event::encoded_len;
pub use fragment::{Fragment, fragments};
pub use history::History;
pub use hub::Hub;
pub use large::LargeRevision;
pub use queue::reduced_stream_bytes;

/// Identifies a client's watch stream, whose watchers share one ordered queue. The caller assigns the ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub u64);

/// A watcher id, unique within the hub and never reused. (Clients see different ids, which the server assigns per
/// stream.)
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WatcherId(pub u64);

/// The parameters of a watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchSpec {
    /// The keys to watch. An empty range is allowed here and matches nothing; the server rejects it.
    pub range: KeyRange,
    /// The first main revision to send; 0 means the one after the latest revision that the client may have seen. For a
    /// future revision, no events or progress notifications are sent until that revision is reached.
    pub start: i64,
    /// Leave out puts.
    pub no_put: bool,
    /// Leave out deletes.
    pub no_delete: bool,
    /// Include the previous record in each event, except when a key is created.
    pub prev_kv: bool,
}

/// Limits of a hub. The byte limits count keys and values, plus a fixed overhead per event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HubOptions {
    /// The maximum number of bytes that one stream may have queued. An empty queue accepts one main revision of any
    /// size, because a revision cannot be split.
    pub stream_bytes_max: usize,
    /// The maximum total number of bytes queued across all streams. Above this total, each stream is limited to
    /// `stream_bytes_min`.
    pub total_bytes_max: usize,
    /// The number of bytes that a stream may queue although other queues are full: see [`reduced_stream_bytes`].
    pub stream_bytes_min: usize,
    /// The maximum number of changes that one catch-up step reads; exceeded only to complete a main revision.
    pub step_rows_max: usize,
    /// The maximum number of bytes of history that one catch-up step reads; exceeded only to complete a main revision.
    pub step_bytes_max: usize,
    /// The maximum number of watchers that one catch-up step serves.
    pub step_watchers_max: usize,
}

impl Default for HubOptions {
    fn default() -> Self {
        HubOptions {
            stream_bytes_max: 1 << 20,
            total_bytes_max: 16 << 20,
            stream_bytes_min: 8 << 10,
            step_rows_max: 1000,
            step_bytes_max: 512 << 10,
            step_watchers_max: 1024,
        }
    }
}

/// A message for a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// The target watcher, or `None` for the whole stream (a response to a progress request, with id -1 on the wire).
    pub watcher: Option<WatcherId>,
    /// The revision in the response header. For live events, this is the events' revision or the revision of the
    /// `created` response. During catch-up, it is the latest revision. In both cases it may be ahead of the events
    /// sent, so a client must resume from the last event instead. For a progress notification, all events up to this
    /// revision have been sent. For `Compacted`, it is 0.
    pub header_revision: i64,
    /// The content.
    pub what: What,
}

/// The content of a [`Delivery`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum What {
    /// One or more whole main revisions, in order; never empty. Shared by watchers with the same parameters.
    Events(Arc<[Event]>),
    /// The watcher was cancelled because it needed a revision older than this compaction revision.
    Compacted {
        /// The compaction revision.
        floor: i64,
    },
    /// Everything up to the header's revision has been sent.
    Progress,
}

/// The hub's counters, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Number of open streams on which a watcher has been created.
    pub streams: usize,
    /// Number of watchers, synced or behind.
    pub watchers: usize,
    /// Number of watchers that are behind.
    pub behind: usize,
    /// Number of queued deliveries.
    pub queued: usize,
    /// Number of events in the queued deliveries.
    pub queued_events: usize,
    /// The size of the queued deliveries in bytes.
    pub queued_bytes: usize,
}
