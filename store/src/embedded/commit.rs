//! Group commit without a dedicated thread. One of the waiting callers becomes the leader: it drains the queue, flushes
//! the log once, applies the entries and distributes the results while the other callers sleep. Meanwhile, the next
//! group accumulates.
//!
//! ```text
//!   A  queue ─ lead ─ append, flush, apply ──────── answer A ─ return
//!   B  queue ─ sleep ................................ lead ─ append, flush, apply ─ answer B, C ─ return
//!   C           queue ─ sleep ......................................................... return
//! ```
//! Invariants: at most one caller is the commit leader; a caller that has queued a command waits for its result;
//! nothing is appended after a failure.
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Condvar, FairMutexGuard, Mutex, MutexGuard};

use super::memory_image::MemoryImage;
use super::space::Space;
use super::{EmbeddedError, Shared};
use bramble_core::alarm::cost_bytes;
use bramble_core::codec;
use bramble_core::command::{Action, Command, Entry, Origin, Payload, RequestId};
use bramble_core::engine::any::AnyEngine;
use bramble_core::error::{Fatal, Refusal};
use bramble_core::log::{Log, Recovered};
use bramble_core::store::{Applied, LeaseEffect, Outcome, Reader, Reply, Writer};
use bramble_core::types::LogId;

/// There are no elections, so the term never changes.
const TERM: u64 = 1;
/// The maximum size of a group in entries and in bytes, which bounds how long a caller waits.
const GROUP_ENTRIES_MAX: usize = 1024;
const GROUP_BYTES_MAX: usize = 4 << 20;
/// Bytes that recovery reads from the log at a time.
const REPLAY_BYTES: u64 = 4 << 20;

/// The log and the writer, shared between commits and maintenance.
pub(super) struct Core {
    pub(super) log: Log,
    pub(super) writer: Writer<AnyEngine>,
    pub(super) reader: Reader<AnyEngine>,
    pub(super) space: Space,
    pub(super) memory_image: Option<MemoryImage>,
}

/// A command that waits for its commit.
struct QueuedCommand {
    counter: u64,
    encoded: Bytes,
    /// The space that it takes; 0 if it is never refused for lack of space.
    cost_bytes: u64,
}

/// What became of a group.
struct CommittedGroup {
    applied: Applied,
    /// The counters of the commands that did not fit the disk.
    refused: Vec<u64>,
}

/// The queue of commands, and the results that callers wait for.
#[derive(Default)]
pub(super) struct Commits {
    /// The sequence counter for this process's proposals.
    counter: AtomicU64,
    queue: Mutex<CommitQueue>,
    /// Signalled when results are ready, a commit failed, or the commit leader has finished.
    turn: Condvar,
    /// Signalled when the store's revision has advanced.
    grown: Condvar,
}

#[derive(Default)]
struct CommitQueue {
    commands: Vec<QueuedCommand>,
    answers: HashMap<u64, Outcome>,
    has_leader: bool,
    failed: Option<Arc<Fatal>>,
    /// Leases that were granted or revoked since the last call of `take_leases`.
    leases: Vec<LeaseEffect>,
}

impl Commits {
    fn lock(&self) -> MutexGuard<'_, CommitQueue> {
        // If a commit panicked while holding this lock, `failed` is already set (see `Leading`).
        self.queue.lock()
    }

    /// Returns the failure that disabled writes, if any.
    pub(super) fn check(&self) -> Result<(), EmbeddedError> {
        match &self.lock().failed {
            Some(fatal) => Err(EmbeddedError::Fatal(Arc::clone(fatal))),
            None => Ok(()),
        }
    }

    /// Permanently disables writes and returns the error.
    pub(super) fn fail(&self, fatal: Fatal) -> EmbeddedError {
        let fatal = Arc::clone(self.lock().failed.get_or_insert(Arc::new(fatal)));
        self.turn.notify_all();
        self.grown.notify_all();
        EmbeddedError::Fatal(fatal)
    }

    /// Returns the leases that were granted or revoked since the last call, in order.
    pub(super) fn take_leases(&self) -> Vec<LeaseEffect> {
        std::mem::take(&mut self.lock().leases)
    }

    /// Waits until `is_there` returns true, the timeout expires, or a write fails. Only a commit can make `is_there`
    /// true.
    pub(super) fn wait_until(&self, timeout: Duration, mut is_there: impl FnMut() -> bool) {
        // `is_there` is called under the lock that a commit acquires before notifying, so no notification is missed.
        let waiting = |queue: &mut CommitQueue| queue.failed.is_none() && !is_there();
        self.grown.wait_while_for(&mut self.lock(), waiting, timeout);
    }
}

/// A guard held by the commit leader. When it is dropped, including during a panic, it either lets the next caller
/// become the leader or notifies all callers that writing has failed.
struct Leading<'a> {
    commits: &'a Commits,
    done: bool,
}

impl Drop for Leading<'_> {
    fn drop(&mut self) {
        let mut queue = self.commits.lock();
        queue.has_leader = false;
        if !self.done {
            let text = "a commit was interrupted by a panic".to_owned();
            queue.failed.get_or_insert(Arc::new(Fatal::Inconsistent(text)));
        }
        drop(queue);
        self.commits.turn.notify_all();
        self.commits.grown.notify_all();
    }
}

impl Shared {
    /// Commits an action. Returns once the action has been flushed to the log and applied.
    pub(super) fn commit(&self, action: Action) -> Result<Reply, EmbeddedError> {
        let counter = self.commits.counter.fetch_add(1, Ordering::Relaxed);
        let request = RequestId { member: 0, counter };
        let cost_bytes = cost_bytes(&action);
        let encoded = codec::encode(&Command {
            request,
            origin: Origin::default(),
            required_version: 1,
            fence_term: None,
            action,
        });

        let bytes = encoded.len() as u64;
        if bytes > self.entry_bytes_max {
            return Err(EmbeddedError::TooLarge { bytes, bytes_max: self.entry_bytes_max });
        }

        let mut queue = self.commits.lock();
        if queue.failed.is_none() {
            queue.commands.push(QueuedCommand { counter, encoded, cost_bytes });
        }

        loop {
            if let Some(outcome) = queue.answers.remove(&request.counter) {
                return Ok(outcome?);
            }
            if let Some(fatal) = &queue.failed {
                return Err(EmbeddedError::Fatal(Arc::clone(fatal)));
            }
            if queue.has_leader {
                self.commits.turn.wait(&mut queue);
                continue;
            }

            queue.has_leader = true;
            let group = next_group(&mut queue.commands);
            drop(queue);
            self.lead(group)?;
            queue = self.commits.lock();
        }
    }

    /// Commits one group and distributes its results.
    fn lead(&self, group: Vec<QueuedCommand>) -> Result<(), EmbeddedError> {
        let mut leading = Leading { commits: &self.commits, done: false };
        let CommittedGroup { applied, refused } = match self.core().commit(group) {
            Ok(committed) => committed,
            Err(fatal) => return Err(self.commits.fail(fatal)),
        };
        let mut queue = self.commits.lock();
        for entry in applied.answers {
            let request = entry.request.expect("every entry of a group is a command");
            queue.answers.insert(request.counter, entry.outcome);
        }
        queue.answers.extend(refused.into_iter().map(|counter| (counter, Err(Refusal::NoSpace))));

        queue.leases.extend(applied.leases);
        drop(queue);
        leading.done = true;
        Ok(())
    }

    pub(super) fn core(&self) -> FairMutexGuard<'_, Core> {
        // If a thread panicked while holding this lock, writes are already disabled (see `Leading`).
        self.core.lock()
    }
}

/// Removes a group from the front of the queue: at least one command, and no more than the limits allow.
fn next_group(commands: &mut Vec<QueuedCommand>) -> Vec<QueuedCommand> {
    let mut bytes = 0;
    let fitting = commands.iter().take(GROUP_ENTRIES_MAX).take_while(|command| {
        bytes += command.encoded.len();
        bytes <= GROUP_BYTES_MAX
    });
    let count = fitting.count().max(1).min(commands.len());
    commands.drain(..count).collect()
}

impl Core {
    fn commit(&mut self, group: Vec<QueuedCommand>) -> Result<CommittedGroup, Fatal> {
        let mut admitted = Vec::new();
        let mut refused = Vec::new();
        let mut pending_bytes = 0;
        for command in group {
            if self.admits(command.cost_bytes, pending_bytes)? {
                pending_bytes += command.cost_bytes;
                admitted.push(command.encoded);
            } else {
                refused.push(command.counter);
            }
        }

        let applied = if admitted.is_empty() { Applied::default() } else { self.write(admitted)? };
        Ok(CommittedGroup { applied, refused })
    }

    fn write(&mut self, group: Vec<Bytes>) -> Result<Applied, Fatal> {
        let first = self.writer.applied().map_or(0, |applied| applied.index + 1);
        let entries: Vec<Entry> = (first..)
            .zip(group)
            .map(|(index, command)| Entry {
                id: LogId { term: TERM, index },
                payload: Payload::Command(command),
            })
            .collect();

        // A restored store, or one from a larger disk, has a segment that may not fit this disk.
        self.log.leave_oversized_segment()?;
        self.log.append(&entries)?;
        self.log.flush()?;
        let applied = self.writer.apply(&entries)?;
        self.free_ring()?;
        Ok(applied)
    }

    /// Flushes the engine when the log's ring buffer is three quarters full, so that segments can be reused. This keeps
    /// the log bounded even if the host application never calls `maintain`.
    fn free_ring(&mut self) -> Result<(), Fatal> {
        let usage = self.log.usage();
        if usage.used_bytes < usage.ring_bytes / 4 * 3 {
            return Ok(());
        }
        self.flush_engine()
    }

    /// Flushes the engine while commits wait.
    pub(super) fn flush_engine(&mut self) -> Result<(), Fatal> {
        self.writer.prepare_flush()?;
        match self.writer.flusher().flush()? {
            Some(flushed) => self.purge(flushed),
            None => Ok(()),
        }
    }

    /// Lets the log give up the entries that the engine has flushed.
    pub(super) fn purge(&mut self, flushed: LogId) -> Result<(), Fatal> {
        if let Some(image) = &mut self.memory_image {
            image.save(self.reader.view())?;
        }
        self.log.note_durable(flushed);
        self.log.purge(flushed);
        Ok(())
    }
}

/// Applies the log entries that are missing from the engine. Each entry in the log was either flushed or is in the
/// intact part of a write group that was never acknowledged. In both cases, the entry is safe to apply.
pub(super) fn recover(writer: &mut Writer<AnyEngine>, log: &mut Log, found: &Recovered) -> Result<(), Fatal> {
    let durable = writer.applied();
    if found.purged > durable {
        let text =
            format!("the log starts after entry {:?}, but the engine ends at {durable:?}", found.purged);
        return Err(Fatal::Inconsistent(text));
    }

    // Entries are flushed to the log before they are applied. If the engine is ahead of the log, writes have therefore
    // been lost.
    if found.last < durable {
        let text =
            format!("the log ends at {:?}, before the engine's last durable entry {durable:?}", found.last);
        return Err(Fatal::Inconsistent(text));
    }

    if let Some(durable) = durable {
        log.note_durable(durable);
    }

    let end = log.last().map_or(0, |last| last.index + 1);
    loop {
        let next = writer.applied().map_or(0, |applied| applied.index + 1);
        if next >= end {
            return Ok(());
        }
        let entries = log.read(next..end, REPLAY_BYTES)?;
        if entries.is_empty() {
            return Err(Fatal::Inconsistent(format!("entry {next} is missing from the log")));
        }
        writer.apply(&entries)?;
    }
}
