//! Starts a node: opens its data, determines its cluster membership, connects the components and serves clients.
use std::net::SocketAddr;
use std::sync::Arc;

use bramble_store::data_dir::start::Starts;
use bramble_store::data_dir::{DataDir, Ids, is_unclaimed, member_ids};
use bramble_store::disk::Disk;
use bramble_store::engine::home::EngineHome;
use bramble_store::engine::rocks::RocksOptions;
use bramble_store::log::Log;
use bramble_store::members::{self, Witness};
use bramble_store::snapshot::image::Label;
use bramble_store::store;
use bramble_store::watch::HubOptions;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::Node;
use super::builder::{Builder, StartError, Storage};
use super::devices::{device, devices, log_place};
use super::hints::{take_hints, with_hints};
use super::moving::Vanished;
use super::parts::Parts;
use super::{client_tls, etcd_dir};
use crate::auth::passwords::Passwords;
use crate::auth::tokens::Tokens;
use crate::backups::{BackupChecks, Backups, RemoteBackups, Timelines, check};
use crate::client::health::Diagnosis;
use crate::client::{Client, OpenSnapshots, Services, tell_at_each_scrape};
use crate::cluster::bootstrap::force_new;
use crate::cluster::bootstrap::join;
use crate::cluster::bootstrap::starting_member::{InitialMembership, StartingMember};
use crate::cluster::identity::boot::{self, SinceLastStart};
use crate::cluster::identity::outdated;
use crate::cluster::membership::{certificates, witness};
use crate::cluster::origin::etcd_cluster::EtcdCluster;
use crate::cluster::origin::etcd_handover::EtcdHandover;
use crate::cluster::origin::placement::Placement;
use crate::cluster::origin::restored;
use crate::cluster::startup_inbox::StartupInbox;
use crate::cluster::transfer::state_transfer;
use crate::cluster::{Cluster, ClusterParts, inbox};
use crate::config::{Config, InitialMember, MetricsDetail, Settings};
use crate::environment::Environment;
use crate::failure::Failure;
use crate::http::access::Access;
use crate::http::listener::listen::{Apps, Listeners, PeerSockets, bind_peers};
use crate::lease::{self, Leases};
use crate::limits::blocking_pool::BlockingPool;
use crate::limits::budget::{self, Budget};
use crate::limits::memory::{Memory, engine_profile};
use crate::limits::{descriptors, thread_limit};
use crate::media::{Media, Timing};
use crate::metrics::{ApplyMeter, Device, MeteredDisk, Metrics};
use crate::peer::proto as pb;
use crate::peer::tls::PeerTls;
use crate::peer::wire::{self, Wire};
use crate::peer::{Metered, PeerNet, Routes};
use crate::replica::{self, Beginning, Hooks, Lookups, Replica, Setup};
use crate::threads::{Tasks, Threads, run_blocking};
use crate::tls::pki::Pki;
use crate::upkeep::WearObserver;
use crate::upkeep::device_probe::{self, FoundDevice};
use crate::upkeep::quota::Quota;
use crate::watch::Watches;
use crate::wear::{self, Wear};
use crate::{http, overview, rpc, version};

/// The number of bytes by which a peer message may exceed the maximum request size.
const MESSAGE_BYTES_MAX: usize = 4 << 20;

/// The opened data directory, with the detected device properties and the memory limits.
struct Opened {
    dir: DataDir,
    starts: Starts,
    media: FoundDevice,
    device: Option<Device>,
    memory: Memory,
    /// Scheduled backups to a directory, and to a URL.
    backups: (Option<Arc<Backups>>, Option<Arc<RemoteBackups>>),
    /// How an earlier run of this member ended.
    earlier: overview::Earlier,
    /// How the directory changed since the last startup. `None` = the data is in memory, or peers cannot connect.
    since: Option<SinceLastStart>,
    /// The witness of the cluster that `--force-new-cluster` has left.
    dismissed: Option<Witness>,
}

/// State shared by all components of a member.
struct Ground {
    config: Arc<Settings>,
    environment: Environment,
    metrics: Arc<Metrics>,
    failure: Failure,
    /// Limits of the watchers' queues, if the embedder set them.
    watch: Option<HubOptions>,
    /// See [`take_hints`].
    hints: Vec<InitialMember>,
}

/// The member's cluster membership, and its network endpoints for clients and peers.
struct Contact {
    client_urls: Vec<String>,
    place: Placement,
    startup: Option<StartupInbox>,
    net: Arc<dyn PeerNet>,
    routes: Arc<Routes>,
    tasks: Tasks,
    pki: Option<Arc<Pki>>,
}

impl Builder {
    /// Starts the node. Must be called inside a tokio runtime, which will accept client connections.
    ///
    /// # Errors
    /// Returns a [`StartError`] that describes the problem and how to fix it.
    pub async fn build(self) -> Result<Node, StartError> {
        start(self.settled()?).await
    }
}

/// Starts a node. The future is boxed because every crate that awaits an `async fn` recompiles that function and
/// everything that it awaits. Without the box, each embedding program would recompile the entire member.
fn start(builder: Builder) -> BoxFuture<'static, Result<Node, StartError>> {
    Box::pin(begin(builder))
}

async fn begin(mut builder: Builder) -> Result<Node, StartError> {
    // The ports are bound before the data directory is opened, so that a second process on the same port reports
    // "address in use" rather than a directory lock error.
    let vanished =
        if builder.net.is_none() { Vanished::find(&builder.settings) } else { Vanished::default() };
    let identity = client_tls::given(&builder.settings)?;
    let listeners = Listeners::bind_despite(&builder.settings, &vanished.addresses())?;
    let peers = bind_peers(&builder.settings, &vanished.addresses())?;
    let descriptors = listeners.descriptors();
    if matches!(builder.storage, Storage::Directory) {
        descriptors.check()?;
        thread_limit::check().map_err(StartError::Thread)?;
    }
    let client_urls = client_urls(&builder.settings, &listeners);
    let (metrics, apply_meter) = Metrics::new(builder.settings.warn_apply);
    let metrics = Arc::new(metrics);
    if builder.settings.metrics == MetricsDetail::Extensive {
        metrics.calls.show_all();
    }
    let tasks = builder.threads.tasks().map_err(StartError::Thread)?;
    let tls = builder.settings.cluster.tls.as_ref().map(PeerTls::open).transpose()?;
    let (net, wire): (Arc<dyn PeerNet>, _) = match &builder.net {
        Some(net) => (net.clone(), None),
        None => {
            let wire = wire(&builder.settings, peers, tls.clone(), tasks.handle().clone());
            (Arc::new(wire.clone()), Some(wire))
        }
    };
    let routes = Routes::new(net);
    let net: Arc<dyn PeerNet> = Arc::new(Metered { net: routes.clone(), meter: metrics.peers.clone() });
    let disk = builder.disk();
    let hints = take_hints(&mut builder.settings);
    let listeners = listeners.with_identity(identity);
    let (place, startup) = find_place(&mut builder, &*disk, &*net, tls, &listeners).await?;
    let pki = client_tls::open(&builder, &place, &*net).await?;
    let listeners = listeners.with_identity(client_tls::made(&builder.settings, pki.as_deref())?);
    let (mut opened, data, builder) =
        open_aside(builder, place.clone(), metrics.clone(), apply_meter).await?;
    witness::forget(&*net, opened.dismissed.take()).await;
    opened.memory.clients = descriptors::capped(opened.memory.clients, descriptors.clients);
    let bodies_bytes = opened.memory.bodies_bytes;
    let Builder { settings, clock, calendar, entropy, threads, watch, .. } = builder;
    let environment = Environment { clock, calendar, entropy, threads, disk };
    let failure = Failure::new(&settings.data_dir).with_log_on(settings.log_partition.as_deref());
    let ground = Ground { config: Arc::new(settings), environment, metrics, failure, watch, hints };
    client_tls::export_expiry_times(&ground.config, &ground.metrics);
    let contact = Contact { client_urls, place, startup: startup.clone(), net, routes, tasks, pki };
    let (services, overview, mut parts) = assemble(&ground, opened, data, contact).await?;
    vanished.check(services.replica.raft.members().peers.len())?;
    if let Some(wire) = wire {
        parts.follow_addresses(&services.cluster, wire);
    }
    tell_at_each_scrape(&services);
    match &startup {
        Some(startup) => startup.forward_to(inbox::of(&services.cluster)),
        None if services.replica.raft.members().peers.len() > 1 => tracing::error!(
            "this member belongs to a cluster but has no peer listener; restart it with its previous \
             --listen-peer-urls"
        ),
        None => {}
    }
    parts.started = true;
    if !listeners.addrs().is_empty() {
        // Wait briefly for a leader. The Kubernetes API server's watches require one, and its client does not retry
        // watches that are rejected for lack of a leader.
        let _ = timeout(services.replica.timing.election, services.replica.raft.has_leader()).await;
    }
    // Client certificates may have been revoked while this member was down.
    certificates::exchange_with_all(&services.cluster).await;
    parts.addrs = listeners.addrs();
    parts.served = Some(serve(&services, &overview, listeners, bodies_bytes).map_err(StartError::Thread)?);
    parts.start_lease_time(services.cluster.clone());
    Ok(Node { services, parts: Some(parts) })
}

/// Creates the peer transport.
fn wire(config: &Config, sockets: PeerSockets, tls: Option<PeerTls>, tasks: Handle) -> Wire {
    // The device profile may be detected only later. Without `--media`, the SSD timing applies.
    let Timing { election, .. } = config.timing(config.media.unwrap_or_default());
    let timing = wire::Timing { ping: election / 2, silence: election };
    let bytes_max = MESSAGE_BYTES_MAX + config.request_bytes_max;
    Wire::new(tasks, sockets.tcp, tls, timing, bytes_max).with_unix_listeners(sockets.unix)
}

/// Determines how this member bootstraps or joins its cluster. Also returns the inbox that serves peers during startup.
async fn find_place(
    builder: &mut Builder,
    disk: &dyn Disk,
    net: &dyn PeerNet,
    tls: Option<PeerTls>,
    listeners: &Listeners,
) -> Result<(Placement, Option<StartupInbox>), StartError> {
    etcd_dir::import(builder).await?;
    outdated::apply_note(disk, &mut builder.settings)?;
    let etcd = etcd_dir::origin(disk, &builder.settings.data_dir)?;
    let data_dir = &builder.settings.data_dir;
    let begins = member_ids(disk, data_dir).is_none().then(|| is_unclaimed(disk, data_dir));
    let startup = builder.has_peers().then(|| StartupInbox::new(begins));
    // Peers dial an invited machine before it has the cluster's CA. Their connections are left pending, not refused.
    let is_invited = tls.is_some() && begins.is_some() && builder.settings.cluster.invitation.is_some();
    let listen = || startup.iter().for_each(|startup| net.listen(startup.inbox()));
    if !is_invited {
        listen();
    }
    if let Some(startup) = &startup
        && begins == Some(true)
        && (builder.settings.others().next().is_some()
            || builder.settings.cluster.invitation.is_some()
            || etcd.as_ref().is_some_and(EtcdCluster::has_others))
    {
        startup.set_restored(read_restored(builder).await?);
    }
    if let Some((members, authority)) =
        join::redeem_invitation(&builder.settings, disk, net, startup.as_ref()).await?
    {
        if let Some(tls) = tls.filter(|_| !authority.is_empty()) {
            tls.adopt(&authority)?;
        }
        builder.settings.cluster.initial = members;
        listen();
    }
    // The kind of device is not known yet.
    let patience = builder.settings.timing(Media::Ssd).election;
    let place = join::resolve_placement(&mut builder.settings, etcd, disk, net, startup.as_ref(), patience);
    let place = listeners.refusing_during(place, StartupInbox::stalled(startup.as_ref())).await?;
    Ok((place, startup))
}

/// Reads the description of this machine's restored data, for comparison with the other initial members.
async fn read_restored(builder: &Builder) -> Result<pb::Restored, StartError> {
    let config = &builder.settings;
    let dir = DataDir::open(builder.disk(), &config.data_dir, Ids::UNCLAIMED)?;
    let memory = Memory::within(config.profile, config.memory_max_bytes);
    let home = engine_home(builder, &dir, &memory, config.media.unwrap_or_default());
    let read = run_blocking(&*builder.threads, move || {
        let _locked = dir;
        restored::summary(home.open()?)
    });
    Ok(read.await.ok_or_else(panicked)??)
}

pub(super) fn panicked() -> StartError {
    StartError::Thread(std::io::Error::other("the thread that opens the data directory panicked"))
}

/// Opens the data directory outside the async threads, because opening blocks.
async fn open_aside(
    builder: Builder,
    place: Placement,
    metrics: Arc<Metrics>,
    apply_meter: ApplyMeter,
) -> Result<(Opened, replica::Opened, Builder), StartError> {
    let threads = builder.threads.clone();
    let opening = run_blocking(&*threads, move || match open(&builder, place, &metrics, apply_meter) {
        Ok((opened, data)) => Ok((opened, data, builder)),
        Err(error) => Err(error.advised(&builder.settings)),
    });
    opening.await.ok_or_else(panicked)?
}

fn open(
    builder: &Builder,
    place: Placement,
    metrics: &Metrics,
    apply_meter: ApplyMeter,
) -> Result<(Opened, replica::Opened), StartError> {
    let config = &builder.settings;
    // 0 means that the instance id is unknown.
    let instance = builder.entropy.next_u64().max(1);
    let new_ids = Ids { cluster: place.cluster, member: place.member, instance };
    if let Some(backup) = &config.backup {
        check(&backup.dir)?;
    }
    let disk: Arc<dyn Disk> = Arc::new(MeteredDisk { disk: builder.disk(), meter: metrics.disk.clone() });
    let has_starts = matches!(builder.storage, Storage::Directory) && builder.has_peers();
    // `boot::since_last_start` must run before anything is written to the directory.
    let since = has_starts.then(|| boot::since_last_start(&config.data_dir));
    let dir =
        DataDir::open_with_notes(disk.clone(), &config.data_dir, new_ids, &place.notes(config, &*disk))?;
    if dir.fresh() {
        let path = config.data_dir.display();
        tracing::info!(%path, "no existing data; creating a new store in this directory");
    }
    let starts = if builder.has_peers() {
        Starts::next(&*disk, &config.data_dir, builder.entropy.next_u64())?
    } else {
        Starts::default()
    };
    if since == Some(SinceLastStart::Unchanged) {
        // The START file was changed only by this startup. Record that now, so that the next startup can also skip
        // waiting for other members if this startup is interrupted.
        boot::record(&config.data_dir);
    }
    let is_given = matches!(builder.storage, Storage::Given { .. });
    let media = device_probe::find(config, builder.kernel.clone(), &*disk, is_given);
    let memory = Memory::within(config.profile, config.memory_max_bytes);
    // The log's location is checked before the engine is created, so that no engine is created in a directory that does
    // not match the partition.
    let log_place = log_place(builder, disk, &dir, media.choice.kind)?;
    let home = engine_home(builder, &dir, &memory, media.choice.kind);
    let (mut writer, reader) = store::open(home.open()?)?;
    // Limit the responses for a batch of commands: they are built before the budget can account for their memory.
    writer.keep_answers(memory.clients[budget::Kind::AnswerBytes as usize].all / 4);
    writer.keep_changes(memory.feed_bytes);
    let mut log = Log::open(log_place.disk, &log_place.dir, log_place.options)?;
    log.1.fits(writer.applied())?;
    let earlier = match (dir.fresh(), log.0.is_sealed()) {
        (true, _) => overview::Earlier::None,
        (false, true) => overview::Earlier::Quiet,
        (false, false) => overview::Earlier::Sudden,
    };
    let mut dismissed = None;
    if config.cluster.forced {
        dismissed = force_new::force_new_cluster(
            config,
            dir.ids(),
            &starts,
            builder.entropy.next_u64(),
            &mut writer,
            &mut log.0,
            &mut log.1,
        )?;
    }
    let device = device(builder);
    let devices = devices(device.as_ref(), config);
    metrics.add_source(move |scrape| Device::tell(&devices, scrape));
    if let Some(settings) = media.settings(&config.data_dir) {
        metrics.add_source(move |scrape| settings.tell(scrape));
    }
    if log.1.torn_frames > 0 {
        tracing::warn!(frames = log.1.torn_frames, "truncated a torn write at the end of the Raft log");
    }
    let known = writer.membership().and_then(|row| members::decode(&row).ok()).unwrap_or_default();
    let backups = open_backups(builder, dir.ids(), known.incarnation().id)?;
    let remote = builder.settings.remote_backup.clone();
    let remote = remote.map(|settings| {
        RemoteBackups::new(
            settings,
            &builder.settings.data_dir,
            builder.calendar.clone(),
            builder.threads.clone(),
        )
    });
    let backups = (backups, remote.transpose().map_err(StartError::Thread)?.map(Arc::new));
    let data = replica::Opened { writer, home, reader, log, apply_meter };
    Ok((Opened { dir, starts, media, device, memory, backups, earlier, since, dismissed }, data))
}

fn engine_home(builder: &Builder, dir: &DataDir, memory: &Memory, media: Media) -> EngineHome {
    match &builder.storage {
        Storage::Given { engine, .. } => EngineHome::mem(engine.clone()),
        Storage::Directory => {
            let settings = media.settings();
            let options = RocksOptions {
                profile: engine_profile(builder.settings.profile),
                memory: Some(memory.engine),
                rate_bytes_max: settings.background_bytes_per_s,
                step_bytes: Some(settings.step_bytes),
            };
            EngineHome::rocks(&dir.engine_path(), options)
        }
    }
}

/// Opens the directory for scheduled backups, if one is configured.
fn open_backups(builder: &Builder, ids: Ids, incarnation: u64) -> Result<Option<Arc<Backups>>, StartError> {
    let Some(settings) = builder.settings.backup.clone() else { return Ok(None) };
    let (data_dir, calendar) = (&builder.settings.data_dir, builder.calendar.clone());
    let periods = builder.settings.backup_periods.clone();
    let opened = Backups::open(settings, periods, ids, incarnation, data_dir, calendar, &*builder.threads);
    Ok(Some(Arc::new(opened.map_err(StartError::Thread)?)))
}

fn client_urls(config: &Config, listeners: &Listeners) -> Vec<String> {
    if !config.advertise_client.is_empty() {
        return config.advertise_client.clone();
    }
    let scheme = if config.listen_client.iter().any(|url| url.tls) { "https" } else { "http" };
    let url = |addr: &SocketAddr| {
        if addr.ip().is_unspecified() {
            // Clients cannot connect to an unspecified address such as 0.0.0.0.
            format!("{scheme}://localhost:{}", addr.port())
        } else {
            format!("{scheme}://{addr}")
        }
    };
    let mut urls: Vec<String> = listeners.addrs().iter().map(url).collect();
    urls.dedup();
    urls
}

/// Creates and connects the components of a member. Each component is created before its users, and all observers are
/// registered before any entry is applied.
async fn assemble(
    ground: &Ground,
    Opened { dir, starts, media, device, memory, backups, earlier, since, .. }: Opened,
    data: replica::Opened,
    contact: Contact,
) -> Result<(Arc<Services>, Arc<overview::Overview>, Parts), StartError> {
    let Ground { config, environment, metrics, failure, .. } = ground;
    let (ids, choice, client_urls) = (dir.ids(), media.choice, contact.client_urls.clone());
    let wear = Arc::new(begin_wear(ground, device, choice.kind, data.log.1.note.as_ref()));
    let watches = Arc::new(Watches::new(environment, &memory, metrics.events.clone()));
    let (lease_clock, piggyback) = lease::new_clock(environment, config, metrics);
    let quota = Arc::new(Quota::new(config.quota_bytes, environment.disk.clone(), &config.data_dir));
    let observers = vec![lease_clock.observer(), Box::new(WearObserver(wear.clone())), watches.observer()];
    let hooks = Hooks { observers, piggyback: piggyback.clone(), gate: quota.clone() };
    // Do this before `parts` owns the directory: if either step fails, the directory lock must outlive the engine.
    let tokens = Arc::new(Tokens::open(&config.auth.tokens, environment.clock.clone())?);
    let pools = pools(&*environment.threads).map_err(StartError::Thread)?;
    let lookups = Lookups::new(&*environment.threads).map_err(StartError::Thread)?;
    let (reader, hub) = (data.reader.clone(), ground.watch.unwrap_or(memory.watch));
    let pump = watches.run(environment, config, reader, hub, failure.clone()).map_err(StartError::Thread)?;
    let mut parts = Parts::new(watches.clone(), pump, dir, environment.threads.clone(), failure.clone());
    let budget =
        Budget::with_pool(memory.clients, Memory::pool_bytes(config.profile, config.memory_max_bytes));
    let setup = Setup {
        ids,
        config: config.clone(),
        environment: environment.clone(),
        media: choice.kind,
        memory,
        tokens,
        pools,
        lookups,
        own_share: budget.in_process(),
        failure: failure.clone(),
        metrics: metrics.clone(),
        wear: wear.clone(),
    };
    let restored = contact.place.restoration.as_ref().map(|agreed| agreed.data);
    let handover = EtcdHandover::of(contact.place.etcd.as_ref());
    let (routes, pki) = (contact.routes.clone(), contact.pki.clone());
    let replica = start_replica(setup, &starts, since, data, hooks, contact, &mut parts).await?;
    let leases = Arc::new(Leases::new(lease_clock, piggyback, replica.clone(), environment.clone()));
    let cluster = Cluster::new(ClusterParts {
        replica: replica.clone(),
        leases: leases.clone(),
        config: with_hints(config, &ground.hints),
        environment: environment.clone(),
        routes,
        media: choice.kind,
        pki,
        starts,
        client_urls,
        restored,
        handover,
    });
    let services = Arc::new(Services {
        replica,
        watches,
        leases,
        cluster: Arc::new(cluster),
        backups: backups.0,
        remote_backups: backups.1,
        backup_checks: BackupChecks::new(config, environment),
        timelines: Timelines::new(&config.data_dir, environment),
        wear,
        passwords: Passwords::new(config.auth.bcrypt_cost),
        snapshots: OpenSnapshots::default(),
        budget,
        config: config.clone(),
        environment: environment.clone(),
        media: choice,
        diagnosis: Diagnosis::default(),
    });
    let overview = overview::Overview::new(services.clone(), earlier, media.settings(&config.data_dir));
    parts.run_tasks(&services, overview.clone(), quota, media);
    Ok((services, overview, parts))
}

fn begin_wear(ground: &Ground, device: Option<Device>, media: Media, note: Option<&Bytes>) -> Wear {
    let (metrics, environment) = (&ground.metrics, &ground.environment);
    let sources = wear::Sources {
        disk: metrics.disk.clone(),
        log: metrics.log.clone(),
        engine: metrics.flushes.clone(),
        device,
        clock: environment.clock.clone(),
        calendar: environment.calendar.clone(),
    };
    Wear::begin(sources, wear::Medium { media, endurance_bytes: ground.config.card_endurance_bytes }, note)
}

/// Creates the pool of threads for large reads, and the single thread for reads of the whole history.
fn pools(threads: &dyn Threads) -> std::io::Result<(BlockingPool, BlockingPool)> {
    Ok((BlockingPool::of_this_machine(threads)?, BlockingPool::new(threads, 1)?))
}

/// Starts the replica according to how the member bootstraps or joins its cluster.
async fn start_replica(
    setup: Setup,
    starts: &Starts,
    since: Option<SinceLastStart>,
    mut data: replica::Opened,
    hooks: Hooks,
    Contact { client_urls, place, startup, net, tasks, .. }: Contact,
    parts: &mut Parts,
) -> Result<Arc<Replica>, StartError> {
    let (ids, environment) = (setup.ids, &setup.environment);
    let starting = StartingMember {
        config: &setup.config,
        environment,
        ids,
        starts,
        since,
        client_urls: &client_urls,
        place: &place,
        net: &*net,
        startup,
        election: setup.config.timing(setup.media).election,
    };
    let begun = starting.bootstrap(&mut data.writer, &data.log.1).await?;
    let label = Label {
        made_at_s: environment.calendar.now_s(),
        cluster: ids.cluster,
        member: ids.member,
        version: version::BRAMBLE.to_owned(),
    };
    let (scans, entropy) = (setup.pools.1.clone(), environment.entropy.clone());
    let bytes_per_s = setup.media.settings().image_bytes_per_s;
    let images = state_transfer::snapshot_source(data.reader.clone(), scans, label, entropy, bytes_per_s);
    let InitialMembership { first, joined, alone } = begun;
    let beginning = Beginning { first, joined, alone, images, net, tasks };
    let config = setup.config.clone();
    let (replica, threads) = replica::start(setup, data, beginning, hooks).await?;
    if since.is_some() {
        // Record the boot only after a successful startup: after a failed startup, the next one must also wait for
        // other members.
        boot::record(&config.data_dir);
    }
    parts.replica = Some(threads);
    Ok(Arc::new(replica))
}

fn serve(
    services: &Arc<Services>,
    overview: &Arc<overview::Overview>,
    listeners: Listeners,
    bodies_bytes: usize,
) -> std::io::Result<tokio::task::JoinHandle<()>> {
    let (config, metrics) = (&services.config, &services.replica.metrics);
    let client = Client::new(services.clone());
    let limits = rpc::RpcLimits {
        request_bytes_max: config.request_bytes_max,
        txn_ops_max: config.txn_ops_max,
        slow: rpc::Thresholds { request: config.warn_request, apply: config.warn_apply },
    };
    let rpc = rpc::Front::new(client.clone(), limits);
    let scrapes = http::metrics::routes(metrics.clone());
    let scrapes = scrapes.merge(http::debug_reports::routes(client.clone()));
    let mut http = http::routes(client.clone()).merge(scrapes.clone());
    let mut access = Access::new(&config.cors, &config.host_whitelist);
    if config.gateway {
        access = access.with_gateway(client.clone());
        let sizes = http::gateway::Sizes { message_bytes_max: limits.message_bytes_max(), bodies_bytes };
        http = http.merge(http::gateway::routes(rpc.clone(), sizes, client.blocking_pool()));
    }
    let mut metrics = http::health::probes(client.clone()).merge(scrapes);
    if config.status_page {
        http = http.merge(http::routes::status_page::routes(overview, Some(&client)));
        metrics = metrics.merge(http::routes::status_page::routes(overview, None));
    }
    let apps = Apps { rpc, http, metrics, access, budget: services.budget.clone() };
    listeners.serve(apps, services.replica.stop.clone())
}
