//! The admission rule: a call that could fit into the budget waits for its turn.
//!
//! Each kind of resource has a queue, with one line for each connection. The lines take turns. A call that is at its own
//! connection's limit holds up only its line. A call that is at the member's limit holds up all lines, so that large calls
//! do not starve, but small amounts pass it. It does so only while that drains the budget: if the memory is with slow
//! clients, every call that fits may pass for a while.
//!
//! Whoever frees a resource hands it to the next calls. A call that nobody polls therefore never blocks the queue.
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::{Budget, BudgetPermit, Kind, Loan, Share};

/// A message of this size is part of the fixed cost of its call, so it never waits.
pub(crate) const SMALL_BYTES: usize = 4 << 10;
/// A call that has waited this long is held up by those that have the resource.
const HELD_UP_AFTER: Duration = Duration::from_secs(1);

/// If usage does not fall for this long, holding calls up is in vain.
const DRAIN_CHECK: Duration = Duration::from_millis(200);
/// How long calls may then pass, before the next attempt to drain.
const OPEN_FOR: Duration = Duration::from_secs(2);

/// The calls that wait for one kind of resource.
#[derive(Debug, Default)]
pub(super) struct WaitQueue {
    /// The number of calls, readable without the lock.
    waiting: AtomicUsize,
    tickets: AtomicUsize,
    grants: AtomicUsize,
    open_until: Mutex<Option<Instant>>,
    /// In the order of their turns. No line is empty.
    lines: Mutex<VecDeque<ConnectionLine>>,
}

#[derive(Debug)]
struct ConnectionLine {
    share: Arc<Share>,
    calls: BTreeMap<Ticket, WaitingCall>,
}

/// A call's position in its line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Ticket {
    urgency: Urgency,
    number: usize,
}

/// Whether a call may pass those that do not fit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    Passes,
    InTurn,
}

#[derive(Debug)]
struct WaitingCall {
    permit: Arc<BudgetPermit>,
    amount: usize,
    since: Instant,
    granted: oneshot::Sender<Loan>,
}

/// Which limit an amount would exceed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shortage {
    None,
    OfConnection,
    OfMember,
}

impl WaitQueue {
    pub(super) fn len(&self) -> usize {
        self.waiting.load(SeqCst)
    }

    pub(super) fn grants(&self) -> usize {
        self.grants.load(SeqCst)
    }

    /// Returns whether every call that fits may pass.
    fn is_open(&self) -> bool {
        self.open_until.lock().is_some_and(|until| Instant::now() < until)
    }

    /// Opens the queue whenever it has been closed, and has hardly drained, for [`DRAIN_CHECK`].
    async fn watch_drain(&self, budget: &Budget, kind: Kind) -> ! {
        loop {
            let was_open = self.is_open();
            let used = budget.used(kind);
            sleep(DRAIN_CHECK).await;

            if !was_open && !self.is_open() && budget.used(kind) + budget.limit(kind).all / 16 > used {
                *self.open_until.lock() = Some(Instant::now() + OPEN_FOR);
                self.serve(kind);
            }
        }
    }

    fn enter(&self, urgency: Urgency, call: WaitingCall) -> Ticket {
        let ticket = Ticket { urgency, number: self.tickets.fetch_add(1, SeqCst) };
        let share = call.permit.share.clone();

        let mut lines = self.lines.lock();
        self.waiting.fetch_add(1, SeqCst);
        match lines.iter_mut().find(|line| Arc::ptr_eq(&line.share, &share)) {
            Some(line) => drop(line.calls.insert(ticket, call)),
            None => lines.push_back(ConnectionLine { share, calls: [(ticket, call)].into() }),
        }
        ticket
    }

    fn leave(&self, share: &Arc<Share>, ticket: Ticket) -> Option<WaitingCall> {
        let mut lines = self.lines.lock();
        let at = lines.iter().position(|line| Arc::ptr_eq(&line.share, share))?;
        let call = lines[at].calls.remove(&ticket)?;
        if lines[at].calls.is_empty() {
            lines.remove(at);
        }
        self.note_departure(&lines);
        Some(call)
    }

    fn note_departure(&self, lines: &VecDeque<ConnectionLine>) {
        let before = self.waiting.fetch_sub(1, SeqCst);
        debug_assert_eq!(before == 1, lines.is_empty(), "a call that is not counted is never served");
    }

    /// Grants the resource to all calls whose turn it is.
    pub(super) fn serve(&self, kind: Kind) {
        while self.len() > 0
            && let Some(WaitingCall { permit, amount, granted, .. }) = self.charge_next(kind)
        {
            // Outside the lock, because a loan that nobody takes serves the queue again.
            let _ = granted.send(Loan { permit, kind, amount });
        }
    }

    /// Removes the next call that may proceed, and charges its amount.
    fn charge_next(&self, kind: Kind) -> Option<WaitingCall> {
        let mut lines = self.lines.lock();
        let mut is_held_up = false;
        let is_open = self.is_open();
        let (at, ticket) = lines.iter().enumerate().find_map(|(at, line)| {
            let mut candidates = line.calls.iter().take(if is_open { usize::MAX } else { 1 });
            let (ticket, _) = candidates.find(|(ticket, call)| {
                let shortage = line.share.shortage(kind, call.amount);
                is_held_up |= shortage == Shortage::OfMember && !is_open;
                shortage == Shortage::None && (!is_held_up || ticket.urgency == Urgency::Passes)
            })?;
            Some((at, *ticket))
        })?;

        let mut line = lines.remove(at)?;
        let call = line.calls.remove(&ticket)?;
        self.grants.fetch_add(1, SeqCst);
        if !line.calls.is_empty() {
            lines.push_back(line);
        }
        call.permit.add(kind, call.amount);
        self.note_departure(&lines);
        Some(call)
    }

    /// Returns whether a call has long been waiting for something that `holder` could free.
    fn is_held_up_by(&self, holder: &Share, kind: Kind) -> bool {
        self.lines.lock().iter().any(|line| {
            let Some((_, call)) = line.calls.first_key_value() else { return false };
            let is_same_connection = std::ptr::eq(&*line.share, holder);
            call.since.elapsed() >= HELD_UP_AFTER
                && (is_same_connection || line.share.shortage(kind, call.amount) == Shortage::OfMember)
        })
    }
}

/// Removes a cancelled call from its queue.
struct Queued<'a> {
    share: &'a Arc<Share>,
    kind: Kind,
    ticket: Ticket,
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        let queue = self.share.budget.queue(self.kind);
        if queue.leave(self.share, self.ticket).is_some() {
            queue.serve(self.kind);
        }
    }
}

impl Share {
    fn shortage(&self, kind: Kind, amount: usize) -> Shortage {
        // Small amounts keep passing, so a call that needs the whole limit cannot wait until nothing at all is in use.
        let fits = |used: usize, limit: usize| used + amount <= limit || used <= limit / 16;
        let own = self.used(kind);

        if self.budget.is_guaranteed(kind, own + amount) {
            Shortage::None
        } else if !fits(own, self.most(kind)) {
            Shortage::OfConnection
        } else if !fits(self.budget.used(kind), self.budget.limit_for(kind, own + amount))
            || self.budget.is_pool_short(kind, own + amount)
        {
            Shortage::OfMember
        } else {
            Shortage::None
        }
    }

    /// Returns whether calls are waiting for something of which this connection has more than its guaranteed amount.
    pub(crate) fn holds_up_others(&self) -> bool {
        let mut held = Kind::all().filter(|kind| self.used(*kind) > self.budget.limit(*kind).sure);
        held.any(|kind| self.budget.queue(kind).is_held_up_by(self, kind))
    }
}

impl BudgetPermit {
    /// Returns the largest amount that may be taken while others wait.
    pub(crate) fn passing_max(&self, kind: Kind) -> usize {
        let limit = self.share.budget.limit(kind);
        limit.sure.max(limit.all / 64)
    }

    /// Reserves `amount` if that is possible now, and fair to those that wait.
    pub(crate) fn try_reserve(&self, kind: Kind, amount: usize) -> bool {
        if kind.is_bytes() && amount <= SMALL_BYTES {
            self.add(kind, amount);
            return true;
        }
        let is_in_turn = self.share.budget.queue(kind).len() == 0 || amount <= self.passing_max(kind);
        is_in_turn && self.take(kind, amount)
    }

    /// Waits until `amount` is reserved, or the per-connection limit if that is less. Dropping the future gives up.
    pub(crate) async fn reserve(self: &Arc<Self>, kind: Kind, amount: usize) -> Loan {
        let amount = amount.min(self.share.most(kind));
        if self.try_reserve(kind, amount) {
            return Loan { permit: self.clone(), kind, amount };
        }
        self.queue_for(kind, amount).await
    }

    /// Like [`BudgetPermit::reserve`], but even a small amount waits while the limit is exceeded.
    pub(crate) async fn queue_for(self: &Arc<Self>, kind: Kind, amount: usize) -> Loan {
        // A call that already holds some of the resource must not wait behind one that waits for that very part.
        let passes = amount <= self.passing_max(kind) || self.taken(kind) > 0;
        let urgency = if passes { Urgency::Passes } else { Urgency::InTurn };
        let (granted, mut loan) = oneshot::channel();

        let queue = self.share.budget.queue(kind);
        let ticket = queue
            .enter(urgency, WaitingCall { permit: self.clone(), amount, since: Instant::now(), granted });
        let _queued = Queued { share: &self.share, kind, ticket };
        queue.serve(kind);
        tokio::select! {
            biased;
            loan = &mut loan => loan.expect("a call leaves the queue only with its loan, or when this future is dropped"),
            never = queue.watch_drain(&self.share.budget, kind), if kind.is_bytes() => match never {},
        }
    }

    /// Returns whether calls are waiting for something that this permit holds.
    pub(crate) fn holds_up_others(&self) -> bool {
        let mut held = Kind::all().filter(|kind| self.taken(*kind) > 0);
        held.any(|kind| self.share.budget.queue(kind).is_held_up_by(&self.share, kind))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use futures_util::future::BoxFuture;

    use super::super::{Budget, KINDS, Kind, Limit};
    use super::*;

    const MB: usize = 1_000_000;
    const KIND: Kind = Kind::AnswerBytes;

    fn connections() -> [Arc<Share>; 3] {
        let budget = Budget::new([Limit { all: 10 * MB, one: 6 * MB, sure: 2 }; KINDS.len()]);
        [(); 3].map(|()| budget.connection().expect("a share"))
    }

    fn call(share: &Arc<Share>, bytes: usize) -> BoxFuture<'static, Loan> {
        let permit = share.permit(Kind::Requests).expect("a permit");
        async move { permit.reserve(KIND, bytes).await }.boxed()
    }

    #[track_caller]
    fn granted(call: BoxFuture<'_, Loan>) -> Loan {
        call.now_or_never().expect("it is granted")
    }

    #[track_caller]
    fn waiting(mut call: BoxFuture<'_, Loan>) -> BoxFuture<'_, Loan> {
        assert!(call.as_mut().now_or_never().is_none(), "it must wait");
        call
    }

    #[tokio::test(start_paused = true)]
    async fn connections_take_turns() {
        let [holder, busy, quiet] = connections();
        let _held = granted(call(&holder, 6 * MB));
        let first = granted(call(&busy, 3 * MB));
        let [second, third] = [(); 2].map(|()| waiting(call(&busy, 3 * MB)));
        let last = waiting(call(&quiet, 3 * MB));

        drop(first);
        drop(granted(second));
        let third = waiting(third);
        drop(granted(last));
        drop(granted(third));
        assert_eq!(holder.budget.usage(KIND).used, 6 * MB);
    }

    #[tokio::test(start_paused = true)]
    async fn only_small_calls_and_holders_pass_a_large_call() {
        let [holder, large, other] = connections();
        let held = granted(call(&holder, 5 * MB));
        let large = waiting(call(&large, 6 * MB));
        let medium = waiting(call(&other, MB));
        granted(call(&other, MB / 10));
        granted(held.permit.reserve(KIND, MB).boxed());

        drop(large);
        granted(medium);
    }

    #[tokio::test(start_paused = true)]
    async fn nobody_waits_behind_a_call_that_waits_for_a_slow_client() {
        let [slow, large, other] = connections();
        let held = granted(call(&slow, 5 * MB));
        let large = waiting(call(&large, 6 * MB));

        tokio::time::timeout(DRAIN_CHECK * 2, call(&other, MB)).await.expect("it passes");
        granted(call(&other, MB));
        drop(held);
        granted(large);
    }

    #[tokio::test(start_paused = true)]
    async fn large_transfers_leave_room_for_small_calls() {
        let [one, other, local] = connections();
        let _held = [granted(call(&one, 5 * MB)), granted(call(&other, 4 * MB))];
        let _last = waiting(call(&other, MB));
        granted(call(&local, MB / 10));
    }

    #[tokio::test(start_paused = true)]
    async fn transfers_of_any_size_leave_room_for_smaller_calls() {
        for bytes in [MB / 20, MB / 4, MB, 5 * MB] {
            let [local, ..] = connections();
            let transfer = || call(&local.budget.connection().expect("a share"), bytes).now_or_never();
            let _held = Vec::from_iter(std::iter::from_fn(transfer));
            granted(call(&local, bytes.min(MB) / 2));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_at_its_own_limit_holds_up_only_itself() {
        let [hog, other, _] = connections();
        let _held = granted(call(&hog, 6 * MB));
        let _more = waiting(call(&hog, MB));
        let _others = granted(call(&other, 3 * MB));

        assert!(!hog.holds_up_others());
        tokio::time::advance(HELD_UP_AFTER).await;
        assert!(hog.holds_up_others() && !other.holds_up_others());
    }
}
