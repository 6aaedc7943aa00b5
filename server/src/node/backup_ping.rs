//! Tells the owner's monitor that the backups are current: no scheduled time has passed since the last success, and the
//! status reports no fault of the backups. A ping that fails or is withheld is repeated until the next backup is due.
use std::sync::Arc;
use std::time::Duration;

use bramble_health::is_backup_fault;

use tokio::time::{Instant, sleep};

use crate::backups::{LastSuccess, Workers};
use crate::client::Services;
use crate::config::Schedule;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_FIRST: Duration = Duration::from_secs(5);
const RETRY_MAX: Duration = Duration::from_secs(600);
/// A board without a clock starts with the date of its shutdown, by which its last backup is still current. It gets this
/// long to learn the real date.
const CLOCK_SETTLES_WITHIN: Duration = Duration::from_secs(45);
/// The status warns after this many failures in a row.
const REPORTED_FAILURES: u32 = 3;

/// Decides when a ping is due. Pauses are measured in the member's uptime, which does not jump.
struct PingPlan {
    schedule: Schedule,
    /// The success that the last attempt was for.
    attempted: Option<LastSuccess>,
    /// Set if that attempt has not reached the monitor.
    retry: Option<PingRetry>,
}

#[derive(Clone, Copy)]
struct PingRetry {
    failed_at: Duration,
    pause: Duration,
}

impl PingPlan {
    fn new(schedule: Schedule) -> PingPlan {
        PingPlan { schedule, attempted: None, retry: None }
    }

    fn is_due(&self, success: LastSuccess, now_s: u64, uptime: Duration) -> bool {
        let is_pending =
            self.is_new(success) || self.retry.is_some_and(|retry| uptime >= retry.failed_at + retry.pause);
        let may_be_misdated = success.relies_on_clock && uptime < CLOCK_SETTLES_WITHIN;
        is_pending && !may_be_misdated && !self.schedule.has_passed(success.at_s, now_s)
    }

    fn is_new(&self, success: LastSuccess) -> bool {
        self.attempted != Some(success)
    }

    fn arrived(&mut self, success: LastSuccess) {
        self.attempted = Some(success);
        self.retry = None;
    }

    fn postpone(&mut self, success: LastSuccess, uptime: Duration) {
        let pause = match self.retry {
            Some(retry) if !self.is_new(success) => RETRY_MAX.min(retry.pause * 2),
            _ => RETRY_FIRST,
        };
        self.attempted = Some(success);
        self.retry = Some(PingRetry { failed_at: uptime, pause });
    }
}

pub(super) async fn run(services: Arc<Services>) {
    let applied = services.cluster.settings.applied();
    let workers = Workers::of(&applied, services.environment.threads.clone());
    let at_url = applied.live.uploads.as_ref().map(|uploads| &uploads.remote.schedule);
    let in_folder = services.config.backup.as_ref().map(|settings| &settings.schedule);
    let Some(schedule) = at_url.or(in_folder) else { return };

    let started_at = Instant::now();
    let mut plan = PingPlan::new(schedule.clone());
    let mut failures = 0;
    while services.replica.alive().is_ok() {
        sleep(POLL_INTERVAL).await;
        let Some(success) = checked_success(&services) else { continue };
        if !plan.is_due(success, services.environment.calendar.now_s(), started_at.elapsed()) {
            continue;
        }

        // The members may share one monitor, so each also keeps silent for the faults of the others.
        let Ok(cluster) = services.facts().await else { continue };
        if let Some(fault) = cluster.assess().findings.into_iter().find(is_backup_fault) {
            if plan.is_new(success) {
                tracing::warn!(reason = %fault.text, "the ping for this backup is withheld");
            }
            plan.postpone(success, started_at.elapsed());
            continue;
        }

        let error = workers.ping().await.err().map(|error| error.to_string());
        match &error {
            None => {
                failures = 0;
                plan.arrived(success);
            }
            Some(error) => {
                if plan.is_new(success) || failures == 0 {
                    tracing::warn!(%error, "the backup has succeeded, but its ping has not; retrying with backoff");
                }
                failures += 1;
                plan.postpone(success, started_at.elapsed());
            }
        }
        let lasting_error = if failures >= REPORTED_FAILURES { error } else { None };
        services.cluster.health.lock().observations.ping_error = lasting_error;
    }
}

/// Returns the last success, unless a check of the backups is still to pass.
fn checked_success(services: &Services) -> Option<LastSuccess> {
    if services.backup_checks().is_some_and(|checks| !checks.have_passed()) {
        return None;
    }

    // With both destinations, a backup in the folder is no success, because the upload may hang.
    match services.remote_backups() {
        Some(backups) => backups.last_success(),
        None => services.folder_backups()?.last_success(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-11-22 00:00 UTC.
    const MIDNIGHT: u64 = 1_795_305_600;
    const HOUR: u64 = 3_600;
    const DAY: u64 = 24 * HOUR;
    const MADE: LastSuccess = LastSuccess { at_s: MIDNIGHT, relies_on_clock: false };

    fn plan(schedule: &str) -> PingPlan {
        PingPlan::new(schedule.parse().expect("a schedule"))
    }

    #[test]
    fn a_lost_ping_is_repeated_until_its_backup_is_no_longer_current() {
        let mut plan = plan("@hourly");
        let mut attempts = Vec::new();
        for second in 0..2 * HOUR {
            let uptime = Duration::from_secs(second);
            if plan.is_due(MADE, MIDNIGHT + second, uptime) {
                attempts.push(second);
                plan.postpone(MADE, uptime);
            }
        }
        assert_eq!(attempts, [0, 5, 15, 35, 75, 155, 315, 635, 1235, 1835, 2435, 3035]);
    }

    #[test]
    fn each_success_gets_one_ping_without_a_pause() {
        let mut plan = plan("@hourly");
        plan.postpone(MADE, Duration::ZERO);

        let next = LastSuccess { at_s: MIDNIGHT + HOUR, ..MADE };
        assert!(plan.is_due(next, next.at_s, Duration::ZERO));
        plan.arrived(next);
        assert!(!plan.is_due(next, next.at_s, RETRY_MAX));
    }

    #[test]
    fn a_backup_that_was_found_counts_only_once_the_clock_has_settled() {
        let plan = plan("@daily");
        let found = LastSuccess { relies_on_clock: true, ..MADE };
        assert!(!plan.is_due(found, MIDNIGHT + 18 * HOUR, POLL_INTERVAL));
        assert!(plan.is_due(found, MIDNIGHT + 18 * HOUR, CLOCK_SETTLES_WITHIN));
        assert!(!plan.is_due(found, MIDNIGHT + DAY + 8 * HOUR, CLOCK_SETTLES_WITHIN));
    }
}
