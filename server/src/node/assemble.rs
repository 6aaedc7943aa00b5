//! Creates the components of a member, and connects them.
use super::context::{StartContext, Storage};
use super::hints::with_hints;
use super::open::OpenedDirectory;
use super::parts::Parts;
use super::start_error::StartError;
use super::{client_tls, live_settings};
use crate::auth::passwords::Passwords;
use crate::auth::tokens::Tokens;
use crate::backups::{RevisionTimes, Timelines};
use crate::client::health::Diagnosis;
use crate::client::{OpenGuards, Services};
use crate::cluster::bootstrap::starting_member::{InitialMembership, StartingMember};
use crate::cluster::identity::boot::{self, SinceLastStart};
use crate::cluster::origin::etcd_handover::EtcdHandover;
use crate::cluster::origin::placement::Placement;
use crate::cluster::startup_inbox::StartupInbox;
use crate::cluster::transfer::state_transfer;
use crate::cluster::{Cluster, ClusterParts};
use crate::config::{InitialMember, Settings};
use crate::environment::Environment;
use crate::failure::Failure;
use crate::free_space::FreeSpace;
use crate::lease::{self, Leases};
use crate::limits::blocking_pool::BlockingPool;
use crate::limits::budget::Budget;
use crate::metrics::{Device, Metrics};
use crate::peer::tls::PeerTls;
use crate::peer::{PeerNet, Routes};
use crate::replica::{self, Beginning, Hooks, Lookups, Replica, Setup};
use crate::threads::Tasks;
use crate::tls::pki::Pki;
use crate::upkeep::WearObserver;
use crate::upkeep::quota::{GrowthObserver, Quota};
use crate::upkeep::revision_clock::RevisionClock;
use crate::watch::Watches;
use crate::wear::{self, Wear};
use crate::{overview, version};
use bramble_core::data_dir::start::Starts;
use bramble_core::data_dir::{note, replacement};
use bramble_core::snapshot::image::Label;
use bramble_core::watch::HubOptions;
use bramble_machine::media::Media;
use bytes::Bytes;
use std::sync::Arc;

/// State shared by all components of a member.
pub(super) struct SharedParts {
    pub(super) config: Arc<Settings>,
    pub(super) environment: Environment,
    pub(super) metrics: Arc<Metrics>,
    pub(super) failure: Failure,
    /// Limits of the watchers' queues, if the embedder set them.
    pub(super) watch: Option<HubOptions>,
    /// See [`super::hints::take_hints`].
    pub(super) hints: Vec<InitialMember>,
}

impl SharedParts {
    pub(super) fn new(
        context: StartContext,
        metrics: Arc<Metrics>,
        hints: Vec<InitialMember>,
    ) -> SharedParts {
        let disk = context.disk();
        let dir = context.dir();
        let StartContext { settings, storage, clock, calendar, entropy, threads, watch, disk_budget, .. } =
            context;
        let free_space = FreeSpace::of(&settings.data_dir, disk.clone(), threads.clone());
        let environment =
            Environment { clock, calendar, entropy, threads, disk, dir, free_space, disk_budget };

        let failure = Failure::new(&settings.data_dir)
            .advising(settings.operator, settings.log_partition.as_deref())
            .on_directory(matches!(storage, Storage::Directory).then(|| environment.dir.clone()));
        let config = Arc::new(settings);
        client_tls::export_expiry_times(&config, &metrics);
        SharedParts { config, environment, metrics, failure, watch, hints }
    }
}

/// The member's cluster membership, and its network endpoints for clients and peers.
pub(super) struct Contact {
    pub(super) client_urls: Vec<String>,
    pub(super) placement: Placement,
    pub(super) startup: Option<StartupInbox>,
    pub(super) net: Arc<dyn PeerNet>,
    pub(super) routes: Arc<Routes>,
    pub(super) tasks: Tasks,
    pub(super) pki: Option<Arc<Pki>>,
    pub(super) peer_tls: Option<PeerTls>,
}

/// Creates and connects the components of a member. Each component is created before its users, and all observers are
/// registered before any entry is applied.
pub(super) async fn assemble(
    shared: &SharedParts,
    OpenedDirectory {
        dir,
        starts,
        situation,
        media,
        device,
        memory,
        backups,
        shared_settings,
        earlier,
        since,
        ..
    }: OpenedDirectory,
    data: replica::OpenedStore,
    contact: Contact,
) -> Result<(Arc<Services>, Arc<overview::Overview>, Parts), StartError> {
    let SharedParts { config, environment, metrics, failure, .. } = shared;
    let ids = dir.ids();
    let choice = media.choice;
    let client_urls = contact.client_urls.clone();

    let wear = Arc::new(begin_wear(shared, device, choice.kind, data.recovered.note.as_ref()));
    let watches = Arc::new(Watches::new(environment, &memory, metrics.events.clone()));
    let (lease_clock, piggyback) = lease::new_clock(environment, config, metrics);
    let applied = shared_settings.applied();
    let quota = Arc::new(Quota::new(
        applied.live.quota_bytes,
        environment.free_space.clone(),
        environment.disk_budget.clone(),
    ));
    let times = RevisionTimes::new(environment.calendar.clone());
    let backup_jobs =
        live_settings::backup_jobs(config, &applied, &times, environment).map_err(StartError::Thread)?;
    if let Some(backups) = &backup_jobs.remote {
        backups.prepare().await;
    }

    let mut observers: Vec<Box<dyn replica::Observer>> = vec![Box::new(times.clone())];
    let replayed_until = data.recovered.last.map_or(0, |last| last.index);
    let revision_clock =
        RevisionClock::new(environment.calendar.clone(), data.reader.view().revision(), replayed_until);
    observers.push(Box::new(revision_clock.clone()));
    observers.push(Box::new(GrowthObserver(quota.clone())));
    observers.extend([lease_clock.observer(), Box::new(WearObserver(wear.clone())), watches.observer()]);
    let hooks = Hooks { observers, piggyback: piggyback.clone(), gate: quota.clone() };

    // Do this before `parts` owns the directory: if a step fails, the directory lock must outlive the engine.
    let tokens = Arc::new(Tokens::open(&config.auth.tokens, environment.clock.clone())?);
    let readers = BlockingPool::of_this_machine(&*environment.threads).map_err(StartError::Thread)?;
    let scans = BlockingPool::new(&*environment.threads, 1).map_err(StartError::Thread)?;
    let lookups = Lookups::new(&*environment.threads).map_err(StartError::Thread)?;

    let reader = data.reader.clone();
    let hub = shared.watch.unwrap_or(memory.watch);
    let pump = watches.run(environment, config, reader, hub, failure.clone()).map_err(StartError::Thread)?;
    let mut parts = Parts::new(watches.clone(), pump, dir, environment.threads.clone(), failure.clone());

    let budget = Budget::with_pool(memory.clients, memory.pool);
    let setup = Setup {
        ids,
        config: config.clone(),
        environment: environment.clone(),
        media: choice.kind,
        memory,
        tokens,
        readers,
        scans,
        lookups,
        budget: budget.clone(),
        failure: failure.clone(),
        metrics: metrics.clone(),
        wear: wear.clone(),
    };

    let restored = contact.placement.restoration.as_ref().map(|agreed| agreed.data);
    let handover = EtcdHandover::of(contact.placement.etcd.as_ref());
    let routes = contact.routes.clone();
    let pki = contact.pki.clone();
    let peer_tls = contact.peer_tls.clone();
    let replica = start_replica(setup, &starts, since, data, hooks, contact, &mut parts).await?;

    let leases = Arc::new(Leases::new(lease_clock, piggyback, replica.clone(), environment.clone()));
    let cluster = Cluster::new(ClusterParts {
        replica: replica.clone(),
        leases: leases.clone(),
        config: with_hints(config, &shared.hints),
        environment: environment.clone(),
        settings: shared_settings,
        routes,
        media: choice.kind,
        pki,
        peer_tls,
        starts,
        situation,
        client_urls,
        restored,
        handover,
    });
    cluster.health.lock().observations.damage = note::recorded_damage(&*environment.disk, &config.data_dir);

    let services = Arc::new(Services {
        replica,
        watches,
        leases,
        cluster: Arc::new(cluster),
        backups,
        backup_jobs: backup_jobs.into(),
        timelines: Timelines::new(&config.data_dir, environment),
        wear,
        passwords: Passwords::new(config.auth.bcrypt_cost),
        guards: OpenGuards::default(),
        budget,
        config: config.clone(),
        environment: environment.clone(),
        media: choice,
        diagnosis: Diagnosis::default(),
        revision_clock,
    });

    let overview = overview::Overview::new(services.clone(), earlier, media.settings(&config.data_dir));
    parts.run_tasks(&services, overview.clone(), quota, times, media);
    Ok((services, overview, parts))
}

fn begin_wear(shared: &SharedParts, device: Option<Device>, media: Media, note: Option<&Bytes>) -> Wear {
    let metrics = &shared.metrics;
    let environment = &shared.environment;
    let sources = wear::Sources {
        disk: metrics.disk.clone(),
        log: metrics.log.clone(),
        engine: metrics.flushes.clone(),
        device,
        clock: environment.clock.clone(),
        calendar: environment.calendar.clone(),
    };
    let medium = wear::Medium { media, endurance_bytes: shared.config.card_endurance_bytes };

    let inherited =
        || wear::inherit(&replacement::replaced_wear(&*environment.disk, &shared.config.data_dir)?);
    Wear::begin(sources, medium, note.cloned().or_else(inherited).as_ref())
}

/// Starts the replica according to how the member bootstraps or joins its cluster.
async fn start_replica(
    setup: Setup,
    starts: &Starts,
    since: Option<SinceLastStart>,
    mut data: replica::OpenedStore,
    hooks: Hooks,
    Contact { client_urls, placement, startup, net, tasks, .. }: Contact,
    parts: &mut Parts,
) -> Result<Arc<Replica>, StartError> {
    let ids = setup.ids;
    let environment = &setup.environment;
    let starting = StartingMember {
        config: &setup.config,
        environment,
        ids,
        starts,
        since,
        client_urls: &client_urls,
        place: &placement,
        net: &*net,
        startup,
        election: setup.config.timing(setup.media).election,
    };
    let begun = starting.bootstrap(&mut data.writer, &mut data.log, &mut data.recovered).await?;

    let label = Label {
        made_at_s: environment.calendar.now_s(),
        cluster: ids.cluster,
        member: ids.member,
        version: version::BRAMBLE.to_owned(),
    };
    let scans = setup.scans.clone();
    let entropy = environment.entropy.clone();
    let bytes_per_s = setup.media.settings().image_bytes_per_s;
    let images = state_transfer::snapshot_source(data.reader.clone(), scans, label, entropy, bytes_per_s);
    let engine = data.writer.flusher();
    let images = images.announcing(move || {
        let size = engine.size();
        size.in_use_bytes + size.unflushed_bytes
    });

    let InitialMembership { first, joined, alone } = begun;
    let beginning = Beginning { first, joined, alone, images, net, tasks };
    let dir = environment.dir.clone();
    let (replica, threads) = replica::start(setup, data, beginning, hooks).await?;

    if since.is_some() {
        // Record the boot only after a successful startup: after a failed startup, the next one must also wait for
        // other members.
        boot::record(&dir);
    }
    parts.replica = Some(threads);
    Ok(Arc::new(replica))
}
