//! Holds the current engine, so that its users switch to the new engine when it is replaced.
use std::sync::Arc;

use parking_lot::{RwLock, RwLockReadGuard};

use crate::engine::{Engine, EngineWork};

#[derive(Debug)]
pub(super) struct CurrentEngine<E> {
    now: RwLock<Current<E>>,
}

#[derive(Debug)]
struct Current<E> {
    engine: Arc<E>,
    /// The accumulated work counters of previous engines.
    worked: EngineWork,
    compactions: u64,
}

impl<E: Engine> CurrentEngine<E> {
    pub(super) fn new(engine: E) -> CurrentEngine<E> {
        CurrentEngine {
            now: RwLock::new(Current {
                engine: Arc::new(engine),
                worked: EngineWork::default(),
                compactions: 0,
            }),
        }
    }

    fn read(&self) -> RwLockReadGuard<'_, Current<E>> {
        self.now.read()
    }

    pub(super) fn now(&self) -> Arc<E> {
        Arc::clone(&self.read().engine)
    }

    pub(super) fn is(&self, engine: &Arc<E>) -> bool {
        Arc::ptr_eq(&self.read().engine, engine)
    }

    /// Replaces the engine, and returns the old engine. `work` holds the work counters from building the new engine.
    pub(super) fn replace(&self, engine: Arc<E>, work: EngineWork) -> Arc<E> {
        let mut now = self.now.write();
        // The counters must never decrease, even if the same engine instance is reused with different content.
        let so_far =
            each(each(now.worked, now.engine.work(), u64::saturating_add), work, u64::saturating_add);
        now.worked = each(so_far, engine.work(), u64::saturating_sub);
        now.compactions = (now.compactions + now.engine.compactions()).saturating_sub(engine.compactions());
        std::mem::replace(&mut now.engine, engine)
    }

    /// Returns the combined work counters of this engine and its predecessors.
    pub(super) fn work(&self) -> EngineWork {
        let now = self.read();
        let work = now.engine.work();
        EngineWork { pinned_views: work.pinned_views, ..each(now.worked, work, u64::saturating_add) }
    }

    /// Returns the compactions of this engine and its predecessors.
    pub(super) fn compactions(&self) -> u64 {
        let now = self.read();
        now.compactions + now.engine.compactions()
    }
}

/// Combines the counters pairwise. `pinned_views` is not a counter, so it is excluded.
fn each(one: EngineWork, other: EngineWork, of: fn(u64, u64) -> u64) -> EngineWork {
    EngineWork {
        flush_bytes: of(one.flush_bytes, other.flush_bytes),
        compaction_read_bytes: of(one.compaction_read_bytes, other.compaction_read_bytes),
        compaction_written_bytes: of(one.compaction_written_bytes, other.compaction_written_bytes),
        pinned_views: 0,
    }
}
