//! The engine that the process uses, selected at startup.
use bytes::Bytes;

#[cfg(feature = "rocks")]
use super::rocks::{Rocks, RocksCursor, RocksView};
use super::{
    Batch, Bounded, Cursor, Engine, EngineSize, EngineWork, Family, InOrder, Part, Read, Readback, RecordRow,
    Span,
    mem::{Mem, MemCursor, MemView},
};
use crate::error::Fatal;

/// An engine.
#[derive(Clone, Debug)]
pub enum AnyEngine {
    /// The in-memory engine.
    Mem(Mem),
    /// RocksDB.
    #[cfg(feature = "rocks")]
    Rocks(Rocks),
}

/// A pinned view of an [`AnyEngine`].
#[derive(Clone, Debug)]
pub enum AnyView {
    /// A view of the in-memory engine.
    Mem(MemView),
    /// A view of RocksDB.
    #[cfg(feature = "rocks")]
    Rocks(RocksView),
}

/// A position in an [`AnyView`].
pub enum AnyCursor<'a> {
    /// A position in the in-memory engine.
    Mem(MemCursor<'a>),
    /// A position in RocksDB.
    #[cfg(feature = "rocks")]
    Rocks(RocksCursor<'a>),
}

/// Calls the same method on either engine.
macro_rules! either {
    ($any:expr, $kind:ident, $each:ident => $call:expr) => {
        match $any {
            $kind::Mem($each) => $call,
            #[cfg(feature = "rocks")]
            $kind::Rocks($each) => $call,
        }
    };
}

impl From<Mem> for AnyEngine {
    fn from(mem: Mem) -> Self {
        AnyEngine::Mem(mem)
    }
}

#[cfg(feature = "rocks")]
impl From<Rocks> for AnyEngine {
    fn from(rocks: Rocks) -> Self {
        AnyEngine::Rocks(rocks)
    }
}

impl AnyEngine {
    /// Retires the engine because another one has replaced it. Its files are removed when the last view is dropped.
    pub(crate) fn retire(&self) {
        match self {
            AnyEngine::Mem(_) => {}
            #[cfg(feature = "rocks")]
            AnyEngine::Rocks(engine) => engine.retire(),
        }
    }
}

impl Engine for AnyEngine {
    type View = AnyView;

    fn write(&self, batch: Batch) -> Result<(), Fatal> {
        either!(self, AnyEngine, engine => engine.write(batch))
    }

    fn write_in_order<T, E: From<Fatal>>(
        &self,
        family: Family,
        write: impl FnOnce(&mut dyn InOrder) -> Result<T, E>,
    ) -> Result<T, E> {
        either!(self, AnyEngine, engine => engine.write_in_order(family, write))
    }

    fn view(&self) -> AnyView {
        match self {
            AnyEngine::Mem(engine) => AnyView::Mem(engine.view()),
            #[cfg(feature = "rocks")]
            AnyEngine::Rocks(engine) => AnyView::Rocks(engine.view()),
        }
    }

    fn flush(&self) -> Result<(), Fatal> {
        either!(self, AnyEngine, engine => engine.flush())
    }

    fn size(&self) -> EngineSize {
        either!(self, AnyEngine, engine => engine.size())
    }

    fn flush_threshold(&self, budget_bytes: u64) -> u64 {
        either!(self, AnyEngine, engine => engine.flush_threshold(budget_bytes))
    }

    fn room_bytes(&self, pending_bytes: u64) -> Option<u64> {
        either!(self, AnyEngine, engine => engine.room_bytes(pending_bytes))
    }

    fn parts(&self) -> Result<Vec<Part>, Fatal> {
        either!(self, AnyEngine, engine => engine.parts())
    }

    fn wasteful_parts(&self) -> Result<Vec<Part>, Fatal> {
        either!(self, AnyEngine, engine => engine.wasteful_parts())
    }

    fn defragment(&self, part: &Part) -> Result<(), Fatal> {
        either!(self, AnyEngine, engine => engine.defragment(part))
    }

    fn readback(&self) -> Result<Box<dyn Readback>, Fatal> {
        either!(self, AnyEngine, engine => engine.readback())
    }

    fn abandon(&self) {
        either!(self, AnyEngine, engine => engine.abandon())
    }

    fn work(&self) -> EngineWork {
        either!(self, AnyEngine, engine => engine.work())
    }

    fn compactions(&self) -> u64 {
        either!(self, AnyEngine, engine => engine.compactions())
    }
}

impl Read for AnyView {
    type Cursor<'a> = AnyCursor<'a>;

    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, Fatal> {
        either!(self, AnyView, view => view.get(family, key))
    }

    fn get_many<K: AsRef<[u8]>>(&self, family: Family, keys: &[K]) -> Result<Vec<Option<Bytes>>, Fatal> {
        either!(self, AnyView, view => view.get_many(family, keys))
    }

    fn get_records(&self, rows: &[RecordRow]) -> Result<Vec<Option<Bytes>>, Fatal> {
        either!(self, AnyView, view => view.get_records(rows))
    }

    fn visit_records<E: From<Fatal>>(
        &self,
        rows: &[RecordRow],
        visit: impl FnMut(usize, Option<&[u8]>) -> Result<(), E>,
    ) -> Result<(), E> {
        either!(self, AnyView, view => view.visit_records(rows, visit))
    }

    fn expect_records(&self, rows: &[RecordRow]) {
        either!(self, AnyView, view => view.expect_records(rows));
    }

    fn note_superseded(&self, row: RecordRow) {
        either!(self, AnyView, view => view.note_superseded(row));
    }

    fn cursor_in(&self, span: Span) -> Bounded<AnyCursor<'_>> {
        match self {
            AnyView::Mem(view) => view.cursor_in(span).map(AnyCursor::Mem),
            #[cfg(feature = "rocks")]
            AnyView::Rocks(view) => view.cursor_in(span).map(AnyCursor::Rocks),
        }
    }

    fn erased_rows(&self, span: Span) -> Result<u64, Fatal> {
        either!(self, AnyView, view => view.erased_rows(span))
    }
}

impl Cursor for AnyCursor<'_> {
    fn seek(&mut self, key: &[u8]) -> Result<(), Fatal> {
        either!(self, AnyCursor, cursor => cursor.seek(key))
    }

    fn seek_back(&mut self, key: &[u8]) -> Result<(), Fatal> {
        either!(self, AnyCursor, cursor => cursor.seek_back(key))
    }

    fn next(&mut self) -> Result<(), Fatal> {
        either!(self, AnyCursor, cursor => cursor.next())
    }

    fn prev(&mut self) -> Result<(), Fatal> {
        either!(self, AnyCursor, cursor => cursor.prev())
    }

    fn row(&self) -> Option<(&[u8], &[u8])> {
        either!(self, AnyCursor, cursor => cursor.row())
    }
}
