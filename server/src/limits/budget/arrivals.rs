//! Tracks the outstanding request data of a connection, and its progress.
use std::sync::atomic::Ordering::Relaxed;

use super::{BudgetPermit, Share};

impl Share {
    /// Records that a large request or response of this connection has made progress.
    pub(crate) fn note_transfer(&self) {
        self.transfers.fetch_add(1, Relaxed);
    }

    pub(in crate::limits) fn transfers(&self) -> u64 {
        self.transfers.load(Relaxed)
    }

    /// Returns whether one of its calls has the memory for a message, and waits for the data.
    pub(crate) fn awaits_data(&self) -> bool {
        self.awaited_bytes.load(Relaxed) > 0
    }
}

impl BudgetPermit {
    /// Sets how many request bytes have their memory, but have not arrived.
    pub(crate) fn await_bytes(&self, bytes: usize) {
        let before = self.awaited_bytes();
        if bytes != before {
            self.awaited_bytes.store(bytes, Relaxed);
            self.share.awaited_bytes.fetch_add(bytes.wrapping_sub(before), Relaxed);
        }
        if bytes < before {
            self.share.standstill.lock().end();
        }
    }

    pub(crate) fn awaited_bytes(&self) -> usize {
        self.awaited_bytes.load(Relaxed)
    }
}
