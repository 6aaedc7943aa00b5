//! Writes scheduled backups to `--backup-dir`.
//!
//! ```text
//!   export in steps ─► .part ─► sync ─► read back, with pauses ─► rename ─► prune
//! ```
//! Only one backup runs at a time, and each export step waits until the previous step has been written. No backup is
//! written if the state is unchanged since the newest backup. The state counts as unchanged if no entry has been
//! applied since then. It also counts as unchanged if the file's header (revision, compacted revision, auth) matches
//! the state and a dry-run export yields the file's checksum and totals.
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bramble_core::data_dir::Ids;
use bramble_core::disk::held::HeldDir;
use bramble_core::shell::quoted;
use bramble_core::snapshot::image::{Head, Totals};
use bramble_core::types::LogId;
use bramble_health::{BackupDetails, BackupTarget};
use bramble_retention::Retention;

use bramble_setup::layout::has_tls;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::abandoned::abandoned_store;
use super::directory::{BackupDir, PartialBackup};
use super::error::BackupError;
use super::image_maker::{Destination, ImageMaker, ImageSink, PAUSE_MAX};
use super::name::Name;
use super::newest_known::NewestKnown;
use super::old_copy::{self, Baseline, OldCopyCheck};
use super::prune_rule;
use super::rollback::{self, NewestBackup};
use super::status::{BackupOutcome, BackupStatus, LatestBackup};
use super::timelines::{self, Timelines};
use super::timetable::{Due, LastSuccess, Timetable};
use crate::calendar::Calendar;
use crate::cluster::Cluster;
use crate::cluster::membership::settings_exchange;
use crate::config::BackupSettings;
use crate::config::live::FolderSettings;
use crate::disk_budget::DiskBudget;
use crate::limits::blocking_pool::BlockingPool;
use crate::metrics::Scrape;
use crate::replica::{Holder, View};
use crate::threads::{HUNG_PATH_TIMEOUT, Threads};

/// How often to read the wall clock while waiting for the next backup. Polling is necessary because the clock may jump.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The state of local backups, shared between the task and status requests.
pub(crate) struct Backups {
    directory: Arc<BackupDir>,
    status: BackupStatus,
    calendar: Arc<dyn Calendar>,
    pub(crate) old_copy: OldCopyCheck,
    pub(crate) newest_known: NewestKnown,
    /// A dedicated thread for backup I/O, which may block for a long time.
    pub(crate) files: BlockingPool,
}

impl Backups {
    /// Opens the backup directory for a cluster with these ids and this incarnation.
    ///
    /// # Errors
    /// The backup I/O thread cannot be created.
    pub(crate) fn open(
        settings: BackupSettings,

        ids: Ids,
        incarnation: u64,
        data_dir: &HeldDir,
        disk_budget: Arc<DiskBudget>,
        calendar: Arc<dyn Calendar>,
        threads: &dyn Threads,
    ) -> io::Result<Backups> {
        let directory = BackupDir::open(&settings.dir, ids, incarnation, data_dir, disk_budget);
        let newest_known = NewestKnown::new(old_copy::FOLDER, settings.dir.display().to_string());
        let status = BackupStatus::new(settings, calendar.now_s());

        let directory = Arc::new(directory);
        let files = BlockingPool::new(threads, 1)?;
        let old_copy = OldCopyCheck::new(old_copy::FOLDER);
        Ok(Backups { directory, status, calendar, old_copy, newest_known, files })
    }

    /// Cleans up after the previous run, and looks for the newest backup. If the directory hangs, that continues in the
    /// background.
    pub(crate) async fn prepare(self: &Arc<Self>) {
        let this = self.clone();
        let prepared = self.files.work(move || {
            this.directory.clean_up();
            this.find_newest();
        });
        if timeout(HUNG_PATH_TIMEOUT, prepared).await.is_err() {
            tracing::warn!("the backup directory does not respond; backups will fail until it does");
        }
    }

    /// Looks for the newest backup of this store, and for those of a clone.
    fn find_newest(&self) -> Option<Name> {
        self.status.set_clone(self.directory.newest_of_clone());

        // An unreadable directory counts as empty: the error may be resolved before the first backup is due.
        let (name, bytes) = self.directory.newest().ok()??;
        self.status.set_latest(LatestBackup { name, bytes, current_at_s: name.made_at_s, took: None });
        Some(name)
    }

    /// Looks for newer backups, and then tells the copies that were restored from this store that it still runs. An old
    /// copy of the card must not do that, or it would make the folder ambiguous merely by being started.
    pub(crate) async fn survey_at_start(self: &Arc<Self>, cluster: &Arc<Cluster>) {
        // The first backup reports an error.
        if self.rule_out_old_copy(cluster).await.is_err() {
            return;
        }

        let this = self.clone();
        let marked = self.files.work(move || {
            if let Ok(Some((name, _))) = this.directory.newest() {
                this.status.set_copy(this.directory.mark_copies(&name));
            }
        });
        let _ = timeout(HUNG_PATH_TIMEOUT, marked).await;
    }

    /// Records a rollback if the newest backup is of this store, and ahead of it.
    async fn compare(&self, cluster: &Arc<Cluster>, newest: Option<Name>) -> Result<(), BackupError> {
        let own = cluster.replica.raft.incarnation().agreed();
        let Some(name) = newest.filter(|name| Some(name.incarnation) == own) else { return Ok(()) };

        rollback::compare(cluster, self.describe(name)).await.map(drop)
    }

    fn describe(&self, name: Name) -> NewestBackup {
        let source = quoted(&self.directory.path(&name).to_string_lossy());
        NewestBackup { revision: name.revision, made_at_s: name.made_at_s, source, is_trusted: true }
    }

    /// See [`OldCopyCheck::complete`].
    pub(crate) async fn rule_out_old_copy(&self, cluster: &Arc<Cluster>) -> Result<(), BackupError> {
        self.old_copy.complete(cluster, |baseline| self.find_newer(cluster, baseline)).await
    }

    async fn find_newer(
        &self,
        cluster: &Cluster,
        baseline: Baseline,
    ) -> Result<Option<NewestBackup>, BackupError> {
        let directory = self.directory.clone();
        let destination = Destination::new(&cluster.replica, Holder::Directory, &self.files);
        let highest = destination.io(move || directory.highest_above(&baseline)).await??;
        Ok(highest.map(|name| self.describe(name)))
    }

    /// Returns the number of runs that have succeeded since the start.
    pub(crate) fn successes(&self) -> u64 {
        self.status.successes()
    }

    pub(crate) fn last_success(&self) -> Option<LastSuccess> {
        self.status.last_success()
    }

    /// Returns the path of the newest backup.
    pub(super) fn newest(&self) -> Option<PathBuf> {
        self.status.newest()
    }

    /// Returns the status of backups as JSON.
    pub(crate) fn json(&self) -> Value {
        self.status.json(self.calendar.now_s())
    }

    pub(crate) fn facts(&self) -> BackupTarget {
        self.status.facts(self.calendar.now_s())
    }

    pub(crate) fn details(&self) -> (String, BackupDetails) {
        let (place, mut details) = self.status.details();
        details.is_in_memory = self.directory.is_in_memory();
        if self.status.latest().is_none() {
            self.newest_known.describe(&mut details, self.calendar.now_s());
        }
        (place, details)
    }

    /// Reports the status of backups as metrics.
    pub(crate) fn export_metrics(&self, scrape: &mut Scrape) {
        self.status.export_metrics(scrape);
        scrape.gauge(
            "bramble_backup_beside_data",
            "1 if scheduled backups are on the device that holds the data, and would be lost with it; otherwise 0.",
            f64::from(u8::from(self.is_beside_data())),
        );
    }

    /// Returns whether the backups are on the device that holds the data.
    pub(crate) fn is_beside_data(&self) -> bool {
        self.directory.is_beside_data()
    }

    /// Waits for in-progress backup I/O to finish, and rejects further I/O.
    pub(crate) async fn close(&self) {
        self.files.close().await;
    }
}

impl ImageSink for PartialBackup {
    fn accept(&mut self, bytes: &[u8]) -> Result<bool, BackupError> {
        self.write(bytes)?;
        Ok(true)
    }
}

/// Creates backups for as long as the member runs.
pub(crate) async fn run(
    cluster: Arc<Cluster>,
    backups: Arc<Backups>,
    settings: FolderSettings,
    timelines: Arc<Timelines>,
    bytes_per_s: Option<u64>,
) {
    backups.status.configure(settings.backup.clone(), backups.calendar.now_s());

    // The incarnation of a young store is only in its log, which has been read by now.
    backups.directory.set_incarnation(cluster.replica.raft.incarnation().id);
    let opened = backups.clone();
    let abandoned = abandoned_store(&cluster);
    let Ok(noted) = timelines::noted(&cluster).await else { return };
    let survey = move || {
        opened.directory.follow(noted.map(|(history, _)| history));
        opened.directory.mark_abandoned(abandoned);
        opened.find_newest()
    };
    // If the directory hangs, the first backup reports that.
    let found = timeout(Holder::Directory.unused_max(), backups.files.work(survey)).await;
    let Ok(newest) = found.unwrap_or(Ok(None)) else { return };

    let timetable = Timetable::new(settings.backup.schedule.clone(), newest.map(|name| name.made_at_s));
    let images = ImageMaker::new(&cluster, bytes_per_s);
    let writer = LocalWriter {
        images,
        settings,
        backups: backups.clone(),
        cluster: cluster.clone(),
        timelines,
        verified: None,
    };

    // The first backup may be a day away, and by then the revision may have passed the backup's.
    let compared = async {
        backups.survey_at_start(&cluster).await;
        while let Err(BackupError::Unavailable(_)) = backups.compare(&cluster, newest).await {
            sleep(POLL_INTERVAL).await;
        }

        // The board may have been switched off before the monitor learnt of this backup.
        if let Some(name) = newest.filter(|name| name.made_at_s <= backups.calendar.now_s()) {
            backups.status.set_found(name.made_at_s);
        }
    };
    tokio::join!(biased; compared, keep_schedule(writer, timetable));
}

async fn keep_schedule(mut writer: LocalWriter, mut timetable: Timetable) {
    loop {
        let calendar = &*writer.backups.calendar;
        let status = &writer.backups.status;
        let began_s = until_due(&mut timetable, calendar, |due| status.set_due(due)).await;
        let outcome = match writer.back_up(began_s).await {
            Ok(outcome) => outcome,
            Err(BackupError::Stopped) => return,
            Err(error) => BackupOutcome::Failed(error.to_string()),
        };

        let ended_s = writer.backups.calendar.now_s();
        let has_failed = matches!(outcome, BackupOutcome::Failed(_));
        writer.backups.status.record(outcome);
        if has_failed {
            timetable.failed(ended_s);
        } else {
            timetable.tried(began_s);
            writer.backups.status.set_succeeded(ended_s);
            if let Some(latest) = writer.backups.status.latest() {
                writer.backups.newest_known.set(latest);
            }
        }
    }
}

/// Waits until a backup is due, and returns the current time in seconds since 1970. Calls `on_poll` each time it reads
/// the wall clock.
pub(super) async fn until_due(
    timetable: &mut Timetable,
    calendar: &dyn Calendar,
    on_poll: impl Fn(Due),
) -> u64 {
    loop {
        let now_s = calendar.now_s();
        let due = timetable.look(now_s);
        on_poll(due);
        match due {
            Due::ClockNotSet => sleep(POLL_INTERVAL).await,
            Due::At(at_s) => sleep(Duration::from_secs(at_s.saturating_sub(now_s)).min(POLL_INTERVAL)).await,
            Due::Now => return now_s,
        }
    }
}

struct LocalWriter {
    settings: FolderSettings,
    images: ImageMaker,
    backups: Arc<Backups>,
    cluster: Arc<Cluster>,
    timelines: Arc<Timelines>,
    /// The newest backup, and the last applied entry for which that backup is known to be current.
    verified: Option<(Name, Option<LogId>)>,
}

impl LocalWriter {
    /// Members may share the directory. Returns `None` while this one cannot tell what the owner keeps.
    async fn retention(&self) -> Option<Retention> {
        settings_exchange::catch_up(&self.cluster).await.ok()?;
        let applied = self.cluster.settings.applied();
        let own = applied.live.folder.as_ref().filter(|_| applied.problem.is_none())?.retention.to_string();
        prune_rule::current(&self.cluster, own).await?.parse().ok()
    }

    async fn back_up(&mut self, made_at_s: u64) -> Result<BackupOutcome, BackupError> {
        self.backups.rule_out_old_copy(&self.cluster).await?;
        self.images.until_described().await?;

        let clock = self.cluster.environment.clock.clone();
        let started_at = clock.now();
        let (view, position) = self.images.newest().await?;
        let noted = self.timelines.record(&self.images.replica, view.revision()).await;
        let destination = self.images.destination(Holder::Directory, &self.backups.files);
        let replica = &self.images.replica;
        let cluster = replica.ids.cluster;
        let incarnation = replica.raft.incarnation().id;
        self.backups.directory.set_incarnation(incarnation);

        let name = Name { cluster, incarnation, revision: view.revision(), made_at_s };
        let directory = self.backups.directory.clone();
        let abandoned = abandoned_store(&self.cluster);
        let mark_other_stores = move || {
            directory.mark_abandoned(abandoned);
            directory.mark_copies(&name)
        };
        self.backups.status.set_copy(destination.io(mark_other_stores).await?);

        let directory = self.backups.directory.clone();
        let history = destination.io(move || directory.follow(noted)).await?;
        let may_prune = self.settle_rollback(&destination).await?;
        let directory = self.backups.directory.clone();
        self.backups.status.set_clone(destination.io(move || directory.newest_of_clone()).await?);

        if let Some(name) = self.unchanged(&destination, &view, position).await? {
            self.verified = Some((name, position));
            return Ok(BackupOutcome::Unchanged(made_at_s));
        }

        let directory = self.backups.directory.clone();
        let has_peers = replica.raft.members().peers.len() > 1;
        let keeps_earlier = self.settings.keeps_earlier;
        let create = move || {
            let part = directory.create_partial()?;
            if has_peers {
                directory.mark_peers(&name)?;
            }
            let kept_until_s = if keeps_earlier { directory.keep_earlier(&name)? } else { 0 };
            Ok::<_, super::FolderError>((part, kept_until_s))
        };

        let (part, kept_until_s) = destination.io(create).await??;
        let roster = self.cluster.roster(&view);
        let image = self.images.image(view, made_at_s).with_roster(roster);
        let image = image.with_timelines(history.map(|history| history.to_string()));
        let (made, part) = self.images.make(image, &destination, Some(part)).await?;
        let part = part.ok_or(BackupError::Stopped)?;
        let bytes = self.verify_and_rename(&destination, part, made, name).await?;
        self.verified = Some((name, position));
        if may_prune && let Some(retention) = self.retention().await {
            let directory = self.backups.directory.clone();
            destination.io(move || directory.prune(&name, &retention, kept_until_s)).await??;
        }

        let took = Some(clock.now().saturating_sub(started_at));
        Ok(BackupOutcome::Made(LatestBackup { name, bytes, current_at_s: made_at_s, took }))
    }

    /// Looks for a rollback, and acts on one that was accepted. Returns whether old backups may be removed.
    async fn settle_rollback(&self, destination: &Destination<'_>) -> Result<bool, BackupError> {
        let directory = self.backups.directory.clone();
        let newest = destination.io(move || directory.newest().ok().flatten()).await?;
        self.backups.compare(&self.cluster, newest.map(|(name, _)| name)).await?;

        match rollback::recorded(&self.cluster).await? {
            Some(accepted) if accepted.is_accepted => {
                let directory = self.backups.directory.clone();
                destination.io(move || directory.retire_undone(&accepted)).await??;
                Ok(true)
            }
            record => Ok(record.is_none()),
        }
    }

    /// Returns the newest backup if it matches the state in `view`.
    async fn unchanged(
        &self,
        destination: &Destination<'_>,
        view: &View,
        position: Option<LogId>,
    ) -> Result<Option<Name>, BackupError> {
        let head = Head { revision: view.revision(), compacted: view.compacted(), auth: view.auth() };
        let directory = self.backups.directory.clone();
        let roster = self.cluster.roster(view);
        let Some((name, ended)) = destination.io(move || directory.newest_with(&head, &roster)).await? else {
            return Ok(None);
        };
        if has_tls(&ended.label.version) != has_tls(&self.images.version) {
            return Ok(None);
        }
        if self.verified == Some((name, position)) {
            return Ok(Some(name));
        }

        // Equal headers do not imply equal states: lease changes do not advance the revision, and the data may have
        // been restored from a backup.
        let image = self.images.image(view.clone(), 0);
        let (made, _) = self.images.make(image, destination, None::<PartialBackup>).await?;
        Ok((made == (ended.content, ended.totals)).then_some(name))
    }

    /// Verifies the file by reading it back, and renames it to its final name. Returns its length in bytes.
    async fn verify_and_rename(
        &self,
        destination: &Destination<'_>,
        part: PartialBackup,
        made: (u32, Totals),
        name: Name,
    ) -> Result<u64, BackupError> {
        let stop = self.images.replica.stop.clone();
        let pin = destination.pin.clone();
        let mut started_at = Instant::now();
        let pause = move || {
            // This sleeps on the backup I/O thread, so it does not delay scans or other work.
            std::thread::sleep(started_at.elapsed().min(PAUSE_MAX));
            started_at = Instant::now();
            pin.touch();
            if stop.is_cancelled() { Err(BackupError::Stopped) } else { Ok(pin.check()?) }
        };

        let renamed = destination.io(move || {
            part.verify(made, pause)?;
            part.finish(&name).map_err(BackupError::from)
        });
        renamed.await?
    }
}
