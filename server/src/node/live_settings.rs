//! Runs the tasks that the cluster's settings decide, and replaces them when those change.
//!
//! The tasks are futures that these loops own. So once a loop has dropped them, none uses the former settings again.

use std::future::pending;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use tokio::sync::watch;
use tokio::time::sleep;

use super::{backup_ping, root_user};
use crate::backups::{self, BackupChecks, RemoteBackups, RevisionTimes, Workers};
use crate::client::{BackupJobs, Services};
use crate::cluster::Cluster;
use crate::cluster::state::shared_settings::AppliedSettings;
use crate::config::Config;
use crate::environment::Environment;
use crate::threads::run_blocking;
use crate::upkeep::auto_compaction;
use crate::upkeep::quota::Quota;

/// How often a board looks for the cluster's backup directory while it has never had it.
const DIRECTORY_LOOK_EVERY: Duration = Duration::from_secs(30);
const FIRST_BACKUP_LOOK_EVERY: Duration = Duration::from_secs(1);
const THREAD_RETRY_PAUSE: Duration = Duration::from_secs(10);

type SettingsFeed = watch::Receiver<Arc<AppliedSettings>>;

/// Applies the quota, and compacts the history as the settings say.
pub(super) async fn keep_space(cluster: Arc<Cluster>, quota: Arc<Quota>) {
    // What the start has found out about the board's own settings is saved. The status reports an error.
    let _ = cluster.settings.update(|_| {}).await;

    let mut feed = cluster.settings.subscribe();
    loop {
        let setting = feed.borrow().live.auto_compaction;
        let compact = async {
            if let Some(setting) = setting {
                auto_compaction::run(cluster.replica.clone(), setting).await;
            }
        };

        // A compaction by age begins anew with each start, so it goes on through other changes.
        let has_changed = |applied: &AppliedSettings| {
            quota.configure(applied.live.quota_bytes, applied.live.auto_compaction.is_some());
            applied.live.auto_compaction != setting
        };
        run_until(compact, &mut feed, has_changed).await;
    }
}

/// Runs a task, and returns once `has_changed` holds for the settings, however long before that the task has ended.
async fn run_until(
    task: impl Future<Output = ()>,
    feed: &mut SettingsFeed,
    mut has_changed: impl FnMut(&AppliedSettings) -> bool,
) {
    tokio::select! {
        biased;
        _ = feed.wait_for(|applied| has_changed(applied)).map(drop) => {}
        () = task.then(|()| pending()) => {}
    }
}

/// Creates the state of the backups that these settings ask for.
///
/// # Errors
/// A thread cannot be created.
pub(super) fn backup_jobs(
    config: &Config,
    applied: &AppliedSettings,
    times: &RevisionTimes,
    environment: &Environment,
) -> io::Result<BackupJobs> {
    let mut remote = None;
    if let Some(uploads) = applied.live.uploads.clone().filter(|_| !applied.lacks_directory) {
        let workers = Workers::of(applied, environment.threads.clone());
        remote = Some(Arc::new(RemoteBackups::new(uploads, workers, times, environment)?));
    }
    Ok(BackupJobs { remote, checks: BackupChecks::new(config, applied, environment) })
}

/// Makes, checks and reports the scheduled backups. `rate` limits the reading of images, in bytes per second.
pub(super) async fn keep_backups(services: Arc<Services>, times: RevisionTimes, rate: Option<u64>) {
    let remember_folder = async {
        if let Some(folder) = &services.backups {
            folder.newest_known.keep_on_disk(&services.cluster).await;
        }
    };
    tokio::join!(biased; keep_jobs(&services, &times, rate), keep_folder(&services, rate), remember_folder);
}

async fn keep_folder(services: &Services, rate: Option<u64>) {
    let Some(folder) = &services.backups else { return };
    let cluster = &services.cluster;
    let mut feed = cluster.settings.subscribe();
    loop {
        let running = feed.borrow().live.folder.clone();
        let schedule = async {
            if let Some(settings) = running.clone() {
                backups::local::run(
                    cluster.clone(),
                    folder.clone(),
                    settings,
                    services.timelines.clone(),
                    rate,
                )
                .await;
            }
        };
        let has_changed = |applied: &AppliedSettings| applied.live.folder != running;
        run_until(root_user::after_set_up(cluster.clone(), schedule), &mut feed, has_changed).await;
    }
}

async fn keep_jobs(services: &Arc<Services>, times: &RevisionTimes, rate: Option<u64>) {
    let Services { cluster, config, environment, .. } = &**services;
    let mut feed = cluster.settings.subscribe();
    loop {
        let running = feed.borrow().clone();
        let jobs = services.backup_jobs.lock().clone();
        let has_changed = |applied: &AppliedSettings| {
            let has_changed = !has_same_backups(&running, applied, environment);
            if !has_changed {
                cluster.settings.in_effect.send_replace(applied.record.version);
            }
            has_changed
        };
        let tasks = tasks_of(services, &running, &jobs, rate);
        run_until(join_all(tasks).map(drop), &mut feed, has_changed).await;

        jobs.remote.iter().for_each(|former| former.files.end());
        cluster.health.lock().observations.ping_error = None;
        *services.backup_jobs.lock() = BackupJobs::default();
        let next = loop {
            let applied = feed.borrow().clone();
            match backup_jobs(config, &applied, times, environment) {
                Ok(next) => break next,
                Err(error) => tracing::error!(%error, "cannot start a thread for the backups; retrying"),
            }
            sleep(THREAD_RETRY_PAUSE).await;
        };
        *services.backup_jobs.lock() = next;
    }
}

fn has_same_backups(one: &AppliedSettings, other: &AppliedSettings, environment: &Environment) -> bool {
    let workers = |applied| Workers::of(applied, environment.threads.clone());
    one.live.uploads == other.live.uploads
        && one.lacks_directory == other.lacks_directory
        && workers(one).have_same_backups(&workers(other))
}

fn tasks_of(
    services: &Arc<Services>,
    applied: &AppliedSettings,
    jobs: &BackupJobs,
    rate: Option<u64>,
) -> Vec<BoxFuture<'static, ()>> {
    let cluster = &services.cluster;
    let mut tasks = Vec::new();
    if let Some(remote) = &jobs.remote {
        tasks.extend(remote.changes.clone().map(|changes| changes.run(cluster.clone()).boxed()));
        tasks.push(backups::stand_in::run(cluster.clone(), remote.clone()).boxed());
        tasks.push(remember_newest(cluster.clone(), remote.clone()).boxed());

        let schedule =
            backups::remote::run(cluster.clone(), remote.clone(), services.timelines.clone(), rate);
        tasks.push(root_user::after_set_up(cluster.clone(), schedule).boxed());
        // A follower may not upload for long, and the status needs the keys before that.
        let remote = remote.clone();
        tasks.push(async move { remote.prepare().await }.boxed());
    }
    if let Some(checks) = jobs.checks.clone() {
        tasks.push(
            checks.run(services.replica.clone(), services.folder_backups(), jobs.remote.clone()).boxed(),
        );
    }

    if jobs.remote.is_some() || services.folder_backups().is_some() {
        tasks.push(remember_first_backup(services.clone()).boxed());
        if applied.live.has_ping() {
            tasks.push(backup_ping::run(services.clone()).boxed());
        }
    }
    if applied.lacks_directory {
        tasks.push(look_for_directory(cluster.clone()).boxed());
    }
    tasks
}

async fn remember_newest(cluster: Arc<Cluster>, remote: Arc<RemoteBackups>) {
    remote.newest_known.keep_on_disk(&cluster).await;
}

/// Records that the cluster has made a backup, so that the status reports it if the backups end later.
async fn remember_first_backup(services: Arc<Services>) {
    let settings = &services.cluster.settings;
    while !settings.stored().memory.had_backups {
        sleep(FIRST_BACKUP_LOOK_EVERY).await;

        let at_url = services.remote_backups().map_or(0, |backups| backups.successes());
        let in_folder = services.folder_backups().map_or(0, |backups| backups.successes());
        if at_url + in_folder > 0 {
            // The status reports the error.
            let _ = settings.update(|stored| stored.memory.had_backups = true).await;
        }
    }
}

/// A directory may be a stick on one board, or a share that all have mounted. The cluster's first backup tells them apart.
async fn look_for_directory(cluster: Arc<Cluster>) {
    let destinations = cluster.settings.applied().live.destinations.clone();
    let Some(dir) = destinations.folder_of_url() else { return };
    loop {
        let dir = dir.clone();
        if run_blocking(&*cluster.environment.threads, move || has_backups(&dir)).await == Some(true) {
            // The status reports the error.
            let _ = cluster.settings.update(|stored| stored.directory = destinations.url).await;
            return;
        }
        sleep(DIRECTORY_LOOK_EVERY).await;
    }
}

fn has_backups(dir: &Path) -> bool {
    let mut entries = dir.read_dir().into_iter().flatten().flatten();
    entries.any(|entry| entry.file_name().to_string_lossy().starts_with("bramble-"))
}
