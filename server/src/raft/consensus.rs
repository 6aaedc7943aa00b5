//! The handle to a running Raft instance: proposals, read barriers, leader status and shutdown. Outgoing requests are
//! in `forward`, incoming ones in `inbox`, and membership changes in `change`.
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bramble_core::data_dir::Ids;
use bramble_core::log::{Log, Recovered};
use bramble_core::seams::{Clock, Entropy};
use bramble_core::types::LogId;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, LinearizableReadError, RaftError};
use openraft::raft::ClientWriteResult;
use openraft::raft::linearizable_read::LinearizerOption;
use openraft::{Raft, RaftMetrics, ServerState};
use parking_lot::Mutex;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::applied::AppliedState;
use super::batches::{Batches, LeaderWrite};
use super::elections::{Election, Elections};
use super::eligibility::Eligibility;
use super::flush_times::FlushTimes;
use super::image::Images;
use super::lagging::Lagging;
use super::log_store::LogStore;
use super::log_thread::{self, LogCounts, Notes, SharedLog};
use super::machine::{GroupInbox, ImageInbox, RunningRaft, StateMachine};
use super::network::PeerLinks;
use super::proposal_forwarder::ProposalForwarder;
use super::proposal_streams::ProposalStreams;
use super::role::{self, RoleWatch};
use super::settings::settings;
use super::single_member::SingleMember;
use super::standing::{ConsensusError, Metrics, Standing};
use super::tail::Tail;
use super::timers::{Timers, has_quorum, leader_lease, timer_slack};
use super::types::{self, CompletionCallback, OnCommit, TypeConfig};
use super::witness::{Keeper, WitnessClient, WitnessState};
use crate::environment::Environment;
use crate::failure::Failure;
use crate::metrics::LogMeter;
use crate::peer::PeerNet;
use crate::threads::{Tasks, Thread, Threads, run_blocking};
use bramble_core::members::Members;

/// A check that runs before a sole voter becomes leader. It receives the member's current membership and that
/// membership's log id, if any. If it returns an error, the member must not become leader.
pub(crate) type Alone =
    Box<dyn FnOnce(Members, Option<LogId>) -> BoxFuture<'static, Result<(), String>> + Send>;

/// The parameters and dependencies for starting Raft.
pub(crate) struct Start {
    /// This member's ids.
    pub ids: Ids,
    /// The initial membership, if this member bootstraps a cluster (alone or with others) and has no data yet. `None` =
    /// the membership is in the log, or the leader will send it.
    pub first: Option<Members>,
    /// Whether the member joined an existing cluster. If so, the bootstrap membership has no instance ids and therefore
    /// does not count as listing this instance of the member.
    pub joined: bool,
    /// The check that runs before a sole voter becomes leader; `None` if no check is needed.
    pub alone: Option<Alone>,
    /// The network to the other members.
    pub net: Arc<dyn PeerNet>,
    /// Time between heartbeats.
    pub heartbeat: Duration,
    /// The election timeout: the minimum time without a message from the leader before a member starts an election.
    pub election: Duration,
    /// The log and the state recovered from it.
    pub log: (Log, Recovered),
    /// The last entry applied to the engine. This entry is durable.
    pub applied: Option<LogId>,
    /// The membership stored in the engine.
    pub membership: Option<(LogId, Bytes)>,
    /// Passes snapshots to the apply thread.
    pub apply: ImageInbox,
    /// Passes committed entries to an executor.
    pub(crate) apply_group: GroupInbox,
    /// Creates snapshots for members that lag too far behind.
    pub images: Arc<Images>,
    /// Used to spawn threads.
    pub threads: Arc<dyn Threads>,
    /// The runtime for Raft and network tasks.
    pub tasks: Tasks,
    /// The clock used to detect that the log is idle.
    pub clock: Arc<dyn Clock>,
    /// Randomizes the election timeouts, and stores what is known of the witness in `data_dir`.
    pub(crate) environment: Environment,
    pub(crate) data_dir: PathBuf,
    /// Tripped when the log fails.
    pub(crate) failure: Failure,
    /// The metrics of the log thread.
    pub(crate) meter: LogMeter,
    /// Produces the wear counter checkpoints that are written along with log batches.
    pub notes: Notes,
    /// Maximum total size of the flushed entries that are kept in memory for readers, in bytes.
    pub tail_bytes_max: usize,
}

/// The reason why Raft cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A thread or runtime could not be created.
    #[error("cannot start a thread: {0}")]
    Thread(#[from] std::io::Error),
    /// The settings contradict each other.
    #[error("invalid Raft settings: {0}")]
    Settings(String),
    /// The check that must pass before a sole voter becomes leader has failed.
    #[error("{0}")]
    Alone(String),
    /// The log and the engine are inconsistent.
    #[error("raft: {0}")]
    State(String),
}

/// A running Raft.
pub(crate) struct Consensus {
    ids: Ids,
    pub(super) election: Duration,
    pub(super) elections: Arc<Elections>,
    net: Arc<dyn PeerNet>,
    /// Weak, because a strong reference would keep the underlying store open.
    pub(super) images: Weak<Images>,
    raft: RunningRaft,
    metrics: Metrics,
    role: RoleWatch,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) applied: Arc<AppliedState>,
    pub(super) eligibility: Arc<Eligibility>,
    single: Arc<SingleMember>,
    pub(super) witness: Arc<WitnessState>,
    pub(super) log: Arc<SharedLog>,
    flushes: Arc<FlushTimes>,
    pub(super) batches: Batches,
    /// The highest index up to which a purge was requested.
    pub(super) purge_requested: AtomicU64,
    pub(super) lagging: Arc<Lagging>,
    log_thread: Mutex<Option<Box<dyn Thread>>>,
    threads: Arc<dyn Threads>,
    tasks: Tasks,
    /// Cancels the tasks that would otherwise keep openraft alive.
    closed: CancellationToken,
    /// Held during a membership change, because openraft rejects a concurrent one.
    pub(super) changing: tokio::sync::Mutex<()>,
    /// Sends commands to the leader.
    pub(super) forwarder: Mutex<Option<ProposalForwarder>>,
    pub(super) proposal_streams: Mutex<ProposalStreams>,
}

impl Consensus {
    /// Starts the log thread and openraft, replays committed entries, and lets a sole voter elect itself.
    ///
    /// # Errors
    /// [`StartError`].
    pub(crate) async fn start(start: Start) -> Result<Consensus, StartError> {
        let membership = types::stored_membership(start.membership.as_ref())?;
        let applied = Arc::new(AppliedState::new(start.applied, membership));
        let (mut log, recovered) = start.log;
        if let Some(durable) = start.applied {
            log.note_durable(durable);
        }

        let threads = start.threads;
        let tail = Tail::new(start.tail_bytes_max);
        let failure = start.failure.clone();
        let shared = SharedLog::new(&log, &recovered, tail, threads.bell(), failure, start.meter);
        let tasks = start.tasks;
        let log_thread = log_thread::spawn(&*threads, log, &shared, start.clock.clone(), start.notes)?;
        let config =
            Arc::new(settings(start.election).map_err(|error| StartError::Settings(error.to_string()))?);
        let ids = start.ids;
        let net = start.net;
        let eligibility = Arc::new(Eligibility::new(ids, start.joined));
        let single = SingleMember::new(threads.clone());

        let store = LogStore::new(
            shared.clone(),
            applied.clone(),
            threads.clone(),
            eligibility.clone(),
            single.clone(),
        );

        let mut machine = StateMachine::new(
            applied.clone(),
            start.apply,
            start.apply_group,
            store.clone(),
            eligibility.clone(),
            single.clone(),
        );

        let images = Arc::downgrade(&start.images);
        let metrics_cell = Arc::new(OnceLock::new());
        let role_cell = Arc::new(OnceLock::new());
        let elections = Arc::new(Elections::new());
        let lagging = Lagging::new(shared.clone(), metrics_cell.clone(), start.election);
        let flushes = FlushTimes::new(shared.clone(), start.election);
        let witness =
            WitnessState::new(WitnessClient::new(net.clone(), start.environment.clone(), start.data_dir));

        let links = PeerLinks {
            ids,
            net: net.clone(),
            images: start.images,
            lagging: lagging.clone(),
            flushes: flushes.clone(),
            metrics: metrics_cell.clone(),
            role: role_cell.clone(),
            elections: elections.clone(),
            heartbeat: start.heartbeat,
            election: start.election,
            witness: witness.clone(),
        };

        let created = tasks.handle().spawn(async move {
            machine.replay().await.map_err(state_error)?;
            Raft::new(ids.member, config, links, store, machine).await.map_err(state_error)
        });
        let raft = match created.await.map_err(state_error).flatten() {
            Ok(raft) => raft,
            Err(error) => {
                shared.close();
                return Err(error);
            }
        };

        let (role, publish_role) = role::follow(raft.server_metrics());
        tasks.handle().spawn(publish_role);
        let _ = role_cell.set(role.clone());
        let _ = metrics_cell.set(raft.metrics());

        let closed = CancellationToken::new();
        let (batches, form_batches) = Batches::new(raft.clone(), flushes.clone());
        tasks.handle().spawn(closed.clone().run_until_cancelled_owned(form_batches));

        let consensus = Consensus {
            ids,
            election: start.election,
            elections,
            net,
            images,
            metrics: raft.metrics(),
            role,
            clock: start.clock,
            raft,
            applied,
            eligibility,
            single,
            witness,
            log: shared,
            flushes,
            batches,
            purge_requested: AtomicU64::new(0),
            lagging,
            log_thread: Mutex::new(Some(log_thread)),
            threads,
            tasks,
            closed,
            changing: tokio::sync::Mutex::default(),
            forwarder: Mutex::default(),
            proposal_streams: Mutex::default(),
        };

        consensus.watch_for_fatal_error(start.failure);
        consensus.bootstrap(start.first, start.alone).await?;
        consensus.start_timers(start.heartbeat, start.environment.entropy);
        Ok(consensus)
    }

    /// Starts the auxiliary tasks, then bootstraps the cluster or lets a sole voter elect itself.
    async fn bootstrap(&self, first: Option<Members>, mut alone: Option<Alone>) -> Result<(), StartError> {
        if let Some(first) = first.as_ref().filter(|first| first.peers.len() == 1)
            && let Some(alone) = alone.take()
        {
            alone(first.clone(), None).await.map_err(StartError::Alone)?;
        }

        self.init_eligibility(alone.filter(|_| first.is_none())).await?;
        drop(self.spawn(log_thread::write_in_place(self.log.clone())));
        drop(self.spawn(self.single.clone().track(self.role.clone())));

        match first {
            // All initial members start with the same membership and then elect a leader.
            Some(first) => self.raft.initialize(types::member_nodes(first.peers)).await.map_err(state_error),
            None if self.may_vote() && self.sole_voter(self.ids.member).await? => {
                self.raft.trigger().elect(false).await.map_err(state_error)
            }
            None => Ok(()),
        }
    }

    fn start_timers(&self, heartbeat: Duration, entropy: Arc<dyn Entropy>) {
        let timers = Timers {
            raft: self.raft.clone(),
            elections: self.elections.clone(),
            eligibility: self.eligibility.clone(),
            single: self.single.clone(),
            witness: self.witness.clone(),
            log: self.log.clone(),
            lagging: self.lagging.clone(),
            flushes: self.flushes.clone(),
            clock: self.clock.clone(),
            entropy,
            heartbeat,
            slack: self.tasks.coalesce_timers(timer_slack(heartbeat)),
            election: self.election,
        };

        drop(self.spawn(self.closed.clone().run_until_cancelled_owned(timers.run())));
        let raft = self.raft.clone();
        let state = self.witness.clone();
        let elections = self.elections.clone();
        let keeper =
            Keeper { raft, role: self.role.clone(), state, elections, heartbeat, election: self.election };
        drop(self.spawn(self.closed.clone().run_until_cancelled_owned(keeper.run())));
    }

    /// Waits until the cluster has other members or this member is not the leader.
    pub(crate) async fn until_replicated(&self) {
        self.single.until_replicated().await;
    }

    /// Runs the sole-voter check, then initializes `eligibility` from the memberships in the log.
    async fn init_eligibility(&self, alone: Option<Alone>) -> Result<(), StartError> {
        let found = self.raft.with_raft_state(|state| {
            let state = &state.membership_state;
            (state.committed().as_ref().clone(), state.effective().as_ref().clone())
        });
        let (committed, effective) = found.await.map_err(state_error)?;
        let is_alone = effective.voter_ids().eq([self.ids.member]);
        if let Some(alone) = alone.filter(|_| is_alone) {
            let at = effective.log_id().as_ref().map(types::log_id);
            alone(types::to_members(effective.membership()), at).await.map_err(StartError::Alone)?;
        }
        self.eligibility.init(&[&committed, &effective]);
        Ok(())
    }

    /// Returns whether the latest local membership lists this member's instance. A member that lost its data can vote
    /// again once a membership lists its new instance.
    pub(crate) fn may_vote(&self) -> bool {
        self.eligibility.is_eligible()
    }

    async fn sole_voter(&self, id: u64) -> Result<bool, StartError> {
        let voters =
            self.raft.with_raft_state(|state| state.membership_state.effective().voter_ids().collect());
        let voters: Vec<u64> = voters.await.map_err(state_error)?;
        Ok(voters == [id])
    }

    /// Trips `failure` if openraft stops because of a storage error.
    fn watch_for_fatal_error(&self, failure: Failure) {
        let metrics = self.metrics.clone();
        let mut role = self.role.clone();
        self.tasks.handle().spawn(async move {
            while role.changed().await.is_ok() {}
            match &metrics.borrow_watched().running_state {
                Ok(()) | Err(openraft::errors::Fatal::Stopped) => {}
                Err(fatal) => failure.trip(fatal),
            }
        });
    }

    /// Appends a command to the log if this member is the leader of `term`. `on_commit` reports the commit. `on_done` is
    /// called once, when openraft has finished processing the command. It receives an error, or `None` if the outcome
    /// must be read from the applied state (see `replica::pending`).
    pub(crate) async fn append_here(
        &self,
        term: u64,
        command: Bytes,
        on_commit: Option<OnCommit>,
        on_done: impl FnOnce(Option<ConsensusError>) + Send + 'static,
    ) {
        let responder =
            CompletionCallback::new(on_commit, move |result: Option<ClientWriteResult<TypeConfig>>| {
                match result {
                    Some(Err(ClientWriteError::ForwardToLeader(_))) => {
                        on_done(Some(ConsensusError::NotLeader))
                    }
                    // openraft discards a command when leadership changes, but the new leader may still have the entry.
                    Some(Ok(_) | Err(_)) => on_done(None),
                    // A stopped openraft drops the callback. The command may have been committed, so it counts as lost.
                    None => on_done(Some(ConsensusError::Lost)),
                }
            });

        if self.elections.handover.is_paused() {
            Box::pin(self.elections.handover.until_resumed()).await;
        }
        if self.lease_has_expired(&self.metrics.borrow_watched()) {
            Box::pin(self.lease_renewed()).await;
        }
        self.batches.append(LeaderWrite { term, command, responder }).await;
    }

    /// Waits for the next quorum acknowledgement, which renews the leader lease. openraft rejects writes while the
    /// lease is expired, and on a slow link it is expired for part of every round trip. Waiting is cheaper than a
    /// follower's retry, which costs a full round trip.
    async fn lease_renewed(&self) {
        let mut metrics = self.metrics.clone();
        let renewed = async {
            while self.lease_has_expired(&metrics.borrow_and_update()) {
                if metrics.changed().await.is_err() {
                    return;
                }
            }
        };
        let _ = timeout(self.election, renewed).await;
    }

    fn lease_has_expired(&self, metrics: &RaftMetrics<TypeConfig>) -> bool {
        metrics.state == ServerState::Leader && !has_quorum(metrics, leader_lease(self.election))
    }

    /// Returns the index up to which entries must be applied before a linearizable read. Only works on the leader.
    ///
    /// # Errors
    /// Returns `NotLeader` (the caller should retry) or `Stopped`.
    pub(crate) async fn read_index_here(&self) -> Result<u64, ConsensusError> {
        // The heartbeat that confirms leadership may have to wait for the response to the previous one.
        let confirmed =
            LinearizerOption::new(Some(Duration::ZERO), true).with_wait_timeout(self.election * 2);
        match self.raft.get_read_linearizer(confirmed).await {
            Ok(linearizer) => Ok(linearizer.read_log_id().log_id().index),
            Err(RaftError::Fatal(_)) => Err(ConsensusError::Stopped),
            Err(RaftError::APIError(
                LinearizableReadError::ForwardToLeader(_) | LinearizableReadError::QuorumNotEnough(_),
            )) => Err(ConsensusError::NotLeader),
        }
    }

    pub(super) fn core(&self) -> &RunningRaft {
        &self.raft
    }

    pub(super) fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    pub(super) fn ids(&self) -> Ids {
        self.ids
    }

    pub(crate) fn net(&self) -> &Arc<dyn PeerNet> {
        &self.net
    }

    /// Returns the current term, leader and commit position, as known to this member.
    pub(crate) fn status(&self) -> Standing {
        self.standing_from(&self.metrics.borrow_watched())
    }

    /// Derives the [`Standing`] from openraft's metrics. openraft keeps reporting a leader until it learns of a new
    /// one, so this function omits a leader that appears to be down. A leader appears down after two election timeouts
    /// without contact: with a quorum if this member is the leader, and with the leader otherwise. On a slow link, the
    /// last acknowledged heartbeat can be up to two round trips old.
    fn standing_from(&self, metrics: &RaftMetrics<TypeConfig>) -> Standing {
        let is_alive = |leader: &u64| {
            if *leader == metrics.id {
                has_quorum(metrics, self.election * 2)
            } else {
                self.elections.leader_contact.elapsed() < self.election * 2
            }
        };

        Standing {
            term: metrics.current_term,
            leader: metrics.current_leader.filter(is_alive),
            committed: metrics.local_committed.as_ref().map(types::log_id),
        }
    }

    /// Returns whether this member heard from a leader in the last `within`.
    pub(crate) fn hears_a_leader(&self, within: Duration) -> bool {
        self.elections.leader_contact.elapsed() < within
    }

    /// Returns whether this member has heard from a leader since startup.
    pub(crate) fn has_heard_a_leader(&self) -> bool {
        self.elections.leader_contact.silence().is_some()
    }

    /// Returns the reasons why voters rejected this member's latest vote requests.
    pub(crate) fn refusals(&self) -> BTreeMap<u64, String> {
        self.elections.refusals().clone()
    }

    /// Returns the cause of the election for `term`, or `None` if this member did not observe that election.
    pub(crate) fn election(&self, term: u64) -> Option<Election> {
        self.elections.of(term)
    }

    /// Returns the log index of the latest membership if this member is the leader and the only member. In that case no
    /// other member can have acknowledged a write made after that entry. Being the only voter is not enough: a learner
    /// also forwards writes, and may apply them before the leader does.
    pub(crate) fn sole_leader(&self) -> Option<u64> {
        let metrics = self.metrics.borrow_watched();
        let membership = &metrics.membership_config;
        let leads_alone = metrics.current_leader == Some(metrics.id) && membership.nodes().count() == 1;
        leads_alone.then(|| membership.log_id().as_ref().map_or(0, |id| id.index))
    }

    /// Waits until the term or the leader differs from `seen`, and returns the new [`Standing`]; `None` once Raft has
    /// stopped.
    pub(crate) async fn standing_change(&self, seen: Standing) -> Option<Standing> {
        let mut metrics = self.metrics.clone();
        let mut role = self.role.clone();
        let mut role_changed = false;
        loop {
            drop(role.borrow_and_update());
            let (now, leader) = {
                let metrics = metrics.borrow_and_update();
                (self.standing_from(&metrics), metrics.current_leader)
            };
            if (now.term, now.leader) != (seen.term, seen.leader) {
                return Some(now);
            }

            // The full metrics change with every entry, and many callers may be waiting here, so wait on the role
            // instead. The full metrics are still needed in two cases: while the reported leader appears to be down,
            // and once after each change of the role, which may be published just before the full metrics.
            let waits_on_role = now.leader == leader && !role_changed;
            let change = async {
                if waits_on_role { role.changed().await.ok() } else { metrics.changed().await.ok() }
            };

            // The timeout is needed because no metric changes when a leader falls silent. A single member cannot lose
            // its leader, so it waits without a timeout, which avoids wake-ups for its watch streams.
            let changed = match self.sole_leader() {
                Some(_) if waits_on_role => Ok(change.await),
                _ => timeout(self.election, change).await,
            };
            role_changed = waits_on_role && changed.is_ok();
            if let Ok(changed) = changed {
                changed?;
            }
        }
    }

    /// Waits until this member knows of a leader, or Raft has stopped.
    pub(crate) async fn has_leader(&self) {
        let mut seen = self.status();
        while seen.leader.is_none() {
            let Some(now) = self.standing_change(seen).await else { return };
            seen = now;
        }
    }

    /// Returns this member's zero-based rank among all members sorted by id, and the number of members. Ranks are
    /// unique.
    pub(crate) fn rank(&self) -> (u64, u64) {
        let peers = self.members().peers;
        (peers.range(..self.ids.member).count() as u64, peers.len().max(1) as u64)
    }

    /// Returns the usage statistics of the log.
    pub(crate) fn log_counts(&self) -> LogCounts {
        self.log.counts()
    }

    /// Returns how long the log has been waiting for the disk; zero if it is idle.
    pub(crate) fn log_wait(&self) -> Duration {
        self.log.wait_time(&*self.clock)
    }

    /// Returns a log reader that works independently of the log thread.
    pub(crate) fn log_reader(&self) -> bramble_core::log::Reader {
        self.log.reader()
    }

    /// Spawns a task on openraft's runtime, isolated from client load. The task must not block or read the disk.
    pub(crate) fn spawn<F>(&self, task: F) -> tokio::task::JoinHandle<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        // tokio's task code is compiled again for each type of future.
        self.tasks.handle().spawn(task.boxed())
    }

    /// Stops openraft, seals the log and waits until the log thread has exited.
    pub(crate) async fn stop(self: &Arc<Self>) {
        let _ = self.raft.shutdown().await;
        let this = self.clone();
        run_blocking(&*self.threads, move || this.close()).await;
    }

    /// Closes the log and waits for the log thread and the tasks to exit. If openraft is still running, its log writes
    /// fail.
    pub(crate) fn close(&self) {
        self.abandon();
        self.tasks.join();
        let thread = self.log_thread.lock().take();
        if let Some(thread) = thread {
            thread.join();
        }
    }

    /// Closes the log without waiting for any thread, because the log thread may be stuck in disk I/O.
    pub(crate) fn abandon(&self) {
        if let Some(images) = self.images.upgrade() {
            images.release_all();
        }
        self.closed.cancel();
        self.log.close();
        self.tasks.stop();
    }
}

impl Drop for Consensus {
    fn drop(&mut self) {
        self.abandon();
    }
}

fn state_error(error: impl std::fmt::Display) -> StartError {
    StartError::State(error.to_string())
}
