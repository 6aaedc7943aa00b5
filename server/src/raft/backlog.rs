//! Bounds the memory of entries that wait for this member's disk.
//!
//! A majority commits entries without this member, so nothing else limits how far its disk falls behind. A follower stops
//! reading the leader's stream, and flow control then stops the leader. A leader delays proposals.
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::consensus::Consensus;
use super::log_thread::SharedLog;
use crate::peer::proto as pb;

/// Bytes of entries that a follower accepts before it has flushed earlier ones.
const UNFLUSHED_BYTES_MAX: usize = 3 << 20;
/// How often a stream checks whether the entries of earlier streams are flushed.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

impl Consensus {
    /// Tells the log that the engine, which shares its disk, is running out of room.
    pub(crate) fn set_engine_behind(&self, is_behind: bool) {
        self.log.engine.is_behind.store(is_behind, Ordering::Relaxed);
    }

    /// Tells the log that the engine is writing its memtables.
    pub(crate) fn set_engine_flushing(&self, is_flushing: bool) {
        self.log.engine.is_flushing.store(is_flushing, Ordering::Relaxed);
    }

    pub(crate) fn is_engine_flushing(&self) -> bool {
        self.log.engine.is_flushing.load(Ordering::Relaxed)
    }

    /// Returns the bytes of unflushed entries that exceed the cache of the newest entries.
    pub(crate) fn log_backlog_bytes(&self) -> usize {
        self.log.visible(|visible| visible.tail.excess_bytes())
    }
}

/// The messages of one stream from the leader that have no response yet.
pub(super) struct AppendWindow {
    log: Arc<SharedLog>,
    free_bytes: Arc<Semaphore>,
    unanswered: Mutex<VecDeque<OwnedSemaphorePermit>>,
    has_carried_entries: AtomicBool,
}

impl AppendWindow {
    pub(super) fn new(log: Arc<SharedLog>) -> Arc<AppendWindow> {
        let free_bytes = Arc::new(Semaphore::new(UNFLUSHED_BYTES_MAX));
        Arc::new(AppendWindow {
            log,
            free_bytes,
            unanswered: Mutex::default(),
            has_carried_entries: AtomicBool::new(false),
        })
    }

    /// Returns the message once there is room for it.
    pub(super) async fn admit(self: Arc<Self>, append: pb::Append) -> pb::Append {
        self.has_carried_entries.fetch_or(!append.entries.is_empty(), Ordering::Relaxed);
        let bytes = append.encoded_len().min(UNFLUSHED_BYTES_MAX) as u32;
        let room = self.free_bytes.clone().acquire_many_owned(bytes).await;
        self.unanswered.lock().push_back(room.expect("the semaphore is never closed"));

        // A leader that gets no response opens a new stream, which has a new window.
        while self.log.visible(|visible| visible.tail.excess_bytes()) > UNFLUSHED_BYTES_MAX
            && !append.entries.is_empty()
        {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        append
    }

    pub(super) fn has_carried_entries(&self) -> bool {
        self.has_carried_entries.load(Ordering::Relaxed)
    }

    /// Frees the room of the oldest message.
    pub(super) fn answered(&self) {
        self.unanswered.lock().pop_front();
    }
}
