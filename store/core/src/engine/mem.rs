//! The in-memory engine. It uses two persistent (copy-on-write) maps, so creating a view only increments two reference
//! counts.
//!
//! The engine models power failures: `durable` is the state at the last flush, and [`Mem::crash`] reverts to that
//! state. Clones share the engine. A test can therefore keep a clone after passing the engine to a store, and use the
//! clone to simulate a crash or an automatic flush.
//!
//! Invariant: `durable` is always an earlier state of `live`, and never contains a partial batch.
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdMap;
use parking_lot::Mutex;

use super::{
    Batch, Bounded, Change, Cursor, Engine, EngineSize, EngineWork, Family, Part, Read, Readback, Span,
};
use crate::error::Fatal;

type Rows = OrdMap<Bytes, Bytes>;

/// An in-memory engine.
#[derive(Clone, Debug, Default)]
pub struct Mem {
    state: Arc<Mutex<MemState>>,
}

#[derive(Debug, Default)]
struct MemState {
    live: MemView,
    durable: MemView,
    unflushed_bytes: u64,
    flushed_bytes: u64,
    /// Number of batches remaining until the engine flushes automatically.
    flush_behind: Option<u64>,
}

impl MemState {
    fn flush(&mut self) {
        self.durable = self.live.clone();
        self.flushed_bytes += std::mem::take(&mut self.unflushed_bytes);
    }

    fn count_batch(&mut self) {
        match self.flush_behind {
            None => {}
            Some(0) => {
                self.flush_behind = None;
                self.flush();
            }
            Some(more) => self.flush_behind = Some(more - 1),
        }
    }
}

/// A pinned view of a [`Mem`].
#[derive(Clone, Debug, Default)]
pub struct MemView {
    rev: Rows,
    idx: Rows,
    /// Bytes of the keys and values of all rows.
    bytes: u64,
}

impl Mem {
    /// Returns an empty engine.
    pub fn new() -> Self {
        Self::default()
    }

    /// Simulates a power cut: everything since the last flush is lost. Earlier views stay readable.
    pub fn crash(&self) {
        let mut state = self.state.lock();
        state.live = state.durable.clone();
        state.unflushed_bytes = 0;
    }

    /// Returns a separate engine with the durable state, as it would be after a power cut now. Later writes to this
    /// engine do not change it.
    pub fn survivor(&self) -> Mem {
        let durable = self.state.lock().durable.clone();
        let state = MemState { live: durable.clone(), durable, ..MemState::default() };
        Mem { state: Arc::new(Mutex::new(state)) }
    }

    /// Atomically replaces both the live and the durable state with those of `other`.
    pub(super) fn take_over(&self, other: &Mem) {
        let (live, durable, unflushed_bytes) = {
            let other = other.state.lock();
            (other.live.clone(), other.durable.clone(), other.unflushed_bytes)
        };
        let mut state = self.state.lock();
        state.live = live;
        state.durable = durable;
        state.unflushed_bytes = unflushed_bytes;
    }

    /// Schedules a single automatic flush, which happens after `batches` + 1 more batches.
    pub fn flush_behind(&self, batches: u64) {
        self.state.lock().flush_behind = Some(batches);
    }
}

impl Engine for Mem {
    type View = MemView;

    fn write(&self, batch: Batch) -> Result<(), Fatal> {
        let mut state = self.state.lock();
        let mut next = state.live.clone();
        let mut written_bytes = 0;
        for change in batch.changes {
            written_bytes += row_bytes(&change.key, change.value.as_deref().unwrap_or_default());
            next.apply(change);
        }

        state.unflushed_bytes += written_bytes;
        state.live = next;
        state.count_batch();
        Ok(())
    }

    fn view(&self) -> MemView {
        self.state.lock().live.clone()
    }

    fn flush(&self) -> Result<(), Fatal> {
        self.state.lock().flush();
        Ok(())
    }

    fn size(&self) -> EngineSize {
        let state = self.state.lock();
        EngineSize {
            total_bytes: state.live.bytes,
            in_use_bytes: state.live.bytes,
            index_bytes: state.live.bytes,
            unflushed_bytes: state.unflushed_bytes,
            unflushed_index_bytes: 0,
        }
    }

    fn work(&self) -> EngineWork {
        EngineWork { flush_bytes: self.state.lock().flushed_bytes, ..EngineWork::default() }
    }

    /// Erased rows take no space in memory.
    fn parts(&self) -> Result<Vec<Part>, Fatal> {
        Ok(Vec::new())
    }

    fn defragment(&self, _: &Part) -> Result<(), Fatal> {
        Ok(())
    }

    /// There are no files to read.
    fn readback(&self) -> Result<Box<dyn Readback>, Fatal> {
        Ok(Box::new(NoFiles))
    }

    fn abandon(&self) {}
}

struct NoFiles;

impl Readback for NoFiles {
    fn step(&mut self, _: usize) -> Result<Option<usize>, Fatal> {
        Ok(None)
    }
}

impl MemView {
    fn rows(&self, family: Family) -> &Rows {
        match family {
            Family::Rev => &self.rev,
            Family::Idx => &self.idx,
        }
    }

    fn apply(&mut self, change: Change) {
        let rows = match change.family {
            Family::Rev => &mut self.rev,
            Family::Idx => &mut self.idx,
        };
        if let Some(old) = rows.get(change.key.as_ref()) {
            self.bytes -= row_bytes(&change.key, old);
        }

        match change.value {
            Some(value) => {
                self.bytes += row_bytes(&change.key, &value);
                rows.insert(change.key, value);
            }
            None => {
                rows.remove(change.key.as_ref());
            }
        }
    }
}

fn row_bytes(key: &[u8], value: &[u8]) -> u64 {
    (key.len() + value.len()) as u64
}

impl Read for MemView {
    type Cursor<'a> = MemCursor<'a>;

    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, Fatal> {
        Ok(self.rows(family).get(key).cloned())
    }

    fn cursor_in(&self, span: Span) -> Bounded<MemCursor<'_>> {
        Bounded::filtered(MemCursor { rows: self.rows(span.family), at: None }, span)
    }
}

/// A position in one column family of a [`MemView`]. Each cursor move is a lookup in the tree.
#[derive(Debug)]
pub struct MemCursor<'a> {
    rows: &'a Rows,
    at: Option<(&'a Bytes, &'a Bytes)>,
}

impl Cursor for MemCursor<'_> {
    fn seek(&mut self, key: &[u8]) -> Result<(), Fatal> {
        self.at = self.rows.get_next(key);
        Ok(())
    }

    fn seek_back(&mut self, key: &[u8]) -> Result<(), Fatal> {
        self.at = self.rows.get_prev(key);
        Ok(())
    }

    fn next(&mut self) -> Result<(), Fatal> {
        if let Some((key, _)) = self.at {
            let after = (Bound::Excluded(key.as_ref()), Bound::Unbounded);
            self.at = self.rows.range::<_, [u8]>(after).next();
        }
        Ok(())
    }

    fn prev(&mut self) -> Result<(), Fatal> {
        if let Some((key, _)) = self.at {
            let before = (Bound::Unbounded, Bound::Excluded(key.as_ref()));
            self.at = self.rows.range::<_, [u8]>(before).next_back();
        }
        Ok(())
    }

    fn row(&self) -> Option<(&[u8], &[u8])> {
        self.at.map(|(key, value)| (key.as_ref(), value.as_ref()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(engine: &Mem, key: &'static str) {
        let change = Change { family: Family::Idx, key: key.into(), value: Some(Bytes::new()) };
        engine.write(Batch { changes: vec![change] }).expect("it is written");
    }

    fn has(engine: &Mem, key: &str) -> bool {
        engine.view().get(Family::Idx, key.as_bytes()).expect("it is read").is_some()
    }

    #[test]
    fn it_flushes_by_itself_once_and_where_it_is_told() {
        let engine = Mem::new();
        engine.flush_behind(1);
        ["a", "b", "c"].into_iter().for_each(|key| write(&engine, key));
        let survivor = engine.survivor();
        assert_eq!(["a", "b", "c"].map(|key| has(&survivor, key)), [true, true, false]);
        write(&survivor, "d");
        assert!(has(&engine, "c") && !has(&engine, "d"));
    }
}
