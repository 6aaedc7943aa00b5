//! Admits calls, and bounds the memory of those that wait.
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::timeout;

use super::{Budget, BudgetPermit, Kind, Share};
use crate::error::NotNow;
use crate::limits::refusals::Exceeded;

/// The memory of a call that waits for admission, without its headers and data.
pub(crate) const WAITING_CALL_BYTES: usize = 4 << 10;
/// Waiting bytes that each connection may have even if the pool is exhausted.
const WAITING_BYTES_SURE: usize = 40 << 10;

/// Longer than an election, during which no renewal ends.
const STANDSTILL_MAX: Duration = Duration::from_secs(5);

/// How a call is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CallClass {
    /// [`Kind::Requests`] or a kind of stream.
    pub(crate) kind: Kind,
    /// Whether the call waits for changes of keys, like a watch or a lock. Such a call counts as a watch stream and is
    /// refused past that limit: it may never end, and waiting calls would keep an unlock from getting a stream.
    pub(crate) is_open_ended: bool,
}

impl From<Kind> for CallClass {
    fn from(kind: Kind) -> CallClass {
        CallClass { kind, is_open_ended: kind == Kind::WatchStreams }
    }
}

impl Budget {
    /// Returns the memory of waiting calls and unread request data.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.waiting_bytes.load(Relaxed)
    }
}

impl Share {
    /// Waits until a call may start. `header_bytes` is called only if it has to wait.
    pub(crate) async fn admit(
        self: &Arc<Share>,
        class: CallClass,
        header_bytes: impl FnOnce() -> usize,
    ) -> Result<Arc<BudgetPermit>, NotNow> {
        let permit = Arc::new(BudgetPermit::new(self.clone(), class.kind));
        let counted = if class.is_open_ended { Kind::WatchStreams } else { class.kind };
        if permit.take(counted, 1) {
            return Ok(permit);
        }
        if class.is_open_ended {
            permit.count_refusal(counted);
            return Err(NotNow::TooManyRequests);
        }

        let mut charge = WaitingCharge::new(self.clone());
        charge.set(WAITING_CALL_BYTES + header_bytes())?;
        Box::pin(wait_for_turn(&permit, counted)).await?;
        Ok(permit)
    }
}

/// Nobody knows whether a stream is for one renewal or for ever, so streams wait only while their queue moves.
async fn wait_for_turn(permit: &Arc<BudgetPermit>, kind: Kind) -> Result<(), NotNow> {
    let queue = permit.share.budget.queue(kind);
    let mut turn = pin!(permit.queue_for(kind, 1));

    loop {
        let grants = queue.grants();
        match timeout(STANDSTILL_MAX, &mut turn).await {
            Ok(loan) => {
                loan.keep();
                return Ok(());
            }
            Err(_) if kind == Kind::Requests || queue.grants() != grants => {}
            Err(_) => {
                permit.count_refusal(kind);
                return Err(NotNow::TooManyRequests);
            }
        }
    }
}

/// Memory that a call uses while it waits. Dropping the charge releases it.
#[derive(Debug)]
pub(crate) struct WaitingCharge {
    share: Arc<Share>,
    bytes: usize,
}

impl WaitingCharge {
    pub(crate) fn new(share: Arc<Share>) -> WaitingCharge {
        WaitingCharge { share, bytes: 0 }
    }

    /// Returns whether the pool has room for `bytes`, and keeps half of it for the calls that wait in the usual way.
    pub(crate) fn could_hold(&self, bytes: usize) -> bool {
        let budget = &self.share.budget;
        budget.waiting_bytes() + bytes.saturating_sub(self.bytes) <= budget.waiting_bytes_max() / 2
    }

    /// Changes the charge. After an error, the caller must free the memory and drop the charge.
    pub(crate) fn set(&mut self, bytes: usize) -> Result<(), NotNow> {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes == before {
            return Ok(());
        }

        let budget = &self.share.budget;
        let change = bytes.wrapping_sub(before);
        let own = self.share.waiting_bytes.fetch_add(change, Relaxed).wrapping_add(change);
        let all = budget.waiting_bytes.fetch_add(change, Relaxed).wrapping_add(change);
        if bytes < before || own <= WAITING_BYTES_SURE || all <= budget.waiting_bytes_max() {
            budget.reclaim_optional();
            return Ok(());
        }
        budget.refusals.record(Exceeded::WaitingBytes, format_args!("{} bytes", budget.waiting_bytes_max()));
        Err(NotNow::TooManyRequests)
    }
}

impl Drop for WaitingCharge {
    fn drop(&mut self) {
        let _ = self.set(0);
    }
}
