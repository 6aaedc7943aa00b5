//! Pings the owner's monitor after each successful backup, unless the status reports a fault of the backups.
use std::sync::Arc;
use std::time::Duration;

use bramble_health::internal::is_backup_fault;
use bramble_setup::internal::backup_call::PING;
use tokio::time::sleep;

use crate::backups;
use crate::client::Services;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

pub(super) fn is_wanted() -> bool {
    std::env::var(PING).is_ok_and(|url| !url.trim().is_empty())
}

pub(super) async fn run(services: Arc<Services>) {
    let mut handled = 0;
    while services.replica.alive().is_ok() {
        sleep(POLL_INTERVAL).await;

        let in_folder = services.backups.as_ref().map_or(0, |backups| backups.successes());
        // A folder says nothing about an upload that hangs.
        let successes = services.remote_backups.as_ref().map_or(in_folder, |backups| backups.successes());
        let awaits_check = services.backup_checks.as_ref().is_some_and(|checks| !checks.have_passed());
        if successes == handled || awaits_check {
            continue;
        }
        handled = successes;

        // The members may share one monitor, so each also keeps silent for the faults of the others.
        let Ok(cluster) = services.facts().await else { continue };
        let fault = cluster.assess().findings.into_iter().find(is_backup_fault);
        match fault {
            Some(fault) => tracing::warn!(reason = %fault.text, "the ping for this backup is withheld"),
            None => backups::ping(&services.environment.threads).await,
        }
    }
}
