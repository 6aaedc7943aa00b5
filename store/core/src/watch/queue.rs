//! The queue of one stream, bounded in bytes, and the watchers that wait for room in it.
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{Delivery, HubOptions, LargeRevision, WatcherId};

/// A stream: its watchers and its queue.
#[derive(Debug, Default)]
pub(super) struct Stream {
    pub(super) watchers: BTreeSet<WatcherId>,
    /// Unsynced watchers that are blocked on a full queue, ordered by the next revision that they need.
    pub(super) blocked: BTreeSet<(i64, WatcherId)>,
    /// Unsynced watchers that are suspended until the caller has read a revision that is too large to queue. The value
    /// is `None` once the caller has taken the revision.
    pub(super) parked: BTreeMap<WatcherId, Option<LargeRevision>>,
    queue: VecDeque<Delivery>,
    bytes: usize,
}

/// Totals across all queues of a hub.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Total {
    pub(super) queued: usize,
    pub(super) events: usize,
    pub(super) bytes: usize,
}

/// Returns what a stream may queue while all streams together hold more than `total_bytes_max`.
///
/// That is `stream_bytes_min`, so that a few stalled streams do not slow down the others. Thousands of them would take
/// too much memory that way, so it falls to an eighth once the total is half as large again.
pub fn reduced_stream_bytes(stream_bytes_min: usize, total_bytes: usize, total_bytes_max: usize) -> usize {
    if total_bytes <= total_bytes_max + total_bytes_max / 2 { stream_bytes_min } else { stream_bytes_min / 8 }
}

impl Stream {
    /// Returns whether a delivery of this size may be queued. An empty queue accepts any size, because a main revision
    /// cannot be split and would otherwise be rejected forever.
    pub(super) fn fits(&self, bytes: usize, total: &Total, options: &HubOptions) -> bool {
        self.queue.is_empty() || self.has_room_for(bytes, total, options)
    }

    /// Like `fits`, but an empty queue is also subject to the limit. Used for deliveries that can be split; otherwise a
    /// thousand stalled streams could each buffer the entire output of a catch-up step.
    pub(super) fn has_room_for(&self, bytes: usize, total: &Total, options: &HubOptions) -> bool {
        self.bytes + bytes <= self.bytes_max(bytes, total, options)
    }

    /// Returns whether the queue has drained enough to resume catch-up for the blocked watchers.
    pub(super) fn has_room(&self, total: &Total, options: &HubOptions) -> bool {
        self.queue.is_empty() || self.bytes <= self.bytes_max(0, total, options) / 2
    }

    fn bytes_max(&self, joining: usize, total: &Total, options: &HubOptions) -> usize {
        let shared_room = total.bytes + joining <= options.total_bytes_max;
        if shared_room {
            options.stream_bytes_max
        } else {
            reduced_stream_bytes(options.stream_bytes_min, total.bytes, options.total_bytes_max)
                .min(options.stream_bytes_max)
        }
    }

    /// Adds a delivery at the end of the queue.
    pub(super) fn push(&mut self, delivery: Delivery, total: &mut Total) {
        let bytes = delivery.bytes();
        self.bytes += bytes;
        total.bytes += bytes;
        total.queued += 1;
        total.events += delivery.events();
        self.queue.push_back(delivery);
    }

    /// Removes and returns up to `bytes_max` bytes of deliveries from the front, but always at least one if the queue
    /// is not empty.
    pub(super) fn take(&mut self, bytes_max: usize, total: &mut Total) -> Vec<Delivery> {
        let mut taken = Vec::new();
        let mut bytes = 0;
        while let Some(delivery) = self.queue.front() {
            bytes += delivery.bytes();
            if !taken.is_empty() && bytes > bytes_max {
                break;
            }
            taken.extend(self.queue.pop_front());
        }
        self.forget(&taken, total);
        taken
    }

    /// Drops the deliveries for one watcher, or the stream-wide deliveries if `watcher` is `None`.
    pub(super) fn purge(&mut self, watcher: Option<WatcherId>, total: &mut Total) {
        let (gone, kept): (Vec<_>, _) =
            self.queue.drain(..).partition(|delivery| delivery.watcher == watcher);
        self.queue = kept.into();
        self.forget(&gone, total);
    }

    /// Drops all deliveries.
    pub(super) fn clear(&mut self, total: &mut Total) {
        let gone = Vec::from(std::mem::take(&mut self.queue));
        self.forget(&gone, total);
    }

    pub(super) fn queue(&self) -> &VecDeque<Delivery> {
        &self.queue
    }

    fn forget(&mut self, gone: &[Delivery], total: &mut Total) {
        let bytes: usize = gone.iter().map(Delivery::bytes).sum();
        self.bytes -= bytes;
        total.bytes -= bytes;
        total.queued -= gone.len();
        total.events -= gone.iter().map(Delivery::events).sum::<usize>();
    }
}
