//! Notices the members of another cluster that keep calling a member which has founded its own: see [`sought`].
use std::sync::Arc;
use std::time::Duration;

use bramble_core::data_dir::DirectoryState;
use bramble_core::data_dir::marker::Marker;
use bramble_core::disk::Disk;
use bramble_machine::clock::SET_FROM_S;
use bramble_setup::startup::sought::{self, Youth};
use bramble_setup::startup::unwritten::is_unwritten;
use tokio::time::{Instant, sleep};

use super::yielding;
use crate::cluster::state::Cluster;
use crate::config::Config;
use crate::threads::run_blocking;

const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Returns the marker for a store that is about to be created empty, alone, and with a new peer CA.
pub(crate) fn youth_marker(config: &Config, disk: &dyn Disk, now_s: u64) -> Option<(&'static str, String)> {
    let has_own_authority = config.cluster.tls.as_ref().is_some_and(|tls| tls.server.authority().is_some());
    let is_first_member = has_own_authority && !config.cluster.joining && config.others().next().is_none();
    let is_blank = || matches!(DirectoryState::inspect(disk, &config.data_dir), Ok(DirectoryState::Blank));
    (is_first_member && is_blank()).then(|| (Marker::Young.name(), sought::youth_record(now_s)))
}

/// Makes a young store yield to such callers, and returns when the store is no longer young.
pub(crate) async fn guard_young_store(cluster: Arc<Cluster>) {
    let environment = &cluster.environment;
    let dir = cluster.config.data_dir.clone();
    if !Marker::Young.exists(&*environment.disk, &dir) {
        return;
    }

    tokio::select! {
        biased;
        () = until_second_member(&cluster) => {}
        () = until_old(&cluster) => {}
        () = until_sought(&cluster) => return,
    }

    let disk = environment.disk.clone();
    if let Some(Err(error)) =
        run_blocking(&*environment.threads, move || sought::end_youth(&*disk, &dir)).await
    {
        tracing::warn!(%error, "cannot record that this store is no longer young");
    }
}

async fn until_second_member(cluster: &Cluster) {
    let raft = &cluster.replica.raft;
    // Raft also counts as replicated until it has first looked at its membership.
    while raft.members().peers.len() <= 1 {
        sleep(RETRY_PAUSE).await;
        raft.until_replicated().await;
    }
}

/// Goes by the time that passes, because a board's clock jumps when it is first set.
async fn until_old(cluster: &Cluster) {
    match youth(cluster) {
        Youth::Lasts(left) => sleep(left).await,
        Youth::Unknown => sleep(sought::YOUTH).await,
        Youth::Over => {}
    }
}

fn youth(cluster: &Cluster) -> Youth {
    let environment = &cluster.environment;
    let now_s = environment.calendar.now_s();
    match sought::youth(&*environment.disk, &cluster.config.data_dir, now_s, SET_FROM_S) {
        // This process has created the store, and needs no clock to know that.
        Youth::Unknown if cluster.situation.cluster.is_founding => Youth::Lasts(sought::YOUTH),
        youth => youth,
    }
}

async fn may_yield(cluster: &Cluster) -> bool {
    let replica = &cluster.replica;
    // `keep` ends the youth, and so may a clock that is set, also while the member runs.
    match youth(cluster) {
        Youth::Lasts(_) => true,
        Youth::Unknown => {
            replica.barrier.pass().await.is_ok() && replica.view().is_ok_and(|view| is_unwritten(&view))
        }
        Youth::Over => false,
    }
}

async fn until_sought(cluster: &Cluster) {
    loop {
        cluster.foreign_calls.until_next().await;
        let callers = cluster.foreign_calls.persistent_callers(Instant::now());
        if callers.is_empty() || !cluster.has_founded_alone() || !may_yield(cluster).await {
            continue;
        }

        if yielding::record(cluster, sought::yield_record()).await {
            let why = format!(
                "members of a cluster with other CAs keep calling from {}, and this store is new. Restart the member: \
                 it then prints how to choose between the two",
                callers.join(", ")
            );
            return cluster.replica.failure.give_way(&why);
        }
        // A store yields only once its incarnation is on record.
        sleep(RETRY_PAUSE).await;
    }
}
