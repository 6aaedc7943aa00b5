//! Bounds the memory of decoded requests.
//!
//! An element of a list, such as an operation of a transaction, can have two bytes on the wire and hundreds in memory. So
//! a request's elements are counted before it is decoded, and charged to the pool of waiting calls.
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{Share, WaitingCharge};
use crate::error::NotNow;
use crate::limits::refusals::Exceeded;

/// The memory of an operation as a message, as the store's type, and with its result in both forms.
const ELEMENT_BYTES: usize = 512;
/// This many elements are part of the fixed cost of a call.
const FREE_ELEMENTS: usize = 16;

/// Lets requests with many elements wait for each other, so that a burst of them does not exhaust the pool.
#[derive(Debug)]
pub(super) struct ElementLimit {
    /// The limit for one request.
    one_max: usize,
    /// The limit for several requests together. A larger one runs alone.
    together_max: usize,
    free: Arc<Semaphore>,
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
    _turn: OwnedSemaphorePermit,
}

impl ElementLimit {
    pub(super) fn of_pool(pool_bytes: usize) -> ElementLimit {
        let one_max = (pool_bytes / 2 / ELEMENT_BYTES).min(u32::MAX as usize);
        let together_max = one_max / 4;
        ElementLimit { one_max, together_max, free: Arc::new(Semaphore::new(together_max)) }
    }
}

impl Share {
    /// Waits for the memory of so many elements. Returns `None` if they need none.
    pub(crate) async fn reserve_elements(
        self: &Arc<Share>,
        elements: usize,
    ) -> Result<Option<ElementMemory>, ElementsRefused> {
        if elements <= FREE_ELEMENTS {
            return Ok(None);
        }
        let ElementLimit { one_max, together_max, free } = &self.budget.elements;
        if elements > *one_max {
            self.refuse(Exceeded::RequestBytes, format_args!("{one_max} operations or other list elements"));
            return Err(ElementsRefused::TooMany);
        }

        let turn = free.clone().acquire_many_owned(elements.min(*together_max) as u32).await;
        let turn = turn.expect("the semaphore is never closed");
        let mut charge = WaitingCharge::new(self.clone());
        charge.set(elements * ELEMENT_BYTES).map_err(ElementsRefused::NotNow)?;
        Ok(Some(ElementMemory { _charge: charge, _turn: turn }))
    }
}
