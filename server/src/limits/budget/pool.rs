//! Divides the clients' memory by what is in use, and not by fixed shares.
//!
//! ```text
//!   │ lasting: connections, streams, watchers │ requests │ request bytes │ responses │ waiting calls │ free │
//!   └────────── as much as is open ───────────┴─────────────── parts of what that leaves ──────────────────┘
//! ```
//! What lasts cannot wait for its turn, because those ahead of it may never end. So it is admitted while the pool has room,
//! and the limits of the calls shrink to fit the rest. Calls can wait, so a smaller limit only slows them down.
use super::{Budget, Kind, Limit};

const MIB: usize = 1 << 20;

/// The kinds that a client may hold for ever.
const LASTING: [Kind; 4] = [Kind::Connections, Kind::WatchStreams, Kind::OtherStreams, Kind::Watches];
/// The kinds that end with their call.
const PASSING: [Kind; 3] = [Kind::Requests, Kind::RequestBytes, Kind::AnswerBytes];

/// The memory of all clients together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pool {
    /// Its size.
    pub bytes: usize,
    /// The most that the optional buffers of large reads take of it.
    pub optional_bytes_max: usize,
}

impl Pool {
    /// Returns the limits of a kind in this pool. `whole` are those of the profile, which they never exceed.
    pub(crate) fn limit(self, kind: Kind, whole: Limit) -> Limit {
        let of_percent = |percent: usize| self.bytes / 100 * percent / kind.bytes_of_one();
        if !LASTING.contains(&kind) {
            // One connection gets the same fraction as in the profile, and always enough for one large message.
            let all = passing_max(kind, self.bytes / 100 * UNSHRUNK_PERCENT).min(whole.all);
            let one = (all as f64 / whole.all as f64 * whole.one as f64) as usize;
            return Limit { all, one: one.clamp(passing_min(kind), all), ..whole };
        }

        let all = of_percent(MODEST_PERCENT_MAX).min(whole.all);
        let one = match kind {
            // An API server opens one for each kind of resource, and is often the only client.
            Kind::Connections => all - all / 20,
            _ => of_percent(ONE_CONNECTION_PERCENT),
        };
        Limit { all, one: one.min(whole.one), ..whole }
    }

    /// Returns the memory for waiting calls while nothing lasts.
    pub(crate) fn waiting_bytes_max(self, limits: &[Limit]) -> usize {
        self.waiting_bytes_beside(0, limits)
    }

    fn waiting_bytes_beside(self, lasting_bytes: usize, limits: &[Limit]) -> usize {
        let left_bytes = self.bytes.saturating_sub(lasting_bytes);
        let of_kind =
            |kind: Kind| passing_max(kind, left_bytes).min(limits[kind as usize].all) * kind.bytes_of_one();
        let passing_bytes: usize = PASSING.into_iter().map(of_kind).sum();

        // A tenth stays free, so that no number of calls keeps a new connection out.
        (left_bytes - left_bytes / 10).saturating_sub(passing_bytes).max(self.bytes / 16)
    }
}

/// The limits of calls begin to shrink when less than this share of the pool is left to them.
const UNSHRUNK_PERCENT: usize = 60;
/// The share of the pool that one connection may fill with each kind of stream, and with watchers.
const ONE_CONNECTION_PERCENT: usize = 26;

/// What lasts may fill these shares of the pool. A connection that has much of a kind stops first, so that it keeps no
/// other client out. The amounts that each connection is guaranteed go furthest, so that it can work once it is admitted.
const HEAVY_PERCENT_MAX: usize = 75;
const MODEST_PERCENT_MAX: usize = 90;
const GUARANTEED_PERCENT_MAX: usize = 93;
/// The most that a modest connection has of one kind.
const MODEST_BYTES: usize = 256 << 10;

/// Returns the limit of a passing kind, when what lasts leaves so many bytes.
fn passing_max(kind: Kind, left_bytes: usize) -> usize {
    let sixtieths = match kind {
        Kind::Requests => 8,
        Kind::RequestBytes => 11,
        _ => 21,
    };
    (left_bytes / 60 * sixtieths / kind.bytes_of_one()).max(passing_min(kind))
}

fn passing_min(kind: Kind) -> usize {
    match kind {
        Kind::RequestBytes => 2 * MIB,
        Kind::AnswerBytes => 4 * MIB,
        _ => 1,
    }
}

impl Budget {
    fn lasting_bytes(&self) -> usize {
        LASTING.into_iter().map(|kind| self.used(kind) * kind.bytes_of_one()).sum()
    }

    /// Returns the memory that clients use now, without optional buffers.
    pub(super) fn used_bytes(&self) -> usize {
        let passing_bytes: usize =
            PASSING.into_iter().map(|kind| self.used(kind) * kind.bytes_of_one()).sum();
        self.lasting_bytes() + passing_bytes + self.waiting_bytes()
    }

    /// Returns the member's limit for a kind, beside what lasts now.
    pub(super) fn current_max(&self, kind: Kind) -> usize {
        let all = self.limit(kind).all;
        if !PASSING.contains(&kind) {
            return all;
        }
        passing_max(kind, self.pool.bytes.saturating_sub(self.lasting_bytes())).min(all)
    }

    /// Returns whether what lasts takes more than this share of the pool.
    fn lasts_above(&self, percent: usize) -> bool {
        self.lasting_bytes() > self.pool.bytes / 100 * percent
    }

    /// Returns whether a connection may have `own` of a kind, regardless of what others use of that.
    pub(super) fn is_guaranteed(&self, kind: Kind, own: usize) -> bool {
        own <= self.limit(kind).sure && !(LASTING.contains(&kind) && self.lasts_above(GUARANTEED_PERCENT_MAX))
    }

    /// Returns whether a lasting kind is refused because the member is full, and not only one of its clients.
    pub(super) fn is_full(&self, kind: Kind) -> bool {
        LASTING.contains(&kind)
            && (self.is_pool_short(kind, 0) || self.used(kind) >= self.limit(kind).all / 10 * 9)
    }

    /// Returns whether the pool has no room for a connection to have `own` of a lasting kind.
    pub(super) fn is_pool_short(&self, kind: Kind, own: usize) -> bool {
        // Some keep-alive streams may overdraw the pool, so that watchers never keep a lease from being renewed.
        let may_overdraw = kind == Kind::OtherStreams && self.used(kind) <= self.limit(kind).one / 5;
        if !LASTING.contains(&kind) || may_overdraw {
            return false;
        }

        // A read that runs alone may exceed its limit if the process has none. That keeps no client out.
        let of_kind = |kind: Kind| self.used(kind).min(self.limit(kind).all) * kind.bytes_of_one();
        let call_bytes = PASSING.into_iter().map(of_kind).sum::<usize>() + self.waiting_bytes();

        let is_modest = own * kind.bytes_of_one() <= MODEST_BYTES;
        self.lasts_above(if is_modest { MODEST_PERCENT_MAX } else { HEAVY_PERCENT_MAX })
            || self.lasting_bytes() + call_bytes > self.pool.bytes
    }

    /// Returns the current limit of [`Budget::waiting_bytes`].
    pub(crate) fn waiting_bytes_max(&self) -> usize {
        self.pool.waiting_bytes_beside(self.lasting_bytes(), &self.limits)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::{BudgetPermit, WAITING_CALL_BYTES};
    use super::*;
    use crate::config::Profile;
    use crate::limits::memory::Memory;

    fn budget_of_128_mib() -> Arc<Budget> {
        let memory = Memory::within(Profile::Pi, Some(128 << 20));
        Budget::with_pool(memory.clients, memory.pool)
    }

    /// Opens a connection with one watcher, as an API server does for each kind.
    fn watching(budget: &Arc<Budget>) -> Option<Arc<BudgetPermit>> {
        let stream = budget.connection()?.permit(Kind::WatchStreams)?;
        stream.take(Kind::Watches, 1).then_some(stream)
    }

    fn call(budget: &Arc<Budget>) -> Option<Arc<BudgetPermit>> {
        budget.connection()?.permit(Kind::Requests)
    }

    #[test]
    fn what_lasts_may_fill_the_pool_and_calls_get_the_rest() {
        let budget = budget_of_128_mib();
        let at_first = budget.current_max(Kind::AnswerBytes);
        let reader = call(&budget).expect("admitted");

        let kinds = Vec::from_iter(std::iter::from_fn(|| watching(&budget)));
        assert!(kinds.len() > 3 * 475, "three API servers with 400 CRDs do not fit: {}", kinds.len());
        assert!(!reader.take(Kind::AnswerBytes, at_first / 2) && reader.take(Kind::AnswerBytes, 3 * MIB));
        assert!(reader.take(Kind::RequestBytes, 3 * MIB / 2), "the largest request");
        assert!(budget.used_bytes() <= budget.pool.bytes);

        drop(kinds);
        assert_eq!(budget.current_max(Kind::AnswerBytes), at_first);
    }

    #[test]
    fn other_clients_work_beside_three_api_servers() {
        let budget = budget_of_128_mib();
        let _kinds: Vec<_> = (0..3 * 475).map(|_| watching(&budget).expect("admitted")).collect();

        let other = watching(&budget).expect("admitted");
        assert!(other.take(Kind::Watches, 100) && other.take(Kind::WatchStreams, 10));
        assert!(budget.waiting_bytes_max() >= 500 * WAITING_CALL_BYTES, "a burst of calls would be refused");
    }

    #[test]
    fn clients_that_all_connect_before_they_watch_stay_within_the_pool() {
        let budget = budget_of_128_mib();
        let connections = Vec::from_iter(std::iter::from_fn(|| budget.connection()));
        let streams: Vec<_> =
            connections.iter().filter_map(|share| share.permit(Kind::WatchStreams)).collect();
        assert!(!streams.is_empty() && budget.used_bytes() <= budget.pool.bytes, "{} streams", streams.len());
    }

    #[test]
    fn no_streams_watchers_or_calls_keep_a_new_client_out() {
        for greedy in LASTING.into_iter().chain(PASSING).filter(|kind| *kind != Kind::Connections) {
            let budget = budget_of_128_mib();
            let hogs = [(); 8].map(|()| call(&budget).expect("admitted"));
            for hog in &hogs {
                while hog.take(greedy, if greedy.is_bytes() { 1 << 16 } else { 1 }) {}
            }

            let newcomers = Vec::from_iter(std::iter::from_fn(|| watching(&budget)));
            assert!(newcomers.len() > 100, "{} beside all {greedy:?}", newcomers.len());
            assert!(budget.used_bytes() <= budget.pool.bytes + (16 << 10), "{greedy:?}");
        }
    }

    #[test]
    fn an_optional_buffer_takes_what_is_unused_and_gives_way_at_once() {
        let budget = budget_of_128_mib();
        let reader = call(&budget).expect("admitted");
        let buffer = reader.optional_buffer(usize::MAX, MIB).expect("memory is unused");
        assert!(buffer.len() > 10_000 * 4700, "a page of pods does not fit into {}", buffer.len());
        assert!(reader.optional_buffer(MIB, MIB).is_none(), "nothing is lent twice");

        let few: Vec<_> = (0..10).map(|_| watching(&budget).expect("admitted")).collect();
        assert_eq!(buffer.access(|memory| memory.len()), Some(buffer.len()));
        let many: Vec<_> = (0..100).map(|_| watching(&budget).expect("admitted")).collect();
        assert_eq!((buffer.access(|_| ()), budget.optional_bytes()), (None, 0));
        drop((few, many));
    }

    #[test]
    fn an_optional_buffer_is_reused_until_idle_ones_are_freed() {
        let budget = budget_of_128_mib();
        let reader = call(&budget).expect("admitted");
        let swap_first_byte = |byte: u8| {
            let buffer = reader.optional_buffer(MIB, 0).expect("memory is unused");
            budget.free_idle_buffers();
            buffer.access(|memory| std::mem::replace(&mut memory[0], byte))
        };

        assert_eq!([1, 2].map(swap_first_byte), [Some(0), Some(1)]);
        budget.free_idle_buffers();
        assert_eq!(budget.optional_bytes(), 0);
        assert_eq!(swap_first_byte(3), Some(0));
    }
}
