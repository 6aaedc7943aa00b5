//! The components of a running member that its clients use.
use std::sync::Arc;

use serde_json::Value;

use super::health::Diagnosis;
use super::open_guards::OpenGuards;
use crate::auth::passwords::Passwords;
use crate::backups::{BackupChecks, Backups, RemoteBackups, Timelines};
use crate::cluster::Cluster;
use crate::config::Settings;
use crate::environment::Environment;
use crate::lease::Leases;
use crate::limits::blocking_pool::BlockingPool;
use crate::limits::budget::Budget;
use crate::replica::Replica;
use crate::upkeep::revision_clock::RevisionClock;
use crate::watch::Watches;
use crate::wear::{self, KeyNames, Wear};
use bramble_machine::media::Choice;

pub(crate) struct Services {
    pub(crate) replica: Arc<Replica>,
    pub(crate) watches: Arc<Watches>,
    pub(crate) leases: Arc<Leases>,
    pub(crate) cluster: Arc<Cluster>,
    /// `None` if the member has started without a schedule for a directory.
    pub(crate) backups: Option<Arc<Backups>>,
    /// Replaced when the settings change.
    pub(crate) backup_jobs: parking_lot::Mutex<BackupJobs>,
    pub(crate) timelines: Arc<Timelines>,
    pub(crate) wear: Arc<Wear>,
    pub(crate) passwords: Passwords,
    pub(crate) guards: OpenGuards,
    /// Limits how much of the member's memory clients can use.
    pub(crate) budget: Arc<Budget>,
    pub(crate) config: Arc<Settings>,
    pub(crate) environment: Environment,
    /// The device profile for this run.
    pub(crate) media: Choice,
    pub(crate) diagnosis: Diagnosis,
    pub(crate) revision_clock: RevisionClock,
}

/// The parts of the backups that the cluster's settings decide.
#[derive(Clone, Default)]
pub(crate) struct BackupJobs {
    /// `None` if no backups are sent to a URL.
    pub(crate) remote: Option<Arc<RemoteBackups>>,
    /// `None` if backups are not checked.
    pub(crate) checks: Option<Arc<BackupChecks>>,
}

impl Services {
    /// Returns the quota; negative for no limit.
    pub(crate) fn quota_bytes(&self) -> i64 {
        self.cluster.settings.applied().live.quota_bytes
    }

    /// Returns the backups in `--backup-dir`, unless the owner has turned them off.
    pub(crate) fn folder_backups(&self) -> Option<Arc<Backups>> {
        if self.cluster.settings.applied().live.is_off { None } else { self.backups.clone() }
    }

    pub(crate) fn remote_backups(&self) -> Option<Arc<RemoteBackups>> {
        self.backup_jobs.lock().remote.clone()
    }

    pub(crate) fn backup_checks(&self) -> Option<Arc<BackupChecks>> {
        self.backup_jobs.lock().checks.clone()
    }

    /// Returns the disk wear report, including the engine's writes so far.
    pub(crate) fn wear(&self) -> wear::Report {
        if let Ok((_, work)) = self.replica.size_and_work() {
            self.wear.engine_worked(&work);
        }
        self.wear.report(self.key_names())
    }

    /// Returns which key names the metrics, `/debug` and the status may show. Every caller gets the same reports, so they
    /// name keys only if whoever reaches them may also read those keys.
    pub(crate) fn key_names(&self) -> KeyNames {
        let config = &self.config;
        let needs_login = self.replica.view().map_or(true, |view| view.auth().enabled);
        let needs_certificate = config.client_tls.as_ref().is_some_and(|tls| tls.client_auth);
        let has_report_listener = !config.listen_metrics.is_empty() || !config.listen_client_http.is_empty();

        if needs_login || needs_certificate || has_report_listener {
            KeyNames::KubernetesKinds
        } else {
            KeyNames::All
        }
    }

    /// Returns the status of scheduled backups; null if there is no schedule. Backups to a URL are listed under
    /// `remote`.
    pub(crate) fn backups_json(&self) -> Value {
        let mut status = self.folder_backups().map(|backups| backups.json()).unwrap_or_default();
        if let Some(remote) = self.remote_backups() {
            status["remote"] = remote.json();
        }
        if let Some(checks) = self.backup_checks() {
            status["checks"] = checks.json();
        }
        status
    }

    /// Closes the engine: new requests are rejected, and reads in progress are aborted.
    pub(crate) fn close(&self) {
        self.replica.close();
    }

    /// Returns the thread pools, which a client that outlives the node must not keep alive.
    pub(crate) fn pools(&self) -> Vec<BlockingPool> {
        let replica = &self.replica;
        let of_reads = [&replica.reads.pool, &replica.reads.scans, &replica.lookups.pool];
        let remote = self.remote_backups();
        let of_backups =
            self.backups.iter().map(|local| &local.files).chain(remote.iter().map(|remote| &remote.files));
        of_reads.into_iter().chain(of_backups).cloned().collect()
    }

    /// Waits until all reads have released the engine and all backup file I/O has finished.
    pub(crate) async fn reads_ended(&self) {
        self.replica.reads.ended().await;
        if let Some(backups) = &self.backups {
            backups.close().await;
        }
    }
}
