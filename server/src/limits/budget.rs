//! Limits how much of a member's memory clients may use, in total and per connection.
//!
//! ```text
//!   Budget (the member) ─┬─ Share (a connection) ─┬─ BudgetPermit (a request or a stream)
//!                        │                        └─ BudgetPermit ─ its bytes, its watches
//!                        └─ Share …
//! ```
//!
//! A permit tracks all resources that its RPC acquires, and releases them on drop. For most resource kinds, each
//! connection has a small guaranteed amount, so a greedy connection cannot starve a quiet one. Total usage is therefore
//! bounded by the global limit (`all`) plus the guaranteed amount (`sure`) of each connection. The number of
//! connections is also limited.
//!
//! All kinds share one amount of memory: see `pool`. A call that does not fit waits: see `queue`.
mod arrivals;
mod calls;
mod elements;
mod optional;
mod pool;
mod queue;
mod standstill;
#[cfg(test)]
mod tests;

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use tokio::sync::Mutex;

use super::refusals::{Exceeded, RefusalCounts};
pub(crate) use calls::{CallClass, WAITING_CALL_BYTES, WaitingCharge};
pub(crate) use elements::{ElementMemory, ElementsRefused};
pub(crate) use optional::OptionalBuffer;
use optional::OptionalBuffers;
pub use pool::Pool;
pub(crate) use queue::SMALL_BYTES;
use queue::WaitQueue;
use standstill::Standstill;

/// The resources that are counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Connections of clients.
    Connections,
    /// Requests in progress, until their response has been sent. Streams are counted separately.
    Requests,
    /// Bytes of requests that have not been handled yet.
    RequestBytes,
    /// Bytes of responses that are being built, or that the client has not read yet.
    AnswerBytes,
    /// Watch streams, and the other calls that wait for changes of keys: locks, campaigns and observed elections.
    WatchStreams,
    /// All other streams: keep-alives, streamed ranges and backups.
    OtherStreams,
    /// Watchers. A watcher with long keys counts as several; see `watch_cost`.
    Watches,
    /// Bytes of the decoded list elements of requests.
    ElementBytes,
}

impl Kind {
    fn all() -> impl Iterator<Item = Kind> {
        KINDS.into_iter().chain([Kind::ElementBytes])
    }

    fn is_bytes(self) -> bool {
        matches!(self, Kind::RequestBytes | Kind::AnswerBytes | Kind::ElementBytes)
    }

    /// Returns the memory used by one item, as measured with `tests/hostile`.
    pub(super) fn bytes_of_one(self) -> usize {
        match self {
            Kind::Connections => 18 << 10,
            Kind::Requests | Kind::OtherStreams => 13 << 10,
            // Includes the data that a stalled stream buffers.
            Kind::WatchStreams => (11 + 2) << 10,
            Kind::Watches => 1 << 10,
            Kind::RequestBytes | Kind::AnswerBytes | Kind::ElementBytes => 1,
        }
    }

    pub(crate) fn exceeded(self) -> Exceeded {
        match self {
            Kind::Connections => Exceeded::Connections,
            Kind::Requests => Exceeded::Requests,
            Kind::RequestBytes | Kind::ElementBytes => Exceeded::RequestBytes,
            Kind::AnswerBytes => Exceeded::AnswerBytes,
            Kind::WatchStreams => Exceeded::WatchStreams,
            Kind::OtherStreams => Exceeded::OtherStreams,
            Kind::Watches => Exceeded::Watches,
        }
    }
}

/// The kinds that a profile limits, in discriminant order (`kind as usize`). [`Kind::ElementBytes`] is a part of the
/// memory for waiting calls.
pub const KINDS: [Kind; 7] = [
    Kind::Connections,
    Kind::Requests,
    Kind::RequestBytes,
    Kind::AnswerBytes,
    Kind::WatchStreams,
    Kind::OtherStreams,
    Kind::Watches,
];

/// The number of kinds.
const RESOURCES: usize = KINDS.len() + 1;

/// The limits for one resource kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    /// The limit for all clients together.
    pub all: usize,
    /// The limit per connection. For [`Kind::Connections`], this is the limit per client address.
    pub one: usize,
    /// The amount guaranteed to each connection, even if the member's budget is exhausted.
    pub sure: usize,
}

/// A watcher costs one additional unit per this many key bytes.
const WATCH_KEY_BYTES: usize = 512;

/// Returns the cost, in [`Kind::Watches`], of a watcher whose keys are `key_bytes` long.
pub(crate) fn watch_cost(key_bytes: usize) -> usize {
    1 + key_bytes / WATCH_KEY_BYTES
}

/// The current usage of one resource kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// The amount in use now.
    pub used: usize,
    /// The limit for all clients together.
    pub max: usize,
    /// Number of refusals since startup.
    pub refused: u64,
}

/// A member's budget.
#[derive(Debug)]
pub struct Budget {
    limits: [Limit; RESOURCES],
    used: [AtomicUsize; RESOURCES],
    queues: [WaitQueue; RESOURCES],
    pool: Pool,
    optional: OptionalBuffers,
    waiting_bytes: AtomicUsize,
    pub(crate) refusals: RefusalCounts,
}

impl Budget {
    /// Creates a budget with a limit for each of [`KINDS`], in that order; `memory` computes them.
    pub fn new(limits: [Limit; KINDS.len()]) -> Arc<Budget> {
        // All limits can be reached at once.
        let bytes: usize =
            KINDS.into_iter().map(|kind| limits[kind as usize].all * kind.bytes_of_one()).sum();
        Budget::with_pool(limits, Pool { bytes: 4 * bytes, optional_bytes_max: 0 })
    }

    /// Like [`Budget::new`], with a limit on the memory of all kinds together.
    pub(crate) fn with_pool(limits: [Limit; KINDS.len()], pool: Pool) -> Arc<Budget> {
        let of_elements = elements::limit(pool.waiting_bytes_max(&limits));
        Arc::new(Budget {
            limits: std::array::from_fn(|at| limits.get(at).copied().unwrap_or(of_elements)),
            used: Default::default(),
            queues: Default::default(),
            pool,
            optional: OptionalBuffers::default(),
            waiting_bytes: AtomicUsize::new(0),
            refusals: RefusalCounts::default(),
        })
    }

    /// Returns the current usage of a resource kind.
    pub fn usage(&self, kind: Kind) -> Usage {
        Usage {
            used: self.used(kind),
            max: self.limit(kind).all,
            refused: self.refusals.total(kind.exceeded()),
        }
    }

    fn used(&self, kind: Kind) -> usize {
        self.used[kind as usize].load(Ordering::SeqCst)
    }

    fn queue(&self, kind: Kind) -> &WaitQueue {
        &self.queues[kind as usize]
    }

    /// Returns the limits for a resource kind.
    pub fn limit(&self, kind: Kind) -> Limit {
        self.limits[kind as usize]
    }

    /// Returns the member's limit for a connection that would use `own`. It must leave as many bytes free as it uses, up to
    /// a tenth. However many slow transfers there are, a call of half their size then still fits.
    fn limit_for(&self, kind: Kind, own: usize) -> usize {
        let all = self.current_max(kind);
        if kind.is_bytes() { all - own.min(all / 10) } else { all }
    }

    /// Returns the share of a new connection; `None` if there are too many connections.
    pub fn connection(self: &Arc<Budget>) -> Option<Arc<Share>> {
        let share = self.connection_anyway();
        let kind = Kind::Connections;
        if self.used(kind) > self.limit(kind).all || self.is_pool_short(kind, 1) {
            self.count_refusal(kind);
            return None;
        }
        Some(share)
    }

    /// Returns the share of a new connection, even if that exceeds the limits.
    pub(crate) fn connection_anyway(self: &Arc<Budget>) -> Arc<Share> {
        self.used[Kind::Connections as usize].fetch_add(1, Ordering::Relaxed);
        self.reclaim_optional();
        Share::new(self.clone(), true)
    }

    /// Counts a refusal.
    pub fn count_refusal(&self, kind: Kind) {
        let Limit { all, one, .. } = self.limit(kind);
        let each = if kind == Kind::Connections { "address" } else { "connection" };
        let mib = self.pool.bytes >> 20;
        let limit = format_args!("{one} per {each}, {all} in total, {mib} MiB for all clients");

        if self.is_full(kind) {
            self.refusals.record_turned_away(kind.exceeded(), limit);
        } else {
            self.refusals.record(kind.exceeded(), limit);
        }
    }

    /// Returns the share for in-process callers. Only the global limits apply to this share.
    pub fn in_process(self: &Arc<Budget>) -> Arc<Share> {
        Share::new(self.clone(), false)
    }
}

/// The part of the budget that one connection is using.
#[derive(Debug)]
pub struct Share {
    budget: Arc<Budget>,
    used: [AtomicUsize; RESOURCES],
    connection: bool,
    waiting_bytes: AtomicUsize,
    /// See [`Share::note_transfer`].
    transfers: AtomicU64,
    /// The sum of its permits' `awaited_bytes`.
    awaited_bytes: AtomicUsize,
    pub(crate) standstill: parking_lot::Mutex<Standstill>,
    /// The calls that were cancelled before they started, and that the flood guard has not counted yet.
    pub(crate) cancelled_calls: AtomicU32,
    /// Held while a call waits for a thread for large reads, so that connections take turns.
    pub(crate) next_read: Mutex<()>,
    /// Held while a call checks a password, for the same reason.
    pub(crate) next_login: Mutex<()>,
}

impl Share {
    fn new(budget: Arc<Budget>, connection: bool) -> Arc<Share> {
        Arc::new(Share {
            budget,
            used: Default::default(),
            connection,
            waiting_bytes: AtomicUsize::new(0),
            transfers: AtomicU64::new(0),
            awaited_bytes: AtomicUsize::new(0),
            standstill: Default::default(),
            cancelled_calls: AtomicU32::new(0),
            next_read: Mutex::new(()),
            next_login: Mutex::new(()),
        })
    }

    fn used(&self, kind: Kind) -> usize {
        self.used[kind as usize].load(Ordering::SeqCst)
    }

    /// Counts and logs a refusal.
    pub(crate) fn refuse(&self, exceeded: Exceeded, limit: impl Display) {
        self.budget.refusals.record(exceeded, limit);
    }

    /// Returns a permit for a request or a stream; `None` if a limit is reached.
    pub fn permit(self: &Arc<Share>, kind: Kind) -> Option<Arc<BudgetPermit>> {
        let permit = BudgetPermit::new(self.clone(), kind);
        let is_granted = permit.take(kind, 1);
        if !is_granted {
            permit.count_refusal(kind);
        }
        is_granted.then(|| Arc::new(permit))
    }

    /// Returns the number of requests and streams in progress on this connection.
    pub fn open_calls(&self) -> usize {
        self.used(Kind::Requests) + self.open_streams()
    }

    /// Returns the number of its calls that may never end.
    pub(crate) fn open_streams(&self) -> usize {
        self.used(Kind::WatchStreams) + self.used(Kind::OtherStreams)
    }

    fn most(&self, kind: Kind) -> usize {
        let Limit { all, one, .. } = self.budget.limit(kind);
        if self.connection { one } else { all }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        debug_assert!(
            Kind::all().all(|it| self.used(it) == 0),
            "a share outlives its permits: {:?}",
            self.used
        );
        debug_assert_eq!(*self.waiting_bytes.get_mut(), 0, "a share outlives its waiting calls");
        debug_assert_eq!(*self.awaited_bytes.get_mut(), 0, "a closed connection awaits no data");
        if self.connection {
            self.budget.used[Kind::Connections as usize].fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// The part of the budget that one request or stream holds. Dropping the permit releases all of it.
#[derive(Debug)]
pub struct BudgetPermit {
    share: Arc<Share>,
    kind: Kind,
    taken: [AtomicUsize; RESOURCES],
    /// Whether the call ends at its client's deadline, so that waiting needs no other timeout.
    pub(crate) has_deadline: AtomicBool,
    /// The request bytes that have their memory but have not arrived. Flow control lets the client send them at once.
    awaited_bytes: AtomicUsize,
    /// The size of a message that waits for its memory.
    pub(crate) wanted_bytes: AtomicUsize,
}

impl BudgetPermit {
    fn new(share: Arc<Share>, kind: Kind) -> BudgetPermit {
        BudgetPermit {
            share,
            kind,
            taken: Default::default(),
            has_deadline: AtomicBool::new(false),
            awaited_bytes: AtomicUsize::new(0),
            wanted_bytes: AtomicUsize::new(0),
        }
    }

    /// Returns the share of the call's connection.
    pub(crate) fn share(&self) -> &Arc<Share> {
        &self.share
    }

    /// Returns a permit for one step of a long stream or request. Dropping the permit releases the step's resources.
    /// The permit starts empty, and does not count as another request or stream.
    pub fn part(&self) -> Arc<BudgetPermit> {
        Arc::new(BudgetPermit::new(self.share.clone(), self.kind))
    }

    /// Returns the kind of request or stream that this permit is for.
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Reserves an additional `amount`. Returns false and reserves nothing if the connection or the member has too
    /// little budget left.
    pub fn take(&self, kind: Kind, amount: usize) -> bool {
        let budget = &self.share.budget;
        let (own, all) = self.add(kind, amount);
        let is_within_limits = own <= self.share.most(kind)
            && all <= budget.limit_for(kind, own)
            && !budget.is_pool_short(kind, own);

        let fits = amount == 0 || budget.is_guaranteed(kind, own) || is_within_limits;
        if !fits {
            self.give(kind, amount);
        }
        fits
    }

    /// Waits until `amount` bytes of additional response memory can be reserved. The amount is capped at the
    /// per-connection limit.
    pub async fn borrow_answer(self: &Arc<BudgetPermit>, amount: usize) -> Loan {
        self.reserve(Kind::AnswerBytes, amount).await
    }

    /// Reserves response memory for an optional cache: as much of `wanted` as leaves half of the per-connection limit, and
    /// at least `needed`, to others. Fails if another request is waiting.
    pub(crate) fn borrow_spare(self: &Arc<BudgetPermit>, wanted: usize, needed: usize) -> Option<Loan> {
        let budget = &self.share.budget;
        let limit = self.most(Kind::AnswerBytes).min(budget.limit_for(Kind::AnswerBytes, usize::MAX));
        let bytes = limit.checked_sub(budget.used(Kind::AnswerBytes) + needed.max(limit / 2))?.min(wanted);
        let is_taken = !self.others_wait() && self.take(Kind::AnswerBytes, bytes);
        is_taken.then(|| self.loan_of_taken(Kind::AnswerBytes, bytes))
    }

    /// Reserves `bytes` of additional response memory even if that exceeds the limits, because the memory is already
    /// allocated.
    pub fn borrow_anyway(self: &Arc<BudgetPermit>, bytes: usize) -> Loan {
        self.add(Kind::AnswerBytes, bytes);
        self.loan_of_taken(Kind::AnswerBytes, bytes)
    }

    /// Returns a guard that releases `amount`, which the caller has already taken.
    pub(crate) fn loan_of_taken(self: &Arc<BudgetPermit>, kind: Kind, amount: usize) -> Loan {
        Loan { permit: self.clone(), kind, amount }
    }

    /// Counts a refusal for `kind`.
    pub fn count_refusal(&self, kind: Kind) {
        self.share.budget.count_refusal(kind);
    }

    /// Reserves an additional `amount` until the permit is dropped, even if that exceeds the limits.
    pub fn take_anyway(&self, kind: Kind, amount: usize) {
        self.add(kind, amount);
    }

    /// Adds `amount`. Returns the new usage of the connection and of the member.
    fn add(&self, kind: Kind, amount: usize) -> (usize, usize) {
        let n = kind as usize;
        let budget = &self.share.budget;
        self.taken[n].fetch_add(amount, Ordering::Relaxed);
        let own = self.share.used[n].fetch_add(amount, Ordering::Relaxed) + amount;
        let all = budget.used[n].fetch_add(amount, Ordering::Relaxed) + amount;
        budget.reclaim_optional();
        (own, all)
    }

    /// Releases `amount`. Several callers may share a permit, so each must track its own amount, preferably with a
    /// [`Loan`].
    pub fn give(&self, kind: Kind, amount: usize) {
        let n = kind as usize;
        let budget = &self.share.budget;
        let held = self.taken[n].fetch_sub(amount, Ordering::Relaxed);
        debug_assert!(amount <= held, "a permit releases {amount} of {kind:?}, but holds {held}");

        // Either a call that enters the queue sees these changes, or `serve` sees that call.
        self.share.used[n].fetch_sub(amount, Ordering::SeqCst);
        budget.used[n].fetch_sub(amount, Ordering::SeqCst);
        budget.queue(kind).serve(kind);
    }

    /// Returns how much of a resource kind this permit holds.
    pub fn taken(&self, kind: Kind) -> usize {
        self.taken[kind as usize].load(Ordering::Relaxed)
    }

    /// Returns the per-connection limit for a resource kind.
    pub fn most(&self, kind: Kind) -> usize {
        self.share.most(kind)
    }

    /// Returns the amount of a resource kind that is guaranteed to the connection.
    pub fn sure(&self, kind: Kind) -> usize {
        self.share.budget.limit(kind).sure
    }

    /// Returns whether a request is waiting for response memory.
    pub fn others_wait(&self) -> bool {
        self.share.budget.queue(Kind::AnswerBytes).len() > 0
    }
}

impl Drop for BudgetPermit {
    fn drop(&mut self) {
        self.await_bytes(0);
        for kind in Kind::all() {
            let taken = self.taken(kind);
            if taken > 0 {
                self.give(kind, taken);
            }
        }
    }
}

/// A part of the budget that is reserved through a permit. Dropping this guard releases it.
#[derive(Debug)]
pub struct Loan {
    permit: Arc<BudgetPermit>,
    kind: Kind,
    amount: usize,
}

impl Loan {
    /// Returns the number of bytes.
    pub fn bytes(&self) -> usize {
        self.amount
    }

    /// Shrinks the reservation to `bytes`, and releases the rest.
    pub fn shrink(&mut self, bytes: usize) {
        let spare = self.amount.saturating_sub(bytes);
        if spare > 0 {
            self.amount -= spare;
            self.permit.give(self.kind, spare);
        }
    }

    /// Changes the reservation to `bytes`, unless that needs more than is available now.
    pub(crate) fn resize(&mut self, bytes: usize) -> bool {
        self.shrink(bytes);
        let fits = self.permit.try_reserve(self.kind, bytes - self.amount);
        if fits {
            self.amount = bytes;
        }
        fits
    }

    /// Returns bytes that keep as much of a reservation as they need, until they are dropped.
    pub(crate) fn attach(mut loan: Option<Loan>, bytes: Bytes) -> Bytes {
        loan.iter_mut().for_each(|loan| loan.shrink(bytes.len()));
        Bytes::from_owner(ChargedBytes { bytes, _loan: loan })
    }

    /// Keeps the reservation until the permit is dropped.
    pub(crate) fn keep(mut self) {
        self.amount = 0;
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        self.shrink(0);
    }
}

struct ChargedBytes {
    bytes: Bytes,
    _loan: Option<Loan>,
}

impl AsRef<[u8]> for ChargedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
