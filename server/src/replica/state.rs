//! The state shared by all parts of a replica: the applied state, the applied index, and the current leader.
use std::sync::Arc;
use std::time::Duration;

use bramble_core::data_dir::Ids;
use bramble_core::engine::any::{AnyEngine, AnyView};
use bramble_core::engine::{EngineSize, EngineWork};
use bramble_core::error::{Fatal, ReadError};
use bramble_core::store::{Flusher, ReadView, Reader};
use bramble_core::types::{AlarmKind, LogId};
use parking_lot::RwLock;
use tokio::sync::{SetOnce, watch};
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_util::sync::CancellationToken;

use super::answers::{Caller, Header};
use super::lateness::Lateness;
use super::lookups::Lookups;
use super::pins::{Holder, Pinned, Pins, StoreSpace};
use crate::error::{Error, NotNow};
use crate::failure::Failure;
use crate::raft::Consensus;
use bramble_machine::media::Timing;

/// A view of the applied state that is unaffected by later writes.
pub(crate) type View = ReadView<AnyView>;

pub(super) fn has_space_alarm(view: &View) -> bool {
    view.alarms().iter().any(|(_, kind)| *kind == AlarmKind::NoSpace)
}

/// The shared state of a replica. See the module documentation.
pub(crate) struct ReplicaState {
    pub(crate) ids: Ids,
    pub(crate) timing: Timing,
    pub(crate) raft: Arc<Consensus>,
    /// Set to `None` when the node stops, so that the engine closes even if clients still hold this state.
    pub(super) engine: RwLock<Option<OpenEngine>>,
    /// The last applied entry.
    pub(crate) position: watch::Receiver<Option<LogId>>,
    pub(crate) failure: Failure,
    /// Cancelled when the node begins to shut down, and sends its clients away. Their requests are still served.
    pub(crate) draining: CancellationToken,
    /// Cancelled when the clients have left. New requests are rejected after that. It cancels `draining` too.
    pub(crate) stop: CancellationToken,
    /// Cancelled when the engine is released, after running requests have had time to finish.
    pub(crate) closed: CancellationToken,
    /// The recent scheduling delay of this member's timers.
    pub(crate) lateness: Lateness,
    pub(crate) lookups: Lookups,
    pub(crate) pins: Pins,
    /// Set once the data directory says which store this is. No client gets or changes data before that.
    pub(crate) identified: SetOnce<()>,
}

/// Access to the open engine.
pub(crate) struct OpenEngine {
    pub(crate) reader: Reader<AnyEngine>,
    pub(crate) flusher: Flusher<AnyEngine>,
}

impl ReplicaState {
    /// Checks that the node is serving requests.
    pub(crate) fn alive(&self) -> Result<(), NotNow> {
        if self.stop.is_cancelled() || self.failure.tripped() { Err(NotNow::Stopped) } else { Ok(()) }
    }

    /// Checks that the node can serve this caller, including that there is a leader if the caller requires one.
    pub(crate) fn admit(&self, caller: &Caller) -> Result<(), NotNow> {
        self.alive()?;
        if caller.require_leader && self.raft.status().leader.is_none() {
            Err(NotNow::NoLeader)
        } else {
            Ok(())
        }
    }

    /// Waits until this member may answer clients, for as long as a request may take.
    pub(crate) async fn until_identified(&self) -> Result<(), NotNow> {
        if self.identified.initialized() {
            return Ok(());
        }

        // Boxed, because every layer above copies the future of each request.
        Box::pin(async {
            tokio::select! {
                biased;
                () = self.stopped() => Err(NotNow::Stopped),
                _ = self.identified.wait() => Ok(()),
                () = sleep_until(self.deadline()) => Err(NotNow::ReadTimedOut),
            }
        })
        .await
    }

    /// Returns whether this member believes that it is the leader.
    pub(crate) fn leads(&self) -> bool {
        self.raft.status().leader == Some(self.ids.member)
    }

    /// Returns a view of the newest published state.
    pub(crate) fn view(&self) -> Result<View, NotNow> {
        self.alive()?;
        self.look(|engine| engine.reader.view())
    }

    /// Like [`ReplicaState::view`], but also during a graceful stop.
    pub(crate) fn last_view(&self) -> Result<View, NotNow> {
        if self.failure.tripped() { Err(NotNow::Stopped) } else { self.look(|engine| engine.reader.view()) }
    }

    /// Keeps `value`, which contains a view, while this member waits for a client or a backup destination.
    pub(crate) fn pin<T: Send + 'static>(&self, holder: Holder, value: T) -> Arc<Pinned<T>> {
        self.pins.add(holder, value, self.space())
    }

    pub(super) fn space(&self) -> StoreSpace {
        let Ok(view) = self.view() else { return StoreSpace::default() };
        let is_exhausted = has_space_alarm(&view) || self.raft.is_withdrawn();
        StoreSpace { is_exhausted, compacted: view.compacted() }
    }

    /// Reads a few rows of `view` without blocking the caller's thread on the disk: see [`Lookups`].
    pub(crate) async fn lookup<T: Send + 'static, E: Into<ReadError> + Send + 'static>(
        &self,
        view: &View,
        read: impl Fn(&View) -> Result<T, E> + Send + 'static,
    ) -> Result<T, Error> {
        self.lookups.run(view, read).await?.map_err(|error| self.read_error(error.into()))
    }

    /// Returns whether this member may write entries and state that require state version `version`.
    pub(crate) fn may_write(&self, version: u32) -> bool {
        self.raft.members().version() >= version
    }

    /// Returns the engine's size statistics.
    pub(crate) fn size(&self) -> Result<EngineSize, NotNow> {
        self.look(|engine| engine.flusher.size())
    }

    /// Returns the engine's size statistics and its cumulative background work.
    pub(crate) fn size_and_work(&self) -> Result<(EngineSize, EngineWork), NotNow> {
        self.look(|engine| (engine.flusher.size(), engine.flusher.work()))
    }

    /// Returns the number of the engine's compactions. That is too costly for periodic work.
    pub(crate) fn compactions(&self) -> u64 {
        self.look(|engine| engine.flusher.compactions()).unwrap_or(0)
    }

    /// Returns how many bytes the engine takes after `pending_bytes`, before it stalls writes; `None` while its
    /// background work keeps up.
    pub(crate) fn engine_room_bytes(&self, pending_bytes: u64) -> Option<u64> {
        self.look(|engine| engine.flusher.room_bytes(pending_bytes)).ok()?
    }

    /// Returns the data size in bytes, as reported in the status. Unflushed bytes are included, because they will be
    /// written to disk.
    pub(crate) fn db_bytes(&self) -> u64 {
        // A stopped node accepts no writes, so its size no longer matters.
        self.size().map_or(0, |size| size.total_bytes + size.unflushed_bytes)
    }

    fn look<T>(&self, look: impl FnOnce(&OpenEngine) -> T) -> Result<T, NotNow> {
        let engine = self.engine.read();
        engine.as_ref().map(look).ok_or(NotNow::Stopped)
    }

    /// Releases the engine, rejects further requests, and aborts running reads.
    pub(crate) fn close(&self) {
        self.closed.cancel();
        self.pins.close();
        *self.engine.write() = None;
    }

    /// Returns the error with which a stream ends: a failure of the member is the cause of any other.
    pub(crate) fn end_of_stream(&self, error: Error) -> Error {
        if self.failure.tripped() { NotNow::Failed.into() } else { error }
    }

    /// Waits until the node begins to shut down, or fails.
    pub(crate) async fn stopping(&self) {
        tokio::select! {
            () = self.draining.cancelled() => {}
            _ = self.failure.wait() => {}
        }
    }

    /// Waits until the node stops or fails.
    pub(crate) async fn stopped(&self) {
        tokio::select! {
            () = self.stop.cancelled() => {}
            _ = self.failure.wait() => {}
        }
    }

    /// Returns the header for a response at `revision`.
    pub(crate) fn header(&self, revision: i64) -> Header {
        Header {
            cluster_id: self.ids.cluster,
            member_id: self.ids.member,
            revision,
            raft_term: self.raft.status().term,
        }
    }

    /// Stops the node because of a fatal error.
    pub(crate) fn failed(&self, fatal: &Fatal) -> NotNow {
        self.failure.trip_fatal(fatal);
        NotNow::Stopped
    }

    pub(crate) fn read_error(&self, error: ReadError) -> Error {
        match error {
            ReadError::Refused(refusal) => refusal.into(),
            ReadError::Fatal(fatal) => self.failed(&fatal).into(),
        }
    }

    /// Returns the deadline of a request that arrives now: etcd's 5 s plus two election timeouts.
    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.request_timeout()
    }

    pub(crate) fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.timing.election
    }

    /// Waits until this member has applied the entry at `index`.
    pub(crate) async fn applied_to(&self, index: u64, deadline: Instant) -> Result<(), Error> {
        let reached = |at: &Option<LogId>| at.is_some_and(|at| at.index >= index);
        if reached(&self.position.borrow()) {
            return Ok(());
        }

        let mut position = self.position.clone();
        tokio::select! {
            biased;
            waited = timeout_at(deadline, position.wait_for(reached)) => match waited {
                Ok(Ok(_)) => Ok(()),
                Ok(Err(_)) => Err(NotNow::Stopped.into()),
                Err(_) => Err(NotNow::ReadTimedOut.into()),
            },
            _ = self.failure.wait() => Err(NotNow::Stopped.into()),
        }
    }
}
