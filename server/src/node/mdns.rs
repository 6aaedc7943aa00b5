//! Discovers peers on the local network via mDNS, in case all addresses have changed at once.
//!
//! A member announces itself and browses only while it has no leader or cannot reach a peer. At other times, mDNS uses
//! no thread and no socket. Anyone on the network can respond, so a discovered address is only a hint: peers are
//! authenticated by their member identities and by certificates from the cluster's own CA.
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bramble_machine::addresses::{self, InterfaceAddress};
use mdns_sd::{IfKind, Receiver, ServiceDaemon, ServiceEvent, ServiceInfo};
use tokio::time::{Instant, timeout_at};
use tracing::{info, warn};

use super::moving::{CHECK_EVERY, literal};
use crate::cluster::Cluster;
use crate::config::Config;
use crate::replica::Rounds;

const SERVICE: &str = "_bramble-peer._tcp.local.";
/// The key of the cluster id in the TXT record.
const CLUSTER_KEY: &str = "cluster";
/// How long a member must be without a leader or a peer before it starts searching. Startup and elections take less
/// time than this.
const PATIENCE: Duration = Duration::from_secs(3);
/// A search is restarted after this time, because the mDNS library doubles its query interval up to an hour and does
/// not bound its cache.
const RENEW: Duration = Duration::from_secs(60);
/// Maximum number of addresses that one search keeps.
const FOUND_MAX: usize = 16;

type Failed = Box<dyn std::error::Error + Send + Sync>;

/// Returns whether a member with these settings uses mDNS.
pub(super) fn is_used(config: &Config) -> bool {
    let has_authority = config.cluster.tls.as_ref().is_some_and(|tls| tls.server.authority().is_some());
    config.peer_mdns && has_authority && config.advertise_peer.iter().any(|url| peer_address(url).is_some())
}

fn peer_address(url: &str) -> Option<SocketAddr> {
    literal(url).filter(|_| url.starts_with("https://"))
}

/// Searches for peers whenever necessary, for as long as the node runs.
pub(super) async fn run(cluster: Arc<Cluster>) {
    let mut troubled_since: Option<Instant> = None;
    // Logs once per outage, and again if the outcome changes.
    let mut logged = None;
    let mut rounds = Rounds::every(CHECK_EVERY, &cluster.replica);

    while rounds.next().await {
        if !is_needed(&cluster) {
            troubled_since = None;
            logged = None;
            continue;
        }

        let has_waited = troubled_since.get_or_insert_with(Instant::now).elapsed() >= PATIENCE;
        let Some(own) = own_address(&cluster).filter(|_| has_waited) else { continue };
        let search = MdnsSearch::begin(&cluster, own);
        if logged.replace(search.is_ok()) != Some(search.is_ok()) {
            match &search {
                Ok(_) => info!(address = %own.ip(), "searching for the other members via mDNS"),
                Err(error) => warn!(%error, "cannot search for the other members via mDNS"),
            }
        }

        match search {
            Ok(search) => search.run(&cluster, own).await,
            Err(_) => troubled_since = None,
        }
    }
}

fn is_needed(cluster: &Cluster) -> bool {
    let raft = &cluster.replica.raft;
    cluster.contacts.has_unreachable_peer()
        || (raft.status().leader.is_none() && raft.members().peers.len() > 1)
}

/// Returns the first advertised address that is assigned to this machine.
fn own_address(cluster: &Cluster) -> Option<SocketAddr> {
    let urls = cluster.contacts.own_urls();
    urls.iter().filter_map(|url| peer_address(url)).find(|addr| !addresses::is_missing(addr.ip()))
}

/// The mDNS library's thread, which announces and browses until this handle is dropped.
struct MdnsDaemon(ServiceDaemon);

impl Drop for MdnsDaemon {
    fn drop(&mut self) {
        // The shutdown fails if the thread has already exited.
        let _ = self.0.shutdown();
    }
}

struct MdnsSearch {
    /// Must be dropped first, because the mDNS thread blocks while this queue is full.
    events: Receiver<ServiceEvent>,
    _daemon: MdnsDaemon,
    network: InterfaceAddress,
    cluster_id: String,
}

impl MdnsSearch {
    fn begin(cluster: &Cluster, own: SocketAddr) -> Result<MdnsSearch, Failed> {
        let network = addresses::all()?.into_iter().find(|address| address.ip == own.ip());
        let network = network.ok_or_else(|| format!("no network interface has the address {}", own.ip()))?;
        let daemon = MdnsDaemon(ServiceDaemon::new()?);
        daemon.0.disable_interface(IfKind::All)?;
        daemon.0.enable_interface(own.ip())?;

        let ids = cluster.replica.ids;
        // The name includes the address, so it is unique even for a cloned machine and needs no probing.
        let name = format!("{:x}-{}", ids.member, own.ip().to_string().replace(['.', ':'], "-"));
        let cluster_id = format!("{:x}", ids.cluster);
        let text = [(CLUSTER_KEY, cluster_id.as_str())];
        let mut service =
            ServiceInfo::new(SERVICE, &name, &format!("{name}.local."), own.ip(), own.port(), &text[..])?;
        service.set_requires_probe(false);
        daemon.0.register(service)?;
        Ok(MdnsSearch { events: daemon.0.browse(SERVICE)?, _daemon: daemon, network, cluster_id })
    }

    /// Reports discovered addresses. Returns when the search is no longer needed or is due for a restart, or when this
    /// member's address changes.
    async fn run(self, cluster: &Cluster, own: SocketAddr) {
        let begun = Instant::now();
        let mut found = BTreeSet::new();
        while begun.elapsed() < RENEW && is_needed(cluster) && own_address(cluster) == Some(own) {
            let until = Instant::now() + CHECK_EVERY;
            while let Ok(event) = timeout_at(until, self.events.recv_async()).await {
                let Ok(event) = event else { return };
                let room = FOUND_MAX - found.len();
                found.extend(self.addresses(&event).into_iter().filter(|addr| *addr != own).take(room));
                // A flood of responses must not starve the other tasks on the Raft thread.
                tokio::task::yield_now().await;
                if Instant::now() >= until {
                    break;
                }
            }
            // Hints expire, so refresh them.
            found.iter().for_each(|addr| cluster.contacts.hint(format!("https://{addr}")));
        }
    }

    /// Returns the addresses in an event if they belong to a member of this cluster. An mDNS response cannot make this
    /// member connect to another network.
    fn addresses(&self, event: &ServiceEvent) -> Vec<SocketAddr> {
        let ServiceEvent::ServiceResolved(service) = event else { return Vec::new() };
        if service.get_property_val_str(CLUSTER_KEY) != Some(&self.cluster_id) {
            return Vec::new();
        }
        let ips =
            service.addresses.iter().map(|ip| ip.to_ip_addr()).filter(|ip| self.network.is_neighbour(*ip));
        ips.map(|ip| SocketAddr::new(ip, service.port)).collect()
    }
}
