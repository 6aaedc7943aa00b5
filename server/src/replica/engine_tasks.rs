//! The background thread of the engine. It flushes the engine, one flush at a time, so that the log can be purged.
//!
//! The thread flushes in three cases: when the engine's unflushed bytes reach the device profile's budget, when half of
//! the log's ring buffer cannot be purged without a flush, and on request. Only callers that request a flush wait for
//! it. The members of a cluster stagger their flushes: see [`share`].
//!
//! The thread also defragments the engine, one part at a time. A requested defragmentation covers all parts. Automatic
//! defragmentation covers only the parts where the engine estimates that the reclaimed space justifies the writes.
//! Between parts, the thread checks for shutdown and runs any flush that is due, so that the log can be purged.
//!
//! Between these tasks, the thread reads the files back incrementally to detect corruption: see [`scrub`]. It also gives
//! unused memory back to the kernel, whatever work had needed it.
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use bramble_core::engine::Part;
use bramble_core::engine::any::AnyEngine;
use bramble_core::error::Fatal;
use bramble_core::log;
use bramble_core::store::Flusher;
use bramble_core::types::LogId;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use super::admission::{Admission, admission};
use super::apply::Work;
use crate::disk_budget::DiskBudget;
use crate::failure::Failure;
use crate::limits::budget::Budget;
use crate::limits::memory;
use crate::metrics::{DefragMeter, FlushMeter};
use crate::raft::Consensus;
use crate::threads::{Notifier, Receiver, Sender, Thread, Threads, queue};
use crate::wear::Wear;

pub(crate) mod scrub;

use scrub::Scrubber;

/// A task for the background thread.
pub(crate) enum EngineTask {
    /// Check whether a flush is due.
    Look,
    /// Flush, whether it is due or not.
    Flush(oneshot::Sender<()>),
    /// Run one defragmentation on behalf of all waiting callers.
    Defragment,
}

/// Maximum number of callers waiting for one defragmentation. Additional callers are rejected.
const DEFRAGMENTS_MAX: usize = 64;

/// Capacity of the task queue, which holds at most one `Look`. When the queue is full, requests are rejected.
const TASKS_MAX: usize = 64;
/// Delay after startup before memory that was needed only during startup is returned to the operating system.
const STARTED: Duration = Duration::from_secs(2);
/// Minimum interval at which that is repeated. While the member is idle, the interval is [`LOOK_EVERY`].
const FREE_MEMORY_EVERY: Duration = Duration::from_secs(5);
/// Maximum interval between checks for whether a flush is due.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// Maximum number of log bytes applied between checks for whether a flush is due.
const LOOK_EVERY_BYTES: u64 = 1 << 20;
/// An effectively infinite timeout for the apply thread's response.
const FOREVER: Duration = Duration::from_secs(1 << 32);

/// A handle for submitting tasks to the background thread; cheap to clone.
#[derive(Clone)]
pub(crate) struct EngineTasks {
    queue: SyncSender<EngineTask>,
    bell: Arc<dyn Notifier>,
    /// Whether a `Look` is queued. Further requests are coalesced into it until the thread dequeues it.
    looking: Arc<AtomicBool>,
    stopping: Arc<AtomicBool>,
    /// Callers waiting for the next defragmentation. The first caller enqueues `Defragment`.
    defragments: Arc<Mutex<Vec<oneshot::Sender<()>>>>,
    defragmenting: Arc<AtomicBool>,
}

impl EngineTasks {
    pub(crate) fn queue(bell: Arc<dyn Notifier>) -> (EngineTasks, Receiver<EngineTask>) {
        let (queue, tasks) = sync_channel(TASKS_MAX);
        let stopping = Arc::default();
        let defragments = Arc::default();
        let defragmenting = Arc::default();
        let looking = Arc::default();
        let receiver = Receiver::new(tasks, bell.clone());
        (EngineTasks { queue, bell, looking, stopping, defragments, defragmenting }, receiver)
    }

    /// Enqueues a task and wakes the thread. Returns false if the queue is full.
    fn give(&self, task: EngineTask) -> bool {
        let given = self.queue.try_send(task).is_ok();
        self.bell.ring();
        given
    }

    /// Asks the thread to check whether a flush is due.
    pub(crate) fn nudge(&self) {
        if !self.looking.swap(true, Ordering::SeqCst) && !self.give(EngineTask::Look) {
            self.looking.store(false, Ordering::SeqCst);
        }
    }

    /// Returns a callback that receives the size of each applied group of entries. It wakes the thread well before the
    /// log's ring buffer fills up. Each group counts as at least one frame, because even a single small put occupies a
    /// whole frame.
    pub(crate) fn nudger(&self, frame_bytes: u32, ring_bytes: u64) -> impl FnMut(usize) + Send + use<> {
        let tasks = self.clone();
        let step = LOOK_EVERY_BYTES.min(ring_bytes / 8);
        let mut counted = 0;
        move |bytes| {
            counted += (bytes as u64).max(frame_bytes.into());
            if counted >= step {
                counted = 0;
                tasks.nudge();
            }
        }
    }

    /// Marks a task as dequeued. A `Look` is marked before its check runs, so that a wake-up request that arrives
    /// during the check is not lost.
    fn taken(&self, task: EngineTask) -> EngineTask {
        if matches!(task, EngineTask::Look) {
            self.looking.store(false, Ordering::SeqCst);
        }
        task
    }

    /// Requests a flush; `None` if too many tasks are already queued.
    pub(crate) fn flush(&self) -> Option<oneshot::Receiver<()>> {
        let (done, flushed) = oneshot::channel();
        self.give(EngineTask::Flush(done)).then_some(flushed)
    }

    /// Requests a defragmentation that begins after this call; `None` if too many callers are already waiting.
    pub(crate) fn defragment(&self) -> Option<oneshot::Receiver<()>> {
        let (done, waiting) = oneshot::channel();
        let mut defragments = self.defragments.lock();
        let room = if defragments.is_empty() {
            self.give(EngineTask::Defragment)
        } else {
            defragments.len() < DEFRAGMENTS_MAX
        };

        room.then(|| {
            defragments.push(done);
            waiting
        })
    }

    fn take_defragments(&self) -> Vec<oneshot::Sender<()>> {
        std::mem::take(&mut *self.defragments.lock())
    }

    /// Returns whether the engine is being defragmented.
    pub(crate) fn defragmenting(&self) -> bool {
        self.defragmenting.load(Ordering::SeqCst)
    }

    fn stopping(&self) -> bool {
        self.stopping.load(Ordering::SeqCst)
    }

    /// Signals the thread to exit after its current work. Does not wait.
    pub(crate) fn stop(&self) {
        self.stopping.store(true, Ordering::SeqCst);
        // Wake the thread. A full queue is harmless, because the thread is not sleeping in that case.
        self.nudge();
    }
}

pub(crate) struct EngineThread {
    pub(crate) flusher: Flusher<AnyEngine>,
    pub(crate) applier: Sender<Work>,
    pub(crate) raft: Arc<Consensus>,
    /// The last applied entry.
    pub(crate) applied: watch::Receiver<Option<LogId>>,
    /// The number of unflushed bytes that triggers a flush. Each member uses its [`share`] of this budget.
    pub(crate) budget_bytes: u64,
    pub(crate) tasks: EngineTasks,
    pub(crate) threads: Arc<dyn Threads>,
    pub(crate) failure: Failure,
    pub(crate) meter: FlushMeter,
    pub(crate) defrags: DefragMeter,
    /// The wear counters, which are updated with the number of bytes that the engine has written.
    pub(crate) wear: Arc<Wear>,
    /// The memory budget for clients.
    pub(crate) clients: Arc<Budget>,
    pub(crate) disk: Arc<DiskBudget>,
}

impl EngineThread {
    pub(crate) fn spawn(
        self,
        threads: &dyn Threads,
        tasks: Receiver<EngineTask>,
        scrub: Scrubber,
        log: log::Reader,
    ) -> std::io::Result<Box<dyn Thread>> {
        let failure = self.failure.clone();
        let body = move || {
            if let Err(fatal) = self.run(&tasks, scrub, &log)
                // Ignore errors that occur because shutdown interrupted the work.
                && !self.tasks.stopping()
            {
                self.failure.trip_fatal(&fatal);
            }
        };
        failure.spawn_essential(threads, "background", body)
    }

    fn run(&self, tasks: &Receiver<EngineTask>, mut scrub: Scrubber, log: &log::Reader) -> Result<(), Fatal> {
        let mut durable = None;
        let mut pause = STARTED;
        let mut free_memory_at = Instant::now() + STARTED;
        loop {
            let task = match tasks.recv_timeout(scrub.pause(pause)) {
                Ok(task) => self.tasks.taken(task),
                Err(RecvTimeoutError::Timeout) => {
                    pause = LOOK_EVERY;
                    EngineTask::Look
                }
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            };

            if Instant::now() >= free_memory_at {
                self.clients.free_idle_buffers();
                memory::trim_heap();
                free_memory_at = Instant::now() + FREE_MEMORY_EVERY;
            }

            self.wear.engine_worked(&self.flusher.work());
            let continues = match task {
                _ if self.tasks.stopping() => false,
                EngineTask::Look => self.look(tasks, &mut durable)?,
                EngineTask::Flush(asked) => self.flush_for(asked, &mut durable)?,
                EngineTask::Defragment => {
                    scrub.put_off();
                    self.defragment(tasks, &mut durable)?
                }
            };

            if !continues {
                return Ok(());
            }
            scrub.turn(&self.flusher, log)?;
        }
    }

    /// Runs any work that is due. Returns false if the node is stopping.
    fn look(&self, tasks: &Receiver<EngineTask>, durable: &mut Option<LogId>) -> Result<bool, Fatal> {
        // The log has all that is unflushed, so the member can go on serving reads until there is space.
        if !self.disk.has_room_to_flush(self.flusher.size().unflushed_bytes) {
            self.raft.trim();
            return Ok(true);
        }

        let wasteful = self.flusher.wasteful_parts()?;
        if !wasteful.is_empty() {
            self.tasks.defragmenting.store(true, Ordering::SeqCst);
            let continues = self.flush(durable)? && self.rewrite(&wasteful, tasks, durable)?;
            // Also run any defragmentation whose request was dequeued by `between_parts` in the meantime.
            return Ok(continues && self.defragment(tasks, durable)?);
        }

        if self.due(*durable) {
            return self.flush(durable);
        }
        self.raft.trim();
        Ok(true)
    }

    /// Defragments the engine on behalf of all waiting callers. Returns false if the node is stopping. Callers that
    /// arrive during a run are served by an additional run, because they may need to reclaim rows that were erased
    /// after the current run began.
    fn defragment(&self, tasks: &Receiver<EngineTask>, durable: &mut Option<LogId>) -> Result<bool, Fatal> {
        let mut waiting = self.tasks.take_defragments();
        self.tasks.defragmenting.store(true, Ordering::SeqCst);
        while !waiting.is_empty() {
            if !self.defrags.time(|| self.defragment_parts(tasks, durable))? {
                return Ok(false);
            }
            for asked in waiting {
                let _ = asked.send(());
            }
            waiting = self.tasks.take_defragments();
        }
        self.tasks.defragmenting.store(false, Ordering::SeqCst);
        Ok(true)
    }

    /// Runs one defragmentation. Returns false if the node is stopping.
    fn defragment_parts(
        &self,
        tasks: &Receiver<EngineTask>,
        durable: &mut Option<LogId>,
    ) -> Result<bool, Fatal> {
        // If the defragmentation failed, the final flush returns the error.
        Ok(self.flush(durable)?
            && self.rewrite(&self.flusher.parts()?, tasks, durable)?
            && self.flush(durable)?)
    }

    /// Defragments the given parts. Returns false if the node is stopping.
    fn rewrite(
        &self,
        parts: &[Part],
        tasks: &Receiver<EngineTask>,
        durable: &mut Option<LogId>,
    ) -> Result<bool, Fatal> {
        for part in parts {
            self.flusher.defragment(part)?;
            if !self.between_parts(tasks, durable)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Handles newly queued tasks, and flushes if a flush is due. Returns false if the node is stopping.
    fn between_parts(
        &self,
        tasks: &Receiver<EngineTask>,
        durable: &mut Option<LogId>,
    ) -> Result<bool, Fatal> {
        while let Ok(task) = tasks.try_recv() {
            // Defragmentations requested meanwhile start after the current defragmentation.
            if let EngineTask::Flush(asked) = self.tasks.taken(task)
                && !self.flush_for(asked, durable)?
            {
                return Ok(false);
            }
        }

        if self.tasks.stopping() {
            return Ok(false);
        }
        if self.due(*durable) { self.flush(durable) } else { Ok(true) }
    }

    fn flush_for(&self, asked: oneshot::Sender<()>, durable: &mut Option<LogId>) -> Result<bool, Fatal> {
        let flushed = self.flush(durable)?;
        if flushed {
            let _ = asked.send(());
        }
        Ok(flushed)
    }

    /// Returns whether a flush is due. `durable` is the last entry that the previous flush reported as durable. A flush
    /// can be due even if the engine has since flushed all data on its own, because the log must still be notified of
    /// which entries it may purge.
    fn due(&self, durable: Option<LogId>) -> bool {
        let usage = self.raft.log_counts().usage;
        let (rank, members) = self.raft.rank();
        let unflushed_bytes = self.flusher.size().unflushed_bytes;
        unflushed_bytes >= share(self.flusher.flush_threshold(self.budget_bytes), rank, members)
            || (usage.owed_bytes >= share(usage.ring_bytes / 2, rank, members)
                && (unflushed_bytes > 0 || *self.applied.borrow() > durable))
            || self.has_stale_purge(&usage, durable)
    }

    /// A leader postpones the purge of entries that it is sending. If it steps down meanwhile, openraft purges again only
    /// for a higher index. Until then, the full log would hold up every write through this member.
    fn has_stale_purge(&self, usage: &log::Usage, durable: Option<LogId>) -> bool {
        let term = |id: Option<LogId>| id.map(|id| id.term);
        admission(0, usage) != Admission::Free && term(*self.applied.borrow()) > term(durable)
    }

    /// Flushes the engine and notifies the log of which entries it may purge. Returns false if the apply thread has
    /// exited.
    fn flush(&self, durable: &mut Option<LogId>) -> Result<bool, Fatal> {
        let (done, prepared) = queue(self.threads.bell());
        if self.applier.send(Work::PrepareFlush(done)).is_err() || prepared.recv_timeout(FOREVER).is_err() {
            return Ok(false);
        }

        let begun = Instant::now();
        self.raft.set_engine_flushing(true);
        let flushed = self.flusher.flush()?;
        self.raft.set_engine_flushing(false);
        memory::trim_heap();
        self.meter.engine_flushed(begun.elapsed());
        self.wear.engine_worked(&self.flusher.work());

        if flushed > *durable {
            *durable = flushed;
            if let Some(flushed) = flushed {
                self.raft.note_durable(flushed);
            }
        }
        Ok(true)
    }
}

/// Returns this member's flush threshold, which ranges from two thirds of `bytes` to the full value, depending on the
/// member's `rank` among the `members`.
///
/// All members apply the same writes, so with equal thresholds they would always flush at the same time. Writes that
/// need a quorum would then have to wait for busy devices. Staggered thresholds lower the p99 put latency with 64
/// clients from 23 ms to 16 ms (three members on one disk, medians of alternating runs).
fn share(bytes: u64, rank: u64, members: u64) -> u64 {
    bytes - bytes / 3 * rank / members
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::threads::SystemThreads;

    #[test]
    fn members_flush_at_different_times() {
        const MIB: u64 = 1 << 20;
        assert_eq!(share(16 * MIB, 0, 1), 16 * MIB, "nobody else is there");
        for members in 2..=7 {
            let shares: Vec<_> = (0..members).map(|rank| share(16 * MIB, rank, members)).collect();
            assert!(shares.is_sorted_by(|more, less| *more >= less + MIB / 2), "{shares:?}");
            assert!(shares.iter().all(|share| *share > 16 * MIB / 3 * 2), "{shares:?}");
        }
    }

    #[test]
    fn small_groups_count_as_whole_frames() {
        let looks = |ring_bytes, groups, bytes| {
            let (tasks, queue) = EngineTasks::queue(SystemThreads.bell());
            let mut applied = tasks.nudger(4096, ring_bytes);
            let causes_a_look = |_: &u32| {
                applied(bytes);
                queue.try_recv().map(|task| tasks.taken(task)).is_ok()
            };
            (0..groups).filter(causes_a_look).count()
        };

        assert_eq!(looks(64 << 20, 1024, 60), 4, "one for each MiB of the ring");
        assert_eq!(looks(64 << 20, 1024, 64 << 10), 64);
        assert_eq!(looks(256 << 10, 64, 60), 8, "eight in a small ring");
    }

    #[test]
    fn looks_leave_the_queue_to_others() {
        let (tasks, queue) = EngineTasks::queue(SystemThreads.bell());
        for _ in 0..2 * TASKS_MAX {
            tasks.nudge();
        }

        let flushes: Vec<_> = std::iter::from_fn(|| tasks.flush()).collect();
        assert_eq!(flushes.len(), TASKS_MAX - 1, "one look, and nobody else");
        let taken = || tasks.taken(queue.try_recv().expect("a task"));
        assert!(matches!(taken(), EngineTask::Look));

        tasks.nudge();
        let rest: Vec<_> = (1..TASKS_MAX).map(|_| taken()).collect();
        assert!(rest.iter().all(|task| matches!(task, EngineTask::Flush(_))));
        assert!(matches!(taken(), EngineTask::Look), "asked for after the first one was taken");
        tasks.nudge();
        assert!(matches!(taken(), EngineTask::Look), "and so is every other");
    }
}
