//! The state of the scheduled backups to a URL, for one version of their settings. The `uploader` makes them.

mod early_retry;
mod paths;
mod reports;
mod uploader;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bramble_core::shell::quoted;
use bramble_health::{BackupDetails, BackupTarget, Facts};
use bramble_retention::History;
use bramble_setup::backups::backup_call::{Job, NewerBackup, NewerReply, SaveReply, SavedStore};
use bramble_setup::backups::backup_defaults::WITH_PASSPHRASE;
use bramble_setup::backups::backup_url::BackupUrl;
use bramble_setup::redact::without_secrets;
use bramble_setup::service::PASSPHRASE;
use bramble_setup::shared::names;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::bramblectl::{ProcessSlot, Workers};
use super::changes::ChangeShipping;
use super::error::BackupError;
use super::image_maker::Destination;
use super::key_tags::KeyTags;
use super::mount::Mount;
use super::newest_known::{KnownBackup, NewestKnown};
use super::old_copy::{self, Baseline, OldCopyCheck};
use super::results::{Attempt, BackupResults, ResultChange};
use super::revision_times::RevisionTimes;
use super::rollback::NewestBackup;
use super::stand_in::StandIn;
use super::timelines;
use super::timetable::{CLOCK_IS_SET_FROM_S, LastSuccess};
use crate::calendar::Calendar;
use crate::cluster::Cluster;
use crate::cluster::state::shared_settings::AppliedSettings;
use crate::config::{RemoteBackupSettings, UploadSettings};
use crate::environment::Environment;
use crate::limits::blocking_pool::BlockingPool;
use crate::replica::Holder;
use early_retry::EarlyRetry;
pub(crate) use uploader::run;

/// The state of remote backups, shared between the task and status requests.
pub(crate) struct RemoteBackups {
    settings: RemoteBackupSettings,
    /// The directory of a `file://` URL.
    mount: Option<Mount>,
    calendar: Arc<dyn Calendar>,
    state: Mutex<RemoteState>,
    /// The thread that writes to the stdin of `bramblectl`.
    pub(crate) files: BlockingPool,
    workers: Workers,
    /// See [`UploadSettings::keeps_earlier`].
    keeps_earlier: bool,
    stand_in: Mutex<StandIn>,
    process_slot: ProcessSlot,
    /// The longest time between two runs of the schedule, in seconds.
    period_s: u64,
    started_at: Instant,
    key_tags: KeyTags,
    early_retry: EarlyRetry,
    pub(crate) old_copy: OldCopyCheck,
    pub(crate) newest_known: NewestKnown,
    /// `None` if no changes are shipped between the backups.
    pub(crate) changes: Option<Arc<ChangeShipping>>,
}

#[derive(Default)]
struct RemoteState {
    /// The newest backup, and when it was last known to hold the current state, in seconds since 1970.
    last: Option<(SaveReply, u64)>,
    results: BackupResults,
    last_success: Option<LastSuccess>,
    /// Whether the last attempt has failed because the destination refused the login.
    is_login_refused: bool,
    /// Why the last attempt to remove old backups failed.
    prune_error: Option<String>,
}

impl RemoteBackups {
    /// Creates the initial state, with no known backup.
    ///
    /// # Errors
    /// The thread cannot be created.
    pub(crate) fn new(
        uploads: UploadSettings,
        workers: Workers,
        times: &RevisionTimes,
        environment: &Environment,
    ) -> io::Result<RemoteBackups> {
        let UploadSettings { remote: settings, changes_every, keeps_earlier } = uploads;
        let Environment { calendar, threads, dir: data_dir, .. } = environment.clone();
        let shipping =
            |every| ChangeShipping::new(settings.url.clone(), every, workers.clone(), times.clone());
        let backups = RemoteBackups {
            period_s: settings.schedule.period_s(calendar.now_s()),
            started_at: Instant::now(),
            key_tags: KeyTags::default(),
            early_retry: EarlyRetry::default(),
            old_copy: OldCopyCheck::new(old_copy::URL),
            newest_known: NewestKnown::new(old_copy::URL, settings.place().to_owned()),
            changes: changes_every.map(shipping),
            mount: settings.folder().map(|dir| Mount::new(&dir, &data_dir)),
            settings,
            calendar,
            state: Mutex::default(),
            files: BlockingPool::new(&*threads, 1)?,
            workers,
            keeps_earlier,
            stand_in: Mutex::default(),
            process_slot: ProcessSlot::default(),
        };

        for warning in backups.setting_warnings() {
            tracing::warn!(url = backups.settings.place(), "{warning}");
        }
        Ok(backups)
    }

    /// Returns whether these backups have the settings that apply now.
    pub(crate) fn follows(&self, applied: &AppliedSettings) -> bool {
        let current = Workers::of(applied, self.workers.threads.clone());
        let has_same_url =
            applied.live.uploads.as_ref().is_some_and(|uploads| uploads.remote == self.settings);
        has_same_url && !applied.lacks_directory && self.workers.have_same_backups(&current)
    }

    pub(super) fn place(&self) -> &str {
        self.settings.place()
    }

    pub(super) fn stand_in(&self) -> StandIn {
        *self.stand_in.lock()
    }

    pub(super) fn set_stand_in(&self, part: StandIn) {
        *self.stand_in.lock() = part;
        if let Some(changes) = &self.changes {
            changes.stands_in.store(part == StandIn::First, Ordering::Relaxed);
        }
    }

    /// Returns warnings about risky settings.
    fn setting_warnings(&self) -> impl Iterator<Item = &'static str> {
        let plaintext = "the backups are not encrypted: set BRAMBLE_BACKUP_PASSPHRASE or --backup-encrypt-to";

        (!self.settings.is_encrypted()).then_some(plaintext).into_iter().chain(self.device_warning())
    }

    fn device_warning(&self) -> Option<&'static str> {
        let is_beside = self.mount.as_ref().is_some_and(Mount::is_beside_data);
        is_beside.then_some("the backups are on the same device as the data and would be lost with it")
    }

    /// Omits that the backups are unencrypted, which may be intended.
    pub(crate) fn facts(&self) -> BackupTarget {
        let state = self.state.lock();
        let unpruned = state.prune_error.iter().map(|why| format!("old backups were not removed: {why}"));
        let found = state.last.iter().flat_map(|(sent, _)| sent.warnings.clone());
        let now_s = self.calendar.now_s();
        let next_s =
            if now_s >= CLOCK_IS_SET_FROM_S { self.settings.schedule.next_after(now_s) } else { None };

        BackupTarget {
            place: self.settings.place().to_string(),
            age_s: state.last.as_ref().map(|(_, at_s)| now_s.saturating_sub(*at_s)),
            next_in_s: next_s.map(|next_s| next_s.saturating_sub(now_s)),
            // A follower lags behind the uploads, so only the cluster as a whole can be overdue.
            period_s: u64::MAX,
            error: state.results.error().map(ToString::to_string),
            warnings: unpruned.chain(self.device_warning().map(str::to_owned)).chain(found).collect(),
            ..BackupTarget::default()
        }
    }

    /// Repeats a failed backup at once if these facts show a later backup of another member at the URL.
    pub(crate) fn retry_if_overtaken(&self, facts: &Facts) {
        self.early_retry.compare_with(facts, self.settings.place());
    }

    /// Remembers a newer backup that another member has made, in case that member stops.
    pub(crate) fn learn_from(&self, facts: &Facts) {
        self.newest_known.learn_from(facts, self.calendar.now_s());
    }

    /// Returns the number of runs that have succeeded since the start.
    pub(crate) fn successes(&self) -> u64 {
        self.state.lock().results.successes()
    }

    pub(crate) fn last_success(&self) -> Option<LastSuccess> {
        self.state.lock().last_success
    }

    /// This may block.
    pub(crate) fn details(&self, cluster: u64, has_authorities: bool) -> (String, BackupDetails) {
        let mut details = BackupDetails {
            url: Some(BackupUrl(&self.settings.url).shown_with_options()),
            key_tags: self.key_tags.of(self.settings.keys(), self.workers.variables.get(PASSPHRASE), cluster),
            changes: self.changes.as_ref().map(|changes| changes.facts()),
            period_s: Some(self.period_s),
            scheduled_for_s: self.started_at.elapsed().as_secs(),
            is_login_refused: self.state.lock().is_login_refused,
            is_in_memory: self.mount.as_ref().is_some_and(Mount::is_in_memory),
            ..BackupDetails::default()
        };

        if let Some((sent, _)) = &self.state.lock().last {
            details.bytes = sent.bytes;
            details.is_encrypted = sent.encrypted;
        }
        self.newest_known.describe(&mut details, self.calendar.now_s());
        details.has_authorities = details.is_encrypted && has_authorities;
        (self.settings.place().to_string(), details)
    }

    /// Returns the URL of this history's backups, once at least one such backup is known to exist.
    pub(super) fn own_url(&self) -> Option<String> {
        let state = self.state.lock();
        let SaveReply { cluster, history, .. } = &state.last.as_ref()?.0;
        Some(self.url_of(cluster, history))
    }

    fn url_of(&self, cluster: &str, history: &str) -> String {
        BackupUrl(&self.settings.url).at(cluster, Some(history))
    }

    /// Returns the arguments of `snapshot restore` that select a backup.
    fn source_of(&self, cluster: &str, history: &str, revision: i64) -> String {
        let keys = self.settings.keys();
        let is_unlocked = keys.iter().any(|word| word.eq_ignore_ascii_case(WITH_PASSPHRASE))
            || self.workers.variables.contains_key(names::IDENTITY);
        let needs_identity = !keys.is_empty() && !is_unlocked;
        let identity = if needs_identity { " --identity PRIVATE_KEY_FILE" } else { "" };
        format!(
            "{} --revision {revision}{identity}",
            quoted(&without_secrets(&self.url_of(cluster, history)))
        )
    }

    /// See [`OldCopyCheck::complete`].
    pub(crate) async fn rule_out_old_copy(
        self: &Arc<Self>,
        cluster: &Arc<Cluster>,
    ) -> Result<(), BackupError> {
        self.old_copy.complete(cluster, |baseline| self.find_newer(cluster, baseline)).await
    }

    async fn find_newer(
        self: &Arc<Self>,
        cluster: &Arc<Cluster>,
        baseline: Baseline,
    ) -> Result<Option<NewestBackup>, BackupError> {
        let job = Job::FindNewer {
            url: self.settings.url.clone(),
            store: SavedStore { cluster: cluster.replica.ids.cluster, incarnation: baseline.incarnation },
            revision: baseline.revision,
            history: baseline.history,
            encrypt_to: self.settings.keys().to_vec(),
        };

        // A disk that is not mounted would seem to have no backups.
        let shared = self.clone();
        let start = move || {
            shared.check_paths()?;
            shared.workers.start(job, &shared.process_slot)
        };
        let process = Destination::new(&cluster.replica, Holder::Transfer, &self.files).io(start).await??;
        let reply: NewerReply = process.result_unless_hung().await?;

        // The owner may have saved this store by hand while the member could not reach the URL.
        let noted = timelines::noted(cluster).await?;
        let revision = cluster.replica.view()?.revision();
        let is_own = |it: &NewerBackup| {
            let has_reached =
                |(own, last): &(History, i64)| it.revision <= *last && own.includes(&it.history, it.revision);
            it.revision <= revision && noted.as_ref().is_some_and(has_reached)
        };
        let Some(place) = reply.backups.iter().position(|backup| !is_own(backup)) else { return Ok(None) };

        let backup = &reply.backups[place];
        Ok(Some(NewestBackup {
            revision: backup.revision,
            made_at_s: backup.made_at_s,
            source: self.source_of(&reply.cluster, &backup.history, backup.revision),
            is_trusted: reply.is_trusted && place == 0,
        }))
    }

    /// Records a result. Logs each new error, and the first success after a failure.
    fn record(&self, result: Result<SaveReply, BackupError>) {
        self.early_retry.record(result.is_err());

        let now_s = self.calendar.now_s();
        let url = self.settings.place();
        let mut state = self.state.lock();
        state.is_login_refused = result.as_ref().is_err_and(BackupError::is_refused_login);
        let result = result.map(|sent| {
            let unchanged = sent.unchanged;
            if !unchanged {
                tracing::info!(url, revision = sent.revision, bytes = sent.bytes_sent, "a backup was sent");
            }

            let known = state.last.as_ref().map_or(&[][..], |(last, _)| &last.warnings);
            for warning in sent.warnings.iter().filter(|warning| !known.contains(warning)) {
                tracing::warn!(url, "{warning}");
            }

            // If another member has made this backup, it also reports whether it could prune.
            if let Some(error) = sent.prune_error.as_ref().filter(|_| state.prune_error.is_none()) {
                tracing::warn!(url, %error, "the backup was sent, but old backups were not removed");
            }
            state.prune_error.clone_from(&sent.prune_error);

            let current_at_s = if sent.current { now_s } else { sent.made_at_s };
            state.last_success = Some(LastSuccess { at_s: now_s, relies_on_clock: !sent.current });
            self.newest_known.set(KnownBackup {
                current_at_s,
                bytes: sent.bytes,
                is_encrypted: sent.encrypted,
            });
            state.last = Some((sent, current_at_s));
            if unchanged { Attempt::Unchanged } else { Attempt::Made }
        });

        match state.results.record(result.unwrap_or_else(|error| Attempt::Failed(error.to_string()))) {
            ResultChange::NewError(error) => {
                tracing::warn!(url, %error, "remote backup failed; retrying with backoff");
            }
            ResultChange::Recovered => {
                tracing::info!(url, "remote backup succeeded after an earlier failure")
            }
            ResultChange::Same => {}
        }
    }
}
