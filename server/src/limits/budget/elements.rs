//! Bounds the memory of decoded requests.
//!
//! An element of a list, such as an operation of a transaction, can have two bytes on the wire and hundreds in memory. So
//! a request's elements are counted before it is decoded, and charged to the pool of waiting calls. Requests wait for
//! their part of it in the same way as for any other resource, so that a burst of them does not exhaust the pool.
use super::{BudgetPermit, Kind, Limit, Loan, WaitingCharge};
use crate::error::NotNow;
use crate::limits::refusals::Exceeded;

/// The memory of an operation as a message, as the store's type, and with its result in both forms.
const ELEMENT_BYTES: usize = 512;
/// This many elements are part of the fixed cost of a call.
const FREE_ELEMENTS: usize = 16;

/// Returns the limits of [`Kind::ElementBytes`]. A request that needs more than its connection's limit counts as that
/// much, so two of them never run at once.
pub(super) fn limit(waiting_bytes_max: usize) -> Limit {
    let all = waiting_bytes_max / 8;
    Limit { all, one: all / 5 * 3, sure: 2 * FREE_ELEMENTS * ELEMENT_BYTES }
}

/// Why a request's elements get no memory.
#[derive(Debug)]
pub(crate) enum ElementsRefused {
    TooMany,
    NotNow(NotNow),
}

/// The memory of a request's elements. Dropping it releases that.
#[derive(Debug)]
pub(crate) struct ElementMemory {
    _charge: WaitingCharge,
    _turn: Loan,
}

impl BudgetPermit {
    /// Waits for the memory of so many elements. Returns `None` if they need none.
    pub(crate) async fn reserve_elements(
        &self,
        elements: usize,
    ) -> Result<Option<ElementMemory>, ElementsRefused> {
        if elements <= FREE_ELEMENTS {
            return Ok(None);
        }

        let share = &self.share;
        let one_max = share.budget.pool.waiting_bytes_max(&share.budget.limits) / 2 / ELEMENT_BYTES;
        if elements > one_max {
            share.refuse(Exceeded::RequestBytes, format_args!("{one_max} operations or other list elements"));
            return Err(ElementsRefused::TooMany);
        }

        // Few calls come here, so the future of each need not have room for the wait.
        let bytes = elements * ELEMENT_BYTES;
        let turn = Box::pin(self.part().reserve(Kind::ElementBytes, bytes)).await;
        let mut charge = WaitingCharge::new(share.clone());
        charge.set(bytes).map_err(ElementsRefused::NotNow)?;
        Ok(Some(ElementMemory { _charge: charge, _turn: turn }))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::super::tests::with_waiting_bytes;
    use super::*;

    /// Returns a call on each of so many connections. The pool holds 8,192 elements, and 1,024 may be decoded at once.
    fn calls<const COUNT: usize>() -> [std::sync::Arc<BudgetPermit>; COUNT] {
        let budget = with_waiting_bytes(Limit { all: 100, one: 100, sure: 1 }, 8192 * ELEMENT_BYTES);
        [(); COUNT]
            .map(|()| budget.connection().and_then(|share| share.permit(Kind::Requests)).expect("a permit"))
    }

    fn at_once(call: &BudgetPermit, elements: usize) -> Option<ElementMemory> {
        call.reserve_elements(elements).now_or_never()?.expect("not refused")
    }

    #[tokio::test(start_paused = true)]
    async fn connections_that_keep_their_elements_do_not_block_smaller_requests() {
        let [first, second, other] = calls();
        let mut held = Vec::from_iter(std::iter::from_fn(|| at_once(&first, 128)));
        assert!(at_once(&other, 128).is_some());

        held.extend(std::iter::from_fn(|| at_once(&second, 128)));
        let mut waiting = Box::pin(second.reserve_elements(128));
        assert!(waiting.as_mut().now_or_never().is_none());
        assert!(at_once(&other, 20).is_some());

        drop(held);
        assert!(waiting.now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn the_largest_requests_run_one_after_the_other() {
        let [one, other] = calls();
        let held = at_once(&one, 4096).expect("granted");
        assert!(at_once(&other, 4096).is_none());

        drop(held);
        assert!(at_once(&other, 4096).is_some());
        assert!(matches!(other.reserve_elements(4097).await, Err(ElementsRefused::TooMany)));
    }
}
