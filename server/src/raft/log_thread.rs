//! The thread that writes and syncs the log.
//!
//! Other threads queue operations. The log thread takes the whole queue, encodes it as one batch, writes and flushes
//! once, and then runs the callbacks (group commit). Meanwhile the next batch accumulates. So a slow device gets larger
//! batches automatically. Only the engine may go first: see `engine_turn`. Any wait for more writers happens before Raft
//! gets the writes: see `gathering`.
//!
//! In a single-member cluster, a task on the Raft thread performs the group commit for appends: see `single_member`.
//!
//! Invariants:
//! - only the holder of the [`LogWriter`] takes operations from the queue;
//! - operations are executed in submission order (votes and entries share one log);
//! - no operation is reported as done before the flush that covers it;
//! - after the first failure nothing is written, and no operation is reported as done.
//!
//! The queue is bounded by the bytes of pending proposals (see `replica::proposals`) and, on a follower, by how much
//! the leader pipelines.
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bramble_core::command::Entry;
use bramble_core::error::Fatal;
use bramble_core::log::{Flushed, Log, Reader, Recovered, Usage, Vote};
use bramble_core::seams::Clock;
use bramble_core::types::LogId;
use bytes::Bytes;
use futures_util::FutureExt;
use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::engine_turn::EngineDemand;
use super::single_member::Executor;
use super::tail::Tail;
use super::types::TypeConfig;
use crate::failure::Failure;
use crate::metrics::LogMeter;
use crate::threads::{Notifier, Thread, Threads};

/// Bytes of zeros preallocated per step while the queue is empty.
const FILL_STEP_BYTES: u64 = 256 << 10;
/// Pause between preallocation steps, so that a slow SD card is not kept busy.
const FILL_PAUSE: Duration = Duration::from_millis(20);
/// Minimum interval between checks for free space and new segments. Once the ring buffer is zero-filled, these checks
/// are triggered by writes.
const CHECK_RING_EVERY: Duration = Duration::from_secs(5);
/// The log is sealed after being idle for this long. The seal is a record which proves that the last batch was synced.
const SEAL_AFTER: Duration = Duration::from_secs(60);
/// So few bytes add little to the time of a flush, even on a slow card.
const LIGHT_BATCH_BYTES: u64 = 32 << 10;

type LogOpResult<T> = oneshot::Sender<io::Result<T>>;

/// The kind of write that the log thread is about to perform when it requests a note (a wear counter checkpoint).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Occasion {
    /// A write of log frames that a caller is waiting for.
    Frames,
    /// A write that seals the log, because the log has become idle or is being closed.
    Seal,
    /// No write, because the log is already sealed. Recording a wear counter checkpoint would require an extra write.
    Nothing,
}

/// Returns the wear counter checkpoint to write, if any. The callback runs on the write path, so it must not block.
pub(crate) type Notes = Box<dyn Fn(Occasion) -> Option<Bytes> + Send>;

/// An operation on the log.
pub(super) enum LogOp {
    Append(Vec<Entry>, IOFlushed<TypeConfig>),
    Vote(Vote, LogOpResult<()>),
    Truncate(Option<LogId>),
    Purge(LogId),
    Durable(LogId),
}

/// The log as seen by readers, including data that has not been flushed yet.
pub(super) struct VisibleLog {
    pub(super) tail: Tail,
    pub(super) vote: Option<Vote>,
    pub(super) last: Option<LogId>,
    pub(super) purged: Option<LogId>,
    pub(super) committed: Option<LogId>,
}

/// Usage statistics of the log, for admission control, status and tests.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LogCounts {
    /// The used space and the total size of the log's ring buffer.
    pub usage: Usage,
    /// Number of flushes since startup.
    pub flushes: u64,
    /// Number of entries appended since startup.
    pub entries: u64,
    /// Total size of the frames written by those flushes, in bytes.
    pub bytes: u64,
    /// The start time of the disk I/O in progress, according to the log's clock.
    pub waits_since: Option<Duration>,
}

struct SharedLogState {
    ops: Vec<LogOp>,
    /// Whether the log thread must execute the queued operations. If false, they are left for [`write_in_place`].
    for_thread: bool,
    /// The newest committed id that is not in the log yet. It is written with the next batch.
    committed: Option<LogId>,
    /// The same for [`SharedLog::note_victory`].
    victory: Option<Vote>,
    visible: VisibleLog,
    closing: bool,
    counts: LogCounts,
    /// How long the last batch with a flush took. Other batches say nothing about the disk.
    write_time: Duration,
    /// The same for the last batch of at most [`LIGHT_BATCH_BYTES`], or for a quicker one since.
    flush_time: Duration,
    /// The entry up to which the log must be purged to have room; `None` if it has room.
    purge_for_room: Option<LogId>,
}

impl SharedLogState {
    fn note_write(&mut self, bytes: u64, took: Duration) {
        self.write_time = took;
        if bytes <= LIGHT_BATCH_BYTES || took < self.flush_time {
            self.flush_time = took;
        }
    }

    fn note_usage(&mut self, log: &Log) {
        self.counts.usage = log.usage();
        self.purge_for_room = purge_for_room(log);
    }
}

/// The log state that is shared with other threads.
pub(super) struct SharedLog {
    state: Mutex<SharedLogState>,
    /// `None` before the thread runs, and after the log was closed or has failed.
    /// Poisoned by a panic in the middle of a write, after which nothing more may be written.
    writer: std::sync::Mutex<Option<LogWriter>>,
    notifier: Arc<dyn Notifier>,
    /// Wakes [`write_in_place`].
    in_place: Notify,
    pub(super) engine: EngineDemand,
    failure: Failure,
    reader: Reader,
    meter: LogMeter,
}

impl SharedLog {
    pub(super) fn new(
        log: &Log,
        recovered: &Recovered,
        tail: Tail,
        notifier: Arc<dyn Notifier>,
        failure: Failure,
        meter: LogMeter,
    ) -> Arc<SharedLog> {
        let visible = VisibleLog {
            tail,
            vote: recovered.vote,
            last: recovered.last,
            purged: recovered.purged,
            committed: recovered.committed,
        };

        let counts = LogCounts { usage: log.usage(), ..LogCounts::default() };
        let state = SharedLogState {
            ops: Vec::new(),
            for_thread: false,
            committed: None,
            victory: None,
            visible,
            closing: false,
            counts,
            write_time: Duration::ZERO,
            flush_time: Duration::ZERO,
            purge_for_room: purge_for_room(log),
        };

        let state = Mutex::new(state);
        let reader = log.reader();
        let writer = std::sync::Mutex::new(None);
        let in_place = Notify::new();
        let engine = EngineDemand::default();
        Arc::new(SharedLog { state, writer, notifier, in_place, engine, failure, reader, meter })
    }

    /// Reads or modifies the readers' view of the log.
    pub(super) fn visible<T>(&self, access: impl FnOnce(&mut VisibleLog) -> T) -> T {
        access(&mut self.state.lock().visible)
    }

    /// Queues an operation for the log thread, and updates the readers' view under the same lock.
    pub(super) fn submit(&self, op: LogOp, update: impl FnOnce(&mut VisibleLog)) {
        self.submit_to(Executor::Thread, op, update);
    }

    /// Like `submit`, but queues the operation for the given executor. Each executor also runs any operations queued
    /// for the other executor.
    pub(super) fn submit_to(&self, executor: Executor, op: LogOp, update: impl FnOnce(&mut VisibleLog)) {
        let mut state = self.state.lock();
        if state.closing {
            drop(state);
            let failure = self.failure.wait().now_or_never();
            return fail_op(
                op,
                &failure.map_or("the log is closed".to_owned(), |failure| failure.to_string()),
            );
        }

        update(&mut state.visible);
        state.ops.push(op);
        state.for_thread |= executor == Executor::Thread;
        drop(state);
        match executor {
            Executor::Thread => self.notifier.ring(),
            Executor::InPlace => self.in_place.notify_one(),
        }
    }

    /// Records the id of the newest committed entry. The id is written with the next batch and causes no extra write.
    pub(super) fn note_committed(&self, committed: LogId) {
        let mut state = self.state.lock();
        state.committed = Some(committed);
        state.visible.committed = Some(committed);
    }

    /// Records that the candidate of the durable vote has won, and returns false if `vote` says anything else. The victory is
    /// written before the next entries, and causes no write of its own, which saves an election two of its six flushes.
    ///
    /// A crash may lose it, and that is safe. The durable vote already keeps this member from voting again in that term, and
    /// a member that restarts never leads the same term again.
    pub(super) fn note_victory(&self, vote: Vote) -> bool {
        let mut state = self.state.lock();
        let is_victory = vote.committed && state.visible.vote == Some(Vote { committed: false, ..vote });
        if is_victory {
            state.victory = Some(vote);
            state.visible.vote = Some(vote);
        }
        is_victory
    }

    /// Returns a reader for entries that are no longer in memory. It may read the disk.
    pub(super) fn reader(&self) -> Reader {
        self.reader.clone()
    }

    fn note_waiting(&self, since: Option<Duration>) {
        self.state.lock().counts.waits_since = since;
    }

    /// Returns how long the log has been waiting for the disk; zero if it is idle.
    pub(super) fn wait_time(&self, clock: &dyn Clock) -> Duration {
        self.counts().waits_since.map_or(Duration::ZERO, |since| clock.now().saturating_sub(since))
    }

    /// Returns how long a flush takes at present, without the time for its bytes.
    pub(super) fn flush_time(&self) -> Duration {
        self.state.lock().flush_time
    }

    /// Returns how long a write takes at present.
    pub(super) fn write_time(&self, clock: &dyn Clock) -> Duration {
        let previous = self.state.lock().write_time;
        previous.max(self.wait_time(clock))
    }

    /// Returns the entry up to which the log must be purged to have room; `None` if it has room.
    pub(super) fn purge_for_room(&self) -> Option<LogId> {
        self.state.lock().purge_for_room
    }

    pub(super) fn counts(&self) -> LogCounts {
        self.state.lock().counts
    }

    /// Tells the thread to seal the log and exit.
    pub(super) fn close(&self) {
        self.state.lock().closing = true;
        self.notifier.ring();
    }

    /// Waits until the thread may have work. Returns whether the wait timed out.
    fn wait(&self, pause: Duration) -> bool {
        let state = self.state.lock();
        let has_work = state.for_thread || state.closing;
        let has_ops = !state.ops.is_empty();
        drop(state);
        if has_ops && !has_work {
            // Wake the `write_in_place` task, which may have failed to lock the writer.
            self.in_place.notify_one();
        }
        !has_work && !self.notifier.wait(pause)
    }

    /// Leaves the disk to the engine. An election and a shutdown do not wait for that.
    fn wait_for_engine(&self, turn: Duration, clock: &dyn Clock) {
        let end = clock.now() + turn;
        while let Some(left) = end.checked_sub(clock.now()) {
            let state = self.state.lock();
            let is_urgent = state.closing || state.ops.iter().any(|op| matches!(op, LogOp::Vote(..)));
            drop(state);

            if is_urgent || !self.engine.needs_disk() || !self.notifier.wait(left) {
                return;
            }
        }
    }

    /// Dequeues all operations if at least one of them is for this executor.
    fn take(&self, executor: Executor) -> LogOpBatch {
        let mut state = self.state.lock();
        let takes = std::mem::take(&mut state.for_thread) || state.closing || executor == Executor::InPlace;
        let ops = if takes { std::mem::take(&mut state.ops) } else { Vec::new() };
        let committed = if ops.is_empty() { None } else { state.committed.take() };
        let victory = if ops.is_empty() { None } else { state.victory.take() };
        LogOpBatch { ops, committed, victory, closing: state.closing }
    }

    fn fail(&self, fatal: &Fatal) {
        self.failure.trip_fatal(fatal);
        let ops = {
            let mut state = self.state.lock();
            state.closing = true;
            std::mem::take(&mut state.ops)
        };
        for op in ops {
            fail_op(op, &fatal.to_string());
        }
    }
}

struct LogOpBatch {
    ops: Vec<LogOp>,
    committed: Option<LogId>,
    victory: Option<Vote>,
    closing: bool,
}

/// The callbacks that are waiting for a flush.
#[derive(Default)]
struct FlushWaiters {
    appends: Vec<IOFlushed<TypeConfig>>,
    votes: Vec<LogOpResult<()>>,
}

impl FlushWaiters {
    fn complete(self, failed: Option<&Fatal>) {
        let result = || match failed {
            None => Ok(()),
            Some(fatal) => Err(io::Error::other(fatal.to_string())),
        };
        for append in self.appends {
            append.io_completed(result());
        }
        for vote in self.votes {
            let _ = vote.send(result());
        }
    }
}

/// The log, and the state of its idle-time work: zero-filling and sealing.
struct LogWriter {
    log: Log,
    clock: Arc<dyn Clock>,
    notes: Notes,
    /// When the ring buffer was last found to be fully zero-filled; `None` if it may need more zero-filling.
    filled_at: Option<Duration>,
    sealed: bool,
    last_write: Duration,
    /// Whether `write_in_place` has written while the log thread slept.
    written_in_place: bool,
    /// The time that the last batch owes to the engine.
    engine_turn: Duration,
}

impl LogWriter {
    fn idle_for(&self) -> Duration {
        self.clock.now().saturating_sub(self.last_write)
    }

    /// Spare segments are given back when the disk needs their space, which may be so without any write to the log.
    fn has_spares(&self) -> bool {
        self.log.usage().has_spares
    }

    /// Returns how long the thread may sleep.
    fn pause(&self) -> Duration {
        match self.filled_at {
            None => FILL_PAUSE,
            Some(_) if self.has_spares() => CHECK_RING_EVERY,
            Some(_) if self.sealed => SEAL_AFTER,
            Some(_) => SEAL_AFTER.saturating_sub(self.idle_for()).max(FILL_PAUSE),
        }
    }

    /// Executes the batch. If the batch is empty, does idle work instead: seals the log if a seal is due, or else
    /// preallocates space with zeros if `may_fill` is set. Returns whether the log stays open.
    fn step(&mut self, shared: &SharedLog, batch: LogOpBatch, may_fill: bool) -> bool {
        let now = self.clock.now();
        let closing = batch.closing;
        shared.note_waiting(Some(now));
        let done = if !batch.ops.is_empty() {
            let is_full = shared.counts().usage.disk_full;
            self.filled_at.take_if(|at| is_full || now.saturating_sub(*at) >= CHECK_RING_EVERY);
            self.sealed = false;
            self.last_write = now;
            attach_note(&mut self.log, &self.notes, Occasion::Frames);
            write_batch(&mut self.log, shared, batch).map(|flushed| {
                if let Some(flushed) = flushed {
                    let took = self.clock.now().saturating_sub(now);
                    shared.state.lock().note_write(flushed.bytes, took);
                    self.engine_turn = shared.engine.turn_after(flushed.bytes, took);
                }
            })
        } else if closing || (!self.sealed && self.idle_for() >= SEAL_AFTER) {
            self.sealed = true;
            let occasion = if self.log.is_sealed() { Occasion::Nothing } else { Occasion::Seal };
            attach_note(&mut self.log, &self.notes, occasion);
            self.log.seal()
        } else if may_fill && (self.filled_at.is_none() || self.has_spares()) {
            let filled = self.log.fill_ahead(FILL_STEP_BYTES);
            shared.state.lock().note_usage(&self.log);
            filled.map(|more| self.filled_at = (!more).then_some(now))
        } else {
            Ok(())
        };
        shared.note_waiting(None);
        done.inspect_err(|fatal| shared.fail(fatal)).is_ok() && !(closing && self.sealed)
    }
}

/// Starts the log thread.
pub(super) fn spawn(
    threads: &dyn Threads,
    log: Log,
    shared: &Arc<SharedLog>,
    clock: Arc<dyn Clock>,
    notes: Notes,
) -> io::Result<Box<dyn Thread>> {
    let for_thread = shared.clone();
    shared.failure.spawn_essential(threads, "log", move || run(log, &for_thread, clock, notes))
}

/// Runs the log thread until the log is closed or fails.
pub(super) fn run(log: Log, shared: &SharedLog, clock: Arc<dyn Clock>, notes: Notes) {
    let last_write = clock.now();
    let writer = LogWriter {
        log,
        clock: clock.clone(),
        notes,
        filled_at: None,
        sealed: false,
        last_write,
        written_in_place: false,
        engine_turn: Duration::ZERO,
    };
    let mut pause = writer.pause();
    let slot = || shared.writer.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    shared.meter.begin();
    *slot() = Some(writer);

    loop {
        let timed_out = shared.wait(pause);
        let mut slot = slot();
        // After a panic in the middle of a write, nothing more may be written.
        let writer = slot.take().filter(|_| !shared.writer.is_poisoned());
        let Some(mut writer) = writer else { break };
        let is_idle = !std::mem::take(&mut writer.written_in_place) && timed_out;
        let may_fill = is_idle && !shared.engine.needs_disk();
        if !writer.step(shared, shared.take(Executor::Thread), may_fill) {
            break;
        }
        let engine_turn = std::mem::take(&mut writer.engine_turn);
        pause = slot.insert(writer).pause();
        drop(slot);

        if !engine_turn.is_zero() {
            shared.wait_for_engine(engine_turn, &*clock);
        }
    }
    shared.in_place.notify_one();
}

/// Executes the operations for [`Executor::InPlace`] on the caller's thread, until the log is closed or fails.
pub(super) async fn write_in_place(shared: Arc<SharedLog>) {
    loop {
        shared.in_place.notified().await;
        if shared.state.lock().closing {
            return;
        }

        let mut engine_turn = Duration::ZERO;
        // If the log thread holds the writer, it wakes this task after releasing the writer.
        if let Ok(mut slot) = shared.writer.try_lock()
            && let Some(writer) = slot.as_mut()
        {
            let was_filled = writer.filled_at.is_some();
            writer.written_in_place = true;
            let stays_open = writer.step(&shared, shared.take(Executor::InPlace), false);
            if !stays_open || (was_filled && writer.filled_at.is_none()) {
                shared.notifier.ring();
            }
            engine_turn = std::mem::take(&mut writer.engine_turn);
            slot.take_if(|_| !stays_open);
        }

        if !engine_turn.is_zero() {
            tokio::time::sleep(engine_turn).await;
        }
        // Yield so that Raft commits and applies these entries before the next flush begins.
        tokio::task::yield_now().await;
    }
}

fn attach_note(log: &mut Log, notes: &Notes, occasion: Occasion) {
    if let Some(note) = notes(occasion) {
        log.save_note(note);
    }
}

/// Writes one batch: encodes all operations, flushes once and runs the callbacks.
fn write_batch(log: &mut Log, shared: &SharedLog, batch: LogOpBatch) -> Result<Option<Flushed>, Fatal> {
    let mut waiting = FlushWaiters::default();
    let mut ops = batch.ops.into_iter();
    let mut entries = 0;
    if let Some(victory) = batch.victory {
        log.save_vote(victory);
    }
    let encoded = encode(log, &mut ops, batch.committed, &mut waiting, &mut entries);
    let flushed = encoded
        .and_then(|()| if log.pending() { flush(log, shared, &mut waiting).map(Some) } else { Ok(None) });
    match flushed {
        Err(fatal) => {
            // Signal the failure before running any callback, so that nothing is acknowledged afterwards.
            shared.failure.trip_fatal(&fatal);
            waiting.complete(Some(&fatal));
            ops.for_each(|op| fail_op(op, &fatal.to_string()));
            Err(fatal)
        }
        Ok(flushed) => {
            let mut state = shared.state.lock();
            state.note_usage(log);
            state.counts.entries += entries;
            state.counts.flushes += u64::from(flushed.is_some());
            state.counts.bytes += flushed.map_or(0, |flushed| flushed.bytes);
            if let Some(last) = flushed.and_then(|flushed| flushed.last) {
                state.visible.tail.flushed(last.index + 1);
            }

            drop(state);
            debug_assert!(!log.pending(), "no operation is done before its flush");
            waiting.complete(None);
            Ok(flushed)
        }
    }
}

/// The log keeps entries for other members in its spare segments and in half of its ring. The other half is reserved for
/// the entries that are written before the next engine flush.
fn purge_for_room(log: &Log) -> Option<LogId> {
    let usage = log.usage();
    log.purge_needed_for(usage.allowed_bytes - usage.ring_bytes / 2)
}

/// May complete the waiters itself. The counters and the tail then follow a flush later, which only delays an eviction.
fn flush(log: &mut Log, shared: &SharedLog, waiting: &mut FlushWaiters) -> Result<Flushed, Fatal> {
    shared.meter.measure(|| log.flush_with(|| std::mem::take(waiting).complete(None)))
}

fn encode(
    log: &mut Log,
    ops: &mut impl Iterator<Item = LogOp>,
    committed: Option<LogId>,
    waiting: &mut FlushWaiters,
    count: &mut u64,
) -> Result<(), Fatal> {
    for op in ops {
        match op {
            LogOp::Append(entries, done) => {
                waiting.appends.push(done);
                *count += entries.len() as u64;
                log.append(&entries)?;
            }
            LogOp::Vote(vote, done) => {
                waiting.votes.push(done);
                log.save_vote(vote);
            }
            LogOp::Truncate(last_kept) => log.truncate_after(last_kept)?,
            // The engine is ahead of the log: a torn write at the end of the log lost entries that a quorum had stored.
            LogOp::Purge(requested) if log.last() < Some(requested) => log.reset_to(requested)?,
            LogOp::Purge(requested) => log.purge(requested),
            LogOp::Durable(durable) => log.note_durable(durable),
        }
    }

    if let Some(committed) = committed {
        log.save_committed(committed);
    }
    Ok(())
}

/// Fails an operation that will not be executed.
fn fail_op(op: LogOp, reason: &str) {
    let error = || io::Error::other(reason);
    match op {
        LogOp::Append(_, done) => done.io_completed(Err(error())),
        LogOp::Vote(_, done) => drop(done.send(Err(error()))),
        LogOp::Truncate(_) | LogOp::Purge(_) | LogOp::Durable(_) => {}
    }
}

#[cfg(test)]
mod tests;
