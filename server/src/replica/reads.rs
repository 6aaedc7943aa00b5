//! Reads that stay within the memory budget.
//!
//! The size of a response is not known in advance, so a read reserves memory incrementally. If the budget is exhausted,
//! the read aborts and releases its memory. It then waits in a queue until twice the memory it needed is free, and
//! retries. While the read's connection exceeds its share of the budget, the read waits outside the queue. If other
//! reads are already queued, a new read is granted only the guaranteed per-connection minimum. It therefore aborts
//! early instead of wasting time on a response that cannot fit.
//!
//! A read whose response exceeds the per-connection limit runs exclusively. It waits until other reads have released
//! enough memory, and then reserves what it needs while they wait. If the member has a memory limit, such a read is
//! rejected. It is better to read large ranges in chunks: see `client::range_stream`.
use std::cell::Cell;
use std::sync::{Arc, Weak};

use bramble_store::error::ReadError;
use bramble_store::store::{AnswerBudget, Reply};
use bramble_store::types::{KeyValue, OpReply, RangeEnd, RangeRequest};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::state::{ReplicaState, View};
use crate::error::{Error, NotNow};
use crate::limits::blocking_pool::BlockingPool;
use crate::limits::budget::{BudgetPermit, Kind};

/// A response is briefly held in memory twice: as the records read from the store, and in encoded form.
pub(crate) const COPIES: usize = 2;
/// Maximum response size: Go clients reject larger messages.
const ANSWER_BYTES_MAX: usize = i32::MAX as usize;
/// A range request may run on an async thread only if its limit is at most this many records.
const SMALL_LIMIT: i64 = 16;
/// Size of a read's first memory reservation. Each later reservation is twice as large as the previous one.
const STEP_BYTES_MIN: usize = 4 << 10;
/// The largest single reservation of a read.
const STEP_BYTES_MAX: usize = 1 << 20;

/// Where a read runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Size {
    /// On the async thread of the caller, unless it needs the disk.
    Small,
    /// On a thread of the pool.
    Large,
}

impl Size {
    /// Returns `Small` for reads of a bounded part of the store: one key, or the first few keys of a range in key order
    /// at the newest revision. Any other read may have to scan the whole range regardless of its limit, for example to
    /// count the keys.
    pub(crate) fn of(request: &RangeRequest) -> Size {
        let few = (1..=SMALL_LIMIT).contains(&request.limit);
        let now = request.revision <= 0;
        if request.range.end == RangeEnd::Single || (few && now && request.ends_at_limit()) {
            Size::Small
        } else {
            Size::Large
        }
    }
}

/// How to handle a response above the per-connection limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Larger {
    /// Run the read exclusively, while no other large read is running.
    Alone,
    /// Reject the read, because the caller has a fallback.
    Refused,
}

/// The memory that one read has reserved from the budget.
struct ReadBudget {
    permit: Arc<BudgetPermit>,
    asked: Cell<usize>,
    granted: Cell<usize>,
    /// Maximum number of bytes that the read may reserve.
    most: usize,
    /// Whether the read may exceed the budget if it has to.
    alone: bool,
    demand: Demand,
}

/// Tracks whether a read should continue, which requires that its caller is still waiting and the node has not
/// cancelled it.
#[derive(Clone)]
struct Demand {
    caller: Weak<()>,
    end: CancellationToken,
}

impl Demand {
    fn until(end: &CancellationToken, caller: &Arc<()>) -> Demand {
        Demand { caller: Arc::downgrade(caller), end: end.clone() }
    }

    fn lasts(&self) -> bool {
        self.caller.strong_count() > 0 && !self.end.is_cancelled()
    }
}

impl ReadBudget {
    fn more(&self, bytes: usize) -> bool {
        if bytes == 0 {
            return self.demand.lasts();
        }
        self.asked.set(self.asked.get() + bytes);
        let (needed, granted) = (self.asked.get() * COPIES, self.granted.get());
        if needed <= granted {
            return true;
        }
        if needed > self.most {
            return false;
        }
        let exactly = needed - granted;
        let step = exactly.max(granted.clamp(STEP_BYTES_MIN, STEP_BYTES_MAX));
        for step in [step, exactly] {
            if self.demand.lasts() && self.permit.take(Kind::AnswerBytes, step) {
                self.granted.set(granted + step);
                return true;
            }
        }
        let continues = self.alone && self.demand.lasts();
        if continues {
            self.permit.take_anyway(Kind::AnswerBytes, exactly);
            self.granted.set(granted + exactly);
        }
        continues
    }

    /// Keeps the memory that the response needs and releases the rest; releases everything if there is no response.
    fn settle(&self, answered: bool) {
        let needed = if answered { self.asked.get() * COPIES } else { 0 };
        self.permit.give(Kind::AnswerBytes, self.granted.get() - needed);
    }
}

/// Where a read runs, how much memory it may use, and its deadline for acquiring a thread.
#[derive(Clone, Copy, Debug)]
struct Attempt {
    size: Size,
    most: usize,
    alone: bool,
    deadline: Instant,
}

/// The result of an attempt: the response, or the bytes requested so far when the budget ran out.
type Attempted<T> = Result<Result<T, usize>, ReadError>;

fn within<T>(
    budget: &ReadBudget,
    view: &View,
    read: impl FnOnce(&View, AnswerBudget<'_>) -> Result<Option<T>, ReadError>,
) -> Attempted<T> {
    let answer = read(view, &|bytes| budget.more(bytes));
    budget.settle(matches!(answer, Ok(Some(_))));
    Ok(answer?.ok_or(budget.asked.get()))
}

/// Reads the state of the replica.
pub(crate) struct Reads {
    state: Arc<ReplicaState>,
    /// Threads for large reads and responses.
    pub(crate) pool: BlockingPool,
    /// One thread for reads of the whole history. Such reads take minutes, so they run sequentially.
    pub(crate) scans: BlockingPool,
    /// Whether a response may exceed the per-connection limit. False if the member has a memory limit: the remaining
    /// memory is needed elsewhere, and the process is killed if it exceeds the memory limit.
    pub(crate) may_exceed: bool,
}

impl Reads {
    pub(super) fn new(
        state: Arc<ReplicaState>,
        pool: BlockingPool,
        scans: BlockingPool,
        may_exceed: bool,
    ) -> Reads {
        Reads { state, pool, scans, may_exceed }
    }

    /// Reads from `view`, or from a newer view if the read had to wait for memory.
    pub(crate) async fn read<T, R>(
        &self,
        permit: &Arc<BudgetPermit>,
        view: View,
        size: Size,
        larger: Larger,
        read: R,
    ) -> Result<T, Error>
    where
        T: Send + 'static,
        R: Fn(&View, AnswerBudget<'_>) -> Result<Option<T>, ReadError> + Clone + Send + 'static,
    {
        let deadline = self.state.deadline();
        let most = if permit.others_wait() { permit.sure(Kind::AnswerBytes) } else { usize::MAX };
        let first = Attempt { size, most, alone: false, deadline };
        let needed = match self.attempt(permit, view, first, read.clone()).await? {
            Ok(answer) => return Ok(answer),
            Err(needed) => needed,
        };
        // The read may have been aborted because the node is stopping.
        self.state.alive()?;
        let too_many = || {
            permit.count_refusal(Kind::AnswerBytes);
            NotNow::TooManyRequests
        };
        let most = permit.most(Kind::AnswerBytes);
        let may_be_larger = larger == Larger::Alone && self.may_exceed;
        let (mut needed, mut turn) = (needed * COPIES, None);
        loop {
            let alone = may_be_larger && needed > most && needed / COPIES <= ANSWER_BYTES_MAX;
            if needed > most && !alone {
                permit.count_refusal(Kind::AnswerBytes);
                return Err(NotNow::AnswerTooLarge { bytes: needed / COPIES, max: most / COPIES }.into());
            }
            let first = permit.turn(turn.take(), needed.saturating_mul(2), deadline).await;
            turn = Some(first.ok_or_else(too_many)?);
            let most = if alone { COPIES * ANSWER_BYTES_MAX } else { usize::MAX };
            let again = Attempt { size: Size::Large, most, alone, deadline };
            match self.attempt(permit, self.state.view()?, again, read.clone()).await? {
                Ok(answer) => return Ok(answer),
                Err(reached) => needed = needed.max(reached * COPIES),
            }
        }
    }

    async fn attempt<T, R>(
        &self,
        permit: &Arc<BudgetPermit>,
        view: View,
        Attempt { size, most, alone, deadline }: Attempt,
        read: R,
    ) -> Result<Result<T, usize>, Error>
    where
        T: Send + 'static,
        R: Fn(&View, AnswerBudget<'_>) -> Result<Option<T>, ReadError> + Send + 'static,
    {
        let caller = Arc::new(());
        let demand = Demand::until(&self.state.closed, &caller);
        let permit = permit.clone();
        let read = move |view: &View| {
            let budget = ReadBudget {
                permit: permit.clone(),
                asked: Cell::new(0),
                granted: Cell::new(0),
                most,
                alone,
                demand: demand.clone(),
            };
            within(&budget, view, &read)
        };
        let ended = match size {
            Size::Small => self.state.lookups.run(&view, read).await?,
            Size::Large => self.run(deadline, move || read(&view)).await?,
        };
        ended.map_err(|error| self.state.read_error(error))
    }

    /// Runs a large read on the thread pool, which has one thread per CPU, subject to a minimum and a maximum.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        deadline: Instant,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, NotNow> {
        let thread = timeout_at(deadline, self.pool.one()).await.map_err(|_| NotNow::TooManyRequests)??;
        if self.state.closed.is_cancelled() { Err(NotNow::Stopped) } else { thread.work(work).await }
    }

    /// Scans all or much of the history on a separate thread, because a scan may take minutes and must not delay other
    /// reads. Scans run one at a time. To cancel the scan, the budget callback passed to `read` returns false.
    pub(crate) async fn scan<T: Send + 'static>(
        &self,
        view: View,
        read: impl FnOnce(&View, AnswerBudget<'_>) -> Result<Option<T>, ReadError> + Send + 'static,
    ) -> Result<T, Error> {
        let thread = self.scans.one().await?;
        self.state.alive()?;
        let caller = Arc::new(());
        // The read is aborted as soon as shutdown begins, because it would take too long to finish.
        let demand = Demand::until(&self.state.stop, &caller);
        let read = thread.work(move || read(&view, &|_| demand.lasts())).await?;
        read.map_err(|error| self.state.read_error(error))?.ok_or(NotNow::Stopped.into())
    }

    /// Waits until all reads in the pools have finished. Call this after [`ReplicaState::close`], which makes running
    /// reads finish soon and prevents new reads.
    pub(crate) async fn ended(&self) {
        self.scans.close().await;
        self.pool.close().await;
        self.state.lookups.close().await;
    }
}

/// Returns a command's reply if there is enough memory for its records; otherwise `Reply::LeftOut`.
pub(super) fn keep(permit: &BudgetPermit, reply: Reply) -> Reply {
    let (revision, bytes) = match &reply {
        Reply::LeftOut { revision } => (*revision, None),
        Reply::Put(put) => (put.revision, Some(put.prev_kv.as_ref().map_or(0, KeyValue::memory_bytes))),
        Reply::Delete(delete) => {
            (delete.revision, Some(delete.prev_kvs.iter().map(KeyValue::memory_bytes).sum()))
        }
        Reply::Txn(txn) => (txn.revision, Some(txn.replies.iter().map(op_bytes).sum())),
        // All other replies are small.
        _ => return reply,
    };
    if bytes.is_some_and(|bytes| permit.take(Kind::AnswerBytes, bytes * COPIES)) {
        return reply;
    }
    permit.count_refusal(Kind::AnswerBytes);
    Reply::LeftOut { revision }
}

fn op_bytes(reply: &OpReply) -> usize {
    match reply {
        OpReply::Range(range) => range.kvs.iter().map(KeyValue::memory_bytes).sum(),
        OpReply::Put(put) => put.prev_kv.as_ref().map_or(0, KeyValue::memory_bytes),
        OpReply::Delete(delete) => delete.prev_kvs.iter().map(KeyValue::memory_bytes).sum(),
        OpReply::Txn(txn) => txn.replies.iter().map(op_bytes).sum(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bramble_store::types::{Detail, KeyRange, RevisionFilter, SortOrder, SortTarget};

    use super::*;
    use crate::config::Profile;
    use crate::limits::budget::Budget;
    use crate::limits::memory::Memory;

    fn all(limit: i64) -> RangeRequest {
        RangeRequest { limit, ..RangeRequest::new(KeyRange::all()) }
    }

    #[test]
    fn what_looks_at_a_few_keys_is_read_on_the_spot() {
        let one = RangeRequest::new(KeyRange::single("k"));
        let ascending = RangeRequest { order: SortOrder::Ascend, ..all(16) };
        // As in etcd, a read without an order only sorts the records within the limit.
        let unordered = RangeRequest { target: SortTarget::Mod, ..all(16) };
        let keys = RangeRequest { detail: Detail::KeysOnly, ..all(1) };
        for request in [one.clone(), RangeRequest { revision: 7, ..one }, ascending, unordered, keys, all(1)]
        {
            assert_eq!(Size::of(&request), Size::Small, "{request:?}");
        }
    }

    #[test]
    fn what_may_look_at_all_keys_leaves_the_async_threads() {
        let first = |target| RangeRequest { order: SortOrder::Ascend, target, ..all(1) };
        let last = RangeRequest { order: SortOrder::Descend, ..all(1) };
        let filter = RevisionFilter { max_create: 7, ..RevisionFilter::default() };
        let count = RangeRequest { detail: Detail::CountOnly, ..all(0) };
        let (filtered, older) = (RangeRequest { filter, ..all(1) }, RangeRequest { revision: 7, ..all(1) });
        let oldest = [SortTarget::Create, SortTarget::Mod, SortTarget::Version, SortTarget::Value].map(first);
        for request in oldest.into_iter().chain([last, filtered, older, count, all(0), all(17)]) {
            assert_eq!(Size::of(&request), Size::Large, "{request:?}");
        }
    }

    #[tokio::test]
    async fn a_read_aborts_early_while_others_wait_for_memory() {
        let budget = Budget::new(Memory::of(Profile::Pi).clients);
        let permit = budget.in_process().permit(Kind::Requests).expect("a permit");
        let caller = Arc::new(());
        let read_budget = |most| {
            let demand = Demand::until(&CancellationToken::new(), &caller);
            let (asked, granted) = (Cell::new(0), Cell::new(0));
            ReadBudget { permit: permit.clone(), asked, granted, most, alone: false, demand }
        };
        let sure = permit.sure(Kind::AnswerBytes);
        let deadline = Instant::now() + Duration::from_secs(20);
        let in_line = permit.turn(None, 1, deadline).await;
        assert!(in_line.is_some() && !permit.others_wait(), "there is room");
        drop(in_line);
        let most = permit.most(Kind::AnswerBytes);
        assert!(permit.take(Kind::AnswerBytes, most));
        let second = budget.connection().expect("a connection").permit(Kind::Requests).expect("a permit");
        // Long enough for the checks below to run first on a busy machine.
        let soon = Instant::now() + Duration::from_millis(500);
        {
            let mut waits = std::pin::pin!(second.turn(None, most, soon));
            assert!(tokio::time::timeout(Duration::from_millis(10), &mut waits).await.is_err());
            assert!(permit.others_wait(), "the first in the line finds none");
            assert!(waits.await.is_none(), "its time is over");
        }
        assert!(!permit.others_wait(), "it has left the line");
        permit.give(Kind::AnswerBytes, most);
        let late = read_budget(sure);
        assert!(late.more(sure / COPIES), "that much nobody can take from it");
        assert!(!late.more(1), "though there is room");
        late.settle(false);
        assert!(read_budget(usize::MAX).more(sure), "who stands in line takes what there is");
    }
}
