//! The writes of one size class from one source.
//!
//! They take turns in the order of their arrival, with one exception. In a long queue of clients that give up after the
//! same time, the oldest is always about to give up. It would do so while its write is in the log, so that the disk would
//! be busy and no client would succeed. The lane therefore notes after what time clients leave, and passes over those
//! that are about to reach it. A client that stays beyond that time is the next.
use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::QueueAtAdmission;

/// A lane under a brake may save up this much time, so that small writes need no timer each.
const SAVED_TIME_MAX: Duration = Duration::from_millis(200);

/// A write's position in its lane.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(u64);

/// The write whose turn it is.
#[derive(Clone, Copy)]
pub(super) struct NextWrite {
    pub(super) ticket: Ticket,
    pub(super) bytes: usize,
}

struct WaitingWrite {
    bytes: usize,
    since: Instant,
    admitted: oneshot::Sender<QueueAtAdmission>,
}

pub(super) struct Lane {
    pub(super) in_flight_bytes: usize,
    /// How long the last write took from its admission to its commit.
    pub(super) commit_time: Duration,
    waiting: BTreeMap<Ticket, WaitingWrite>,
    next_ticket: Ticket,
    /// How long the last client that gave up had waited; `None` if none has since the lane was empty.
    patience: Option<Duration>,
    /// The time at which the pause before the next write begins.
    pause_start: Instant,
}

impl Lane {
    pub(super) fn new(now: Instant) -> Lane {
        Lane {
            in_flight_bytes: 0,
            commit_time: Duration::ZERO,
            waiting: BTreeMap::new(),
            next_ticket: Ticket::default(),
            patience: None,
            pause_start: now,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn push(
        &mut self,
        bytes: usize,
        now: Instant,
    ) -> (Ticket, oneshot::Receiver<QueueAtAdmission>) {
        if self.is_empty() {
            self.patience = None;
        }

        let ticket = self.next_ticket;
        self.next_ticket.0 += 1;
        let (admitted, signal) = oneshot::channel();
        self.waiting.insert(ticket, WaitingWrite { bytes, since: now, admitted });
        (ticket, signal)
    }

    /// Removes a write whose client has given up. Returns false if it has been admitted.
    pub(super) fn cancel(&mut self, ticket: Ticket, now: Instant) -> bool {
        let Some(write) = self.waiting.remove(&ticket) else { return false };
        self.note_departure(now - write.since);
        true
    }

    /// Records that a client has given up after waiting this long, in the lane or for its commit.
    pub(super) fn note_departure(&mut self, waited: Duration) {
        self.patience = Some(waited);
    }

    pub(super) fn next(&self, now: Instant) -> Option<NextWrite> {
        let has_time = self.waiting.iter().find(|(_, write)| !self.is_about_to_leave(now - write.since));
        let (ticket, write) = has_time.or(self.waiting.last_key_value())?;
        Some(NextWrite { ticket: *ticket, bytes: write.bytes })
    }

    fn is_about_to_leave(&self, waited: Duration) -> bool {
        self.patience.is_some_and(|patience| {
            waited + 2 * self.commit_time > patience && waited < patience + self.commit_time
        })
    }

    /// Wakes a waiting write.
    pub(super) fn admit(&mut self, ticket: Ticket, admitted: QueueAtAdmission) {
        if let Some(write) = self.waiting.remove(&ticket) {
            // If the client has just left, its slot releases what was charged.
            let _ = write.admitted.send(admitted);
        }
    }

    pub(super) fn has_paused_for(&self, pause: Duration, now: Instant) -> bool {
        now - self.pause_start >= pause
    }

    /// Counts a write that is admitted after `pause`.
    pub(super) fn charge(&mut self, bytes: usize, pause: Duration, now: Instant) {
        self.in_flight_bytes += bytes;

        let saved = (now - self.pause_start).saturating_sub(pause).min(SAVED_TIME_MAX);
        self.pause_start = now - saved;
    }
}
