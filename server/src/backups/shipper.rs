//! Decides when changes are collected, sealed and uploaded, and when a chain needs a backup.
//!
//! ```text
//!   next ── its backup is saved ──► current ── it cannot continue, or is replaced ──► ended
//!   collects                        collects and uploads                              uploads the rest
//! ```
//! [`Shipper::step`] reads views of the store, and no clock, file or process. If a chain cannot continue, for whatever
//! reason, it asks for an ordinary backup and begins another.
use std::collections::VecDeque;
use std::fmt::Display;
use std::time::Duration;

use bramble_core::engine::Read;
use bramble_core::error::Fatal;
use bramble_core::snapshot::image::{ApplyNotes, CollectError};
use bramble_core::store::ReadView;
use bramble_setup::backups::backup_call::{ShipReply, ShipRequest};
use bytes::Bytes;
use tokio::time::Instant;

use super::chain::{Chain, ChainError, OUTBOX_BYTES_MAX, Outbox};
use super::changes_status::{ChangesStatus, Coverage};
use super::timetable::CLOCK_IS_SET_FROM_S;

/// How long after it was last seen leading a member still collects. This covers one pause, and so a leadership transfer.
const TRANSFER_GRACE: Duration = Duration::from_secs(2);
/// The longest first pause after a failed upload, and the longest of all.
const RETRY_FIRST_MAX: Duration = Duration::from_secs(30);
const RETRY_MAX: Duration = Duration::from_secs(600);
/// An upload is reported as hanging after this time, plus what its file needs at the rate of a slow uplink, 256 kbit/s.
const UPLOAD_PATIENCE: Duration = Duration::from_secs(30);
const SLOW_UPLINK_BYTES_PER_S: u64 = 32_000;
/// The failed uploads after which the files of an ended chain are given up, if a later backup has their result.
const SUPERSEDED_FAILURES_MAX: u32 = 5;
/// The first and the longest pause between two backups that are made to begin a chain.
const BACKUP_PAUSE_MIN: Duration = Duration::from_secs(2);
const BACKUP_PAUSE_MAX: Duration = Duration::from_secs(900);
/// A chain gets a new backup once it is larger than this size and than its backup. So a chain at most doubles the work
/// of a restore.
const CHAIN_BYTES_MIN: u64 = 16 << 20;

/// What the member sees at a step.
pub struct Observation<V> {
    /// By a clock that does not jump.
    pub now: Instant,
    /// The Unix time, read after `view` was taken.
    pub date_s: u64,
    /// The store's newest state.
    pub view: ReadView<V>,
    /// The times of its recent entries.
    pub notes: ApplyNotes,
    /// The member's place in its cluster.
    pub leadership: Leadership,
    /// Whether a backup has been requested, and has not begun.
    pub is_backup_requested: bool,
}

/// Only the leader ships, or the follower that stands in for it and then counts as leading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leadership {
    /// The member does not lead.
    Follows,
    /// It has not heard from a quorum, so another leader may have accepted writes.
    Doubtful,
    /// It leads with a quorum.
    Confirmed,
}

/// What has happened since the last step.
pub enum ShipperEvent<V> {
    /// Time has passed, or the store has changed.
    Tick,
    /// A backup of this state has begun.
    BackupBegan(ReadView<V>),
    /// That backup has ended; `None` if no chain can follow it.
    BackupEnded(Option<ChainBase>),
    /// The result of [`ShipperAction::Upload`], or its error.
    Uploaded(Result<ShipReply, String>),
    /// The newest state at the destination cannot be restored.
    CheckFailed,
    /// Clients can no longer write.
    Stop,
}

/// A saved backup that changes can be added to.
pub struct ChainBase {
    /// See [`ShipRequest::ticket`].
    pub ticket: String,
    /// The size of its data.
    pub bytes: u64,
}

/// What the member is to do.
pub enum ShipperAction {
    /// Store a file. One upload runs at a time.
    Upload(ShipRequest, Bytes),
    /// Make a backup soon.
    RequestBackup,
    /// The backup that was requested is no longer needed.
    WithdrawRequest,
    /// After a stop, nothing is left that could be shipped.
    Finish,
}

/// A pause that doubles.
struct Backoff {
    until: Instant,
    pause: Duration,
}

impl Backoff {
    fn postpone(&mut self, now: Instant, longest: Duration) {
        self.until = now + self.pause;
        self.pause = longest.min(self.pause * 2);
    }
}

/// A file that is being uploaded.
struct RunningUpload {
    ticket: String,
    bytes: u64,
    began_at: Instant,
}

impl RunningUpload {
    /// Returns how long the upload has taken so far, if that is longer than a slow uplink would need.
    fn hangs_for(&self, now: Instant) -> Option<Duration> {
        let taken = now - self.began_at;
        let allowed = UPLOAD_PATIENCE + Duration::from_secs(self.bytes / SLOW_UPLINK_BYTES_PER_S);
        (taken > allowed).then_some(taken)
    }
}

/// The state of a member's shipping.
pub struct Shipper<V> {
    every: Duration,
    /// The chain of the backup in progress.
    next: Option<Chain<V>>,
    is_backing_up: bool,
    current: Option<Chain<V>>,
    /// The size of the current chain's backup.
    base_bytes: u64,
    /// Oldest first. None is empty.
    ended: VecDeque<Outbox>,
    upload: Option<RunningUpload>,
    uploads: Backoff,
    backups: Backoff,
    /// When the last file of an ended chain was sealed, or this member began to lead.
    sealed_at: Instant,
    /// When this member was last seen leading with a quorum; `None` if it has been seen leading without one since.
    led_at: Option<Instant>,
    /// The coverage while there is no current chain.
    uncovered: Coverage,
    is_stopping: bool,
    status: ChangesStatus,
}

impl<V: Read> Shipper<V> {
    /// Returns the state of a member that has just started, and ships at this interval.
    pub fn new(every: Duration, now: Instant) -> Shipper<V> {
        Shipper {
            every,
            next: None,
            is_backing_up: false,
            current: None,
            base_bytes: 0,
            ended: VecDeque::new(),
            upload: None,
            uploads: Backoff { until: now, pause: every.min(RETRY_FIRST_MAX) },
            backups: Backoff { until: now, pause: BACKUP_PAUSE_MIN },
            sealed_at: now,
            led_at: None,
            uncovered: Coverage::NotLeading,
            is_stopping: false,
            status: ChangesStatus::default(),
        }
    }

    /// Returns what the member reports.
    pub fn status(&self) -> &ChangesStatus {
        &self.status
    }

    pub(super) fn is_collecting(&self) -> bool {
        self.current.is_some() || self.next.is_some()
    }

    /// Returns whether a tick at this view reads nothing from the store.
    pub(super) fn is_idle_at(&self, view: &ReadView<V>) -> bool {
        self.current.iter().chain(&self.next).all(|chain| chain.is_idle_at(view))
    }

    /// Takes in an event.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn step(
        &mut self,
        event: ShipperEvent<V>,
        seen: &Observation<V>,
    ) -> Result<Vec<ShipperAction>, Fatal> {
        if self.is_store_current(seen) {
            self.collect(seen)?;
        }
        self.follow_leadership(seen)?;

        match event {
            ShipperEvent::Tick => {}
            ShipperEvent::BackupBegan(view) => self.begin_next(view, seen),
            ShipperEvent::BackupEnded(base) => self.adopt_next(base, seen)?,
            ShipperEvent::Uploaded(result) => self.record_upload(result, seen),
            ShipperEvent::CheckFailed => self.abandon_current(&"a check of the backups has failed", seen.now),
            ShipperEvent::Stop => self.stop(seen)?,
        }

        if let Some(chain) = self.current.as_mut().filter(|chain| chain.is_due(self.every, seen.now))
            && let Err(error) = chain.seal(seen.now)
        {
            self.break_current(error.into(), seen.now)?;
        }
        self.status.coverage = self.coverage();
        self.status.hangs_for = self.upload.as_ref().and_then(|upload| upload.hangs_for(seen.now));
        Ok(self.actions(seen))
    }

    /// Returns whether the store shows the cluster's state of this moment. After a pause or a partition, another leader
    /// may have accepted writes, and a file sealed now would state that nothing else was written up to now.
    fn is_store_current(&mut self, seen: &Observation<V>) -> bool {
        match seen.leadership {
            Leadership::Confirmed => self.led_at = Some(seen.now),
            Leadership::Doubtful => self.led_at = None,
            Leadership::Follows => {}
        }
        self.led_at.is_some_and(|led_at| seen.now - led_at < TRANSFER_GRACE)
    }

    fn collect(&mut self, seen: &Observation<V>) -> Result<(), Fatal> {
        if let Some(next) = &mut self.next
            && let Err(error) = next.collect(seen)
        {
            let cause = unless_fatal(error)?;
            let revision = next.outbox.files.front().map_or(next.sealed_revision(), |file| file.since);
            self.next = None;
            // If there is a current chain, it has these changes, and no gap opens.
            if self.current.is_none() {
                self.report_gap(revision, &cause, seen.now);
            }
        }

        match self.current.as_mut().map(|chain| chain.collect(seen)) {
            Some(Err(error)) => self.break_current(error, seen.now),
            _ => Ok(()),
        }
    }

    fn follow_leadership(&mut self, seen: &Observation<V>) -> Result<(), Fatal> {
        if seen.leadership == Leadership::Follows {
            // What was collected is committed, so a deposed leader may still ship it.
            self.end_current(seen.now)?;
            self.next = None;
            self.uncovered = Coverage::NotLeading;
        } else if matches!(self.uncovered, Coverage::NotLeading) {
            self.sealed_at = seen.now;
            self.uncovered = Coverage::Starting(seen.now);
        }
        Ok(())
    }

    fn begin_next(&mut self, view: ReadView<V>, seen: &Observation<V>) {
        self.is_backing_up = true;
        if seen.leadership != Leadership::Follows && !self.is_stopping {
            self.next = Some(Chain::after(view, seen.now));
        }
    }

    /// Switches to the chain of the backup that has just ended.
    fn adopt_next(&mut self, base: Option<ChainBase>, seen: &Observation<V>) -> Result<(), Fatal> {
        self.is_backing_up = false;
        let (Some(mut chain), Some(base)) = (self.next.take(), base) else { return Ok(()) };

        // The old chain's last file covers the moments up to the backup.
        self.end_current(seen.now)?;
        if chain.files == 0 {
            chain.sealed_at = self.sealed_at;
        }
        chain.outbox.ticket = base.ticket;
        let revision = chain.outbox.files.front().map_or(chain.sealed_revision(), |file| file.since);
        self.base_bytes = base.bytes;
        self.current = Some(chain);

        self.retry_at_once(seen.now);
        self.status.revision = self.status.revision.max(Some(revision));
        if self.status.close_gap() {
            tracing::info!(revision, "a backup has closed the gap, and changes are shipped again");
        }
        Ok(())
    }

    /// Ends the current chain, which lacks the store's newest changes.
    fn break_current(&mut self, error: ChainError, now: Instant) -> Result<(), Fatal> {
        let cause = unless_fatal(error)?;
        if let Some(revision) = self.end_current(now)? {
            self.report_gap(revision, &cause, now);
        }
        Ok(())
    }

    /// Returns the last revision that the chain has in a file.
    fn end_current(&mut self, now: Instant) -> Result<Option<i64>, Fatal> {
        let Some(mut chain) = self.current.take() else { return Ok(None) };
        if let Err(error) = chain.seal(now) {
            self.report_gap(chain.sealed_revision(), &unless_fatal(error.into())?, now);
        }

        let revision = chain.sealed_revision();
        self.uncovered = Coverage::UpTo(chain.unsaved_since().unwrap_or(now));
        self.sealed_at = chain.sealed_at;
        if now - chain.began_at >= BACKUP_PAUSE_MAX {
            self.backups.pause = BACKUP_PAUSE_MIN;
        }

        if !chain.outbox.files.is_empty() {
            self.ended.push_back(chain.outbox);
        }
        while self.ended.len() > 1 && self.ended.iter().map(Outbox::bytes).sum::<usize>() > OUTBOX_BYTES_MAX {
            self.give_up(0, &"the destination was too slow", now);
        }
        Ok(Some(revision))
    }

    /// Drops the current chain, which no restore could follow. Nothing that it has stored counts as saved.
    fn abandon_current(&mut self, cause: &dyn Display, now: Instant) {
        let Some(chain) = self.current.take() else { return };
        let revision = chain.outbox.files.front().map_or(chain.sealed_revision(), |file| file.since);
        self.sealed_at = chain.sealed_at;
        self.uncovered = Coverage::Starting(chain.began_at);
        self.status.revision = None;
        self.report_gap(revision, cause, now);
    }

    /// Drops the files of an ended chain.
    fn give_up(&mut self, index: usize, cause: &dyn Display, now: Instant) {
        if let Some(first) = self.ended.remove(index).and_then(|mut outbox| outbox.files.pop_front()) {
            self.report_gap(first.since, cause, now);
        }
    }

    fn report_gap(&mut self, after_revision: i64, cause: &dyn Display, now: Instant) {
        tracing::warn!(after_revision, %cause, "changes were not shipped; a backup saves their result \
            instead, but the single revisions in between may not be restorable");
        // If there still is a current chain, it belongs to a later backup.
        self.status.open_gap(after_revision, cause.to_string(), self.current.is_some(), now);
    }

    fn record_upload(&mut self, result: Result<ShipReply, String>, seen: &Observation<V>) {
        let Some(RunningUpload { ticket, .. }) = self.upload.take() else { return };
        let is_current = self.current.as_ref().is_some_and(|chain| chain.outbox.ticket == ticket);
        let ended = self.ended.iter().position(|outbox| outbox.ticket == ticket);
        let known_error = self.status.error.take();

        match result {
            Ok(ShipReply::Stored) => self.record_stored(&ticket, seen.now),
            Ok(ShipReply::BackupIsGone) => {
                let cause = "the backup that they follow, or an earlier file of changes, is missing or \
                    damaged at the destination";
                match ended {
                    Some(index) => self.give_up(index, &cause, seen.now),
                    None if is_current => self.abandon_current(&cause, seen.now),
                    None => {}
                }
            }
            Err(error) if self.is_stopping => {
                tracing::warn!(%error, "the last changes were not shipped; the next backup saves them");
                self.ended.clear();
            }
            Err(error) => {
                if known_error.is_none() {
                    tracing::warn!(%error, "cannot ship the changes; retrying with backoff");
                }
                self.uploads.postpone(seen.now, RETRY_MAX);
                self.status.error = Some(error.clone());
                if let Some(index) = ended {
                    self.record_failure_of_ended(index, &error, seen);
                }
            }
        }
    }

    fn record_stored(&mut self, ticket: &str, now: Instant) {
        let mut outboxes = self.current.iter_mut().map(|chain| &mut chain.outbox).chain(&mut self.ended);
        let stored =
            outboxes.find(|outbox| outbox.ticket == ticket).and_then(|outbox| outbox.files.pop_front());
        self.ended.retain(|outbox| !outbox.files.is_empty());

        self.status.files += 1;
        self.status.revision = self.status.revision.max(stored.map(|file| file.revision));
        self.retry_at_once(now);
    }

    fn record_failure_of_ended(&mut self, index: usize, error: &str, seen: &Observation<V>) {
        let is_superseded = self.current.is_some() || seen.leadership == Leadership::Follows;
        self.ended[index].failures += u32::from(is_superseded);
        if self.ended[index].failures >= SUPERSEDED_FAILURES_MAX {
            self.give_up(index, &format_args!("their upload failed ({error})"), seen.now);
            self.status.error = None;
        }
    }

    fn retry_at_once(&mut self, now: Instant) {
        self.uploads = Backoff { until: now, pause: self.every.min(RETRY_FIRST_MAX) };
    }

    fn stop(&mut self, seen: &Observation<V>) -> Result<(), Fatal> {
        if self.current.is_none() && seen.leadership != Leadership::Follows {
            tracing::warn!(
                "the last changes, if any, were not shipped, because they had no backup to follow. They \
                 are in the store, and the next backup saves them"
            );
        }

        self.is_stopping = true;
        self.next = None;
        self.retry_at_once(seen.now);
        self.end_current(seen.now).map(drop)
    }

    fn coverage(&self) -> Coverage {
        // While there is a current chain, the files of ended chains do not count as unsaved, because the current
        // chain's backup includes their changes.
        match &self.current {
            Some(chain) => chain.unsaved_since().map_or(Coverage::Complete, Coverage::UpTo),
            None => self.uncovered,
        }
    }

    fn actions(&mut self, seen: &Observation<V>) -> Vec<ShipperAction> {
        let mut actions = Vec::from_iter(self.next_upload(seen.now));
        if self.is_stopping {
            actions.extend(self.upload.is_none().then_some(ShipperAction::Finish));
            return actions;
        }

        let is_overgrown = |chain: &Chain<V>| chain.bytes > self.base_bytes.max(CHAIN_BYTES_MIN);
        let needs_backup =
            seen.leadership != Leadership::Follows && self.current.as_ref().is_none_or(is_overgrown);
        let may_begin =
            !self.is_backing_up && seen.date_s >= CLOCK_IS_SET_FROM_S && seen.now >= self.backups.until;
        if seen.is_backup_requested {
            actions.extend((!needs_backup).then_some(ShipperAction::WithdrawRequest));
        } else if needs_backup && may_begin {
            self.backups.postpone(seen.now, BACKUP_PAUSE_MAX);
            actions.push(ShipperAction::RequestBackup);
        }
        actions
    }

    /// The newest chain goes first, because it leads to the newest state.
    fn next_upload(&mut self, now: Instant) -> Option<ShipperAction> {
        if self.upload.is_some() || now < self.uploads.until {
            return None;
        }

        let mut outboxes = self.current.iter().map(|chain| &chain.outbox).chain(self.ended.iter().rev());
        let (outbox, file) = outboxes.find_map(|outbox| Some((outbox, outbox.files.front()?)))?;
        let bytes = file.contents.len() as u64;
        self.upload = Some(RunningUpload { ticket: outbox.ticket.clone(), bytes, began_at: now });
        Some(ShipperAction::Upload(outbox.request_for(file), file.contents.clone()))
    }
}

fn unless_fatal(error: ChainError) -> Result<ChainError, Fatal> {
    match error {
        ChainError::Collect(CollectError::Fatal(fatal)) => Err(fatal),
        error => Ok(error),
    }
}
