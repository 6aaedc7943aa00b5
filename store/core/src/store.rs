//! The state machine on top of an engine. One [`Writer`] applies entries; many [`Reader`]s see the published state. A
//! view is published after its rows are in the engine, so readers never see a partially applied group.
//!
//! ```text
//!   entries ─► Writer ─► one batch ─► engine ─► publish ─► Reader ─► ReadView, ReadView, …
//!                                        ▲
//!                             Flusher ───┘ on another thread
//! ```
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;

pub use crate::auth::AuthEffect;
use crate::auth::access::PermissionCache;
use crate::command::{Entry, RequestId};
use crate::engine::staged::Staged;
use crate::engine::{Engine, EngineWork, Read};
use crate::error::{Fatal, Refusal};
pub use crate::mvcc::AnswerBudget;
pub use crate::mvcc::OmittedChanges;
use crate::mvcc::count_buckets::CountBuckets;
use crate::mvcc::{self, ChangeLog, GroupBudget};
use crate::snapshot::image::Replica;
use crate::state::State;
use crate::state_meta::{self, StateMeta};
use crate::types::{AlarmKind, DeleteReply, Lease, LeaseId, LogId, PutReply, TxnReply};
pub use crate::types::{ChangedKey, Changes};
use crate::unfinished_write::{self, EarlyWrites};
use crate::view::Published;
pub use crate::view::ReadView;

mod current_engine;
mod flusher;
use current_engine::CurrentEngine;
pub use flusher::Flusher;

/// The effects of a group of entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// One result per entry, in order.
    pub answers: Vec<AppliedEntry>,
    /// One element per new main revision, in order, except for the revisions that [`Writer::omitted`] lists.
    pub changes: Vec<Changes>,
    /// Lease changes, in order.
    pub leases: Vec<LeaseEffect>,
    /// Token changes, in order.
    pub auth: Vec<AuthEffect>,
    /// The last membership in the group, with the position of its entry.
    pub membership: Option<(LogId, Bytes)>,
}

/// The result of one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppliedEntry {
    /// The position of the entry.
    pub id: LogId,
    /// Identifies the caller that waits for the result; `None` for blank and membership entries.
    pub request: Option<RequestId>,
    /// [`Action::op`](crate::command::Action::op); `None` for blank and membership entries.
    pub op: Option<&'static str>,
    /// The result.
    pub outcome: Outcome,
}

/// The reply, or a refusal, which is the same on all replicas.
pub type Outcome = Result<Reply, Refusal>;

/// The reply to a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// No reply (blank and membership entries).
    None,
    /// Reply to a put.
    Put(PutReply),
    /// Reply to a delete.
    Delete(DeleteReply),
    /// Reply to a transaction.
    Txn(TxnReply),
    /// Reply to a compaction.
    Compacted {
        /// The current revision.
        revision: i64,
    },
    /// Reply to a grant.
    LeaseGranted {
        /// The current revision.
        revision: i64,
        /// The lease.
        id: LeaseId,
        /// Granted TTL in seconds.
        ttl_s: i64,
    },
    /// The command was applied, but its reply was omitted because it exceeded the limit set by
    /// [`Writer::keep_answers`].
    LeftOut {
        /// The current revision.
        revision: i64,
    },
    /// Reply to a revoke.
    LeaseRevoked {
        /// The revision after the lease's keys were deleted.
        revision: i64,
    },
    /// Reply to a lease checkpoint.
    LeaseCheckpointed {
        /// The current revision.
        revision: i64,
    },
    /// Reply to a user or role change.
    AuthChanged {
        /// The current revision.
        revision: i64,
    },
    /// Reply to an authentication.
    Authenticated {
        /// The current revision.
        revision: i64,
        /// The token; empty if signed tokens are used, because members do not store signed tokens.
        token: String,
        /// The auth revision for a signed token.
        auth_revision: u64,
    },
    /// Reply to an alarm change.
    Alarms {
        /// The current revision.
        revision: i64,
        /// The alarm that was raised or cleared; empty if there was nothing to clear.
        alarms: Vec<(u64, AlarmKind)>,
    },
    /// Reply to a downgrade request.
    Downgrade {
        /// The current revision.
        revision: i64,
    },
}

/// A change to a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseEffect {
    /// The lease was granted.
    Granted(Lease),
    /// The lease was revoked.
    Revoked(LeaseId),
    /// The lease's remaining TTL was checkpointed; a value of 0 means that the checkpoint was cleared.
    Checkpointed(Lease),
}

/// The result of one erasure step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scrub {
    /// There was nothing to erase.
    Idle,
    /// One step is done, and there is more to do.
    More,
    /// Everything below the compaction revision has been erased.
    Done {
        /// The compaction revision.
        revision: i64,
    },
}

/// Opens the state in `engine`, which may be empty.
///
/// # Errors
/// `Fatal` if the state has a newer format, is inconsistent, or cannot be read.
pub fn open<E: Engine>(engine: E) -> Result<(Writer<E>, Reader<E>), Fatal> {
    let meta = match StateMeta::load(&engine.view())? {
        Some(meta) => meta,
        None => {
            let mut rows = Staged::new(engine.view());
            let meta = StateMeta::begin(&mut rows);
            engine.write(rows.into_batch())?;
            meta
        }
    };
    unfinished_write::take_back(&engine, meta.revision)?;

    let view = engine.view();
    let buckets =
        CountBuckets::load(&view, state_meta::buckets_revision(&view)?, &meta.scrub, meta.revision)?;
    let permissions = PermissionCache::default();
    let latest = view_of(view, &meta, &buckets, &permissions);

    let published = Arc::new(RwLock::new(latest.clone()));
    let reader = Reader { published: Arc::clone(&published) };
    let writer = Writer {
        passed: mvcc::Passed::at(&meta.scrub),
        engine: Arc::new(CurrentEngine::new(engine)),
        meta,
        buckets,
        permissions,
        latest,
        published,
        erased: 0,
        answer_bytes_max: usize::MAX,
        change_bytes_max: usize::MAX,
        batch_bytes_max: unfinished_write::BATCH_BYTES,
        omitted: Vec::new(),
        was_split: false,
    };
    Ok((writer, reader))
}

fn view_of<V: Read>(
    rows: V,
    meta: &StateMeta,
    buckets: &CountBuckets,
    permissions: &PermissionCache,
) -> ReadView<V> {
    let meta = meta.clone();
    let page_counts = buckets.page_counts.clone();
    let buckets = buckets.tree().clone();
    let permissions = permissions.clone();
    ReadView::new(Published { rows, meta, buckets, page_counts, permissions })
}

/// Applies entries. Each state has exactly one writer.
#[derive(Debug)]
pub struct Writer<E: Engine> {
    engine: Arc<CurrentEngine<E>>,
    meta: StateMeta,
    buckets: CountBuckets,
    permissions: PermissionCache,
    /// The published view. It includes all data in the engine.
    latest: ReadView<E::View>,
    published: Arc<RwLock<ReadView<E::View>>>,
    /// Number of versions that were erased since the state was opened.
    erased: u64,
    passed: mvcc::Passed,
    answer_bytes_max: usize,
    change_bytes_max: usize,
    batch_bytes_max: usize,
    omitted: Vec<OmittedChanges>,
    /// Whether an entry was written in several batches since the last [`Writer::prepare_flush`].
    was_split: bool,
}

impl<E: Engine> Writer<E> {
    /// Limits the memory for the replies to one group of entries, in bytes; by default there is no limit. A reply that
    /// exceeds the limit is replaced by [`Reply::LeftOut`]. The entry is still fully applied, so replicas may have
    /// different limits.
    pub fn keep_answers(&mut self, bytes_max: usize) {
        self.answer_bytes_max = bytes_max;
    }

    /// Limits the memory for [`Applied::changes`] of one group of entries, in bytes; by default there is no limit. A
    /// revision that exceeds the limit is listed by [`Writer::omitted`] instead.
    pub fn keep_changes(&mut self, bytes_max: usize) {
        self.change_bytes_max = bytes_max;
    }

    /// Sets the size, in bytes, at which staged rows are written to the engine; by default 2 MiB. A larger entry or
    /// group of entries is written in several batches, which affects neither the result nor what readers see.
    pub fn limit_batches(&mut self, bytes_max: usize) {
        self.batch_bytes_max = bytes_max;
    }

    /// Returns, in order, the revisions in the last group whose changes exceeded the limit set by
    /// [`Writer::keep_changes`].
    pub fn omitted(&self) -> &[OmittedChanges] {
        &self.omitted
    }

    /// Returns the last applied entry. The next entry must directly follow it.
    pub fn applied(&self) -> Option<LogId> {
        self.meta.applied
    }

    /// Returns the newest main revision.
    pub fn revision(&self) -> i64 {
        self.meta.revision
    }

    /// Advances to `revision` and compacts all earlier history. Used when the state may be missing revisions that were
    /// already returned to clients.
    ///
    /// # Errors
    /// `Fatal`.
    pub(crate) fn raise_revision(&mut self, revision: i64) -> Result<(), Fatal> {
        assert!(revision > self.meta.revision, "revisions must increase");
        let mut meta = self.meta.clone();
        meta.revision = revision;
        meta.floor = revision;
        // Scan the whole history, because the versions that have superseded others may have been lost.
        meta.scrub = mvcc::Progress { target: revision, ..mvcc::Progress::NONE };
        let mut rows = self.staged();
        meta.stage(&mut rows, &self.meta);
        self.write(rows, meta)
    }

    /// Sets the last applied log ID of an imported state. This is needed because the entries that built the state are
    /// not in Bramble's log.
    ///
    /// # Errors
    /// `Fatal`.
    pub fn begin_behind(&mut self, behind: LogId) -> Result<(), Fatal> {
        let meta = StateMeta { applied: Some(behind), ..self.meta.clone() };
        let mut rows = self.staged();
        meta.stage(&mut rows, &self.meta);
        self.write(rows, meta)
    }

    /// Returns the encoded membership.
    pub fn membership(&self) -> Option<Bytes> {
        self.meta.membership.as_ref().map(|(_, members)| members.clone())
    }

    /// Sets the initial membership of an imported state, as if the last applied entry had set it.
    ///
    /// # Errors
    /// `Fatal`.
    pub fn begin_membership(&mut self, membership: Bytes) -> Result<(), Fatal> {
        assert!(self.meta.membership.is_none(), "only log entries may replace a membership");
        self.force_membership(membership)
    }

    /// Replaces the membership, as if the last applied entry had set it. Used when a member forms a new single-member
    /// cluster after its peers were permanently lost.
    ///
    /// # Errors
    /// `Fatal`.
    pub fn force_membership(&mut self, membership: Bytes) -> Result<(), Fatal> {
        let applied = self.meta.applied.expect("a state with a membership has applied entries");
        let meta = StateMeta { membership: Some((applied, membership)), ..self.meta.clone() };
        let mut rows = self.staged();
        meta.stage(&mut rows, &self.meta);
        self.write(rows, meta)
    }

    /// Adds the member-specific data to a state that was loaded from an image.
    ///
    /// # Errors
    /// `Fatal`.
    pub(crate) fn become_member(&mut self, member: &Replica) -> Result<(), Fatal> {
        let mut rows = self.staged();
        let mut meta = StateMeta {
            applied: Some(member.applied),
            membership: member.membership.clone(),
            downgrade: member.downgrade.clone(),
            ..self.meta.clone()
        };

        for alarm in &member.alarms {
            meta.alarms.change(&mut rows, *alarm);
        }
        meta.stage(&mut rows, &self.meta);
        self.write(rows, meta)
    }

    /// Switches to the state and engine of another writer. All readers and flushers of this writer switch too. `work`
    /// holds the work counters from building the other engine. Returns the old engine.
    pub(crate) fn continue_with(&mut self, other: Writer<E>, work: EngineWork) -> Arc<E> {
        let Writer { engine, meta, buckets, permissions, latest, .. } = other;
        self.meta = meta;
        self.buckets = buckets;
        self.permissions = permissions;
        self.latest = latest;
        self.passed = mvcc::Passed::at(&self.meta.scrub);
        let before = self.engine.replace(engine.now(), work);
        *self.published.write() = self.latest.clone();
        before
    }

    /// Applies a group of entries, and publishes the new state. Unless the group is large, it is written to the engine
    /// as a single batch.
    ///
    /// # Errors
    /// `Fatal`, including for an entry that is out of sequence or unknown to this version. The writer must no longer be
    /// used, and the caller must exit.
    pub fn apply(&mut self, entries: &[Entry]) -> Result<Applied, Fatal> {
        self.apply_each(entries, |_| {})
    }

    /// Like [`Writer::apply`], but calls `each` after every entry and before the batch is written, so that the caller
    /// can time each entry and the batch write.
    ///
    /// # Errors
    /// As for [`Writer::apply`].
    pub fn apply_each(
        &mut self,
        entries: &[Entry],
        each: impl FnMut(&AppliedEntry),
    ) -> Result<Applied, Fatal> {
        self.apply_group(entries, each, false)
    }

    /// Like [`Writer::apply_each`], but the limit of [`Writer::keep_answers`] applies to each reply by itself. To bound
    /// their sum, the group ends early once the replies reach half of the limit. [`Applied::answers`] has one item for each
    /// entry that was applied.
    ///
    /// # Errors
    /// As for [`Writer::apply`].
    pub fn apply_some(
        &mut self,
        entries: &[Entry],
        each: impl FnMut(&AppliedEntry),
    ) -> Result<Applied, Fatal> {
        self.apply_group(entries, each, true)
    }

    fn apply_group(
        &mut self,
        entries: &[Entry],
        mut each: impl FnMut(&AppliedEntry),
        may_end_early: bool,
    ) -> Result<Applied, Fatal> {
        self.omitted.clear();
        if entries.is_empty() {
            return Ok(Applied::default());
        }

        let engine = self.engine.now();
        let write_early = |batch| engine.write(batch).map(|()| engine.view());
        let mut state = State {
            rows: self.staged(),
            meta: self.meta.clone(),
            buckets: &mut self.buckets,
            permissions: &mut self.permissions,
            answers: GroupBudget::of(self.answer_bytes_max),
            done: Applied::default(),
            changes: ChangeLog::within(self.change_bytes_max),
            early: EarlyWrites::new(self.meta.clone(), &write_early),
            batch_bytes_max: self.batch_bytes_max,
            was_split: false,
        };

        let mut answer_bytes = 0;
        for entry in entries {
            each(state.apply(entry)?);
            if may_end_early {
                answer_bytes += self.answer_bytes_max - state.answers.left();
                state.answers = GroupBudget::of(self.answer_bytes_max);
            }
            if answer_bytes > self.answer_bytes_max / 2 {
                break;
            }
        }

        let State { mut rows, meta, done, changes, early, was_split, .. } = state;
        early.finish(&mut rows, &meta);
        self.write(rows, meta)?;
        self.omitted = changes.omitted;
        self.was_split = self.was_split || was_split;
        Ok(Applied { changes: changes.kept, ..done })
    }

    /// Performs one step of erasing compacted rows, scanning at most `rows_max` history rows (but at least one).
    ///
    /// # Errors
    /// `Fatal`.
    pub fn erase_compacted(&mut self, rows_max: usize) -> Result<Scrub, Fatal> {
        if self.meta.scrub.is_done() {
            return Ok(Scrub::Idle);
        }

        let mut rows = self.staged();
        let mut meta = self.meta.clone();
        let erased = mvcc::scrub(&mut rows, &mut meta.scrub, &mut self.passed, rows_max.max(1))?;
        meta.stage(&mut rows, &self.meta);
        self.write(rows, meta)?;
        self.erased += erased;
        if self.meta.scrub.is_done() {
            Ok(Scrub::Done { revision: self.meta.scrub.target })
        } else {
            Ok(Scrub::More)
        }
    }

    /// Returns the number of versions that [`Writer::erase_compacted`] has erased since the state was opened.
    pub fn erased(&self) -> u64 {
        self.erased
    }

    /// Merges small count buckets and writes the buckets to the engine; the on-disk copy is needed only at restart.
    /// Call this right before a flush. Otherwise opening the store takes longer next time, and buckets that contain
    /// only deleted keys stay in memory.
    ///
    /// # Errors
    /// `Fatal`.
    pub fn prepare_flush(&mut self) -> Result<(), Fatal> {
        self.was_split = false;
        self.buckets.merge_some(self.latest.rows())?;
        let mut rows = self.staged();
        if self.buckets.stage(&mut rows, self.meta.revision) {
            state_meta::stage_buckets_revision(&mut rows, self.meta.revision);
            let engine = self.engine.now();
            engine.write(rows.into_batch())?;
            // On an idle member, the previous view would keep the erased buckets for ever.
            self.publish(engine.view());
        }
        Ok(())
    }

    /// Flushes the engine if its files may hold only part of a large entry. Call this before a clean shutdown.
    /// Otherwise the next startup has to roll back and reapply the partial entry, and earlier releases cannot do that.
    ///
    /// # Errors
    /// `Fatal`.
    pub fn complete_files(&mut self) -> Result<(), Fatal> {
        if self.was_split {
            self.prepare_flush()?;
            self.flusher().flush()?;
        }
        Ok(())
    }

    /// Returns a handle for flushing from another thread.
    pub fn flusher(&self) -> Flusher<E> {
        Flusher { engine: Arc::clone(&self.engine) }
    }

    fn staged(&self) -> Staged<E::View> {
        Staged::new(self.latest.rows().clone())
    }

    /// Writes one batch and publishes the new state.
    fn write(&mut self, rows: Staged<E::View>, meta: StateMeta) -> Result<(), Fatal> {
        let engine = self.engine.now();
        engine.write(rows.into_batch())?;
        self.meta = meta;
        let view = engine.view();
        self.buckets.rebalance(&view)?;
        self.publish(view);
        Ok(())
    }

    fn publish(&mut self, view: E::View) {
        self.latest = view_of(view, &self.meta, &self.buckets, &self.permissions);
        *self.published.write() = self.latest.clone();
    }
}

/// Gives access to the published state.
#[derive(Debug)]
pub struct Reader<E: Engine> {
    published: Arc<RwLock<ReadView<E::View>>>,
}

impl<E: Engine> Clone for Reader<E> {
    fn clone(&self) -> Self {
        Reader { published: Arc::clone(&self.published) }
    }
}

impl<E: Engine> Reader<E> {
    /// Returns a view of the newest published state.
    pub fn view(&self) -> ReadView<E::View> {
        self.published.read().clone()
    }
}
