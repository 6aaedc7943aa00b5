//! Restore tests for `--backup-check-every`: `bramblectl backup check` restores the newest backup of each target.
//!
//! The results are stored in the data directory. Otherwise a restart would hide a failed check, and a board that is
//! switched off every night would either run a check at every startup or never run one.
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use bramble_health::BackupTarget;
use bramble_machine::part_file;
use bramble_setup::backups::backup_call::{CHECK_AGAIN, CheckReply, CheckResult, CheckResults, Job};
use bramble_setup::backups::backup_url::BackupUrl;
use bramble_setup::layout;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::bramblectl::{Bramblectl, ProcessSlot, Workers};
use super::error::BackupError;
use super::local::{Backups, POLL_INTERVAL};
use super::remote::RemoteBackups;
use super::timetable::CLOCK_IS_SET_FROM_S;
use crate::calendar::date_time;
use crate::cluster::state::shared_settings::AppliedSettings;
use crate::config::Config;
use crate::environment::Environment;
use crate::metrics::{Kind, Scrape};
use crate::replica::Replica;
use crate::threads::run_blocking;

/// The subdirectory of the data directory that holds the results and the restored store.
pub(super) const DIR: &str = "backup-check";
const SCRATCH: &str = "scratch";

/// The backup targets, as named in JSON keys and metric labels.
const FOLDER: &str = "folder";
const URL: &str = "url";
/// A failed check is retried after this interval at the latest.
const RETRY_INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// The free space that a check requires, as a multiple of the database size.
const SPACE_FACTOR: u64 = 3;

/// The results of the checks, shared between the task and status requests.
pub(crate) struct BackupChecks {
    every: Duration,
    dir: PathBuf,
    results_file: PathBuf,
    request_file: PathBuf,
    /// The directory or URL of each target.
    destinations: BTreeMap<&'static str, String>,
    environment: Environment,
    workers: Workers,
    /// The latest check result for each backup target that has a schedule.
    results: Mutex<BTreeMap<&'static str, Option<CheckResult>>>,
}

/// What the task knows about the checks of one target.
#[derive(Default)]
struct CheckProgress {
    slot: ProcessSlot,
    /// The failed checks in a row since the member started.
    failures: u32,
    /// The number of successful backups at the last check.
    successes: u64,
    /// Whether a check by hand has contradicted the last result.
    is_requested: bool,
}

impl CheckProgress {
    /// A result dated far in the future was recorded with an incorrect clock, and must not delay the check.
    fn is_due(&self, last: &CheckResult, now_s: u64, every: Duration, successes: u64) -> bool {
        let age = Duration::from_secs(now_s.abs_diff(last.at_s));

        // A successful backup may have repaired what made the check fail. But each check writes the whole store, so the
        // number of backups between two retries doubles.
        let awaited_backups = 2_u64.saturating_pow(self.failures.saturating_sub(1));
        let may_pass_now = age >= RETRY_INTERVAL || successes - self.successes >= awaited_backups;
        self.is_requested || age >= every || last.outcome.is_err() && may_pass_now
    }
}

impl BackupChecks {
    /// Returns `None` if checks are disabled or no backups are scheduled.
    pub(crate) fn new(
        config: &Config,
        applied: &AppliedSettings,
        environment: &Environment,
    ) -> Option<Arc<BackupChecks>> {
        let folder = config
            .backup
            .iter()
            .filter(|_| !applied.live.is_off)
            .map(|it| (FOLDER, it.dir.display().to_string()));
        let uploads = applied.live.uploads.iter().filter(|_| !applied.lacks_directory);
        let url = uploads.map(|it| (URL, BackupUrl(&it.remote.url).shown_with_options()));
        let destinations: BTreeMap<_, _> = folder.chain(url).collect();

        let results: BTreeMap<_, _> = destinations.keys().map(|place| (*place, None)).collect();
        let every = applied.live.check_every;
        let dir = config.data_dir.join(DIR);
        (!every.is_zero() && !results.is_empty()).then(|| {
            Arc::new(BackupChecks {
                every,
                dir,
                results_file: config.data_dir.join(layout::BACKUP_CHECKS),
                request_file: config.data_dir.join(CHECK_AGAIN),
                destinations,
                environment: environment.clone(),
                workers: Workers::of(applied, environment.threads.clone()),
                results: Mutex::new(results),
            })
        })
    }

    /// Returns the results as JSON. Keys are stable.
    pub(crate) fn json(&self) -> Value {
        let now_s = self.environment.calendar.now_s();
        let mut all = json!({ "every_seconds": self.every.as_secs() });
        for (place, result) in self.results.lock().iter() {
            all[place] = result.as_ref().map_or(Value::Null, |CheckResult { at_s, outcome, .. }| {
                let mut one = json!(outcome.as_ref().ok());
                one["at"] = json!(date_time(*at_s));
                one["age_seconds"] = json!(now_s.saturating_sub(*at_s));
                one["error"] = json!(outcome.as_ref().err());
                one
            });
        }
        all
    }

    /// Returns whether each target has had a check, and has passed the latest.
    pub(crate) fn have_passed(&self) -> bool {
        self.results.lock().values().all(|result| matches!(result, Some(CheckResult { outcome: Ok(_), .. })))
    }

    /// Adds the result of the latest check at `place`.
    pub(crate) fn added_to(&self, place: &str, mut target: BackupTarget) -> BackupTarget {
        if let Some(Some(result)) = self.results.lock().get(place) {
            target.checked_s = Some(self.environment.calendar.now_s().saturating_sub(result.at_s));
            target.check_error = result.outcome.as_ref().err().cloned();
        }
        target
    }

    /// Returns whether the latest check at `place` passed without a restore.
    pub(crate) fn only_compared_checksums(&self, place: &str) -> bool {
        matches!(self.results.lock().get(place), Some(Some(CheckResult { outcome: Ok(passed), .. })) if !passed.restored)
    }

    /// Reports the results as metrics.
    pub(crate) fn export_metrics(&self, scrape: &mut Scrape) {
        let results = self.results.lock();
        let mut gauge = |name, help, value: fn(&CheckResult) -> u64| {
            let rows =
                results.iter().map(|(place, result)| ([*place], result.as_ref().map_or(0, value) as f64));
            scrape.family(Kind::Gauge, name, help, &["place"], rows);
        };
        gauge("bramble_backup_check_bytes", "Size of the backup that passed the latest check.", |result| {
            result.outcome.as_ref().map_or(0, |passed| passed.bytes)
        });
        gauge(
            "bramble_backup_check_failing",
            "1 if the latest check of --backup-check-every failed, otherwise 0.",
            |result| result.outcome.is_err().into(),
        );

        gauge(
            "bramble_backup_check_timestamp_seconds",
            "Unix time at which the latest check finished; 0 if none has run.",
            |result| result.at_s,
        );
    }

    /// Loads the results of earlier runs. If there are none for these destinations, the checks are due immediately.
    fn load(&self) {
        let _ = fs::remove_dir_all(self.environment.dir.resolve(&self.dir.join(SCRATCH)));
        let kept = fs::read(self.environment.dir.resolve(&self.results_file)).unwrap_or_default();
        let mut kept: CheckResults = serde_json::from_slice(&kept).unwrap_or_default();
        for (place, result) in self.results.lock().iter_mut() {
            *result = kept.remove(*place).flatten().filter(|it| it.destination == self.destinations[place]);
        }
    }

    fn take_request(&self) -> bool {
        fs::remove_file(self.environment.dir.resolve(&self.request_file)).is_ok()
    }

    fn store(&self) -> io::Result<()> {
        let _ = fs::remove_dir_all(self.environment.dir.resolve(&self.dir.join(SCRATCH)));
        let results = serde_json::to_vec(&*self.results.lock())?;
        part_file::replace(&self.environment.dir.resolve(&self.results_file), &results)
    }

    /// Starts a check, unless it would use disk space that the member needs.
    fn start(
        &self,
        backup: OsString,
        data_bytes: u64,
        slot: &ProcessSlot,
    ) -> Result<Bramblectl, BackupError> {
        let scratch = self.dir.join(SCRATCH);
        let made =
            fs::DirBuilder::new().recursive(true).mode(0o700).create(self.environment.dir.resolve(&scratch));
        made.map_err(|error| BackupError::CreateScratch { dir: scratch.clone(), source: error })?;

        let needed = SPACE_FACTOR * data_bytes + self.environment.disk_budget.limits().optional_bytes;
        if self.environment.disk.free_bytes(&scratch).is_ok_and(|free| free < needed) {
            return Err(BackupError::NoScratchSpace { dir: self.dir.clone(), needed_mib: needed >> 20 });
        }

        self.workers.start(Job::Check { place: backup.into(), scratch_dir: self.scratch_for_worker() }, slot)
    }

    /// Returns the scratch directory as a path with which the worker, too, reaches the data directory that this member
    /// has locked.
    fn scratch_for_worker(&self) -> PathBuf {
        let own = self.environment.dir.resolve(&self.dir.join(SCRATCH));
        match (own.strip_prefix("/proc/self"), fs::read_link("/proc/self")) {
            (Ok(rest), Ok(process)) => PathBuf::from("/proc").join(process).join(rest),
            _ => own,
        }
    }

    /// Runs blocking file I/O outside the async runtime.
    async fn run_blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&BackupChecks) -> T + Send + 'static,
    ) -> Result<T, BackupError> {
        let this = self.clone();
        run_blocking(&*self.environment.threads, move || work(&this)).await.ok_or(BackupError::Stopped)
    }

    /// Checks a backup if a check is due, and records the result.
    async fn check(
        self: &Arc<Self>,
        place: &'static str,
        backup: OsString,
        successes: u64,
        progress: &mut CheckProgress,
        replica: &Replica,
    ) {
        let now_s = self.environment.calendar.now_s();
        let last = self.results.lock().get(place).cloned().flatten();
        if now_s < CLOCK_IS_SET_FROM_S
            || last.is_some_and(|last| !progress.is_due(&last, now_s, self.every, successes))
        {
            return;
        }

        let slot = progress.slot.clone();
        let data_bytes = replica.db_bytes();
        let checked = async {
            self.run_blocking(move |this| this.start(backup, data_bytes, &slot))
                .await??
                .result_unless_hung()
                .await
        };
        let outcome = match checked.await {
            Ok(passed @ CheckReply { restored, revision, .. }) => {
                tracing::info!(place, restored, revision, "the newest backup passed its check");
                Ok(passed)
            }
            Err(BackupError::Stopped) => return,
            Err(error) => {
                let scratch = self.scratch_for_worker().display().to_string();
                let error = error.to_string().replace(&scratch, &self.dir.join(SCRATCH).to_string_lossy());
                tracing::warn!(place, %error, "the newest backup failed its check");
                Err(error)
            }
        };

        progress.failures = if outcome.is_ok() { 0 } else { progress.failures + 1 };
        progress.successes = successes;
        progress.is_requested = false;

        let destination = self.destinations[place].clone();
        let at_s = self.environment.calendar.now_s();
        self.results.lock().insert(place, Some(CheckResult { destination, at_s, outcome }));
        if let Ok(Err(error)) = self.run_blocking(BackupChecks::store).await {
            tracing::warn!(%error, "cannot save the result of the backup check; it will be repeated after a restart");
        }
    }

    /// Checks backups for as long as the member runs.
    pub(crate) async fn run(
        self: Arc<Self>,
        replica: Arc<Replica>,
        folder: Option<Arc<Backups>>,
        remote: Option<Arc<RemoteBackups>>,
    ) {
        let _ = self.run_blocking(BackupChecks::load).await;
        let mut of_folder = CheckProgress::default();
        let mut of_url = CheckProgress::default();

        while replica.alive().is_ok() {
            sleep(POLL_INTERVAL).await;
            if self.run_blocking(BackupChecks::take_request).await.unwrap_or(false) {
                of_folder.is_requested = true;
                of_url.is_requested = true;
            }

            if let Some(backups) = &folder
                && let Some(file) = backups.newest()
            {
                self.check(FOLDER, file.into(), backups.successes(), &mut of_folder, &replica).await;
            }
            if let Some(backups) = &remote
                && let Some(url) = backups.own_url()
            {
                let failures = of_url.failures;
                self.check(URL, url.into(), backups.successes(), &mut of_url, &replica).await;

                // Ask for a new backup only after the first failure. If that backup does not end the failure, another
                // one would not either.
                if let Some(changes) =
                    backups.changes.as_ref().filter(|_| (failures, of_url.failures) == (0, 1))
                {
                    changes.report_failed_check();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400;
    const WEEK: Duration = Duration::from_secs(7 * DAY);

    fn on_day_100(outcome: Result<CheckReply, String>) -> CheckResult {
        CheckResult { destination: String::new(), at_s: 100 * DAY, outcome }
    }

    #[test]
    fn a_check_is_due_after_its_period_and_sooner_after_a_failure() {
        let due = |last: CheckResult| {
            [100, 101, 107, 50].map(|day| CheckProgress::default().is_due(&last, day * DAY, WEEK, 0))
        };
        assert_eq!(due(on_day_100(Ok(CheckReply::default()))), [false, false, true, true]);
        assert_eq!(due(on_day_100(Err("damaged".into()))), [false, true, true, true]);
    }

    #[test]
    fn a_failed_check_is_repeated_after_ever_more_backups() {
        let last = on_day_100(Err("damaged".into()));
        let awaited = [0, 1, 2, 3].map(|failures| {
            let progress = CheckProgress { failures, ..CheckProgress::default() };
            (0..9).find(|successes| progress.is_due(&last, 100 * DAY, WEEK, *successes))
        });
        assert_eq!(awaited, [1, 1, 2, 4].map(Some));
    }
}
