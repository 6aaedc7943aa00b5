//! Decides when a write may enter the log. Until then it waits here, where a cancellation removes it at no cost.
//!
//! ```text
//!   writes ─► one lane for each size class ─► window ─► the log ─► committed
//!                       ▲                       ▲                     │
//!                   `pacing`                    └── measured rate ────┘
//! ```
//! The rules:
//! - The writes in flight fit into the [`CommitWindow`]: what the quorum commits in three flushes and a small fraction of the
//!   request timeout. So a write that is admitted does not time out behind the others.
//! - Each lane may always have one write in flight, or [`GUARANTEED_BYTES`]. So small writes pass large ones, and the
//!   largest write is admitted in the end. Only a short probe of the window suspends that for large writes.
//! - During a [`RoomShortage`], each lane is limited to a rate. A small write takes little of that, so it hardly waits.
mod fixed_time;
mod lane;
mod saturation;
#[cfg(test)]
mod tests;
mod window;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use fixed_time::LIGHT_BYTES;
use lane::{Lane, Ticket};
pub(crate) use saturation::Episode;
use saturation::Episodes;
use window::{Commit, CommitWindow};

/// The largest write of each size class, in bytes.
const CLASS_BYTES: [usize; 6] = [1 << 10, 4 << 10, 16 << 10, 64 << 10, 256 << 10, usize::MAX];
/// What an entry takes in the log and in memory, besides its command.
const ENTRY_OVERHEAD_BYTES: usize = 128;
/// What a lane may have in flight even if the window is full.
const GUARANTEED_BYTES: usize = 32 << 10;
/// The room is reviewed after this many bytes were admitted.
const REVIEW_AFTER_BYTES: usize = 256 << 10;
/// No shortage limits a lane to less. If background work hangs, its room is therefore used up, and the stall is reported.
const BYTES_PER_S_MIN: f64 = 32e3;

/// Where a write comes from. Each source has its own lanes, because a follower has already queued its writes, and a
/// leader that does not apply its own must still commit those of the others.
#[derive(Clone, Copy, Debug)]
pub(super) enum WriteSource {
    Local,
    Forwarded,
}

/// This member's background work is running out of room.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct RoomShortage {
    /// The rate of each lane at which the room lasts.
    pub(super) bytes_per_s: f64,
    /// The room is used up when [`QueueUsage::admitted_bytes`] reaches this, which may be before the next review.
    pub(super) admitted_bytes_max: u64,
}

/// What the queue holds at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct QueueUsage {
    pub(super) in_flight_bytes: usize,
    pub(super) window_bytes: usize,
    pub(super) waiting: usize,
    /// All that was ever admitted.
    pub(super) admitted_bytes: u64,
}

/// See the module documentation.
pub(super) struct WriteQueue {
    state: Mutex<QueueState>,
    review_is_due: Notify,
}

struct QueueState {
    /// The size classes of [`WriteSource::Local`], followed by those of [`WriteSource::Forwarded`].
    lanes: [Lane; 2 * CLASS_BYTES.len()],
    window: CommitWindow,
    shortage: Option<RoomShortage>,
    episodes: Episodes,
    in_flight_bytes: usize,
    waiting: usize,
    waiting_bytes: usize,
    admitted_bytes: u64,
    unreviewed_bytes: usize,
}

/// A write's place in its lane, and then its part of the window. Dropping it gives up either.
pub(super) struct Slot {
    queue: Arc<WriteQueue>,
    lane: usize,
    bytes: usize,
    /// `None` if the write did not have to wait.
    ticket: Option<Ticket>,
    arrived_at: Instant,
    admitted: QueueAtAdmission,
    is_released: AtomicBool,
}

/// A client that waits for the commit of its write. Dropping this before then tells the lane how long clients wait.
pub(super) struct AwaitedSlot(pub(super) Arc<Slot>);

/// The state of the queue when it admitted a write.
#[derive(Clone, Copy)]
struct QueueAtAdmission {
    at: Instant,
    /// Includes the write itself.
    in_flight_bytes: usize,
    /// All that had ever left the window.
    released_bytes: u64,
}

impl WriteQueue {
    /// Creates a queue whose window never exceeds `bytes_max`.
    pub(super) fn new(bytes_max: usize, request_timeout: Duration) -> Arc<WriteQueue> {
        let now = Instant::now();
        let state = QueueState {
            lanes: std::array::from_fn(|_| Lane::new(now)),
            window: CommitWindow::new(bytes_max, request_timeout, now),
            shortage: None,
            episodes: Episodes::new(request_timeout),
            in_flight_bytes: 0,
            waiting: 0,
            waiting_bytes: 0,
            admitted_bytes: 0,
            unreviewed_bytes: 0,
        };
        Arc::new(WriteQueue { state: Mutex::new(state), review_is_due: Notify::new() })
    }

    /// Waits until a command of this size may be proposed.
    pub(super) async fn admit(self: &Arc<Self>, source: WriteSource, command_bytes: usize) -> Slot {
        let now = Instant::now();
        let bytes = command_bytes + ENTRY_OVERHEAD_BYTES;
        let class = CLASS_BYTES.partition_point(|class_bytes| *class_bytes < bytes);
        let mut slot = Slot {
            queue: self.clone(),
            lane: source as usize * CLASS_BYTES.len() + class,
            bytes,
            ticket: None,
            arrived_at: now,
            admitted: QueueAtAdmission { at: now, in_flight_bytes: 0, released_bytes: 0 },
            is_released: AtomicBool::new(false),
        };

        if let Some(admitted) = self.enter(&mut slot) {
            slot.admitted = admitted
                .await
                .expect("a write leaves its lane only if it is admitted, or its slot is dropped");
        }
        slot
    }

    /// Admits the write at once, or returns the signal for its turn.
    fn enter(&self, slot: &mut Slot) -> Option<oneshot::Receiver<QueueAtAdmission>> {
        let Slot { lane, bytes, arrived_at: now, .. } = *slot;
        let mut state = self.state.lock();
        if state.lanes[lane].is_empty() && state.may_admit(lane, bytes, now) {
            slot.admitted = state.charge(lane, bytes, now);
            if state.unreviewed_bytes >= REVIEW_AFTER_BYTES {
                self.review_is_due.notify_one();
            }
            return None;
        }

        let (ticket, admitted) = state.lanes[lane].push(bytes, now);
        slot.ticket = Some(ticket);
        state.waiting += 1;
        state.waiting_bytes += bytes;
        self.review_is_due.notify_one();
        Some(admitted)
    }

    /// Asks for a review of the room, for a reason that the queue cannot see.
    pub(super) fn request_review(&self) {
        self.review_is_due.notify_one();
    }

    /// Completes when the room needs a review. An idle member needs none.
    pub(super) async fn review_is_due(&self) {
        let is_active = {
            let state = self.state.lock();
            state.waiting > 0 || state.shortage.is_some() || state.window.is_engine_flushing()
        };
        if !is_active {
            self.review_is_due.notified().await;
        }
    }

    /// Tells the window whether the storage engine is writing its memtables.
    pub(super) fn note_engine(&self, is_flushing: bool) {
        self.state.lock().window.note_engine(is_flushing, Instant::now());
    }

    /// Sets the shortage, and admits the writes whose pause has ended.
    pub(super) fn review(&self, shortage: Option<RoomShortage>) {
        let mut state = self.state.lock();
        state.shortage = shortage;
        state.unreviewed_bytes = 0;
        state.admit_waiting(Instant::now());
    }

    /// Returns whether nothing is in flight only because of a shortage, whose pauses end by themselves.
    pub(super) fn is_pausing(&self) -> bool {
        let state = self.state.lock();
        state.in_flight_bytes == 0 && state.shortage.is_some()
    }

    pub(super) fn usage(&self) -> QueueUsage {
        let state = self.state.lock();
        QueueUsage {
            in_flight_bytes: state.in_flight_bytes,
            window_bytes: state.window.bytes(Instant::now()),
            waiting: state.waiting,
            admitted_bytes: state.admitted_bytes,
        }
    }

    /// Returns the latest period in which clients wrote more than could be committed.
    pub(super) fn saturation(&self) -> Option<Episode> {
        self.state.lock().episodes.latest(Instant::now())
    }
}

impl QueueState {
    fn may_admit(&self, lane: usize, bytes: usize, now: Instant) -> bool {
        if bytes > CLASS_BYTES[0] && self.window.is_probing(now) && self.in_flight_bytes + bytes > LIGHT_BYTES
        {
            return false;
        }

        let own_bytes = self.lanes[lane].in_flight_bytes;
        let is_guaranteed = own_bytes == 0 || own_bytes + bytes <= GUARANTEED_BYTES;
        // Rounding down would keep a window of less than two writes at one, where it could never measure a higher rate.
        let has_room = is_guaranteed || self.window.holds(self.in_flight_bytes + bytes / 2, now);
        has_room && self.lanes[lane].has_paused_for(self.pause(bytes), now)
    }

    /// Returns for how long a shortage holds a lane before a write of this size.
    fn pause(&self, bytes: usize) -> Duration {
        let Some(shortage) = self.shortage else { return Duration::ZERO };
        let has_room = self.admitted_bytes + bytes as u64 <= shortage.admitted_bytes_max;
        let bytes_per_s = if has_room { shortage.bytes_per_s } else { 0.0 };
        Duration::from_secs_f64(bytes as f64 / bytes_per_s.max(BYTES_PER_S_MIN))
    }

    fn charge(&mut self, lane: usize, bytes: usize, now: Instant) -> QueueAtAdmission {
        let pause = self.pause(bytes);
        self.lanes[lane].charge(bytes, pause, now);
        self.in_flight_bytes += bytes;
        self.admitted_bytes += bytes as u64;
        self.unreviewed_bytes += bytes;

        let released_bytes = self.admitted_bytes - self.in_flight_bytes as u64;
        QueueAtAdmission { at: now, in_flight_bytes: self.in_flight_bytes, released_bytes }
    }

    /// Admits all writes whose turn it is. The lane with the least in flight goes first, so that lanes share the window.
    fn admit_waiting(&mut self, now: Instant) {
        while self.waiting > 0 {
            let candidates =
                self.lanes.iter().enumerate().filter_map(|(at, lane)| Some((at, lane.next(now)?)));
            let chosen = candidates
                .filter(|(at, next)| self.may_admit(*at, next.bytes, now))
                .min_by_key(|(at, _)| self.lanes[*at].in_flight_bytes);
            let Some((at, next)) = chosen else { return };

            self.waiting -= 1;
            self.waiting_bytes -= next.bytes;
            let admitted = self.charge(at, next.bytes, now);
            self.lanes[at].admit(next.ticket, admitted);
        }
    }

    fn note_commit(&mut self, slot: &Slot, now: Instant) {
        let commit = Commit {
            admitted_at: slot.admitted.at,
            took: now - slot.admitted.at,
            bytes_ahead: slot.admitted.in_flight_bytes,
            in_flight_bytes: self.in_flight_bytes,
            overlapping_bytes: self.admitted_bytes - slot.admitted.released_bytes,
        };
        self.lanes[slot.lane].commit_time = commit.took;
        self.window.note_commit(commit, now);

        let demand_bytes = self.in_flight_bytes + self.waiting_bytes;
        if saturation::is_evidence(demand_bytes, now - slot.arrived_at) {
            self.episodes.note_evidence(slot.bytes, now);
        }
    }

    fn release(&mut self, slot: &Slot, now: Instant) {
        let lane = &mut self.lanes[slot.lane];
        if slot.ticket.is_some_and(|ticket| lane.cancel(ticket, now)) {
            self.waiting -= 1;
            self.waiting_bytes -= slot.bytes;
        } else {
            lane.in_flight_bytes -= slot.bytes;
            self.in_flight_bytes -= slot.bytes;
        }
        self.admit_waiting(now);
    }
}

impl Slot {
    /// Releases the slot of a write that was committed, and counts it towards the measured rate.
    pub(super) fn committed(&self) {
        if !self.is_released.swap(true, Ordering::Relaxed) {
            let mut state = self.queue.state.lock();
            let now = Instant::now();
            state.note_commit(self, now);
            state.release(self, now);
        }
    }
}

impl Drop for AwaitedSlot {
    fn drop(&mut self) {
        let slot = &self.0;
        if !slot.is_released.load(Ordering::Relaxed) {
            slot.queue.state.lock().lanes[slot.lane].note_departure(slot.arrived_at.elapsed());
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if !*self.is_released.get_mut() {
            self.queue.state.lock().release(self, Instant::now());
        }
    }
}
