//! Acknowledges entries and heartbeats for the witness, while this leader holds the promise.
use bramble_witness::LogPosition;
use tokio::sync::watch;

#[derive(Default)]
pub(super) struct StandIn {
    /// The witness and the term for which this member holds the promise.
    held: watch::Sender<Option<(u64, u64)>>,
    /// The end of this member's flushed log, or an earlier position.
    flushed: watch::Sender<LogPosition>,
}

impl StandIn {
    pub(super) fn flushed(&self) -> LogPosition {
        *self.flushed.borrow()
    }

    pub(super) fn set_flushed(&self, flushed: LogPosition) {
        self.flushed.send_replace(flushed);
    }

    pub(super) fn is_on(&self, witness: u64, term: u64) -> bool {
        *self.held.borrow() == Some((witness, term))
    }

    pub(super) fn turn_on(&self, witness: u64, term: u64) {
        self.held.send_replace(Some((witness, term)));
    }

    /// Stops acknowledging. If the stand-in was on, returns a position that covers all that it has acknowledged.
    pub(super) fn turn_off(&self) -> Option<LogPosition> {
        self.held.send_if_modified(|held| held.take().is_some()).then(|| self.flushed())
    }

    /// Waits until the stand-in is on; in any term if `term` is `None`.
    pub(super) async fn until_on(&self, witness: u64, term: Option<u64>) {
        let is_on = |held: &(u64, u64)| held.0 == witness && term.is_none_or(|term| term == held.1);
        drop(self.held.subscribe().wait_for(|held| held.as_ref().is_some_and(is_on)).await);
    }

    /// Waits until the leader of `term` has flushed `last`, and returns the end of its flushed log; `None` without the
    /// promise. An earlier acknowledgement could commit an entry that only the returning member has on its disk, and the
    /// witness would elect the holder without it.
    pub(super) async fn acknowledge(
        &self,
        witness: u64,
        term: u64,
        last: LogPosition,
    ) -> Option<LogPosition> {
        if !self.is_on(witness, term) {
            return None;
        }
        let flushed = *self.flushed.subscribe().wait_for(|flushed| *flushed >= last).await.ok()?;
        // The promise may have been returned during the flush.
        self.is_on(witness, term).then_some(flushed)
    }
}
