//! Background work on the engine, which runs concurrently with the writer.
use std::sync::Arc;

use super::current_engine::CurrentEngine;
use crate::engine::{Engine, EngineSize, EngineWork, Part, Readback};
use crate::error::Fatal;
use crate::state_meta;
use crate::types::LogId;

/// Makes the state durable without blocking the writer.
#[derive(Debug)]
pub struct Flusher<E: Engine> {
    pub(super) engine: Arc<CurrentEngine<E>>,
}

impl<E: Engine> Clone for Flusher<E> {
    fn clone(&self) -> Self {
        Flusher { engine: Arc::clone(&self.engine) }
    }
}

impl<E: Engine> Flusher<E> {
    /// Flushes the engine. Returns the last entry that is guaranteed to be durable: the last entry applied before the
    /// call.
    ///
    /// # Errors
    /// `Fatal`. After an error, no data may be assumed to be durable.
    pub fn flush(&self) -> Result<Option<LogId>, Fatal> {
        loop {
            let engine = self.engine.now();
            let applied = state_meta::applied(&engine.view())?;
            match engine.flush() {
                Ok(()) => return Ok(applied),
                // Ignore the error if the engine was replaced in the meantime, because its content is no longer needed.
                Err(_) if !self.engine.is(&engine) => {}
                Err(fatal) => return Err(fatal),
            }
        }
    }

    /// Returns the current sizes of the engine.
    pub fn size(&self) -> EngineSize {
        self.engine.now().size()
    }

    /// Returns the unflushed bytes at which to flush. That is less than the budget while values hardly compress.
    pub fn flush_threshold(&self, budget_bytes: u64) -> u64 {
        self.engine.now().flush_threshold(budget_bytes)
    }

    /// Returns how many more bytes the engine takes after `pending_bytes`, before it stalls writes; `None` while there is
    /// plenty of room.
    pub fn room_bytes(&self, pending_bytes: u64) -> Option<u64> {
        self.engine.now().room_bytes(pending_bytes)
    }

    /// Returns the parts of the database that should be defragmented, one after another. The caller must flush first.
    ///
    /// # Errors
    /// `Fatal`.
    pub fn parts(&self) -> Result<Vec<Part>, Fatal> {
        self.engine.now().parts()
    }

    /// Returns the parts that are worth defragmenting now, because their erased rows waste significant space or time.
    /// Call this every few seconds. If it returns any parts, flush, defragment them, and flush again. Returns no parts
    /// while compaction is still erasing rows, because the same files would otherwise be rewritten several times.
    ///
    /// # Errors
    /// `Fatal`.
    pub fn wasteful_parts(&self) -> Result<Vec<Part>, Fatal> {
        let engine = self.engine.now();
        let view = engine.view();
        if state_meta::is_unfinished(&view)? || !state_meta::is_scrubbed(&view)? {
            return Ok(Vec::new());
        }
        engine.wasteful_parts()
    }

    /// Reclaims the space used by erased rows in a part, while reads and writes continue. Errors are reported by the
    /// next flush, so flush afterwards.
    ///
    /// # Errors
    /// `Fatal`.
    pub fn defragment(&self, part: &Part) -> Result<(), Fatal> {
        self.engine.now().defragment(part)
    }

    /// Starts verifying all durable data by reading it back from the device.
    ///
    /// # Errors
    /// `Fatal`; such an error does not mean that the files are damaged.
    pub fn readback(&self) -> Result<Box<dyn Readback>, Fatal> {
        self.engine.now().readback()
    }

    /// Cancels a running `defragment`, because the store is being closed. Later flushes fail.
    pub fn abandon(&self) {
        self.engine.now().abandon();
    }

    /// Returns the combined background work counters of this engine and its predecessors.
    pub fn work(&self) -> EngineWork {
        self.engine.work()
    }

    /// Like [`Flusher::work`], for [`Engine::compactions`].
    pub fn compactions(&self) -> u64 {
        self.engine.compactions()
    }
}
