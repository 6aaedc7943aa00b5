//! Keeps clients away while a single member looks for backups that are newer than its store.
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::parts::Parts;
use crate::client::Services;

/// How long a start waits for the destinations. One that is down must not keep a board from serving.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// Trips the member's failure latch if its store is an old copy. A slow destination may still do that later.
pub(super) async fn look_for_newer_backups(services: &Services, parts: &mut Parts) {
    ask_destinations(services, parts).await;

    // The store gets a new timeline only after the search, because an old copy with its own timeline would look like a
    // clone.
    services.timelines.begin(&services.cluster).await;
}

async fn ask_destinations(services: &Services, parts: &mut Parts) {
    let cluster = &services.cluster;
    let raft = &services.replica.raft;

    // The scheduled backups repeat a look that fails, and report its error.
    let mut looks: Vec<JoinHandle<()>> = Vec::new();
    if let Some(backups) = services.backups.clone()
        && backups.old_copy.begin(cluster).await
    {
        let cluster = Arc::clone(cluster);
        looks.push(raft.spawn(async move { backups.survey_at_start(&cluster).await }));
    }
    if let Some(backups) = services.remote_backups()
        && backups.old_copy.begin(cluster).await
    {
        let cluster = Arc::clone(cluster);
        looks.push(raft.spawn(async move { drop(backups.rule_out_old_copy(&cluster).await) }));
    }
    if looks.is_empty() {
        return;
    }

    if timeout(ANSWER_WITHIN, join_all(looks.iter_mut())).await.is_err() {
        tracing::warn!(
            "a backup destination has not answered yet; the member serves, and looks for newer backups later"
        );
    }
    parts.tasks.extend(looks.into_iter().filter(|look| !look.is_finished()));

    if let Some(backups) = &services.backups {
        backups.old_copy.postpone(cluster).await;
    }
    if let Some(backups) = services.remote_backups() {
        backups.old_copy.postpone(cluster).await;
    }
}
