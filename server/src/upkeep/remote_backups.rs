//! Sends scheduled backups to a URL. The leader does it; if it does not, another member does it a while later.
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use super::backups::{LOOK_EVERY, until_due};
use super::bramblectl::Bramblectl;
use super::image_maker::{Ended, ImageMaker};
use crate::backups::{BackupResults, RemoteBackupSettings, ResultChange, Timetable};
use crate::limits::blocking_pool::BlockingPool;
use crate::metrics::{Kind, Scrape};
use crate::replica::Replica;
use crate::threads::Threads;
use crate::wear::{Calendar, date_time};

/// How long the other members leave a backup to the leader. Then they look whether it was made.
const FOR_LEADER: Duration = Duration::from_secs(600);

/// The state of backups at a URL that the task shares with requests for their status.
pub(crate) struct RemoteBackups {
    settings: RemoteBackupSettings,
    calendar: Arc<dyn Calendar>,
    state: Mutex<RemoteState>,
    /// A thread for the pipe to the process that sends them.
    files: BlockingPool,
    threads: Arc<dyn Threads>,
    /// The longest time between two runs of the schedule, in seconds.
    period_s: u64,
}

/// The result of `bramblectl snapshot save`.
#[derive(serde::Deserialize)]
struct Sent {
    /// The folder of this cluster at the URL.
    cluster: String,
    made_at: String,
    revision: i64,
    bytes_sent: u64,
    /// Whether there was a backup of this state already.
    unchanged: bool,
}

#[derive(Default)]
struct RemoteState {
    /// The newest backup, and when it was last known to hold the current state, in seconds since 1970.
    last: Option<(Sent, u64)>,
    results: BackupResults,
}

impl RemoteBackups {
    /// Starts without any backup.
    ///
    /// # Errors
    /// The thread cannot be created.
    pub(crate) fn new(
        settings: RemoteBackupSettings,
        calendar: Arc<dyn Calendar>,
        threads: Arc<dyn Threads>,
    ) -> io::Result<RemoteBackups> {
        Ok(RemoteBackups {
            period_s: settings.schedule.period_s(calendar.now_s()),
            settings,
            calendar,
            state: Mutex::default(),
            files: BlockingPool::new(&*threads, 1)?,
            threads,
        })
    }

    fn state(&self) -> MutexGuard<'_, RemoteState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the URL of this cluster's backups, once it is known to have one.
    pub(super) fn own_url(&self) -> Option<String> {
        let (place, folder) = (self.settings.place(), self.state().last.as_ref()?.0.cluster.clone());
        Some(format!("{}/{folder}{}", place.trim_end_matches('/'), &self.settings.url[place.len()..]))
    }

    /// Returns the status as JSON. Keys are stable; unknown values are `null`.
    pub(crate) fn json(&self) -> Value {
        let state = self.state();
        let last = state.last.as_ref().map(|(sent, current_at_s)| {
            json!({
                "made_at": sent.made_at,
                "revision": sent.revision,
                "bytes_sent": sent.bytes_sent,
                "current_at": date_time(*current_at_s),
            })
        });
        json!({
            "url": self.settings.place(),
            "schedule": self.settings.schedule.text(),
            "encrypted": !self.settings.encrypt_to.is_empty(),
            "last": last,
            "error": state.results.error(),
            "outcomes": state.results.json(),
        })
    }

    /// Reports the status as metrics.
    pub(crate) fn tell(&self, scrape: &mut Scrape) {
        let state = self.state();
        scrape.gauge(
            "bramble_remote_backup_last_success_timestamp_seconds",
            "When the newest backup at --backup-to last had the newest state, in Unix time. 0: not since the start.",
            state.last.as_ref().map_or(0.0, |(_, at_s)| *at_s as f64),
        );
        scrape.gauge(
            "bramble_remote_backup_failing",
            "1 if the newest backup to --backup-to failed, otherwise 0.",
            f64::from(u8::from(state.results.error().is_some())),
        );
        scrape.gauge(
            "bramble_remote_backup_period_seconds",
            "Longest time between two backups to --backup-to.",
            self.period_s as f64,
        );
        scrape.family(
            Kind::Counter,
            "bramble_remote_backups_total",
            "Backups to --backup-to by result: made, unchanged (there was one of this state), failed.",
            &["outcome"],
            state.results.samples(),
        );
    }

    /// Records a result. Logs a failure if its error is new, and the first success after one.
    fn note(&self, result: Result<Sent, String>) {
        let (now_s, url) = (self.calendar.now_s(), self.settings.place());
        let mut state = self.state();
        let result = result.map(|sent| {
            let unchanged = sent.unchanged;
            if !unchanged {
                tracing::info!(url, revision = sent.revision, bytes = sent.bytes_sent, "a backup was sent");
            }
            state.last = Some((sent, now_s));
            unchanged
        });
        match state.results.note(result) {
            ResultChange::Fails(error) => {
                tracing::warn!(url, %error, "no backup was sent; it is tried again at the next time of the schedule");
            }
            ResultChange::Recovers => tracing::info!(url, "backups are sent again"),
            ResultChange::Nothing => {}
        }
    }
}

/// Sends backups for as long as the member runs.
pub(crate) async fn keep(replica: Arc<Replica>, backups: Arc<RemoteBackups>, bytes_per_s: Option<u64>) {
    let maker = ImageMaker { replica, bytes_per_s };
    let schedule = &backups.settings.schedule;
    // The newest backup is not known before the first one. So the first is due now, and is left out if another one was
    // made in the last period.
    let (mut timetable, mut is_first) = (Timetable::new(schedule.clone(), None), true);
    loop {
        let now_s = until_due(&mut timetable, &*backups.calendar, |_| {}).await;
        let period_s = if is_first { schedule.period_s(now_s) } else { 0 };
        leave_to_leader(&maker.replica).await;
        if maker.replica.raft.incarnation().id == 0 {
            // A new cluster draws it just after its first election, and the folder at the URL is named after it.
            sleep(LOOK_EVERY).await;
        }
        let sent = match send(&maker, &backups, now_s.saturating_sub(period_s)).await {
            Ok(sent) => Ok(sent),
            Err(Ended::Failed(why)) => Err(why),
            Err(Ended::Stopped) => return,
        };
        is_first = false;
        timetable.tried(backups.calendar.now_s());
        backups.note(sent);
    }
}

/// Waits a while unless this member leads.
async fn leave_to_leader(replica: &Replica) {
    let mut waited = Duration::ZERO;
    while !replica.leads() && waited < FOR_LEADER {
        sleep(LOOK_EVERY).await;
        waited += LOOK_EVERY;
    }
}

async fn send(maker: &ImageMaker, backups: &Arc<RemoteBackups>, unless_since_s: u64) -> Result<Sent, Ended> {
    let (view, _) = maker.newest().await?;
    let cluster = maker.replica.ids.cluster;
    let settings = &backups.settings;
    let mut arguments = ["snapshot", "save", &settings.url, "--from=-"].map(String::from).to_vec();
    arguments.push(format!("--of={cluster:x}-{:x}", maker.replica.raft.incarnation().id));
    arguments.extend([format!("--unless-since={unless_since_s}"), format!("--keep={}", settings.keep)]);
    arguments.extend(settings.encrypt_to.iter().map(|key| format!("--encrypt-to={key}")));
    arguments.extend(settings.bytes_per_s.map(|rate| format!("--rate={rate}")));
    let (image, threads) = (maker.image(view, backups.calendar.now_s()), backups.threads.clone());
    let started = backups.files.work(move || Bramblectl::start(&arguments, &*threads));
    let (_, process) = maker.make(image, (&backups.files, Some(started.await??))).await?;
    process.ok_or(Ended::Stopped)?.result().await
}
