//! Reads the records of a page in the order in which they are stored, which is that of their revisions.
//!
//! Records that lie close together are read with a cursor. Scattered ones are looked up in sorted batches, which costs
//! about two thirds of a seek each. Both bypass the record cache, from which a list would only evict the records that are
//! read often.
use super::history::no_record;
use crate::codec::rows;
use crate::engine::{Bounded, Cursor, Read, RecordRow};
use crate::error::Fatal;
use crate::types::Revision;

/// From this many records on, a read is a list: its blocks are not cached, and the engine may read its files ahead.
const MANY_RECORDS: usize = 256;
/// Up to this many rows ahead, the steps of a cursor are cheaper than a lookup.
const STEPS_MAX: i64 = 3;

/// Limits the records that are in memory at a time. Their size is not known in advance, so it is assumed to be that of
/// the largest record so far.
#[derive(Default)]
pub(super) struct BatchSize {
    records: usize,
    largest_bytes: usize,
}

impl BatchSize {
    const RECORDS_MAX: usize = 64;
    const BYTES_MAX: usize = 1 << 20;

    /// Returns the number of records for the next batch.
    pub(super) fn records_max(&self) -> usize {
        // The first batches are small, so that one small record does not hide many large ones.
        (Self::BYTES_MAX / self.largest_bytes.max(1)).min(4 * self.records).clamp(1, Self::RECORDS_MAX)
    }

    /// Notes the size of a record that was read.
    pub(super) fn note(&mut self, record_bytes: usize) {
        self.records += 1;
        self.largest_bytes = self.largest_bytes.max(record_bytes);
    }
}

/// Takes the records of a page, in any order. A record's place is its position in the page.
pub(super) trait RecordSink {
    type Error: From<Fatal>;

    /// Returns how many of the first places are still wanted. The number may fall, but never rises.
    fn places(&self) -> usize;

    /// Takes the encoded record of the revision `at`.
    fn take(&mut self, place: usize, at: Revision, record: &[u8]) -> Result<(), Self::Error>;
}

/// Gives `sink` the records of live versions.
pub(super) fn read_records<R: Read, S: RecordSink>(
    read: &R,
    revisions: &[Revision],
    sink: &mut S,
) -> Result<(), S::Error> {
    let mut order: Vec<usize> = (0..revisions.len()).collect();
    order.sort_unstable_by_key(|place| revisions[*place]);
    let Some(newest) = order.last().map(|place| revisions[*place]) else { return Ok(()) };

    let is_list = revisions.len() >= MANY_RECORDS;
    if is_list {
        read.expect_records(&rows_of(revisions, &order));
    }

    let mut unread = order.into_iter();
    let mut batch_size = BatchSize::default();
    let mut cursor = None;
    loop {
        let wanted = unread.by_ref().filter(|place| *place < sink.places());
        let batch: Vec<usize> = wanted.take(batch_size.records_max()).collect();
        if batch.is_empty() {
            return Ok(());
        }

        let mut give = |place: usize, record: Option<&[u8]>| {
            let record = record.ok_or_else(|| no_record(revisions[place]))?;
            batch_size.note(record.len());
            if place < sink.places() { sink.take(place, revisions[place], record) } else { Ok(()) }
        };

        if is_list && !is_dense(revisions, &batch) {
            read.visit_records(&rows_of(revisions, &batch), |at, record| give(batch[at], record))?;
        } else {
            let cursor = cursor.get_or_insert_with(|| RecordCursor::new(read, newest, is_list));
            for place in batch {
                give(place, cursor.move_to(revisions[place])?)?;
            }
        }
    }
}

fn rows_of(revisions: &[Revision], places: &[usize]) -> Vec<RecordRow> {
    places.iter().map(|place| rows::record_row(revisions[*place])).collect()
}

/// Returns whether the records at these places are, on average, no more than two rows apart.
fn is_dense(revisions: &[Revision], places: &[usize]) -> bool {
    let steps: i64 = places.array_windows().map(|[from, to]| steps(revisions[*from], revisions[*to])).sum();
    steps <= 2 * places.len() as i64
}

/// Estimates the steps from one record to a later one. The number of records in the revisions between them is unknown.
fn steps(from: Revision, to: Revision) -> i64 {
    if from.main == to.main { to.sub - from.sub } else { to.main - from.main + to.sub }
}

/// Moves forward through the records.
struct RecordCursor<C> {
    rows: Bounded<C>,
    at: Option<Revision>,
}

impl<C: Cursor> RecordCursor<C> {
    fn new<'a, R>(read: &'a R, newest: Revision, is_list: bool) -> Self
    where
        R: Read<Cursor<'a> = C> + 'a,
    {
        let span = rows::history_span(Revision::default(), newest.main);
        RecordCursor { rows: read.cursor_in(if is_list { span.read_once() } else { span }), at: None }
    }

    fn move_to(&mut self, at: Revision) -> Result<Option<&[u8]>, Fatal> {
        let name = rows::record_row(at);
        let is_before = |rows: &Bounded<C>| rows.row().is_some_and(|(row, _)| row < &name[..]);

        if self.at.replace(at).is_some_and(|last| steps(last, at) <= STEPS_MAX) {
            for _ in 0..STEPS_MAX {
                if is_before(&self.rows) {
                    self.rows.next()?;
                }
            }
        }
        if self.rows.row().is_none_or(|(row, _)| row != name) {
            self.rows.seek(&name)?;
        }
        Ok(self.rows.row().filter(|(row, _)| *row == name).map(|(_, record)| record))
    }
}
