//! This member's part in giving up the leadership.
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::consensus::Consensus;
use super::elections::Elections;
use super::timers;

/// What proposals, the timers and the witness's keeper need to know of it.
#[derive(Default)]
pub(super) struct Handover {
    latest: Mutex<Option<Transfer>>,
    /// Proposals wait while this has a receiver.
    pauses: watch::Sender<()>,
    gives_way: AtomicBool,
}

/// A leadership transfer that this member has begun.
#[derive(Clone, Copy)]
pub(super) struct Transfer {
    term: u64,
    pub(super) to: u64,
    pub(super) begun_at: Instant,
    pub(super) entries: MissingEntries,
}

/// What a successor does about the leader's entries that it lacks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MissingEntries {
    Awaited,
    /// They would not arrive. None of them is committed, or the voters would not elect it.
    Abandoned,
}

/// Proposals wait until this is dropped.
pub(crate) struct ProposalPause {
    _receiver: watch::Receiver<()>,
}

impl Handover {
    pub(super) fn transfer_in(&self, term: u64) -> Option<Transfer> {
        self.latest.lock().filter(|transfer| transfer.term == term)
    }

    pub(super) fn is_paused(&self) -> bool {
        !self.pauses.is_closed()
    }

    pub(super) async fn until_resumed(&self) {
        self.pauses.closed().await;
    }

    /// See [`Consensus::set_gives_way`].
    pub(super) fn gives_way(&self) -> bool {
        self.gives_way.load(Ordering::Relaxed)
    }
}

impl Elections {
    /// Records a transfer that this member is about to ask openraft for.
    pub(super) fn begin_transfer(&self, term: u64, to: u64, entries: MissingEntries, reason: &'static str) {
        self.set_reason(reason);
        self.record_transfer(term, reason);
        *self.handover.latest.lock() = Some(Transfer { term, to, begun_at: Instant::now(), entries });
    }
}

impl Consensus {
    /// Starts a leadership transfer, and sends the reason to the other members. This member must be the leader. No
    /// result is reported: see [`Consensus::standing_change`].
    pub(crate) async fn hand_over(&self, to: u64, reason: &'static str) {
        self.elections.begin_transfer(self.status().term, to, MissingEntries::Awaited, reason);
        let _ = self.core().trigger().transfer_leader(to).await;
    }

    /// Returns whether the followers that have answered this leader within `within` are a quorum without it.
    pub(crate) fn is_replaceable(&self, within: Duration) -> bool {
        timers::is_replaceable(&self.metrics().borrow_watched(), within)
    }

    /// Lets the followers catch up. Unlike a transfer, this stops neither heartbeats nor reads, and can be undone.
    pub(crate) fn pause_proposals(&self) -> ProposalPause {
        drop(self.batches.release());
        ProposalPause { _receiver: self.elections.handover.pauses.subscribe() }
    }

    /// Says whether another voter should lead instead of this member. If so, it campaigns later than the others, and does
    /// not take the witness's promise, with which it would shut that voter out.
    pub(crate) fn set_gives_way(&self, gives_way: bool) {
        self.elections.handover.gives_way.store(gives_way, Ordering::Relaxed);
    }
}
