//! Passes a leader's writes to openraft. On slow disks it forms batches, by the rule in `gathering`.
//!
//! The task runs on Raft's thread, and queues a batch without yielding. So openraft appends it as one, and each follower
//! gets it in one message and flushes it once.
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use openraft::raft::ClientWriteResult;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::task::unconstrained;
use tokio::time::{Instant, timeout_at};

use super::consensus::Consensus;
use super::flush_times::FlushTimes;
use super::gathering::{AnsweredWrite, FLUSH_MIN, Gathering};
use super::machine::RunningRaft;
use super::tail::ENTRY_OVERHEAD_BYTES;
use super::types::{CompletionCallback, EncodedCommand, TypeConfig};
use crate::threads::PreciseTimers;

/// A command for the log of the leader of `term`.
pub(super) struct LeaderWrite {
    pub(super) term: u64,
    pub(super) command: Bytes,
    pub(super) responder: CompletionCallback<ClientWriteResult<TypeConfig>>,
}

impl LeaderWrite {
    fn bytes(&self) -> usize {
        ENTRY_OVERHEAD_BYTES + self.command.len()
    }

    async fn pass_to(self, raft: &RunningRaft) {
        // The responder reports a failure.
        let _ =
            raft.write(EncodedCommand(self.command)).with_leader(self.term).responder(self.responder).await;
    }
}

/// The queue is bounded because each write keeps its slot in `replica::write_queue`. Events carry their time, because the
/// thread of a single member reads none while it flushes.
enum BatchEvent {
    Arrival { write: LeaderWrite, at: Instant },
    Answer(AnsweredWrite),
    Release { done: oneshot::Sender<()> },
}

/// See the module documentation.
pub(super) struct Batches {
    raft: RunningRaft,
    flushes: Arc<FlushTimes>,
    events: UnboundedSender<BatchEvent>,
    is_stopping: AtomicBool,
}

impl Batches {
    /// Returns the handle, and the task for Raft's thread.
    pub(super) fn new(raft: RunningRaft, flushes: Arc<FlushTimes>) -> (Batches, impl Future<Output = ()>) {
        let (events, queue) = unbounded_channel();
        let former = BatchFormer {
            raft: raft.clone(),
            flushes: flushes.clone(),
            events: events.clone(),
            gathering: Gathering::default(),
            held: Vec::new(),
        };
        (Batches { raft, flushes, events, is_stopping: AtomicBool::new(false) }, former.run(queue))
    }

    pub(super) async fn append(&self, write: LeaderWrite) {
        if self.flushes.of_quorum() < FLUSH_MIN || self.is_stopping.load(Ordering::Relaxed) {
            write.pass_to(&self.raft).await;
        } else {
            // If the task has ended, the responder reports that as it is dropped.
            drop(self.events.send(BatchEvent::Arrival { write, at: Instant::now() }));
        }
    }

    /// Sends all earlier writes on their way at once. The signal comes when they are in openraft's queue.
    pub(super) fn release(&self) -> oneshot::Receiver<()> {
        let (done, released) = oneshot::channel();
        drop(self.events.send(BatchEvent::Release { done }));
        released
    }
}

impl Consensus {
    /// Holds no write back from now on, because this member is shutting down.
    pub(crate) fn stop_gathering_writes(&self) {
        self.batches.is_stopping.store(true, Ordering::Relaxed);
        drop(self.batches.release());
    }
}

struct BatchFormer {
    raft: RunningRaft,
    flushes: Arc<FlushTimes>,
    events: UnboundedSender<BatchEvent>,
    gathering: Gathering,
    held: Vec<LeaderWrite>,
}

impl BatchFormer {
    async fn run(mut self, mut queue: UnboundedReceiver<BatchEvent>) {
        loop {
            let event = match self.gathering.release_at(self.flushes.of_quorum()) {
                None => queue.recv().await,
                Some(at) if at <= Instant::now() => None,
                Some(at) => {
                    let _precise = PreciseTimers::begin();
                    timeout_at(at, queue.recv()).await.ok().flatten()
                }
            };

            let Some(event) = event else {
                self.release().await;
                continue;
            };
            self.handle(event).await;
            while let Ok(event) = queue.try_recv() {
                self.handle(event).await;
            }
        }
    }

    async fn handle(&mut self, event: BatchEvent) {
        match event {
            BatchEvent::Arrival { write, at } => {
                self.gathering.note_arrival(write.bytes(), at);
                self.held.push(write);
            }
            BatchEvent::Answer(write) => self.gathering.note_answer(write, self.flushes.of_quorum()),
            BatchEvent::Release { done } => {
                self.release().await;
                let _ = done.send(());
            }
        }
    }

    async fn release(&mut self) {
        let released_at = Instant::now();
        self.gathering.note_release();
        for mut write in std::mem::take(&mut self.held) {
            let signal = AnswerSignal { events: self.events.clone(), bytes: write.bytes(), released_at };
            write.responder.keep_until_commit(signal);
            unconstrained(write.pass_to(&self.raft)).await;
        }
    }
}

/// Reports the answer to a write when it is dropped.
struct AnswerSignal {
    events: UnboundedSender<BatchEvent>,
    bytes: usize,
    released_at: Instant,
}

impl Drop for AnswerSignal {
    fn drop(&mut self) {
        let write = AnsweredWrite { bytes: self.bytes, released_at: self.released_at, at: Instant::now() };
        drop(self.events.send(BatchEvent::Answer(write)));
    }
}
