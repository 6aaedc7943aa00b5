//! Starts a node: opens its data, determines its cluster membership, connects the components and serves clients.
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::time::timeout;

use super::Node;
use super::admission::Admitted;
use super::assemble::{Contact, SharedParts, assemble};
use super::client_tls;
use super::context::{StartContext, Storage};
use super::hints::take_hints;
use super::moving::LostAddresses;
use super::open::open_store;
use super::parts::Parts;
use super::peer_network::PeerNetwork;
use super::start_error::StartError;
use super::{admission, former_witness, front, intent, old_card, root_user};
use crate::client::{Services, export_at_each_scrape};
use crate::cluster::identity::rivals;
use crate::cluster::inbox;
use crate::cluster::membership::trust_exchange;
use crate::cluster::startup_inbox::StartupInbox;
use crate::config::{Config, InitialMember, MetricsDetail};
use crate::http::listener::listen::{Listeners, PeerSockets, bind_all};
use crate::limits::{descriptors, thread_limit};
use crate::metrics::{ApplyMeter, Metrics};
use crate::overview::Overview;
use crate::peer::tls::PeerTls;
use crate::peer::wire::Wire;
use crate::threads::Tasks;
use crate::tls::pki::Pki;

/// Starts a node. The future is boxed because every crate that awaits an `async fn` recompiles that function and
/// everything that it awaits. Without the box, each embedding program would recompile the entire member.
pub(super) fn start(context: StartContext) -> BoxFuture<'static, Result<Node, StartError>> {
    Box::pin(begin(context))
}

/// Every step that can wait runs inside [`Listeners::answering_during`], so that no client or probe hangs meanwhile.
async fn begin(mut context: StartContext) -> Result<Node, StartError> {
    // Bind first, so that a second process reports the port rather than the directory lock.
    let lost =
        if context.net.is_none() { LostAddresses::find(&context.settings) } else { LostAddresses::default() };
    let (listeners, peer_sockets) = bind(&context, &lost)?;
    let reason = context.waits.reason.subscribe();
    let early_probes = listeners.answer_probes(reason.clone()).map_err(StartError::Thread)?;

    let (metrics, apply_meter) = new_metrics(&context.settings);
    let tasks = context.threads.tasks().map_err(StartError::Thread)?;
    let network = PeerNetwork::open(&context, peer_sockets, &tasks, &metrics)?;
    let client_urls = front::client_urls(&context.settings, &listeners);

    let hints = take_hints(&mut context.settings);
    let inbox = StartupInbox::reporting_to(context.waits.clone());
    let admission = admission::run(&mut context, &network, &inbox);
    let admitted = listeners.answering_during(admission, reason.clone()).await?;
    inbox.report_wait("");
    network.tls.iter().for_each(PeerTls::set_admitted);

    // From here on, all writes go to this directory, whatever happens to its path.
    context.held = Some(context.hold()?);
    listeners.keep_certificates_in(context.dir());
    network.tls.iter().for_each(|tls| tls.keep_certificates_in(context.dir()));

    let certificates = client_tls::open(&context, &admitted.placement, &network);
    let pki = listeners.answering_during(certificates, reason.clone()).await?;
    intent::withdraw_init(&*context.disk(), &context.settings.data_dir)?;
    let listeners = listeners.with_identity(client_tls::load_generated(&context.settings, pki.clone())?);

    let member = AdmittedMember {
        context,
        admitted,
        network,
        inbox,
        tasks,
        metrics,
        apply_meter,
        hints,
        client_urls,
        pki,
        lost,
    };
    let running = listeners.answering_during(Box::pin(member.run(&listeners)), reason).await?;
    let RunningMember { services, overview, mut parts, bodies_bytes } = running;
    drop(early_probes);

    if let Some(overview) = overview {
        parts.addrs = listeners.addrs();
        parts.served = Some(
            front::serve(&services, &overview, listeners, &mut parts.workers, bodies_bytes)
                .map_err(StartError::Thread)?,
        );
        parts.start_lease_time(services.cluster.clone());
    }
    Ok(Node { services, parts: Some(parts) })
}

/// A member that may open its store.
struct AdmittedMember {
    context: StartContext,
    admitted: Admitted,
    network: PeerNetwork,
    inbox: StartupInbox,
    tasks: Tasks,
    metrics: Arc<Metrics>,
    apply_meter: ApplyMeter,
    hints: Vec<InitialMember>,
    client_urls: Vec<String>,
    pki: Option<Arc<Pki>>,
    lost: LostAddresses,
}

/// A member that runs Raft, and serves no client yet.
struct RunningMember {
    services: Arc<Services>,
    /// `None` if the member has failed already, and must serve nobody. The caller learns why from the node.
    overview: Option<Arc<Overview>>,
    parts: Parts,
    bodies_bytes: usize,
}

impl AdmittedMember {
    /// Opens the store, connects the components, and does all that must precede the first client.
    async fn run(self, listeners: &Listeners) -> Result<RunningMember, StartError> {
        let AdmittedMember {
            context,
            admitted,
            tasks,
            network,
            inbox,
            metrics,
            apply_meter,
            hints,
            client_urls,
            pki,
            lost,
        } = self;
        let Admitted { placement, situation, .. } = admitted.clone();
        let startup = context.has_peers().then(|| inbox.clone());

        let (mut opened, data, context) = open_store(context, admitted, metrics.clone(), apply_meter).await?;
        if let Some(backups) = &opened.backups {
            backups.prepare().await;
        }

        let unfenced =
            former_witness::fence(&context, &situation, &opened.situation.former, &*network.net).await;
        opened.memory.clients = descriptors::capped(opened.memory.clients, listeners.descriptors().clients);
        let bodies_bytes = opened.memory.bodies_bytes;

        let PeerNetwork { net, routes, wire, tls: peer_tls } = network;
        let is_command_line = context.is_command_line;
        let shared = SharedParts::new(context, metrics, hints);
        let contact =
            Contact { client_urls, placement, startup: startup.clone(), net, routes, tasks, pki, peer_tls };
        let (services, overview, mut parts) = assemble(&shared, opened, data, contact).await?;
        lost.check(services.replica.raft.members().peers.len())?;
        export_at_each_scrape(&services);
        if is_command_line {
            parts.tasks.push(tokio::spawn(super::settings_socket::serve(services.clone())));
        }

        old_card::look_for_newer_backups(&services, &mut parts).await;
        if services.replica.failure.tripped() {
            parts.started = true;
            return Ok(RunningMember { services, overview: None, parts, bodies_bytes });
        }

        parts.tasks.extend(
            unfenced.map(|witness| tokio::spawn(former_witness::retry(services.cluster.clone(), witness))),
        );
        serve_peers(&services, &mut parts, startup, wire);
        prepare_for_clients(&services, listeners).await;
        if let Some(password) = &services.config.root_password {
            root_user::set_up(&services, password, &inbox).await;
            parts.tasks.push(tokio::spawn(root_user::confirm(services.clone(), password.clone())));
        }
        Ok(RunningMember { services, overview: Some(overview), parts, bodies_bytes })
    }
}

fn bind(context: &StartContext, lost: &LostAddresses) -> Result<(Listeners, PeerSockets), StartError> {
    let (listeners, peer_sockets) = bind_all(&context.settings, &lost.addresses())?;
    // Loading certificates may generate them in the data directory.
    intent::record(context);
    let identity = client_tls::load_configured(&context.settings)?;

    if matches!(context.storage, Storage::Directory) {
        listeners.descriptors().check()?;
        thread_limit::check().map_err(StartError::Thread)?;
    }
    Ok((listeners.with_identity(identity), peer_sockets))
}

fn new_metrics(config: &Config) -> (Arc<Metrics>, ApplyMeter) {
    let (metrics, apply_meter) = Metrics::new(config.warn_apply);
    if config.metrics == MetricsDetail::Extensive {
        metrics.calls.show_all();
    }
    (Arc::new(metrics), apply_meter)
}

fn serve_peers(services: &Services, parts: &mut Parts, startup: Option<StartupInbox>, wire: Option<Wire>) {
    if let Some(wire) = wire {
        parts.follow_addresses(&services.cluster, wire);
    }

    match startup {
        Some(startup) => startup.forward_to(inbox::of(&services.cluster)),
        None if services.replica.raft.members().peers.len() > 1 => tracing::error!(
            "this member belongs to a cluster but has no peer listener; restart it with its previous \
             --listen-peer-urls"
        ),
        None => {}
    }
    parts.started = true;
}

async fn prepare_for_clients(services: &Services, listeners: &Listeners) {
    if !listeners.addrs().is_empty() {
        // The Kubernetes API server's watches require a leader, and its client does not retry those that lack one.
        let _ = timeout(services.replica.timing.election, services.replica.raft.has_leader()).await;
        rivals::announce_recovery(&services.cluster).await;
    }

    // Client certificates may have been revoked while this member was down.
    trust_exchange::with_all(&services.cluster).await;
}
