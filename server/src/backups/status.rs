//! The status of local backups, for metrics and `/debug/backups`.
use std::time::Duration;

use bramble_health::{BackupDetails, BackupTarget};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::BackupSettings;
use super::name::Name;
use super::newest_known::KnownBackup;
use super::results::{Attempt, BackupResults, ResultChange};
use super::timetable::{CLOCK_IS_SET_FROM_S, Due, LastSuccess};
use crate::calendar::date_time;
use crate::metrics::{Kind, Scrape};

/// The result of a scheduled backup.
pub(crate) enum BackupOutcome {
    /// A new backup was written.
    Made(LatestBackup),
    /// The state has not changed since the newest backup. Holds the time of the check, in seconds since 1970.
    Unchanged(u64),
    /// The backup failed; the message gives the cause and the remedy.
    Failed(String),
}

/// The newest backup.
#[derive(Clone, Debug)]
pub(crate) struct LatestBackup {
    pub(crate) name: Name,
    /// The length of the file.
    pub(crate) bytes: u64,
    /// When the backup was last known to hold the current state, in seconds since 1970.
    pub(crate) current_at_s: u64,
    /// How long the backup took; `None` if it was created before this member restarted.
    pub(crate) took: Option<Duration>,
}

/// Records the results of scheduled backups.
#[derive(Debug)]
pub(crate) struct BackupStatus {
    plan: Mutex<BackupPlan>,
    state: Mutex<StatusState>,
}

#[derive(Clone, Debug)]
struct BackupPlan {
    settings: BackupSettings,
    /// The longest time between two scheduled backups.
    period_s: u64,
}

impl BackupPlan {
    fn of(settings: BackupSettings, now_s: u64) -> BackupPlan {
        BackupPlan { period_s: settings.schedule.period_s(now_s.max(CLOCK_IS_SET_FROM_S)), settings }
    }
}

#[derive(Debug, Default)]
struct StatusState {
    last: Option<LatestBackup>,
    results: BackupResults,
    last_success: Option<LastSuccess>,
    due: Option<Due>,
    copy: Option<Name>,
    clone: Option<Name>,
}

impl BackupStatus {
    /// Creates a status with no recorded results.
    pub(crate) fn new(settings: BackupSettings, now_s: u64) -> BackupStatus {
        BackupStatus { plan: Mutex::new(BackupPlan::of(settings, now_s)), state: Mutex::default() }
    }

    /// Takes the settings that apply from now on.
    pub(crate) fn configure(&self, settings: BackupSettings, now_s: u64) {
        *self.plan.lock() = BackupPlan::of(settings, now_s);
    }

    fn plan(&self) -> BackupPlan {
        self.plan.lock().clone()
    }

    /// Records the newest backup that existed when this member started.
    pub(crate) fn set_latest(&self, last: LatestBackup) {
        self.state.lock().last = Some(last);
    }

    /// Records when the next backup is due.
    pub(crate) fn set_due(&self, due: Due) {
        let before = self.state.lock().due.replace(due);
        if due == Due::ClockNotSet && before != Some(due) {
            tracing::warn!("the system clock is not set; backups are postponed until it is");
        }
    }

    /// Records a result. Logs each new error, and the first success after a failure.
    pub(crate) fn record(&self, outcome: BackupOutcome) {
        let mut state = self.state.lock();
        let result = match outcome {
            BackupOutcome::Made(last) => {
                let file = last.name.to_string();
                let bytes = last.bytes;
                let took = last.took.unwrap_or_default();
                tracing::info!(file, bytes, took_ms = took.as_millis(), "a backup was made and verified");
                state.last = Some(last);
                Attempt::Made
            }
            BackupOutcome::Unchanged(at_s) => {
                if let Some(last) = &mut state.last {
                    last.current_at_s = at_s;
                }
                Attempt::Unchanged
            }
            BackupOutcome::Failed(error) => Attempt::Failed(error),
        };

        match state.results.record(result) {
            ResultChange::NewError(error) => {
                tracing::warn!(%error, "backup failed; retrying with backoff");
            }
            ResultChange::Recovered => tracing::info!("backup succeeded after an earlier failure"),
            ResultChange::Same => {}
        }
    }

    pub(crate) fn successes(&self) -> u64 {
        self.state.lock().results.successes()
    }

    pub(crate) fn last_success(&self) -> Option<LastSuccess> {
        self.state.lock().last_success
    }

    /// Records the end of a successful run.
    pub(crate) fn set_succeeded(&self, at_s: u64) {
        self.state.lock().last_success = Some(LastSuccess { at_s, relies_on_clock: false });
    }

    /// Counts a backup of an earlier process as the last success, unless this process has made one itself.
    pub(crate) fn set_found(&self, made_at_s: u64) {
        self.state.lock().last_success.get_or_insert(LastSuccess { at_s: made_at_s, relies_on_clock: true });
    }

    /// Returns the newest backup that this process has made or found.
    pub(super) fn latest(&self) -> Option<KnownBackup> {
        let state = self.state.lock();
        let last = state.last.as_ref()?;
        Some(KnownBackup { current_at_s: last.current_at_s, bytes: last.bytes, is_encrypted: false })
    }

    /// Returns the path of the newest backup.
    pub(crate) fn newest(&self) -> Option<std::path::PathBuf> {
        Some(self.plan().settings.dir.join(self.state.lock().last.as_ref()?.name.to_string()))
    }

    /// Returns the state as JSON. Keys are stable; unknown values are `null`.
    pub(crate) fn json(&self, now_s: u64) -> Value {
        let settings = self.plan().settings;
        let state = self.state.lock();
        let clock_is_set = now_s >= CLOCK_IS_SET_FROM_S;
        let last = state.last.as_ref().map(|last| {
            json!({
                "file": last.name.to_string(),
                "revision": last.name.revision,
                "bytes": last.bytes,
                "made_at": date_time(last.name.made_at_s),
                "current_at": date_time(last.current_at_s),
                "age_seconds": clock_is_set.then(|| now_s.saturating_sub(last.current_at_s)),
                "duration_seconds": last.took.map(|took| took.as_secs_f64()),
            })
        });

        let next_at = match state.due {
            Some(Due::At(at_s)) => Some(date_time(at_s)),
            Some(Due::ClockNotSet | Due::Now) | None => None,
        };
        json!({
            "schedule": settings.schedule.text(),
            "dir": settings.dir.display().to_string(),
            "keep": settings.keep,
            "period_seconds": self.plan().period_s,
            "clock_is_set": clock_is_set,
            "under_way": state.due == Some(Due::Now),
            "last": last,
            "next_at": next_at,
            "error": state.results.error(),
            "outcomes": state.results.json(),
        })
    }

    pub(crate) fn facts(&self, now_s: u64) -> BackupTarget {
        let state = self.state.lock();
        let last = state.last.as_ref().filter(|_| now_s >= CLOCK_IS_SET_FROM_S);
        let next_in_s = match state.due {
            Some(Due::At(at_s)) if at_s < u64::MAX => Some(at_s.saturating_sub(now_s)),
            Some(Due::Now) => Some(0),
            Some(Due::At(_) | Due::ClockNotSet) | None => None,
        };

        BackupTarget {
            place: self.plan().settings.dir.display().to_string(),
            next_in_s,
            age_s: last.map(|last| now_s.saturating_sub(last.current_at_s)),
            period_s: self.plan().period_s,
            error: state.results.error().map(ToString::to_string),
            warnings: [state.copy.map(warning_of_copy), state.clone.map(warning_of_clone)]
                .into_iter()
                .flatten()
                .collect(),
            ..BackupTarget::default()
        }
    }

    pub(crate) fn details(&self) -> (String, BackupDetails) {
        let details = BackupDetails {
            period_s: Some(self.plan().period_s),
            bytes: self.state.lock().last.as_ref().map_or(0, |last| last.bytes),
            ..BackupDetails::default()
        };
        (self.plan().settings.dir.display().to_string(), details)
    }

    /// Records the newest file of another store that was restored from these backups.
    pub(crate) fn set_copy(&self, copy: Option<Name>) {
        self.state.lock().copy = copy;
    }

    /// Records the newest file of a clone of this data directory.
    pub(crate) fn set_clone(&self, clone: Option<Name>) {
        self.state.lock().clone = clone;
    }

    /// Writes the metrics.
    pub(crate) fn export_metrics(&self, scrape: &mut Scrape) {
        let state = self.state.lock();
        scrape.gauge(
            "bramble_backup_last_success_timestamp_seconds",
            "Unix time at which the newest scheduled backup was last known to be current; 0 if there is none.",
            state.last.as_ref().map_or(0.0, |last| last.current_at_s as f64),
        );
        scrape.gauge(
            "bramble_backup_period_seconds",
            "Longest time between two runs of --backup-schedule.",
            self.plan().period_s as f64,
        );

        scrape.gauge(
            "bramble_backup_failing",
            "1 if the latest scheduled backup failed, otherwise 0.",
            if state.results.error().is_some() { 1.0 } else { 0.0 },
        );

        scrape.family(
            Kind::Counter,
            "bramble_backups_total",
            "Scheduled backups by result: made, unchanged (the newest backup already had this state), failed.",
            &["outcome"],
            state.results.samples(),
        );

        let Some(last) = &state.last else { return };
        scrape.gauge(
            "bramble_backup_last_success_revision",
            "Newest revision in the newest scheduled backup.",
            last.name.revision as f64,
        );
        scrape.gauge("bramble_backup_last_bytes", "Size of the newest scheduled backup.", last.bytes as f64);

        if let Some(took) = last.took {
            scrape.gauge(
                "bramble_backup_last_duration_seconds",
                "Time to write and verify the newest scheduled backup.",
                took.as_secs_f64(),
            );
        }
    }
}

fn warning_of_copy(file: Name) -> String {
    format!(
        "another store was restored from these backups and has saved {file}, so a restore needs you to \
         choose between the two stores; if that was a drill, stop that store and move its backups out of this directory"
    )
}

fn warning_of_clone(file: Name) -> String {
    format!(
        "a copy of this data directory has saved {file}, so a restore needs you to choose between the two stores; give each \
         of the two members its own --backup-dir"
    )
}
