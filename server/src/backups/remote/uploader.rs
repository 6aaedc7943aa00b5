//! Uploads scheduled backups to a URL. Normally the leader uploads them; if it does not, the followers try one after
//! another. If the leader has no such settings, they stand in for it at once.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bramble_core::members::Roster;
use bramble_setup::backups::backup_call::{
    Job, PING, SaveReason, SaveReply, SaveRequest, SavedStore, SaverRole,
};
use bramble_setup::layout;
use bramble_setup::shared::{SettingOrigin, SettingsVersion};
use bramble_setup::startup::IfBlank;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::RemoteBackups;
use crate::backups::abandoned::abandoned_store;
use crate::backups::blank::{self, StoreId};
use crate::backups::bramblectl::Workers;
use crate::backups::changes::ChangeShipping;
use crate::backups::error::BackupError;
use crate::backups::image_maker::ImageMaker;
use crate::backups::local::{POLL_INTERVAL, until_due};
use crate::backups::prune_rule;
use crate::backups::rollback::{self, NewestBackup};
use crate::backups::stand_in::StandIn;
use crate::backups::timelines::Timelines;
use crate::backups::timetable::Timetable;
use crate::cluster::Cluster;
use crate::cluster::membership::settings_exchange;
use crate::replica::Holder;
use crate::threads::run_blocking;
use crate::tls::pki::Pki;

/// The delay between the upload attempts (turns) of consecutive members. On its turn, a follower checks whether the
/// backup already exists.
const TURN: Duration = Duration::from_secs(600);
/// The same, if the leader does not save to this URL.
const STAND_IN_TURN: Duration = Duration::from_secs(5);
/// The maximum number of times that a follower postpones its upload because another member is uploading.
const YIELDS_MAX: u32 = 12;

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
        sent_settings: Mutex::default(),
    };
    // The last successful backup may be another member's, and only the URL shows it. So the first run is due at once,
    // and every run uploads only if the URL has no backup since the latest scheduled time.
    let mut timetable = Timetable::new(backups.settings.schedule.clone(), None);

    loop {
        let began_s = tokio::select! {
            biased;
            now_s = until_due(&mut timetable, &*backups.calendar, |_| {}) => now_s,
            () = backups.early_retry.requested() => backups.calendar.now_s(),
            () = uploader.attachments_changed() => {
                if let Err(error) = uploader.send(SaveReason::AttachmentsChanged, false).await {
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
    /// The version of the cluster's settings at the last attempt to upload.
    sent_settings: Mutex<Option<SettingsVersion>>,
}

impl Uploader {
    /// Completes when something has changed that a restore needs besides the data.
    async fn attachments_changed(&self) {
        tokio::select! {
                    biased;
                    () = self.credentials_changed() => {}
                    () = self.roster_changed() => {}
                    () = self.token_changed() => {}
        () = self.settings_changed() => {}
                }
    }

    async fn settings_changed(&self) {
        loop {
            sleep(POLL_INTERVAL).await;
            let current = self.cluster.settings.applied().record.version;
            if self.is_in_charge()
                && self.sent_settings.lock().replace(current).is_some_and(|sent| sent != current)
            {
                return;
            }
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

    /// Returns whether k3s's token has changed. Only the members that run k3s have that token, so each of them uploads
    /// a change without waiting for its turn.
    async fn has_new_token(&self) -> bool {
        if !self.backups.settings.is_encrypted() {
            return false;
        }

        let path = self.token_file();
        let current =
            run_blocking(&*self.backups.workers.threads, move || std::fs::read(path).ok()).await.flatten();
        current.is_some_and(|current| self.token.lock().replace(current.clone()) != Some(current))
    }

    fn token_file(&self) -> PathBuf {
        self.cluster.config.data_dir.join(layout::K3S_TOKEN)
    }

    async fn roster_changed(&self) {
        let replica = &self.maker.replica;
        loop {
            sleep(POLL_INTERVAL).await;
            if self.is_in_charge()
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
            if self.is_in_charge() {
                return;
            }
        }
    }

    /// Returns whether this member must not count on the leader to upload.
    fn is_in_charge(&self) -> bool {
        self.maker.replica.leads() || self.backups.stand_in() != StandIn::NotNeeded
    }

    /// Returns whether this member uploads without waiting for a turn, and ships the changes.
    fn goes_first(&self) -> bool {
        self.maker.replica.leads() || self.backups.stand_in() == StandIn::First
    }

    fn turn(&self) -> Duration {
        if self.is_in_charge() { STAND_IN_TURN } else { TURN }
    }

    /// Waits for this member's turn and uploads a backup, unless the URL has one that was current at `began_s`.
    async fn send_in_turn(&self, began_s: u64) -> Result<SaveReply, BackupError> {
        let replica = &self.maker.replica;
        let began = Instant::now();
        let mut yields = 0;
        loop {
            let mut waited = Duration::ZERO;
            while !self.goes_first()
                && !self.backups.early_retry.take_request()
                && waited < self.turn() * turns(&self.followers(), replica.ids.member, yields > 0)
            {
                sleep(POLL_INTERVAL).await;
                waited += POLL_INTERVAL;

                // If one of these fails, the backup at the end of the wait tries again, and reports the error.
                if self.has_new_token().await {
                    let _ = self.send(SaveReason::AttachmentsChanged, false).await;
                } else if self.has_unreported_abandonment() {
                    let _ = self.send(SaveReason::AttachmentsChanged, true).await;
                }
            }

            // A board without a clock learns the date while it waits for its turn or for a quorum.
            let corrected_s = self.backups.calendar.now_s().saturating_sub(began.elapsed().as_secs());
            let since_s = self.backups.settings.schedule.latest_until(began_s.max(corrected_s));
            match self
                .send(SaveReason::Scheduled { since_s }, !self.goes_first() && yields < YIELDS_MAX)
                .await?
            {
                Some(sent) => return Ok(sent),
                None => yields += 1,
            }
        }
    }

    /// Makes the backup that a chain of changes begins with. The task that ships them repeats its request after a failure.
    async fn send_for_changes(&self) {
        match self.send(SaveReason::BeginChain, false).await.transpose() {
            None | Some(Err(BackupError::Stopped)) => {}
            Some(result) => self.backups.record(result),
        }
    }

    /// Returns whether this member must still record at the URL that it has left another store. Only the members that
    /// had that store know of it, so each of them records it without waiting for its turn.
    fn has_unreported_abandonment(&self) -> bool {
        self.sent_roster.lock().is_none() && abandoned_store(&self.cluster).is_some()
    }

    fn followers(&self) -> Vec<u64> {
        let members = self.maker.replica.raft.members();
        let leader = self.maker.replica.raft.status().leader;
        members.peers.into_keys().filter(|id| Some(*id) != leader).collect()
    }

    /// Delays the backups of an empty store until its first write, if the URL has other backups. A backup of the empty
    /// store would compete with those in a restore.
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
            "no backup is uploaded until this empty store is written to, because the URL has backups that \
             were not restored. If you need their data, restore them before clients write here"
        );
        while is_empty() {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn has_unrestored_backups(&self) -> Result<bool, BackupError> {
        let Uploader { maker, backups, cluster, .. } = self;
        if cluster.config.if_blank == IfBlank::New {
            return Ok(false);
        }

        // Check the mount first, because a disk that is not mounted would seem to have no backups.
        let shared = backups.clone();
        let destination = maker.destination(Holder::Transfer, &backups.files);
        destination.io(move || shared.check_paths()).await??;
        drop(destination);

        let own =
            StoreId { cluster: maker.replica.ids.cluster, incarnation: maker.replica.raft.incarnation().id };
        blank::has_others_at(&backups.settings.url, own, &backups.workers, &backups.process_slot).await
    }

    /// Returns `None` if `may_yield` is set and another member is uploading a backup.
    async fn send(&self, reason: SaveReason, may_yield: bool) -> Result<Option<SaveReply>, BackupError> {
        self.maker.until_described().await?;
        self.backups.rule_out_old_copy(&self.cluster).await?;
        self.until_worth_saving().await?;

        // Take the view before the settings are confirmed, so that the backup contains no write from after a change of
        // the settings that this member has missed.
        let Uploader { maker, backups, timelines, .. } = self;
        let (view, _) = maker.newest().await?;
        let made_at_s = backups.calendar.now_s();
        let shipping = if self.goes_first() { backups.changes.as_ref() } else { None };
        let base = shipping.map(|shipping| shipping.begin_backup(&view));
        let workers = self.confirm_settings().await?;

        let history = timelines.record(&maker.replica, view.revision()).await;
        let roster = self.cluster.roster(&view);
        let request = SaveRequest {
            reason,
            role: if self.is_in_charge() && !may_yield {
                SaverRole::InCharge
            } else {
                SaverRole::Follower { may_yield }
            },
            begins_chain: base.is_some(),
            history: history.map(|history| history.to_string()),
            roster: roster.encode(),
            ..self.request().await?
        };
        *self.sent_roster.lock() = Some(roster.clone());

        let image = maker.image(view, made_at_s).with_roster(roster);
        let destination = maker.destination(Holder::Transfer, &backups.files);
        let shared = backups.clone();
        let started = destination.io(move || {
            shared.check_paths()?;
            workers.start(Job::Save(Box::new(request)), &shared.process_slot)
        });
        // This task keeps the process, so that it can kill the process while the I/O thread is blocked on the pipe.
        let mut process = started.await??;
        maker.make(image, &destination, process.take_stdin()).await?;
        drop(destination);

        let mut sent: Option<SaveReply> = process.result_unless_hung().await?;
        if let Some(sent) = &mut sent {
            if let Some(base) = base {
                base.finish(sent);
            }
            self.cluster.acquaintances.add(std::mem::take(&mut sent.continuations));
            self.compare(sent).await?;
        }
        Ok(sent)
    }

    /// Makes sure that the cluster has no newer settings for backups, and returns the workers that have its newest record.
    async fn confirm_settings(&self) -> Result<Workers, BackupError> {
        settings_exchange::catch_up(&self.cluster).await?;

        let applied = self.cluster.settings.applied();
        if !self.backups.follows(&applied) {
            // The settings have changed, so a task with the new settings is about to replace this one.
            return std::future::pending().await;
        }
        *self.sent_settings.lock() = Some(applied.record.version);
        Ok(Workers::of(&applied, self.backups.workers.threads.clone()))
    }

    /// Returns the part of a request that does not depend on the image or on the reason.
    async fn request(&self) -> Result<SaveRequest, BackupError> {
        let Uploader { cluster, backups, .. } = self;
        let may_prune = rollback::recorded(cluster).await?.is_none_or(|record| record.is_accepted);
        let keep = if may_prune {
            prune_rule::current(cluster, backups.settings.keep.to_string()).await
        } else {
            None
        };

        let situation = &cluster.situation;
        let replaces_cluster = situation.is_continuation() && !situation.former.others.is_empty();
        let has_own_ping =
            cluster.settings.applied().live.resolved.from(SettingOrigin::Board, PING).is_some();
        Ok(SaveRequest {
            url: backups.settings.url.clone(),
            encrypt_to: backups.settings.encrypt_to.clone(),
            keep,
            keeps_earlier: backups.keeps_earlier,
            bytes_per_s: backups.settings.bytes_per_s,
            store: SavedStore {
                cluster: cluster.replica.ids.cluster,
                incarnation: cluster.replica.raft.incarnation().id,
            },
            data_dir: cluster.config.data_dir.clone(),
            has_authorities: self.pki.is_some(),
            continuation_of: replaces_cluster.then_some(situation.former.incarnation.id),
            abandoned: abandoned_store(cluster),
            ping_of: if has_own_ping { cluster.contacts.own_urls().first().cloned() } else { None },
            ..SaveRequest::default()
        })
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
                "a restore may still take the backup of revision {revision} from before the rollback, \
                 although you have accepted the rollback. To prevent that, move {} away at the backup \
                 destination; the next backup creates that directory again",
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
