//! Starts a replica, and stops its threads in the right order.
//!
//! Recovery uses the normal apply path. The engine contains all data that was flushed before the restart. Raft passes
//! the remaining committed entries to the apply thread in the same way as new entries.
use std::io;
use std::sync::Arc;

use bramble_core::data_dir::Ids;
use bramble_core::engine::any::AnyEngine;
use bramble_core::engine::home::EngineHome;
use bramble_core::log::{Log, Recovered};
use bramble_core::members::Members;
use bramble_core::store::{Flusher, Reader, Writer};
use bramble_core::types::LogId;
use bytes::Bytes;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::access::{AccessControl, TokenObserver};
use super::apply::{Applier, Listeners, Pace, SharedApplier, Work};
use super::barrier::ReadBarrier;
use super::engine_tasks::scrub::Scrubber;
use super::engine_tasks::{EngineTasks, EngineThread};
use super::lateness::Lateness;
use super::lookups::Lookups;
use super::observers::Observer;
use super::pending::PendingProposals;
use super::pins::Pins;
use super::proposals::{Piggyback, ProposalLimits, Proposer};
use super::reads::Reads;
use super::state::{OpenEngine, ReplicaState};
use super::{Replica, SpaceGate};
use crate::auth::tokens::Tokens;
use crate::config::{Config, Settings};
use crate::environment::Environment;
use crate::failure::Failure;
use crate::limits::blocking_pool::BlockingPool;
use crate::limits::budget::{self, Budget};
use crate::limits::memory::Memory;
use crate::metrics::{ApplyMeter, Metrics};
use crate::peer::PeerNet;
use crate::raft::{self, Alone, Consensus, Images, Occasion, StartError};
use crate::threads::{Sender, Tasks, Thread, queue};
use crate::wear::Wear;
use bramble_machine::media::Media;

/// How this member bootstraps or joins its cluster, and how it reaches its peers.
pub(crate) struct Beginning {
    /// See [`raft::Start::first`].
    pub(crate) first: Option<Members>,
    pub(crate) joined: bool,
    pub(crate) alone: Option<Alone>,
    pub(crate) images: Images,
    pub(crate) net: Arc<dyn PeerNet>,
    /// The runtime for Raft's tasks.
    pub(crate) tasks: Tasks,
}

/// Components that hook into proposing and applying, injected so that the replica does not depend on them.
pub(crate) struct Hooks {
    /// The observers, which are called in this order after the replica's own auth token observer.
    pub(crate) observers: Vec<Box<dyn Observer>>,
    pub(crate) piggyback: Arc<dyn Piggyback>,
    pub(crate) gate: Arc<dyn SpaceGate>,
}

/// The opened store and log, and the apply thread's metrics.
pub(crate) struct OpenedStore {
    pub(crate) writer: Writer<AnyEngine>,
    pub(crate) home: EngineHome,
    pub(crate) reader: Reader<AnyEngine>,
    pub(crate) log: Log,
    pub(crate) recovered: Recovered,
    pub(crate) apply_meter: ApplyMeter,
}

/// The configuration and shared services from which a replica is built.
pub(crate) struct Setup {
    pub(crate) ids: Ids,
    pub(crate) config: Arc<Settings>,
    pub(crate) environment: Environment,
    /// The device profile in use.
    pub(crate) media: Media,
    pub(crate) memory: Memory,
    pub(crate) tokens: Arc<Tokens>,
    /// The threads for large reads.
    pub(crate) readers: BlockingPool,
    /// The thread for reads of the whole history.
    pub(crate) scans: BlockingPool,
    pub(crate) lookups: Lookups,
    /// The memory budget for clients.
    pub(crate) budget: Arc<Budget>,
    pub(crate) failure: Failure,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) wear: Arc<Wear>,
}

/// Starts the apply thread, Raft and the background thread, in this order, because each passes work to the components
/// started before it.
///
/// # Errors
/// [`StartError`]; the threads that were already started are stopped.
pub(crate) async fn start(
    setup: Setup,
    OpenedStore { writer, home, reader, log, recovered, apply_meter }: OpenedStore,
    beginning: Beginning,
    hooks: Hooks,
) -> Result<(Replica, ReplicaThreads), StartError> {
    let config = &setup.config;
    let environment = &setup.environment;
    let limits = proposal_limits(&setup, &log);
    let ids = setup.ids;
    let applied = writer.applied();
    let membership = reader.view().membership().cloned();

    let (engine, engine_queue) = EngineTasks::queue(environment.threads.bell());
    let (position_sender, position) = watch::channel(applied);
    let (erased_sender, erased) = watch::channel(-1);
    let pending = Arc::new(PendingProposals::default());
    let closed = CancellationToken::new();

    let born_after = recovered.last.map_or(0, |last| last.index);
    let mut observers: Vec<Box<dyn Observer>> =
        vec![Box::new(TokenObserver { tokens: setup.tokens.clone(), born_after })];
    observers.extend(hooks.observers);
    let nudge_flush = engine.nudger(setup.media.settings().frame_align, log.usage().ring_bytes);
    let listeners = Listeners {
        member: ids.member,
        observers,
        pending: pending.clone(),
        position: position_sender,
        erased: erased_sender,
        nudge_flush: Box::new(nudge_flush),
        failure: setup.failure.clone(),
        closed: closed.clone(),
        meter: apply_meter,
    };

    let flusher = writer.flusher();
    let mut threads = ReplicaThreads::new(engine.clone(), pending.clone(), flusher.clone());
    let applier = Applier::new(writer, home, listeners, pace(config), environment.clock.clone());
    let (work, apply) = threads.run_applier(applier, environment, setup.failure.clone())?;

    let raft = start_raft(&setup, beginning, (log, recovered), applied, membership, apply).await?;
    threads.raft = Some(raft.clone());

    let engine_thread = engine_thread(&setup, engine.clone(), flusher.clone(), raft.clone(), &position, work);
    let scrub = Scrubber::new(environment.clock.clone(), config.scrub_interval, setup.metrics.scrub.clone());
    threads.engine =
        Some(engine_thread.spawn(&*environment.threads, engine_queue, scrub, raft.log_reader())?);
    let meter = setup.metrics.scrub.clone();
    let clock = environment.clock.clone();
    setup.metrics.add_source(move |scrape| meter.export_metrics(&*clock, scrape));

    let stop = CancellationToken::new();
    let state = Arc::new(ReplicaState {
        ids,
        timing: config.timing(setup.media),
        raft,
        engine: Some(OpenEngine { reader, flusher }).into(),
        position,
        failure: setup.failure,
        draining: stop.child_token(),
        stop,
        closed,
        lateness: Lateness::default(),
        lookups: setup.lookups,
        pins: Pins::new(environment.clock.clone()),
        identified: Default::default(),
    });
    let (barrier, served) = ReadBarrier::start(state.clone(), setup.metrics.clone());
    threads.barrier = Some(served);

    let first_counter = environment.entropy.next_u64() >> 8;
    let metrics = setup.metrics;
    let piggyback = hooks.piggyback;
    let proposer = Proposer::new(
        state.clone(),
        pending,
        engine.clone(),
        piggyback,
        limits,
        first_counter,
        metrics.clone(),
    );

    let replica = Replica {
        barrier,
        access: AccessControl::new(state.clone(), setup.tokens),
        reads: Reads::new(state.clone(), setup.readers, setup.scans, config.memory_max_bytes.is_none()),
        engine,
        erased,
        has_refused_compactor: false.into(),
        proposer,
        gate: hooks.gate,
        own_share: setup.budget.in_process(),
        metrics,
        state,
    };
    Ok((replica, threads))
}

fn proposal_limits(setup: &Setup, log: &Log) -> ProposalLimits {
    // The other half of the memory is for what each lane of the queue may have in flight beyond the window.
    let window_bytes_max =
        (setup.media.settings().in_flight_bytes as usize).min(setup.memory.proposals_bytes / 2);
    warn_of_request_limit(setup, log);
    ProposalLimits {
        command_bytes_max: log.entry_bytes_max().min(setup.config.request_bytes_max as u64),
        backlog_bytes_max: setup.memory.proposals_bytes,
        window_bytes_max,
    }
}

/// Warns if the effective request size limit is below `--max-request-bytes`, and names the limit that applies.
fn warn_of_request_limit(setup: &Setup, log: &Log) {
    let in_memory = setup.memory.clients[budget::Kind::RequestBytes as usize].one as u64;
    let (limit, why) = std::cmp::min(
        (log.entry_bytes_max(), "a write must fit into one segment of the log"),
        (in_memory, "this is the per-connection limit under --profile and --memory-max"),
    );
    let asked = setup.config.request_bytes_max as u64;
    if limit < asked {
        tracing::warn!(
            "--max-request-bytes is {asked}, but requests above {limit} bytes are refused: {why}. Split larger \
             values, and lower the flag"
        );
    }
}

async fn start_raft(
    setup: &Setup,
    Beginning { first, joined, alone, images, net, tasks }: Beginning,
    log: (Log, Recovered),
    applied: Option<LogId>,
    membership: Option<(LogId, Bytes)>,
    ApplySinks { apply, apply_group }: ApplySinks,
) -> Result<Arc<Consensus>, StartError> {
    let timing = setup.config.timing(setup.media);
    let raft = Consensus::start(raft::Start {
        ids: setup.ids,
        first,
        joined,
        alone,
        net,
        heartbeat: timing.heartbeat,
        election: timing.election,
        log,
        applied,
        membership,
        apply,
        apply_group,
        images: Arc::new(images),
        threads: setup.environment.threads.clone(),
        tasks,
        clock: setup.environment.clock.clone(),
        environment: setup.environment.clone(),
        data_dir: setup.config.data_dir.clone(),
        failure: setup.failure.clone(),
        meter: setup.metrics.log.clone(),
        notes: notes(setup.wear.clone()),
        tail_bytes_max: setup.memory.log_tail_bytes,
    });
    Ok(Arc::new(raft.await?))
}

fn engine_thread(
    setup: &Setup,
    tasks: EngineTasks,
    flusher: Flusher<AnyEngine>,
    raft: Arc<Consensus>,
    position: &watch::Receiver<Option<LogId>>,
    applier: Sender<Work>,
) -> EngineThread {
    EngineThread {
        flusher,
        applier,
        raft,
        applied: position.clone(),
        budget_bytes: setup.memory.engine.memtable_bytes as u64,
        tasks,
        threads: setup.environment.threads.clone(),
        failure: setup.failure.clone(),
        meter: setup.metrics.flushes.clone(),
        defrags: setup.metrics.defrag.clone(),
        wear: setup.wear.clone(),
        clients: setup.budget.clone(),
        disk: setup.environment.disk_budget.clone(),
    }
}

fn pace(config: &Config) -> Pace {
    Pace { rows_max: config.compaction_batch, pause: config.compaction_pause, warn_after: config.warn_apply }
}

/// Returns the callback that piggybacks the device wear counters on log writes, so that storing the counters rarely
/// requires a separate write.
fn notes(wear: Arc<Wear>) -> raft::Notes {
    Box::new(move |occasion| match occasion {
        Occasion::Frames => wear.note_if_due(),
        Occasion::Seal => Some(wear.note()),
        Occasion::Nothing => wear.note_if_worth_a_write(),
    })
}

/// How Raft passes on snapshots and committed entries.
struct ApplySinks {
    apply: raft::ImageInbox,
    apply_group: raft::GroupInbox,
}

impl ApplySinks {
    fn new(applier: Arc<SharedApplier>, thread: Sender<Work>) -> ApplySinks {
        let for_groups = thread.clone();
        ApplySinks {
            apply: Box::new(move |image, done| thread.send(Work::Image(image, done)).is_ok()),
            apply_group: Box::new(move |group, on_applied, executor| {
                let work = Work::Group(group, on_applied);
                let for_thread = match executor {
                    raft::Executor::Thread => Some(work),
                    raft::Executor::InPlace => applier.try_in_place(work),
                };
                for_thread.is_none_or(|work| for_groups.send(work).is_ok())
            }),
        }
    }
}

/// The threads of a replica. Dropping this value stops the threads and waits for them to exit.
pub(crate) struct ReplicaThreads {
    tasks: EngineTasks,
    pending: Arc<PendingProposals>,
    applier: Option<(Sender<Work>, Box<dyn Thread>)>,
    raft: Option<Arc<Consensus>>,
    engine: Option<Box<dyn Thread>>,
    /// Used to cancel a running defragmentation when the replica stops.
    flusher: Option<Flusher<AnyEngine>>,
    barrier: Option<JoinHandle<()>>,
}

impl ReplicaThreads {
    fn new(
        tasks: EngineTasks,
        pending: Arc<PendingProposals>,
        flusher: Flusher<AnyEngine>,
    ) -> ReplicaThreads {
        let flusher = Some(flusher);
        ReplicaThreads { tasks, pending, applier: None, raft: None, engine: None, flusher, barrier: None }
    }

    fn run_applier(
        &mut self,
        applier: Applier,
        environment: &Environment,
        failure: Failure,
    ) -> io::Result<(Sender<Work>, ApplySinks)> {
        let (work, queue) = queue(environment.threads.bell());
        let applier = SharedApplier::new(applier);
        let sinks = ApplySinks::new(applier.clone(), work.clone());
        let thread = failure.spawn_essential(&*environment.threads, "apply", move || applier.run(&queue))?;
        self.applier = Some((work.clone(), thread));
        Ok((work, sinks))
    }

    /// Stops the read barrier and Raft, which drops the proposals in progress.
    pub(crate) async fn stop_raft(&mut self) {
        if let Some(barrier) = self.barrier.take() {
            barrier.abort();
            let _ = barrier.await;
        }
        if let Some(raft) = &self.raft {
            raft.stop().await;
        }
    }

    /// Stops all threads and waits for them to exit. Raft is stopped first, because it passes work to the other
    /// threads.
    pub(crate) fn join(&mut self) {
        self.stop_tasks();
        if let Some(raft) = self.raft.take() {
            raft.close();
        }

        if let Some((work, applier)) = self.applier.take() {
            let _ = work.send(Work::Stop);
            drop(work);
            applier.join();
        }

        if let Some(flusher) = self.flusher.take()
            && self.tasks.defragmenting()
        {
            flusher.abandon();
        }

        if let Some(engine) = self.engine.take() {
            engine.join();
        }
    }

    /// Signals all threads to exit, without waiting for them.
    pub(crate) fn abandon(&mut self) {
        self.stop_tasks();
        if let Some(raft) = self.raft.take() {
            raft.abandon();
        }
        if let Some((work, _)) = self.applier.take() {
            let _ = work.send(Work::Stop);
        }
        self.flusher = None;
        self.engine = None;
    }

    fn stop_tasks(&mut self) {
        if let Some(barrier) = self.barrier.take() {
            barrier.abort();
        }
        self.tasks.stop();
        self.pending.abandon();
    }
}

impl Drop for ReplicaThreads {
    fn drop(&mut self) {
        self.join();
    }
}
