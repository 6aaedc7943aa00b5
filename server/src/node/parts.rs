//! The threads and tasks of a node, and their shutdown order.
//!
//! Shutdown ends watch streams and waits for in-flight requests. It then stops the node's own tasks, Raft (which drops
//! pending proposals), long reads, and the threads that receive entries from Raft. The data directory is released last.
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bramble_core::data_dir::DataDir;
use futures_util::future::BoxFuture;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::{client_tls, live_settings, moving};
use crate::backups;
use crate::client::Services;
use crate::cluster::identity::{exchange, former_peers, records, rivals};
use crate::cluster::membership::{naming, reconcile, settings_exchange, trust_exchange};
use crate::cluster::reachability::{hello, review};
use crate::cluster::transfer::corruption_check;
use crate::cluster::{Cluster, out_of_service, withdrawal};
use crate::failure::Failure;
use crate::http::listener::workers::WorkerThreads;
use crate::limits::blocking_pool::BlockingPool;
use crate::overview::{self, Overview};
use crate::peer::wire::Wire;
use crate::replica::ReplicaThreads;
use crate::threads::{Thread, Threads, run_blocking};
use crate::upkeep::device_probe::{self, FoundDevice};
use crate::upkeep::quota;
use crate::upkeep::quota::Quota;
use crate::watch::Watches;

/// Timeout for cancelled reads to finish. It is needed because a read never finishes if its caller stops polling it.
const READS_PATIENCE: Duration = Duration::from_secs(5);

/// All running components of a node. Dropping this value stops them and waits for their threads. If the node failed
/// after startup, the drop does not wait.
pub(super) struct Parts {
    pub(super) addrs: Vec<SocketAddr>,
    pub(super) served: Option<JoinHandle<()>>,
    pub(super) workers: WorkerThreads,
    pools: Vec<BlockingPool>,
    pub(super) tasks: Vec<JoinHandle<()>>,
    pub(super) replica: Option<ReplicaThreads>,
    watches: Arc<Watches>,
    pump: Option<Box<dyn Thread>>,
    /// Holds the directory's lock.
    dir: Option<DataDir>,
    /// Whether startup completed and the node was returned to the caller.
    pub(super) started: bool,
    threads: Arc<dyn Threads>,
    failure: Failure,
}

impl Parts {
    pub(super) fn new(
        watches: Arc<Watches>,
        pump: Box<dyn Thread>,
        dir: DataDir,
        threads: Arc<dyn Threads>,
        failure: Failure,
    ) -> Parts {
        Parts {
            addrs: Vec::new(),
            served: None,
            workers: WorkerThreads::default(),
            pools: Vec::new(),
            tasks: Vec::new(),
            replica: None,
            watches,
            pump: Some(pump),
            dir: Some(dir),
            started: false,
            threads,
            failure,
        }
    }

    /// Starts the member's background tasks on the Raft runtime.
    pub(super) fn run_tasks(
        &mut self,
        services: &Arc<Services>,
        overview: Arc<Overview>,
        quota: Arc<Quota>,
        times: backups::RevisionTimes,
        found: FoundDevice,
    ) {
        let Services { replica, leases, cluster, environment, config, .. } = &**services;
        let raft = replica.raft.clone();
        let mut tasks = vec![
            raft.spawn(leases.clone().expire()),
            raft.spawn(naming::identify(cluster.clone())),
            raft.spawn(reconcile::run(cluster.clone())),
            raft.spawn(review::run(cluster.clone())),
            raft.spawn(exchange::run(cluster.clone())),
            raft.spawn(hello::run(cluster.clone())),
            raft.spawn(corruption_check::run(cluster.clone())),
            raft.spawn(quota::limit_growth(replica.clone(), quota.clone())),
            raft.spawn(quota::keep(replica.clone(), quota.clone())),
            raft.spawn(live_settings::keep_space(cluster.clone(), quota.clone())),
            raft.spawn(settings_exchange::run(cluster.clone())),
            raft.spawn(replica.clone().time_write_waits()),
            raft.spawn(replica.clone().pace_writes()),
            raft.spawn(replica.clone().limit_pins()),
            raft.spawn(out_of_service::run(cluster.clone())),
            raft.spawn(withdrawal::run(cluster.clone(), quota.clone())),
            raft.spawn(abandon_on_failure(services.clone())),
            raft.spawn(self.failure.clone().watch_path(self.threads.clone())),
        ];

        if let Some(pki) = &cluster.pki {
            tasks.push(raft.spawn(trust_exchange::run(cluster.clone(), pki.clone())));
            tasks.push(raft.spawn(client_tls::keep_current(cluster.clone(), pki.clone())));
        }

        let media = found.choice.kind;
        if found.is_monitored() {
            tasks.push(raft.spawn(device_probe::monitor_other_writers(found, environment.clone())));
        }

        let rate = media.settings().background_bytes_per_s;
        tasks.push(raft.spawn(live_settings::keep_backups(services.clone(), times, rate)));
        if !cluster.settings.applied().live.destinations.is_empty() {
            tasks.push(raft.spawn(super::blank_card::report(cluster.clone())));
        }

        // Health monitoring runs only if the member has listeners, because otherwise its health cannot be queried.
        let listeners = [
            &config.listen_client,
            &config.listen_client_http,
            &config.listen_metrics,
            &config.cluster.listen,
        ];

        if listeners.iter().any(|urls| !urls.is_empty()) {
            tasks.push(raft.spawn(overview::run(overview)));
        }
        self.tasks = tasks;
        self.pools = services.pools();
    }

    /// Lets leases expire as soon as their holders can renew them. Call it once the listeners serve.
    pub(super) fn start_lease_time(&mut self, cluster: Arc<Cluster>) {
        self.tasks.push(tokio::spawn(async move {
            while cluster.awaited_from_etcd().is_some() {
                tokio::time::sleep(cluster.replica.timing.heartbeat).await;
            }
            cluster.leases.clone().count_time().await;
        }));
    }

    /// Starts the tasks that depend on the machine's real network. Call it after [`Parts::run_tasks`].
    pub(super) fn follow_addresses(&mut self, cluster: &Arc<Cluster>, wire: Wire) {
        let raft = &cluster.replica.raft;
        cluster.health.lock().wire = Some(wire.clone());
        self.tasks.push(raft.spawn(moving::follow(cluster.clone(), wire)));
        if !cluster.config.cluster.listen.is_empty() {
            self.tasks.push(raft.spawn(records::run(cluster.clone())));
            self.tasks.push(raft.spawn(records::remember_members(cluster.clone())));
            self.tasks.push(raft.spawn(rivals::search(cluster.clone())));
            self.tasks.push(tokio::spawn(former_peers::guard_young_store(cluster.clone())));
        }
        #[cfg(feature = "program")]
        if super::mdns::is_used(&cluster.config) {
            self.tasks.push(raft.spawn(super::mdns::run(cluster.clone())));
        }
    }

    /// Closes the listeners, and waits until the clients have left. The member still works meanwhile, because clients do
    /// not retry a write or a login that it has rejected.
    pub(super) async fn drain(&mut self, services: &Services) {
        services.replica.draining.cancel();
        // Open streams would keep their connections from closing.
        self.watches.close();
        if let Some(served) = self.served.take() {
            let _ = served.await;
        }
    }

    /// Stops all components in order and waits for them, even after a failure. The stop token must already be
    /// cancelled. The future is boxed for the same reason as in `start`.
    pub(super) fn stop(self, services: &Services) -> BoxFuture<'_, ()> {
        Box::pin(self.end(services))
    }

    async fn end(mut self, services: &Services) {
        debug_assert!(self.served.is_none(), "the clients have left");
        if let Some(changes) = services.remote_backups().and_then(|backups| backups.changes.clone()) {
            changes.finish().await;
        }
        for task in self.tasks.drain(..) {
            task.abort();
            let _ = task.await;
        }
        self.pools = services.pools();
        if !self.failure.tripped() {
            records::save_last_write(&services.cluster).await;
        }

        if let Some(replica) = &mut self.replica {
            replica.stop_raft().await;
        }

        services.close();
        // Open reads keep the engine and its files open.
        if timeout(READS_PATIENCE, services.reads_ended()).await.is_err() {
            tracing::warn!(
                "a read is still running; this process cannot reopen the data directory until it finishes"
            );
        }
        let threads = self.threads.clone();
        run_blocking(&*threads, move || self.join()).await;
    }

    /// Signals all components to stop and joins their threads.
    fn join(&mut self) {
        self.stop_tasks();
        std::mem::take(&mut self.workers).join();
        if let Some(mut replica) = self.replica.take() {
            replica.join();
        }
        if let Some(pump) = self.pump.take() {
            pump.join();
        }
        self.pools.iter().for_each(BlockingPool::end);
        self.dir = None;
    }

    /// Signals all components to stop, without waiting.
    fn let_go(&mut self) {
        self.stop_tasks();
        if let Some(replica) = &mut self.replica {
            replica.abandon();
        }
    }

    fn stop_tasks(&mut self) {
        if let Some(served) = self.served.take() {
            served.abort();
        }
        self.tasks.drain(..).for_each(|task| task.abort());
        self.watches.close();
    }
}

impl Drop for Parts {
    fn drop(&mut self) {
        if self.started && self.failure.tripped() {
            // A thread may be stuck in disk I/O, and the host program is about to exit.
            self.let_go()
        } else {
            self.join()
        }
    }
}

/// Waits for the node to fail, then immediately aborts all pending requests and watches.
async fn abandon_on_failure(services: Arc<Services>) {
    services.replica.failure.wait().await;
    services.replica.abandon();
    services.watches.close();
}
