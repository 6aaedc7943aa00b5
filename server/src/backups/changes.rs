//! Ships the changes since the last backup to its URL: `--backup-changes-every`.
//!
//! ```text
//!   the backup's view ─► collect, in memory ─► seal a file ─► `bramblectl backup worker` ─► URL/…/changes/
//! ```
//! The [`Shipper`] decides. This gives it the time, the store and the results, and does what it says. Nothing here delays a
//! request or a compaction, or writes to the data directory.
use std::future::pending;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bramble_core::engine::any::AnyView;
use bramble_health::ChangeFacts;
use bramble_setup::backups::backup_call::{Job, SaveReply, ShipReply, ShipRequest};
use bytes::Bytes;
use futures_util::future::{BoxFuture, OptionFuture};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, timeout};

use super::bramblectl::{ProcessSlot, Workers};
use super::changes_status::ChangesStatus;
use super::error::BackupError;
use super::revision_times::RevisionTimes;
use super::shipper::{ChainBase, Leadership, Observation, Shipper, ShipperAction, ShipperEvent};

use crate::cluster::Cluster;
use crate::metrics::Scrape;
use crate::replica::View;
use crate::threads::run_blocking;

/// The least time between two collections.
const COLLECT_PAUSE: Duration = Duration::from_millis(250);
/// How often an idle member looks at its leadership and its timers.
const IDLE_PAUSE: Duration = Duration::from_secs(1);
/// The timeout of one upload. At 256 kbit/s, the largest file takes half as long.
const UPLOAD_MAX: Duration = Duration::from_secs(600);
/// How long a stop waits for the last file.
const STOP_MAX: Duration = Duration::from_secs(5);

/// Connects the task that ships with the backups, the status and the stop.
pub(crate) struct ChangeShipping {
    url: String,
    every: Duration,
    workers: Workers,
    times: RevisionTimes,
    /// Whether this member ships in place of a leader that does not save to the URL.
    pub(super) stands_in: AtomicBool,
    status: Mutex<ChangesStatus>,
    /// Whether the last upload has failed because the destination refused the login.
    is_login_refused: Arc<AtomicBool>,
    events: mpsc::UnboundedSender<ShipperEvent<AnyView>>,
    /// `run` takes the receiver. The channel needs no bound, because backups and checks run one at a time.
    inbox: Mutex<Option<mpsc::UnboundedReceiver<ShipperEvent<AnyView>>>>,
    wants_backup: AtomicBool,
    backup_requests: Notify,
    finished: Notify,
}

/// A backup in progress. The changes after its view are collected until this is dropped.
pub(super) struct PendingBase<'a> {
    shipping: &'a ChangeShipping,
    base: Option<ChainBase>,
}

impl PendingBase<'_> {
    pub(super) fn finish(mut self, reply: &mut SaveReply) {
        self.base = reply.chain.take().map(|ticket| ChainBase { ticket, bytes: reply.bytes });
        if self.base.is_some() {
            self.shipping.wants_backup.store(false, Ordering::Relaxed);
        }
    }
}

impl Drop for PendingBase<'_> {
    fn drop(&mut self) {
        let _ = self.shipping.events.send(ShipperEvent::BackupEnded(self.base.take()));
    }
}

impl ChangeShipping {
    pub(crate) fn new(
        url: String,
        every: Duration,
        workers: Workers,
        times: RevisionTimes,
    ) -> Arc<ChangeShipping> {
        times.begin();
        let (events, inbox) = mpsc::unbounded_channel();
        Arc::new(ChangeShipping {
            url,
            every,
            workers,
            times,
            stands_in: AtomicBool::new(false),
            status: Mutex::default(),
            is_login_refused: Arc::default(),
            events,
            inbox: Mutex::new(Some(inbox)),
            wants_backup: AtomicBool::new(false),
            backup_requests: Notify::new(),
            finished: Notify::new(),
        })
    }

    /// Completes when a backup is needed to begin a chain.
    pub(super) async fn backup_wanted(shipping: Option<&ChangeShipping>) {
        let Some(shipping) = shipping else { return pending().await };
        while !shipping.wants_backup.swap(false, Ordering::Relaxed) {
            shipping.backup_requests.notified().await;
        }
    }

    pub(super) fn begin_backup(&self, view: &View) -> PendingBase<'_> {
        let _ = self.events.send(ShipperEvent::BackupBegan(view.clone()));
        PendingBase { shipping: self, base: None }
    }

    /// Stops relying on what has been shipped.
    pub(super) fn report_failed_check(&self) {
        let _ = self.events.send(ShipperEvent::CheckFailed);
    }

    /// Ships what is left. Call it when clients can no longer write.
    pub(crate) async fn finish(&self) {
        if self.events.send(ShipperEvent::Stop).is_ok()
            && timeout(STOP_MAX, self.finished.notified()).await.is_err()
        {
            tracing::warn!(
                "the last changes were not shipped within {STOP_MAX:?}; the next backup saves them"
            );
        }
    }

    pub(super) fn facts(&self) -> ChangeFacts {
        let is_login_refused = self.is_login_refused.load(Ordering::Relaxed);
        ChangeFacts { is_login_refused, ..self.status.lock().facts(self.every) }
    }

    pub(super) fn json(&self) -> Value {
        self.status.lock().json(self.every)
    }

    pub(super) fn export_metrics(&self, scrape: &mut Scrape) {
        self.status.lock().export_metrics(self.every, scrape);
    }

    /// Ships until the member stops.
    pub(crate) async fn run(self: Arc<Self>, cluster: Arc<Cluster>) {
        let Some(inbox) = self.inbox.lock().take() else { return };
        // The only error is that the member has stopped.
        let _ = self.drive(&cluster, inbox).await;
        self.finished.notify_one();
    }

    async fn drive(
        &self,
        cluster: &Cluster,
        mut inbox: mpsc::UnboundedReceiver<ShipperEvent<AnyView>>,
    ) -> Result<(), BackupError> {
        let slot = ProcessSlot::default();
        let mut position = cluster.replica.position.clone();
        let mut shipper = Shipper::new(self.every, Instant::now());
        let mut running: Option<BoxFuture<'static, Result<ShipReply, String>>> = None;
        let mut event = ShipperEvent::Tick;

        loop {
            position.mark_unchanged();
            let actions;
            (shipper, actions) = step(shipper, event, self.observe(cluster)?, cluster).await?;
            self.status.lock().clone_from(shipper.status());

            for action in actions {
                match action {
                    ShipperAction::Upload(request, file) => {
                        running = Some(self.start_upload(request, file, &slot))
                    }
                    ShipperAction::RequestBackup => {
                        self.wants_backup.store(true, Ordering::Relaxed);
                        self.backup_requests.notify_one();
                    }
                    ShipperAction::WithdrawRequest => self.wants_backup.store(false, Ordering::Relaxed),
                    ShipperAction::Finish => return Ok(()),
                }
            }

            let is_collecting = shipper.is_collecting();
            let next_change = async {
                sleep(COLLECT_PAUSE).await;
                if !is_collecting || position.changed().await.is_err() {
                    pending().await
                }
            };
            event = tokio::select! {
                biased;
                Some(event) = inbox.recv() => event,
                Some(result) = OptionFuture::from(running.as_mut()) => {
                    running = None;
                    ShipperEvent::Uploaded(result)
                }
                _ = timeout(IDLE_PAUSE, next_change) => ShipperEvent::Tick,
            };
        }
    }

    fn observe(&self, cluster: &Cluster) -> Result<Observation<AnyView>, BackupError> {
        let replica = &cluster.replica;
        let leadership = if !replica.leads() {
            match self.stands_in.load(Ordering::Relaxed) {
                false => Leadership::Follows,
                true if replica.raft.hears_a_leader(replica.timing.election) => Leadership::Confirmed,
                true => Leadership::Doubtful,
            }
        } else if replica.raft.overdue_quorum_ack(replica.timing.election).is_some() {
            Leadership::Doubtful
        } else {
            Leadership::Confirmed
        };

        // A revision that has no note yet is not acknowledged either, so the date is not too late for it.
        let view = replica.last_view()?;
        let date_s = cluster.environment.calendar.now_s();
        let is_backup_requested = self.wants_backup.load(Ordering::Relaxed);
        Ok(Observation {
            now: Instant::now(),
            date_s,
            view,
            notes: self.times.notes(),
            leadership,
            is_backup_requested,
        })
    }

    fn start_upload(
        &self,
        request: ShipRequest,
        file: Bytes,
        slot: &ProcessSlot,
    ) -> BoxFuture<'static, Result<ShipReply, String>> {
        let job = Job::Ship { url: self.url.clone(), file: request };
        let upload = upload(job, file, self.workers.clone(), slot.clone());

        let is_login_refused = self.is_login_refused.clone();
        Box::pin(async move {
            let ended = timeout(UPLOAD_MAX, upload).await;
            is_login_refused
                .store(matches!(&ended, Ok(Err(error)) if error.is_refused_login()), Ordering::Relaxed);
            match ended {
                Ok(result) => result.map_err(|error| error.to_string()),
                Err(_) => Err(format!("the upload did not end within {UPLOAD_MAX:?}")),
            }
        })
    }
}

/// Runs a step on a thread for scans, unless it reads nothing.
async fn step(
    mut shipper: Shipper<AnyView>,
    event: ShipperEvent<AnyView>,
    seen: Observation<AnyView>,
    cluster: &Cluster,
) -> Result<(Shipper<AnyView>, Vec<ShipperAction>), BackupError> {
    let is_idle = matches!(event, ShipperEvent::Tick) && shipper.is_idle_at(&seen.view);
    let work = move || shipper.step(event, &seen).map(|actions| (shipper, actions));

    let stepped = if is_idle { work() } else { cluster.replica.reads.scans.work(work).await? };
    stepped.map_err(|fatal| cluster.replica.failed(&fatal).into())
}

async fn upload(
    job: Job,
    file: Bytes,
    workers: Workers,
    slot: ProcessSlot,
) -> Result<ShipReply, BackupError> {
    let threads = workers.threads.clone();
    let start = move || workers.start(job, &slot);
    let mut process = run_blocking(&*threads, start).await.ok_or(BackupError::Stopped)??;

    // The process stays here, so that it can be killed while the thread waits for its pipe. If the write fails, the
    // process reports why.
    if let Some(mut pipe) = process.take_stdin() {
        run_blocking(&*threads, move || pipe.write_all(&file)).await;
    }
    process.result_unless_hung().await
}
