//! Uploads scheduled backups to a URL. Normally the leader uploads them; if it does not, the followers try one after
//! another. If the leader has no such settings, they stand in for it at once.
mod early_retry;
mod paths;
mod reports;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bramble_core::disk::held::HeldDir;
use bramble_core::members::Roster;
use bramble_core::shell::quoted;
use bramble_health::{BackupDetails, BackupTarget, Facts};
use bramble_retention::History;
use bramble_setup::backups::backup_call::{NewerBackup, NewerReply, SaveReply, SaveRequest, SavedMember};
use bramble_setup::backups::backup_defaults::WITH_PASSPHRASE;
use bramble_setup::backups::backup_url::BackupUrl;
use bramble_setup::layout;
use bramble_setup::redact::without_secrets;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::abandoned::abandoned_store;
use super::blank::{self, StoreId};
use super::bramblectl::{Bramblectl, ProcessSlot};
use super::changes::ChangeShipping;
use super::error::BackupError;
use super::image_maker::{Destination, ImageMaker};
use super::key_tags::KeyTags;
use super::leader_settings::LeaderSettings;
use super::local::{POLL_INTERVAL, until_due};
use super::mount::Mount;
use super::old_copy::{self, Baseline, OldCopyCheck};
use super::results::{Attempt, BackupResults, ResultChange};
use super::rollback::{self, NewestBackup};
use super::timelines::{self, Timelines};
use super::timetable::{CLOCK_IS_SET_FROM_S, LastSuccess, Timetable};
use crate::calendar::Calendar;
use crate::cluster::Cluster;
use crate::config::RemoteBackupSettings;
use crate::limits::blocking_pool::BlockingPool;
use crate::replica::Holder;
use crate::threads::{Threads, run_blocking};
use crate::tls::pki::Pki;
use early_retry::EarlyRetry;

/// The delay between the upload attempts (turns) of consecutive members. On its turn, a follower checks whether the
/// backup already exists.
const TURN: Duration = Duration::from_secs(600);
/// The same, if the leader does not save to this URL.
const STAND_IN_TURN: Duration = Duration::from_secs(5);
/// The maximum number of times that a follower postpones its upload because another member is uploading.
const YIELDS_MAX: u32 = 12;

/// The state of remote backups, shared between the task and status requests.
pub(crate) struct RemoteBackups {
    settings: RemoteBackupSettings,
    /// The directory of a `file://` URL.
    mount: Option<Mount>,
    calendar: Arc<dyn Calendar>,
    state: Mutex<RemoteState>,
    /// The thread that writes to the stdin of `bramblectl`.
    pub(crate) files: BlockingPool,
    threads: Arc<dyn Threads>,
    process_slot: ProcessSlot,
    /// The longest time between two runs of the schedule, in seconds.
    period_s: u64,
    started_at: Instant,
    key_tags: KeyTags,
    early_retry: EarlyRetry,
    pub(crate) old_copy: OldCopyCheck,
    /// `None` if no changes are shipped between the backups.
    pub(crate) changes: Option<Arc<ChangeShipping>>,
}

#[derive(Default)]
struct RemoteState {
    /// The newest backup, and when it was last known to hold the current state, in seconds since 1970.
    last: Option<(SaveReply, u64)>,
    results: BackupResults,
    last_success: Option<LastSuccess>,
    /// Why the last attempt to remove old backups failed.
    prune_error: Option<String>,
}

impl RemoteBackups {
    /// Creates the initial state, with no known backup.
    ///
    /// # Errors
    /// The thread cannot be created.
    pub(crate) fn new(
        settings: RemoteBackupSettings,
        changes_every: Option<Duration>,
        data_dir: &HeldDir,
        calendar: Arc<dyn Calendar>,
        threads: Arc<dyn Threads>,
    ) -> io::Result<RemoteBackups> {
        let shipping = |every| ChangeShipping::new(settings.url.clone(), every, calendar.clone());
        let backups = RemoteBackups {
            period_s: settings.schedule.period_s(calendar.now_s()),
            started_at: Instant::now(),
            key_tags: KeyTags::default(),
            early_retry: EarlyRetry::default(),
            old_copy: OldCopyCheck::new(old_copy::URL),
            changes: changes_every.map(shipping),
            mount: settings.folder().map(|dir| Mount::new(&dir, data_dir)),
            settings,
            calendar,
            state: Mutex::default(),
            files: BlockingPool::new(&*threads, 1)?,
            threads,
            process_slot: ProcessSlot::default(),
        };

        for warning in backups.setting_warnings() {
            tracing::warn!(url = backups.settings.place(), "{warning}");
        }
        Ok(backups)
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
            key_tags: self.key_tags.of(self.settings.keys(), cluster),
            changes: self.changes.as_ref().map(|changes| changes.facts()),
            period_s: Some(self.period_s),
            scheduled_for_s: self.started_at.elapsed().as_secs(),
            is_in_memory: self.mount.as_ref().is_some_and(Mount::is_in_memory),
            ..BackupDetails::default()
        };

        if let Some((sent, _)) = &self.state.lock().last {
            details.bytes = sent.bytes;
            details.is_encrypted = sent.encrypted;
            details.has_authorities = sent.encrypted && has_authorities;
        }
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
            || std::env::var_os("BRAMBLE_BACKUP_IDENTITY").is_some();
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
        let mut arguments = ["backup", "newer", &self.settings.url].map(String::from).to_vec();
        arguments.push(format!("--of={:x}-{:x}", cluster.replica.ids.cluster, baseline.incarnation));
        arguments.push(format!("--than={}", baseline.revision));
        arguments.extend(baseline.history.iter().map(|history| format!("--history={history}")));
        arguments.extend(self.settings.keys().iter().map(|key| format!("--encrypt-to={key}")));

        // A disk that is not mounted would seem to have no backups.
        let shared = self.clone();
        let start = move || {
            shared.check_paths()?;
            Bramblectl::start(&arguments, &*shared.threads, &shared.process_slot)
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

/// Sends backups for as long as the member runs.
pub(crate) async fn run(
    cluster: Arc<Cluster>,
    backups: Arc<RemoteBackups>,
    timelines: Arc<Timelines>,
    bytes_per_s: Option<u64>,
) {
    let uploader = Uploader {
        maker: ImageMaker::new(&cluster, bytes_per_s),
        backups: backups.clone(),
        timelines,
        pki: cluster.pki.clone().filter(|_| backups.settings.is_encrypted()),
        cluster,
        sent_roster: Mutex::default(),
        token: Mutex::default(),
        leader: LeaderSettings::default(),
    };
    // Only the URL knows of the last success, which may be another member's. So the first run is due at once, and every
    // run uploads only if the URL has no backup since the latest scheduled time.
    let mut timetable = Timetable::new(backups.settings.schedule.clone(), None);

    loop {
        let began_s = tokio::select! {
            biased;
            now_s = until_due(&mut timetable, &*backups.calendar, |_| {}) => now_s,
            () = backups.early_retry.requested() => backups.calendar.now_s(),
            () = uploader.attachments_changed() => {
                // Any existing backup will do: a new one could displace one that the retention rules keep.
                if let Err(error) = uploader.send(0, false).await {
                    timetable.failed(backups.calendar.now_s());
                    backups.record(Err(error));
                }
                continue;
            }
            () = ChangeShipping::backup_wanted(backups.changes.as_deref()) => {
                uploader.send_for_changes().await;
                continue;
            }
        };

        let sent = uploader.send_in_turn(began_s).await;
        if matches!(sent, Err(BackupError::Stopped)) {
            return;
        }

        match sent {
            Ok(_) => timetable.tried(began_s),
            Err(_) => timetable.failed(backups.calendar.now_s()),
        }
        backups.record(sent);
    }
}

/// Returns how many turns a follower waits before it uploads. Initially this is its rank among the followers; after it
/// has skipped a turn, it is the number of followers. As a result, no two followers start at the same time.
fn turns(followers: &[u64], own: u64, has_yielded: bool) -> u32 {
    let before = followers.iter().filter(|id| **id != own && (has_yielded || **id < own));
    before.count() as u32 + 1
}

struct Uploader {
    maker: ImageMaker,
    backups: Arc<RemoteBackups>,
    timelines: Arc<Timelines>,
    /// Set if the backups carry the CAs.
    pki: Option<Arc<Pki>>,
    cluster: Arc<Cluster>,
    /// The roster of the last attempt to upload.
    sent_roster: Mutex<Option<Roster>>,
    /// k3s's token, as it was last read.
    token: Mutex<Option<Vec<u8>>>,
    leader: LeaderSettings,
}

impl Uploader {
    /// Completes when something has changed that a restore needs besides the data.
    async fn attachments_changed(&self) {
        tokio::select! {
            biased;
            () = self.credentials_changed() => {}
            () = self.roster_changed() => {}
            () = self.token_changed() => {}
        }
    }

    async fn token_changed(&self) {
        loop {
            sleep(POLL_INTERVAL).await;
            if self.has_new_token().await {
                return;
            }
        }
    }

    /// Only the members that run k3s have its token, so each uploads a change without waiting for its turn.
    async fn has_new_token(&self) -> bool {
        if !self.backups.settings.is_encrypted() {
            return false;
        }

        let path = self.token_file();
        let current = run_blocking(&*self.backups.threads, move || std::fs::read(path).ok()).await.flatten();
        current.is_some_and(|current| self.token.lock().replace(current.clone()) != Some(current))
    }

    fn token_file(&self) -> PathBuf {
        self.cluster.config.data_dir.join(layout::K3S_TOKEN)
    }

    async fn roster_changed(&self) {
        let replica = &self.maker.replica;
        loop {
            sleep(POLL_INTERVAL).await;
            if self.is_in_charge().await
                && let Ok(view) = replica.view()
            {
                let current = self.cluster.roster(&view);
                if self.sent_roster.lock().replace(current.clone()).is_some_and(|sent| sent != current) {
                    return;
                }
            }
        }
    }

    /// Completes on the member in charge when the CAs or revocations have changed. A restore must not bring back what was withdrawn.
    async fn credentials_changed(&self) {
        let Some(pki) = &self.pki else { return std::future::pending().await };
        loop {
            pki.changed.notified().await;
            if self.is_in_charge().await {
                return;
            }
        }
    }

    /// Returns whether this member must not count on the leader to upload.
    async fn is_in_charge(&self) -> bool {
        self.maker.replica.leads()
            || self.leader.saves_elsewhere(&self.cluster, self.backups.settings.place()).await
    }

    async fn turn(&self) -> Duration {
        if self.is_in_charge().await { STAND_IN_TURN } else { TURN }
    }

    /// Waits for this member's turn and uploads a backup, unless the URL has one that was current at `began_s`.
    async fn send_in_turn(&self, began_s: u64) -> Result<SaveReply, BackupError> {
        let replica = &self.maker.replica;
        let began = Instant::now();
        let mut yields = 0;
        loop {
            let mut waited = Duration::ZERO;
            while !replica.leads()
                && !self.backups.early_retry.take_request()
                && waited < self.turn().await * turns(&self.followers(), replica.ids.member, yields > 0)
            {
                sleep(POLL_INTERVAL).await;
                waited += POLL_INTERVAL;

                // If one of these fails, the backup at the end of the wait tries again, and reports the error.
                if self.has_new_token().await {
                    let _ = self.send(0, false).await;
                } else if self.has_unreported_abandonment() {
                    let _ = self.send(0, true).await;
                }
            }

            // A board without a clock learns the date while it waits for its turn or for a quorum.
            let corrected_s = self.backups.calendar.now_s().saturating_sub(began.elapsed().as_secs());
            let unless_since_s = self.backups.settings.schedule.latest_until(began_s.max(corrected_s));
            match self.send(unless_since_s, !replica.leads() && yields < YIELDS_MAX).await? {
                Some(sent) => return Ok(sent),
                None => yields += 1,
            }
        }
    }

    /// Makes the backup that a chain of changes begins with. The task that ships them repeats its request after a failure.
    async fn send_for_changes(&self) {
        match self.send(u64::MAX, false).await.transpose() {
            None | Some(Err(BackupError::Stopped)) => {}
            Some(result) => self.backups.record(result),
        }
    }

    /// Only the members that had that store know of it, so each reports it without waiting for its turn.
    fn has_unreported_abandonment(&self) -> bool {
        self.sent_roster.lock().is_none() && abandoned_store(&self.cluster).is_some()
    }

    fn followers(&self) -> Vec<u64> {
        let members = self.maker.replica.raft.members();
        let leader = self.maker.replica.raft.status().leader;
        members.peers.into_keys().filter(|id| Some(*id) != leader).collect()
    }

    /// Holds an empty store back until its first write if there are other backups. Its own would compete with them in a
    /// restore.
    async fn until_worth_saving(&self) -> Result<(), BackupError> {
        let replica = &self.maker.replica;
        let is_empty = || replica.view().is_ok_and(|view| view.revision() <= 1);

        // After a restart, the store is stale until the log has been replayed.
        replica.barrier.pass().await?;
        if !is_empty() || !self.has_unrestored_backups().await? {
            return Ok(());
        }

        tracing::warn!(
            url = self.backups.settings.place(),
            "no backup is uploaded until this empty store is written to, because the URL has backups that were not \
             restored"
        );
        while is_empty() {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn has_unrestored_backups(&self) -> Result<bool, BackupError> {
        let Uploader { maker, backups, cluster, .. } = self;

        // A disk that is not mounted would seem to have none.
        let shared = backups.clone();
        let destination = maker.destination(Holder::Transfer, &backups.files);
        destination.io(move || shared.check_paths()).await??;
        drop(destination);

        let own =
            StoreId { cluster: maker.replica.ids.cluster, incarnation: maker.replica.raft.incarnation().id };
        blank::has_unrestored_at_url(&cluster.config, own, &*backups.threads, &backups.process_slot).await
    }

    /// Returns `None` if `may_yield` is set and another member is uploading a backup.
    async fn send(&self, unless_since_s: u64, may_yield: bool) -> Result<Option<SaveReply>, BackupError> {
        self.maker.until_described().await?;
        self.backups.rule_out_old_copy(&self.cluster).await?;
        self.until_worth_saving().await?;

        let Uploader { maker, backups, timelines, pki, .. } = self;
        let may_prune = rollback::recorded(&self.cluster).await?.is_none_or(|record| record.is_accepted);
        let (view, _) = maker.newest().await?;
        let made_at_s = backups.calendar.now_s();
        let shipping = if maker.replica.leads() { backups.changes.as_ref() } else { None };
        let base = shipping.map(|shipping| shipping.begin_backup(&view));
        let destination = maker.destination(Holder::Transfer, &backups.files);
        let history = timelines.record(&maker.replica, view.revision()).await;
        let roster = self.cluster.roster(&view);
        let situation = &self.cluster.situation;
        let replaces_cluster = situation.is_successor() && !situation.former.others.is_empty();

        let member = SavedMember {
            cluster: maker.replica.ids.cluster,
            incarnation: maker.replica.raft.incarnation().id,
            pipes_image: true,
            unless_since_s: Some(unless_since_s),
            unless_busy: may_yield,
            keeps_earlier: self.cluster.config.keeps_earlier_backups,
            history: history.map(|history| history.to_string()),
            roster: Some(roster.encode()),
            settings: self.cluster.config.portable.iter().map(ToString::to_string).collect(),
            credentials_of: pki.as_ref().map(|pki| pki.data_dir().to_owned()),
            k3s_token: self.token_file(),
            successor_of: replaces_cluster.then_some(situation.former.incarnation.id),
            abandoned: abandoned_store(&self.cluster),
            begins_chain: base.is_some(),
            peer_url: self.cluster.contacts.own_urls().first().cloned(),
        };
        let settings = &backups.settings;
        let request = SaveRequest {
            url: settings.url.clone(),
            encrypt_to: settings.encrypt_to.clone(),
            keep: may_prune.then(|| settings.keep.to_string()),
            bytes_per_s: settings.bytes_per_s,
            member: Some(member),
        };
        *self.sent_roster.lock() = Some(roster.clone());

        let image = maker.image(view, made_at_s).with_roster(roster);
        let shared = backups.clone();
        let started = destination.io(move || {
            shared.check_paths()?;
            Bramblectl::start(&request.arguments(), &*shared.threads, &shared.process_slot)
        });
        // The process stays here, so that it can be killed while the I/O thread waits for its pipe.
        let mut process = started.await??;
        maker.make(image, &destination, process.take_stdin()).await?;
        drop(destination);

        let mut sent: Option<SaveReply> = process.result_unless_hung().await?;
        if let Some(sent) = &mut sent {
            if let Some(base) = base {
                base.finish(sent);
            }
            self.cluster.acquaintances.add(std::mem::take(&mut sent.successors));
            self.compare(sent).await?;
        }
        Ok(sent)
    }

    /// Records a rollback if the cluster's directory has a backup that is ahead of the cluster.
    async fn compare(&self, sent: &mut SaveReply) -> Result<(), BackupError> {
        let (revision, made_at_s, history) = match &sent.newer {
            Some(newer) => (newer.revision, newer.made_at_s, &newer.history),
            None => (sent.revision, sent.made_at_s, &sent.history),
        };
        let source = self.backups.source_of(&sent.cluster, history, revision);

        let newest = NewestBackup { revision, made_at_s, source, is_trusted: false };
        let is_behind = rollback::compare(&self.cluster, newest).await?;
        if is_behind && rollback::recorded(&self.cluster).await?.is_some_and(|record| record.is_accepted) {
            sent.warnings.push(format!(
                "a restore may still take the backup of revision {revision} from before the rollback; move {} away, \
                 and the next backup creates it again",
                sent.cluster
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_followers_have_the_same_turn() {
        let followers = [3, 5, 9];
        let times = followers.map(|own| {
            let first = turns(&followers, own, false);
            let round = turns(&followers, own, true);
            [first, first + round, first + 2 * round]
        });
        assert_eq!(times, [[1, 4, 7], [2, 5, 8], [3, 6, 9]]);
    }
}
