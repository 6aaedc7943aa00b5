//! Restore tests for `--backup-check-every`: `bramblectl backup check` restores the newest backup of each target.
//!
//! The results are stored in the data directory. Otherwise a restart would hide a failed check, and a board that is
//! switched off every night would either run a check at every startup or never run one.
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bramble_health::BackupTarget;
use bramble_machine::part_file;
use bramble_setup::layout;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::bramblectl::{Bramblectl, ProcessSlot};
use super::error::BackupError;
use super::local::{Backups, MIN_FREE_BYTES, POLL_INTERVAL};
use super::remote::RemoteBackups;
use super::timetable::CLOCK_IS_SET_FROM_S;
use crate::calendar::date_time;
use crate::config::Config;
use crate::environment::Environment;
use crate::metrics::{Kind, Scrape};
use crate::replica::Replica;
use crate::threads::run_blocking;

/// The subdirectory of the data directory that holds the results and the restored store.
const DIR: &str = "backup-check";
const SCRATCH: &str = "scratch";
/// `bramblectl` gets the scratch directory as its standard input, so that it keeps to the locked data directory too.
const INHERITED_SCRATCH: &str = "/proc/self/fd/0";
/// The backup targets, as named in JSON keys and metric labels.
const FOLDER: &str = "folder";
const URL: &str = "url";
/// A failed check is retried after this interval, unless the next scheduled check is due earlier.
const RETRY_INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// The free space that a check requires, as a multiple of the database size.
const SPACE_FACTOR: u64 = 3;

/// The results of the checks, shared between the task and status requests.
pub(crate) struct BackupChecks {
    every: Duration,
    dir: PathBuf,
    results_file: PathBuf,
    environment: Environment,
    /// The latest check result for each backup target that has a schedule.
    results: Mutex<BTreeMap<&'static str, Option<CheckResult>>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct CheckResult {
    /// The time of the check, in seconds since 1970.
    at_s: u64,
    /// The report or the error message, as stored in [`layout::BACKUP_CHECKS`].
    outcome: Result<CheckReport, String>,
}

/// The result of `bramblectl backup check`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct CheckReport {
    /// False if the member has no decryption key for the backup, and could only verify that the backup is complete.
    restored: bool,
    revision: i64,
    keys: u64,
    bytes: u64,
}

impl CheckResult {
    /// Returns whether the next check is due. A result dated far in the future was recorded with an incorrect clock,
    /// and must not delay the check.
    fn is_stale(&self, now_s: u64, every: Duration) -> bool {
        let every = if self.outcome.is_ok() { every } else { every.min(RETRY_INTERVAL) };
        now_s.abs_diff(self.at_s) >= every.as_secs()
    }
}

impl BackupChecks {
    /// Returns `None` if checks are disabled or no backups are scheduled.
    pub(crate) fn new(config: &Config, environment: &Environment) -> Option<Arc<BackupChecks>> {
        let places = [config.backup.as_ref().map(|_| FOLDER), config.remote_backup.as_ref().map(|_| URL)];
        let results: BTreeMap<_, _> = places.into_iter().flatten().map(|place| (place, None)).collect();
        let every = config.backup_check_every;
        let dir = config.data_dir.join(DIR);
        (!every.is_zero() && !results.is_empty()).then(|| {
            Arc::new(BackupChecks {
                every,
                dir,
                results_file: config.data_dir.join(layout::BACKUP_CHECKS),
                environment: environment.clone(),
                results: Mutex::new(results),
            })
        })
    }

    /// Returns the results as JSON. Keys are stable.
    pub(crate) fn json(&self) -> Value {
        let now_s = self.environment.calendar.now_s();
        let mut all = json!({ "every_seconds": self.every.as_secs() });
        for (place, result) in self.results.lock().iter() {
            all[place] = result.as_ref().map_or(Value::Null, |CheckResult { at_s, outcome }| {
                let mut one = json!(outcome.as_ref().ok());
                one["at"] = json!(date_time(*at_s));
                one["age_seconds"] = json!(now_s.saturating_sub(*at_s));
                one["error"] = json!(outcome.as_ref().err());
                one
            });
        }
        all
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

    /// Loads the results of earlier runs. If there are none, the checks are due immediately.
    fn load(&self) {
        let _ = fs::remove_dir_all(self.environment.dir.resolve(&self.dir.join(SCRATCH)));
        let kept = fs::read(self.environment.dir.resolve(&self.results_file)).unwrap_or_default();
        let mut kept: BTreeMap<String, Option<CheckResult>> =
            serde_json::from_slice(&kept).unwrap_or_default();
        self.results.lock().iter_mut().for_each(|(place, result)| *result = kept.remove(*place).flatten());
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
        let resolved = self.environment.dir.resolve(&scratch);
        let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(&resolved);
        let handle = made.and_then(|()| fs::File::open(&resolved));
        let handle =
            handle.map_err(|error| BackupError::CreateScratch { dir: scratch.clone(), source: error })?;
        let needed = SPACE_FACTOR * data_bytes + MIN_FREE_BYTES;
        if self.environment.disk.free_bytes(&scratch).is_ok_and(|free| free < needed) {
            return Err(BackupError::NoScratchSpace { dir: self.dir.clone(), needed_mib: needed >> 20 });
        }

        let mut arguments =
            ["backup", "check", "--key-optional", "--scratch-dir"].map(OsString::from).to_vec();
        let has_proc = resolved != scratch;
        arguments.extend([if has_proc { INHERITED_SCRATCH.into() } else { scratch.into() }, backup]);
        Bramblectl::start_with_input(&arguments, handle.into(), &*self.environment.threads, slot)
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
        slot: ProcessSlot,
        replica: &Replica,
    ) {
        let now_s = self.environment.calendar.now_s();
        let last = self.results.lock().get(place).cloned().flatten();
        if now_s < CLOCK_IS_SET_FROM_S || last.is_some_and(|last| !last.is_stale(now_s, self.every)) {
            return;
        }

        let data_bytes = replica.db_bytes();
        let checked = async {
            self.run_blocking(move |this| this.start(backup, data_bytes, &slot))
                .await??
                .result_unless_hung()
                .await
        };
        let outcome = match checked.await {
            Ok(passed @ CheckReport { restored, revision, .. }) => {
                tracing::info!(place, restored, revision, "the newest backup passed its check");
                Ok(passed)
            }
            Err(BackupError::Stopped) => return,
            Err(error) => {
                let error =
                    error.to_string().replace(INHERITED_SCRATCH, &self.dir.join(SCRATCH).to_string_lossy());
                tracing::warn!(place, %error, "the newest backup failed its check");
                Err(error)
            }
        };

        self.results
            .lock()
            .insert(place, Some(CheckResult { at_s: self.environment.calendar.now_s(), outcome }));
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
        let folder_slot = ProcessSlot::default();
        let url_slot = ProcessSlot::default();
        while replica.alive().is_ok() {
            sleep(POLL_INTERVAL).await;
            if let Some(file) = folder.as_ref().and_then(|backups| backups.newest()) {
                self.check(FOLDER, file.into(), folder_slot.clone(), &replica).await;
            }
            if let Some(url) = remote.as_ref().and_then(|backups| backups.own_url()) {
                self.check(URL, url.into(), url_slot.clone(), &replica).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_is_due_after_its_period_and_sooner_after_a_failure() {
        const DAY: u64 = 86_400;
        let stale = |outcome: Result<CheckReport, String>| {
            let result = CheckResult { at_s: 100 * DAY, outcome };
            [100, 101, 107, 50].map(|day| result.is_stale(day * DAY, Duration::from_secs(7 * DAY)))
        };
        assert_eq!(
            stale(Ok(CheckReport { restored: true, revision: 1, keys: 0, bytes: 0 })),
            [false, false, true, true]
        );
        assert_eq!(stale(Err("damaged".into())), [false, true, true, true]);
    }
}
