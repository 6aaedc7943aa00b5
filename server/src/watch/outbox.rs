//! The outbox of a watch stream: the responses that its reader has not read yet.
//!
//! Outboxes are bounded in bytes, both per stream and across all streams. Events that do not fit stay in the watch hub,
//! which then marks the watchers as lagging. Outstanding requests are also bounded: a request holds one of the stream's
//! permits until its response has been read. If no permit is free, the next request waits. A stalled reader therefore
//! uses little memory, regardless of what it requests and how much data changes.
//!
//! The delivery thread (the pump) wakes the readers after it has delivered events to all streams: see
//! [`Backlog::wake_readers`].
//!
//! Watchers of the same keys share one slice of events. The events are copied when a reader takes its response.
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bramble_core::types::Event;
use bramble_core::watch::{LargeRevision, encoded_len, reduced_stream_bytes};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, Semaphore};

use crate::replica::answers::WatchResponse;
use crate::wakeups::{TaskRuntime, deliver};

/// Maximum total size of one stream's unread responses, in bytes.
const STREAM_BYTES_MAX: usize = 256 << 10;
/// The per-stream limit that applies while all streams together exceed the global limit.
const STREAM_BYTES_MIN: usize = 8 << 10;
/// Maximum number of requests per stream whose response is pending or unread. Further requests wait.
const ASKED_MAX: usize = 1024;
/// Once a stream has this many unread responses, its progress requests are dropped. This is safe because clients must
/// always tolerate a dropped progress request.
const UNREAD_MAX: usize = 4096;
/// Estimated bytes of a response without its events.
const ENVELOPE_BYTES: usize = 256;

/// The unread responses of all streams of a member.
#[derive(Debug)]
pub(super) struct Backlog {
    bytes: AtomicUsize,
    bytes_max: usize,
    events: AtomicUsize,
    /// Readers to wake, because a response was added to their empty outbox.
    to_wake: Mutex<Vec<(TaskRuntime, Arc<Notify>)>>,
}

impl Backlog {
    /// Returns the number of unread events, and the bytes of all unread responses.
    pub(super) fn size(&self) -> (usize, usize) {
        (self.events.load(Ordering::Relaxed), self.bytes.load(Ordering::Relaxed))
    }

    /// Creates the backlog. While more than `bytes_max` bytes are unread, each stream is limited to
    /// [`STREAM_BYTES_MIN`].
    pub(super) fn new(bytes_max: usize) -> Arc<Backlog> {
        Arc::new(Backlog {
            bytes: AtomicUsize::new(0),
            bytes_max,
            events: AtomicUsize::new(0),
            to_wake: Mutex::default(),
        })
    }

    /// Wakes the readers whose outbox became non-empty since the last call.
    pub(super) fn wake_readers(&self) {
        let to_wake = std::mem::take(&mut *self.to_wake.lock());
        deliver(to_wake, |reader| reader.notify_one());
    }

    fn wakes(&self, runtime: &TaskRuntime, reader: &Arc<Notify>) {
        let mut to_wake = self.to_wake.lock();
        to_wake.push((runtime.clone(), reader.clone()));
    }
}

/// The unread responses of one stream. See the module documentation.
pub(super) struct Outbox {
    inner: Mutex<Unread>,
    /// The runtime on which the reader waits, for waking it through `wake`.
    runtime: TaskRuntime,
    wake: Arc<Notify>,
    permits: Semaphore,
    backlog: Arc<Backlog>,
}

#[derive(Default)]
struct Unread {
    responses: VecDeque<QueuedResponse>,
    bytes: usize,
    /// Whether deliveries to this outbox are paused until the reader has freed space.
    held_back: bool,
    ended: bool,
}

struct QueuedResponse {
    /// The response without its events.
    response: WatchResponse,
    events: Option<(Arc<[Event]>, Range<usize>)>,
    bytes: usize,
    /// Whether this is the response to a request. If so, the request's permit is released when the response is read.
    answers: bool,
    /// Set for a large revision, whose events the reader must fetch from the history.
    large: Option<Box<LargeRevision>>,
}

/// A response that the reader has dequeued.
pub(super) struct Taken {
    pub(super) response: WatchResponse,
    /// Set for a large revision, whose events are not included in the response: see `large`.
    pub(super) large: Option<Box<LargeRevision>>,
    /// Whether the delivery thread must be notified that the outbox has free space again.
    pub(super) room: bool,
}

impl QueuedResponse {
    fn of(response: WatchResponse) -> QueuedResponse {
        QueuedResponse { response, events: None, bytes: ENVELOPE_BYTES, answers: false, large: None }
    }

    fn events(&self) -> usize {
        self.events.as_ref().map_or(0, |(_, range)| range.len())
    }
}

impl Outbox {
    /// Creates an empty outbox. Call it on the runtime where the outbox will be read.
    pub(super) fn new(backlog: Arc<Backlog>) -> Outbox {
        let permits = Semaphore::new(ASKED_MAX);
        Outbox {
            inner: Mutex::default(),
            runtime: TaskRuntime::current(),
            wake: Arc::default(),
            permits,
            backlog,
        }
    }

    fn lock(&self) -> MutexGuard<'_, Unread> {
        self.inner.lock()
    }

    /// Queues a response that does not answer a request.
    pub(super) fn push(&self, response: WatchResponse) {
        self.post(QueuedResponse::of(response));
    }

    /// Queues a response for a large revision. The reader fetches its events from the history.
    pub(super) fn push_large(&self, response: WatchResponse, large: LargeRevision) {
        self.post(QueuedResponse { large: Some(Box::new(large)), ..QueuedResponse::of(response) });
    }

    /// Queues a response that carries the given `range` of `events`.
    pub(super) fn push_events(&self, response: WatchResponse, events: &Arc<[Event]>, range: Range<usize>) {
        let bytes = ENVELOPE_BYTES + events[range.clone()].iter().map(encoded_len).sum::<usize>();
        self.post(QueuedResponse {
            events: Some((events.clone(), range)),
            bytes,
            ..QueuedResponse::of(response)
        });
    }

    /// Queues the response to a request.
    pub(super) fn answer(&self, response: WatchResponse) {
        self.post(QueuedResponse { answers: true, ..QueuedResponse::of(response) });
    }

    /// Releases the permit of a request that gets no response.
    pub(super) fn no_answer(&self) {
        self.permits.add_permits(1);
    }

    fn post(&self, queued: QueuedResponse) {
        let mut unread = self.lock();
        unread.bytes += queued.bytes;
        self.backlog.bytes.fetch_add(queued.bytes, Ordering::Relaxed);
        self.backlog.events.fetch_add(queued.events(), Ordering::Relaxed);
        unread.responses.push_back(queued);

        // A woken reader drains the whole outbox, so it only needs to be woken for the first response.
        let is_first = unread.responses.len() == 1;
        drop(unread);
        if is_first {
            self.backlog.wakes(&self.runtime, &self.wake);
        }
    }

    /// Waits for a permit to send one request to the delivery thread. Returns false if the stream has ended.
    pub(super) async fn may_ask(&self) -> bool {
        self.permits.acquire().await.map(|permit| permit.forget()).is_ok()
    }

    fn bytes_max(&self) -> usize {
        let unread_bytes = self.backlog.bytes.load(Ordering::Relaxed);
        if unread_bytes < self.backlog.bytes_max {
            STREAM_BYTES_MAX
        } else {
            reduced_stream_bytes(STREAM_BYTES_MIN, unread_bytes, self.backlog.bytes_max)
        }
    }

    /// Returns the remaining capacity in bytes.
    pub(super) fn room(&self) -> usize {
        self.bytes_max().saturating_sub(self.lock().bytes)
    }

    /// Applies backpressure if the outbox is at least half full, and returns whether it did. [`Outbox::next`] then
    /// reports when there is room again.
    pub(super) fn hold_back(&self) -> bool {
        let enough = self.bytes_max() / 2;
        let mut unread = self.lock();
        unread.held_back = unread.bytes >= enough;
        unread.held_back
    }

    /// Returns whether fewer than [`UNREAD_MAX`] responses are unread.
    pub(super) fn is_short(&self) -> bool {
        self.lock().responses.len() < UNREAD_MAX
    }

    /// Ends the stream after the responses that are already queued.
    pub(super) fn end(&self) {
        self.lock().ended = true;
        self.permits.close();
        self.wake.notify_one();
    }

    /// Waits for the next response; `None` at the end of the stream. Only one task may read.
    pub(super) async fn next(&self) -> Option<Taken> {
        loop {
            if let Some(next) = self.next_if_any() {
                return Some(next);
            }
            if self.lock().ended {
                return self.next_if_any();
            }
            self.wake.notified().await;
        }
    }

    /// Like [`Outbox::next`], but does not wait; `None` if no response is queued.
    pub(super) fn next_if_any(&self) -> Option<Taken> {
        let mut unread = self.lock();
        let queued = unread.responses.pop_front()?;
        Some(self.open(queued, unread))
    }

    fn open(&self, queued: QueuedResponse, mut unread: MutexGuard<'_, Unread>) -> Taken {
        unread.bytes -= queued.bytes;
        debug_assert_eq!(unread.bytes == 0, unread.responses.is_empty(), "an outbox counts what it holds");
        self.backlog.bytes.fetch_sub(queued.bytes, Ordering::Relaxed);
        self.backlog.events.fetch_sub(queued.events(), Ordering::Relaxed);
        let room = unread.held_back && unread.bytes < self.bytes_max() / 2;
        unread.held_back &= !room;
        drop(unread);
        if queued.answers {
            self.permits.add_permits(1);
        }
        let events = queued.events.map_or_else(Vec::new, |(events, range)| events[range].to_vec());
        Taken { response: WatchResponse { events, ..queued.response }, large: queued.large, room }
    }
}

impl Drop for Outbox {
    fn drop(&mut self) {
        let unread = self.inner.get_mut();
        self.backlog.bytes.fetch_sub(unread.bytes, Ordering::Relaxed);
        let events: usize = unread.responses.iter().map(QueuedResponse::events).sum();
        self.backlog.events.fetch_sub(events, Ordering::Relaxed);
    }
}
