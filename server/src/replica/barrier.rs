//! The read barrier for linearizable reads. After a reader passes the barrier, its view includes every write that was
//! acknowledged before the reader entered the barrier.
//!
//! ```text
//! readers ─► queue ─► one ReadIndex request for the whole batch ─► index ─► readers wait until it is applied
//! ```
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::state::ReplicaState;
use crate::error::{Error, NotNow};
use crate::metrics::Metrics;
use crate::raft::{ConsensusError, ReadIndexClient};
use crate::wakeups::{TaskRuntime, deliver};

/// Maximum number of readers in one batch. Additional readers wait for the next.
const READERS_MAX: usize = 65_536;
/// Pause before retrying ReadIndex while there is no leader.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// Time without readers after which the stream to the leader is closed.
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// A sentinel that is never the log index of a membership configuration.
const NEVER: u64 = u64::MAX;

/// A waiting reader: its runtime, and the channel on which it receives the read index.
type BarrierReader = (TaskRuntime, oneshot::Sender<u64>);

/// Batches linearizable reads into ReadIndex requests.
pub(crate) struct ReadBarrier {
    state: Arc<ReplicaState>,
    readers: mpsc::Sender<BarrierReader>,
    /// The log index of the single-member configuration in which a reader has passed the barrier; [`NEVER`] if no
    /// reader has passed in such a configuration.
    settled_alone: AtomicU64,
    metrics: Arc<Metrics>,
}

impl ReadBarrier {
    /// Creates a barrier and spawns its task on Raft's runtime.
    pub(super) fn start(
        state: Arc<ReplicaState>,
        metrics: Arc<Metrics>,
    ) -> (ReadBarrier, tokio::task::JoinHandle<()>) {
        let (readers, queue) = mpsc::channel(READERS_MAX);
        // A follower's request takes one round trip to the leader, which may need two more to confirm its leadership.
        let client = ReadIndexClient::new(state.raft.clone(), state.timing.election * 3);
        let served = state.raft.spawn(serve(client, queue));
        (ReadBarrier { state, readers, settled_alone: AtomicU64::new(NEVER), metrics }, served)
    }

    /// Waits until the applied state includes every write that was acknowledged before this call.
    ///
    /// In a single-member cluster, the leader acknowledges every write itself, after applying it. Once one reader has
    /// passed the barrier in that configuration, all writes from earlier configurations have also been applied. Later
    /// readers can therefore skip ReadIndex.
    pub(crate) async fn pass(&self) -> Result<(), Error> {
        let alone_in = self.state.raft.sole_leader();
        if self.is_settled(alone_in) {
            return Ok(());
        }

        let passed = self.ask_and_wait().await;
        if let (Ok(()), Some(membership)) = (&passed, alone_in) {
            self.settled_alone.store(membership, Ordering::Release);
        }

        match &passed {
            Ok(()) => {}
            Err(Error::NotNow(NotNow::ReadTimedOut)) => self.metrics.raft.reads_slow.inc(),
            Err(_) => self.metrics.raft.reads_failed.inc(),
        }
        passed
    }

    fn is_settled(&self, alone_in: Option<u64>) -> bool {
        alone_in.is_some_and(|membership| membership == self.settled_alone.load(Ordering::Acquire))
    }

    /// Like [`ReadBarrier::index`], but returns `None` at once if the state is known to be current.
    pub(crate) async fn index_unless_current(&self, deadline: Instant) -> Result<Option<u64>, Error> {
        if self.is_settled(self.state.raft.sole_leader()) {
            Ok(None)
        } else {
            self.index(deadline).await.map(Some)
        }
    }

    async fn ask_and_wait(&self) -> Result<(), Error> {
        let deadline = self.state.deadline();
        let index = self.index(deadline).await?;
        self.state.applied_to(index, deadline).await
    }

    /// Returns the read index: the log index that must be applied for a view to include every write acknowledged before
    /// this call. Concurrent readers share one ReadIndex request.
    pub(crate) async fn index(&self, deadline: Instant) -> Result<u64, Error> {
        let (answer, index) = oneshot::channel();
        let asked = async {
            self.readers.send((TaskRuntime::current(), answer)).await.ok()?;
            index.await.ok()
        };
        match timeout_at(deadline, asked).await {
            Ok(Some(index)) => Ok(index),
            Ok(None) => Err(self.state.alive().err().unwrap_or(NotNow::LeaderChanged).into()),
            Err(_) => Err(NotNow::ReadTimedOut.into()),
        }
    }

    /// Returns how many readers are in the queue.
    pub(super) fn queued(&self) -> usize {
        READERS_MAX - self.readers.capacity()
    }
}

async fn serve(mut client: ReadIndexClient, mut queue: mpsc::Receiver<BarrierReader>) {
    let mut waiting: Vec<BarrierReader> = Vec::new();
    loop {
        if waiting.is_empty()
            && timeout(STREAM_IDLE_TIMEOUT, queue.recv_many(&mut waiting, READERS_MAX)).await.is_err()
        {
            client.close_stream();
            queue.recv_many(&mut waiting, READERS_MAX).await;
        }
        if waiting.is_empty() {
            // The barrier was dropped.
            return;
        }

        match client.read_index().await {
            Ok(index) => {
                let answers = waiting.drain(..).map(|(runtime, reader)| (runtime, (reader, index)));
                deliver(answers, |(reader, index)| {
                    let _ = reader.send(index);
                });
            }
            Err(ConsensusError::Stopped) => return,
            Err(_) => {
                // There is no leader yet. Retry for the readers that are still waiting and for those that arrived
                // meanwhile.
                sleep(RETRY_PAUSE).await;
                while let Ok(reader) = queue.try_recv() {
                    waiting.push(reader);
                }
                waiting.retain(|(_, reader)| !reader.is_closed());
            }
        }
    }
}
